//! Resolves a policy to one route for each method: all that ferry does with its calls. PURE.

use std::{sync::Arc, time::Duration};

use ferry_layers::{batch::Timeout, wire::Plan};

use crate::{
    resolve::Resolved,
    sections::{
        Compression, Extensions, Health, Idempotent, Limited, MetadataRules, Method, Mode, Policy,
        Upstream,
    },
    services::{Check, stepwise_method},
};

const HEALTH: &str = "/grpc.health.v1.Health/";
/// The most bytes that are read of a message whose method is not listed. It is gRPC's default.
const MESSAGE_BYTES: usize = 4 << 20;

/// What is done with the calls of one method.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteSpec {
    /// Whether its calls share batches.
    pub merge: Merge,
    /// A listed method sends its batches to this one, which is not listed itself.
    pub takes_batches: bool,
    /// Where a call outside a batch goes.
    pub target: Target,
    /// What a particular service needs checked.
    pub check: Option<Check>,
    /// The queue in which unary calls outside a batch wait for the limit, if they do.
    pub admit: Option<Limited>,
    /// The most bytes of a message that are read.
    pub max_message_bytes: usize,
    /// For a call that is to be merged and cannot be read.
    pub unreadable: Fallback,
    /// For one whose message is larger.
    pub oversized: Fallback,
    /// Sending a call singly does all that a batch of one would.
    pub may_skip_window: bool,
    /// The queue of the calls of an equal read that skip their window.
    pub distinct: Option<Limited>,
    /// Its calls merge although no descriptor says that they are unary.
    pub may_stream: bool,
    /// Its batches are compressed as their calls were.
    pub keeps_encoding: bool,
    /// A barrier orders its calls, so they pass the windows even while they do not merge.
    pub is_ordered: bool,
    /// An error that names another leader may follow a first write.
    pub is_stepwise: bool,
    /// A lost connection gives UNAVAILABLE, on which clients call again.
    pub idempotent: bool,
    /// A lost connection gives UNAVAILABLE even if the method is not idempotent, marked so that no
    /// ferry repeats the call.
    pub reports_lost: bool,
    /// ferry repeats a forwarded call after UNAVAILABLE.
    pub is_repeated: bool,
    /// Calls wait through an outage.
    pub waits_for_ready: bool,
    /// A written `batch_timeout`, which also ends a call that has skipped its window.
    pub timeout: Option<Duration>,
}

/// Whether the calls of a method share batches. The index counts the methods in that mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Merge {
    /// They do not.
    #[default]
    No,
    /// ferry counts the batches that they would have made.
    Observe(usize),
    /// They do.
    Batch(usize),
}

/// Who answers a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Target {
    /// Any endpoint, or the embedded store.
    #[default]
    Any,
    /// The endpoint that leads.
    Leader,
    /// Every endpoint.
    All,
    /// ferry's health service.
    OwnHealth,
}

/// What becomes of a call that cannot be merged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fallback {
    /// The upstream decides.
    #[default]
    Forward,
    /// It would bypass a check of the policy.
    Refuse,
}

/// The routes of all methods. A key is a method's path, a service's with a final `/`, or empty for
/// all other methods.
#[derive(Clone, Debug)]
pub struct Routes {
    /// More specific keys come first.
    all: Vec<(String, RouteSpec)>,
    /// Whether a whole policy is in them, and not only what a program has listed.
    pub is_complete: bool,
    /// `upstream.http1`.
    pub http1: bool,
    /// `shed.message`.
    pub shed_message: Option<Arc<str>>,
    /// `guards.max_connection_age`.
    pub max_connection_age: Option<Duration>,
    /// `guards.keep_alive`.
    pub client_keep_alive: Option<Duration>,
}

impl Default for Routes {
    fn default() -> Self {
        let spec = RouteSpec {
            max_message_bytes: MESSAGE_BYTES,
            ..RouteSpec::default()
        };
        Self {
            all: vec![(String::new(), spec)],
            is_complete: false,
            http1: false,
            shed_message: None,
            max_connection_age: None,
            client_keep_alive: None,
        }
    }
}

fn covers(key: &str, path: &str) -> bool {
    key == path || (key.is_empty() || key.ends_with('/')) && path.starts_with(key)
}

