//! The signal that ends intake, and how long listeners and connections go on after it.

use std::time::Duration;

use tokio::{sync::watch, time::sleep};

/// How long ferry still waits, once intake has ended, for a client that has connected but has
/// not finished its handshakes. Some clients send a call along with their first bytes. If the
/// connection were closed before these arrive, the call would be lost, and the client could
/// not know whether it was taken.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(1);

/// How long a listener goes on accepting once intake has ended. Then it accepts those that are
/// still in line, and closes. The system completes connections on the listener's behalf, and
/// when the socket closes it resets those that were never accepted.
const ACCEPT_GRACE: Duration = Duration::from_millis(10);

/// Resolves when intake is to stop: a drain was asked for, or the server is gone.
pub(crate) async fn drain_begins(drain: &mut watch::Receiver<bool>) {
    let _ = drain.wait_for(|draining| *draining).await;
}

/// Resolves when a listener is to stop accepting: intake has ended, and every client that had
/// connected by then has been accepted or stands in line.
///
/// If the socket is `inherited`, this is at once, and the line is left to the next process.
/// Some clients take a connection whose first word is GOAWAY for one that failed, and wait a
/// second before they try again.
pub(crate) async fn listener_closes(mut drain: watch::Receiver<bool>, inherited: bool) {
    drain_begins(&mut drain).await;
    if !inherited {
        sleep(ACCEPT_GRACE).await;
    }
}

/// Resolves when clients that have not finished their handshakes are no longer waited for.
pub(crate) async fn handshake_grace_ends(drain: &mut watch::Receiver<bool>) {
    drain_begins(drain).await;
    sleep(HANDSHAKE_GRACE).await;
}

/// How long streams and silent clients may hold up a drain on an inherited socket. The next process
/// may start only when this one has ended.
pub(crate) const HANDOVER_GRACE: Duration = Duration::from_millis(400);
