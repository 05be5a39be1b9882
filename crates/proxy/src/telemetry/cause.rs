//! The causes of a method's failing calls, and the advice for each. PURE.
//!
//! The log, `/plan` and the live page all print these texts.

use std::{fmt, time::Duration};

use ferry_layers::internal::Bottleneck;
use ferry_wire::frame::STATUS_NAMES;
use tonic::Code;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IncidentCause {
    /// Requests have been in flight for this long without any answer.
    Silence(Duration),
    /// Bisection of batches that failed with `code` makes up `percent` % of the requests.
    Bisection { percent: u32, code: Code },
    /// The upstream refuses batches of `entries` with RESOURCE_EXHAUSTED, and none of that size has ever
    /// succeeded. They may exceed the burst of a rate limit.
    Burst { entries: u32 },
    /// The concurrency limit holds calls back.
    Limit {
        bottleneck: Bottleneck,
        /// Whether `upstream.limit.proxies: 1` could help.
        may_declare_alone: bool,
    },
}

/// How fundamental a cause is, from shallow to deep. A deeper cause explains the shallower ones, so
/// it is reported in their place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Depth {
    /// Tuning the limit or the window may help.
    Limit,
    /// No request has succeeded lately.
    Stall,
    /// The upstream does not answer, or bisection takes up its requests.
    Requests,
}

impl IncidentCause {
    pub(super) const fn depth(self) -> Depth {
        match self {
            Self::Silence(_) | Self::Bisection { .. } => Depth::Requests,
            Self::Limit {
                bottleneck: Bottleneck::Stall,
                ..
            } => Depth::Stall,
            Self::Limit { .. } | Self::Burst { .. } => Depth::Limit,
        }
    }

    pub(super) const fn advice(self) -> &'static str {
        match self {
            Self::Silence(_) => {
                "Check whether it is hung, unreachable or slower than the deadlines"
            }
            Self::Bisection { .. } => {
                "Stop those calls at their clients, or have the batch method report a status for each entry"
            }
            Self::Burst { .. } => {
                "Check its load and its quotas. If a batch exceeds the burst of a rate limit, lower \
                 window.max_entries or window.max_bytes to fit it"
            }
            Self::Limit {
                bottleneck,
                may_declare_alone,
            } => limit_advice(bottleneck, may_declare_alone),
        }
    }
}

const fn limit_advice(bottleneck: Bottleneck, may_declare_alone: bool) -> &'static str {
    match bottleneck {
        Bottleneck::Refusals => "Check its load and its quotas",
        Bottleneck::Stall => {
            "Check whether the upstream is down, hung or slower than the deadlines"
        }
        Bottleneck::Fixed => {
            "Raise upstream.limit.min and max together, but only if the server has idle workers: at a \
             serial server, that removes the protection"
        }
        Bottleneck::Max => "Raise upstream.limit.max only if the server has idle workers",
        Bottleneck::Estimate if may_declare_alone => {
            "If the server has idle workers, the limit is too low: set upstream.limit.proxies to 1 if no \
             other proxy or heavy client calls it, or else raise upstream.limit.min, which at a serial \
             server removes all protection. Without idle workers, the server is overloaded"
        }
        Bottleneck::Estimate => {
            "If the server has idle workers, the limit is too low: raise upstream.limit.min. \
             Otherwise the server is overloaded. At a serial server, that setting removes all protection"
        }
    }
}

impl fmt::Display for IncidentCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Silence(time) => write!(
                f,
                "the upstream has answered nothing for {} s",
                time.as_secs()
            ),
            Self::Bisection { percent, code } => write!(
                f,
                "bisection takes {percent} % of the requests, because some calls fail their batches with {}",
                STATUS_NAMES[code as usize]
            ),
            Self::Burst { entries } => write!(
                f,
                "the upstream refuses requests with RESOURCE_EXHAUSTED, and has never accepted a batch as large \
                 as one of {entries} entries that it refused"
            ),
            Self::Limit { bottleneck, .. } => f.write_str(match bottleneck {
                Bottleneck::Refusals => "the upstream refuses requests with RESOURCE_EXHAUSTED",
                Bottleneck::Stall => "no request has succeeded lately",
                Bottleneck::Fixed => "the policy fixes the limit",
                Bottleneck::Max => "the requests in flight have reached upstream.limit.max",
                Bottleneck::Estimate => "more calls arrive than the adaptive limit admits",
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxies_is_the_first_remedy_where_it_can_help() {
        let text = limit_advice(Bottleneck::Estimate, true);
        assert!(text.find("limit.proxies").unwrap() < text.find("limit.min").unwrap());
        assert!(!limit_advice(Bottleneck::Estimate, false).contains("limit.proxies"));
    }
}
