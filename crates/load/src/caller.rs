//! The simulated callers, and the workload that they share. A [`Caller`] takes sessions from the
//! [`Workload`], sends them in one call, waits for the response, and repeats until no work is left.
//!
//! A caller is a state machine that its connection drives, so two thousand callers cost two
//! thousand small structs, not two thousand tasks. This module does no IO, and takes `now` as an
//! argument.

use std::{
    cell::RefCell,
    ops::Range,
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ferry_wire::frame::framed;

use super::{
    answer::Verdict,
    calls::{Calls, Content},
    message::Messages,
    plan::{AfterTimeout, Deadline, Form, LoadPlan},
    request_head::RequestHead,
    tally::Tally,
};

/// The method for sessions, in both the legacy form and the batch form.
const CREATE: &str = "/meta.service.mqtt.MqttService/CreateSession";
/// etcd's methods, for [`Form::Put`] and [`Form::Txn`].
const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";

/// The workload that all callers share. They run on one thread, so it needs no lock.
pub(super) type SharedWorkload = Rc<RefCell<Workload>>;

/// Hands out session numbers to the callers, builds their messages, and collects their results.
#[derive(Debug)]
pub(super) struct Workload {
    pub(super) tally: Tally,
    messages: Messages,
    /// The calls to send instead of sessions, if any.
    calls: Option<Calls>,
    after_timeout: AfterTimeout,
    timeout: Duration,
    batch: u64,
    /// The number of the next session to hand out.
    next: u64,
    /// The total number of sessions, or `u64::MAX` if the plan has no count.
    end: u64,
    closes: Option<Instant>,
}

impl Workload {
    /// Creates the workload of `plan`, whose duration counts from `started`.
    pub(super) fn new(plan: &LoadPlan, started: Instant) -> Self {
        Self {
            tally: Tally::new(started),
            messages: Messages::new(plan),
            calls: None,
            after_timeout: plan.after_timeout,
            timeout: plan.timeout,
            batch: u64::from(plan.batch_size.get()),
            next: 0,
            end: plan.count.unwrap_or(u64::MAX),
            closes: plan.duration.map(|duration| started + duration),
        }
    }

    /// Sets what the calls carry.
    pub(super) fn of(mut self, content: &Content) -> Self {
        match content {
            Content::Sessions(values) => self.messages = self.messages.of(*values),
            Content::Calls(calls) => self.calls = Some(calls.clone()),
        }
        self
    }

    fn frame(&mut self, numbers: Range<u64>) -> Bytes {
        match &self.calls {
            Some(calls) => framed(&(calls.message)(numbers.start)),
            None => self.messages.frame(numbers),
        }
    }

    /// Returns how long a caller waits for a response.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the time at which the load *closes*, after which no call starts. Returns `None` if
    /// the plan has no duration.
    pub(super) fn closes(&self) -> Option<Instant> {
        self.closes
    }

    /// Returns whether the load has not yet closed at `now`.
    pub(super) fn is_open(&self, now: Instant) -> bool {
        self.closes.is_none_or(|closes| now < closes)
    }

    /// Returns whether there are no more sessions to hand out, because the count is reached or the
    /// load has closed.
    pub(super) fn is_spent(&self, now: Instant) -> bool {
        self.unsent() == 0 || !self.is_open(now)
    }

    /// Skips the sessions of `calls` calls that were due but will not be sent, and records them as
    /// unsent.
    pub(super) fn skip_as_unsent(&mut self, calls: u64) {
        let sessions = calls.saturating_mul(self.batch).min(self.unsent());
        self.next += sessions;
        self.tally.lateness.on_unsent(sessions);
    }

    /// Returns the number of sessions that have been neither handed out nor skipped.
    pub(super) fn unsent(&self) -> u64 {
        self.end - self.next
    }

    fn fetch(&mut self, now: Instant) -> Option<Range<u64>> {
        if self.next == self.end || !self.is_open(now) {
            return None;
        }
        let first = self.next;
        self.next = self.end.min(first.saturating_add(self.batch));
        Some(first..self.next)
    }
}

/// Returns the request headers that all calls of the load share.
pub(super) fn request_head(plan: &LoadPlan, content: &Content) -> RequestHead {
    let (target, timeout) = (plan.target.to_string(), grpc_timeout(plan.timeout));
    let (path, headers) = match (content, plan.form) {
        (Content::Calls(calls), _) => (&*calls.path, &calls.headers[..]),
        (_, Form::Legacy | Form::Batch) => (CREATE, &[][..]),
        (_, Form::Put) => (PUT, &[][..]),
        (_, Form::Txn) => (TXN, &[][..]),
    };
    let mut fields = vec![
        (":path", path),
        (":authority", &target),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
        (
            "user-agent",
            concat!("ferry-bench/", env!("CARGO_PKG_VERSION")),
        ),
    ];
    if plan.deadline == Deadline::Announced {
        fields.push(("grpc-timeout", &timeout));
    }
    fields.extend(headers.iter().map(|(name, value)| (&**name, &**value)));
    RequestHead::new(&fields)
}

/// Formats a value for `grpc-timeout`, which may have at most eight digits. Uses milliseconds if
/// they fit, and otherwise seconds.
fn grpc_timeout(timeout: Duration) -> String {
    let millis = timeout.as_millis();
    if millis < 100_000_000 {
        format!("{millis}m")
    } else {
        format!("{}S", timeout.as_secs().min(99_999_999))
    }
}

/// A simulated client, which has at most one call in flight.
#[derive(Debug, Default)]
pub(super) struct Caller {
    sessions: Range<u64>,
    stage: Stage,
}

/// The result of checking a caller's timeout.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CallTimeout {
    /// The caller has no call in flight.
    NotWaiting,
    /// The call will time out at this instant.
    Due(Instant),
    /// The call has timed out. The connection must reset its stream, and the caller is free to send
    /// again.
    Expired {
        /// The call's stream.
        stream: u32,
    },
}

