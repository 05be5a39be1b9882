//! The checked policy: whoever holds one can rely on all of it.
//!
//! This file has the types and the order of the checks. Bounds and defaults are next to what
//! they apply to: [`super::upstream`], [`super::bounds`], [`super::metadata`],
//! [`super::method`].

use std::{
    net::SocketAddr,
    num::NonZeroU32,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use regex::Regex;
use tonic::Code;

use super::{
    broadcast,
    connections::Connections,
    descriptors::Descriptors,
    fault::{Faults, Found},
    file::File,
    idempotent::{self, Idempotent},
    listen::{self, AddressOverrides, Listen},
    metadata::{self, MetadataRules},
    method,
    on_error::OnError,
    regular_file,
    secret::{Secret, TOKEN_CHARS},
    section::At,
    telemetry::Telemetry,
    tree, upstream,
    watch::FileStamp,
};
use crate::{
    accept::{Guards, status::ShedAnswer},
    batch::{QueueSettings, WindowSettings},
    limit::LimitSettings,
    raft::command::Kind,
    raft::{Pipeline, Runtime},
    transport::{ClientFiles, Endpoint},
    wire::Plan,
};

const EMBEDDED: &str = include_str!("../../policies/embedded.yaml");
/// The whole policy, with every name resolved and every bound checked.
#[derive(Clone, Debug)]
pub struct Policy {
    /// Where calls arrive; at least one.
    pub listen: Vec<Listen>,
    /// What clients may use of a listener.
    pub guards: Guards,
    /// Where metrics and probes are served, unless that is switched off.
    pub admin: Option<SocketAddr>,
    /// The token that callers from other machines need there to change anything.
    pub admin_token: Option<Secret>,
    /// Where batches go.
    pub upstream: Upstream,
    /// The bounds of how many batches may be in flight at the upstream.
    pub limit: LimitSettings,
    /// A batch ends after this time, unless it has an earlier deadline.
    pub batch_timeout: Duration,
    /// Matches the text of an upstream's error that says who leads. Its first group is the
    /// leader's address.
    pub leader_hint: Option<Regex>,
    /// Forwarded methods that may be called twice.
    pub idempotent: Idempotent,
    /// Who answers `grpc.health.v1`.
    pub health: Health,
    /// What a caller is told if its call is shed.
    pub shed: ShedAnswer,
    /// What metadata means for batching.
    pub metadata: MetadataRules,
    /// What is reported of single calls and batches.
    pub telemetry: Telemetry,
    /// The listed methods, each path once.
    pub methods: Vec<Method>,
    /// The files that the policy was made of, as they looked then; none if it was not read from
    /// a file.
    pub files: Vec<FileStamp>,
    /// The text that it was made of.
    pub text: Arc<str>,
}

/// Where batches go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upstream {
    /// Raft groups in this process.
    Embedded {
        /// The directory of their data, relative to where ferry runs and not to the policy.
        data_dir: PathBuf,
        /// How they propose.
        pipeline: Pipeline,
        /// How many groups there are.
        groups: NonZeroU32,
        /// The threads that their cores run on.
        runtime: Runtime,
        /// When the log of a group has this many bytes, a snapshot is made and the log is
        /// dropped.
        log_max: u64,
    },
    /// A gRPC service elsewhere.
    Remote {
        /// Its addresses; at least one.
        endpoints: Vec<Endpoint>,
        /// The TLS files for endpoints of `https`.
        tls: ClientFiles,
        /// How many connections there may be, and whether they are pinged.
        connections: Connections,
    },
}

impl Upstream {
    /// What to add to its limit and its queue in descriptions, if each group has its own.
    pub(super) fn each(&self) -> &'static str {
        match self {
            Self::Embedded { groups, .. } if groups.get() > 1 => " per group",
            _ => "",
        }
    }

    /// Whether it is told which host its callers addressed. An upstream that proves its name by
    /// TLS is addressed by that name instead.
    fn is_told_authority(&self) -> bool {
        match self {
            Self::Embedded { .. } => false,
            Self::Remote { endpoints, .. } => endpoints.iter().any(|to| !to.is_secure()),
        }
    }
}

/// Who answers `grpc.health.v1` for the calls that arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// ferry, about itself.
    Own,
    /// The upstream: calls to its health service are forwarded like any other.
    Forward,
}

/// What happens to the calls of a listed method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// They are batched.
    Enforce,
    /// They are forwarded, and the batches that they would have made are counted.
    Observe,
    /// They are forwarded as if the method were not listed.
    Off,
}

