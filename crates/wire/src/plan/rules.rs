//! The rules that a plan has in addition to its [`Shape`](super::Shape): how parts are matched with
//! entries, where a reply reports errors, and where a request holds rows. The policy loader fills
//! them in. They are not a stable interface.
//!
//! A *running release* is a version of the upstream service that currently answers reflection;
//! during a rollout there are several.

use bytes::BytesMut;

use super::{shape::StatusShape, table::Table};
use crate::encoding::{Kind, Path, ValueType, WireType, put_len, put_tag};

/// The additional rules that [`Plan::with_rules`](super::Plan::with_rules) takes.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// The method changes nothing, so equal entries may be sent only once, and a call may be
    /// resent.
    pub read: bool,
    /// The method is a read without a list of entries. Calls with equal requests share one upstream
    /// request.
    pub merges_equal: bool,
    /// No descriptor confirms that the method is unary.
    pub may_stream: bool,
    /// A read's equal entries are not deduplicated, since the upstream may count them.
    pub keeps_equal: bool,
    /// The reply's fields whose names suggest that it is incomplete, such as the token of a next
    /// page.
    pub more: Vec<Path>,
    /// The reply's other fields that the policy does not account for. If a reply lacks parts, one
    /// of these may also mean that it is incomplete.
    pub unexplained: Vec<Path>,
    /// The entry's fields by which the calls of a batch are sorted. Empty if they are not sorted.
    pub sort_by: Vec<Path>,
    /// How parts are matched with entries.
    pub matching: Matching,
    /// The key in `matching` is a guess, which single calls have to confirm.
    pub is_inferred: bool,
    /// Parts usually follow the order of the entries, so the key in `matching` is needed only when
    /// a part has moved.
    pub is_in_order: bool,
    /// The upstream applies and answers entries with the same key in order, so such entries may
    /// share a batch.
    pub is_sequential: bool,
    /// The wire type of an entry, if entries are numbers.
    pub entry_numbers: Option<WireType>,
    /// The wire type of a part, if parts are numbers.
    pub part_numbers: Option<WireType>,
    /// The method's single form holds its whole entry in one field.
    pub lifts_element: bool,
    /// The upstream treats the single form like a list of one entry, so a call is lifted only if it
    /// is merged.
    pub takes_both_forms: bool,
    /// The top-level field that holds a call id, if any.
    pub call_id: Option<CallId>,
    /// The field that holds a call id, if it is in a nested message or in a oneof.
    pub nested_call_id: Option<NestedCallId>,
    /// The nested message of the other method's request that holds the entries and the shared
    /// fields. `None` if they are at the top level.
    pub entries_holder: Option<Path>,
    /// The nested message of the reply that holds the list of parts. `None` if the list is at the
    /// top level.
    pub parts_holder: Option<Path>,
    /// The reply of the callers' own method has the same type as a part.
    pub own_reply_is_part: bool,
    /// The reply's fields that the descriptors define, for the places where unknown fields might
    /// not reach the callers.
    pub known: KnownFields,
    /// How a sample of batched reads is compared with unbatched calls. `None` if the method is not
    /// audited.
    pub audit: Option<Audit>,
    /// The rows in `table` belong to the tensors of an inference model.
    pub has_models: bool,
    /// The number and wire type of the entry's field that ferry fills with a generated id.
    pub generated_id: Option<(u32, WireType)>,
    /// The result for a caller whose entry has no part. `None` selects the default.
    pub missing: Option<Missing>,
    /// The parts are the values of a map.
    pub is_map: bool,
    /// The number and name of the field in a caller's reply that receives the part. `None` if the
    /// part is not wrapped in a field.
    pub part_field: Option<(u32, String)>,
    /// The field in which a legacy client receives its part, if it does not read the list of parts.
    pub legacy_reply: Option<LegacyReply>,
    /// A reply field that seems to be meant for legacy clients, and that stays empty for a batched
    /// call. Used only for advice.
    pub old_reply: Option<OldReply>,
    /// Fields that `reply.fill` could supply, as pairs of names: the field in the batch's reply,
    /// and the field that callers lack. Used only for advice.
    pub fillable: Vec<(String, String)>,
    /// How the reply is streamed, if it is.
    pub stream: Option<Stream>,
    /// The fields in which a part reports that its entry failed.
    pub statuses: Vec<StatusRule>,
    /// Fields of a read's parts that look like errors, but are passed to callers unchanged.
    pub passed_statuses: Vec<StatusRule>,
    /// The reply's lists of per-entry statuses, which are separate from the parts.
    pub status_lists: Vec<StatusList>,
    /// The fields in which a reply reports that the whole batch failed.
    pub errors: Vec<ErrorRule>,
    /// The fields in which a reply reports that some of its entries failed.
    pub summaries: Vec<Summary>,
    /// The counts in a reply that must report no more failures than its parts.
    pub tallies: Vec<Tally>,
    /// The fields in which a part reports a failure to its caller. They fail no call, but count as
    /// failures when `summaries` and `tallies` are checked.
    pub part_errors: Vec<StatusRule>,
    /// The names of fields that may report failures, but that neither ferry nor a caller reads.
    pub unread_errors: Vec<String>,
    /// Non-standard values of `grpc-status` after which a batch is bisected.
    pub bisect_codes: Vec<i32>,
    /// The methods from whose rules this method inherited its error handling, for descriptions.
    pub inherited_from: Vec<String>,
    /// Errors after which the calls of a batch are resent unbatched.
    pub unbatch_on: Vec<Unbatch>,
    /// The status codes after which no read of a batch is sent again.
    pub never_resend: Vec<i32>,
    /// Whether the rule has `on_error.retry`, and so confirms that a batch may be applied twice.
    pub is_retried: bool,
    /// The layout of the rows in requests and replies, if they are stored in columns or tensors.
    pub table: Option<Table>,
    /// The policy sets no size limit for a reply. The default limit applies, which grows with the
    /// number of calls in the batch.
    pub has_default_bound: bool,
    /// A request that cannot be read is sent unbatched instead of being rejected.
    pub forwards_unreadable: bool,
    /// A request that exceeds the method's size limit is sent unbatched instead of being rejected.
    pub forwards_oversized: bool,
    /// The method is `SaveOffsetData`. ferry's store rejects calls to it whose offsets expand too
    /// much.
    pub saves_offsets: bool,
    /// The path of the callers' own method, if batches go to another method.
    pub own_path: Option<String>,
    /// The path of the callers' own method, if a batch of one is normally sent there unchanged.
    pub lone_path: Option<String>,
    /// The warnings that `ferry check` prints for the method.
    pub warnings: Vec<String>,
}

