//! Defines [`Shape`], the unchecked description of a method's request and reply.
//!
//! The policy loader fills in a shape from the service's descriptors, and a user of the library can
//! write one by hand. [`Plan::new`](super::Plan::new) validates it.

use std::sync::Arc;

use crate::encoding::Kind;

/// A method's requests and replies as the policy describes them.
#[derive(Clone, Debug, Default)]
pub struct Shape {
    /// All message types that are reachable from the request. Fields refer to them by index.
    pub messages: Vec<Message>,
    /// The type of the request that callers send, as an index into `messages`.
    pub request: usize,
    /// The number of the repeated field that holds the entries: messages, strings or bytes. The
    /// field belongs to the callers' request or, with [`Shape::wrap`], to the other method's
    /// request.
    pub batched_field: u32,
    /// The field numbers of the nested messages that enclose the batched field, outermost first.
    /// Empty if the batched field is at the top level.
    pub around: Vec<u32>,
    /// The older single form that is served on the same path, if any. With [`Shape::wrap`], this
    /// describes the fields of the caller's request that form an entry.
    pub lift: Option<Lift>,
    /// How requests become entries of another method, if they do.
    pub wrap: Option<Wrap>,
    /// The fields that form an entry's key, each as a path of field numbers from the entry. May be
    /// empty.
    pub entry_key: Vec<Vec<u32>>,
    /// How a scan uses the keys.
    pub keys: KeyUse,
    /// The fields that must be equal in all entries of a batch, each as a path of field numbers
    /// from the request.
    pub discriminators: Vec<Vec<u32>>,
    /// The conditions under which a request is sent unbatched.
    pub alone_if: Vec<Condition>,
    /// How a batch's reply is checked and split.
    pub reply: ReplyShape,
}

/// How a scan uses the keys of entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyUse {
    /// Ignores the keys.
    #[default]
    Ignore,
    /// Records the keys' hashes.
    Note,
    /// Records the keys' hashes. A request with a duplicate key is sent unbatched.
    Distinct,
}

/// How a request becomes an entry of another method: as a whole, or by the fields that
/// [`Shape::lift`] names.
#[derive(Clone, Debug, Default)]
pub struct Wrap {
    /// The full name of the other method's request, for descriptions.
    pub request: String,
    /// The name of the field that holds the entries in the other method's request.
    pub batched: String,
    /// The number and name of the entry's field that holds the caller's request. `None` if the
    /// request itself is the entry.
    pub field: Option<(u32, String)>,
    /// The type of an entry, if it is built from some of the request's fields.
    pub entry: Option<Made>,
    /// Fields of the caller's request that the other method's request has too. They must be
    /// equal within a batch, and are written once.
    pub share: Vec<SharedField>,
    /// The names of the other method's fields that stay unset, for descriptions.
    pub empty: Vec<String>,
    /// The lifted fields that have explicit presence in only one of the caller's request and the
    /// entry, so that the other cannot distinguish an absent value from 0 or an empty one. Each
    /// pair has the field's name in the request and in the entry, for descriptions.
    pub unlike: Vec<(String, String)>,
}

/// The type of an entry that is built from some of a request's fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Made {
    /// A message of this type, as an index into [`Shape::messages`].
    Message(usize),
    /// The value of a single field. Holds the index of a message type that has only that field.
    Value(usize),
}

/// A field of a caller's request that the other method's request has too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedField {
    /// The field's number in the caller's request.
    pub from: u32,
    /// The field's name in the caller's request, for descriptions.
    pub name: String,
    /// The field's number in the other method's request.
    pub to: u32,
    /// The field's name in the other method's request, for descriptions.
    pub to_name: String,
}

/// A condition under which a request is sent unbatched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// The field, as a path of field numbers from the request.
    pub path: Vec<u32>,
    /// The state of the field that meets the condition.
    pub is: FieldState,
}

/// A state of a field on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldState {
    /// The field is present, whatever its value.
    Present,
    /// The field is absent, or has its type's default value. Not allowed for the list of entries,
    /// or for a message that encloses the list.
    Empty,
}

/// A message type.
#[derive(Clone, Debug, Default)]
pub struct Message {
    /// The type's full name, for error messages.
    pub name: String,
    /// The type's fields. A call that has any other field is sent unbatched.
    pub fields: Vec<Field>,
}

/// A field of a message type, and the checks that a scan applies to it.
#[derive(Clone, Debug)]
pub struct Field {
    /// The field's number.
    pub number: u32,
    /// The field's name, for error messages.
    pub name: String,
    /// The field's type.
    pub kind: Kind,
    /// Whether the field is `repeated`, whether packed or not.
    pub repeated: bool,
    /// The requirement that a request must meet for this field.
    pub require: Require,
    /// Identifies the oneof that the field belongs to, if any, within its message type.
    pub choice: Option<u32>,
    /// The maximum length of the field's value in bytes, if there is one.
    pub max_len: Option<usize>,
    /// The values for which a call is sent unbatched.
    pub non_portable: NonPortable,
    /// Whether the field is a map: a repeated message with a key (field 1) and a value (field 2),
    /// in any order.
    pub map: bool,
}