impl Mode {
    /// All modes, by their names in a policy.
    pub const ALL: [(&'static str, Self); 3] = [
        ("enforce", Self::Enforce),
        ("observe", Self::Observe),
        ("off", Self::Off),
    ];

    /// The mode with this name.
    #[must_use]
    pub fn of_name(name: &str) -> Option<Self> {
        let named = Self::ALL.iter().find(|(known, _)| *known == name);
        named.map(|(_, mode)| *mode)
    }

    /// Its name in a policy.
    #[must_use]
    pub fn name(self) -> &'static str {
        let named = Self::ALL.iter().find(|(_, mode)| *mode == self);
        named.expect("every mode has a name").0
    }
}

/// One listed method.
#[derive(Clone, Debug)]
pub struct Method {
    /// The path of its calls: `/package.Service/Method`.
    pub path: String,
    /// The path that its batches call: the same, or another method's.
    pub target: String,
    /// What happens to its calls.
    pub mode: Mode,
    /// How its messages are scanned and merged.
    pub plan: Arc<Plan>,
    /// The bounds of its windows.
    pub window: WindowSettings,
    /// The bounds of what waits for them.
    pub queue: QueueSettings,
    /// The most partitions that may wait at once. Beyond that, calls go alone.
    pub max_partitions: usize,
    /// The most bytes that the message of one call may have, decompressed.
    pub max_message_bytes: usize,
    /// The most bytes that the reply to one of its batches may have.
    pub max_reply_bytes: usize,
    /// The paths of the methods that its calls wait for: earlier calls of these on the same
    /// keys.
    pub barrier: Vec<String>,
    /// What happens to its batches that fail.
    pub on_error: OnError,
}

impl Method {
    /// Whether a batch may be sent again after an attempt that may have taken effect.
    pub(super) fn may_repeat(&self) -> bool {
        self.on_error.retry.as_ref().is_some_and(|retry| {
            let is_refusal = |code: &tonic::Code| *code == tonic::Code::Unavailable;
            retry.attempt_timeout.is_some() || !retry.on.iter().all(is_refusal)
        })
    }

    /// Whether its batches carry an id, by which ferry's own store applies them once.
    pub(crate) fn has_write_ids(&self) -> bool {
        let selector = self.target.strip_prefix('/');
        self.may_repeat() && selector.and_then(Kind::of_selector).is_some()
    }
}

impl Policy {
    /// Checks the policy in `yaml`.
    ///
    /// `origin` is its path: it is shown in faults, and the files that the policy names are
    /// relative to its folder.
    ///
    /// # Errors
    /// Every fault of the file at once.
    pub fn load(yaml: &str, origin: &Path) -> Result<Self, Faults> {
        Self::load_with(yaml, origin, AddressOverrides::default())
    }

    fn load_with(yaml: &str, origin: &Path, overrides: AddressOverrides) -> Result<Self, Faults> {
        Self::load_for(yaml, origin, overrides, &[])
    }

    /// Unless `endpoints` is empty, they replace the policy's upstream.
    fn load_for(
        yaml: &str,
        origin: &Path,
        overrides: AddressOverrides,
        endpoints: &[String],
    ) -> Result<Self, Faults> {
        let mut root = tree::parse(yaml).map_err(|fault| Faults::one(origin, fault))?;
        if !endpoints.is_empty() {
            upstream::replace_endpoints(&mut root, endpoints);
        }
        let mut found = Found::default();
        tree::find_twice(&root, &mut found);
        let folder = origin.parent().unwrap_or(Path::new(""));
        let file = File::read(&root, folder, &mut found);
        let policy = file.and_then(|file| check(file, overrides, folder, &mut found));
        let mut policy = found.finish(&origin.display().to_string(), policy)?;
        policy.text = yaml.into();
        Ok(policy)
    }

    /// Reads and checks the policy file at `path`.
    ///
    /// # Errors
    /// Every fault of the file at once, or the reason why it cannot be read.
    pub fn read(path: &Path) -> Result<Self, Faults> {
        Self::read_with(path, AddressOverrides::default())
    }

    /// Reads and checks the policy file at `path`, with the addresses in `overrides`.
    ///
    /// The policy is checked against those, since they are where ferry will listen.
    ///
    /// # Errors
    /// The same as for [`Policy::read`].
    pub fn read_with(path: &Path, overrides: AddressOverrides) -> Result<Self, Faults> {
        Self::read_for(path, overrides, &[])
    }

    /// [`Policy::read_with`] for an upstream at these `endpoints`, unless there are none.
    pub(super) fn read_for(
        path: &Path,
        overrides: AddressOverrides,
        endpoints: &[String],
    ) -> Result<Self, Faults> {
        let stamp = FileStamp::of(path);
        let yaml = regular_file::text(path)?;
        let mut policy = Self::load_for(&yaml, path, overrides, endpoints)?;
        policy.files.push(stamp);
        Ok(policy)
    }

