//! The signal that begins a *drain*, the graceful shutdown in which ferry stops taking new calls,
//! and the grace periods that listeners and connections get after it.
//!
//! A listening socket is *inherited* if it outlives this process, so that the next process can
//! accept from it.

use std::time::Duration;

use tokio::{sync::watch, time::sleep};

/// How long a drain waits for a client that has connected but has not finished its handshakes. Some
/// clients send a call with their first bytes. If the connection closed before those arrived, the
/// client could not know whether its call was processed.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(1);

/// How long a listener keeps accepting after a drain begins. It then empties its backlog, and
/// closes. The kernel completes connections on the listener's behalf, and resets any that are still
/// in the backlog when the socket closes.
const ACCEPT_GRACE: Duration = Duration::from_millis(10);

/// Resolves when a drain is requested, or when the server is gone.
pub(crate) async fn drain_begins(drain: &mut watch::Receiver<bool>) {
    let _ = drain.wait_for(|draining| *draining).await;
}

/// Resolves when a listener should stop accepting: [`ACCEPT_GRACE`] after the drain begins. Every
/// client that had connected before the drain has then been accepted, or is in the backlog.
///
/// If the socket is `inherited`, resolves as soon as the drain begins, and the backlog is left to
/// the next process. Accepting those clients would delay them: some treat a connection that starts
/// with GOAWAY as failed, and back off for a second.
pub(crate) async fn listener_closes(mut drain: watch::Receiver<bool>, inherited: bool) {
    drain_begins(&mut drain).await;
    if !inherited {
        sleep(ACCEPT_GRACE).await;
    }
}

/// Resolves when a drain stops waiting for clients that have not finished their handshakes.
pub(crate) async fn handshake_grace_ends(drain: &mut watch::Receiver<bool>) {
    drain_begins(drain).await;
    sleep(HANDSHAKE_GRACE).await;
}

/// How long streams and silent clients may delay a drain on an inherited socket. It is short,
/// because the next process may not start until this one has exited.
pub(crate) const HANDOVER_GRACE: Duration = Duration::from_millis(400);
