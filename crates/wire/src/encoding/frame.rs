//! Reads and writes gRPC's message framing (a compressed flag, a length, and the message), and
//! names gRPC's status codes. Used wherever ferry handles the body of a call. PURE.

use bytes::{BufMut, Bytes, BytesMut};

/// The length of a frame's header, in bytes: the compressed flag, and the message's length as a
/// big-endian `u32`.
pub const HEADER: usize = 5;

/// The names of gRPC's status codes, indexed by code.
pub const STATUS_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Returns the gRPC status code that clients derive from an HTTP status, such as one that an HTTP
/// proxy sends instead of the server's reply.
#[must_use]
pub const fn status_of_http(status: u16) -> usize {
    match status {
        400 => 13,
        401 => 16,
        403 => 7,
        404 => 12,
        429 | 502..=504 => 14,
        _ => 2,
    }
}

/// The one message in the body of a unary call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unary {
    /// An uncompressed message.
    Message(Bytes),
    /// A compressed message. The call's `grpc-encoding` header names the algorithm.
    Compressed(Bytes),
}

/// The reason why a body is not exactly one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The body is empty.
    #[error("a unary call carries exactly one message: this one has none")]
    NoMessage,
    /// This number of bytes follows the first message.
    #[error("a unary call carries exactly one message: {0} bytes follow the first one")]
    MoreThanOne(usize),
    /// The body ends within a frame.
    #[error(
        "the call ended within a message: {have} of {want} bytes came; send the whole gRPC frame \
         (flag, length, message)"
    )]
    Truncated {
        /// The number of bytes received.
        have: usize,
        /// The number of bytes that the frame needs, or that its header needs if the header is
        /// incomplete.
        want: usize,
    },
    /// The compressed flag is neither 0 nor 1.
    #[error("compressed flag {0}: must be 0 or 1; is this gRPC?")]
    Flag(u8),
}

/// Extracts the message from a unary call's body, without copying it.
///
/// # Errors
/// If the body is not exactly one complete frame.
pub fn unary(body: &Bytes) -> Result<Unary, FrameError> {
    let [flag, a, b, c, d, ..] = body[..] else {
        return Err(match body.len() {
            0 => FrameError::NoMessage,
            have => FrameError::Truncated { have, want: HEADER },
        });
    };
    if flag > 1 {
        return Err(FrameError::Flag(flag));
    }
    let want = HEADER + u32::from_be_bytes([a, b, c, d]) as usize;
    match body.len() {
        have if have < want => Err(FrameError::Truncated { have, want }),
        have if have > want => Err(FrameError::MoreThanOne(have - want)),
        _ if flag == 1 => Ok(Unary::Compressed(body.slice(HEADER..))),
        _ => Ok(Unary::Message(body.slice(HEADER..))),
    }
}

/// Returns whether the first message of `body` is compressed.
#[must_use]
pub fn is_compressed(body: &[u8]) -> bool {
    body.first() == Some(&1)
}

/// The frame of an empty message. Many writes have this reply, so it is worth avoiding the
/// allocation.
const EMPTY: Bytes = Bytes::from_static(&[0; HEADER]);

/// Returns `message` in an uncompressed frame.
///
/// # Panics
/// If the message is 4 GiB or longer, which gRPC cannot express.
#[must_use]
pub fn framed(message: &[u8]) -> Bytes {
    if message.is_empty() {
        return EMPTY;
    }
    let mut frame = BytesMut::with_capacity(HEADER + message.len());
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).expect("a gRPC message is below 4 GiB"));
    frame.put_slice(message);
    frame.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_framed_message_is_read_back() {
        for message in [&b""[..], b"x", b"a longer message"] {
            let frame = framed(message);
            assert_eq!(
                unary(&frame),
                Ok(Unary::Message(Bytes::copy_from_slice(message)))
            );
        }
    }

    #[test]
    fn a_body_that_is_not_one_whole_message_is_refused() {
        let read = |body: &[u8]| unary(&Bytes::copy_from_slice(body));
        assert_eq!(read(b""), Err(FrameError::NoMessage));
        assert_eq!(
            read(&[0, 0]),
            Err(FrameError::Truncated { have: 2, want: 5 })
        );
        assert_eq!(
            read(&[0, 0, 0, 0, 3, 1]),
            Err(FrameError::Truncated { have: 6, want: 8 })
        );
        assert_eq!(
            read(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
            Err(FrameError::MoreThanOne(5))
        );
        assert_eq!(read(&[7, 0, 0, 0, 0]), Err(FrameError::Flag(7)));
        assert_eq!(
            read(&[1, 0, 0, 0, 1, 7]),
            Ok(Unary::Compressed(Bytes::from_static(&[7])))
        );
    }
}
