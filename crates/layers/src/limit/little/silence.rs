//! Interprets a *silence*: a time in which batches time out and none succeeds. `learning.rs` lowers
//! or restores the default rule's limit by the [`Finding`]. All times are in seconds. PURE (no
//! clock, IO or async).
//!
//! An overloaded server is silent, so the limit falls. But idle long polls, a stalled server, and
//! impatient callers of a slow method look the same. If a later reply reveals one of those causes,
//! the limit is restored at once.
//!
//! For example, three batches time out after 1 s each, and the limit falls from 16 to 2. A batch
//! then succeeds in the usual 20 ms, with another one in flight. The silence was a stall, so the
//! limit returns to 16.

use std::time::{Duration, Instant};

use super::latency::Latency;
use crate::limit::{Outcome, Sample};

/// Minimum number of batches in flight at which a reply can show that requests do not queue.
pub(super) const MIN_IN_FLIGHT_FOR_EVIDENCE: u32 = 2;
/// How long timeouts of single calls count as long polls, after a prompt reply has overtaken one
/// such call.
const POLLS_REMEMBERED: Duration = Duration::from_secs(300);
/// A success can refute a silence only within this multiple of `Onset::waited` after the silence's
/// latest timeout.
const EXPLAINED_OF_WAIT: f64 = 4.0;
/// A silence that begins within this time after a refuted one does not count as a stall, because
/// the restored limit may have caused it.
const STALLS_APART: Duration = Duration::from_secs(30);
/// A silence counts as a stall if the upstream must have had more than this many workers to finish
/// the batches in flight as soon as it did.
const STALL_WORKERS: f64 = 6.0;
/// Minimum latency of a reply that shows recovery from a stall, as a fraction of the unloaded
/// latency before the silence.
const MIN_OF_BEFORE: f64 = 0.4;
/// Maximum latency of a reply that shows recovery from a stall, as a multiple of the unloaded
/// latency before the silence.
const MAX_OF_BEFORE: f64 = 1.5;

/// The conclusion that `Silence` draws from one finished batch.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Finding {
    Nothing,
    /// The sample is a long poll or a stuck call, which says nothing about the upstream's load.
    Poll,
    /// The batch timed out, and no batch succeeded while it was in flight.
    Unanswered,
    /// The silence was not caused by overload. `limit` is the limit from before the silence.
    Refuted {
        limit: f64,
    },
}

/// A silence that replies have not explained yet, with the limit and the unloaded latency from
/// before it.
#[derive(Clone, Copy, Debug)]
struct Onset {
    /// When the first batch of the silence timed out.
    began: Instant,
    /// When the latest batch of the silence timed out.
    at: Instant,
    limit: f64,
    unloaded: Option<f64>,
    /// The longest time that a batch of the silence was in flight before it timed out.
    waited: f64,
}

#[derive(Debug, Default)]
pub(super) struct Silence {
    /// When a batch last ended.
    ended: Option<Instant>,
    /// When a batch last succeeded.
    answered: Option<Instant>,
    /// When the latest successful batch was sent, if it was prompt (hardly queued).
    prompt: Option<Instant>,
    /// Whether the upstream was congested at the latest success, or a silence has begun since. A
    /// timeout then records no new `onset`.
    was_congested: bool,
    /// Until when timeouts of single calls count as long polls.
    polls_until: Option<Instant>,
    /// When a silence was last refuted.
    stalled: Option<Instant>,
    onset: Option<Onset>,
}

impl Silence {
    /// Returns whether the limit has fallen because of a silence that replies have not explained
    /// yet.
    pub(super) const fn is_in_doubt(&self) -> bool {
        self.onset.is_some()
    }

    /// Returns what a finished batch shows about a silence. Call this before `latency` learns from
    /// the sample.
    pub(super) fn learn(
        &mut self,
        sample: &Sample,
        latency: &Latency,
        limit: f64,
        is_congested: bool,
    ) -> Finding {
        let has_overtaken = self.ended.replace(sample.now) <= Some(sample.sent);
        match sample.outcome {
            Outcome::Success => {
                self.was_congested = is_congested;
                self.on_success(sample, latency, has_overtaken)
            }
            Outcome::TimedOut if latency.is_informative(sample) => {
                self.on_timeout(sample, latency, limit)
            }
            _ => Finding::Nothing,
        }
    }

    fn on_timeout(&mut self, sample: &Sample, latency: &Latency, limit: f64) -> Finding {
        // Only a single call can count as a long poll. A merged batch may be slow because of its
        // size.
        if sample.entries == 1 && self.prompt.is_some() {
            if self.prompt > Some(sample.sent) {
                self.polls_until = Some(sample.now + POLLS_REMEMBERED);
            }
            if Some(sample.now) < self.polls_until {
                return Finding::Poll;
            }
        }
        if self.answered >= Some(sample.sent) {
            return Finding::Nothing;
        }
        let waited = sample.rtt().as_secs_f64();
        if !std::mem::replace(&mut self.was_congested, true) {
            self.onset = Some(Onset {
                began: sample.now,
                at: sample.now,
                limit,
                unloaded: latency.unloaded(),
                waited,
            });
        } else if let Some(onset) = &mut self.onset {
            onset.waited = onset.waited.max(waited);
            onset.at = sample.now;
        }
        Finding::Unanswered
    }

    fn on_success(&mut self, sample: &Sample, latency: &Latency, has_overtaken: bool) -> Finding {
        let rtt = sample.rtt().as_secs_f64();
        let is_prompt = latency.is_prompt(rtt);
        self.answered = Some(sample.now);
        self.prompt = is_prompt.then_some(sample.sent);
        let Some(onset) = self.onset else {
            return Finding::Nothing;
        };
        if sample.now > onset.at + Duration::from_secs_f64(EXPLAINED_OF_WAIT * onset.waited) {
            self.onset = None;
            return Finding::Nothing;
        }
        let has_company = sample.in_flight >= MIN_IN_FLIGHT_FOR_EVIDENCE;
        let were_hasty = latency.least().is_none() && rtt > onset.waited;
        // `is_prompt` is not enough, since its baseline may come from a server that was already
        // overloaded. So also compare with the time that callers waited.
        let shows_room = has_company && is_prompt && rtt < onset.waited / 2.0;
        let were_polls = shows_room && has_overtaken;
        let lasted = onset.waited + (sample.now - onset.began).as_secs_f64();
        let has_recovered = onset.unloaded.is_some_and(|before| {
            let workers = f64::from(sample.in_flight) * before / lasted;
            before < onset.waited / 2.0 && workers > STALL_WORKERS
                || shows_room && (MIN_OF_BEFORE..MAX_OF_BEFORE).contains(&(rtt / before))
        });
        let was_stall = has_recovered
            && self
                .stalled
                .is_none_or(|at| onset.began > at + STALLS_APART);
        if were_hasty || were_polls || was_stall {
            self.onset = None;
            self.was_congested = false;
            self.stalled = Some(sample.now);
            return Finding::Refuted { limit: onset.limit };
        }
        if has_company && sample.sent > onset.at && !is_prompt && rtt < onset.waited / 2.0 {
            // Even these few requests queue, so the overload is real.
            self.onset = None;
        }
        Finding::Nothing
    }
}
