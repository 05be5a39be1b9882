//! The id by which one call can be followed through the debug log. It appears in the spans of the
//! call and of its batches.

use std::fmt;

use tracing::{Span, debug_span, field::Empty};

use super::Call;

/// A call's id in the debug log. It is random and has a fixed width, so that a search for it finds
/// no other call, even across restarts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogId(u64);

const DIGITS: usize = 12;

impl LogId {
    /// Returns a new id and the span for its call, or `None` if debug logging is off.
    #[inline]
    pub(crate) fn with_span() -> Option<(Self, Span)> {
        let span = debug_span!("call", id = Empty);
        if span.is_disabled() {
            return None;
        }
        let id = Self(fastrand::u64(..1 << (4 * DIGITS)));
        span.record("id", tracing::field::display(id));
        Some((id, span))
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{:0DIGITS$x}", self.0)
    }
}

/// Returns the span for a batch of these `calls`. It has no parent, so that a resend's span lists
/// only the calls that are resent.
pub(crate) fn batch_span(calls: &[Call]) -> Span {
    let ids = || {
        let ids = calls
            .iter()
            .filter_map(|call| call.record.as_ref()?.log_id());
        Vec::from_iter(ids.map(|id| id.to_string())).join(",")
    };
    debug_span!(parent: None, "batch", ids = %ids())
}
