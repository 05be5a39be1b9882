//! Settings of a whole policy that have no field in [`Policy`]. All of its fields are public, so
//! another one would break programs that construct it or match on it.

use super::{Layout, MetadataRules, Policy, upstream::BATCH_TIMEOUT};
use crate::upstream::{BatchTimeout, DroppedKeys};

/// They travel in the policy's `metadata`, whose fields are private.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extensions {
    /// The file has `upstream.batch_timeout`.
    pub(super) has_batch_timeout: bool,
    /// `metadata.drop_from_replies`.
    pub(crate) dropped: DroppedKeys,
    /// `upstream.wait_for_ready`.
    pub(crate) wait_for_ready: bool,
    /// The paths of the methods that have `queue.max_wait` in the file.
    pub(crate) with_max_wait: Vec<String>,
    /// `upstream.http1`.
    pub(crate) http1: bool,
    /// The paths of `upstream.broadcast`.
    pub(crate) broadcast: Vec<String>,
    /// `upstream.validate`.
    pub(crate) validate: Option<Layout>,
    /// `shed.message`.
    pub(crate) shed_message: Option<String>,
}

impl MetadataRules {
    pub(crate) const fn extensions(&self) -> &Extensions {
        &self.extensions
    }
}

impl Policy {
    pub(crate) const fn extensions(&self) -> &Extensions {
        &self.metadata.extensions
    }

    /// How long its batches may take. The default gives way to callers' deadlines.
    pub(crate) fn timeout(&self) -> BatchTimeout {
        let is_default = self.batch_timeout == BATCH_TIMEOUT;
        BatchTimeout {
            after: self.batch_timeout,
            keeps_deadlines: is_default && !self.extensions().has_batch_timeout,
        }
    }
}
