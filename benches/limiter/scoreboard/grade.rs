//! Summarises the calls of a run, and grades them against a *baseline*: the best result among
//! direct calls and the fixed limits.

use std::fmt;

use super::fleet::Made;

/// The goodput, share of failed calls and latencies of one load. The latencies cover only
/// successful calls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    pub(crate) goodput: f64,
    pub(crate) failed: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
}

impl Seen {
    /// Summarises the calls that started between the seconds `from` and `to`.
    pub(crate) fn of(made: &[Made], from: f64, to: f64) -> Self {
        let made = made.iter().filter(|(at, _)| (from..to).contains(at));
        let mut took: Vec<f64> = made.clone().filter_map(|(_, took)| *took).collect();
        took.sort_unstable_by(f64::total_cmp);
        let percentile = |percent: usize| {
            let latency = took.get(took.len() * percent / 100);
            latency.map_or(f64::INFINITY, |seconds| seconds * 1e3)
        };
        Self {
            goodput: took.len() as f64 / (to - from),
            failed: 1.0 - took.len() as f64 / made.count().max(1) as f64,
            p50_ms: percentile(50),
            p99_ms: percentile(99),
        }
    }

    pub(crate) fn is_within(&self, bounds: &Self) -> bool {
        self.goodput >= bounds.goodput
            && self.failed <= bounds.failed
            && self.p50_ms <= bounds.p50_ms
            && self.p99_ms <= bounds.p99_ms
    }
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:5.0}/s, {:4.1} % failed, p50 {:4.0}, p99 {:4.0} ms",
            self.goodput,
            self.failed * 100.0,
            self.p50_ms,
            self.p99_ms
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grade {
    Good,
    Worse,
    Collapsed,
}

/// A grade, and the figures that decided it.
pub(super) struct Graded {
    pub(super) grade: Grade,
    pub(super) seen: Seen,
    pub(super) bounds: Seen,
}

/// The best result without an adaptive rule, and the result of direct calls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Baseline {
    pub(super) direct: Seen,
    pub(super) best: Seen,
}

impl Baseline {
    /// Picks the best of `direct` and `fixed`: first by failures, then by goodput, and then by
    /// median latency. Direct calls win a near tie.
    pub(super) fn of(direct: Seen, fixed: &[Seen]) -> Self {
        let weighted = fixed.iter().map(|seen| (*seen, 1.0));
        let mut all: Vec<(Seen, f64)> = [(direct, 0.95)].into_iter().chain(weighted).collect();
        let fewest = all.iter().map(|(seen, _)| seen.failed).fold(1.0, f64::min);
        all.retain(|(seen, _)| seen.failed <= fewest + 0.01);
        let highest = all.iter().map(|(seen, _)| seen.goodput).fold(0.0, f64::max);
        all.retain(|(seen, _)| seen.goodput >= 0.97 * highest);
        let median = |(seen, weight): &(Seen, f64)| seen.p50_ms * weight;
        let best = all.iter().min_by(|a, b| median(a).total_cmp(&median(b)));
        Self {
            direct,
            best: best.map_or(direct, |(seen, _)| *seen),
        }
    }

    /// Returns the worst figures that are still graded good. If direct calls succeed, their
    /// latencies tighten the bounds, provided that the best result meets those tighter bounds too.
    pub(super) fn bounds(&self) -> Seen {
        let Self { direct, best } = self;
        let mut bounds = Seen {
            goodput: 0.9 * best.goodput,
            failed: best.failed + 0.02,
            p50_ms: 1.5 * best.p50_ms + 6.0,
            p99_ms: f64::INFINITY,
        };
        let (p50_ms, p99_ms) = (1.2 * direct.p50_ms + 6.0, 2.0 * direct.p99_ms + 50.0);
        if direct.failed < 0.01 && best.p50_ms <= p50_ms {
            bounds.p50_ms = bounds.p50_ms.min(p50_ms);
        }
        if direct.failed < 0.01 && best.p99_ms <= p99_ms {
            bounds.p99_ms = p99_ms;
        }
        bounds
    }

    pub(crate) fn grade(&self, seen: &Seen) -> Grade {
        if seen.goodput < 0.7 * self.best.goodput || seen.failed > self.best.failed + 0.1 {
            Grade::Collapsed
        } else if seen.is_within(&self.bounds()) {
            Grade::Good
        } else {
            Grade::Worse
        }
    }
}
