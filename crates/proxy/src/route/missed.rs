//! Warns when a gateway forwards batches from its sidecars that a different policy would let it
//! merge. The dispatcher counts such batches here.

use std::sync::atomic::{AtomicU64, Ordering};

/// The number of forwarded batches at which the warning is logged. A few may be an operator's
/// manual calls.
const MANY: u64 = 100;

/// Why a batch is forwarded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Missed {
    /// The policy names the batch method only under another rule's `call`, and has no rule for it.
    Unlisted,
    /// The batch carries a write id, under which its sidecar may retry it.
    WriteId,
}

/// Counts the forwarded batches of one method, and warns once for each loaded policy.
#[derive(Debug, Default)]
pub(crate) struct MissedBatches(AtomicU64);

impl MissedBatches {
    pub(crate) fn count(&self, path: &str, why: Missed) {
        // Load first, so that after the warning no call writes to this counter, which all threads
        // share.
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
