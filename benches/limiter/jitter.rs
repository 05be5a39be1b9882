//! Lognormal jitter for the simulated costs and delays.

use std::f64::consts::TAU;

/// Draws a lognormal factor with a mean of 1. `deviation` is the standard deviation of its
/// logarithm.
pub(crate) fn lognormal(rng: &mut fastrand::Rng, deviation: f64) -> f64 {
    if deviation <= 0.0 {
        return 1.0;
    }
    let (u, v) = (1.0 - rng.f64(), rng.f64());
    let normal = (-2.0 * u.ln()).sqrt() * (TAU * v).cos();
    deviation
        .mul_add(normal, -deviation * deviation / 2.0)
        .exp()
}