    /// The built-in policy, which is `policies/embedded.yaml`.
    #[must_use]
    pub fn embedded() -> Self {
        let policy = Self::embedded_with(AddressOverrides::default());
        policy.expect("a test loads the built-in policy")
    }

    /// The built-in policy with other addresses.
    ///
    /// # Errors
    /// If the addresses exclude each other.
    pub fn embedded_with(overrides: AddressOverrides) -> Result<Self, Faults> {
        Self::load_with(EMBEDDED, Path::new("the built-in policy"), overrides)
    }
}

/// Checks everything before it gives up, so that all faults are found.
fn check(
    file: File,
    overrides: AddressOverrides,
    folder: &Path,
    found: &mut Found,
) -> Option<Policy> {
    let listen = listen::check(file.listen, overrides.listen, folder, found);
    let admin = listen::admin(file.admin.as_ref(), overrides.admin, &listen, found);
    let token_file = file.admin_token.as_ref();
    let token_file = token_file.map(|file| folder.join(&file.value));
    // The stamp is taken before the file is read, so that a later change is noticed.
    let token_file = token_file.map(|file| FileStamp::of(&file));
    let admin_token = file.admin_token;
    let admin_token =
        admin_token.map(|file| Secret::read(TOKEN_CHARS, &file, folder, "admin.token_file", found));
    let leader_hint = file.upstream.as_ref().and_then(|upstream| {
        upstream::leader_hint(upstream.leader_hint.as_ref()?, &upstream.target, found)
    });
    let idempotent = file.upstream.as_ref();
    let idempotent = idempotent.map(|upstream| idempotent::check(&upstream.idempotent, found));
    let settings = file.upstream.as_ref();
    let settings = settings.map(|upstream| (upstream.limit, upstream.batch_timeout));
    let broadcast = file.upstream.as_ref();
    let broadcast = broadcast.map_or_else(Vec::new, |upstream| upstream.broadcast.clone());
    let upstream = file.upstream;
    let upstream = upstream.and_then(|to| upstream::check(to, &listen, folder, found));
    let mut metadata = metadata::check(
        &file.metadata,
        upstream.as_ref().is_some_and(Upstream::is_told_authority),
        found,
    );
    metadata.extensions = file.extensions;
    let bounded = file
        .methods
        .iter()
        .filter(|method| method.bounds.has_max_wait);
    let bounded = bounded.map(|method| format!("/{}", method.selector.value));
    metadata.extensions.with_max_wait = bounded.collect();
    let descriptions = file.descriptors.iter();
    let descriptions = descriptions.map(|file| folder.join(&file.value));
    // A folder changes with every file in it, whether that is imported or not.
    let descriptions = descriptions.filter(|file| !file.is_dir());
    let traces = file.telemetry.traces.iter();
    let secrets = traces.flat_map(|to| to.headers.iter().map(|header| header.file.clone()));
    let files = descriptions.chain(secrets);
    let files = files.map(|file| FileStamp::of(&file));
    let mut files: Vec<_> = files.chain(token_file).collect();
    let descriptors = Descriptors::open(&file.descriptors, folder, found);
    // The imported files are known only after the descriptors have been read.
    files.extend(descriptors.imported.iter().map(|file| FileStamp::of(file)));
    let embedded = matches!(upstream, Some(Upstream::Embedded { .. }));
    let methods = method::check_all(file.methods, &descriptors, embedded, found);
    metadata.extensions.broadcast = broadcast::check(&broadcast, &methods, &descriptors, found);
    let health = health(file.health, embedded, found);
    let (limit, batch_timeout) = settings?;
    Some(Policy {
        listen: listen.into_iter().map(|listen| listen.value).collect(),
        guards: file.guards,
        admin: admin?,
        admin_token: match admin_token {
            Some(token) => Some(token?),
            None => None,
        },
        upstream: upstream?,
        limit: limit?,
        batch_timeout,
        leader_hint,
        idempotent: idempotent.unwrap_or_default(),
        health,
        shed: ShedAnswer {
            code: file
                .shed_status
                .map_or(Code::ResourceExhausted, |status| status.value),
            pushback: file.shed_pushback.is_none_or(|pushback| pushback.value),
        },
        metadata,
        telemetry: file.telemetry,
        methods,
        files,
        text: Arc::default(),
    })
}

/// Embedded groups have no health service of their own to forward to.
fn health(file: Option<At<Health>>, embedded: bool, found: &mut Found) -> Health {
    if let Some(At { at, .. }) = file
        .as_ref()
        .filter(|file| embedded && file.value == Health::Forward)
    {
        let what = "health: forward: the embedded groups have no health service; leave the key out";
        found.add::<()>(*at, what);
    }
    match (file, embedded) {
        (Some(file), _) => file.value,
        (None, true) => Health::Own,
        (None, false) => Health::Forward,
    }
}
