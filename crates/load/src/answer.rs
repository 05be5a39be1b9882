//! Decides from a response's headers and trailers whether a call succeeded, for the HTTP/2 client
//! in `http2.rs`. A call succeeds only if its `grpc-status` is 0 *and* the response had a message.
//! A real client would report anything else as an error.

use std::borrow::Cow;

use ferry_wire::frame::STATUS_NAMES;
use percent_encoding::percent_decode;

use super::message::FRAME_HEADER;

/// The outcome of a call. The error is a text for the report, such as `UNAVAILABLE: draining`.
pub(super) type Verdict = Result<(), Cow<'static, str>>;

/// The fields of a header block that decide a call's outcome.
#[derive(Debug, Default)]
pub(super) struct Fields {
    http_status: Option<Cow<'static, [u8]>>,
    grpc_status: Option<Cow<'static, [u8]>>,
    grpc_message: Option<Vec<u8>>,
}

/// The meaning of a header block, according to its `:status`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Head {
    /// There is no `:status`, so the block holds trailers.
    Absent,
    /// A 1xx status: the final response headers are still to come.
    Interim,
    /// Status 200: the response has begun.
    Begun,
    /// Any other status, so this is not a gRPC response. Holds the error text, such as `HTTP 503`.
    Foreign(String),
}

impl Fields {
    /// Stores the field if it is `:status`, `grpc-status` or `grpc-message`.
    pub(super) fn note(&mut self, name: &[u8], value: &[u8]) {
        match name {
            b":status" => self.http_status = Some(kept(value)),
            b"grpc-status" => self.grpc_status = Some(kept(value)),
            b"grpc-message" => self.grpc_message = Some(value.to_vec()),
            _ => {}
        }
    }

    /// Classifies the block by its `:status`.
    pub(super) fn head(&self) -> Head {
        match self.http_status.as_deref() {
            None => Head::Absent,
            Some(b"200") => Head::Begun,
            Some([b'1', _, _]) => Head::Interim,
            Some(other) => Head::Foreign(format!("HTTP {}", String::from_utf8_lossy(other))),
        }
    }

    /// Returns the outcome of a call whose response ended with these fields, after `received` bytes
    /// of body.
    pub(super) fn verdict(&self, received: usize) -> Verdict {
        match self.grpc_status.as_deref() {
            Some(b"0") if received >= FRAME_HEADER => Ok(()),
            Some(b"0") => Err("INTERNAL: status OK without a message".into()),
            None => Err("INTERNAL: the answer has no grpc-status".into()),
            Some(code) => Err(self.named(code).into()),
        }
    }

    /// Returns the error text for the gRPC status `code`: its name, and the decoded `grpc-message`
    /// if there is one.
    fn named(&self, code: &[u8]) -> String {
        let code = String::from_utf8_lossy(code);
        let name = code
            .parse()
            .ok()
            .and_then(|code: usize| STATUS_NAMES.get(code).copied());
        let name = name.map_or_else(|| format!("status {code}"), str::to_owned);
        match &self.grpc_message {
            Some(message) => format!("{name}: {}", percent_decode(message).decode_utf8_lossy()),
            None => name,
        }
    }
}

/// Copies `value`. The two values that every successful response has need no allocation.
fn kept(value: &[u8]) -> Cow<'static, [u8]> {
    match value {
        b"0" => Cow::Borrowed(b"0"),
        b"200" => Cow::Borrowed(b"200"),
        other => Cow::Owned(other.to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(noted: &[(&str, &str)]) -> Fields {
        let mut fields = Fields::default();
        noted
            .iter()
            .for_each(|(name, value)| fields.note(name.as_bytes(), value.as_bytes()));
        fields
    }

    #[test]
    fn only_status_0_with_a_message_is_success() {
        assert_eq!(
            fields(&[("grpc-status", "0")]).verdict(FRAME_HEADER),
            Ok(())
        );
        assert!(fields(&[("grpc-status", "0")]).verdict(0).is_err());
        assert!(fields(&[("x-status", "0")]).verdict(FRAME_HEADER).is_err());
    }

    #[test]
    fn an_error_is_told_by_name_and_decoded_message() {
        let told = |status, message| {
            fields(&[("grpc-status", status), ("grpc-message", message)])
                .verdict(0)
                .unwrap_err()
        };
        assert_eq!(
            told("8", "queue%20full: 5%25 %zz %"),
            "RESOURCE_EXHAUSTED: queue full: 5% %zz %"
        );
        assert_eq!(told("99", "?"), "status 99: ?");
        assert_eq!(
            fields(&[("grpc-status", "14")]).verdict(0).unwrap_err(),
            "UNAVAILABLE"
        );
    }

    #[test]
    fn a_head_is_told_from_trailers_and_from_other_protocols() {
        assert_eq!(fields(&[("grpc-status", "0")]).head(), Head::Absent);
        assert_eq!(fields(&[(":status", "200")]).head(), Head::Begun);
        assert_eq!(fields(&[(":status", "103")]).head(), Head::Interim);
        assert_eq!(
            fields(&[(":status", "503")]).head(),
            Head::Foreign("HTTP 503".into())
        );
    }
}
