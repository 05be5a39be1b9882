//! Where a policy's batches and its other calls go: to the Raft groups in this process, or to a
//! service elsewhere.

use std::sync::Arc;

use ferry_layers::limit::LimitLayer;
use ferry_policy::{Method, MethodState, Mode, Resolved, Upstream};
use ferry_proxy::{
    call::{BatchMethod, ByStatus},
    forward::Forward,
    pipeline::{DroppedKeys, GroupKey, RemoteBatches, RemoteMethod, Sampler},
    upstream::{LeaderTracker, RemoteClient},
};
use tonic::Code;
use tower::Layer as _;

use super::{
    Batches, StackError,
    embedded::{self, MetaService},
};

/// The service behind each lane (`pipeline/shard.rs`): one for each Raft group, or a single one if
/// there are no groups.
pub(super) struct Lanes {
    pub(super) services: Vec<Batches>,
    /// For each method, what decides the group of a call. Not used if there is only one
    /// service.
    pub(super) keys: Vec<GroupKey>,
    /// Whether they lead to another upstream than those of the policy before.
    pub(super) lead_elsewhere: bool,
    /// Whether they lead to groups that were opened with a pipeline, whatever the policy says.
    pub(super) has_group_commit: bool,
}

impl Lanes {
    pub(super) fn single(service: Batches) -> Self {
        Self {
            services: vec![service],
            keys: Vec::new(),
            lead_elsewhere: false,
            has_group_commit: false,
        }
    }
}

/// Builds the upstream that a policy names. `service` is that of the embedded groups, and `kept`
/// is the client of the previous policy.
pub(super) fn of(
    resolved: &Resolved<'_>,
    service: Option<&MetaService>,
    kept: Option<&(RemoteClient, Option<LeaderTracker>)>,
) -> Result<(Lanes, Forward), StackError> {
    let (policy, methods) = (resolved.policy, resolved.in_mode(Mode::Enforce));
    let before = kept.and_then(|kept| kept.1.as_ref());
    match (service, &policy.upstream) {
        (Some(service), _) => embedded::lanes(service, &methods, resolved),
        (
            None,
            Upstream::Remote {
                endpoints,
                tls,
                connections,
            },
        ) => {
            let old = kept.map(|(client, _)| client);
            let lead_elsewhere = old.is_some_and(|old| !old.has_any(endpoints));
            let kept = kept.filter(|(client, _)| {
                client.serves(endpoints, tls, *connections) && client.follows(resolved.upstream)
            });
            let (client, tracker) = match kept {
                Some((client, tracker)) => (client.clone(), tracker.clone()),
                None => {
                    let client = RemoteClient::of_upstream(
                        resolved.upstream,
                        endpoints.clone(),
                        tls.clone(),
                        *connections,
                    )?;
                    (client.after(old), None)
                }
            };
            let tracker = match &policy.leader_hint {
                Some(hint) => match tracker.filter(|tracker| tracker.uses_hint(hint)) {
                    None => Some(LeaderTracker::new(&client, hint.clone())?.after(before)),
                    tracker => tracker,
                },
                None => None,
            };
            let mut lanes = Lanes::single(batches(&client, tracker.as_ref(), &methods, resolved));
            lanes.lead_elsewhere = lead_elsewhere;
            Ok((lanes, Forward::Remote(client, tracker)))
        }
        (None, Upstream::Embedded { .. }) => Err(StackError::NoGroup),
    }
}

fn batches(
    client: &RemoteClient,
    tracker: Option<&LeaderTracker>,
    methods: &[&MethodState],
    resolved: &Resolved<'_>,
) -> Batches {
    let remote = |method: &&MethodState| {
        // A policy that retries UNKNOWN expects that after a lost connection.
        let retry = method.on_error.retry.as_ref();
        let is_idempotent =
            method.route.idempotent && retry.is_none_or(|retry| !retry.on.contains(&Code::Unknown));
        RemoteMethod::new(
            batch_method(method),
            is_idempotent,
            resolved.upstream.compression,
        )
    };
    RemoteBatches {
        client: client.clone(),
        tracker: tracker.cloned(),
        methods: methods.iter().map(remote).collect(),
        timeout: resolved.into(),
        dropped: DroppedKeys(resolved.upstream.dropped.clone()),
    }
    .into_service()
}

/// What audits this observed `method`, behind `limit`; `None` if it has no audit.
pub(super) fn sampler(
    resolved: &Resolved<'_>,
    method: &MethodState,
    forward: &Forward,
    limit: &LimitLayer<ByStatus>,
) -> Option<Arc<Sampler>> {
    let Forward::Remote(client, tracker) = forward else {
        return None;
    };
    method.plan.rules().audit.as_ref()?;
    let upstream = batches(client, tracker.as_ref(), &[method], resolved);
    Some(Arc::new(Sampler::new(Batches::new(limit.layer(upstream)))))
}

pub(super) fn batch_method(method: &Method) -> BatchMethod {
    let retry = method.on_error.retry.as_ref();
    BatchMethod {
        path: method.target.clone(),
        plan: Arc::clone(&method.plan),
        max_reply_bytes: method.max_reply_bytes,
        attempt_timeout: retry.and_then(|retry| retry.attempt_timeout),
    }
}
