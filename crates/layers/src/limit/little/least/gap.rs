//! Detects that the least (queue-free) latency came from shortcuts, such as cache hits, while they
//! are mixed with replies that do the work. `LeastLatency` then rises to the latency of the work.
//! All times are in seconds. PURE (no clock, IO or async).
//!
//! A queue produces latencies of every length, and keeps replies in order. Shortcuts instead
//! overtake the work, and leave a *gap* between the quick and the slow latencies. But quick work
//! mixed with a few slow calls looks the same. So the slow replies count as the work only if they
//! are the majority, if they queue behind each other, or if one of them answers one of the very
//! first requests.
//!
//! For example, cache hits take 1 ms and misses take 100 ms. Once 21 of the latest 32 successes are
//! misses, and hits have overtaken three of them, the least latency rises to 100 ms.

use std::{collections::VecDeque, time::Instant};

use super::{ENTRIES_MARGIN, RuleEstimates, is_far_above};
use crate::limit::{Outcome, Sample};

/// The number of latest successes that are compared.
const REPLIES: usize = 32;
/// Number of slow replies, among the latest `REPLIES`, that count as a majority.
const MOST_REPLIES: usize = 21;
/// Minimum number of slow replies that must have been overtaken for their majority to count as the
/// work.
const MIN_OVERTAKEN: usize = 3;
/// A request counts as one of the first if it was sent before this many successes had arrived.
/// Waiting for more evidence would let a starting fleet flood a serial server.
const FIRST_REPLIES: u32 = 8;
/// Replies below the gap must be within this time of the least latency. A wider spread means that
/// they queue too, and so are not shortcuts.
const MAX_SPREAD: f64 = 0.05;
/// Minimum number of overlapping slow replies that must come in order to count as a queue.
const QUEUED_REPLIES: u32 = 3;
/// Slow replies count as a queue only once their latency has grown by this factor.
const QUEUED_GROWTH: f64 = 2.5;
/// Slow replies count as a queue only once their latency exceeds this fraction of the timeout.
const QUEUED_OF_TIMEOUT: f64 = 0.2;

#[derive(Clone, Copy, Debug)]
struct Reply {
    sent: Instant,
    rtt: f64,
    entries: f64,
    is_overtaken: bool,
}

impl Reply {
    /// Returns whether this request was sent after `slow`, and was far quicker even allowing for
    /// their sizes.
    fn has_overtaken(&self, slow: &Self) -> bool {
        self.sent > slow.sent
            && is_far_above(slow.rtt, self.rtt)
            && slow.rtt / slow.entries > ENTRIES_MARGIN * self.rtt / self.entries
    }
}

/// A chain of overtaken requests, each of which was sent while the previous one was in flight. If
/// their latency grows, they are queueing behind each other.
#[derive(Clone, Copy, Debug)]
struct Line {
    last_sent: Instant,
    last_ended: Instant,
    replies: u32,
    /// The lowest latency in the chain.
    least: f64,
}

#[derive(Debug, Default)]
pub(super) struct Gap {
    /// The latest successes, newest first.
    latest: VecDeque<Reply>,
    line: Option<Line>,
    /// The number of successes so far, capped at `FIRST_REPLIES`.
    first_replies: u32,
    /// When the last success that `first_replies` counts arrived.
    first_until: Option<Instant>,
}

impl Gap {
    /// Forgets the replies that were compared with an earlier least latency.
    pub(super) fn clear(&mut self) {
        self.latest.clear();
        self.line = None;
    }

    /// Learns from a success or a timeout. Returns the latency of the work if `least` turns out to
    /// have come from shortcuts.
    pub(super) fn learn(
        &mut self,
        sample: &Sample,
        least: f64,
        beliefs: RuleEstimates,
    ) -> Option<f64> {
        let mut reply = Reply {
            sent: sample.sent,
            rtt: sample.rtt().as_secs_f64(),
            entries: sample.entries.into(),
            is_overtaken: false,
        };
        reply.is_overtaken = is_far_above(reply.rtt, least)
            && self.latest.iter().any(|other| other.has_overtaken(&reply));
        let is_success = sample.outcome == Outcome::Success;
        if is_success {
            self.remember(reply, sample.now);
        }
        if !reply.is_overtaken {
            return None;
        }
        let line = self.extend_line(sample);
        let queued_from = (QUEUED_GROWTH * line.least).max(QUEUED_OF_TIMEOUT * beliefs.timeout);
        let does_queue = line.replies >= QUEUED_REPLIES && reply.rtt > queued_from;
        let slow = self.above_gap(least, reply.rtt)?;
        let work = slow.first().map_or(reply.rtt, |reply| reply.rtt);
        if does_queue {
            return Some(work.min(line.least));
        }
        let overtaken = slow.iter().filter(|reply| reply.is_overtaken).count();
        let are_most = slow.len() >= MOST_REPLIES && overtaken >= MIN_OVERTAKEN;
        // With free entries, one early slow reply is not enough. No scouts are sent then, so once
        // every batch holds a cache miss, no quick reply could undo a wrong rise.
        let is_among_first = Some(sample.sent) <= self.first_until && !beliefs.has_free_entries;
        (is_success && (are_most || is_among_first)).then_some(work)
    }

    fn remember(&mut self, reply: Reply, now: Instant) {
        self.latest.truncate(REPLIES - 1);
        self.latest.push_front(reply);
        if self.first_replies < FIRST_REPLIES {
            self.first_replies += 1;
            self.first_until = Some(now);
        }
    }

    fn extend_line(&mut self, sample: &Sample) -> Line {
        let mut line = Line {
            last_sent: sample.sent,
            last_ended: sample.now,
            replies: 1,
            least: sample.rtt().as_secs_f64(),
        };
        if let Some(before) = self.line
            && (before.last_sent..before.last_ended).contains(&sample.sent)
        {
            line.replies = before.replies.saturating_add(1);
            line.least = line.least.min(before.least);
        }
        *self.line.insert(line)
    }

    /// Returns the successes above the highest gap between the latencies `least` and `slow`,
    /// quickest first. Returns `None` if there is no gap.
    fn above_gap(&self, least: f64, slow: f64) -> Option<Vec<Reply>> {
        let mut sorted = Vec::from(self.latest.clone());
        sorted.sort_unstable_by(|one, other| one.rtt.total_cmp(&other.rtt));
        let quick = sorted.partition_point(|reply| reply.rtt < least + MAX_SPREAD);
        let first_slow = (1..=quick).rev().find(|&place| {
            let above = sorted.get(place).map_or(slow, |reply| reply.rtt.min(slow));
            is_far_above(above, sorted[place - 1].rtt.max(least))
        })?;
        Some(sorted.split_off(first_slow))
    }
}
