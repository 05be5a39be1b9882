//! What else the upstream had to do for this process while it worked on a request. PURE.

use std::time::Duration;

/// What overlapped one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overlap {
    /// The most requests that the upstream may have held at once, this one included.
    pub(crate) requests: u32,
    /// The longest work among the requests that ended meanwhile. It cannot have waited for the end of any other.
    pub(crate) slowest: Duration,
}

/// The moment at which a request was sent, in the counts of its [`OpenRequests`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Opened {
    event: u64,
    pub(super) given_up: u64,
    /// The requests that were given up before, and may still have been in the upstream's queue.
    unsettled: u32,
}

/// All requests of one limiter's upstream, with or without a permit.
#[derive(Debug, Default)]
pub(super) struct OpenRequests {
    open: u32,
    /// The number of requests that have been sent.
    event: u64,
    /// The number of requests that have ended without a reply.
    given_up: u64,
    most_open: Maxima<u32>,
    slowest: Maxima<Duration>,
}

impl OpenRequests {
    /// A request leaves. The first `settled` of those that were given up are known not to delay it.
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

    /// What has overlapped a request that is still open.
    pub(super) fn overlap(&self, opened: Opened) -> Overlap {
        let most_open = self.most_open.since(opened.event);
        Overlap {
            requests: most_open.saturating_add(opened.unsettled),
            slowest: self.slowest.since(opened.event),
        }
    }

    /// A request has ended after this much `work`, or with `None`, without a reply.
    pub(super) fn close(&mut self, work: Option<Duration>) {
        self.open -= 1;
        match work {
            Some(work) => self.slowest.push(self.event, work),
            None => self.given_up += 1,
        }
    }
}

/// The values that no later one has reached, each with its event.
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
