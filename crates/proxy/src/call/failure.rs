//! A failure: its status, and what caused it.
//!
//! The released services have `Status` as their error, so the cause travels as the status's source.
//! It states what happened. `pipeline/recover.rs` decides what follows from that.

use std::{error::Error as _, sync::Arc};

use ferry_layers::batch::BatchError;
use tonic::{Code, Status, metadata::MetadataValue};

use super::{
    codes::{Topic, is_too_large},
    gateway::{GatewayError, GatewayFailure},
    tee::Tee,
};
use crate::call::ReplyMetadata;

/// What is behind a status. One without a cause describes what ferry saw of the upstream, and
/// does not say what was done there.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Cause {
    /// The upstream ended the call with it.
    #[error("the upstream's own status")]
    Upstream {
        /// Its number, which tonic turns into UNKNOWN if it is the service's own.
        code: i32,
        /// The headers and trailers that it came with, if it came over the wire.
        sent: Option<ReplyMetadata>,
        form: Asked,
    },
    /// A proxy between ferry and the service answered with HTTP 413, 502 or 504.
    #[error("a gateway's HTTP error")]
    Gateway(GatewayFailure),
    /// UNIMPLEMENTED from a method that has not succeeded on this connection. The batch had no effect:
    /// a probe got the same, it was a read, or the policy says so.
    #[error("the server lacks the batch method")]
    NoBatchMethod,
    /// The server lacks the caller's own method, which returned this UNIMPLEMENTED status.
    #[error("the server lacks the caller's own method")]
    NoOwnMethod(Status),
    /// An OK reply reports it for one entry, with this number.
    #[error("the status of one entry")]
    Entry(i32),
    /// An OK reply to a shared read reports this code for one entry, but it may be another entry's.
    #[error("the status of one entry, which no single call has confirmed")]
    Unconfirmed(i32),
    /// An OK reply reports that some entries made the whole batch fail.
    #[error("the reply rejects the batch")]
    RejectedInReply,
    /// The method, of which no descriptor is known, answers with a stream.
    #[error("the reply is a stream")]
    Streams,
    /// The reply of an equal read is slow or large. Callers take it from here, or else are forwarded.
    #[error("the reply is passed on as it comes")]
    PassedOn(Tee),
    /// The reply exceeds ferry's bound.
    #[error("the reply is too large")]
    ReplyTooLarge,
    /// The call is a read, or had no effect, and the reply does not answer it.
    #[error("the reply does not answer the call")]
    NoPart,
    /// The reply fits no rule, or the call's part may be another's.
    #[error("the reply could not be matched")]
    Unmatched { is_in_doubt: bool },
    /// No answer came within the policy's `attempt_timeout`.
    #[error("the attempt timed out")]
    AttemptTimedOut,
    /// There was no connection, so nothing was sent.
    #[error("there was no connection")]
    Unreachable,
    /// The connection was lost after the call was sent, and after these headers of its reply, if any.
    #[error("the connection was lost")]
    Lost(Option<ReplyMetadata>),
    /// A proxy between ferry and the service lost its connection after the call was sent, and
    /// answered with this metadata.
    #[error("a proxy lost the call")]
    LostBeyond(Option<ReplyMetadata>),
}

/// How the upstream was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    /// For several calls at once.
    Shared,
    /// For one call, converted to a batch of one.
    Converted,
    /// By a caller's own call.
    Unchanged,
}

impl Cause {
    /// `status`, with this cause.
    pub(crate) fn of(self, mut status: Status) -> Status {
        status.set_source(Arc::new(self));
        status
    }
}

/// A status together with its cause.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure<'a> {
    pub(crate) status: &'a Status,
    pub(crate) cause: Option<&'a Cause>,
}

impl<'a> Failure<'a> {
    pub(crate) fn of(status: &'a Status) -> Self {
        let cause = status.source().and_then(|source| source.downcast_ref());
        Self { status, cause }
    }

    /// The failure of one caller, if its `error` has a status.
    pub(crate) fn of_part(error: &'a BatchError<Status>) -> Option<Self> {
        match error {
            BatchError::Upstream(status) | BatchError::Own(status) => Some(Self::of(status)),
            _ => None,
        }
    }

    pub(crate) fn topic(self) -> Topic {
        Topic::of(self.status.code())
    }

    /// How the upstream was asked, if the status is its own. A gateway's refusal of the request's size counts as such.
    pub(crate) const fn asked(self) -> Option<Asked> {
        match self.cause {
            Some(Cause::Upstream { form, .. }) => Some(*form),
            Some(Cause::Gateway(GatewayFailure {
                error: GatewayError::TooLarge,
                form,
                ..
            })) => Some(*form),
            _ => None,
        }
    }

    /// The HTTP error with which a gateway answered.
    pub(crate) const fn gateway_error(self) -> Option<GatewayError> {
        match self.cause {
            Some(Cause::Gateway(gateway)) => Some(gateway.error),
            _ => None,
        }
    }

    /// Whether the upstream refused a single call as a quota on requests would.
    pub(crate) fn suggests_quota(self) -> bool {
        self.status.code() == Code::ResourceExhausted
            && matches!(self.asked(), Some(Asked::Unchanged | Asked::Converted))
            && !is_too_large(self.status)
    }

    /// Whether it stands in an OK reply in the place of a caller's part.
    pub(crate) const fn lacks_part(self) -> bool {
        matches!(
            self.cause,
            Some(Cause::NoPart | Cause::Unmatched { .. } | Cause::Unconfirmed(_))
        )
    }
}

/// The cause of `status`, if it has one.
pub(crate) fn cause(status: &Status) -> Option<&Cause> {
    Failure::of(status).cause
}

/// The trailer by which one ferry tells another that a call may have taken effect although its status
/// is UNAVAILABLE.
pub(crate) const OUTCOME_UNKNOWN: &str = "ferry-outcome-unknown";

/// `status`, unless its call was lost: a direct caller would then get UNAVAILABLE. It also
/// gets the headers that had come, after which its retry policy repeats nothing (gRFC A6).
pub(crate) fn as_direct(status: Status) -> Status {
    let Some(Cause::Lost(sent) | Cause::LostBeyond(sent)) = cause(&status) else {
        return status;
    };
    let mut lost = Status::unavailable(status.message());
    let marked = MetadataValue::from_static("1");
    lost.metadata_mut().insert(OUTCOME_UNKNOWN, marked);
    let Some(mut sent) = sent.clone() else {
        return lost;
    };
    if sent.trailers.is_empty() {
        _ = lost.add_header(&mut sent.trailers);
    }
    sent.trailers.insert(OUTCOME_UNKNOWN, 1.into());
    let cause = Cause::Upstream {
        code: lost.code() as i32,
        sent: Some(sent),
        form: Asked::Shared,
    };
    cause.of(lost)
}

/// Marks `status` as given by the upstream.
pub fn from_upstream(status: Status) -> Status {
    let cause = Cause::Upstream {
        code: status.code() as i32,
        sent: None,
        form: Asked::Shared,
    };
    cause.of(status)
}

/// Whether the upstream gave `status`.
pub(crate) fn is_from_upstream(status: &Status) -> bool {
    Failure::of(status).asked().is_some()
}

/// Whether `status` says only that the upstream cannot serve now, or that the call was lost.
#[doc(hidden)]
pub fn is_transient(status: &Status) -> bool {
    let failure = Failure::of(status);
    (failure.topic().is_transient() || failure.gateway_error().is_some()) && !is_too_large(status)
        || matches!(failure.cause, Some(Cause::Lost(_) | Cause::LostBeyond(_)))
}
