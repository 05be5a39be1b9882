//! What is wrong with a caller's request, with a reply, or with a plan, in words.
//!
//! A [`ScanError`] concerns only its caller: it is found before the request could join a
//! batch. All of this is on the cold path, so it may allocate.

use std::str::Utf8Error;

use super::shape::{Field, Require};
use crate::wire::encoding::{Malformed, WireType};

/// Boxed, so that the result of every check fits in registers.
pub(crate) type Refusal = Box<ScanError>;

/// Why a request is refused before it can join a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScanError {
    /// The bytes are not a protobuf message.
    #[error("failed to decode Protobuf message: {message}: {why}; send a whole encoded message")]
    Malformed {
        /// The type that the bytes should be, or the field that holds them.
        message: String,
        /// Where it goes wrong.
        why: Malformed,
    },
    /// A known field has another wire type than its definition says.
    #[error(
        "{field}: wire type {found}: must be {expected}; compare the client's .proto with the server's"
    )]
    WireType {
        /// Path of the field, such as `sessions[2].client_id`.
        field: String,
        /// What the bytes say.
        found: WireType,
        /// What the definition says.
        expected: WireType,
    },
    /// A string is not UTF-8.
    #[error(
        "{field}: not valid UTF-8 after {valid} bytes: must be UTF-8 throughout; send the text as \
         UTF-8"
    )]
    NotUtf8 {
        /// Path of the field.
        field: String,
        /// How many bytes at its beginning are valid.
        valid: usize,
    },
    /// A required field is absent or empty.
    #[error("{field}: is {is}: must {must}; fill it in")]
    Empty {
        /// Path of the field.
        field: String,
        /// What it is.
        is: &'static str,
        /// What it must be instead.
        must: &'static str,
    },
    /// A field is absent that the message's type requires.
    #[error("{field}: is missing: its .proto says required; send it")]
    Missing {
        /// Path of the field.
        field: String,
    },
    /// A value is longer than its bound.
    #[error("{field}: {len} bytes: must be at most {max}; shorten it")]
    TooLong {
        /// Path of the field.
        field: String,
        /// How long it is, in bytes.
        len: usize,
        /// The bound, in bytes.
        max: usize,
    },
    /// One message has entries of both forms.
    #[error(
        "{message}: {batched} and {single} in one message: must be one form or the other; send two calls"
    )]
    BothForms {
        /// The request's full name.
        message: String,
        /// The batched field.
        batched: String,
        /// The single form's field.
        single: String,
    },
    /// The message is longer than any gRPC message can be.
    #[error(
        "{len} bytes: must be at most {max}, the most that one gRPC frame holds; send less in one call"
    )]
    TooLarge {
        /// Its length in bytes.
        len: usize,
        /// The bound in bytes.
        max: usize,
    },
}

impl ScanError {
    /// Prefixes the error's field path with `parent`, and with `index` if that field is a list.
    #[cold]
    pub(crate) fn under(mut self, parent: &str, index: Option<u32>) -> Self {
        if let Self::WireType { field, .. }
        | Self::NotUtf8 { field, .. }
        | Self::Empty { field, .. }
        | Self::Missing { field }
        | Self::TooLong { field, .. } = &mut self
        {
            *field = match index {
                // An entry that is no message has no field that could be named.
                Some(index) if field.is_empty() => format!("{parent}[{index}]"),
                Some(index) => format!("{parent}[{index}].{field}"),
                None => format!("{parent}.{field}"),
            };
        }
        self
    }
}

#[cold]
pub(crate) fn wire_type(field: &str, found: WireType, expected: WireType) -> Refusal {
    Box::new(ScanError::WireType {
        field: field.to_owned(),
        found,
        expected,
    })
}

#[cold]
pub(crate) fn too_long(field: &str, len: usize, max: usize) -> Refusal {
    Box::new(ScanError::TooLong {
        field: field.to_owned(),
        len,
        max,
    })
}

#[cold]
pub(crate) fn not_utf8(field: &str, error: Utf8Error) -> Refusal {
    Box::new(ScanError::NotUtf8 {
        field: field.to_owned(),
        valid: error.valid_up_to(),
    })
}

/// The error for a field that is `lacking`, and that its caller knows as `field`.
#[cold]
pub(crate) fn missing(lacking: &Field, field: &str) -> Refusal {
    let field = field.to_owned();
    Box::new(match lacking.require {
        Require::Present => ScanError::Missing { field },
        Require::Nothing | Require::Filled => ScanError::Empty {
            field,
            is: lacking.unfilled(),
            must: match lacking.unfilled() {
                "missing" => "be there",
                "0" => "be another number",
                "false" => "be true",
                _ => "have at least 1 byte",
            },
        },
    })
}

