//! How long an upstream may be silent before it is pinged. The time doubles whenever the upstream
//! closes a connection because pings came too often (gRFC A8).

use std::{sync::Mutex, time::Duration};

use ferry_layers::lock::lock;
use h2::Reason;

use crate::http2::GoAway;

/// The doubling ends here: servers permit a ping in two hours even without calls.
const LONGEST: Duration = Duration::from_secs(2 * 3_600);

/// Shared by all connections to one address.
#[derive(Debug)]
pub(super) struct KeepAlive(Mutex<Duration>);

impl KeepAlive {
    pub(super) const fn new(time: Duration) -> Self {
        Self(Mutex::new(time))
    }

    pub(super) fn time(&self) -> Duration {
        *lock(&self.0)
    }

    /// A connection that was pinged every `used` got this GOAWAY. Several that are closed for the
    /// same time double it once.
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
