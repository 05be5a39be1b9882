//! The admin page `POST /snapshot`, which streams a backup of the node's data. A blocking thread
//! writes the backup into a bounded channel, so a slow client slows the backup down.
//!
//! The page has the same access control as those that change state, because it reveals all data.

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

/// How many pieces of a backup, of about 256 KiB each, are buffered for a slow client.
const WAITING: usize = 4;

/// Returns the route for `/snapshot`, which the admin server merges with its own.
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
        // An error in the stream aborts the response, so the client cannot mistake a partial backup
        // for a complete one.
        Ok(pieces) => Body::from_stream(pieces).into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

/// Starts a backup, and returns the stream of its bytes. Waits for the first piece, so that an
/// early failure is returned as `Err`. An error within the stream means that the backup is
/// incomplete.
async fn save(
    groups: Groups,
    moment: Moment,
) -> Result<impl Stream<Item = io::Result<Bytes>> + Send + 'static, String> {
    let (pipe, mut pieces) = mpsc::channel(WAITING);
    let end = pipe.clone();
    tokio::spawn(async move {
        if let Err(error) = groups.save(moment, Pipe(pipe)).await {
            tracing::warn!("a backup is incomplete: {error}");
            // Sending fails only if the client has disconnected.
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

/// Adapts the channel to `Write`. A write blocks while `WAITING` pieces are unread.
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