/// The singular field beside the list of parts, from which legacy clients read their answer.
#[derive(Clone, Debug)]
pub struct LegacyReply {
    /// The field's number.
    pub number: u32,
    /// The field's name, for descriptions.
    pub name: String,
    /// Legacy clients look for a failure in this field, so a failed part is passed to them instead
    /// of becoming a gRPC status.
    pub keeps_failures: bool,
}

/// The name of a reply field that seems to be meant only for legacy clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OldReply {
    /// The field has the type of a part, so it could be the [`LegacyReply`].
    Singular(String),
    /// No rule can fill the field. The names of several such fields are joined by commas.
    Unmappable(String),
}

/// The field numbers of a call id: a top-level string that only names a call, such as `request_id`.
#[derive(Clone, Copy, Debug)]
pub struct CallId {
    /// The number in a caller's request.
    pub request: u32,
    /// The number in a batch's request, if that request has the field.
    pub batch: Option<u32>,
    /// The number in a caller's reply, if that reply has the field.
    pub reply: Option<u32>,
}

/// The paths to a call id that is nested or in a oneof, such as `header.request_id`.
#[derive(Clone, Debug)]
pub struct NestedCallId {
    /// The path in a caller's request.
    pub request: Path,
    /// The path in a batch's request, if that request has the field.
    pub batch: Option<Path>,
    /// The path in a caller's reply, if that reply has the field.
    pub reply: Option<Path>,
}

impl Rules {
    /// Returns whether requests have a field with a call id.
    #[must_use]
    pub const fn has_call_id(&self) -> bool {
        self.call_id.is_some() || self.nested_call_id.is_some()
    }

    /// Returns whether a reply can report which of its entries failed.
    #[must_use]
    pub const fn has_entry_errors(&self) -> bool {
        !(self.statuses.is_empty() && self.status_lists.is_empty() && self.part_errors.is_empty())
    }

    /// Returns whether a caller that sent a list gets its reply with a missing part left out,
    /// rather than an error. If legacy clients have their own reply field, `Missing::Status`
    /// applies only to them.
    pub(crate) const fn omits_from_list(&self, missing: Option<Missing>) -> bool {
        match missing {
            None | Some(Missing::Empty) => true,
            Some(Missing::Status(_)) => self.legacy_reply.is_some(),
            Some(Missing::Alone | Missing::Unmatched) => false,
        }
    }

    /// Returns the wire type of an element in the list of parts.
    pub(crate) fn part_wire(&self) -> WireType {
        self.part_numbers
            .filter(|_| !self.is_map)
            .unwrap_or(WireType::Len)
    }

    /// Returns whether equal entries of a batch are sent only once.
    pub const fn deduplicates(&self) -> bool {
        self.read && !self.keeps_equal
    }
}

