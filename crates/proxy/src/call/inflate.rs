//! Decompresses gRPC messages, up to a size limit.
//!
//! Messages are merged as protobuf bytes, so a compressed message must be decompressed before it
//! can share a batch. Decompression stops at the limit, since a few kilobytes can expand to
//! gigabytes. A call in an encoding that ferry does not know is sent unbatched and unchanged.

use std::io::{self, Read};

use bytes::Bytes;
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use http::HeaderMap;

use crate::codec::Codec;

/// The header in which a call says how its messages are compressed.
pub(crate) const GRPC_ENCODING: &str = "grpc-encoding";

/// How the messages of a call are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// RFC 1952.
    Gzip,
    /// RFC 1950, which is what gRPC calls deflate.
    Deflate,
    /// No compression, or an encoding that ferry does not know.
    Other,
}

/// Why a compressed message cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum InflateError {
    /// The decompressed message exceeds the limit.
    #[error(
        "message of {compressed} compressed bytes: must be at most {bound} bytes decompressed, and \
         is more; send less, or raise max_message_bytes in the policy"
    )]
    TooLarge {
        /// The compressed size, in bytes.
        compressed: usize,
        /// The limit on the decompressed size, in bytes.
        bound: usize,
    },
    /// The message is not valid in the encoding that `grpc-encoding` names.
    #[error(
        "message of {compressed} compressed bytes: is not compressed as grpc-encoding says \
         ({error}); compress it with that encoding"
    )]
    Broken {
        /// The compressed size, in bytes.
        compressed: usize,
        /// The decoder's error.
        error: io::Error,
    },
}

impl Encoding {
    /// Returns the encoding that `grpc-encoding` names in `headers`.
    #[must_use]
    pub fn of(headers: &HeaderMap) -> Self {
        match headers.get(GRPC_ENCODING).map(|value| value.as_bytes()) {
            Some(b"gzip") => Self::Gzip,
            Some(b"deflate") => Self::Deflate,
            _ => Self::Other,
        }
    }

    pub(crate) const fn codec(self) -> Option<Codec> {
        match self {
            Self::Gzip => Some(Codec::Gzip),
            Self::Deflate => Some(Codec::Deflate),
            Self::Other => None,
        }
    }

    /// Decompresses `compressed` to at most `bound` bytes. Returns `None` if ferry does not know
    /// the encoding.
    pub fn inflate(self, compressed: &[u8], bound: usize) -> Option<Result<Bytes, InflateError>> {
        match self {
            Self::Gzip => Some(read(
                MultiGzDecoder::new(compressed),
                compressed.len(),
                bound,
            )),
            Self::Deflate => Some(read(ZlibDecoder::new(compressed), compressed.len(), bound)),
            Self::Other => None,
        }
    }
}

fn read(from: impl Read, compressed: usize, bound: usize) -> Result<Bytes, InflateError> {
    // Enough for most messages; the rest is allocated as it is needed.
    let mut message = Vec::with_capacity(compressed.saturating_mul(4).min(bound));
    let mut from = from.take(bound as u64 + 1);
    from.read_to_end(&mut message)
        .map_err(|error| InflateError::Broken { compressed, error })?;
    match message.len() > bound {
        true => Err(InflateError::TooLarge { compressed, bound }),
        false => {
            message.shrink_to_fit();
            Ok(message.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{Compression, write};

    use super::*;

    fn gzip(message: &[u8]) -> Vec<u8> {
        let mut into = write::GzEncoder::new(Vec::new(), Compression::best());
        into.write_all(message).expect("a Vec takes all");
        into.finish().expect("a Vec takes all")
    }

    fn zlib(message: &[u8]) -> Vec<u8> {
        let mut into = write::ZlibEncoder::new(Vec::new(), Compression::fast());
        into.write_all(message).expect("a Vec takes all");
        into.finish().expect("a Vec takes all")
    }

    fn inflated(encoding: Encoding, compressed: &[u8], bound: usize) -> Result<Bytes, String> {
        let read = encoding.inflate(compressed, bound).expect("it is known");
        read.map_err(|error| error.to_string())
    }

    #[test]
    fn a_compressed_message_is_read_up_to_its_bound_and_no_further() {
        let message = b"what was written ".repeat(60);
        for (encoding, compressed) in [
            (Encoding::Gzip, gzip(&message)),
            (Encoding::Deflate, zlib(&message)),
        ] {
            let whole = inflated(encoding, &compressed, message.len());
            assert_eq!(whole.as_deref(), Ok(&message[..]));
            let error_text = inflated(encoding, &compressed, message.len() - 1).unwrap_err();
            let bytes = compressed.len();
            assert!(
                error_text.starts_with(&format!(
                    "message of {bytes} compressed bytes: must be at most 1019 bytes decompressed"
                )),
                "{error_text}"
            );
            assert!(
                error_text.contains("raise max_message_bytes"),
                "{error_text}"
            );
        }
    }

    #[test]
    fn a_bomb_costs_no_more_memory_than_the_bound_allows() {
        // The bomb expands about a thousandfold. Below, two copies are also joined into one gzip
        // stream.
        let bomb = gzip(&vec![0; 4 << 20]);
        assert!(bomb.len() < 8 << 10, "{} bytes", bomb.len());
        let error_text = inflated(Encoding::Gzip, &bomb, 1 << 10).unwrap_err();
        assert!(error_text.contains("must be at most 1024"), "{error_text}");
        let members = [&bomb[..], &bomb[..]].concat();
        assert!(inflated(Encoding::Gzip, &members, 1 << 10).is_err());
        let mut looked_at = Counting(0);
        let stands_for = Read::by_ref(&mut looked_at);
        assert!(read(stands_for, 10, 1 << 10).is_err());
        assert_eq!(looked_at.0, (1 << 10) + 1, "bytes that were decoded");
    }

    /// An endless source of zeros that counts the bytes read.
    struct Counting(usize);

    impl Read for Counting {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            into.fill(0);
            self.0 += into.len();
            Ok(into.len())
        }
    }

    #[test]
    fn what_is_not_compressed_as_it_says_is_told_so() {
        let mut cut = gzip(b"a message that is longer than its half");
        cut.truncate(cut.len() / 2);
        for (encoding, bytes) in [
            (Encoding::Gzip, &cut[..]),
            (Encoding::Gzip, b"plain"),
            (Encoding::Gzip, b""),
            (Encoding::Deflate, &gzip(b"another's")),
            (Encoding::Gzip, &[&gzip(b"x")[..], b"more"].concat()),
        ] {
            let error_text = inflated(encoding, bytes, 1 << 10).unwrap_err();
            assert!(
                error_text.contains("is not compressed as grpc-encoding says"),
                "{error_text}"
            );
        }
    }

    #[test]
    fn an_encoding_that_nobody_knows_is_nobodys_to_read() {
        for said in ["snappy", "identity", "gzip,deflate", ""] {
            let headers = HeaderMap::from_iter([(
                http::HeaderName::from_static(GRPC_ENCODING),
                said.parse().expect("a header value"),
            )]);
            assert_eq!(Encoding::of(&headers), Encoding::Other, "{said}");
        }
        assert!(Encoding::Other.inflate(b"x", 10).is_none());
    }
}
