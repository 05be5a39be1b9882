//! Settings of a whole policy that have no field in [`Policy`]. All of its fields are public, so
//! another one would break programs that construct it or match on it.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use ferry_base::transport::EgressProxy;
use ferry_layers::batch::{KindSettings, Timeout};
use prost_reflect::MessageDescriptor;

use super::{
    Compression, Defaults, Layout, Limited, Policy, Pooling, Standing, reflection::Reflection,
    upstream::UPSTREAM,
};
use crate::yaml::units;

/// They travel in the policy's `idempotent` and `metadata`, whose fields are private. A program may
/// replace either, so each has a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extensions {
    /// The defaults of the policy's `version`.
    pub(crate) defaults: Defaults,
    pub(crate) upstream: UpstreamSpec,
    /// By the path of each method under `methods`.
    pub(crate) methods: BTreeMap<String, MethodKeys>,
    /// By the same paths.
    pub(crate) standings: BTreeMap<String, Standing>,
    pub(crate) limited: Vec<Limited>,
    /// The paths of the `limited` entries that have `while_enforced`.
    pub(crate) limited_while_enforced: Vec<String>,
    /// The paths of such entries whose methods have no rule, so that they never apply.
    pub(crate) limited_in_vain: Vec<String>,
    /// The paths of the other entries whose rules are not enforced in the file.
    pub(crate) limited_beyond_mode: Vec<String>,
    /// `guards.max_connection_age`.
    pub(crate) max_connection_age: Option<Duration>,
    /// `guards.keep_alive`.
    pub(crate) client_keep_alive: Option<Duration>,
    /// The file has `upstream.batch_timeout`.
    pub(super) has_batch_timeout: bool,
    /// The file has no `health`.
    pub(crate) lacks_health: bool,
    /// `shed.message`.
    pub(crate) shed_message: Option<String>,
    /// The files and folders under `descriptors`.
    pub(crate) descriptors: Vec<PathBuf>,
    pub(crate) reflection: Reflection,
}

/// The settings of a method that have no field in [`Method`](super::Method) or its plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MethodKeys {
    pub(crate) kind: KindSettings,
    /// The type of its reply, if it has `audit`.
    pub(crate) audited: Option<MessageDescriptor>,
}

/// The settings of the upstream that have no field in [`Policy`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpstreamSpec {
    /// A lost connection is UNAVAILABLE also for methods that ferry must not repeat.
    pub reports_lost: bool,
    /// The rest of `upstream.connections`.
    pub pooling: Pooling,
    /// `metadata.drop_from_replies`.
    pub dropped: Vec<String>,
    /// `upstream.wait_for_ready`.
    pub wait_for_ready: bool,
    /// `upstream.retry_idempotent`.
    pub retry_idempotent: bool,
    /// `upstream.group_commit`.
    pub group_commit: bool,
    /// `upstream.limit.proxies`.
    pub proxies: Option<std::num::NonZeroU32>,
    /// `upstream.health_checks` is false.
    pub skips_health_checks: bool,
    /// `upstream.compression`.
    pub compression: Compression,
    /// `upstream.http1`.
    pub http1: bool,
    /// `upstream.proxy`, unless that is `environment` and the environment names none.
    pub proxy: Option<EgressProxy>,
    /// The paths of `upstream.broadcast`.
    pub broadcast: Vec<String>,
    /// `upstream.validate`.
    pub validate: Option<Layout>,
    /// Methods merge from their first call, and go on whatever their replies show.
    pub always_merges: bool,
}

impl Extensions {
    /// What this value of [`Policy::batch_timeout`] means. A program may have set that field.
    pub(crate) fn timeout(&self, value: Duration) -> Timeout {
        let default = UPSTREAM.key("batch_timeout").default_by(units::duration);
        if self.has_batch_timeout || value != default {
            Timeout::Always(value)
        } else if self.defaults.invents_no_deadline {
            Timeout::Never
        } else {
            Timeout::WithoutDeadline(value)
        }
    }
}

impl Policy {
    pub(crate) fn extensions(&self) -> &Extensions {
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

    /// Disables the tests and breakers that keep calls from merging.
    #[doc(hidden)]
    pub fn always_merging(mut self) -> Self {
        self.metadata.extensions = self.extensions().clone();
        self.metadata.extensions.upstream.always_merges = true;
        self.idempotent.extensions = None;
        self
    }

    /// Changes the policy so that no call is merged or queued, and no admin address is opened.
    #[doc(hidden)]
    pub fn only_forwarding(mut self) -> Self {
        self.metadata.extensions = self.extensions().clone();
        self.metadata.extensions.limited.clear();
        self.metadata.extensions.reflection = Reflection::default();
        self.idempotent.extensions = None;
        self.admin = None;
        for method in &mut self.methods {
            method.mode = super::Mode::Off;
        }
        self
    }

    /// `descriptors: reflection`.
    #[doc(hidden)]
    pub fn reflection(&self) -> &Reflection {
        &self.extensions().reflection
    }

    /// The files and folders under `descriptors`.
    #[doc(hidden)]
    pub fn descriptor_files(&self) -> &[PathBuf] {
        &self.extensions().descriptors
    }
}
