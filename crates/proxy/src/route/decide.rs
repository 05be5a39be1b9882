//! Decides what becomes of a call. ARCHITECTURE.md has this as a table. PURE.

use ferry_policy::{Fallback, Merge, RouteSpec};

/// What a call turns out to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// Its method does not merge, so its message was not scanned.
    Unscanned,
    /// It fails a check that refuses.
    Invalid,
    NotGrpc,
    Unreadable,
    Oversized,
    /// It can be read by the upstream, and cannot share a batch.
    Apart(Reason),
    /// It could share a batch.
    Mergeable,
}

/// Why a call of a method that merges is sent singly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Its message is not protobuf.
    Encoding,
    /// ferry does not know its compression, or too many others wait to be decompressed.
    Compressed,
    Unreadable,
    TooLarge,
    /// The scanner's own reason, by its label.
    Message(&'static str),
    /// It has metadata that no batch can carry.
    Metadata,
    /// It would find no company in a window.
    Unmerged,
    /// An operator has switched the bypass on.
    Bypass,
}

impl Reason {
    /// Its name in metrics and explanations.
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

/// What the windows are like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Windows {
    /// Calls find company there.
    InUse,
    /// The method's calls find no others to merge with, and the upstream can be reached.
    Idle,
    /// An operator has taken them out of the method's way.
    Bypassed,
}

/// What becomes of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Batch,
    /// With the reason, if its method merges.
    Single(Option<Reason>),
    Refuse,
}

/// In observe mode, this is what would have become of the call.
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
