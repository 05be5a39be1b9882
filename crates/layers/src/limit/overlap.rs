//! Tracks which other requests of this process were open at the upstream during a given request. If
//! no other proxy shares the upstream, the default rule uses that to bound how long the request can
//! have queued; see `little/least/bound.rs`. PURE (no clock, IO or async).

use std::time::Duration;

/// A summary of the requests that overlapped one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overlap {
    /// The most requests that the upstream may have held at once, this one included.
    pub(crate) requests: u32,
    /// The longest work time among the requests that ended while this one was open. Only they
    /// matter, because this request cannot have waited for one that has not ended.
    pub(crate) slowest: Duration,
}

/// A snapshot of the counters of [`OpenRequests`], taken when a request is sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Opened {
    event: u64,
    pub(super) given_up: u64,
    /// The number of earlier requests that had ended without a reply, and may still have been in
    /// the upstream's queue.
    unsettled: u32,
}

/// Counts all open requests to one limiter's upstream, whether or not they hold a permit.
#[derive(Debug, Default)]
pub(super) struct OpenRequests {
    open: u32,
    /// The number of requests sent so far. It serves as the clock for the two `Maxima`.
    event: u64,
    /// The number of requests that have ended without a reply.
    given_up: u64,
    most_open: Maxima<u32>,
    slowest: Maxima<Duration>,
}

impl OpenRequests {
    /// Records that a request is sent. `settled` is the number of requests that ended without a
    /// reply, but are known not to delay this one.
    pub(super) fn open(&mut self, settled: u64) -> Opened {
        self.open += 1;
        self.event += 1;
        self.most_open.push(self.event, self.open);
        Opened {
            event: self.event,
            given_up: self.given_up,
            unsettled: (self.given_up - settled).try_into().unwrap_or(u32::MAX),
        }
    }

    /// Returns what has overlapped a request so far. Call this before closing the request.
    pub(super) fn overlap(&self, opened: Opened) -> Overlap {
        let most_open = self.most_open.since(opened.event);
        Overlap {
            requests: most_open.saturating_add(opened.unsettled),
            slowest: self.slowest.since(opened.event),
        }
    }

    /// Records that a request has ended. `work` is how long the upstream worked on it, or `None` if
    /// there was no reply.
    pub(super) fn close(&mut self, work: Option<Duration>) {
        self.open -= 1;
        match work {
            Some(work) => self.slowest.push(self.event, work),
            None => self.given_up += 1,
        }
    }
}

/// A monotonic stack that returns the maximum value since a given event. It keeps only the values
/// that exceed all later ones, each with its event number.
#[derive(Debug, Default)]
struct Maxima<T>(Vec<(u64, T)>);

impl<T: Copy + Default + Ord> Maxima<T> {
    fn push(&mut self, event: u64, value: T) {
        while self.0.pop_if(|(_, older)| *older <= value).is_some() {}
        self.0.push((event, value));
    }

    fn since(&self, event: u64) -> T {
        let first = self.0.partition_point(|(at, _)| *at < event);
        self.0
            .get(first)
            .map_or_else(T::default, |(_, value)| *value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORK: Duration = Duration::from_millis(10);

    #[test]
    fn only_what_was_open_meanwhile_overlaps() {
        let mut all = OpenRequests::default();
        let [first, ..] = [(); 3].map(|()| all.open(0));
        all.close(Some(5 * WORK));
        all.close(Some(WORK));
        let later = all.open(0);
        assert_eq!(
            all.overlap(first),
            Overlap {
                requests: 3,
                slowest: 5 * WORK
            }
        );
        all.close(Some(WORK));
        assert_eq!(
            all.overlap(later),
            Overlap {
                requests: 2,
                slowest: WORK
            }
        );
    }

    #[test]
    fn a_request_that_was_given_up_counts_until_a_later_one_succeeds() {
        let mut all = OpenRequests::default();
        all.open(0);
        all.close(None);
        let behind = all.open(0);
        assert_eq!(all.overlap(behind).requests, 2);
        all.close(Some(WORK));
        let next = all.open(behind.given_up);
        assert_eq!(all.overlap(next).requests, 1);
    }
}
