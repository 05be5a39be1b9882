//! Reports which members of the cluster are *pipelined*: their waiting proposals share one sync of
//! the log, instead of being synced one at a time. `ferry init` asks for this.

use std::{collections::BTreeMap, time::Duration};

use ferry_base::proto::raft::GreetRequest;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use tonic::{Response, metadata::MetadataValue};

use super::Groups;
use crate::network::{Peers, Traffic};

/// The metadata key in a `Greet` reply that says whether the node is pipelined. Older nodes omit
/// it.
const KEY: &str = "ferry-pipelined";
/// How long a member may take to answer. `ferry init` waits longer than this for the whole result.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Groups {
    /// Returns whether this node is pipelined, so that waiting proposals share a sync.
    #[must_use]
    pub fn is_pipelined(&self) -> bool {
        self.all()
            .iter()
            .all(|group| group.0.proposals.is_pipelined())
    }

    /// Asks every member, including learners and this node, whether it is pipelined. An item is
    /// `None` if that member did not answer or is too old to say. Returns an empty list while this
    /// node of a cluster is not ready, since its list of members may be out of date.
    pub async fn pipelined_members(&self) -> Vec<Option<bool>> {
        let Some(route) = self.at(0).leader_route() else {
            return vec![Some(self.is_pipelined())];
        };
        if !self.is_ready() {
            return Vec::new();
        }
        let mut others = BTreeMap::new();
        for group in self.all() {
            let members = group
                .raft()
                .metrics()
                .borrow_watched()
                .membership_config
                .clone();
            others.extend(members.nodes().map(|(id, node)| (*id, node.addr.clone())));
        }
        others.remove(&self.at(0).identity().node);
        let asked = others
            .iter()
            .map(|(id, address)| ask(route.peers(), *id, address));
        let mut answers = join_all(asked).await;
        answers.push(Some(self.is_pipelined()));
        answers
    }

    /// Wraps the `reply` to a `Greet` call, and adds metadata that says whether this node is
    /// pipelined.
    pub(crate) fn with_pipeline<T>(&self, reply: T) -> Response<T> {
        let value = if self.is_pipelined() { "true" } else { "false" };
        let mut greeting = Response::new(reply);
        greeting
            .metadata_mut()
            .insert(KEY, MetadataValue::from_static(value));
        greeting
    }
}

async fn ask(peers: &Peers, node: u64, address: &str) -> Option<bool> {
    let mut client = peers.client(address, Traffic::Control).ok()?;
    let greeting = client.greet(peers.identity().attach(GreetRequest {}, Some(node)));
    let answer = tokio::time::timeout(TIMEOUT, greeting).await.ok()?.ok()?;
    answer.metadata().get(KEY)?.to_str().ok()?.parse().ok()
}
