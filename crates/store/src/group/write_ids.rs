//! Decides which write ids a group uses, and warns about the others.
//!
//! A write whose id is ignored may be applied twice, so ids from a clock that is far ahead are used
//! too, but only for a few sessions. Such sessions never become the oldest. If they filled the
//! table, its horizon would move into the future, and keep out all new sessions.

use std::{sync::Mutex, time::Duration};

use ferry_base::{
    command::{WRITE_ID, WriteId},
    telemetry::LogLimit,
    time_of_day::micros_of_day,
};
use ferry_layers::lock::lock;
use http::HeaderMap;
use tokio::time::Instant;

use super::Group;

/// How many sessions from the future a node admits to a group: 1/32 of the table, since all
/// members may do so at once.
const FUTURE_SESSIONS_MAX: usize = 512;

/// The least time between two warnings of one kind, for all groups together.
const WARN_EVERY: Duration = Duration::from_secs(60);

static UNSUPPORTED: Warning = Warning::new(
    "write ids are ignored until all members have confirmed that they support them, so a retried \
     write may be applied twice; start or upgrade the other nodes",
);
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
    /// The id that a call with these `headers` gives its write, if this group can use it.
    pub fn write_id(&self, headers: &HeaderMap) -> Option<WriteId> {
        let text = headers.get(WRITE_ID)?.as_bytes();
        if !self.takes_write_ids() {
            UNSUPPORTED.log();
            return None;
        }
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

    /// Whether all members know commands with an id. They do if one has been applied.
    fn takes_write_ids(&self) -> bool {
        let route = self.0.route.as_ref();
        route.is_none_or(|route| route.agreement.is_reached())
            || !self.0.state.write_sessions().is_empty()
    }

    fn admit_from_future(&self, id: &WriteId, now_micros: u64) -> bool {
        let mut admitted = lock(&self.0.future_sessions);
        let table = self.0.state.write_sessions();
        if admitted.contains(&id.session) || table.is_superseded(id) {
            return true;
        }
        // The table lacks the writes in flight, and `admitted` those from before a restart.
        let has_room = admitted.len() < FUTURE_SESSIONS_MAX
            && !table.has_sessions_from(now_micros, FUTURE_SESSIONS_MAX);
        if has_room {
            admitted.insert(id.session);
        }
        has_room
    }
}
