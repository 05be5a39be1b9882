//! Takes one measurement for the benchmark of costs. It starts a fresh upstream and a fresh proxy,
//! warms them up, and divides the proxy's CPU time under load by the number of calls.

use std::time::Duration;

use anyhow::{Result, ensure};
use rcgen::{CertifiedKey, KeyPair};
use serde::Serialize;
use tokio::runtime::Builder;

use super::{
    load::Load,
    setup::{Setup, Way},
};
use crate::{
    harness::{machine, running::free_port},
    proxies::{
        proxy::{Proxy, Side},
        upstream::{Kind, Upstream},
    },
};

/// The length of the first load, after which memory, connections and the limit have their size.
const WARM_UP: Duration = Duration::from_millis(500);
/// The size of the lean upstream's reply, which is the least that it can send.
const REPLY_BYTES: usize = 2;

/// The figures of one measurement.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Figures {
    /// The proxy's CPU time per call, in microseconds.
    pub(super) cpu_us: f64,
    /// The mean number of calls per upstream request, which is 1 without batching.
    pub(super) calls_per_batch: f64,
    pub(super) peak_mib: f64,
}

/// Takes measurements.
pub(super) struct Bench {
    duration: Duration,
    proxy_core: usize,
    load_core: usize,
    /// The proxies' certificate, with an ECDSA key on P-256.
    identity: CertifiedKey<KeyPair>,
}

impl Bench {
    /// Pins this thread, which generates the load, to its core.
    pub(super) fn new(duration: Duration) -> Result<Self> {
        let cores = machine::allowed_cores()?;
        machine::pin(&cores[1..2])?;
        Ok(Self {
            duration,
            proxy_core: cores[0],
            load_core: cores[1],
            identity: rcgen::generate_simple_self_signed(["localhost".to_owned()])?,
        })
    }

    pub(super) fn measure(&self, setup: &Setup) -> Result<Figures> {
        let folder = tempfile::Builder::new().prefix("ferry-bench-").tempdir()?;
        let home = folder.path();
        let (kind, side) = match setup.way {
            Way::Haproxy => (Kind::Lean, Side::Haproxy),
            Way::Forwarded | Way::Observed => (Kind::Lean, Side::Forwarding),
            Way::MatchedByKey => (Kind::Echo, Side::Batching),
            _ => (Kind::Lean, Side::Batching),
        };
        let mut upstream = Upstream::start(kind, REPLY_BYTES, self.load_core, home)?;
        let address = free_port()?;
        let configuration = setup.configure(address, upstream.address(), &self.identity, home)?;
        let proxy = Proxy::launch(side, address, &configuration, Some(self.proxy_core), home)?;
        let load = Load::new(*setup, address, self.identity.cert.der())?;

        let runtime = Builder::new_current_thread().enable_all().build()?;
        let clients = runtime.block_on(load.open())?;
        runtime.block_on(load.run(&clients, WARM_UP))?;
        let (cpu, requests) = (proxy.cpu()?, upstream.counted()?.calls);
        let calls = runtime.block_on(load.run(&clients, self.duration))? as f64;
        let cpu = proxy.cpu()?.saturating_sub(cpu);
        let requests = (upstream.counted()?.calls - requests) as f64;
        ensure!(
            !setup.batches() || requests < calls,
            "no calls were merged, so no figure is taken from this run"
        );
        let figures = Figures {
            cpu_us: cpu.as_secs_f64() * 1e6 / calls,
            calls_per_batch: calls / requests,
            peak_mib: proxy.peak_mib()?,
        };
        drop(proxy);
        upstream.end()?;
        Ok(figures)
    }
}
