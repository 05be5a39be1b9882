//! The server side of one leg: a new group, and in front of it its own node, one ferry or a
//! fleet of them, all with default settings.

use std::{
    net::{Ipv4Addr, SocketAddr},
    ops::ControlFlow,
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result};
use ferry_load::{Acknowledged, Sessions};
use ferry_policy::{AddressOverrides, Listen, Policy, Source};
use ferry_proxy::telemetry::Metrics;
use ferry_store::{GroupSettings, Groups};
use futures_util::future::join_all;

use super::{
    legs::{Entrance, Leg, SIDECARS},
    verify::{Roll, Verified},
};
use crate::stack::{self, Stack};

/// Any free loopback port.
const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
/// How long callers that are still connected may take to leave.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A group and the server in front of it.
pub(super) struct DemoServer {
    groups: Groups,
    server: Stack,
    gateway: Option<Stack>,
    sidecars: Vec<Stack>,
    entrance: Entrance,
}

impl DemoServer {
    /// Starts the servers that `leg` needs, with their data in `data_dir`.
    ///
    /// # Errors
    /// If the group does not open or the server does not start.
    pub(super) async fn open(leg: &Leg, data_dir: &Path) -> Result<Self> {
        let mut settings = GroupSettings::new(data_dir);
        settings.pipeline = leg.core;
        let metrics = Metrics::default();
        let groups = stack::open_node(settings, &metrics).await?;
        let server = match leg.entrance {
            Entrance::Direct | Entrance::Fleet | Entrance::TwoTiers => {
                Stack::node(groups.clone(), ANY_PORT, None, metrics).await?
            }
            Entrance::Ferry => {
                // The built-in policy, unchanged except for its addresses.
                let mut policy = Policy::embedded();
                policy.listen = vec![Listen::from(ANY_PORT)];
                policy.admin = None;
                Stack::proxy(&policy, Some(groups.clone()), metrics).await?
            }
        };
        let mut gateway = None;
        if leg.entrance == Entrance::TwoTiers {
            gateway = Some(proxy(&policy_before(&server)?).await?);
        }
        let mut sidecars = Vec::new();
        if matches!(leg.entrance, Entrance::Fleet | Entrance::TwoTiers) {
            let policy = policy_before(gateway.as_ref().unwrap_or(&server))?;
            for _ in 0..SIDECARS {
                sidecars.push(proxy(&policy).await?);
            }
        }
        Ok(Self {
            gateway,
            sidecars,
            groups,
            server,
            entrance: leg.entrance,
        })
    }

    /// Where the clients call.
    pub(super) fn address(&self) -> SocketAddr {
        self.sidecars.first().unwrap_or(&self.server).local_addr()
    }

    /// Where the clients of a fleet call.
    pub(super) fn sidecars(&self) -> Vec<SocketAddr> {
        self.sidecars.iter().map(Stack::local_addr).collect()
    }

    /// Proposals handed to the group's core so far.
    pub(super) fn proposals(&self) -> u64 {
        self.groups.proposals()
    }

    /// Ghosts so far, as counted by the group and by the ferry in front of it.
    pub(super) fn ghosts(&self) -> u64 {
        let fleet: u64 = self
            .sidecars
            .iter()
            .chain(&self.gateway)
            .map(Stack::ghosts)
            .sum();
        self.groups.ghosts() + self.server.ghosts() + fleet
    }

    /// ferry's limit, in batches in flight; `None` without ferry.
    pub(super) fn limit(&self) -> Option<f64> {
        let limit = match self.entrance {
            Entrance::Direct => None,
            Entrance::Ferry => Some(self.server.limit()),
            Entrance::Fleet => Some(self.sidecars.iter().map(Stack::limit).sum()),
            Entrance::TwoTiers => self.gateway.as_ref().map(Stack::limit),
        };
        limit.map(f64::from)
    }

    /// Looks every acknowledged session up in the group's state.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub(super) async fn look_up(
        &self,
        sessions: Sessions,
        acknowledged: Acknowledged,
    ) -> Result<Verified> {
        let stored = self.groups.at(0).sessions();
        let looked_up = tokio::task::spawn_blocking(move || {
            let mut roll = Roll::new(&sessions, &acknowledged);
            stored.for_each(|client_id, value| {
                roll.call(client_id, value);
                ControlFlow::Continue(())
            })?;
            std::io::Result::Ok(Verified {
                acknowledged: acknowledged.total(),
                sampled: 0,
                missing: roll.missing(),
            })
        });
        looked_up
            .await
            .context("the look-up panicked")?
            .context("the group's state")
    }

    /// Drains the server and closes the group.
    ///
    /// # Errors
    /// If the group's state cannot be made durable.
    pub(super) async fn close(self) -> Result<()> {
        join_all(
            self.sidecars
                .into_iter()
                .map(|sidecar| sidecar.drain(DRAIN_TIMEOUT)),
        )
        .await;
        if let Some(gateway) = self.gateway {
            gateway.drain(DRAIN_TIMEOUT).await;
        }
        self.server.drain(DRAIN_TIMEOUT).await;
        self.groups
            .shutdown()
            .await
            .context("cannot shut down the Raft group")
    }
}

/// The policy of a sidecar or a gateway that calls `upstream`.
fn policy_before(upstream: &Stack) -> Result<Policy> {
    let source = Source::new("the demo's policy".into(), AddressOverrides::default());
    let source = source.with_endpoints(vec![upstream.local_addr().to_string()]);
    Ok(source.load(include_str!("fleet.yaml"))?)
}

async fn proxy(policy: &Policy) -> Result<Stack> {
    Ok(Stack::proxy(policy, None, Metrics::default()).await?)
}
