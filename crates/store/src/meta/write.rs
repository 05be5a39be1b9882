//! The parts of a write that all families of records share, for `MetaService::write`. A request has
//! a single form or a batch form. Its entries are validated, with errors that name the invalid
//! field, and are then encoded as a command in the batch form.

use bytes::{BufMut as _, BytesMut};
use ferry_base::command::{Command, Kind, NAME_MAX};
use prost::Message;
use tonic::Status;

/// The request message of a write method.
pub(super) trait Write: Message + Sized {
    /// The type of one entry.
    type Raw: Send;
    /// The kind of command that it becomes in the log.
    const KIND: Kind;
    /// The name of the field that holds the entries of the batch form.
    const BATCHED: &'static str;

    /// Splits the request into the entry of the single form, if it uses that form, and the entries
    /// of the batch form.
    fn forms(self) -> (Option<Self::Raw>, Vec<Self::Raw>);

    /// Builds a request in the batch form.
    fn of(raws: Vec<Self::Raw>) -> Self;

    /// Validates an entry. The error begins with the name of the invalid field.
    fn check(raw: &Self::Raw) -> Result<(), String>;

    /// Returns the fields that determine the entry's group, in the order of [`Kind::group_key`].
    fn key(raw: &Self::Raw) -> Vec<&[u8]>;

    /// Returns whether the entry has a precondition. All entries of its call are then applied
    /// together or not at all.
    fn is_conditional(_raw: &Self::Raw) -> bool {
        false
    }
}

/// Validates a request, and returns its entries, which may then be proposed.
pub(super) fn checked<W: Write>(request: W) -> Result<Vec<W::Raw>, Status> {
    let batched = W::BATCHED;
    match request.forms() {
        (None, raws) if raws.is_empty() => Err(Status::invalid_argument(format!(
            "{batched}: is empty; must have at least 1"
        ))),
        (None, raws) => {
            for (place, raw) in raws.iter().enumerate() {
                W::check(raw).map_err(|fault| {
                    Status::invalid_argument(format!("{batched}[{place}].{fault}"))
                })?;
            }
            Ok(raws)
        }
        (Some(raw), raws) if raws.is_empty() => {
            W::check(&raw).map_err(Status::invalid_argument)?;
            Ok(vec![raw])
        }
        (Some(_), _) => Err(Status::invalid_argument(format!(
            "{batched}: cannot be combined with the single form; send one of them"
        ))),
    }
}

/// Builds a command from `header` and `message`. The message is encoded directly after the header,
/// which avoids a copy.
pub(super) fn command(header: &[u8], message: &impl Message) -> Result<Command, Status> {
    let mut encoded = BytesMut::with_capacity(header.len() + message.encoded_len());
    encoded.put_slice(header);
    message
        .encode(&mut encoded)
        .map_err(|error| Status::internal(error.to_string()))?;
    Ok(Command::from_encoded(encoded.freeze()))
}

/// Checks that `name` is neither empty nor longer than `NAME_MAX` bytes.
pub(super) fn named(field: &str, name: &str, what: &str) -> Result<(), String> {
    match name.len() {
        0 => Err(format!("{field}: is empty; must name the {what}")),
        _ => bounded(field, name),
    }
}

/// Checks that `name`, which may be empty, is at most `NAME_MAX` bytes long.
pub(super) fn bounded(field: &str, name: &str) -> Result<(), String> {
    match name.len() {
        len if len > NAME_MAX => Err(format!("{field}: {len} bytes; must be at most {NAME_MAX}")),
        _ => Ok(()),
    }
}

/// Checks that `content` is not empty.
pub(super) fn filled(field: &str, content: &[u8], what: &str) -> Result<(), String> {
    match content.is_empty() {
        true => Err(format!("{field}: is empty; must hold the encoded {what}")),
        false => Ok(()),
    }
}
