//! The scheduler on another clock than tokio's, for observe mode and the simulator.

pub(super) mod shadow;
pub(super) mod standalone;
