//! The id by which the debug log follows one call. The spans of the call and of its batches show it.

use std::fmt;

use tracing::{Span, debug_span, field::Empty};

use super::Call;

/// It is random and of one width, so that a search finds no other call, also across restarts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogId(u64);

const DIGITS: usize = 12;

impl LogId {
    /// A new id and the span of its call, unless debug logging is off.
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

/// The span of a request with these `calls`. It has no parent, so a resend names only its own calls.
pub(crate) fn batch_span(calls: &[Call]) -> Span {
    let ids = || {
        let ids = calls
            .iter()
            .filter_map(|call| call.record.as_ref()?.log_id());
        Vec::from_iter(ids.map(|id| id.to_string())).join(",")
    };
    debug_span!(parent: None, "batch", ids = %ids())
}
