//! Sends every request of `ferry verify`, directly or through a proxy. It retries after transient
//! errors, and stops before more records are written than were announced.

use std::{
    cell::{Cell, RefCell},
    process::Command,
    rc::Rc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use ferry_base::printable::printable;
use ferry_draft::Effect;
use ferry_proxy::{
    call::{EXPLAIN, is_transient},
    upstream::{RemoteClient, Replies},
};
use http::{HeaderMap, HeaderValue};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::{
    compare::Answer,
    pace::Pace,
    proxy::Proxy,
    troubles::{STRIKES, Sent, Trouble, Troubles},
};
use crate::{
    host::Host,
    samples::{Sample, Samples, relations, run::Run, template::Needs},
};

/// The first pause before an attempt is repeated. It doubles with each attempt.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// The error that ends a verification if the server cannot be reached. It holds the reason.
#[derive(Debug, thiserror::Error)]
#[error("the upstream cannot be reached: {0}")]
pub struct Unreachable(String);

/// The staging server.
pub(crate) struct Server {
    pub(crate) host: Rc<dyn Host>,
    pub(crate) direct: RemoteClient,
    pub(crate) headers: HeaderMap,
    pub(crate) timeout: Duration,
    /// The shell command from `--reset`, which restores the server's data.
    pub(crate) reset: Option<String>,
    pub(crate) allows_writes: bool,
    /// The most records that may be written.
    pub(crate) max_records: Cell<usize>,
    /// The records written so far.
    pub(crate) records: Cell<usize>,
    pub(crate) pace: Pace,
    pub(crate) troubles: RefCell<Troubles>,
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

    /// Repeats `attempt` with back-off until it meets no [`Trouble`]. After `STRIKES` repeats,
    /// gives up if the credentials are rejected, or once about `timeout` has passed.
    ///
    /// A write that met a trouble may have been applied, so each attempt must use new keys.
    pub(crate) async fn with_retries<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<T>,
    ) -> Result<T> {
        let mut troubled_since = None;
        let mut holds = Vec::new();
        let mut pause = FIRST_PAUSE;
        loop {
            let trouble = match Box::pin(attempt()).await {
                Ok(result) => return Ok(result),
                Err(error) => error.downcast::<Trouble>()?,
            };
            let waited = troubled_since.get_or_insert_with(Instant::now).elapsed();
            if holds.len() == STRIKES as usize {
                self.host.say(format_args!("note: {trouble}; waiting"));
            }
            if holds.len() >= STRIKES as usize {
                ensure!(
                    trouble.status.code() != Code::Unauthenticated,
                    "{trouble}, although it succeeded before; renew the credentials, and verify again"
                );
                ensure!(
                    waited + pause < self.timeout,
                    "{trouble}, also after a wait. That says nothing about batching; verify again once the server has recovered, or wait longer with --timeout"
                );
            }
            holds.push(self.pace.slow_down());
            sleep(pause).await;
            pause *= 2;
        }
    }

    /// Decides whether an unusual `kind` of request has itself caused the [`Trouble`] in its
    /// `result`. `control` sends a valid request of the same method. Once that kind has failed
    /// `STRIKES` times in a row while the control passed, the status is returned as its answer.
    /// Until then it stays an error, so that the caller retries.
    pub(crate) async fn attribute(
        &self,
        selector: &str,
        kind: &str,
        result: Result<Result<Replies, Status>>,
        control: impl AsyncFnOnce() -> Result<()>,
    ) -> Result<Result<Replies, Status>> {
        let reset_strikes = || self.troubles.borrow_mut().reset_strikes(selector, kind);
        let trouble = match result {
            Ok(answer) => {
                reset_strikes();
                return Ok(answer);
            }
            Err(error) => error.downcast::<Trouble>()?,
        };
        Box::pin(control()).await.inspect_err(|_| reset_strikes())?;
        if self
            .troubles
            .borrow_mut()
            .strike(selector, kind, trouble.status.code())
        {
            return Ok(Err(trouble.status));
        }
        Err(trouble.into())
    }

    /// Calls the method of `sample` with `message`, directly or through a `proxy`. A direct read is
    /// retried after a [`Trouble`].
    pub(crate) async fn call(
        &self,
        proxy: Option<&Proxy>,
        sample: &Sample,
        message: Bytes,
    ) -> Result<Answer> {
        let attempt = async || self.call_once(proxy, sample, message.clone()).await;
        let result = if sample.effect == Effect::Read && proxy.is_none() {
            self.with_retries(attempt).await?
        } else {
            attempt().await?
        };
        Ok(Answer::of(result, &sample.method.output()))
    }

    /// Calls the method of `sample` with `message`, directly or through a `proxy`, without retries.
    pub(crate) async fn call_once(
        &self,
        proxy: Option<&Proxy>,
        sample: &Sample,
        message: Bytes,
    ) -> Result<Result<Replies, Status>> {
        self.charge(sample.records())?;
        self.send(proxy, &format!("/{}", sample.selector), sample, message)
            .await
    }

    /// Sends a request like [`Self::exchange`], but waits for the [`Pace`] first, and returns a
    /// [`Trouble`] as the outer error.
    pub(crate) async fn send(
        &self,
        proxy: Option<&Proxy>,
        path: &str,
        sample: &Sample,
        message: Bytes,
    ) -> Result<Result<Replies, Status>> {
        if sample.effect == Effect::Read {
            self.pace.catch_up().await;
        }
        // Do not space out calls through the proxy, which must arrive together to merge.
        if proxy.is_none() {
            self.pace.turn().await;
        }
        let result = self.exchange(proxy, path, sample, message).await?;
        let sent = Sent {
            line: sample.line,
            path: path.to_owned(),
        };
        if let Err(status) = &result
            && self
                .troubles
                .borrow()
                .is_trouble(&sent, status, proxy.is_some())
        {
            let status = status.clone();
            bail!(Trouble { sent, status });
        }
        self.pace.on_answer();
        Ok(result)
    }

    /// Returns a new run, after creating the records that `sample` needs.
    pub(crate) async fn fresh_run_for(&self, sample: &Sample, samples: &Samples) -> Result<Run> {
        let callable = Vec::from_iter(samples.all().filter(|other| self.may_call(other)));
        let setups = relations::setups(sample, &callable, &Needs::default());
        self.with_retries(async || self.set_up(&setups, Run::fresh()).await)
            .await
    }

    /// Sends the `setups` in `run`, and returns the run with their replies.
    pub(crate) async fn set_up(&self, setups: &[&Sample], mut run: Run) -> Result<Run> {
        for setup in setups {
            self.run(setup, &mut run).await?;
        }
        Ok(run)
    }

    /// Sends `sample` directly, and stores its reply in `run`. Returns `None` if its request cannot
    /// be built, as when a reply that it needs is missing.
    pub(crate) async fn run(&self, sample: &Sample, run: &mut Run) -> Result<Option<Answer>> {
        let Ok(message) = sample.message(run) else {
            return Ok(None);
        };
        let answer = self.call(None, sample, message).await?;
        keep_reply(sample, &answer, run);
        Ok(Some(answer))
    }

    /// Sends `message` to `path` at once, with the metadata of `sample`. Fails with [`Unreachable`]
    /// if the server is down.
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
        if sample.effect != Effect::Read {
            self.pace.on_write();
        }
        let sent = Sent {
            line: sample.line,
            path: path.to_owned(),
        };
        let mut troubles = self.troubles.borrow_mut();
        troubles.on_result(sent, result.as_ref().err());
        if result.as_ref().is_err_and(is_transient)
            && let Some(why) = self.direct.unreachable()
        {
            bail!(Unreachable(
                printable(&why).into_owned() + &troubles.last_samples()
            ));
        }
        Ok(result)
    }

    /// Counts `records` that are about to be written. Fails if they would exceed the announced
    /// number.
    pub(crate) fn charge(&self, records: usize) -> Result<()> {
        let total = self.records.get() + records;
        ensure!(
            total <= self.max_records.get(),
            "stopped, to write no more than the {} records that were announced",
            self.max_records.get()
        );
        self.records.set(total);
        Ok(())
    }
}

/// Stores the `answer` to `sample` in `run` for later samples to use, if the sample has a name.
pub(crate) fn keep_reply(sample: &Sample, answer: &Answer, run: &mut Run) {
    if let Some(name) = &sample.name
        && let Some(reply) = answer.whole_reply()
    {
        run.on_reply(name, sample.in_both_forms(reply));
    }
}
