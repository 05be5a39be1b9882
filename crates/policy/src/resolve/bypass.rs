//! Which rules stay enforced while an operator bypasses ferry. PURE.

use std::fmt;

use super::{MethodState, Resolved};
use crate::sections::{Mode, Upstream};

/// Why a rule stays enforced. Its callers could fail or get other results without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaysEnforced {
    /// The upstream is the embedded store.
    Embedded,
    /// It has `lift.from`.
    ConvertsLegacyCalls,
    /// It has a `barrier`, or is named in one.
    Barrier,
    /// It has `call` with `lone_call: batched`.
    LoneCallBatched,
    /// The upstream has refused the callers' own method. Only a running proxy knows that.
    LacksSingleMethod,
}

impl fmt::Display for StaysEnforced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Embedded => "the store is embedded",
            Self::ConvertsLegacyCalls => "it converts legacy calls",
            Self::Barrier => "a barrier orders its calls",
            Self::LoneCallBatched => "it has lone_call: batched",
            Self::LacksSingleMethod => "the upstream lacks its single method",
        })
    }
}

impl Resolved<'_> {
    /// Why the policy keeps `method` enforced during a bypass, if it does.
    pub fn stays_enforced(&self, method: &MethodState) -> Option<StaysEnforced> {
        let plan = &method.plan;
        if method.mode != Mode::Enforce {
            None
        } else if matches!(self.policy.upstream, Upstream::Embedded { .. }) {
            Some(StaysEnforced::Embedded)
        } else if plan
            .lift()
            .is_some_and(|lift| lift.from != plan.request_name())
        {
            Some(StaysEnforced::ConvertsLegacyCalls)
        } else if method.route.is_ordered {
            Some(StaysEnforced::Barrier)
        } else if method.target != method.path && plan.rules().lone_path.is_none() {
            Some(StaysEnforced::LoneCallBatched)
        } else {
            None
        }
    }
}
