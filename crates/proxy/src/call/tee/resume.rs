//! Continues a shared reply from the caller's own call, if that begins with the same bytes.

use std::time::Duration;

use bytes::Bytes;
use flate2::Crc;
use futures_util::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use tokio::time::timeout;
use tonic::{Status, body::Body};

use super::{ended_with, trailers_of};

/// A stream of live events never repeats what has been read, and may take hours to send as much.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(30);

/// What a caller has read of a reply.
#[derive(Clone, Copy)]
pub(super) struct Prefix {
    pub(super) bytes: usize,
    pub(super) checksum: u32,
}

/// The rest of the caller's `own` reply, after what it has `read` of the shared one.
pub(super) fn resume(mut own: Body, read: Prefix) -> Body {
    if read.bytes == 0 {
        return own;
    }
    let rest = stream::once(async move {
        let mut begun = None;
        match timeout(CATCH_UP_WITHIN, skip(&mut own, read)).await {
            Ok(Some(bytes)) if bytes.is_empty() => {}
            Ok(Some(bytes)) => begun = Some(Ok(Frame::data(bytes))),
            Ok(None) | Err(_) => {
                let why = "the client reads far more slowly than others that share this reply; call again";
                own = ended_with(trailers_of(&Status::unavailable(why)));
            }
        }
        stream::iter(begun).chain(BodyStream::new(own))
    });
    Body::new(StreamBody::new(rest.flatten()))
}

/// Reads the `prefix` from `body`, and returns the rest of its last chunk. `None` if `body` differs.
async fn skip(body: &mut Body, prefix: Prefix) -> Option<Bytes> {
    let mut checksum = Crc::new();
    let mut missing = prefix.bytes;
    loop {
        let mut chunk = body.frame().await?.ok()?.into_data().ok()?;
        let skipped = chunk.split_to(missing.min(chunk.len()));
        checksum.update(&skipped);
        missing -= skipped.len();
        if missing == 0 {
            return (checksum.sum() == prefix.checksum).then_some(chunk);
        }
    }
}
