//! The checked policy: whoever holds one can rely on all of it.
//!
//! This file has the types. Bounds and defaults are next to what
//! they apply to: [`crate::sections::upstream`], [`crate::sections::bounds`], [`crate::sections::metadata`],
//! [`crate::method`].

use std::{net::SocketAddr, num::NonZeroU32, path::PathBuf, sync::Arc, time::Duration};

use ferry_base::{
    command::Kind,
    store_settings::{Pipeline, Runtime},
    transport::{ClientFiles, Endpoint},
};
use ferry_layers::{
    batch::{QueueSettings, WindowSettings},
    limit::LimitSettings,
    wire::Plan,
};
use regex::Regex;

use super::{
    connections::Connections, guard_limits::Guards, idempotent::Idempotent, listen::Listen,
    metadata::MetadataRules, on_error::OnError, secret::Secret, shed::ShedAnswer,
    telemetry::Telemetry,
};
use crate::yaml::FileStamp;

/// The whole policy, with every name resolved and every bound checked.
#[derive(Clone, Debug)]
pub struct Policy {
    /// Where calls arrive; at least one.
    pub listen: Vec<Listen>,
    /// What clients may use of a listener.
    pub guards: Guards,
    /// Where metrics and probes are served, unless that is switched off.
    pub admin: Option<SocketAddr>,
    /// The token that callers from other machines need there to change anything.
    pub admin_token: Option<Secret>,
    /// Where batches go.
    pub upstream: Upstream,
    /// The bounds of how many batches may be in flight at the upstream.
    pub limit: LimitSettings,
    /// A batch ends after this time, unless it has an earlier deadline.
    pub batch_timeout: Duration,
    /// Matches the text of an upstream's error that says who leads. Its first group is the
    /// leader's address.
    pub leader_hint: Option<Regex>,
    /// Forwarded methods that may be called twice.
    pub idempotent: Idempotent,
    /// Who answers `grpc.health.v1`.
    pub health: Health,
    /// What a caller is told if its call is shed.
    pub shed: ShedAnswer,
    /// What metadata means for batching.
    pub metadata: MetadataRules,
    /// What is reported of single calls and batches.
    pub telemetry: Telemetry,
    /// The listed methods, each path once.
    pub methods: Vec<Method>,
    /// The files that the policy was made of, as they looked then; none if it was not read from
    /// a file.
    pub files: Vec<FileStamp>,
    /// The text that it was made of.
    pub text: Arc<str>,
}

/// Where batches go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upstream {
    /// Raft groups in this process.
    Embedded {
        /// The directory of their data, relative to where ferry runs and not to the policy.
        data_dir: PathBuf,
        /// How they propose.
        pipeline: Pipeline,
        /// How many groups there are.
        groups: NonZeroU32,
        /// The threads that their cores run on.
        runtime: Runtime,
        /// When the log of a group has this many bytes, a snapshot is made and the log is
        /// dropped.
        log_max: u64,
    },
    /// A gRPC service elsewhere.
    Remote {
        /// Its addresses; at least one.
        endpoints: Vec<Endpoint>,
        /// The TLS files for endpoints of `https`.
        tls: ClientFiles,
        /// How many connections there may be, and whether they are pinged.
        connections: Connections,
    },
}

impl Upstream {
    /// What to add to its limit and its queue in descriptions, if each group has its own.
    pub(crate) fn each(&self) -> &'static str {
        match self {
            Self::Embedded { groups, .. } if groups.get() > 1 => " per group",
            _ => "",
        }
    }

    /// Whether it is told which host its callers addressed. An upstream that proves its name by
    /// TLS is addressed by that name instead.
    pub(crate) fn is_told_authority(&self) -> bool {
        match self {
            Self::Embedded { .. } => false,
            Self::Remote { endpoints, .. } => endpoints.iter().any(|to| !to.is_secure()),
        }
    }
}

/// Who answers `grpc.health.v1` for the calls that arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// ferry, about itself.
    Own,
    /// The upstream: calls to its health service are forwarded like any other.
    Forward,
}

/// What happens to the calls of a listed method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// They are batched.
    Enforce,
    /// They are forwarded, and the batches that they would have made are counted.
    Observe,
    /// They are forwarded as if the method were not listed.
    Off,
}

impl Mode {
    /// All modes, by their names in a policy.
    pub const ALL: [(&'static str, Self); 3] = [
        ("enforce", Self::Enforce),
        ("observe", Self::Observe),
        ("off", Self::Off),
    ];

    /// The mode with this name.
    #[must_use]
    pub fn of_name(name: &str) -> Option<Self> {
        let named = Self::ALL.iter().find(|(known, _)| *known == name);
        named.map(|(_, mode)| *mode)
    }

    /// Its name in a policy.
    #[must_use]
    pub fn name(self) -> &'static str {
        let named = Self::ALL.iter().find(|(_, mode)| *mode == self);
        named.expect("every mode has a name").0
    }
}

/// One listed method.
#[derive(Clone, Debug)]
pub struct Method {
    /// The path of its calls: `/package.Service/Method`.
    pub path: String,
    /// The path that its batches call: the same, or another method's.
    pub target: String,
    /// What happens to its calls.
    pub mode: Mode,
    /// How its messages are scanned and merged.
    pub plan: Arc<Plan>,
    /// The bounds of its windows.
    pub window: WindowSettings,
    /// The bounds of what waits for them.
    pub queue: QueueSettings,
    /// The most partitions that may wait at once. Beyond that, calls go alone.
    pub max_partitions: usize,
    /// The most bytes that the message of one call may have, decompressed.
    pub max_message_bytes: usize,
    /// The most bytes that the reply to one of its batches may have.
    pub max_reply_bytes: usize,
    /// The paths of the methods that its calls wait for: earlier calls of these on the same
    /// keys.
    pub barrier: Vec<String>,
    /// What happens to its batches that fail.
    pub on_error: OnError,
}

impl Method {
    /// Whether a batch may be sent again after an attempt that may have taken effect.
    pub(crate) fn may_repeat(&self) -> bool {
        self.on_error.retry.as_ref().is_some_and(|retry| {
            let is_refusal = |code: &tonic::Code| *code == tonic::Code::Unavailable;
            retry.attempt_timeout.is_some() || !retry.on.iter().all(is_refusal)
        })
    }

    /// Whether its batches carry an id, by which ferry's own store applies them once.
    #[doc(hidden)]
    pub fn has_write_ids(&self) -> bool {
        let selector = self.target.strip_prefix('/');
        self.may_repeat() && selector.and_then(Kind::of_selector).is_some()
    }
}
