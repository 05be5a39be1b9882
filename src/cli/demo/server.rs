//! Starts and stops the servers for one leg of `ferry demo`. Each leg gets a new Raft group, which
//! a node or a ferry serves. Some legs add a fleet of sidecars, and a gateway. Windows and limits
//! have their default settings.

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
use crate::stack::{self, Stack, StackExt as _};

/// Any free loopback port.
const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
/// How long each server waits for its clients to finish when it drains.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The servers of one leg: a Raft group, the node or ferry that serves it, and any gateway and
/// sidecars.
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
    /// Fails if the group cannot be opened or a server does not start.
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
                Stack::of_source(&policy, None, Some(groups.clone()), metrics).await?
            }
        };
        let mut gateway = None;
        if leg.entrance == Entrance::TwoTiers {
            gateway = Some(proxy(&policy_in_front_of(&server)?).await?);
        }
        let mut sidecars = Vec::new();
        if matches!(leg.entrance, Entrance::Fleet | Entrance::TwoTiers) {
            let policy = policy_in_front_of(gateway.as_ref().unwrap_or(&server))?;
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

    /// Returns the address for clients to call. With a fleet, this is the first sidecar's.
    pub(super) fn address(&self) -> SocketAddr {
        self.sidecars.first().unwrap_or(&self.server).local_addr()
    }

    /// Returns the addresses of the fleet's sidecars; empty without a fleet.
    pub(super) fn sidecars(&self) -> Vec<SocketAddr> {
        self.sidecars.iter().map(Stack::local_addr).collect()
    }

    /// Returns the number of Raft proposals that the group has received so far.
    pub(super) fn proposals(&self) -> u64 {
        self.groups.proposals()
    }

    /// Returns the number of ghost entries so far, summed over the group and every ferry in front
    /// of it.
    pub(super) fn ghosts(&self) -> u64 {
        let fleet: u64 = self
            .sidecars
            .iter()
            .chain(&self.gateway)
            .map(Stack::ghosts)
            .sum();
        self.groups.ghosts() + self.server.ghosts() + fleet
    }

    /// Returns the concurrency limit of the ferry closest to the group, or the sum of the limits if
    /// that is a fleet. Returns `None` without ferry.
    pub(super) fn limit(&self) -> Option<f64> {
        let limit = match self.entrance {
            Entrance::Direct => None,
            Entrance::Ferry => Some(self.server.limit()),
            Entrance::Fleet => Some(self.sidecars.iter().map(Stack::limit).sum()),
            Entrance::TwoTiers => self.gateway.as_ref().map(Stack::limit),
        };
        limit.map(f64::from)
    }

    /// Looks up every acknowledged session in the group's state, and counts those that are missing
    /// or have the wrong value.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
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

    /// Drains the servers, outermost first, and then shuts down the group.
    ///
    /// # Errors
    /// Fails if the group's state cannot be made durable.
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

/// Returns the policy for a sidecar or gateway in front of `upstream`.
fn policy_in_front_of(upstream: &Stack) -> Result<Policy> {
    let source = Source::new("the demo's policy".into(), AddressOverrides::default());
    let source = source.with_endpoints(vec![upstream.local_addr().to_string()]);
    Ok(source.load(include_str!("fleet.yaml"))?)
}

async fn proxy(policy: &Policy) -> Result<Stack> {
    Ok(Stack::of_source(policy, None, None, Metrics::default()).await?)
}
