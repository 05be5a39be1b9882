//! Rules beyond a [`Shape`](super::Shape): how parts are matched with entries, where a reply
//! reports errors, and where a request holds rows. The policy loader fills them; they are not a
//! stable interface.

use bytes::BytesMut;

use super::{shape::StatusShape, table::Table};
use crate::wire::encoding::{Kind, Path, ValueType, WireType, put_len, put_tag};

/// What [`Plan::with_rules`](super::Plan::with_rules) adds to a plan.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// The method changes nothing, so equal entries are sent once and a call may be sent again.
    pub read: bool,
    /// The read has no entries: calls with equal requests share one copy of the request.
    pub merges_equal: bool,
    /// No descriptor says that the method is unary.
    pub may_stream: bool,
    /// Equal entries of a read are all sent, since the upstream may count them.
    pub keeps_equal: bool,
    /// Fields of the reply whose names say that there is more, such as the token of a next page.
    pub more: Vec<Path>,
    /// Its other fields that the policy does not account for.
    pub unexplained: Vec<Path>,
    /// The fields of an entry by which the calls of a batch are sorted, if they are.
    pub sort_by: Vec<Path>,
    /// How parts are matched with entries.
    pub matching: Matching,
    /// The key of `matching` is a guess, which single calls have to confirm.
    pub is_inferred: bool,
    /// Parts usually follow the order of the entries, so that key only has to show when they do not.
    pub is_in_order: bool,
    /// The upstream applies and answers the entries of one key in their order, so they may share a batch.
    pub is_sequential: bool,
    /// How entries and parts are encoded, if they are numbers.
    pub entry_numbers: Option<WireType>,
    /// See `entry_numbers`.
    pub part_numbers: Option<WireType>,
    /// The single form of the same method has its whole entry in one field.
    pub lifts_element: bool,
    /// The upstream answers the single form as it does a list of one, so only merged calls are lifted.
    pub takes_both_forms: bool,
    /// A field that only names a call.
    pub call_id: Option<CallId>,
    /// A field that only names a call, and lies in a nested message or in a oneof.
    pub nested_call_id: Option<NestedCallId>,
    /// The message of another method's request that holds the entries and the shared fields, unless
    /// that request itself does.
    pub entries_holder: Option<Path>,
    /// The message of a reply that holds the list of parts, unless the reply itself does.
    pub parts_holder: Option<Path>,
    /// The reply of the callers' own method is of the same type as a part.
    pub own_reply_is_part: bool,
    /// The fields that the descriptors know, where others may not reach callers.
    pub known: KnownFields,
    /// How some reads are compared with single calls, if they are.
    pub audit: Option<Audit>,
    /// The rows are those of a model's tensors.
    pub has_models: bool,
    /// The entry's field that ferry fills with an id, and its wire type.
    pub generated_id: Option<(u32, WireType)>,
    /// What the caller of an entry without a part gets; `None` for the default.
    pub missing: Option<Missing>,
    /// The parts are the values of a map.
    pub is_map: bool,
    /// The number and name of the field of a caller's reply that takes its part, if any does.
    pub part_field: Option<(u32, String)>,
    /// Where a caller of the same method's single form gets its part, if not in the list.
    pub legacy_reply: Option<LegacyReply>,
    /// A field that seems to answer such callers, and that no batch fills. It only decides advice.
    pub old_reply: Option<OldReply>,
    /// The fields of a batch's reply that could fill those that callers lack, as pairs of names, for advice.
    pub fillable: Vec<(String, String)>,
    /// How the reply is streamed, if it is.
    pub stream: Option<Stream>,
    /// Where a part reports that its entry failed.
    pub statuses: Vec<StatusRule>,
    /// Fields of a read's parts that look like errors, and that callers get as they are.
    pub passed_statuses: Vec<StatusRule>,
    /// Lists of statuses beside the parts.
    pub status_lists: Vec<StatusList>,
    /// Where a reply reports that the whole batch failed.
    pub errors: Vec<ErrorRule>,
    /// Where it reports that some of its entries failed.
    pub summaries: Vec<Summary>,
    /// Numbers beside the parts that must agree with them.
    pub tallies: Vec<Tally>,
    /// Fields by which a part shows its caller a failure. They only account for `summaries`.
    pub part_errors: Vec<StatusRule>,
    /// Fields that may report failures, and that neither ferry nor a caller reads.
    pub unread_errors: Vec<String>,
    /// Numbers of `grpc-status` beyond the standard ones after which a batch is bisected.
    pub bisect_codes: Vec<i32>,
    /// The methods whose rules have given this one its handling of errors, for descriptions.
    pub inherited_from: Vec<String>,
    /// Errors after which the calls of a batch are forwarded one by one.
    pub unbatch_on: Vec<Unbatch>,
    /// The rows of requests and replies, if they lie in columns or tensors.
    pub table: Option<Table>,
    /// The bound of a reply is the default, which grows with the number of calls.
    pub has_default_bound: bool,
    /// A request that cannot be read is forwarded, and not refused.
    pub forwards_unreadable: bool,
    /// A request that is larger than the method's bound is forwarded, and not refused.
    pub forwards_oversized: bool,
    /// The method saves offsets, of which ferry's store refuses calls that expand too much.
    pub saves_offsets: bool,
    /// The callers' own method, if batches go to another.
    pub own_path: Option<String>,
    /// The callers' own method, if a batch of one call is always sent there unchanged.
    pub lone_path: Option<String>,
    /// What `ferry check` warns of.
    pub warnings: Vec<String>,
}

