//! Briefly drains a request that is no longer needed, so that the caller's stream can end without a
//! reset.
//!
//! Some clients end a request in a separate frame after its message, and Go servers answer a unary
//! call as soon as they have the message. If ferry dropped the request body then, h2 would reset
//! the caller's stream and remember it for five seconds, which costs memory
//! (`clients/stream_table.rs`).

use std::time::Duration;

use bytes::Bytes;
use http_body::Body;
use http_body_util::BodyExt;
use tokio::time::timeout;

/// How long to wait for the end of a request that is no longer needed.
const LATE_END: Duration = Duration::from_millis(100);

/// Reads and discards the `rest` of a request, for at most [`LATE_END`].
pub(crate) async fn read_late_end(mut rest: impl Body<Data = Bytes> + Unpin) {
    let end = async { while let Some(Ok(_)) = rest.frame().await {} };
    let _ = timeout(LATE_END, end).await;
}