/// Values that protobuf decoders treat differently. One such value could fail a whole batch, so its
/// call is sent unbatched.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum NonPortable {
    /// All values are portable.
    #[default]
    Nothing,
    /// Text that is not UTF-8, which most proto2 decoders accept.
    NotUtf8,
    /// Any number except these. Many decoders treat a field as absent if its value is not in its
    /// proto2 enumeration.
    NoneOf(Arc<[i32]>),
}

impl Field {
    /// Returns a word, such as "empty", that describes the field when it does not meet
    /// [`Require::Filled`].
    #[must_use]
    pub fn unfilled(&self) -> &'static str {
        match self.kind {
            _ if self.repeated => "missing",
            Kind::Message(_) | Kind::Group => "missing",
            Kind::Text | Kind::Bytes => "empty",
            Kind::Flag => "false",
            Kind::Varint | Kind::Varint32 | Kind::Fixed32 | Kind::Fixed64 => "0",
        }
    }
}

/// The requirement that a request must meet for a field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Require {
    /// No requirement.
    #[default]
    Nothing,
    /// The field must be present, whatever its value. This is proto2's `required`: without such a
    /// field, decoders reject the whole message.
    Present,
    /// A message or a list must be present, and a scalar must not have its default value.
    Filled,
}

/// The single form: a request that is one entry, whose fields are at its top level.
#[derive(Clone, Debug, Default)]
pub struct Lift {
    /// The single form's full name, for error messages.
    pub from: String,
    /// The single form's fields, and the entry's fields that they become.
    pub fields: Vec<LiftedField>,
}

/// One field of the single form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiftedField {
    /// The field's number in the single form.
    pub from: u32,
    /// The field's name in the single form, for error messages.
    pub name: String,
    /// The field's number in an entry.
    pub to: u32,
}

/// Describes how a batch's reply is checked and split.
#[derive(Clone, Debug, Default)]
pub struct ReplyShape {
    /// The reply's full name, for error messages.
    pub name: String,
    /// The checks that the reply must pass.
    pub require: Vec<ReplyCheck>,
    /// The names of the reply's fields that every caller receives, for descriptions.
    pub for_all: Vec<String>,
    /// How the reply is split into parts. If `None`, each caller gets a copy.
    pub split: Option<SplitShape>,
    /// The names of the reply's fields that no caller receives, for descriptions.
    pub unread: Vec<String>,
    /// The names of the fields in the reply of the callers' own method that stay unset for a
    /// batched call, for descriptions.
    pub lacks: Vec<String>,
}

/// A top-level field of the reply that must have a certain value. If it does not, every caller
/// gets a status instead of the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplyCheck {
    /// The field's number.
    pub number: u32,
    /// The field's name, for the status's message.
    pub name: String,
    /// The required value.
    pub is: Expected,
    /// The gRPC code of the status that callers get if the check fails.
    pub code: i32,
}

/// The value that a [`ReplyCheck`] requires of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// A boolean with this value. An absent field counts as `false`.
    Flag(bool),
    /// Any value, as long as the field is present.
    Present,
}

/// Describes how a reply is split into one part for each entry, by position.
///
/// If whole requests are wrapped for another method ([`Shape::wrap`]), a part is one
/// sub-response, as the caller's own method would answer. Otherwise, a part is the reply with
/// only the caller's own sub-responses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SplitShape {
    /// Number of the repeated field that holds one sub-response for each entry.
    pub subresponse: u32,
    /// The name of that field, for error messages.
    pub name: String,
    /// The number and name of the sub-response's field that holds the part, if the part is wrapped.
    pub unwrap: Option<(u32, String)>,
    /// Maps the numbers of a part's fields to their numbers in the caller's reply, if that reply
    /// has another type. Fields that are not listed are then dropped.
    pub renumber: Option<Vec<(u32, u32)>>,
    /// The reply's fields that are copied into a part that lacks them.
    pub fill: Vec<Fill>,
    /// The location of the entry's status in a sub-response, if it has one.
    pub status: Option<StatusShape>,
}

/// A field of the batch's reply that is copied into a part that lacks the corresponding field.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    /// The field's number in the reply.
    pub from: u32,
    /// The field's name in the reply, for descriptions.
    pub from_name: String,
    /// The field's number in the part.
    pub to: u32,
    /// The field's name in the part, for descriptions.
    pub to_name: String,
    /// Whether the field is a message, whose missing fields are filled individually.
    pub message: bool,
}

/// The location of an entry's status in its sub-response. The status has the shape of
/// `google.rpc.Status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusShape {
    /// The field number of the status in the sub-response.
    pub field: u32,
    /// The field number of the code in the status. A code of 0 means success.
    pub code: u32,
    /// The field number of the text in the status.
    pub message: u32,
    /// The field number of the list of details in the status, if it has one.
    pub details: Option<u32>,
}
