//! What it means that callers give up while the upstream answers nobody. All times are in seconds. PURE.
//!
//! A flooded server looks like that, so the limit falls. But so do idle long polls, a stall, and hasty
//! callers of a slow method. Later replies show those, and the limit is then restored at once.

use std::time::{Duration, Instant};

use super::latency::Latency;
use crate::limit::{Outcome, Sample};

/// The batches in flight with which a reply can show that requests do not queue.
pub(super) const WITNESSES: u32 = 2;
/// For how long timeouts count as long polls, after one that a prompt reply had overtaken.
const POLLS_REMEMBERED: Duration = Duration::from_secs(300);
/// Replies explain a silence only for this multiple of its callers' wait.
const EXPLAINED_OF_WAIT: f64 = 4.0;
/// A second silence within this time is no stall: the restored limit may have caused it.
const STALLS_APART: Duration = Duration::from_secs(30);
/// A silence was a stall if its calls would have needed more than `STALL_WORKERS` workers.
const STALL_WORKERS: f64 = 6.0;
/// Minimum latency of a reply that shows recovery from a stall, as a fraction of the unloaded
/// latency before the silence.
const MIN_OF_BEFORE: f64 = 0.4;
/// Maximum latency of a reply that shows recovery from a stall, as a multiple of the unloaded
/// latency before the silence.
const MAX_OF_BEFORE: f64 = 1.5;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Finding {
    Nothing,
    /// The sample is a long poll or a stuck call, which says nothing of the upstream.
    Poll,
    /// Nobody was answered for as long as its callers waited.
    Unanswered,
    /// That was no overload. The limit was this before.
    Refuted {
        limit: f64,
    },
}

/// What held when a silence began.
#[derive(Clone, Copy, Debug)]
struct Onset {
    /// When callers first and last gave up in it.
    began: Instant,
    at: Instant,
    limit: f64,
    unloaded: Option<f64>,
    /// The longest that its callers have waited in vain.
    waited: f64,
}

#[derive(Debug, Default)]
pub(super) struct Silence {
    /// When a batch last ended, and when one last succeeded.
    ended: Option<Instant>,
    answered: Option<Instant>,
    /// When that one was sent, if it met no queue.
    prompt: Option<Instant>,
    /// Whether the upstream was congested then, or a silence has begun since.
    was_congested: bool,
    polls_until: Option<Instant>,
    stalled: Option<Instant>,
    onset: Option<Onset>,
}

impl Silence {
    /// Whether the limit has fallen for a silence that replies have yet to explain.
    pub(super) const fn is_in_doubt(&self) -> bool {
        self.onset.is_some()
    }

    /// `latency` has not seen this sample yet.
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
            Outcome::TimedOut if latency.is_shown_by(sample) => {
                self.on_timeout(sample, latency, limit)
            }
            _ => Finding::Nothing,
        }
    }

    fn on_timeout(&mut self, sample: &Sample, latency: &Latency, limit: f64) -> Finding {
        // A merged batch may be slow for its size.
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
        let has_company = sample.in_flight >= WITNESSES;
        let were_hasty = latency.least().is_none() && rtt > onset.waited;
        // A flooded server's first replies may be all that `is_prompt` can compare with.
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
            // Even these few requests queue.
            self.onset = None;
        }
        Finding::Nothing
    }
}
