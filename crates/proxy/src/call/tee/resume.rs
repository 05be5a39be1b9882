//! Switches a detached reader from the shared reply to the reply to its own call. That works only
//! if the new reply begins with the bytes that the reader has already read.

use std::time::Duration;

use bytes::Bytes;
use flate2::Crc;
use futures_util::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use tokio::time::timeout;
use tonic::{Status, body::Body};

use super::{ended_with, trailers_of};

/// The time allowed for the caller's own reply to repeat the bytes already read. A stream of live
/// events never repeats them, and may take hours to send as many.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(30);

/// The length and CRC-32 of the data that a caller has read from the shared reply.
#[derive(Clone, Copy)]
pub(super) struct Prefix {
    pub(super) bytes: usize,
    pub(super) checksum: u32,
}

/// Returns the caller's `own` reply without the prefix that it has already `read`. The body ends
/// with UNAVAILABLE if `own` does not repeat that prefix within `CATCH_UP_WITHIN`.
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

/// Reads past `prefix` in `body`, and returns the remainder of the last chunk read. Returns `None`
/// if `body` does not begin with the prefix.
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
