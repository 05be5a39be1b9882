//! The checked `shed` section.

use tonic::Code;

/// How a shed call is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShedAnswer {
    /// RESOURCE_EXHAUSTED, or UNAVAILABLE for clients that retry only that.
    pub code: Code,
    /// Whether to tell the caller when to try again.
    pub pushback: bool,
}
