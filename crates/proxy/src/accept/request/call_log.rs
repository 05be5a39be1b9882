//! Logs at debug level that a call was dropped, because its caller left or its deadline passed.
//! `CallFuture` owns the log, and reports the call's progress to it.
//!
//! In whichever queue a call waits, its future is eventually dropped or answered, so this one place
//! covers all queues.
//!
//! An upstream's error text is also logged only at debug level, by [`without_upstream_text`].

use std::{cell::Cell, time::Instant};

use ferry_layers::{batch::BatchError, internal::now};
use http::HeaderMap;
use tonic::{Code, Status};
use tracing::Span;

use crate::call::has_upstream_text;

/// The event for which a call is waiting.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Request,
    Batch,
    Permit,
    Upstream,
}

impl Stage {
    const fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Batch => "batch",
            Self::Permit => "permit",
            Self::Upstream => "upstream",
        }
    }
}

/// The tracing span and the progress of one call. It exists only while debug logging is enabled.
pub(super) struct CallLog {
    pub(super) span: Span,
    method: String,
    deadline: Option<Instant>,
    /// `None` once the call is answered.
    stage: Cell<Option<Stage>>,
}

impl CallLog {
    /// Creates the log of a new call. It is boxed to keep the future of every call small.
    #[cold]
    pub(super) fn boxed(span: Span, method: &str, deadline: Option<Instant>) -> Box<Self> {
        Box::new(Self {
            span,
            method: method.to_owned(),
            deadline,
            stage: Cell::new(Some(Stage::Request)),
        })
    }

    pub(super) fn on_stage(&self, stage: Stage) {
        self.stage.set(Some(stage));
    }

    /// Records that the call is answered with these response `headers`. Logs the call as dropped if
    /// their status shows that its caller left or its deadline passed.
    #[cold]
    pub(super) fn on_answered(&self, headers: &HeaderMap) {
        let Some(stage) = self.stage.take() else {
            return;
        };
        let status = headers.get(Status::GRPC_STATUS);
        let is_dropped = match status.map(|status| Code::from_bytes(status.as_bytes())) {
            Some(Code::Cancelled) if stage == Stage::Request => true,
            // Before the deadline, these codes come from the upstream or from a batch's timeout.
            Some(Code::Cancelled | Code::DeadlineExceeded) => self.has_expired(),
            _ => false,
        };
        if is_dropped {
            self.log_dropped(stage);
        }
    }

    fn has_expired(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now())
    }

    fn log_dropped(&self, stage: Stage) {
        let reason = if self.has_expired() {
            "its deadline passed"
        } else {
            "its caller left"
        };
        tracing::debug!(
            reason,
            waiting_for = stage.name(),
            method = self.method,
            "dropped a call"
        );
    }
}

impl Drop for CallLog {
    fn drop(&mut self) {
        if let Some(stage) = self.stage.get() {
            self.span.in_scope(|| self.log_dropped(stage));
        }
    }
}

/// Returns a call's `error` as the default log may show it. The upstream's text may quote a request
/// or a token, so this replaces it, and logs it at debug level.
pub(super) fn without_upstream_text(error: &BatchError<Status>) -> BatchError<Status> {
    let status = match error {
        BatchError::Upstream(status) if has_upstream_text(status) => status,
        own => return own.clone(),
    };
    let code = status.code();
    tracing::debug!(?code, text = status.message(), "the upstream failed a call");
    let text = "the upstream's text is shown only by --log-level debug";
    BatchError::Upstream(Status::new(code, text))
}
