//! Which version of the protocol between nodes the members of a group speak.
//!
//! A node that meets a command it does not know stops. So during a rolling upgrade, nobody
//! proposes the commands of a version until all members speak it.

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

/// The version that this node speaks. 3 adds the fences of a node that joins.
pub(crate) const VERSION: u32 = 3;

/// The version that adds commands with a write id.
const WRITE_IDS: u32 = 2;

/// The metadata in which a node names its version when it is greeted. Version 1 has none.
const KEY: &str = "ferry-protocol";

/// Adds this node's version to its answer to a greeting.
pub(crate) fn announce<T>(mut greeting: Response<T>) -> Response<T> {
    let version = MetadataValue::from(VERSION);
    greeting.metadata_mut().insert(KEY, version);
    greeting
}

/// The version of the node at `address`; `None` if it does not answer.
pub(crate) async fn version_at(peers: &Peers, node: u64, address: &str) -> Option<u32> {
    let mut client = peers.client(address, Traffic::Control).ok()?;
    let greeting = client.greet(peers.identity().attach(GreetRequest {}, Some(node)));
    let answer = tokio::time::timeout(peers.request_timeout(), greeting).await;
    let answer = answer.ok()?.ok()?;
    let told = answer.metadata().get(KEY);
    told.map_or(Some(1), |told| told.to_str().ok()?.parse().ok())
}

/// Whether all members of a group have been seen to speak [`WRITE_IDS`]. Clones share the answer.
#[derive(Clone, Default)]
pub(crate) struct Agreement(Arc<AtomicBool>);

impl Agreement {
    /// Asks the members until all of them agree in one round. Answers of earlier rounds do not
    /// count, since an upgrade may have been rolled back. Nor does a round count before
    /// `is_current`: a new node replays old memberships, which lack some members.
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
