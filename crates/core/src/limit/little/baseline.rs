//! Whether a reply is slow for a batch of its size, judged without lowering the limit. PURE.

use super::super::rule::Sample;

/// About so many replies make a level, or those of half a round trip if they are more.
const MEMORY: f64 = 8.0;
/// A reply is slow if it exceeds the lowest level by this factor and by so many of its deviations.
const SLOW: f64 = 1.5;
const DEVIATIONS: f64 = 1.5;
/// Batches are told apart by the logarithm of their size, up to this many.
const SIZES: usize = 12;

/// Moving averages of the latest replies. Latencies count by their logarithms, so that a few very
/// slow calls hardly move them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Level {
    pub(super) count: f64,
    pub(super) in_flight: f64,
    pub(super) entries: f64,
    mean: f64,
    /// The distance of each from the one before, to which a growing queue adds little.
    deviation: f64,
    last: Option<f64>,
}

impl Level {
    pub(super) fn learn(&mut self, sample: &Sample) {
        let latency = sample.rtt().as_secs_f64().ln();
        let distance = (latency - self.last.replace(latency).unwrap_or(latency)).abs();
        self.count += 1.0;
        let gain = 1.0 / self.count.min(self.memory());
        self.mean += gain * (latency - self.mean);
        self.deviation += gain * (distance.min(1.0) - self.deviation);
        self.in_flight += gain * (f64::from(sample.in_flight) - self.in_flight);
        self.entries += gain * (f64::from(sample.entries) - self.entries);
    }

    fn memory(&self) -> f64 {
        MEMORY.max(self.in_flight / 2.0)
    }

    /// The geometric mean, in seconds.
    pub(super) fn typical(&self) -> f64 {
        self.mean.exp()
    }

    /// Its relative standard error.
    pub(super) fn error(&self) -> f64 {
        self.deviation / self.count.min(2.0 * self.memory()).sqrt()
    }

    /// The logarithms of the latency from which on a reply is slow, and of the unloaded one, for so
    /// many `entries`. A larger batch may take longer in proportion.
    fn bounds(&self, entries: f64, deviation: f64) -> (f64, f64) {
        let larger = (entries > self.entries).then(|| (entries / self.entries).ln());
        let unloaded = self.mean + larger.unwrap_or(0.0);
        // A level of few replies may have been lucky.
        let deviations = DEVIATIONS * (1.0 + 1.0 / self.count.min(MEMORY).sqrt());
        let scatter = deviations * self.deviation.max(deviation);
        (SLOW.ln() + scatter + unloaded, unloaded)
    }
}

/// For each size of batch, the present level and the lowest that there has been.
#[derive(Debug, Default)]
pub(super) struct Baseline([(Level, Option<Level>); SIZES]);

impl Baseline {
    /// Begins anew at a `level` that is known to have no queue.
    pub(super) fn of(level: Level) -> Self {
        let mut new = Self::default();
        *new.of_size(level.entries) = (level, Some(level));
        new
    }

    fn of_size(&mut self, entries: f64) -> &mut (Level, Option<Level>) {
        &mut self.0[((entries as u32).max(1).ilog2() as usize).min(SIZES - 1)]
    }

    /// How much slower than unloaded this `level` is; 0 while unknown.
    pub(super) fn slowdown(&self, level: &Level) -> f64 {
        let bounds = self.bounds(level.entries, level.deviation);
        bounds.map_or(0.0, |(_, unloaded)| (level.mean - unloaded).exp())
    }

    fn bounds(&self, entries: f64, deviation: f64) -> Option<(f64, f64)> {
        let known = self.0.iter().filter_map(|(_, lowest)| lowest.as_ref());
        let bounds = known.map(|lowest| lowest.bounds(entries, deviation));
        bounds.min_by(|a, b| a.0.total_cmp(&b.0))
    }

    /// Returns the batch's unloaded latency in seconds, if its reply is slow.
    pub(super) fn learn(&mut self, sample: &Sample) -> Option<f64> {
        let entries = f64::from(sample.entries);
        let (level, lowest) = self.of_size(entries);
        level.learn(sample);
        let (usual, deviation, latency) = (level.entries, level.deviation, level.last?);
        if lowest
            .is_none_or(|lowest| level.bounds(usual, deviation) < lowest.bounds(usual, deviation))
        {
            *lowest = Some(*level);
        }
        let (slow, unloaded) = self.bounds(entries, deviation)?;
        (latency > slow).then(|| unloaded.exp())
    }
}