/// The singular field beside the list of parts, in which old clients read their answer.
#[derive(Clone, Debug)]
pub struct LegacyReply {
    /// Its number.
    pub number: u32,
    /// Its name, for descriptions.
    pub name: String,
    /// Old clients look for a failure in that field, so a failed part does not end their call.
    pub keeps_failures: bool,
}

/// The name of a reply's field that seems to be only for old clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OldReply {
    /// It has the type of a part, so it could be the [`LegacyReply`].
    Singular(String),
    /// No rule can fill it.
    Unmappable(String),
}

/// The numbers of a string that only names a call, such as `request_id`.
#[derive(Clone, Copy, Debug)]
pub struct CallId {
    /// In a caller's request.
    pub request: u32,
    /// In the request of a batch, if that has it.
    pub batch: Option<u32>,
    /// In a caller's reply, if that has it.
    pub reply: Option<u32>,
}

/// The paths to a string that only names a call, such as `header.request_id`.
#[derive(Clone, Debug)]
pub struct NestedCallId {
    /// In a caller's request.
    pub request: Path,
    /// In the request of a batch, if that has it.
    pub batch: Option<Path>,
    /// In a caller's reply, if that has it.
    pub reply: Option<Path>,
}

impl Rules {
    /// Whether requests have a field that only names their call.
    #[must_use]
    pub const fn has_call_id(&self) -> bool {
        self.call_id.is_some() || self.nested_call_id.is_some()
    }

    /// Whether a reply can say which of its entries failed.
    #[must_use]
    pub const fn has_entry_errors(&self) -> bool {
        !(self.statuses.is_empty() && self.status_lists.is_empty() && self.part_errors.is_empty())
    }

    /// Whether a caller that sent a list gets its reply without a `missing` part. Where old clients have
    /// a field of their own, a status is only for them.
    pub(crate) const fn omits_from_list(&self, missing: Option<Missing>) -> bool {
        match missing {
            None | Some(Missing::Empty) => true,
            Some(Missing::Status(_)) => self.legacy_reply.is_some(),
            Some(Missing::Alone | Missing::Unmatched) => false,
        }
    }

