//! A method as its policy describes it: plain data that has not been checked yet.
//!
//! Whoever has the descriptors (the policy loader, or a library's user by hand) fills a
//! [`Shape`], and [`Plan::new`](super::Plan::new) judges it.

use std::sync::Arc;

use crate::wire::encoding::Kind;

/// A method's requests and replies as the policy describes them.
#[derive(Clone, Debug, Default)]
pub struct Shape {
    /// Every message type that can be reached. Fields refer to them by index.
    pub messages: Vec<Message>,
    /// The type of the request that callers send, as an index into `messages`.
    pub request: usize,
    /// Number of the repeated field that holds entries: messages, strings or bytes. The field is
    /// the request's own or, with [`Shape::wrap`], the other method's.
    pub batched_field: u32,
    /// Numbers of the messages in which that field lies, outermost first. Empty if it is a
    /// top-level field.
    pub around: Vec<u32>,
    /// The older single form that is served on the same path, if any. With [`Shape::wrap`], the
    /// caller's request itself.
    pub lift: Option<Lift>,
    /// How requests become entries of another method, if they do.
    pub wrap: Option<Wrap>,
    /// The fields that together make an entry's key; may be empty. Each is a path of numbers
    /// from the entry down.
    pub entry_key: Vec<Vec<u32>>,
    /// What a scan does with the keys.
    pub keys: KeyUse,
    /// Fields that must be equal in all entries of a batch. Each is a path of numbers from the
    /// request down.
    pub discriminators: Vec<Vec<u32>>,
    /// What keeps a request out of batches.
    pub alone_if: Vec<Condition>,
    /// What is done with the reply.
    pub reply: ReplyShape,
}

/// What a scan does with the keys of entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyUse {
    /// Nothing.
    #[default]
    Ignore,
    /// Notes their hashes.
    Note,
    /// Notes their hashes. A request in which one occurs twice goes alone.
    Distinct,
}

/// How a request becomes an entry of another method: as a whole, or by the fields that
/// [`Shape::lift`] names.
#[derive(Clone, Debug, Default)]
pub struct Wrap {
    /// Full name of that method's request, for descriptions.
    pub request: String,
    /// Name of the field of that request that holds entries.
    pub batched: String,
    /// The entry's field that holds the request. `None` if the request itself is the entry.
    pub field: Option<(u32, String)>,
    /// What an entry is, if it is made of some of the request's fields.
    pub entry: Option<Made>,
    /// Fields of the caller's request that the other method's request has too. They must be
    /// equal within a batch, and are written once.
    pub share: Vec<SharedField>,
    /// Names of the other method's fields that nothing fills, for descriptions.
    pub empty: Vec<String>,
    /// Fields of the caller's request that become an entry's, of which only one can be told absent
    /// when it is 0 or empty: their names in both, for descriptions.
    pub unlike: Vec<(String, String)>,
}

/// An entry that is made of some of a request's fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Made {
    /// A message of this type, as an index into [`Shape::messages`].
    Message(usize),
    /// The value of a single field. The type that this is the index of has only that field.
    Value(usize),
}

/// A field of a caller's request that the other method's request has too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedField {
    /// Its number in the caller's request.
    pub from: u32,
    /// Its name there, for descriptions.
    pub name: String,
    /// Its number in the other method's request.
    pub to: u32,
    /// Its name there, for descriptions.
    pub to_name: String,
}

/// What keeps a request out of batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// The field, as a path of numbers from the request down.
    pub path: Vec<u32>,
    /// The state in which the field keeps a request out.
    pub is: FieldState,
}

/// A state of a field on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldState {
    /// It is present, whatever its value.
    Present,
    /// It is absent, or has its type's default. Not for the fields that hold the entries.
    Empty,
}

/// A message type.
#[derive(Clone, Debug, Default)]
pub struct Message {
    /// Its full name, for error messages.
    pub name: String,
    /// Its fields. Any other field is unknown, and keeps a call out of batches.
    pub fields: Vec<Field>,
}

/// A field of a message type and what is asked of it.
#[derive(Clone, Debug)]
pub struct Field {
    /// Its number.
    pub number: u32,
    /// Its name, for error messages.
    pub name: String,
    /// What it holds.
    pub kind: Kind,
    /// Whether it may occur more than once (or packed).
    pub repeated: bool,
    /// What is required of it.
    pub require: Require,
    /// Which oneof of its type it is a member of, if any.
    pub choice: Option<u32>,
    /// Most bytes its value may have, if bounded.
    pub max_len: Option<usize>,
    /// Which of its values keep a call alone.
    pub non_portable: NonPortable,
    /// Whether it is a map: a repeated message with a key (1) and a value (2), in any order.
    pub map: bool,
}

