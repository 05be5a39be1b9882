//! The encodings in which ferry sends messages.

use std::io::Read as _;

use bytes::Bytes;
use ferry_layers::wire::frame::HEADER;
use flate2::{
    Compression,
    bufread::{GzEncoder, ZlibEncoder},
};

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

    /// The compressed frame for a `plain` one.
    pub(crate) fn compress(self, plain: &[u8]) -> Bytes {
        // The level of gRPC's own libraries, so that a lone call does not grow.
        let (message, level) = (&plain[HEADER..], Compression::default());
        let mut frame = vec![1; HEADER];
        let read = match self {
            Self::Gzip => GzEncoder::new(message, level).read_to_end(&mut frame),
            Self::Deflate => ZlibEncoder::new(message, level).read_to_end(&mut frame),
        };
        let len = u32::try_from(read.expect("reading from memory cannot fail"));
        frame[1..HEADER].copy_from_slice(&len.expect("a batch is far below 4 GiB").to_be_bytes());
        frame.into()
    }
}
