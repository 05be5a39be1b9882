//! Asks ferry's own store how its nodes commit, so that `ferry init` can adapt the store's preset.
//! A *pipelined* node has many proposals in flight, and a *serial* node syncs one at a time.

use std::time::Duration;

use bytes::Bytes;
use ferry_draft::edit::{Edit, Key};
use ferry_proxy::upstream::RemoteClient;
use http::HeaderMap;
use prost::Message as _;
use tokio::time::Instant;

use crate::stack::pipelines::{PATH, Pipelines};

/// The timeout of the query. It is longer than the node's own wait for the other members.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The longest round trip at which a limit of one suits a serial node. A batch holds its permit
/// while it crosses the network, so a more distant node would sit idle between batches.
const NEAR: Duration = Duration::from_millis(10);
/// How long to keep measuring round trips. On a busy machine, only the fastest one reflects the
/// network's latency.
const MEASURE_FOR: Duration = Duration::from_secs(2);

/// How a store commits, as far as the preset's settings depend on it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Commits {
    /// All members are pipelined, so concurrent proposals share a disk sync.
    Pipelined,
    /// A single serial node with one group, which gets a limit of one.
    LoneSerial,
    /// A single serial node with one group, but too distant for a limit of one.
    DistantSerial,
    /// Any other store with a serial member. A limit of one would delay a failover, or block the
    /// other groups.
    SomeSerial,
    /// Some member did not answer, or runs a release that does not report how it commits.
    Unknown,
}

impl Commits {
    /// Queries the node behind `client`, which in turn queries the other members.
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

    /// Returns the edit of the preset that suits this store, if any. The preset's comments say when
    /// each setting applies.
    pub(super) fn edit(self) -> Option<Edit> {
        match self {
            Self::Pipelined => Some(Edit::set(Key::GroupCommit, true)),
            Self::LoneSerial => Some(Edit::set(Key::LimitMax, 1)),
            Self::DistantSerial | Self::SomeSerial | Self::Unknown => None,
        }
    }

    /// Returns the line for the report that explains the chosen setting.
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

/// Returns whether the node answers a query within [`NEAR`] at least once. The node must be its
/// store's only member, so that the time includes no call to a peer.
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
