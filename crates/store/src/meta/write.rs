//! What the writes of all families have in common: a single and a batch form,
//! checks that name the field at fault, and a command that holds the batch form.

use bytes::{BufMut as _, BytesMut};
use ferry_base::command::{Command, Kind, NAME_MAX};
use prost::Message;
use tonic::Status;

/// The request of a write.
pub(super) trait Write: Message + Sized {
    /// One entry.
    type Raw: Send;
    /// Its kind in the log.
    const KIND: Kind;
    /// The name of the field that holds the entries of the batch form.
    const BATCHED: &'static str;

    /// The entry of the single form, if the request has that form, and the
    /// entries of the batch form.
    fn forms(self) -> (Option<Self::Raw>, Vec<Self::Raw>);

    /// A request in the batch form.
    fn of(raws: Vec<Self::Raw>) -> Self;

    /// Checks an entry. The error begins with the name of the field at fault.
    fn check(raw: &Self::Raw) -> Result<(), String>;

    /// The fields that decide the entry's group, in the order of
    /// [`Kind::group_key`].
    fn key(raw: &Self::Raw) -> Vec<&[u8]>;

    /// Whether the entry takes effect only if all entries of its call do.
    fn is_conditional(_raw: &Self::Raw) -> bool {
        false
    }
}

/// Checks a request, and returns its entries, which may then be proposed.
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

/// The command that asks for `message`, which is written once, behind the
/// command's header.
pub(super) fn command(header: &[u8], message: &impl Message) -> Result<Command, Status> {
    let mut encoded = BytesMut::with_capacity(header.len() + message.encoded_len());
    encoded.put_slice(header);
    message
        .encode(&mut encoded)
        .map_err(|error| Status::internal(error.to_string()))?;
    Ok(Command::from_encoded(encoded.freeze()))
}

/// Checks a name that must not be empty.
pub(super) fn named(field: &str, name: &str, what: &str) -> Result<(), String> {
    match name.len() {
        0 => Err(format!("{field}: is empty; must name the {what}")),
        _ => bounded(field, name),
    }
}

/// Checks a name that may be empty.
pub(super) fn bounded(field: &str, name: &str) -> Result<(), String> {
    match name.len() {
        len if len > NAME_MAX => Err(format!("{field}: {len} bytes; must be at most {NAME_MAX}")),
        _ => Ok(()),
    }
}

/// Checks content that must not be empty.
pub(super) fn filled(field: &str, content: &[u8], what: &str) -> Result<(), String> {
    match content.is_empty() {
        true => Err(format!("{field}: is empty; must hold the encoded {what}")),
        false => Ok(()),
    }
}
