//! Whether the queue at an upstream is ours or belongs to others (cross traffic). PURE.
//!
//! Three slowdowns tell. E is measured at a slot, where all who share the upstream drain. W
//! is the usual one. O is measured in a drain that we make alone, at a moment that nobody
//! else shares. What such a drain leaves of the queue, `q = (O − E)/(W − E)`, is the part of
//! others. If we are alone q is 0, even in front of a group commit, where a second batch in
//! flight makes latencies jump. If we are one of k sidecars q is `1 − 1/k`, at least a half.
//!
//! The four latencies of one drain give a poor estimate of q if they scatter. And giving way
//! to others who are not there costs a third of the throughput. So the findings of several
//! drains are added up until the sum lies on one side of the middle by more than chance.

/// The middle between the q of nobody else and that of one other.
const MIDDLE: f64 = 0.25;
/// The queue surely belongs to others if the sum exceeds the middle by this many times its
/// deviation, and by this many more for each unit of scatter: with much scatter, single
/// latencies lie far off.
const SURE: (f64, f64) = (1.0, 14.0);
/// It surely is ours if the sum lies below the middle by this many times its deviation. Whoever takes
/// itself for alone no longer drains with the others, and spoils what all of them measure.
const OURS: f64 = 2.0;
/// How far O − E deviates, for each unit by which one latency scatters: O is the mean of four
/// latencies, E of a few more.
const DEVIATION: f64 = 0.6;
/// The mean W − E from which on there is a queue.
const QUEUE: f64 = 0.5;

/// What our own drains have left of a queue, added up until it tells whose the queue is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evidence {
    drains: f64,
    /// Σ(O − E).
    left: f64,
    /// Σ(W − E).
    queue: f64,
}

impl Evidence {
    /// Adds a drain, with its O, E and W; one latency deviates by `scatter`. Returns whether
    /// the queue belongs to others, once that is clear.
    pub(super) fn weigh(
        &mut self,
        (own, empty, slowdown): (f64, f64, f64),
        scatter: f64,
    ) -> Option<bool> {
        self.drains += 1.0;
        // A drain leaves no more than there was. What goes beyond that is a batch that was late.
        self.left += own.min(slowdown) - empty;
        self.queue += slowdown - empty;
        let chance = DEVIATION * scatter * self.drains.sqrt();
        let middle = MIDDLE * self.queue;
        let ours = self.left + OURS * chance < middle;
        let doubt = (SURE.0 + SURE.1 * scatter) * chance;
        let others = self.left - doubt > middle && self.queue > QUEUE * self.drains;
        if ours || others {
            *self = Self::default();
        }
        (ours || others).then_some(others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_drain_tells_where_latencies_are_even_and_several_where_they_scatter() {
        let told = |found: &[f64], scatter| {
            let mut evidence = Evidence::default();
            let mut told = found
                .iter()
                .map(|own| evidence.weigh((*own, 1.0, 3.0), scatter));
            told.find_map(|told| told)
        };
        assert_eq!(told(&[1.1], 0.2), Some(false));
        assert_eq!(told(&[2.5], 0.2), Some(true));
        // One drain may look by chance as if there were others, and the next ones do not.
        assert_eq!(told(&[1.7], 0.5), None);
        assert_eq!(told(&[1.7, 0.9, 0.9, 0.9], 0.5), Some(false));
        // Or as if there were none.
        assert_eq!(told(&[1.1], 0.5), None);
        assert_eq!(told(&[1.7, 2.1], 0.5), None);
        assert_eq!(told(&[1.7, 2.9, 2.9, 2.9, 2.9], 0.5), Some(true));
    }

    #[test]
    fn a_late_batch_is_no_queue_of_others() {
        assert_eq!(Evidence::default().weigh((9.0, 1.0, 1.8), 0.4), None);
    }
}
