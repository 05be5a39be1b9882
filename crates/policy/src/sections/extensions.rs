//! Settings of a whole policy that have no field in [`Policy`]. All of its fields are public, so
//! another one would break programs that construct it or match on it.

use std::{path::PathBuf, sync::Arc, time::Duration};

use ferry_base::transport::EgressProxy;
use ferry_layers::limit::Algorithm;

use super::{
    Defaults, Health, Layout, Limited, MetadataRules, Policy, Pooling, Upstream,
    reflection::Reflection, upstream::UPSTREAM,
};
use crate::yaml::units;

/// They travel in the policy's `idempotent` and `metadata`, whose fields are private. A program may
/// replace either, so each has a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extensions {
    /// Those of its `version`.
    pub defaults: Defaults,
    /// A lost connection is UNAVAILABLE also for methods that ferry must not repeat.
    pub reports_lost: bool,
    /// The rest of `upstream.connections`.
    pub pooling: Pooling,
    /// `guards.max_connection_age`.
    pub max_connection_age: Option<Duration>,
    /// The file has `upstream.batch_timeout`.
    pub(super) has_batch_timeout: bool,
    /// The file has no `health`.
    pub(crate) lacks_health: bool,
    /// `metadata.drop_from_replies`.
    pub dropped: Vec<String>,
    /// `upstream.wait_for_ready`.
    pub wait_for_ready: bool,
    /// `upstream.retry_idempotent`.
    pub retry_idempotent: bool,
    /// `upstream.group_commit`.
    pub group_commit: bool,
    /// The paths of the methods that have `queue.max_wait` in the file.
    pub with_max_wait: Vec<String>,
    /// `upstream.http1`.
    pub http1: bool,
    /// `upstream.proxy`, unless that is `environment` and the environment names none.
    pub proxy: Option<EgressProxy>,
    /// The paths of `upstream.broadcast`.
    pub broadcast: Vec<String>,
    /// `upstream.validate`.
    pub validate: Option<Layout>,
    /// `shed.message`.
    pub shed_message: Option<String>,
    /// The files and folders under `descriptors`.
    pub descriptors: Vec<PathBuf>,
    /// `descriptors: reflection`.
    pub reflection: Reflection,
    /// The paths of the methods that have `audit`, each with the type of its reply.
    pub audited: Vec<(String, prost_reflect::MessageDescriptor)>,
    /// Methods merge from their first call, and go on whatever their replies show.
    pub always_merges: bool,
    /// `limited`.
    pub limited: Vec<Limited>,
    /// The paths of the batched methods that have a `priority`, with it.
    pub(crate) priorities: Vec<(String, u8)>,
    /// The paths of the methods that have `cheap_entries: true`.
    pub cheap_entries: Vec<String>,
}

impl MetadataRules {
    #[doc(hidden)]
    pub const fn extensions(&self) -> &Extensions {
        &self.extensions
    }
}

impl Policy {
    #[doc(hidden)]
    pub fn extensions(&self) -> &Extensions {
        match &self.idempotent.extensions {
            Some((text, own)) if Arc::ptr_eq(text, &self.text) => own,
            _ => &self.metadata.extensions,
        }
    }

    /// Notes the `text` that it was made of, by which it tells its own extensions from others'.
    pub(crate) fn made_of(mut self, text: &str) -> Self {
        self.text = text.into();
        let own = Arc::new(self.metadata.extensions.clone());
        self.idempotent.extensions = Some((Arc::clone(&self.text), own));
        self
    }

    /// The same policy without the tests and breakers that keep calls from merging.
    #[doc(hidden)]
    pub fn always_merging(mut self) -> Self {
        self.metadata.extensions = Extensions {
            always_merges: true,
            ..self.extensions().clone()
        };
        self.idempotent.extensions = None;
        self
    }

    /// The priority of the batches of the method with this `path`.
    #[doc(hidden)]
    pub fn priority(&self, path: &str) -> u8 {
        let mut all = self.extensions().priorities.iter();
        all.find(|(known, _)| known == path).map_or(0, |it| it.1)
    }

    /// Whether `cheap_entries` is in effect for the method with this `path`.
    #[doc(hidden)]
    pub fn has_cheap_entries(&self, path: &str) -> bool {
        let mut declared = self.extensions().cheap_entries.iter();
        self.limit.algorithm == Algorithm::Little && declared.any(|known| known == path)
    }

    /// Whether ferry answers health checks from what its several endpoints say.
    #[doc(hidden)]
    pub fn sums_up_health(&self) -> bool {
        let has_several =
            matches!(&self.upstream, Upstream::Remote { endpoints, .. } if endpoints.len() > 1);
        has_several && self.health == Health::Forward && self.extensions().lacks_health
    }

    /// Whether the calls of the method with this `path` wait as long as their callers do.
    #[doc(hidden)]
    pub fn is_patient(&self, path: &str) -> bool {
        let extensions = self.extensions();
        extensions.defaults.waits_for_caller && extensions.with_max_wait.iter().all(|it| it != path)
    }

    /// Whether calls without a deadline get none.
    #[doc(hidden)]
    pub fn invents_no_deadline(&self) -> bool {
        self.extensions().defaults.invents_no_deadline && self.keeps_deadlines()
    }

    /// Whether `batch_timeout` gives way to callers' deadlines, as its default does.
    #[doc(hidden)]
    pub fn keeps_deadlines(&self) -> bool {
        let default = UPSTREAM.key("batch_timeout").default_by(units::duration);
        self.batch_timeout == default && !self.extensions().has_batch_timeout
    }
}
