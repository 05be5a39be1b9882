//! How far a measured throughput can be trusted, from how well such measurements agree. PURE.
//!
//! If the gaps between answers were independent, the variance of lnX over m of them would be
//! `v = c²/m`, where c is their coefficient of variation. They are not. Where many batches are worked
//! on at once, the gaps look random, but each of the L permits comes back once in each latency, and
//! the true variance is a small part of v. Among other sidecars answers come in bunches, and it is a
//! multiple of v.
//!
//! Two measurements under the same limit differ by chance alone. So the mean of
//! `(lnX₁ − lnX₂)² / (v₁ + v₂)` over such pairs is the factor φ by which v is wrong: the dispersion
//! of a quasi-likelihood (Wedderburn, 1974).

use super::meter::Meter;

/// As how many pairs the belief counts that gaps are independent, and φ is 1.
const PRIOR: f64 = 0.5;
/// The most that one pair counts, which is three deviations: an upstream may have changed its speed.
const MOST: f64 = 9.0;
/// With fewer answers than this, v itself is unknown.
const ENOUGH: u32 = 4;

/// What pairs of measurements have shown.
#[derive(Debug, Default)]
pub(super) struct Dispersion {
    /// lnX and v of the measurement with which the next one is compared.
    last: Option<(f64, f64)>,
    sum: f64,
    pairs: f64,
}

impl Dispersion {
    /// Learns from a measurement under the same limit as the one before.
    pub(super) fn learn(&mut self, meter: &Meter) {
        let variance = meter.throughput_variance();
        if meter.samples() < ENOUGH || variance <= 0.0 {
            return;
        }
        let level = meter.throughput().ln();
        if let Some((before, its_variance)) = self.last.replace((level, variance)) {
            self.sum += ((level - before).powi(2) / (variance + its_variance)).min(MOST);
            self.pairs += 1.0;
        }
    }

    /// The limit may be another one from now on. Keeps the part `keep` of what was seen.
    pub(super) fn begin_again(&mut self, keep: f64) {
        self.last = None;
        self.sum *= keep;
        self.pairs *= keep;
    }

    /// φ, dimensionless.
    pub(super) fn factor(&self) -> f64 {
        (PRIOR + self.sum) / (PRIOR + self.pairs)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::meter::tests::uneven, *};

    fn factor(throughputs: &[f64]) -> f64 {
        let mut dispersion = Dispersion::default();
        for throughput in throughputs {
            dispersion.learn(&uneven(*throughput));
        }
        dispersion.factor()
    }

    #[test]
    fn measurements_are_trusted_as_far_as_they_agree() {
        assert_eq!(factor(&[100.0]), 1.0);
        assert!(factor(&[100.0, 101.0].repeat(5)) < 0.1);
        assert!(factor(&[100.0, 170.0].repeat(5)) > 4.0);
    }
}
