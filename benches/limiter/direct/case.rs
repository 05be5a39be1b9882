//! The format of the cases in a `--direct` file, such as cases.yaml.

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
    /// The upstream starts working only this long after the start of the run.
    pub(super) cold_ms: f64,
    /// A quota, beyond which batches get RESOURCE_EXHAUSTED.
    pub(super) entries_per_s: Option<f64>,
}

/// One kind of call: its arrivals, its costs and its deadline.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Load {
    /// Calls share batches if their methods and partitions are equal.
    pub(super) method: u8,
    pub(super) partition: u32,
    /// Each call adds a random offset from 0 to this number to `partition`.
    pub(super) partitions: u32,
    /// Whether the method has no batch form, so that each call is sent unbatched.
    pub(super) limited: bool,
    /// The upstream's worker pool that serves these calls. Each pool has its own workers.
    pub(super) pool: u8,
    /// The number of callers in a closed loop. The other kinds of arrival are a Poisson process
    /// (`rate` per second) and bursts (`burst` calls at intervals of `every_s`).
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
    /// Whether the upstream answers every call with RESOURCE_EXHAUSTED.
    pub(super) refused: bool,
    pub(super) expect: Expect,
}

/// A load's own bounds, which override those derived from the direct calls.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Expect {
    pub(super) goodput_x: Option<f64>,
    pub(super) failed: Option<f64>,
    pub(super) p50_ms: Option<f64>,
    pub(super) p99_ms: Option<f64>,
}
