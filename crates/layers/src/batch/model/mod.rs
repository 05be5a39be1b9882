//! Runs the real scheduler and limiter without tokio, on a clock that the caller supplies. Observe
//! mode and the simulator use this.

pub(super) mod shadow;
pub(super) mod standalone;
