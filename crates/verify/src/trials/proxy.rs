//! Runs the real proxy in this process, with the policy changed so that calls which are sent at
//! once share a batch. The passes and the last trials send their calls through it.

use std::{net::Ipv4Addr, time::Duration};

use anyhow::Result;
use ferry_layers::{
    batch::Close,
    limit::{Algorithm, LimitSettings},
};
use ferry_policy::{Listen, Mode, Policy};
use ferry_proxy::telemetry::Metrics;

use crate::{
    edit::draft::rule_of,
    host::{Host, Started},
};

/// How long a window waits. It is long enough for all calls that are sent at once to join it.
const LINGER: Duration = Duration::from_millis(100);
/// The limit on buffered bytes. It is far more than any samples need, so that the proxy sheds none.
const ROOM_BYTES: usize = usize::MAX >> 4;

/// A running proxy, with its metrics and its changed policy.
pub(crate) struct Proxy {
    pub(crate) started: Started,
    metrics: Metrics,
    pub(crate) policy: Policy,
}

impl Proxy {
    /// Starts a proxy for `policy` on the loopback interface, with one batch in flight at a time.
    /// It batches every method regardless of its mode, except the `forwarded` ones.
    pub(crate) async fn start(
        host: &dyn Host,
        policy: &Policy,
        forwarded: &[&str],
    ) -> Result<Self> {
        let mut policy = policy.clone().always_merging();
        policy.listen = vec![Listen::from(std::net::SocketAddr::from((
            Ipv4Addr::LOCALHOST,
            0,
        )))];
        (policy.admin, policy.guards) = (None, ferry_policy::Guards::default());
        policy.guards.max_unfinished_bytes = ROOM_BYTES;
        (policy.telemetry.explain, policy.telemetry.traces) = (true, None);
        policy.upstream.limit = LimitSettings {
            algorithm: Algorithm::Fixed,
            min: 1,
            max: 1,
        };
        for method in &mut policy.methods {
            method.mode = match forwarded.contains(&&method.path[1..]) {
                true => Mode::Off,
                false => Mode::Enforce,
            };
            (method.window.close, method.window.linger) = (Close::Fixed, LINGER);
            method.queue.max_wait = Duration::from_secs(3_600);
            method.queue.max_bytes = ROOM_BYTES;
        }
        let metrics = Metrics::default();
        Ok(Self {
            started: host.start_proxy(&policy, metrics.clone()).await?,
            metrics,
            policy,
        })
    }

    /// Returns whether any batch of this method held more than one call.
    pub(crate) fn has_merged(&self, selector: &str) -> bool {
        use ferry_base::telemetry::names::{BATCH_ENTRIES, QUEUE_SECONDS};
        let families = self.metrics.registry().gather();
        let count = |name: &str| -> u64 {
            let series = families
                .iter()
                .filter(|it| it.name() == name)
                .flat_map(|it| it.get_metric());
            let own = series.filter(|it| {
                it.get_label()
                    .iter()
                    .any(|label| label.value().ends_with(selector))
            });
            own.map(|it| it.get_histogram().get_sample_count()).sum()
        };
        count(QUEUE_SECONDS) > count(BATCH_ENTRIES)
    }

    /// Returns whether a batch of several calls of this method has succeeded.
    pub(crate) fn has_shared_answer(&self, selector: &str) -> bool {
        let rule = rule_of(&self.policy, selector);
        rule.is_some_and(|rule| (self.started.has_shared_answer)(&rule.path))
    }
}
