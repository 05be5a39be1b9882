//! The version of the protocol between nodes, and how a node learns the versions of a group's other
//! members.
//!
//! A node stops if it has to apply a command that it does not know. During a rolling upgrade, no
//! node therefore proposes a version's new commands until all members support that version.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use ferry_base::proto::raft::GreetRequest;
use futures_util::future::join_all;
use openraft::{Raft, async_runtime::watch::WatchReceiver as _};
use tonic::{Response, metadata::MetadataValue};

use super::peers::{Peers, Traffic};
use crate::{state_machine::StateMachine, types::Types};

/// The protocol version of this node. Version 3 adds the fences to the `Join` call.
pub(crate) const VERSION: u32 = 3;

/// The protocol version that adds commands with a write id.
const WRITE_IDS: u32 = 2;

/// The metadata key under which a node reports its version in its reply to `Greet`. A node of
/// version 1 does not send it.
const KEY: &str = "ferry-protocol";

/// Adds this node's version to its reply to `Greet`.
pub(crate) fn announce<T>(mut greeting: Response<T>) -> Response<T> {
    let version = MetadataValue::from(VERSION);
    greeting.metadata_mut().insert(KEY, version);
    greeting
}

/// Asks the node at `address` for its protocol version. Returns `None` if the call fails or times
/// out.
pub(crate) async fn version_at(peers: &Peers, node: u64, address: &str) -> Option<u32> {
    let mut client = peers.client(address, Traffic::Control).ok()?;
    let greeting = client.greet(peers.identity().attach(GreetRequest {}, Some(node)));
    let answer = tokio::time::timeout(peers.request_timeout(), greeting).await;
    let answer = answer.ok()?.ok()?;
    let told = answer.metadata().get(KEY);
    told.map_or(Some(1), |told| told.to_str().ok()?.parse().ok())
}

/// Tracks whether all members of a group have confirmed at least version [`WRITE_IDS`]. Clones
/// share the result.
#[derive(Clone, Default)]
pub(crate) struct Agreement(Arc<AtomicBool>);

impl Agreement {
    /// Spawns a task that polls the other members until all of them confirm the version in the same
    /// round. Replies from earlier rounds are ignored, since an upgrade may have been rolled back.
    ///
    /// A round is also ignored until `is_current` returns true, because a new node first replays
    /// old memberships, which lack some members.
    pub(crate) fn seek(
        peers: Peers,
        raft: Raft<Types, StateMachine>,
        is_current: impl Fn() -> bool + Send + 'static,
    ) -> Self {
        let agreement = Self::default();
        let is_reached = Arc::clone(&agreement.0);
        tokio::spawn(async move {
            let own = peers.identity().node();
            loop {
                let wait = raft.wait(None);
                let founded = wait.metrics(
                    |now| now.membership_config.nodes().next().is_some(),
                    "it has members",
                );
                let Ok(now) = founded.await else { return };
                let others = now.membership_config.nodes().filter(|(id, _)| **id != own);
                let asked = others.map(|(id, node)| version_at(&peers, *id, &node.addr));
                let versions = join_all(asked).await;
                let is_current = is_current();
                let later = raft.metrics().borrow_watched().clone();
                if later.running_state.is_err() {
                    return;
                }
                if is_current
                    && later.membership_config == now.membership_config
                    && versions.iter().all(|version| *version >= Some(WRITE_IDS))
                {
                    return is_reached.store(true, Ordering::Relaxed);
                }
                tokio::time::sleep(peers.request_timeout() / 10).await;
            }
        });
        agreement
    }

    pub(crate) fn is_reached(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
