//! Where a status comes from. It travels as the status's source, and decides whether a batch is
//! sent again and how the status reaches a caller.

use std::{error::Error as _, sync::Arc};

use tonic::Status;

use crate::telemetry::ReplyMetadata;

/// What is behind a status. One without an origin describes what ferry saw of the upstream, and
/// does not say what was done there.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Origin {
    /// The upstream ended the call with it.
    #[error("the upstream's own status")]
    Upstream {
        /// Its number, which tonic turns into UNKNOWN if it is the service's own.
        code: i32,
        /// The headers and trailers that it came with, if it came over the wire.
        sent: Option<ReplyMetadata>,
        /// Whether it answers several calls.
        is_shared: bool,
    },
    /// An OK reply reports it for one entry, with this number.
    #[error("the status of one entry")]
    Entry(i32),
    /// There was no connection, so nothing was sent.
    #[error("there was no connection")]
    Unreachable,
    /// Smaller batches may succeed, and this one had no effect.
    #[error("the batch is to be bisected")]
    Rejected,
    /// The reply fits no rule.
    #[error("the reply could not be matched")]
    Unmatched,
    /// The call has had no effect, and is to be forwarded as it came.
    #[error("the call is to be sent alone")]
    SendAlone,
    /// The same for a read whose part may be another's.
    #[error("the reply is in doubt")]
    InDoubt,
}

impl Origin {
    /// `status`, with this origin.
    pub(crate) fn of(self, mut status: Status) -> Status {
        status.set_source(Arc::new(self));
        status
    }
}

/// The origin of `status`, if it has one.
pub(crate) fn origin(status: &Status) -> Option<&Origin> {
    status.source()?.downcast_ref()
}

/// Marks `status` as given by the upstream.
pub fn from_upstream(status: Status) -> Status {
    let origin = Origin::Upstream {
        code: status.code() as i32,
        sent: None,
        is_shared: true,
    };
    origin.of(status)
}

/// Whether the upstream gave `status`.
pub(crate) fn is_from_upstream(status: &Status) -> bool {
    matches!(origin(status), Some(Origin::Upstream { .. }))
}
