//! Prepares the headers and trailers of a batch's response for its callers. `deliver.rs` is the
//! main user.
//!
//! The caller of a batch of one gets all metadata except the framing headers. The callers of a
//! shared batch have the same identity, so each gets a copy. That copy omits the keys that the
//! policy drops, cookies, and keys that may echo one caller's ids.

use std::sync::Once;

use http::{HeaderMap, HeaderName, HeaderValue, header};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message as _;
use tonic::{Status, metadata::MetadataValue};

use crate::call::{ReplyMetadata, rpc_status::RpcStatus};

/// The most bytes of trailers to send. gRPC clients accept 8 KiB by default; the last KiB is left
/// for `:status`, `content-type` and fields that proxies add.
const TRAILER_BYTES: usize = 7 << 10;
/// The overhead that HTTP/2 counts for each field, on top of its name and value (RFC 9113, 6.5.2).
const FIELD_BYTES: usize = 32;
/// `grpc-message` may keep this many bytes, however large the other trailers are.
const MIN_MESSAGE_BYTES: usize = 256;
/// The ASCII bytes that gRPC requires to be percent-encoded in `grpc-message`. Non-ASCII bytes are
/// always encoded.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%');
/// Headers that describe the framing of the batch's reply, and so do not apply to the callers'
/// replies.
const FRAMING: [&str; 3] = ["content-type", "content-length", "grpc-encoding"];

/// Metadata keys that are not passed to the callers of a shared batch. A key that ends in `*`
/// matches by prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DroppedKeys(pub Vec<String>);

impl DroppedKeys {
    pub(super) fn has(&self, name: &HeaderName) -> bool {
        // Always drop `date`: Rust servers add it to every response, and copying it for each caller
        // has a cost.
        if name == header::DATE || self.lists(name) {
            return true;
        }
        let is_cookie = name == header::SET_COOKIE;
        if is_cookie {
            warn_of_cookie();
        }
        is_cookie
    }

    fn lists(&self, name: &HeaderName) -> bool {
        !is_status(name)
            && self.0.iter().any(|key| match key.strip_suffix('*') {
                Some(prefix) => name.as_str().starts_with(prefix),
                None => name == key.as_str(),
            })
    }
}

/// Warns of the first dropped cookie. A server that begins a session means it for one caller.
fn warn_of_cookie() {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        tracing::warn!(
            "dropped set-cookie from the reply to a shared batch, since all its callers would get \
             the same cookie. If callers need it, set mode: off for the method; otherwise list \
             set-cookie under metadata.drop_from_replies"
        );
    });
}

fn is_status(name: &HeaderName) -> bool {
    [
        Status::GRPC_STATUS,
        Status::GRPC_MESSAGE,
        Status::GRPC_STATUS_DETAILS,
    ]
    .contains(name)
}

/// Removes the fields that callers must not get: the framing headers, an empty `grpc-message`, and
/// the keys for which `is_dropped` is true. `is_dropped` cannot remove the status fields.
pub(super) fn keep_own(metadata: &mut ReplyMetadata, is_dropped: impl Fn(&HeaderName) -> bool) {
    for all in metadata.headers.iter_mut().chain([&mut metadata.trailers]) {
        let is_kept = |(name, value): &(&HeaderName, &HeaderValue)| {
            !(FRAMING.contains(&name.as_str())
                || *name == Status::GRPC_MESSAGE && value.is_empty()
                || !is_status(name) && is_dropped(name))
        };
        if !all.iter().all(|field| is_kept(&field)) {
            let kept = all.iter().filter(is_kept);
            *all = kept
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect();
        }
    }
}

/// Shortens the message and the details of `status` in `trailers`, if the trailers exceed
/// [`TRAILER_BYTES`]. Clients would otherwise reject the trailers and report a different code. This
/// can happen because an error that names each entry grows with the batch.
pub(super) fn cut(trailers: &mut HeaderMap, status: &Status) {
    let size = |all: &HeaderMap| -> usize {
        let sizes = all
            .iter()
            .map(|(name, value)| name.as_str().len() + value.len());
        sizes.map(|size| size + FIELD_BYTES).sum()
    };
    if size(trailers) <= TRAILER_BYTES {
        return;
    }
    trailers.remove(Status::GRPC_MESSAGE);
    trailers.remove(Status::GRPC_STATUS_DETAILS);
    let room = TRAILER_BYTES.saturating_sub(size(trailers) + 4 * FIELD_BYTES);
    let details = RpcStatus::decode(status.details()).ok();
    let details = details.filter(|_| !status.details().is_empty());
    // The details repeat the message, and clients check that the two are equal. So leave room for
    // both copies.
    let share = if details.is_some() { room / 4 } else { room };
    let message = shortened(status.message(), share.max(MIN_MESSAGE_BYTES));
    let encoded = encoded(&message);
    // Base64 encodes three bytes as four.
    let room = room.saturating_sub(encoded.len()) / 4 * 3;
    trailers.insert(Status::GRPC_MESSAGE, encoded);
    if let Some(details) = details.and_then(|details| details.within(message, room)) {
        insert_details(trailers, &details.encode_to_vec());
    }
}

