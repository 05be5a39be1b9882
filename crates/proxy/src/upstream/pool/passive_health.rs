//! Passive health checks: the endpoint that a call went to, and what its answer reveals
//! about it.
//!
//! Every answer passes here, to batches and to forwarded calls alike, whether its
//! status is in the head, in the trailers or in a refused stream. So an endpoint that
//! takes no calls is recognized however it says so. Callers still receive the answer
//! unchanged.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU32, AtomicUsize, Ordering},
    },
};

use ferry_layers::lock::lock;
use http::{HeaderMap, StatusCode};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{
    call_error::of_http,
    connection_pool::ConnectionPool,
    endpoint_picker::EndpointPicker,
    shared_errors::{Answer, are_shared},
};
use crate::call::codes::Topic;

/// After so many failed calls in a row, the address is at fault and not the calls.
const FAILED_IN_A_ROW: usize = 5;

/// The endpoint that a call went to.
#[derive(Clone, Debug)]
pub(crate) struct PickedEndpoint {
    pub(crate) pool: Arc<ConnectionPool>,
    /// What chose the endpoint, and its index there. The reference is weak because a
    /// reply may last for days, and must not keep connections to an upstream that the
    /// policy no longer names.
    pub(crate) picker: Weak<EndpointPicker>,
    pub(super) at: usize,
}

/// What an answer says of the endpoint that gave it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HealthSignal {
    /// It takes no calls.
    Unavailable,
    /// The call's time was up. That says nothing about the endpoint: many servers end
    /// calls at their deadline by themselves, whatever hangs behind them.
    TimedOut,
    /// It failed the call, by its own fault or the call's.
    Failed,
    /// It is at work.
    Serving,
}

impl HealthSignal {
    pub(crate) const fn of(code: Code) -> Self {
        match Topic::of(code) {
            Topic::Outage => Self::Unavailable,
            Topic::Time => Self::TimedOut,
            Topic::Server | Topic::Feature | Topic::Overload => Self::Failed,
            Topic::Success | Topic::Record | Topic::Request | Topic::Credentials => Self::Serving,
        }
    }
}

/// How many calls an address has failed since it last served one.
#[derive(Debug, Default)]
pub(super) struct Failures(AtomicUsize);

impl Failures {
    /// Whether the address is to be ejected after this answer; `None` if nothing changes.
    pub(super) fn ejects(&self, signal: HealthSignal) -> Option<bool> {
        match signal {
            HealthSignal::Unavailable => Some(true),
            HealthSignal::TimedOut => None,
            HealthSignal::Failed => {
                let before = self.0.fetch_add(1, Ordering::Relaxed);
                (before + 1 >= FAILED_IN_A_ROW).then_some(true)
            }
            HealthSignal::Serving => {
                // Most calls succeed, and all threads would write to the same place.
                if self.0.load(Ordering::Relaxed) > 0 {
                    self.0.store(0, Ordering::Relaxed);
                }
                Some(false)
            }
        }
    }
}

/// The share of errors among an address's latest answers, whatever their status. Threads may overwrite each
/// other's updates, which only drops samples.
#[derive(Debug, Default)]
pub(crate) struct ErrorShare {
    per_million: AtomicU32,
    answers: AtomicU32,
    /// The statuses of the latest answers, from the oldest on.
    statuses: Mutex<VecDeque<Answer>>,
}

impl ErrorShare {
    /// It is a mean over about this number of answers.
    const ANSWERS: u32 = 64;

    pub(crate) fn count(&self, code: Code) {
        let is_error = code != Code::Ok;
        let mut answers = self.answers.load(Ordering::Relaxed);
        if answers < Self::ANSWERS {
            answers += 1;
            self.answers.store(answers, Ordering::Relaxed);
        }
        let before = self.per_million.load(Ordering::Relaxed);
        let share = (before * (answers - 1) + 1_000_000 * u32::from(is_error)) / answers;
        if share != before {
            self.per_million.store(share, Ordering::Relaxed);
        } else if share == 0 && answers == Self::ANSWERS {
            // The list holds only successes, and most calls need not take its lock.
            return;
        }
        let mut statuses = lock(&self.statuses);
        if statuses.len() == Self::ANSWERS as usize {
            statuses.pop_front();
        }
        statuses.push_back(Answer {
            code,
            at: Instant::now(),
        });
    }

    /// Whether the address of `rival` returns the same errors about as often.
    pub(super) fn is_shared_by(&self, rival: &Self) -> bool {
        // A copy, so that no thread holds two of these locks.
        let own = Vec::from_iter(lock(&self.statuses).iter().copied());
        are_shared(&own, lock(&rival.statuses).make_contiguous())
    }

    pub(super) fn percent(&self) -> Option<u32> {
        let has_answered = self.answers.load(Ordering::Relaxed) > 0;
        has_answered.then(|| self.per_million.load(Ordering::Relaxed) / 10_000)
    }
}

impl PickedEndpoint {
    /// Takes note of an answer, given its HTTP status and its headers or trailers.
    pub(crate) fn learn_from(&self, status: StatusCode, headers: &HeaderMap) {
        let code = crate::http2::field(headers, &Status::GRPC_STATUS);
        let code = code.map(|code| Code::from_bytes(code.as_bytes()));
        if code.is_some() || status != StatusCode::OK {
            self.pool
                .errors
                .count(code.unwrap_or_else(|| of_http(status)));
        }
        if let Some(signal) = signal_of(status, code) {
            self.report(signal);
        }
    }

    pub(crate) fn report(&self, signal: HealthSignal) {
        self.pool.report(signal);
        if let Some(picker) = self.picker.upgrade() {
            picker.record(self.at, signal);
        }
    }
}

/// `None` if the head is not gRPC's, or if its status is still to come in the trailers.
fn signal_of(status: StatusCode, code: Option<Code>) -> Option<HealthSignal> {
    let Some(code) = code else {
        // This is how a proxy says that the service behind it is gone or full.
        return (of_http(status) == Code::Unavailable).then_some(HealthSignal::Unavailable);
    };
    Some(HealthSignal::of(code))
}
