//! A case as its file describes it.

use std::collections::BTreeMap;

use serde::Deserialize;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Case {
    #[serde(default)]
    pub(super) upstream: Upstream,
    pub(super) loads: BTreeMap<String, Load>,
    pub(super) ferries: Option<std::num::NonZeroUsize>,
    /// The methods whose entries are declared cheap.
    #[serde(default)]
    pub(super) cheap: Vec<u8>,
    pub(super) seconds: Option<f64>,
    pub(super) warmup_s: Option<f64>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Upstream {
    pub(super) workers: Option<std::num::NonZeroUsize>,
    pub(super) net_ms: f64,
    /// It begins to work only after this time.
    pub(super) cold_ms: f64,
    /// A quota, beyond which batches get RESOURCE_EXHAUSTED.
    pub(super) entries_per_s: Option<f64>,
}

/// The calls of one kind.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Load {
    /// Calls share batches if their methods and partitions are equal.
    pub(super) method: u8,
    pub(super) partition: u32,
    /// Each call draws one of so many further partitions.
    pub(super) partitions: u32,
    /// Its method has no batch form.
    pub(super) limited: bool,
    /// Each pool has workers of its own.
    pub(super) pool: u8,
    /// Arrivals: a closed loop, a Poisson process, or bursts.
    pub(super) callers: u32,
    pub(super) rate: f64,
    pub(super) burst: u32,
    pub(super) every_s: f64,
    pub(super) from_s: f64,
    pub(super) until_s: Option<f64>,
    pub(super) fixed_ms: f64,
    pub(super) entry_ms: f64,
    pub(super) jitter: Option<f64>,
    pub(super) deadline_s: Option<f64>,
    /// All of its calls get RESOURCE_EXHAUSTED.
    pub(super) refused: bool,
    pub(super) expect: Expect,
}

/// Bounds that replace those which follow from the direct calls.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Expect {
    pub(super) goodput_x: Option<f64>,
    pub(super) failed: Option<f64>,
    pub(super) p50_ms: Option<f64>,
    pub(super) p99_ms: Option<f64>,
}
