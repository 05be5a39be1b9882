//! Judges the answer to one call. It is a success only if its `grpc-status` is 0 *and*
//! it brought a message; a real client would report anything else as an error. Pure.

use std::borrow::Cow;

use ferry_layers::wire::frame::STATUS_NAMES;
use percent_encoding::percent_decode;

use super::message::FRAME_HEADER;

/// How a call ended; the error is status and message.
pub(super) type Verdict = Result<(), Cow<'static, str>>;

/// The fields of a head or of trailers that matter.
#[derive(Debug, Default)]
pub(super) struct Fields {
    http_status: Option<Cow<'static, [u8]>>,
    grpc_status: Option<Cow<'static, [u8]>>,
    grpc_message: Option<Vec<u8>>,
}

/// What a head means.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Head {
    /// There is none: these are trailers.
    Absent,
    /// Another head will follow.
    Interim,
    /// The message may follow.
    Begun,
    /// This is no answer to a gRPC call.
    Foreign(String),
}

impl Fields {
    /// Keeps a field if it matters.
    pub(super) fn note(&mut self, name: &[u8], value: &[u8]) {
        match name {
            b":status" => self.http_status = Some(kept(value)),
            b"grpc-status" => self.grpc_status = Some(kept(value)),
            b"grpc-message" => self.grpc_message = Some(value.to_vec()),
            _ => {}
        }
    }

    /// What they mean as a head.
    pub(super) fn head(&self) -> Head {
        match self.http_status.as_deref() {
            None => Head::Absent,
            Some(b"200") => Head::Begun,
            Some([b'1', _, _]) => Head::Interim,
            Some(other) => Head::Foreign(format!("HTTP {}", String::from_utf8_lossy(other))),
        }
    }

    /// The verdict on a call that ended with these fields after `received` bytes.
    pub(super) fn verdict(&self, received: usize) -> Verdict {
        match self.grpc_status.as_deref() {
            Some(b"0") if received >= FRAME_HEADER => Ok(()),
            Some(b"0") => Err("INTERNAL: status OK without a message".into()),
            None => Err("INTERNAL: the answer has no grpc-status".into()),
            Some(code) => Err(self.named(code).into()),
        }
    }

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

/// The values of every successful answer cost no memory.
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