#[derive(Debug, Default)]
enum Stage {
    /// The caller holds no sessions.
    #[default]
    Idle,
    /// The caller holds sessions to send, or to resend after a timeout.
    Loaded,
    /// A call is in flight on `stream`. Its latency counts from its due time, `meant`, and its
    /// timeout from the time at which it was sent, `at`.
    Sent {
        meant: Instant,
        at: Instant,
        stream: u32,
    },
}

impl Caller {
    /// Returns whether the caller holds sessions that it has yet to send.
    pub(super) fn is_loaded(&self) -> bool {
        matches!(self.stage, Stage::Loaded)
    }

    /// Takes the next sessions from `workload`, unless the caller already holds some. Returns
    /// whether there is a call to send. If not, this caller is done.
    pub(super) fn load(&mut self, workload: &mut Workload, now: Instant) -> bool {
        if self.is_loaded() {
            return workload.is_open(now);
        }
        let Some(sessions) = workload.fetch(now) else {
            return false;
        };
        self.sessions = sessions;
        self.stage = Stage::Loaded;
        true
    }

    /// Sends the caller's sessions in a call that was due at `meant`. `open` takes the framed
    /// message, opens a stream for it, and returns the stream's id.
    pub(super) fn send(
        &mut self,
        workload: &mut Workload,
        (meant, now): (Instant, Instant),
        open: impl FnOnce(Bytes) -> u32,
    ) {
        let stream = open(workload.frame(self.sessions.clone()));
        self.stage = Stage::Sent {
            meant,
            at: now,
            stream,
        };
    }

    /// Records the outcome of the call in flight, and makes the caller idle. Does nothing if no
    /// call is in flight.
    pub(super) fn settle(&mut self, verdict: Verdict, workload: &mut Workload, now: Instant) {
        let Stage::Sent { meant, .. } = self.stage else {
            return;
        };
        match verdict {
            Ok(()) => {
                let latency = now.saturating_duration_since(meant);
                workload
                    .tally
                    .acknowledge(self.sessions.clone(), latency, now);
            }
            Err(error) => workload
                .tally
                .fail(self.sessions.end - self.sessions.start, &error, now),
        }
        self.stage = Stage::Idle;
    }

