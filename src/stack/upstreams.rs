//! Where a policy's batches and its other calls go: to the Raft groups in this process, or to a
//! service elsewhere.

use std::sync::Arc;

use tonic::{codec::CompressionEncoding, service::Routes};

use super::{Batches, StackError, assembly::in_mode};
use crate::{
    accept::GroupKey,
    forward::Forward,
    meta::MetaService,
    policy::{Method, Mode, Policy, Upstream},
    proto::{
        meta::meta_service_service_server::MetaServiceServiceServer,
        mqtt::mqtt_service_server::MqttServiceServer,
    },
    raft::command::Kind,
    upstream::{BatchMethod, LeaderTracker, RemoteBatches, RemoteClient, embedded_batches},
};

/// The service behind each lane (`accept/shard.rs`): one for each Raft group, or a single one if
/// there are no groups.
pub(super) struct Lanes {
    pub(super) services: Vec<Batches>,
    /// For each method, what decides the group of a call. Not used if there is only one
    /// service.
    pub(super) keys: Vec<GroupKey>,
    /// Whether they lead to another upstream than those of the policy before.
    pub(super) lead_elsewhere: bool,
}

impl Lanes {
    pub(super) fn single(service: Batches) -> Self {
        Self {
            services: vec![service],
            keys: Vec::new(),
            lead_elsewhere: false,
        }
    }
}

/// Builds the upstream that `policy` names. `service` is that of the embedded groups, and `kept`
/// is the client of the previous policy.
pub(super) fn of(
    policy: &Policy,
    service: Option<&MetaService>,
    kept: Option<&(RemoteClient, Option<LeaderTracker>)>,
) -> Result<(Lanes, Forward), StackError> {
    let methods = in_mode(policy, Mode::Enforce);
    let before = kept.and_then(|kept| kept.1.as_ref());
    match (service, &policy.upstream) {
        (Some(service), _) => embedded(service, &methods, policy),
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
            let kept = kept.filter(|kept| kept.0.serves(endpoints, tls, *connections));
            let (client, tracker) = match kept {
                Some((client, tracker)) => (client.clone(), tracker.clone()),
                None => {
                    let client = RemoteClient::new(endpoints.clone(), tls.clone(), *connections)?;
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
            let (mut lanes, forward) = remote(client, tracker, &methods, policy);
            lanes.lead_elsewhere = lead_elsewhere;
            Ok((lanes, forward))
        }
        (None, Upstream::Embedded { .. }) => Err(StackError::NoGroup),
    }
}

/// The most bytes of a message that the node's own service takes, unless a method allows more.
const MESSAGE_MAX: usize = 4 << 20;

/// Sends batches to the groups of the node's own `service`, and all other calls to the service
/// itself. All policies share it, since it bounds how many listings run at once.
pub(super) fn embedded(
    service: &MetaService,
    methods: &[&Method],
    policy: &Policy,
) -> Result<(Lanes, Forward), StackError> {
    let groups = service.groups();
    let (mut batch_methods, mut keys) = (Vec::new(), Vec::new());
    for method in methods {
        let kind = method.path.strip_prefix('/').and_then(Kind::of_selector);
        let kind = kind.ok_or_else(|| StackError::NotEmbedded {
            path: method.path.clone(),
        })?;
        batch_methods.push((kind, batch_method(method)));
        keys.push(GroupKey {
            plan: Arc::clone(&method.plan),
            fields: kind.group_key().to_vec(),
        });
    }
    let upstream = embedded_batches(groups.clone(), batch_methods, policy.timeout());
    let lanes = Lanes {
        services: vec![upstream; groups.all().len()],
        keys,
        lead_elsewhere: false,
    };
    // The service has to take whatever the dispatcher would have read, also of calls that are
    // not batched and of methods that are off.
    let bounds = policy.methods.iter();
    let bounds = bounds.map(|method| method.max_message_bytes);
    let bound = bounds.fold(MESSAGE_MAX, usize::max);
    let mut mqtt = MqttServiceServer::new(service.clone()).max_decoding_message_size(bound);
    let mut meta = MetaServiceServiceServer::new(service.clone()).max_decoding_message_size(bound);
    for encoding in [CompressionEncoding::Gzip, CompressionEncoding::Deflate] {
        mqtt = mqtt.accept_compressed(encoding);
        meta = meta.accept_compressed(encoding);
    }
    let routes = Routes::new(mqtt).add_service(meta);
    Ok((lanes, Forward::Local(Box::new(routes.prepare()))))
}

fn remote(
    client: RemoteClient,
    tracker: Option<LeaderTracker>,
    methods: &[&Method],
    policy: &Policy,
) -> (Lanes, Forward) {
    let batches = RemoteBatches {
        client: client.clone(),
        tracker: tracker.clone(),
        methods: methods.iter().map(|method| batch_method(method)).collect(),
        timeout: policy.timeout(),
        dropped: policy.extensions().dropped.clone(),
    };
    let upstream = batches.into_service();
    (Lanes::single(upstream), Forward::Remote(client, tracker))
}

fn batch_method(method: &Method) -> BatchMethod {
    let retry = method.on_error.retry.as_ref();
    BatchMethod {
        path: method.target.clone(),
        plan: Arc::clone(&method.plan),
        max_reply_bytes: method.max_reply_bytes,
        attempt_timeout: retry.and_then(|retry| retry.attempt_timeout),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::poll;
    use prometheus::Registry;

    use super::*;
    use crate::{
        proto::mqtt::{
            CreateSessionRaw, CreateSessionRequest, ListSessionRequest,
            mqtt_service_client::MqttServiceClient,
        },
        raft::{GroupSettings, Groups},
    };

    /// The most listings that may run at once.
    const LISTINGS: usize = 4;

    #[tokio::test]
    async fn a_reload_makes_no_room_for_further_listings() {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let groups = Groups::open(GroupSettings::new(home.path()), &Registry::new()).await;
        let service = MetaService::new(groups.expect("it is empty"));
        let under_a_new_policy = || {
            let made = of(&Policy::embedded(), Some(&service), None);
            let Ok((_, Forward::Local(routes))) = made else {
                panic!("the groups are in this process");
            };
            MqttServiceClient::new(*routes)
        };
        // More than a listing reads ahead of its caller.
        let sessions = (0..2_000).map(|n| CreateSessionRaw {
            client_id: n.to_string(),
            session: "session".into(),
        });
        let all_at_once = CreateSessionRequest {
            sessions: sessions.collect(),
        };
        let created = under_a_new_policy().create_session(all_at_once).await;
        created.expect("the group takes writes");
        let all = ListSessionRequest::default;
        let mut unread = Vec::new();
        for _ in 0..LISTINGS {
            let listing = under_a_new_policy().list_session(all()).await;
            unread.push(listing.expect("there is room"));
        }
        let mut next = under_a_new_policy();
        let mut waits = pin!(next.list_session(all()));
        assert!(poll!(&mut waits).is_pending(), "others take all places");
        drop(unread);
        waits.await.expect("there is room again");
    }
}