/// Why a reply does not fall into one part for each entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SplitError {
    /// The bytes are not a protobuf message.
    #[error(
        "the upstream's reply is not a valid {message}: {why}; compare its .proto with the policy's"
    )]
    Malformed {
        /// The type that the bytes should be.
        message: String,
        /// Where it goes wrong.
        why: Malformed,
    },
    /// A field that should be a message is not one.
    #[error("the upstream's reply: {field} is not a message; compare its .proto with the policy's")]
    NotAMessage {
        /// The field.
        field: String,
    },
    /// There are more or fewer sub-responses than entries.
    #[error("the upstream's reply has {parts} {field}: must have {entries}, one for each entry")]
    Count {
        /// The field that holds them.
        field: String,
        /// Entries that were sent.
        entries: u32,
        /// Sub-responses that came.
        parts: usize,
    },
    /// A field does not have the value that says that the batch took effect.
    #[error(
        "the upstream's reply: {field} is {is}: must be {must} for the batch to have succeeded"
    )]
    NotHeld {
        /// The field.
        field: String,
        /// What it is.
        is: &'static str,
        /// What it must be.
        must: &'static str,
        /// The gRPC code that the policy gives.
        code: i32,
    },
}

/// Why no plan can be made of a [`Shape`](super::Shape).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// An index points past the message types.
    #[error("message type {index}: there are {len}; add it to the shape")]
    NoMessage {
        /// The index used.
        index: usize,
        /// How many types there are.
        len: usize,
    },
    /// A message type has two fields with the same number.
    #[error("{message}: field number {number} appears twice; numbers must be unique")]
    TwiceTheNumber {
        /// The type's name.
        message: String,
        /// The number.
        number: u32,
    },
    /// A field that the shape names does not exist.
    #[error("{message}: there is no field number {number}")]
    NoField {
        /// The type's name.
        message: String,
        /// The number.
        number: u32,
    },
    /// The batched field is not a list to which entries can be appended.
    #[error(
        "{message}.{field}: must be a repeated message, string or bytes, since entries are \
         appended to it"
    )]
    NotBatchable {
        /// The request's name.
        message: String,
        /// The field's name.
        field: String,
    },
    /// A message in which the batched field lies may stand more than once.
    #[error("{message}.{field}: is a list: each enclosing message must be singular")]
    ListAround {
        /// The type's name.
        message: String,
        /// The field's name.
        field: String,
    },
    /// The batched field lies in too many messages.
    #[error("the batched field lies in {bound} messages or more: must be in fewer")]
    DeepList {
        /// The bound.
        bound: usize,
    },
    /// The single form uses a field number that the request uses too.
    #[error(
        "{from}.{field} and {request} share field number {number}: \
         the two forms must not, else they cannot be told apart"
    )]
    Ambiguous {
        /// The single form's name.
        from: String,
        /// The field's name there.
        field: String,
        /// The request's name.
        request: String,
        /// The number.
        number: u32,
    },
    /// There are more required fields than a scan can keep track of.
    #[error("{message}: {count} required fields: must be at most 64; require fewer")]
    ManyRequired {
        /// The type's name.
        message: String,
        /// How many there are.
        count: usize,
    },
    /// The shape both lifts a single form and wraps requests for another method.
    #[error("lift from {from} and a call of {request}: must be one or the other")]
    LiftAndWrap {
        /// The single form's name.
        from: String,
        /// The other method's request.
        request: String,
    },
    /// A path goes on below a field that is not a message.
    #[error("{message}.{field}: is not a message, so it has no fields")]
    NotAMessage {
        /// The type's name.
        message: String,
        /// The field's name.
        field: String,
    },
    /// A field that is to tell entries apart is a message, or may have many values in one
    /// entry.
    #[error("{message}.{field}: must be a single value and not a message")]
    NotOneValue {
        /// The type's name.
        message: String,
        /// The field's name.
        field: String,
    },
    /// The list of entries, or a message around it, cannot be checked for being empty.
    #[error(
        "{field}: holds the entries, and a call without entries is never batched; remove this \
         'is: empty'"
    )]
    EmptyElsewhere {
        /// The field's path.
        field: String,
    },
    /// There are more keys and discriminators than a scan can remember.
    #[error("keys and discriminators: must be at most {bound} fields together; name fewer")]
    ManyRemembered {
        /// The bound.
        bound: usize,
    },
}
