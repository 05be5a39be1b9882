//! Repairs the header fields that gRPC libraries send but `h2` does not accept. `filter.rs` applies
//! this to each header block. PURE.
//!
//! `h2` closes the whole connection for an illegal name or value. It resets the stream for an
//! `:authority` that is not a valid host, a hop-by-hop field, or a wrong `content-length`.

use std::fmt::Write as _;

use ferry_base::hpack::{Decoded, Decoder, put_field};
use http::{
    HeaderName, Method, StatusCode,
    uri::{Authority, PathAndQuery, Scheme},
};

/// The field that replaces a block's illegal fields. Its value describes the first error. Code that
/// finds it in a request or a response must fail that stream.
pub(crate) const MALFORMED: HeaderName = HeaderName::from_static("ferry-malformed");

/// The escape character in an authority. It occurs in no DNS name.
const ESCAPE: u8 = b'~';
/// The most bytes of a field's name that an error quotes.
const EXCERPT: usize = 64;

#[derive(Debug, PartialEq, Eq)]
enum Treatment {
    Keep,
    /// The field is hop-by-hop (RFC 9113, 8.2.2), or is an empty `:authority`.
    Drop,
    /// The field is `content-length`, which is dropped from gRPC calls. gRPC frames its own
    /// messages, and its libraries ignore the field.
    DropFromGrpc,
    Escape,
    IllegalName,
    IllegalValue,
}

fn treatment(name: &[u8], value: &[u8]) -> Treatment {
    let is_plain = |more: &[u8]| {
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || more.contains(byte);
        value.iter().all(is_plain)
    };
    let is_legal = match name {
        b":authority" if value.is_empty() => return Treatment::Drop,
        b":authority" if is_odd_authority(value) => return Treatment::Escape,
        b":authority" => true,
        b":path" => {
            value.starts_with(b"/") && is_plain(b"/._-")
                || !value.is_empty()
                    && str::from_utf8(value).is_ok()
                    && PathAndQuery::try_from(value).is_ok()
        }
        b":method" => Method::from_bytes(value).is_ok(),
        b":scheme" => value.is_ascii() && Scheme::try_from(value).is_ok(),
        b":status" => StatusCode::from_bytes(value).is_ok(),
        b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade" => {
            return Treatment::Drop;
        }
        b"te" if value != b"trailers" => return Treatment::Drop,
        _ if name.is_empty() || name.len() > u16::MAX.into() || !name.iter().all(is_token) => {
            return Treatment::IllegalName;
        }
        // A fold has no early exit, so the compiler can vectorize it.
        _ => !value.iter().fold(false, |is_illegal, byte| {
            is_illegal | (byte.is_ascii_control() & (*byte != b'\t'))
        }),
    };
    match (is_legal, name) {
        (false, _) => Treatment::IllegalValue,
        (true, b"content-length") => Treatment::DropFromGrpc,
        (true, _) => Treatment::Keep,
    }
}

/// Returns whether `byte` is allowed in a lower-case field name (RFC 9110, 5.6.2).
fn is_token(byte: &u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.') || b"!#$%&'*+^`|~".contains(byte)
}

/// Returns whether `value` must be escaped to serve as an authority. That includes a value with
/// userinfo, which HTTP/2 forbids, and for which Envoy closes the connection.
fn is_odd_authority(value: &[u8]) -> bool {
    value.contains(&ESCAPE) || value.contains(&b'@') || Authority::try_from(value).is_err()
}

/// Converts `value` to an authority. If it needs escaping, each byte that a host name cannot have
/// becomes `~` and two hexadecimal digits, so different values stay different. For example,
/// `/tmp/s` becomes `~2Ftmp~2Fs`.
pub(crate) fn escaped_authority(value: &[u8]) -> Option<Authority> {
    match is_odd_authority(value) {
        true => Authority::try_from(escaped(value)).ok(),
        false => Authority::try_from(value).ok(),
    }
}

fn escaped(value: &[u8]) -> String {
    let mut text = String::new();
    for byte in value {
        match byte.is_ascii_alphanumeric() || b"._-".contains(byte) {
            true => text.push(char::from(*byte)),
            false => write!(text, "{}{byte:02X}", char::from(ESCAPE)).expect("a String takes all"),
        }
    }
    text
}

/// The repair that a header block needs before `h2` can read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    Nothing,
    /// Some fields must be replaced or dropped, but `h2`'s dynamic table still matches the peer's.
    Splice,
    /// A field that changes the peer's dynamic table must be replaced or dropped. The tables then
    /// differ, so this block and all later ones must be re-encoded.
    Encode,
}

/// Returns the repair that the decoder's last block needs, given that `h2`'s table has matched the
/// peer's so far.
pub(super) fn need(block: &Decoder) -> Need {
    let odd = block
        .new_fields()
        .filter(|it| treatment(it.name, it.value) != Treatment::Keep);
    let needs = odd.map(|field| match field.changes_table {
        true => Need::Encode,
        false => Need::Splice,
    });
    needs.max().unwrap_or(Need::Nothing)
}

/// Appends a repaired encoding of the decoder's last block to `to`. If the block's original bytes
/// are given as `coded`, unchanged fields are copied from there.
///
/// Returns a description of the first illegal field, if there is one. The description never quotes
/// a value, which may be a credential.
pub(super) fn repair(block: &Decoder, coded: Option<&[u8]>, to: &mut Vec<u8>) -> Option<String> {
    let is_grpc = block
        .fields()
        .any(|it| it.name == b"content-type" && it.value.starts_with(b"application/grpc"));
    let mut fault = None;
    for Decoded {
        name, value, at, ..
    } in block.fields()
    {
        let shown = || name[..name.len().min(EXCERPT)].escape_ascii();
        match treatment(name, value) {
            Treatment::Drop => {}
            Treatment::DropFromGrpc if is_grpc => {}
            Treatment::Keep | Treatment::DropFromGrpc => match coded {
                Some(coded) => to.extend_from_slice(&coded[at]),
                None => put_field(name, value, to),
            },
            Treatment::Escape => put_field(name, escaped(value).as_bytes(), to),
            Treatment::IllegalName => {
                let why = "must have only lower-case letters, digits and - _ .";
                fault.get_or_insert_with(|| format!("the metadata key \"{}\" {why}", shown()));
            }
            Treatment::IllegalValue => {
                let why = "has an illegal character, such as a line break";
                fault.get_or_insert_with(|| format!("the value of \"{}\" {why}", shown()));
            }
        }
    }
    if let Some(fault) = &fault {
        put_field(MALFORMED.as_str().as_bytes(), fault.as_bytes(), to);
    }
    fault
}

/// Returns the first value of the field `name`. A header block has so few fields that a linear
/// search is cheaper than a lookup, which hashes the name.
#[inline]
pub(crate) fn field<'a>(
    headers: &'a http::HeaderMap,
    name: &HeaderName,
) -> Option<&'a http::HeaderValue> {
    headers.iter().find(|it| it.0 == name).map(|it| it.1)
}
