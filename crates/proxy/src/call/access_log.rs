//! The access log: a line for each call, or for one call in N, if the policy asks for it. A
//! line is an event with the log target `ferry::access`, so it goes where the log goes, as text
//! or JSON.
//!
//! Each chosen call gets exactly one line, written when its outcome is known. If the caller
//! leaves before that, the line has no status.

use std::{num::NonZeroU32, sync::Arc, time::Instant};

use ferry_layers::internal::now;

use super::record::{CallRecord, milliseconds};

/// The most call ids that a log line shows.
const MAX_IDS: usize = 4;
/// The most bytes of each call id that a log line shows.
const MAX_ID_BYTES: usize = 128;

/// Chooses the calls that get a line.
#[derive(Clone, Copy, Debug)]
pub struct AccessLog(NonZeroU32);

impl AccessLog {
    /// Chooses one call in `calls`, at random.
    #[must_use]
    pub fn one_in(calls: NonZeroU32) -> Self {
        Self(calls)
    }

    /// Begins the line of a call that has just arrived, if the call is chosen.
    ///
    /// `dice(n)` returns a random number below `n`, uniformly.
    #[must_use]
    pub fn begin(&self, path: &str, dice: impl FnOnce(u32) -> u32) -> Option<Box<AccessLine>> {
        let chosen = self.0.get() == 1 || dice(self.0.get()) == 0;
        chosen.then(|| {
            Box::new(AccessLine {
                started: now(),
                path: path.to_owned(),
                call_id: None,
                http: None,
                status: None,
                is_grpc: false,
                has_ended: false,
                record: None,
            })
        })
    }
}

/// The access log's line for one call. It is written when this value is dropped.
#[derive(Debug)]
pub struct AccessLine {
    started: Instant,
    path: String,
    call_id: Option<String>,
    http: Option<u16>,
    status: Option<u32>,
    /// Whether the call is gRPC, so that its response must end with a status.
    is_grpc: bool,
    /// Whether the whole response was passed on.
    has_ended: bool,
    record: Option<Arc<CallRecord>>,
}

impl AccessLine {
    /// Returns when the call arrived.
    #[must_use]
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Records the values of the call-id headers.
    pub(crate) fn set_call_ids<'a>(&mut self, ids: impl Iterator<Item = &'a [u8]>) {
        self.call_id = joined_ids(ids);
    }

    /// Attaches the `record` of a call that was submitted for batching. The line takes its batch
    /// fields from that record.
    pub fn on_batch(&mut self, record: Arc<CallRecord>) {
        self.record = Some(record);
    }

    /// Records that the response began, with this HTTP status.
    pub fn on_head(&mut self, http: u16) {
        self.http = Some(http);
    }

    /// Records the call's gRPC status.
    pub fn on_status(&mut self, status: u32) {
        self.status = Some(status);
    }

    /// Records whether the request is a gRPC call.
    pub(crate) const fn set_grpc(&mut self, is_grpc: bool) {
        self.is_grpc = is_grpc;
    }

    /// Records that the response is complete.
    pub(crate) const fn on_end(&mut self) {
        self.has_ended = true;
    }

    const fn message(&self) -> &'static str {
        if self.http.is_none() {
            "the caller left"
        } else if self.status.is_some() || !self.is_grpc {
            "answered"
        } else if self.has_ended || !matches!(self.http, Some(200)) {
            "ended without a status"
        } else {
            "the caller left"
        }
    }
}

/// Formats a call's ids for the log: truncated, escaped and joined by spaces. Returns `None` if the
/// result is empty.
pub(crate) fn joined_ids<'a>(ids: impl Iterator<Item = &'a [u8]>) -> Option<String> {
    let ids = ids.take(MAX_IDS);
    let ids = ids.map(|id| id[..id.len().min(MAX_ID_BYTES)].escape_ascii().to_string());
    let ids = Vec::from_iter(ids).join(" ");
    (!ids.is_empty()).then_some(ids)
}

impl Drop for AccessLine {
    fn drop(&mut self) {
        let record = self.record.as_deref();
        let sent = record.and_then(CallRecord::sent);
        let trace = record.and_then(CallRecord::trace);
        // Fields that are `None` are left out.
        tracing::info!(
            target: "ferry::access",
            path = self.path,
            call_id = self.call_id,
            batch_id = record.and_then(CallRecord::logged_batch_id),
            http_status = self.http,
            grpc_status = self.status,
            took_ms = milliseconds(now().saturating_duration_since(self.started)),
            batch_entries = sent.map(|sent| sent.entries),
            waited_ms = record.and_then(CallRecord::waited).map(milliseconds),
            upstream_ms = record.and_then(CallRecord::upstream).map(milliseconds),
            // Use the format in which trace collectors show the id, so that it can be searched for
            // there.
            trace_id = trace.map(|caller| format!("{:032x}", caller.trace)),
            "{}",
            self.message(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dice_are_thrown_only_where_not_every_call_gets_a_line() {
        let one_in = |calls| AccessLog::one_in(NonZeroU32::new(calls).expect("some"));
        let unthrown = |_| panic!("every call gets one");
        assert!(one_in(1).begin("/a.B/C", unthrown).is_some());
        let chosen = |dice| one_in(100).begin("/a.B/C", |of| dice % of).is_some();
        assert!(chosen(0) && !chosen(1) && !chosen(99));
    }

    #[test]
    fn a_grpc_call_is_answered_only_with_a_status() {
        let mut line = AccessLog::one_in(NonZeroU32::MIN)
            .begin("/a.B/C", |_| 0)
            .unwrap();
        line.on_head(200);
        assert_eq!(line.message(), "answered", "plain HTTP has no status");
        line.set_grpc(true);
        assert_eq!(line.message(), "the caller left");
        line.on_end();
        assert_eq!(line.message(), "ended without a status");
        line.on_status(15);
        assert_eq!(line.message(), "answered");
    }
}
