//! Sends the calls of `ferry verify`, and keeps them within the announced number of records.

use std::{cell::Cell, net::Ipv4Addr, process::Command, rc::Rc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use ferry_layers::{
    batch::Close,
    limit::{Algorithm, LimitSettings},
};
use ferry_policy::{Listen, Mode, Policy};
use ferry_proxy::{
    call::EXPLAIN,
    telemetry::Metrics,
    upstream::{RemoteClient, Replies},
};
use http::{HeaderMap, HeaderValue};
use tonic::{Code, Status};

use super::compare::Answer;
use crate::{
    edit::draft::rule_of,
    host::{Host, Started},
    samples::{Sample, run::Run},
};

/// How long a window waits, so that all calls that are sent at once share it.
const LINGER: Duration = Duration::from_millis(100);
/// More than all samples have, so that the proxy sheds none.
const ROOM_BYTES: usize = usize::MAX >> 4;

/// No connection to the server can be made, for this reason.
#[derive(Debug, thiserror::Error)]
#[error("the upstream cannot be reached: {0}")]
pub struct Unreachable(String);

/// The staging server.
pub(crate) struct Server {
    pub(crate) host: Rc<dyn Host>,
    pub(crate) direct: RemoteClient,
    pub(crate) headers: HeaderMap,
    pub(crate) timeout: Duration,
    /// The shell command that restores its data.
    pub(crate) reset: Option<String>,
    pub(crate) allows_writes: bool,
    /// The most records that may be written.
    pub(crate) max_records: usize,
    /// How many have been.
    pub(crate) records: Cell<usize>,
}

/// The real proxy, started in this process with windows that wait.
pub(crate) struct Proxy {
    started: Started,
    metrics: Metrics,
    pub(crate) policy: Policy,
}

impl Server {
    pub(crate) fn may_call(&self, sample: &Sample) -> bool {
        self.allows_writes || sample.is_declared_read
    }

    pub(crate) fn reset(&self) -> Result<()> {
        if let Some(reset) = &self.reset {
            let mut shell = Command::new("sh");
            let ended = shell.args(["-c", reset]).stdout(std::io::stderr()).status();
            let ended = ended.context("--reset")?;
            ensure!(ended.success(), "--reset: {ended}");
        }
        Ok(())
    }

    /// Calls the method of `sample` with `message`, directly or through a `proxy`.
    pub(crate) async fn call(
        &self,
        proxy: Option<&Proxy>,
        sample: &Sample,
        message: Bytes,
    ) -> Result<Answer> {
        self.charge(sample.records())?;
        let path = format!("/{}", sample.selector);
        let result = self.exchange(proxy, &path, sample, message).await?;
        Ok(Answer::of(result, &sample.method.output()))
    }

    /// Sends `sample` directly, and keeps its reply in `run`.
    pub(crate) async fn run(&self, sample: &Sample, run: &mut Run) -> Result<Option<Answer>> {
        let Ok(message) = sample.message(run) else {
            return Ok(None);
        };
        let answer = self.call(None, sample, message).await?;
        keep_reply(sample, &answer, run);
        Ok(Some(answer))
    }

    /// Sends a `message` to `path`, with the metadata of `sample`.
    pub(crate) async fn exchange(
        &self,
        proxy: Option<&Proxy>,
        path: &str,
        sample: &Sample,
        message: Bytes,
    ) -> Result<Result<Replies, Status>> {
        let mut headers = self.headers.clone();
        headers.extend(sample.metadata.clone());
        if proxy.is_some() {
            headers.insert(EXPLAIN, HeaderValue::from_static("1"));
        }
        let to = proxy.map_or(&self.direct, |proxy| &proxy.started.client);
        let result = to.exchange(path, headers, message, self.timeout).await;
        if result
            .as_ref()
            .is_err_and(|it| it.code() == Code::Unavailable)
            && let Some(why) = to.unreachable()
        {
            bail!(Unreachable(why));
        }
        Ok(result)
    }

    /// Counts `records` that are about to be written.
    pub(crate) fn charge(&self, records: usize) -> Result<()> {
        let total = self.records.get() + records;
        ensure!(
            total <= self.max_records,
            "stopped, to write no more than the {} records that were announced",
            self.max_records
        );
        self.records.set(total);
        Ok(())
    }
}

/// Lets later samples of `run` use the `answer` to `sample`.
pub(crate) fn keep_reply(sample: &Sample, answer: &Answer, run: &mut Run) {
    if let Some(name) = &sample.name
        && let Some(reply) = answer.whole_reply()
    {
        run.on_reply(name, reply);
    }
}

impl Proxy {
    /// Starts `policy` on the loopback, one batch at a time. It batches every method whatever its
    /// mode, except the `forwarded` ones.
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
        policy.limit = LimitSettings {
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

    /// Whether any batch of this method held more than one call.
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

    /// Whether such a batch has succeeded.
    pub(crate) fn has_shared_answer(&self, selector: &str) -> bool {
        let rule = rule_of(&self.policy, selector);
        rule.is_some_and(|rule| (self.started.has_shared_answer)(&rule.path))
    }
}