/// The field numbers that the descriptors define at each level of a reply. They reveal unknown
/// fields, which callers would lose or misread. `None` means that callers get all fields of that
/// level.
#[derive(Clone, Debug, Default)]
pub struct KnownFields {
    /// The fields of the message that holds the list of parts.
    pub reply: Option<Vec<u32>>,
    /// The path and the fields of each message that encloses the holder of the parts.
    pub around: Vec<(Path, Vec<u32>)>,
    /// The fields of the list element from which a part is unwrapped.
    pub element: Option<Vec<u32>>,
    /// The fields of a part that is renumbered.
    pub part: Option<Vec<u32>>,
    /// The path and the fields of each message that is copied to all callers, from the reply down
    /// to the holder of the parts.
    pub copied: Vec<(Path, Vec<u32>)>,
    /// Callers read the copy as another message type, in which an unknown field number may mean
    /// something else.
    pub is_copy_retyped: bool,
    /// The top-level fields that are removed from the copy.
    pub dropped: Vec<u32>,
    /// The dropped fields that count entries.
    pub counts: Vec<Count>,
}

/// A count of entries in a batch's reply, which no caller receives. The reply is in doubt unless
/// the count shows that all entries succeeded.
#[derive(Clone, Debug)]
pub struct Count {
    /// The path to the count in the reply.
    pub at: Path,
    /// The field counts failures, so it must be 0. Otherwise it must equal the number of entries.
    pub is_of_failures: bool,
    /// An absent field does not mean 0, because the field is optional or a running release lacks
    /// it.
    pub may_be_absent: bool,
    /// A running release omits the field when it is 0, because the field is not optional in that
    /// release.
    pub omits_zero: bool,
}

/// A count in a write's reply that must report no more failures than the reply's parts.
#[derive(Clone, Debug)]
pub struct Tally {
    /// The path to the count in the reply.
    pub at: Path,
    /// Which entries are counted.
    pub of: Tallied,
    /// An absent field does not mean 0, because the field is optional or a running release lacks
    /// it.
    pub may_be_absent: bool,
}

/// The entries that a [`Tally`] counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tallied {
    /// The stored entries.
    Stored,
    /// The entries that failed.
    Failed,
    /// Either the stored entries or all entries.
    Processed,
}

/// The differences that an audit allows between a batched answer and an unbatched one.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    /// Fields that are not compared.
    pub ignore: Vec<String>,
    /// The maximum relative difference between floats.
    pub tolerance: f64,
}

/// An error with which the upstream rejects a batch, although it may accept each of the calls on
/// its own.
#[derive(Clone, Debug)]
pub struct Unbatch {
    /// A substring of the error's message.
    pub message: String,
    /// The bound on later batches that this error lowers, if any.
    pub lower: Option<Bound>,
}

/// A bound of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// The number of entries.
    Entries,
    /// The size in bytes.
    Bytes,
}

/// How the elements of a list in the reply are matched with entries.
#[derive(Clone, Debug)]
pub enum Matching {
    /// By position, unless one of these clues shows that a part belongs to another entry.
    Position(Vec<Clue>),
    /// By the key that these fields form together.
    Key(Vec<KeyPair>),
    /// By this field of an element, which holds the position of its entry.
    Index(Path),
}

impl Default for Matching {
    fn default() -> Self {
        Self::Position(Vec::new())
    }
}

/// A value that an entry and its part both have.
#[derive(Clone, Debug)]
pub struct KeyPair {
    /// The path to the value in the entry.
    pub entry: Path,
    /// The path to the value in the part.
    pub part: Path,
}

/// A field that an entry and its part have in common, although the policy does not match by it. It
/// may reveal that parts are out of order.
#[derive(Clone, Debug)]
pub struct Clue {
    /// The field's paths in the entry and in the part.
    pub key: KeyPair,
    /// Whether the field is taken to identify an entry, by its name or by the policy. Any other
    /// field may hold a result, and serves as a key only if the parts merely repeat the entries'
    /// values.
    pub identifies: bool,
    /// Whether the field is the entry's only content, so that entries with equal keys are equal.
    pub is_whole_entry: bool,
}

/// The result for a caller whose entry has no part in the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// A gRPC status with this code.
    Status(i32),
    /// A reply without the part.
    Empty,
    /// The upstream's answer to the caller's own call, which ferry resends unbatched.
    Alone,
    /// An error: the reply should have had a part.
    Unmatched,
}

/// How the messages of a streamed reply are combined into one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// Each message has a list of parts.
    Lists,
    /// Each message is a part.
    Parts,
}

