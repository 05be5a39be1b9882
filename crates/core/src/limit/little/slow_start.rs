//! Slow start: what START learns by doubling the limit, when it stops, and up to where it
//! paid. PURE.
//!
//! Past the knee of an upstream that does one thing at a time, twice as much in flight
//! carries nothing more. If work is shared there is no knee: a group commit, for example,
//! takes all that wait in one sync. With `R = A + B·L` the throughput `X = L/R` goes on
//! growing, with the elasticity `e = A/(A + B·L)`, and the unloaded latency does not tell up
//! to where that pays. The doublings do.
//!
//! Growth may also be taken from others. Let R(L) be the latency of an upstream that is ours
//! alone. Queues make it convex, so `dR/dL ≥ (R − R₀)/L`, and hence `e ≤ R₀/R ≤ 1/W`. One of k
//! sidecars that doubles its limit alone sees `e ≈ 1 − 1/k`, however large W is.

use super::meter::Meter;

/// A round is flat if throughput grew by less than this factor.
const FLAT: f64 = 1.25;
/// Doubling pays if throughput surely grows by this factor each time. Single rounds are short, so
/// the growth is counted from the last limit up to which it surely paid …
const PAYS: f64 = 1.1;
/// … less this many of its own deviations.
const DOUBT: f64 = 0.5;
/// The part of a limit that paid which surely does: the growth was measured from half of the
/// limit.
const SURE: f64 = 0.75;
/// `e·W` above which the growth was taken from others.
const SHARED: f64 = 1.6;

/// What a round of START shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Twice as much in flight carried far more.
    Grew,
    /// It did not, or the growth was taken from others.
    Still,
    /// It did not, for the second time in a row.
    Flat,
}

/// The rounds of one START.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct SlowStart {
    best: f64,
    /// W in the round before.
    slowdown: f64,
    flat: u8,
    /// The last limit up to which doubling surely paid.
    paid: f64,
    /// That limit, or the first one, and the throughput under it with its variance.
    since: Option<(f64, f64, f64)>,
    max: f64,
}

impl SlowStart {
    /// Doublings up to a limit of `max` batches.
    pub(super) fn up_to(max: f64) -> Self {
        let unknown = Self::default();
        Self { max, ..unknown }
    }

    /// The limit at which the doublings end in any case, in batches.
    pub(super) const fn max(&self) -> f64 {
        self.max
    }

    /// Learns from a round under `limit`, at the slowdown W.
    pub(super) fn round(&mut self, limit: f64, round: &Meter, slowdown: f64) -> Verdict {
        let (throughput, variance) = (round.throughput(), round.throughput_variance());
        let growth = throughput / self.best;
        let grew = throughput >= FLAT * self.best;
        self.flat = if grew { 0 } else { self.flat + 1 };
        let taken = grew && self.best > 0.0 && growth.log2() * self.slowdown > SHARED;
        let surely_paid = self.since.is_some_and(|(before, slower, its_variance)| {
            let surely = (throughput / slower).ln() - DOUBT * (variance + its_variance).sqrt();
            growth >= PAYS && surely >= PAYS.ln() * (limit / before).log2()
        });
        if surely_paid {
            self.paid = limit;
        }
        if surely_paid || self.since.is_none() {
            self.since = Some((limit, throughput, variance));
        }
        self.best = self.best.max(throughput);
        self.slowdown = slowdown;
        match (grew && !taken, self.flat >= 2) {
            (true, _) => Verdict::Grew,
            (false, true) => Verdict::Flat,
            (false, false) => Verdict::Still,
        }
    }

    /// The limit up to which doubling surely paid, in batches.
    pub(super) const fn paid(&self) -> f64 {
        self.paid * SURE
    }
}

#[cfg(test)]
mod tests {
    use super::{super::meter::tests::uneven, *};

    fn paid(throughputs: &[f64]) -> f64 {
        let (mut slow_start, mut limit) = (SlowStart::up_to(256.0), 1.0);
        for throughput in throughputs {
            slow_start.round(limit, &uneven(*throughput), 1.0);
            limit *= 2.0;
        }
        slow_start.paid()
    }

    #[test]
    fn growth_that_is_unsure_in_each_round_counts_once_it_is_sure_over_several() {
        assert_eq!(paid(&[100.0, 200.0, 400.0]), 4.0 * SURE);
        assert_eq!(paid(&[100.0, 200.0, 400.0, 468.0]), 4.0 * SURE);
        assert_eq!(paid(&[100.0, 200.0, 400.0, 468.0, 548.0]), 16.0 * SURE);
        assert_eq!(paid(&[100.0, 200.0, 400.0, 400.0, 400.0]), 4.0 * SURE);
    }
}
