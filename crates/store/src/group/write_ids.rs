//! Decides whether a group uses the [`WriteId`] of a call, and logs a warning if it does not. The
//! id lets the group apply a retried write only once (see `state/write_sessions.rs`).
//!
//! A write whose id is ignored may be applied twice. So ids from a clock that is far ahead are used
//! too, but only for a limited number of these *future sessions*. The table of sessions evicts the
//! oldest first, so future sessions stay in it. If they filled it, its horizon would move into the
//! future, and all new sessions would be refused as expired.

use std::{sync::Mutex, time::Duration};

use ferry_base::{
    command::{WRITE_ID, WriteId},
    telemetry::LogLimit,
    time_of_day::micros_of_day,
};
use ferry_layers::internal::lock;
use http::HeaderMap;
use tokio::time::Instant;

use super::Group;

/// The most future sessions that a node admits to a group. This is only 1/32 of the table, since
/// all members may admit that many at once.
const FUTURE_SESSIONS_MAX: usize = 512;

/// The minimum interval between two warnings of the same kind, across all groups.
const WARN_EVERY: Duration = Duration::from_secs(60);

static MALFORMED: Warning = Warning::new(
    "a malformed ferry-write-id is ignored, so a retried write may be applied twice; only ferry's \
     proxy should set this metadata",
);
static AHEAD: Warning = Warning::new(
    "a write id is over an hour ahead of this node's clock, and such ids are ignored once there \
     are too many; correct the clock of the proxy's machine, or of this one",
);
static TOO_MANY_AHEAD: Warning = Warning::new(
    "a write id is ignored because too many are over an hour ahead of this node's clock, so a \
     retried write may be applied twice; correct the clock of the proxy's machine, or of this one",
);

struct Warning {
    text: &'static str,
    limit: Mutex<LogLimit>,
}

impl Warning {
    const fn new(text: &'static str) -> Self {
        Self {
            text,
            limit: Mutex::new(LogLimit::NEW),
        }
    }

    fn log(&self) {
        let due = lock(&self.limit).count(1, Instant::now(), WARN_EVERY);
        if let Some(writes) = due {
            tracing::warn!(writes, "{}", self.text);
        }
    }
}

impl Group {
    /// Returns the write id in a call's `headers`. Returns `None` if there is none, or if this
    /// group cannot use it; the latter is logged.
    pub fn write_id(&self, headers: &HeaderMap) -> Option<WriteId> {
        let text = headers.get(WRITE_ID)?.as_bytes();
        let now_micros = micros_of_day();
        if let Some(id) = WriteId::parse(text, now_micros) {
            return Some(id);
        }
        let Some(id) = WriteId::parse(text, u64::MAX) else {
            MALFORMED.log();
            return None;
        };
        if !self.admit_from_future(&id, now_micros) {
            TOO_MANY_AHEAD.log();
            return None;
        }
        AHEAD.log();
        Some(id)
    }

    /// Returns whether to use `id`, which is far ahead of this node's clock. It is used if its
    /// session was admitted before, if it repeats an applied write, or if there is room for another
    /// future session.
    fn admit_from_future(&self, id: &WriteId, now_micros: u64) -> bool {
        let mut admitted = lock(&self.0.future_sessions);
        let table = self.0.state.write_sessions();
        if admitted.contains(&id.session) || table.is_superseded(id) {
            return true;
        }
        // Check both counts: the table lacks sessions whose first write is in flight, and
        // `admitted` lacks those from before a restart.
        let has_room = admitted.len() < FUTURE_SESSIONS_MAX
            && !table.has_sessions_from(now_micros, FUTURE_SESSIONS_MAX);
        if has_room {
            admitted.insert(id.session);
        }
        has_room
    }
}