impl Stream {
    /// The number of the repeated field in which a stream of parts is collected.
    pub const PARTS: u32 = 1;

    /// Appends one `message` of the stream to `all`. Concatenated protobuf messages decode as one
    /// message, whose lists have the elements of all of them.
    pub fn append(self, message: &[u8], all: &mut BytesMut) {
        if self == Self::Parts {
            put_tag(all, Self::PARTS, WireType::Len);
            put_len(all, message.len());
        }
        all.extend_from_slice(message);
    }
}

/// Describes how to read a status of the service's own type.
#[derive(Clone, Debug, Default)]
pub struct StatusRule {
    /// The path to the status, from which `codes` and `message` start. If the status is absent,
    /// nothing failed.
    pub at: Path,
    /// The paths to the status's codes. The first code that is not in `ok` is reported.
    pub codes: Vec<Path>,
    /// The path to the status's text.
    pub message: Option<Path>,
    /// The field number of the status's details, if it is encoded like `google.rpc.Status`.
    pub details: Option<u32>,
    /// The codes that mean success.
    pub ok: Vec<i64>,
    /// The sign of a failure, other than a code.
    pub fails: Fails,
    /// Codes that overrule a failure: if there are any, and all of them report success, nothing
    /// failed. Their paths start from the same message as `at`.
    pub overruled_by: Vec<SuccessCode>,
    /// Pairs of a service's code and the gRPC code that it maps to.
    pub mapped: Vec<(i64, i32)>,
    /// The gRPC code for a code that is not in `mapped`. `None` keeps the service's number.
    pub otherwise: Option<i32>,
}

/// A code whose report of success overrules an error's text.
#[derive(Clone, Debug)]
pub struct SuccessCode {
    /// The path to the code.
    pub at: Path,
    /// The numbers that mean success. A code that is a string is judged by its words instead.
    pub ok: Vec<i64>,
}

impl From<StatusShape> for StatusRule {
    fn from(shape: StatusShape) -> Self {
        Self {
            at: Path::field(shape.field, ValueType::Message(Vec::new())),
            codes: vec![Path::field(shape.code, ValueType::Number(Kind::Varint32))],
            message: Some(Path::field(shape.message, ValueType::Text)),
            details: shape.details,
            ok: vec![0],
            ..Self::default()
        }
    }
}

/// The sign by which a status is a failure, although none of its codes reports one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fails {
    /// None: only the codes can report a failure.
    #[default]
    ByCode,
    /// The status is a text with a word such as "error".
    ByWords,
    /// The status is a text with a word such as "error", or with the word "declined".
    ByOutcome,
    /// The status is not empty, and its text is not a report of success such as "OK".
    IfFilled,
    /// The status is present.
    IfPresent,
}

/// A list in the reply whose elements are the statuses of individual entries.
#[derive(Clone, Debug)]
pub struct StatusList {
    /// The path to the message that holds the list. `None` if the list is beside the parts.
    pub holder: Option<Path>,
    /// The list's field number in that message.
    pub number: u32,
    /// The list's name, for errors and descriptions.
    pub name: String,
    /// The wire type of an element.
    pub wire: WireType,
    /// How elements are matched with entries. To match by position, there must be one element for
    /// each entry or each part.
    pub matching: Matching,
    /// How to read an element.
    pub status: StatusRule,
}

/// A field of the reply, such as a flag or a count, that summarizes the failures of individual
/// entries.
#[derive(Clone, Debug)]
pub struct Summary {
    /// How to read the summary, and the error that callers get if the parts do not account for it.
    /// The first code in its status's `ok` is the field's value when nothing failed.
    pub error: ErrorRule,
    /// Whether the summary is the number of failures.
    pub is_count: bool,
    /// Whether calls fail if the summary reports more failures than the parts do.
    pub fails_calls: bool,
    /// The fields in which a part may report a negative result that the summary counts, such as a
    /// declined payment.
    pub refusals: Vec<StatusRule>,
    /// The path to the summary in a caller's reply, if callers receive it.
    pub in_own_reply: Option<Path>,
}

/// A field by which a reply with the gRPC status OK reports that the whole batch failed.
#[derive(Clone, Debug, Default)]
pub struct ErrorRule {
    /// The field's name, for descriptions.
    pub name: String,
    /// The field numbers that lead to the field, outermost first.
    pub numbers: Vec<u32>,
    /// How to read the error from the reply.
    pub status: StatusRule,
    /// Callers receive the field in their replies, as in a direct call, instead of a gRPC status.
    pub is_copied: bool,
    /// The service's codes after which a batch of writes is bisected. An empty list means all
    /// codes, and `None` means none. A batch of reads is bisected after any code.
    pub bisect: Option<Vec<i64>>,
}
