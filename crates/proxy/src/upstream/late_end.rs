//! Reads the late end of a request for a moment, instead of resetting its stream at once.
//!
//! Not every client ends a call together with its message, and servers in Go answer a unary call as
//! soon as they have that. If ferry let go of the request then, its HTTP/2 machine would reset the
//! stream, and remember it for five seconds, which takes room (`clients/stream_table.rs`).

use std::time::Duration;

use bytes::Bytes;
use http_body::Body;
use http_body_util::BodyExt;
use tokio::time::timeout;

/// How long what nobody needs any more is read.
const LATE_END: Duration = Duration::from_millis(100);

/// Reads what is left of a request that nobody needs, for a moment.
pub(crate) async fn read_late_end(mut rest: impl Body<Data = Bytes> + Unpin) {
    let end = async { while let Some(Ok(_)) = rest.frame().await {} };
    let _ = timeout(LATE_END, end).await;
}