/// Values on which decoders do not agree, so that a whole batch could fail because of one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum NonPortable {
    /// There are none.
    #[default]
    Nothing,
    /// Text that is not UTF-8: most proto2 decoders take it.
    NotUtf8,
    /// Any number but these. If a proto2 enumeration does not have a value, many decoders
    /// treat the field as absent.
    NoneOf(Arc<[i32]>),
}

impl Field {
    /// Says in a word what the field is if it does not meet [`Require::Filled`].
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

/// What is required of a field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Require {
    /// Nothing.
    #[default]
    Nothing,
    /// It is present, whatever its value. This is proto2's `required`: without such a field,
    /// decoders refuse the whole message.
    Present,
    /// A message or a list is present; a scalar does not have its default value.
    Filled,
}

/// The single form: a request that is one entry, whose fields are at its top level.
#[derive(Clone, Debug, Default)]
pub struct Lift {
    /// The single form's full name, for error messages.
    pub from: String,
    /// Its fields, and which fields of an entry they become.
    pub fields: Vec<LiftedField>,
}

/// One field of the single form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiftedField {
    /// Its number at the top of the single form.
    pub from: u32,
    /// Its name there, for error messages.
    pub name: String,
    /// Its number within an entry.
    pub to: u32,
}

/// What is done with a batch's reply.
#[derive(Clone, Debug, Default)]
pub struct ReplyShape {
    /// The reply's full name, for error messages.
    pub name: String,
    /// What must be true of it.
    pub require: Vec<ReplyCheck>,
    /// Names of its fields that every caller gets, for descriptions.
    pub for_all: Vec<String>,
    /// How it falls into parts. If `None`, each caller gets a copy.
    pub split: Option<SplitShape>,
    /// Names of its fields that no caller gets, for descriptions.
    pub unread: Vec<String>,
    /// Names of fields that callers know from their own method's reply and do not get, for
    /// descriptions.
    pub lacks: Vec<String>,
}

/// A top-level field of the reply that must have a certain value. If it does not, every caller
/// gets a status instead of the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplyCheck {
    /// Its number.
    pub number: u32,
    /// Its name, for the status.
    pub name: String,
    /// What it must be.
    pub is: Expected,
    /// The gRPC code of that status.
    pub code: i32,
}

/// What a field of the reply must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// A boolean with this value. If it is absent, it is `false`.
    Flag(bool),
    /// Present, whatever its value.
    Present,
}

/// How a reply falls into one part for each entry, by position.
///
/// If whole requests are wrapped for another method ([`Shape::wrap`]), a part is one
/// sub-response, as the caller's own method would answer. Otherwise, a part is the reply with
/// only the caller's own sub-responses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SplitShape {
    /// Number of the repeated field that holds one sub-response for each entry.
    pub subresponse: u32,
    /// Its name, for error messages.
    pub name: String,
    /// The field of a sub-response that holds the part, if it is wrapped.
    pub unwrap: Option<(u32, String)>,
    /// The numbers that a part's fields have in the caller's reply, if that is of another type. All
    /// fields that are not listed are left out then.
    pub renumber: Option<Vec<(u32, u32)>>,
    /// Fields of the reply that a part gets if it lacks them.
    pub fill: Vec<Fill>,
    /// Where sub-responses say how their entries ended, if they do.
    pub status: Option<StatusShape>,
}

/// A field of the reply that fills in for a field that a part lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    /// Its number in the reply.
    pub from: u32,
    /// Its name there, for descriptions.
    pub from_name: String,
    /// Its number in the part.
    pub to: u32,
    /// Its name there, for descriptions.
    pub to_name: String,
    /// Whether it is a message, whose missing fields are filled one by one.
    pub message: bool,
}

/// Where a sub-response says how its entry ended, in the shape of
/// `google.rpc.Status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusShape {
    /// Number of the status in the sub-response.
    pub field: u32,
    /// Number of the code in the status; 0 is success.
    pub code: u32,
    /// Number of the text in the status.
    pub message: u32,
    /// Number of the list of details in the status, if it has one.
    pub details: Option<u32>,
}
