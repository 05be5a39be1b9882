//! Reads for a moment what comes late, instead of resetting its stream at once.
//!
//! **Of a request.** Not every client ends a call together with its message, and servers in Go
//! answer a unary call as soon as they have that. If ferry let go of the request then, its
//! HTTP/2 machine would reset the stream, and remember it for five seconds, which takes room
//! (`accept/stream_table.rs`). On a stream that it has forgotten, the frame that ends the call is
//! a fault, and a thousand of them, however long that takes, close the client's connection.
//!
//! **Of a reply** whose caller has left. The machine charges each small frame that comes after
//! a reset to its connection, and never forgets it. Some hundred listings that callers leave
//! after the first rows would close the connection to the upstream with all of its calls.

use std::{
    ops::{Deref, DerefMut},
    time::Duration,
};

use bytes::Bytes;
use h2::RecvStream;
use http_body::Body;
use http_body_util::BodyExt;
use tokio::{runtime::Handle, time::timeout};

use crate::upstream::pool::CallGuard;

/// How long what nobody needs any more is read.
const LATE_END: Duration = Duration::from_millis(100);

/// Reads what is left of a request that nobody needs, for a moment.
pub(crate) async fn read_late_end(mut rest: impl Body<Data = Bytes> + Unpin) {
    let end = async { while let Some(Ok(_)) = rest.frame().await {} };
    let _ = timeout(LATE_END, end).await;
}

/// The stream of a reply. If it is dropped in the middle, what is on its way is read before the
/// stream is reset.
#[derive(Debug)]
pub(super) struct ReplyStream {
    /// `None` only once this is being dropped.
    open: Option<(RecvStream, CallGuard)>,
    /// It answers the call, and is no page in which a proxy says that nobody does.
    pub(super) is_answer: bool,
    /// A part of the body has come, so more may be on its way.
    pub(super) has_begun: bool,
    /// The trailers have come, or an error in their place.
    pub(super) has_ended: bool,
}

impl ReplyStream {
    pub(super) const fn new(stream: RecvStream, carried: CallGuard, is_answer: bool) -> Self {
        Self {
            open: Some((stream, carried)),
            is_answer,
            has_begun: false,
            has_ended: false,
        }
    }
}

impl Deref for ReplyStream {
    type Target = RecvStream;

    fn deref(&self) -> &RecvStream {
        &self.open.as_ref().expect("it is not dropped yet").0
    }
}

impl DerefMut for ReplyStream {
    fn deref_mut(&mut self) -> &mut RecvStream {
        &mut self.open.as_mut().expect("it is not dropped yet").0
    }
}

impl Drop for ReplyStream {
    fn drop(&mut self) {
        let more = self.has_begun && !self.has_ended && !self.is_end_stream();
        let open = self.open.take().filter(|_| more);
        let (Some((mut stream, carried)), Ok(runtime)) = (open, Handle::try_current()) else {
            return;
        };
        runtime.spawn(async move {
            // None of it is given back to the stream's window, so the upstream soon stops.
            let rest = async { while let Some(Ok(_)) = stream.data().await {} };
            let _ = timeout(LATE_END, rest).await;
            drop((stream, carried));
        });
    }
}