    /// Checks the timeout of the call in flight. If it has expired, records a timeout, and keeps
    /// the sessions for a retry if the plan asks for that.
    pub(super) fn give_up_if_due(&mut self, workload: &mut Workload, now: Instant) -> CallTimeout {
        let Stage::Sent { at, stream, .. } = self.stage else {
            return CallTimeout::NotWaiting;
        };
        let due = at + workload.timeout;
        if now < due {
            return CallTimeout::Due(due);
        }
        workload
            .tally
            .give_up(self.sessions.end - self.sessions.start, now);
        self.stage = match workload.after_timeout {
            AfterTimeout::SameSession => Stage::Loaded,
            AfterTimeout::NextSession => Stage::Idle,
        };
        CallTimeout::Expired { stream }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::plan;

    #[test]
    fn the_workload_hands_out_every_session_once_and_a_shorter_last_batch() {
        let mut plan = plan(([127, 0, 0, 1], 1).into());
        plan.batch_size = 40.try_into().unwrap();
        let now = Instant::now();
        let mut workload = Workload::new(&plan, now);
        assert_eq!(workload.fetch(now), Some(0..40));
        assert_eq!(workload.fetch(now), Some(40..80));
        assert_eq!(workload.unsent(), 20);
        assert_eq!(workload.fetch(now), Some(80..100));
        assert_eq!(workload.fetch(now), None);
    }

    #[test]
    fn the_workload_closes_when_the_duration_is_over() {
        let mut plan = plan(([127, 0, 0, 1], 1).into());
        plan.count = None;
        plan.duration = Some(Duration::from_secs(2));
        let now = Instant::now();
        let mut workload = Workload::new(&plan, now);
        assert!(workload.fetch(now + Duration::from_millis(1_999)).is_some());
        assert_eq!(workload.fetch(now + Duration::from_secs(2)), None);
    }

    #[test]
    fn a_caller_that_gave_up_sends_the_same_session_again_if_asked_to() {
        for (after, again) in [
            (AfterTimeout::SameSession, 0..1),
            (AfterTimeout::NextSession, 1..2),
        ] {
            let mut plan = plan(([127, 0, 0, 1], 1).into());
            plan.after_timeout = after;
            let now = Instant::now();
            let (mut workload, mut caller) = (Workload::new(&plan, now), Caller::default());
            assert!(caller.load(&mut workload, now));
            caller.send(&mut workload, (now, now), |_| 7);
            let due = now + plan.timeout;
            assert_eq!(
                caller.give_up_if_due(&mut workload, now),
                CallTimeout::Due(due)
            );
            assert_eq!(
                caller.give_up_if_due(&mut workload, due),
                CallTimeout::Expired { stream: 7 }
            );
            assert_eq!(
                caller.give_up_if_due(&mut workload, due),
                CallTimeout::NotWaiting
            );
            assert!(caller.load(&mut workload, due));
            assert_eq!(caller.sessions, again);
            assert_eq!(workload.tally.timeout, 1);
        }
    }

    #[test]
    fn latency_counts_from_the_time_that_was_meant_and_the_timeout_from_the_sending() {
        let mut plan = plan(([127, 0, 0, 1], 1).into());
        plan.timeout = Duration::from_secs(5);
        let meant = Instant::now();
        let sent = meant + Duration::from_secs(3);
        let (mut workload, mut caller) = (Workload::new(&plan, meant), Caller::default());
        assert!(caller.load(&mut workload, sent));
        caller.send(&mut workload, (meant, sent), |_| 7);
        let due = sent + plan.timeout;
        assert_eq!(
            caller.give_up_if_due(&mut workload, sent),
            CallTimeout::Due(due)
        );
        caller.settle(Ok(()), &mut workload, sent + Duration::from_secs(1));
        let latency = workload.tally.latency.max() as f64 / 4e6;
        assert!((latency - 1.0).abs() < 0.001, "four seconds, not one");
    }

    #[test]
    fn sessions_that_are_passed_over_are_not_sent_later() {
        let plan = plan(([127, 0, 0, 1], 1).into());
        let mut workload = Workload::new(&plan, Instant::now());
        workload.skip_as_unsent(60);
        assert_eq!(workload.unsent(), 40);
        workload.skip_as_unsent(60);
        assert!(workload.is_spent(Instant::now()));
    }

    #[test]
    fn grpc_timeout_has_at_most_eight_digits() {
        assert_eq!(grpc_timeout(Duration::from_millis(250)), "250m");
        assert_eq!(grpc_timeout(Duration::from_secs(1_000_000)), "1000000S");
    }
}
