//! Warns when a gateway forwards the batches of its sidecars, which another policy would merge.

use std::sync::atomic::{AtomicU64, Ordering};

/// The warning comes with this call: a few may be an operator's own.
const MANY: u64 = 100;

/// Why a batch is forwarded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Missed {
    /// The policy has its method only as another's `call`.
    Unlisted,
    /// Its sidecar may retry it under a write id.
    WriteId,
}

/// Counts such batches of one method, and warns once for each policy.
#[derive(Debug, Default)]
pub(crate) struct MissedBatches(AtomicU64);

impl MissedBatches {
    pub(crate) fn count(&self, path: &str, why: Missed) {
        // After the warning, calls no longer write to the counter that all threads share.
        if self.0.load(Ordering::Relaxed) >= MANY
            || self.0.fetch_add(1, Ordering::Relaxed) + 1 != MANY
        {
            return;
        }
        let method = path.trim_start_matches('/');
        match why {
            Missed::Unlisted => tracing::warn!(
                "{method}: {MANY} calls of this batch method were forwarded without merging. If they \
                 are batches from sidecars, this gateway could merge them: write its policy with \
                 `ferry init --gateway POLICY`"
            ),
            Missed::WriteId => tracing::warn!(
                "{method}: {MANY} batches from sidecars were forwarded without merging, because they \
                 carry write ids. Leave retries to this gateway: write the sidecars' policy with \
                 `ferry init --sidecar POLICY --upstream GATEWAY`"
            ),
        }
    }
}