    /// How an element of the list of parts is encoded.
    pub(crate) fn part_wire(&self) -> WireType {
        self.part_numbers
            .filter(|_| !self.is_map)
            .unwrap_or(WireType::Len)
    }

    /// Whether equal entries of a batch are sent once.
    pub const fn deduplicates(&self) -> bool {
        self.read && !self.keeps_equal
    }
}

/// Field numbers at the levels of a reply; `None` where callers get all fields.
#[derive(Clone, Debug, Default)]
pub struct KnownFields {
    /// Of the batch's reply.
    pub reply: Option<Vec<u32>>,
    /// Of each message around the one that holds the parts.
    pub around: Vec<(Path, Vec<u32>)>,
    /// Of the element from which a part is unwrapped.
    pub element: Option<Vec<u32>>,
    /// Of a part that is renumbered.
    pub part: Option<Vec<u32>>,
    /// Of each message that all callers get a copy of, from the reply down to the one that holds the parts.
    pub copied: Vec<(Path, Vec<u32>)>,
    /// Callers read that copy as another type, in which any other number may mean something else.
    pub is_copy_retyped: bool,
    /// The top-level fields that are removed from such a copy.
    pub dropped: Vec<u32>,
    /// The dropped fields that count entries.
    pub counts: Vec<Count>,
}

/// A number of entries in a batch's reply that no caller gets. It must show that all have succeeded.
#[derive(Clone, Debug)]
pub struct Count {
    /// Where the reply has it.
    pub at: Path,
    /// It must be 0, and not the number of entries.
    pub is_of_failures: bool,
    /// Its absence does not mean 0: the field is optional, or a running release lacks it.
    pub may_be_absent: bool,
    /// A running release encodes no 0, since its field is not optional.
    pub omits_zero: bool,
}

/// A number beside the parts of a write's reply that sums them up.
#[derive(Clone, Debug)]
pub struct Tally {
    /// Where the reply has it.
    pub at: Path,
    /// The entries that it counts.
    pub of: Tallied,
    /// Its absence does not mean 0: the field is optional, or a running release lacks it.
    pub may_be_absent: bool,
}

/// The entries that a [`Tally`] counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tallied {
    /// The stored entries.
    Stored,
    /// The refused entries.
    Failed,
    /// The stored entries, or else all entries.
    Processed,
}

/// What may differ between a batched answer and a single one.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    /// Fields that are not compared.
    pub ignore: Vec<String>,
    /// The relative difference of floats.
    pub tolerance: f64,
}

/// An error with which the upstream refuses a batch, although it may take each of its calls.
#[derive(Clone, Debug)]
pub struct Unbatch {
    /// A part of the error's message.
    pub message: String,
    /// The bound of later batches that it lowers.
    pub lower: Option<Bound>,
}

/// A bound of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// Its number of entries.
    Entries,
    /// Its size.
    Bytes,
}

/// How the elements of a list in the reply are matched with entries.
#[derive(Clone, Debug)]
pub enum Matching {
    /// By position, unless one of these keys shows that a part belongs to another entry.
    Position(Vec<Clue>),
    /// By these fields together.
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
    /// Where the entry has it.
    pub entry: Path,
    /// Where the part has it.
    pub part: Path,
}

/// A field that entry and part have in common, although the policy does not match by it.
#[derive(Clone, Debug)]
pub struct Clue {
    /// The field.
    pub key: KeyPair,
    /// Whether it is known to identify an entry. Any other field may hold a result, and counts
    /// only while replies do nothing but repeat it.
    pub identifies: bool,
    /// Whether it is all that an entry has, so that entries with equal keys are equal.
    pub is_whole_entry: bool,
}

/// What the caller of an entry without a part gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// This gRPC status.
    Status(i32),
    /// A reply without the part.
    Empty,
    /// The upstream's answer to the caller's own call.
    Alone,
    /// An error: the reply should have had a part.
    Unmatched,
}

