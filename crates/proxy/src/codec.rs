//! The encodings in which ferry sends messages.

use std::io::Read as _;

use bytes::Bytes;
use ferry_layers::wire::frame::HEADER;
use flate2::{
    Compression,
    bufread::{GzEncoder, ZlibEncoder},
};

pub(crate) const ACCEPT_ENCODING: &str = "grpc-accept-encoding";
/// A frame of up to this size is within any server's bound.
const ALWAYS_BYTES: usize = 1 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Codec {
    Gzip,
    Deflate,
}

impl Codec {
    /// Its name in `grpc-encoding`.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
        }
    }

    /// The one to use for a peer whose `grpc-accept-encoding` is this `list`.
    pub(crate) fn accepted_in(list: &[u8]) -> Option<Self> {
        let names = list.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
        let is_listed = |codec: &Self| names.clone().any(|name| name == codec.name().as_bytes());
        [Self::Gzip, Self::Deflate].into_iter().find(is_listed)
    }

    /// The compressed frame for a `plain` one. A large one stays plain if it would grow, perhaps past the upstream's bound.
    pub(crate) fn compress(self, plain: &[u8]) -> Bytes {
        // The level of gRPC's own libraries, so that a lone call does not grow.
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
    use ferry_layers::wire::frame::framed;

    use super::*;

    #[test]
    fn incompressible_data_does_not_grow() {
        let plain = framed(&Vec::from_iter((0..9_000).map(|_| fastrand::u8(..))));
        assert_eq!(Codec::Gzip.compress(&plain), plain);
    }
}
