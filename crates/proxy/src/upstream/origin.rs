//! [`Origin`], which identifies the connection that a reply came from. Probes and reflection use it
//! to reach the same replica again.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use ferry_layers::internal::lock;
use http::{Request, Response};

use super::{
    body::ReplyBody,
    client::addressed,
    pool::{Connection, PendingAnswer, PickedEndpoint},
};

/// The connection that a reply came from. It does not keep that connection open. As a request
/// extension, it makes `RemoteClient` prefer that connection.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    pub(super) picked: PickedEndpoint,
    pub(super) connection: Weak<Connection>,
}

impl Origin {
    /// Records that the batch method at `path` has succeeded on this connection.
    pub(crate) fn on_served(&self, path: &str) {
        if let Some(connection) = self.connection.upgrade() {
            let mut served = lock(&connection.served);
            if !served.iter().any(|known| known == path) {
                served.push(path.to_owned());
            }
        }
    }

    /// Returns whether the batch method at `path` has succeeded on this connection; `None` if the
    /// connection is gone, and its record with it.
    pub(crate) fn has_served(&self, path: &str) -> Option<bool> {
        let connection = self.connection.upgrade()?;
        let served = lock(&connection.served);
        Some(served.iter().any(|known| known == path))
    }

    /// Returns the endpoint and the connection, if the connection can take a call now.
    pub(super) fn ready(&self) -> Option<(PickedEndpoint, Arc<Connection>)> {
        let connection = self.connection.upgrade()?;
        let is_ready = !connection.is_closed() && connection.has_room();
        is_ready.then(|| (self.picked.clone(), connection))
    }

    /// Returns whether the connection takes no more calls.
    pub(crate) fn is_closed(&self) -> bool {
        let connection = self.connection.upgrade();
        connection.is_none_or(|connection| connection.is_closed())
    }

    /// Sends a small request on this connection, without retries. Ends the request's stream only if
    /// `is_whole` is set. Returns `None` if the connection has closed, or if the call fails before
    /// the response headers arrive.
    pub(crate) async fn send(
        self,
        request: Request<Bytes>,
        is_whole: bool,
    ) -> Option<Response<ReplyBody>> {
        let (head, body) = request.into_parts();
        let pool = &self.picked.pool;
        let (mut calls, carried) = self.connection.upgrade()?.take_or_queue(&pool.call_count);
        let request = addressed(&head, pool, None).ok()?;
        let (answer, mut stream) = calls.send_request(request, false).ok()?;
        // Ignore an error, since the server may answer without reading the message.
        _ = stream.send_data(body, is_whole);
        let (response, carried) = PendingAnswer::new(answer, carried).await.ok()?;
        Some(response.map(|stream| ReplyBody::new(stream, false, (self, carried), None)))
    }
}
