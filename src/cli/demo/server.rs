//! The server side of one leg: a new group, and in front of it either its own node or a
//! ferry sidecar, both with default settings.

use std::{
    net::{Ipv4Addr, SocketAddr},
    ops::ControlFlow,
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result};
use ferry_load::{Acknowledged, Sessions};
use ferry_policy::{Listen, Policy};
use ferry_proxy::telemetry::Metrics;
use ferry_store::{GroupSettings, Groups};

use super::{
    legs::{Entrance, Leg},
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
            Entrance::Direct => Stack::node(groups.clone(), ANY_PORT, None, metrics).await?,
            Entrance::Ferry => {
                // The built-in policy, unchanged except for its addresses.
                let mut policy = Policy::embedded();
                policy.listen = vec![Listen::from(ANY_PORT)];
                policy.admin = None;
                Stack::proxy(&policy, Some(groups.clone()), metrics).await?
            }
        };
        Ok(Self {
            groups,
            server,
            entrance: leg.entrance,
        })
    }

    /// Where the clients call.
    pub(super) fn address(&self) -> SocketAddr {
        self.server.local_addr()
    }

    /// Proposals handed to the group's core so far.
    pub(super) fn proposals(&self) -> u64 {
        self.groups.proposals()
    }

    /// Ghosts so far, as counted by the group and by the ferry in front of it.
    pub(super) fn ghosts(&self) -> u64 {
        self.groups.ghosts() + self.server.ghosts()
    }

    /// ferry's limit, in batches in flight; `None` without ferry.
    pub(super) fn limit(&self) -> Option<f64> {
        (self.entrance == Entrance::Ferry).then(|| self.server.limit().into())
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
        self.server.drain(DRAIN_TIMEOUT).await;
        self.groups
            .shutdown()
            .await
            .context("cannot shut down the Raft group")
    }
}
