//! `POST /snapshot`: a backup of what a node holds, streamed while it is read. The groups write
//! it to a pipe from a thread that may block, so the speed of the reader sets the pace.
//!
//! It is guarded like the pages that change something, because it reveals all data.

use std::io::{self, Write};

use axum::{
    Router,
    body::Body,
    extract::State,
    http::{StatusCode, Uri},
    response::{IntoResponse, Response},
    routing::post,
};
use bytes::Bytes;
use ferry_store::{Groups, backup::Moment};
use futures_util::{Stream, StreamExt as _, stream};
use tokio::sync::mpsc;

/// How many pieces of a backup, of 256 KiB each, may wait for a slow reader.
const WAITING: usize = 4;

/// The page, to be merged with the others.
pub(in crate::stack) fn pages(groups: Groups) -> Router {
    Router::new()
        .route("/snapshot", post(snapshot))
        .with_state(groups)
}

async fn snapshot(State(groups): State<Groups>, asked: Uri) -> Response {
    let moment = match asked.query() {
        None => Moment::Now,
        Some("stale=true") => Moment::Stale,
        Some(other) => {
            let why = format!("{other}: must be stale=true, or nothing\n");
            return (StatusCode::BAD_REQUEST, why).into_response();
        }
    };
    match save(groups, moment).await {
        // An error among the pieces ends the connection before the body is complete, so nobody
        // mistakes a part for the whole.
        Ok(pieces) => Body::from_stream(pieces).into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

/// The bytes of a backup, or why there is none. An error among the bytes means that the backup
/// is incomplete.
async fn save(
    groups: Groups,
    moment: Moment,
) -> Result<impl Stream<Item = io::Result<Bytes>> + Send + 'static, String> {
    let (pipe, mut pieces) = mpsc::channel(WAITING);
    let end = pipe.clone();
    tokio::spawn(async move {
        if let Err(error) = groups.save(moment, Pipe(pipe)).await {
            tracing::warn!("a backup is incomplete: {error}");
            // If this fails, the reader has hung up, and nobody is left to tell.
            let _ = end.send(Err(io::Error::other(error.to_string()))).await;
        }
    });
    match pieces.recv().await {
        Some(Ok(first)) => {
            let rest = stream::poll_fn(move |cx| pieces.poll_recv(cx));
            Ok(stream::iter([Ok(first)]).chain(rest))
        }
        Some(Err(error)) => Err(error.to_string()),
        None => Err("the backup ended before it began; see this process's log".into()),
    }
}

/// The writing end of the pipe. Writing blocks while enough pieces wait to be read.
struct Pipe(mpsc::Sender<io::Result<Bytes>>);

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map_err(|_| io::Error::new(io::ErrorKind::BrokenPipe, "the client disconnected"))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