/// Returns `message`, truncated and marked if necessary, so that it takes at most `bytes` when
/// percent-encoded.
fn shortened(message: &str, bytes: usize) -> String {
    const MARK: &str = " [cut]";
    let mut len = MARK.len();
    let mut letters = message.char_indices();
    let end = letters.find(|(_, letter)| {
        let is_plain = letter.is_ascii() && !letter.is_ascii_control() && *letter != '%';
        len += if is_plain { 1 } else { 3 * letter.len_utf8() };
        len > bytes
    });
    end.map_or_else(
        || message.to_owned(),
        |(end, _)| format!("{}{MARK}", &message[..end]),
    )
}

/// Percent-encodes `message` as a value of `grpc-message`. tonic's encoder is not used because it
/// also encodes every space, which can triple the length.
fn encoded(message: &str) -> HeaderValue {
    let mut text = utf8_percent_encode(message, ENCODED).to_string();
    // HTTP/2 forbids a value that begins or ends with a space.
    if text.ends_with(' ') {
        text.replace_range(text.len() - 1.., "%20");
    }
    if text.starts_with(' ') {
        text.replace_range(..1, "%20");
    }
    HeaderValue::try_from(text).expect("it is printable ASCII")
}

fn insert_details(trailers: &mut HeaderMap, details: &[u8]) {
    let value = MetadataValue::<tonic::metadata::Binary>::from_bytes(details);
    let value = HeaderValue::from_bytes(value.as_encoded_bytes());
    trailers.insert(Status::GRPC_STATUS_DETAILS, value.expect("it is base64"));
}

/// Writes an entry's `status` to `trailers`, with `code` as its number. Shortens a long status,
/// since an error inside an OK reply may describe the whole batch.
pub(crate) fn write_status(trailers: &mut HeaderMap, code: i32, status: &Status) {
    trailers.insert(Status::GRPC_STATUS, code.into());
    trailers.insert(Status::GRPC_MESSAGE, encoded(status.message()));
    match status.details() {
        [] => drop(trailers.remove(Status::GRPC_STATUS_DETAILS)),
        details => insert_details(trailers, details),
    }
    cut(trailers, status);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::rpc_status::Detail;
    use crate::upstream::pool::status_in;

    #[test]
    fn a_long_error_is_cut_to_fit_and_its_details_keep_its_message_and_what_is_small() {
        let detail = |name: &str, bytes| Detail {
            type_url: name.into(),
            value: vec![7; bytes],
        };
        for message in ["row 7 is too old; ".repeat(2_000), "é%\n".repeat(9_000)] {
            let details = RpcStatus {
                code: 3,
                message: message.clone(),
                details: vec![detail("large", 20_000), detail("small", 10)],
            };
            let status = Status::with_details(3.into(), &message, details.encode_to_vec().into());
            let mut trailers = HeaderMap::new();
            write_status(&mut trailers, 3, &status);
            let size = trailers
                .iter()
                .map(|(n, v)| n.as_str().len() + v.len() + 32);
            assert!(size.sum::<usize>() <= TRAILER_BYTES);
            let got = status_in(&trailers).unwrap();
            assert_eq!(got.code(), status.code());
            assert!(message.starts_with(got.message().strip_suffix(" [cut]").unwrap()));
            let details = RpcStatus::decode(got.details()).unwrap();
            assert_eq!(details.message, got.message());
            assert_eq!(details.details, [detail("small", 10)]);
        }
    }

    #[test]
    fn a_message_is_encoded_no_longer_than_the_specification_asks() {
        assert_eq!(encoded(" a b: 5% é "), "%20a b: 5%25 %C3%A9%20");
    }
}