impl Routes {
    /// The part of [`Policy::resolve`] that finds the routes.
    pub(crate) fn of(resolved: &Resolved<'_>, extensions: &Extensions) -> Self {
        let (mut routes, policy) = (Self::default(), resolved.policy);
        if policy.leader_hint.is_some() {
            routes.edit("", |spec| spec.target = Target::Leader);
        }
        routes.set_waits_for_ready(extensions.upstream.wait_for_ready);
        routes.set_idempotent(&policy.idempotent);
        routes.edit("", |spec| {
            spec.reports_lost = extensions.upstream.reports_lost
        });
        if extensions.upstream.retry_idempotent {
            routes.edit("", |spec| spec.is_repeated = spec.idempotent);
            // A health check asks how things are now.
            routes.edit(HEALTH, |spec| spec.is_repeated = false);
        }
        routes.set_broadcast(&extensions.upstream.broadcast);
        if policy.health == Health::Own {
            routes.set_own_health();
        }
        for method in ["Check", "Watch"]
            .iter()
            .filter(|_| resolved.sums_up_health)
        {
            routes.edit(&format!("{HEALTH}{method}"), |spec| {
                spec.target = Target::OwnHealth
            });
        }
        for (place, method) in policy.methods.iter().enumerate() {
            let before = policy.methods[..place].iter();
            let index = before.filter(|other| other.mode == method.mode).count();
            let merge = match method.mode {
                Mode::Enforce => Merge::Batch(index),
                Mode::Observe => Merge::Observe(index),
                Mode::Off => Merge::No,
            };
            routes.edit(&method.path, |spec| {
                spec.merge = merge;
                spec.set_plan(&method.plan, method.max_message_bytes);
                if merge != Merge::No {
                    spec.check = Check::of_method(method).or(spec.check);
                }
                spec.is_ordered = is_ordered(policy, method);
                let compression = resolved.upstream.compression;
                spec.keeps_encoding = compression == Compression::Callers;
                spec.may_skip_window = !spec.is_ordered
                    && compression != Compression::Gzip
                    && may_skip_window(policy, method);
                spec.distinct =
                    (spec.may_skip_window && method.plan.rules().merges_equal).then(|| Limited {
                        path: method.path.clone(),
                        queue: method.queue,
                        kind: resolved.state_of(method).kind,
                    });
                let is_bound =
                    spec.may_skip_window && matches!(resolved.timeout, Timeout::Always(_));
                spec.timeout = is_bound.then_some(policy.batch_timeout);
            });
        }
        for method in policy
            .methods
            .iter()
            .filter(|method| method.mode == Mode::Enforce)
        {
            if policy
                .methods
                .iter()
                .all(|other| other.path != method.target)
            {
                routes.edit(&method.target, |spec| spec.takes_batches = true);
            }
        }
        for (path, check) in Check::of_policy(policy, resolved.upstream) {
            routes.edit(path, |spec| spec.check = Some(check));
        }
        if let Some(path) = stepwise_method(policy, resolved.upstream) {
            routes.edit(path, |spec| spec.is_stepwise = true);
        }
        for limited in &extensions.limited {
            let is_not_enforced =
                |method: &Method| method.path == limited.path && method.mode != Mode::Enforce;
            if extensions.limited_while_enforced.contains(&limited.path)
                && policy.methods.iter().any(is_not_enforced)
            {
                continue;
            }
            routes.edit(&limited.path, |spec| spec.admit = Some(limited.clone()));
        }
        Self {
            is_complete: true,
            http1: extensions.upstream.http1,
            max_connection_age: extensions.max_connection_age,
            client_keep_alive: extensions.client_keep_alive,
            shed_message: extensions.shed_message.as_deref().map(Into::into),
            ..routes
        }
    }

    /// The route of the method with this path.
    pub fn get(&self, path: &str) -> &RouteSpec {
        let found = self.all.iter().find(|(key, _)| covers(key, path));
        &found.expect("the last key covers all").1
    }

    /// All keys and their routes, the more specific ones first.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &RouteSpec)> {
        self.all.iter().map(|(key, spec)| (&**key, spec))
    }

    /// Changes the routes of all methods that `key` covers.
    pub fn edit(&mut self, key: &str, change: impl Fn(&mut RouteSpec)) {
        if self.all.iter().all(|(known, _)| known != key) {
            let general = self.all.iter().position(|(known, _)| covers(known, key));
            let place = general.expect("the last key covers all");
            self.all
                .insert(place, (key.to_owned(), self.all[place].1.clone()));
        }
        let covered = self.all.iter_mut().filter(|(known, _)| covers(key, known));
        covered.for_each(|(_, spec)| change(spec));
    }

    /// Sets `upstream.wait_for_ready`. A health check asks how things are now, so it never waits.
    pub fn set_waits_for_ready(&mut self, waits: bool) {
        self.edit("", |spec| spec.waits_for_ready = waits);
        self.edit(HEALTH, |spec| spec.waits_for_ready = false);
    }

    /// Sets `upstream.idempotent`.
    pub fn set_idempotent(&mut self, idempotent: &Idempotent) {
        for key in idempotent.all() {
            self.edit(key, |spec| spec.idempotent = true);
        }
    }

    /// Sets `upstream.broadcast`. Such a call fails if no endpoint can be reached.
    pub fn set_broadcast(&mut self, paths: &[String]) {
        for path in paths {
            self.edit(path, |spec| {
                spec.target = Target::All;
                spec.waits_for_ready = false;
                spec.is_repeated = false;
            });
        }
    }

    /// Sets `health: own`.
    pub fn set_own_health(&mut self) {
        self.edit(HEALTH, |spec| spec.target = Target::OwnHealth);
    }

    /// Takes the settings of the policy that `metadata` was read from.
    pub fn set_extensions_of(&mut self, metadata: &MetadataRules) {
        self.http1 = metadata.extensions.upstream.http1;
        self.shed_message = metadata.extensions.shed_message.as_deref().map(Into::into);
    }
}

impl RouteSpec {
    /// Sets what follows from the method's `plan`, once `merge` is set.
    pub fn set_plan(&mut self, plan: &Plan, max_message_bytes: usize) {
        let rules = plan.rules();
        let fallback = |forwards| match forwards {
            true => Fallback::Forward,
            false => Fallback::Refuse,
        };
        self.idempotent |= rules.read;
        self.may_stream = rules.may_stream;
        self.max_message_bytes = max_message_bytes;
        if self.merge != Merge::No {
            self.unreadable = fallback(rules.forwards_unreadable);
            self.oversized = fallback(rules.forwards_oversized);
            self.check = Check::of_plan(plan);
        }
    }
}

fn may_skip_window(policy: &Policy, method: &Method) -> bool {
    method.mode == Mode::Enforce
        && matches!(policy.upstream, Upstream::Remote { .. })
        && (method.path == method.target || method.plan.rules().lone_path.is_some())
        && method.on_error.retry.is_none()
}

fn is_ordered(policy: &Policy, method: &Method) -> bool {
    let mut batched = policy.methods.iter().filter(|it| it.mode == Mode::Enforce);
    !method.barrier.is_empty() || batched.any(|other| other.barrier.contains(&method.path))
}