/// How the messages of a streamed reply make one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// Each message has a list of parts.
    Lists,
    /// Each message is a part.
    Parts,
}

impl Stream {
    /// The field in which the messages of a stream of parts are gathered.
    pub const PARTS: u32 = 1;

    /// Appends a `message` of the stream to those before it. Encoded messages that follow each
    /// other are one message, whose lists have the elements of all.
    pub fn append(self, message: &[u8], all: &mut BytesMut) {
        if self == Self::Parts {
            put_tag(all, Self::PARTS, WireType::Len);
            put_len(all, message.len());
        }
        all.extend_from_slice(message);
    }
}

/// How to read a status of the service's own type.
#[derive(Clone, Debug, Default)]
pub struct StatusRule {
    /// The message that holds the other paths. If it is absent, nothing failed.
    pub at: Path,
    /// Its codes. The first one that is not in `ok` is the status's code.
    pub codes: Vec<Path>,
    /// Its text.
    pub message: Option<Path>,
    /// The number of its details, if it is encoded like `google.rpc.Status`.
    pub details: Option<u32>,
    /// The codes that mean success.
    pub ok: Vec<i64>,
    /// What shows a failure, apart from its codes.
    pub fails: Fails,
    /// Nothing failed if there are such codes and all of them say so. Their paths begin where `at` does.
    pub overruled_by: Vec<SuccessCode>,
    /// The gRPC code for each of the service's.
    pub mapped: Vec<(i64, i32)>,
    /// The gRPC code for any other; `None` to keep the number.
    pub otherwise: Option<i32>,
}

/// A code that overrules the text of an error.
#[derive(Clone, Debug)]
pub struct SuccessCode {
    /// Where it is.
    pub at: Path,
    /// The numbers that mean success. A text is read by its words instead.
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

/// What shows that a status is a failure, if none of its codes does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fails {
    /// Nothing else.
    #[default]
    ByCode,
    /// It is a text with a word such as "error".
    ByWords,
    /// It is a text with a word such as "error", or with the word "declined".
    ByOutcome,
    /// It is not empty, and its text is none such as "OK".
    IfFilled,
    /// It is there.
    IfPresent,
}

/// A list of statuses for single entries.
#[derive(Clone, Debug)]
pub struct StatusList {
    /// The message of the reply that holds it; `None` if it lies beside the parts.
    pub holder: Option<Path>,
    /// Its number in that message.
    pub number: u32,
    /// Its name, for errors and descriptions.
    pub name: String,
    /// How its elements are encoded.
    pub wire: WireType,
    /// Whose status an element is. By position, there must be one for each entry or part.
    pub matching: Matching,
    /// How to read an element.
    pub status: StatusRule,
}

/// A flag, a count or the like that sums up the failures of single entries.
#[derive(Clone, Debug)]
pub struct Summary {
    /// How to read it, and what callers get if the parts do not account for it. The first of its
    /// codes under `ok` is its value where nothing failed.
    pub error: ErrorRule,
    /// It is the number of failures.
    pub is_count: bool,
    /// Whether calls fail if the parts do not account for it.
    pub fails_calls: bool,
    /// Where a part may show a result that it counts, such as a declined payment.
    pub refusals: Vec<StatusRule>,
    /// Where a caller's reply has it, if callers get it.
    pub in_own_reply: Option<Path>,
}

/// An error of the whole batch inside an OK reply.
#[derive(Clone, Debug, Default)]
pub struct ErrorRule {
    /// The field's name, for descriptions.
    pub name: String,
    /// The numbers of the fields that lead to it, outermost first.
    pub numbers: Vec<u32>,
    /// How to read it from the reply.
    pub status: StatusRule,
    /// Callers get the field in their replies, as in a direct call, and not a gRPC status.
    pub is_copied: bool,
    /// The service's codes after which the batch is bisected: all of them if the list is empty.
    pub bisect: Option<Vec<i64>>,
}
