//! Fits the preset for ferry's own store to the way its nodes commit.

use std::time::Duration;

use bytes::Bytes;
use ferry_proxy::upstream::RemoteClient;
use http::HeaderMap;
use prost::Message as _;
use tokio::time::Instant;

use crate::stack::pipelines::{PATH, Pipelines};

/// Longer than the node waits for the other members.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A permit is also held on the network. Beyond this round trip, a single one would leave the node idle.
const NEAR: Duration = Duration::from_millis(10);
/// For how long round trips are measured. On a busy machine, only the quickest shows the distance.
const MEASURE_FOR: Duration = Duration::from_secs(2);

/// How a store commits.
#[derive(Clone, Copy, Debug)]
pub(super) enum Commits {
    /// All members share their syncs.
    Pipelined,
    /// One serial node with one group.
    LoneSerial,
    /// One serial node with one group, but too far away for one permit.
    DistantSerial,
    /// Any other store with a serial member. One permit would hold up a failover, or the other groups.
    SomeSerial,
    /// A member is too old to say, or did not answer.
    Unknown,
}

impl Commits {
    /// Asks the node behind `client`, which asks the other members.
    pub(super) async fn ask(client: &RemoteClient, headers: HeaderMap) -> Self {
        let replies = client
            .exchange(PATH, headers.clone(), Bytes::new(), TIMEOUT)
            .await;
        let reply = replies.ok().and_then(|mut replies| replies.messages.pop());
        let reply = reply.and_then(|reply| Pipelines::decode(reply).ok());
        match reply.map_or(Self::Unknown, Self::of) {
            Self::LoneSerial if !is_near(client, &headers).await => Self::DistantSerial,
            commits => commits,
        }
    }

    const fn of(store: Pipelines) -> Self {
        match store {
            Pipelines {
                groups: 1,
                members: 1,
                serial: 1,
                ..
            } => Self::LoneSerial,
            Pipelines { serial: 1.., .. } => Self::SomeSerial,
            Pipelines { members: 1.., .. } if store.pipelined == store.members => Self::Pipelined,
            _ => Self::Unknown,
        }
    }

    /// The `preset` with the key that suits this store. The comments keep each key's condition.
    pub(super) fn fit(self, preset: &str) -> String {
        match self {
            Self::Pipelined => preset.replace("  # group_commit: true\n", "  group_commit: true\n"),
            Self::LoneSerial => preset.replace("min: 1, max: 256}", "min: 1, max: 1}"),
            Self::DistantSerial | Self::SomeSerial | Self::Unknown => preset.to_owned(),
        }
    }

    /// The line of the report that explains it.
    pub(super) const fn note(self) -> &'static str {
        match self {
            Self::Pipelined => "All nodes are pipelined, so the policy sets upstream.group_commit.",
            Self::LoneSerial => {
                "The store is one serial node, so upstream.limit.max is 1. Raise it before you add a node, \
                 or if the proxy will run far from it."
            }
            Self::DistantSerial => {
                "The store is one serial node, but far away. Set upstream.limit.max to 1 only if its \
                 syncs take much longer than a round trip from the proxy."
            }
            Self::SomeSerial => "A node is serial, so upstream.group_commit stays off.",
            Self::Unknown => {
                "Not every node said whether it is pipelined, so upstream.group_commit stays off. \
                 Run this again when all nodes are ready and upgraded."
            }
        }
    }
}

/// Whether a lone node, which has nobody to ask, answers within [`NEAR`].
async fn is_near(client: &RemoteClient, headers: &HeaderMap) -> bool {
    let until = Instant::now() + MEASURE_FOR;
    while Instant::now() < until {
        let sent = Instant::now();
        let reply = client
            .exchange(PATH, headers.clone(), Bytes::new(), MEASURE_FOR)
            .await;
        if sent.elapsed() < NEAR {
            return reply.is_ok();
        }
    }
    false
}
