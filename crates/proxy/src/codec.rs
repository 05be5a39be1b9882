//! The compression algorithms with which ferry can send messages. `pipeline/compress.rs` decides
//! when to use them.

use std::io::Read as _;

use bytes::Bytes;
use ferry_wire::frame::HEADER;
use flate2::{
    Compression,
    bufread::{GzEncoder, ZlibEncoder},
};

pub(crate) const ACCEPT_ENCODING: &str = "grpc-accept-encoding";
/// A frame of up to this size is sent compressed even if compression enlarged it, since it is
/// within any server's size limit.
const ALWAYS_BYTES: usize = 1 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Codec {
    Gzip,
    Deflate,
}

impl Codec {
    /// Returns the codec's name in `grpc-encoding`.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
        }
    }

    /// Returns the codec to use for a peer whose `grpc-accept-encoding` is `list`. Prefers gzip.
    pub(crate) fn accepted_in(list: &[u8]) -> Option<Self> {
        let names = list.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
        let is_listed = |codec: &Self| names.clone().any(|name| name == codec.name().as_bytes());
        [Self::Gzip, Self::Deflate].into_iter().find(is_listed)
    }

    /// Compresses the gRPC frame `plain`. Returns it uncompressed if compression would enlarge it
    /// beyond [`ALWAYS_BYTES`], since it might then exceed the upstream's size limit.
    pub(crate) fn compress(self, plain: &[u8]) -> Bytes {
        // Use the same level as gRPC's libraries, so that a batch of one is no larger than its
        // caller's own message.
        let (message, level) = (&plain[HEADER..], Compression::default());
        let mut frame = vec![1; HEADER];
        let read = match self {
            Self::Gzip => GzEncoder::new(message, level).read_to_end(&mut frame),
            Self::Deflate => ZlibEncoder::new(message, level).read_to_end(&mut frame),
        };
        let len = u32::try_from(read.expect("reading from memory cannot fail"));
        if frame.len() > plain.len().max(ALWAYS_BYTES) {
            return Bytes::copy_from_slice(plain);
        }
        frame[1..HEADER].copy_from_slice(&len.expect("a batch is far below 4 GiB").to_be_bytes());
        frame.into()
    }
}

#[cfg(test)]
mod tests {
    use ferry_wire::frame::framed;

    use super::*;

    #[test]
    fn incompressible_data_does_not_grow() {
        let plain = framed(&Vec::from_iter((0..9_000).map(|_| fastrand::u8(..))));
        assert_eq!(Codec::Gzip.compress(&plain), plain);
    }
}
