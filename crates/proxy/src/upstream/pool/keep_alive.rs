//! The interval between keep-alive PINGs to one address, which each connection's driver reads. It
//! starts at the policy's `keep_alive`, and doubles whenever the upstream closes a connection with
//! `too_many_pings` (gRFC A8).

use std::{sync::Mutex, time::Duration};

use ferry_layers::internal::lock;
use h2::Reason;

use crate::http2::GoAway;

/// The doubling stops at this interval: servers allow one PING in two hours even without calls.
const LONGEST: Duration = Duration::from_secs(2 * 3_600);

/// The current PING interval, shared by all connections to one address.
#[derive(Debug)]
pub(super) struct KeepAlive(Mutex<Duration>);

impl KeepAlive {
    pub(super) const fn new(time: Duration) -> Self {
        Self(Mutex::new(time))
    }

    pub(super) fn time(&self) -> Duration {
        *lock(&self.0)
    }

    /// Doubles the interval if `go_away` complains of too many PINGs. `used` is the interval that
    /// the closed connection used, so several connections that are closed for the same interval
    /// double it only once.
    pub(super) fn on_go_away(&self, used: Duration, go_away: &GoAway) {
        if go_away.reason != Reason::ENHANCE_YOUR_CALM || !go_away.debug.contains("too_many_pings")
        {
            return;
        }
        let mut time = lock(&self.0);
        *time = (*time).max((2 * used).min(LONGEST));
        tracing::warn!(
            keep_alive = ?*time,
            "an upstream closed a connection because PINGs came too often, so ferry doubles their \
             interval: raise upstream.connections.keep_alive"
        );
    }
}
