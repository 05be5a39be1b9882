//! The limit algorithm `fixed`: a constant limit. It is for users who know the right value, and a
//! baseline for the other algorithms. PURE.

use super::rule::{Rule, Sample};

/// Keeps the limit at `max`.
#[derive(Debug)]
pub(super) struct Fixed(u32);

impl Fixed {
    pub(super) const fn new(_: u32, max: u32) -> Self {
        Self(max)
    }
}

impl Rule for Fixed {
    fn learn(&mut self, _: &Sample) {}

    fn limit(&self) -> f64 {
        f64::from(self.0)
    }
}
