//! The settings of a policy that ferry's commands read from its text, or write into it.

use std::fmt;

macro_rules! keys {
    ($($name:ident => $path:literal,)*) => {
        /// A setting of a rule, or of the policy's top level.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Key {
            $(#[doc = concat!("`", $path, "`")] $name,)*
        }

        impl Key {
            const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the setting's dotted path, from its rule or from the top of the file.
            pub const fn path(self) -> &'static str {
                match self {
                    $(Self::$name => $path,)*
                }
            }
        }
    };
}

keys! {
    Admin => "admin",
    AdminAddress => "admin.address",
    Descriptors => "descriptors",
    Limited => "limited",
    Listen => "listen",
    Metadata => "metadata",
    CallIds => "metadata.call_ids",
    MetadataIgnore => "metadata.ignore",
    Methods => "methods",
    Upstream => "upstream",
    Embedded => "upstream.embedded",
    Endpoints => "upstream.endpoints",
    GroupCommit => "upstream.group_commit",
    Limit => "upstream.limit",
    LimitMax => "upstream.limit.max",
    Proxy => "upstream.proxy",
    ReflectionHeaders => "upstream.reflection_headers",
    Tls => "upstream.tls",

    ApartBy => "apart_by",
    Audit => "audit",
    Barrier => "barrier",
    BatchedField => "batched_field",
    Call => "call",
    CallId => "call_id",
    CheapEntries => "cheap_entries",
    Columns => "columns",
    Deduplicate => "deduplicate",
    Discriminators => "discriminator_fields",
    EntryKey => "entry_key",
    Lift => "lift",
    MaxEntries => "window.max_entries",
    Mode => "mode",
    OnDuplicateKey => "on_duplicate_key",
    Profile => "profile",
    Read => "read",
    Selector => "selector",
    Share => "share",
    Sort => "sort",
    UnbatchableIf => "unbatchable_if",
    Wrap => "wrap",

    OnError => "on_error",
    Atomic => "on_error.atomic",
    Bisect => "on_error.bisect",
    BisectCodes => "on_error.bisect_codes",
    Retry => "on_error.retry",
    UnbatchOn => "on_error.unbatch_on",

    Reply => "reply",
    ReplyColumns => "reply.columns",
    Counts => "reply.counts",
    Drop => "reply.drop",
    Errors => "reply.errors",
    Fill => "reply.fill",
    Independent => "reply.independent",
    Lacks => "reply.lacks",
    Legacy => "reply.legacy",
    Match => "reply.match",
    Missing => "reply.missing",
    NoFailure => "reply.no_failure",
    Replicate => "reply.replicate",
    Require => "reply.require",
    Shared => "reply.shared",
    Status => "reply.status",
    StatusElse => "reply.status.else",
    StatusField => "reply.status_field",
    StatusIndex => "reply.status.index",
    StatusKey => "reply.status.key",
    StatusOk => "reply.status.ok",
    SubresponseField => "reply.subresponse_field",
    Unwrap => "reply.unwrap",
    ReplyWrap => "reply.wrap",
}

impl Key {
    /// Returns the setting whose dotted path is `path`.
    pub fn at(path: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|key| key.path() == path)
    }

    /// Returns the path of the section that holds the setting, unless it is in no section.
    pub fn section(self) -> Option<&'static str> {
        Some(self.path().rsplit_once('.')?.0)
    }

    /// Returns the setting's name within its section.
    pub fn name(self) -> &'static str {
        let path = self.path();
        path.rsplit_once('.').map_or(path, |(_, name)| name)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(self.path())
    }
}
