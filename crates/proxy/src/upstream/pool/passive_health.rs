//! Passive health checks: judges an endpoint by its responses to ordinary calls. The results drive
//! ejection, load balancing and failover.
//!
//! Responses to batches and to forwarded calls are all reported here, whether the outcome is in the
//! headers, in the trailers or in a refused stream. So an unavailable endpoint is recognized in
//! each of these forms. The response that the caller receives is not changed.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU32, AtomicUsize, Ordering},
    },
};

use ferry_layers::internal::lock;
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

/// The number of consecutive failed calls at which the address is ejected, because the calls are
/// then unlikely to be the cause.
const FAILED_IN_A_ROW: usize = 5;

/// The endpoint that a call was sent to.
#[derive(Clone, Debug)]
pub(crate) struct PickedEndpoint {
    pub(crate) pool: Arc<ConnectionPool>,
    /// The picker that chose the endpoint. The reference is weak because a reply may stream for
    /// days, and must not keep alive the connections to an upstream that the policy no longer
    /// names.
    pub(crate) picker: Weak<EndpointPicker>,
    /// The endpoint's index in that picker.
    pub(super) at: usize,
}

/// What a response shows about the health of its endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HealthSignal {
    /// The endpoint does not accept calls.
    Unavailable,
    /// The call timed out or was cancelled. That is no evidence either way: many servers end a call
    /// at its deadline, even if the handler hangs.
    TimedOut,
    /// The call failed, and either the endpoint or the call may be the cause.
    Failed,
    /// The endpoint works: the call succeeded, or its error is about the request.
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

/// The number of calls that an address has failed since it last served one.
#[derive(Debug, Default)]
pub(super) struct Failures(AtomicUsize);

impl Failures {
    /// Counts a response. Returns `Some(true)` to eject the address, `Some(false)` to end any
    /// ejection, and `None` for no change.
    pub(super) fn ejects(&self, signal: HealthSignal) -> Option<bool> {
        match signal {
            HealthSignal::Unavailable => Some(true),
            HealthSignal::TimedOut => None,
            HealthSignal::Failed => {
                let before = self.0.fetch_add(1, Ordering::Relaxed);
                (before + 1 >= FAILED_IN_A_ROW).then_some(true)
            }
            HealthSignal::Serving => {
                // Skip the store if possible. Most calls succeed, and all threads would contend for
                // this cache line.
                if self.0.load(Ordering::Relaxed) > 0 {
                    self.0.store(0, Ordering::Relaxed);
                }
                Some(false)
            }
        }
    }
}

/// The error rate of an address's latest responses, where every status but OK is an error. Threads
/// may overwrite each other's updates, which only loses samples.
#[derive(Debug, Default)]
pub(crate) struct ErrorShare {
    /// The moving average of the error rate, in parts per million.
    per_million: AtomicU32,
    /// The number of responses so far, up to `ANSWERS`.
    answers: AtomicU32,
    /// The statuses of the latest responses, oldest first.
    statuses: Mutex<VecDeque<Answer>>,
}

impl ErrorShare {
    /// The approximate number of responses that the average covers, and the maximum length of
    /// `statuses`.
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
            // `statuses` holds only successes, so another one changes little. Most calls skip the
            // lock this way.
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

    /// Returns whether the address of `rival` returns the same errors about as often as this one.
    pub(super) fn is_shared_by(&self, rival: &Self) -> bool {
        // Copy the list, so that no thread holds two of these locks at once.
        let own = Vec::from_iter(lock(&self.statuses).iter().copied());
        are_shared(&own, lock(&rival.statuses).make_contiguous())
    }

    /// Returns the error rate in percent, or `None` before the first response.
    pub(super) fn percent(&self) -> Option<u32> {
        let has_answered = self.answers.load(Ordering::Relaxed) > 0;
        has_answered.then(|| self.per_million.load(Ordering::Relaxed) / 10_000)
    }
}

impl PickedEndpoint {
    /// Updates the endpoint's health from a response's HTTP `status` and its `headers` or trailers.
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

/// Returns the signal for a response with this HTTP `status` and gRPC `code`. Without a `code`,
/// only an HTTP status that maps to UNAVAILABLE gives a signal. Otherwise the response is not gRPC,
/// or its status will follow in the trailers.
fn signal_of(status: StatusCode, code: Option<Code>) -> Option<HealthSignal> {
    let Some(code) = code else {
        // A proxy sends such an HTTP status if the service behind it is down or overloaded.
        return (of_http(status) == Code::Unavailable).then_some(HealthSignal::Unavailable);
    };
    Some(HealthSignal::of(code))
}
