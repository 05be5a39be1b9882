//! Decides whether a call is batched, sent outside a batch, or refused. PURE.
//!
//! The dispatcher calls [`decide`] for each call. ARCHITECTURE.md shows the rules as a table, under
//! "The decision".

use ferry_policy::{Fallback, Merge, RouteSpec};

/// The result of inspecting a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The message was not scanned, as when the call's method does not merge.
    Unscanned,
    /// The call fails a check that refuses such calls.
    Invalid,
    NotGrpc,
    Unreadable,
    Oversized,
    /// The call cannot share a batch, but the upstream may be able to serve it.
    Apart(Reason),
    /// The call can share a batch.
    Mergeable,
}

/// Why a call is sent unbatched although its method merges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The message is not protobuf.
    Encoding,
    /// ferry does not know the message's compression, or too many other messages wait to be
    /// decompressed.
    Compressed,
    Unreadable,
    TooLarge,
    /// The scanner or the route's check keeps the message out of batches, for the reason with this
    /// label.
    Message(&'static str),
    /// The call has metadata that no batch can carry.
    Metadata,
    /// The call would find no other call to merge with.
    Unmerged,
    /// An operator has switched the bypass on.
    Bypass,
}

impl Reason {
    /// Returns the reason's label in metrics and explanations.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Encoding => "encoding",
            Self::Compressed => "compressed",
            Self::Unreadable => "unreadable",
            Self::TooLarge => "too_large",
            Self::Message(label) => label,
            Self::Metadata => "metadata",
            Self::Unmerged => "unmerged",
            Self::Bypass => "bypass",
        }
    }
}

/// The state of the method's windows when a call arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Windows {
    /// Mergeable calls join the windows as usual.
    InUse,
    /// The method's calls find no others to merge with, so they may skip the windows. Not used
    /// while calls wait through an outage.
    Idle,
    /// An operator has switched the bypass on for the method.
    Bypassed,
}

/// How a call is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Batch,
    /// Send the call outside a batch. The reason is set if its method merges.
    Single(Option<Reason>),
    Refuse,
}

/// Returns how to handle a call of `route`. In observe mode, the result is what ferry would do if
/// the rule were enforced.
pub(crate) fn decide(route: &RouteSpec, finding: Finding, windows: Windows) -> Decision {
    let unless = |fallback, reason| match fallback {
        Fallback::Forward => Decision::Single(Some(reason)),
        Fallback::Refuse => Decision::Refuse,
    };
    match finding {
        Finding::Invalid => Decision::Refuse,
        Finding::Unscanned => Decision::Single(None),
        _ if route.merge == Merge::No => Decision::Single(None),
        Finding::NotGrpc => unless(route.unreadable, Reason::Encoding),
        Finding::Unreadable => unless(route.unreadable, Reason::Unreadable),
        Finding::Oversized => unless(route.oversized, Reason::TooLarge),
        Finding::Apart(reason) => Decision::Single(Some(reason)),
        Finding::Mergeable if windows == Windows::Bypassed => {
            Decision::Single(Some(Reason::Bypass))
        }
        Finding::Mergeable if route.may_skip_window && windows == Windows::Idle => {
            Decision::Single(Some(Reason::Unmerged))
        }
        Finding::Mergeable => Decision::Batch,
    }
}
