//! `ferry verify`: sends sample requests singly and through a policy, and compares the answers.
//!
//! The batched calls pass through the real proxy, started in this process with windows that wait.

mod compare;
mod cost;
mod report;
mod samples;
mod trials;

use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    path::PathBuf,
    process::{Command, ExitCode},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use ferry_layers::{
    batch::Close,
    limit::{Algorithm, LimitSettings},
    wire::rules::Audit,
};
use ferry_policy::{AddressOverrides, Listen, Method, Mode, Policy, Source};
use ferry_proxy::{
    telemetry::{EXPLAIN, Metrics},
    upstream::RemoteClient,
};
use futures_util::future::try_join_all;
use http::HeaderValue;
use tonic::Code;

use self::{
    compare::Answer,
    report::Findings,
    samples::{Group, Sample},
    trials::Trials,
};
use super::{
    bench::{at_least_one, parse_duration},
    check::Format,
    service::{self, Described, Header},
    stderr::say,
};
use crate::stack::Stack;

/// How long a window waits, so that all calls that are sent at once share it.
const LINGER: Duration = Duration::from_millis(100);
/// The most calls that are sent at once.
const AT_ONCE: usize = 100;
/// More than all samples have, so that the proxy sheds none.
const ROOM_BYTES: usize = usize::MAX >> 4;

/// The flags of `ferry verify`.
#[derive(Debug, clap::Args)]
pub(super) struct Verify {
    /// The policy file. Its methods are batched here whatever their mode
    #[arg(long, visible_alias = "config", value_name = "FILE")]
    policy: PathBuf,
    /// The samples, or - for standard input. Each line is a request in JSON, or {"method": …,
    /// "request": …, "metadata": …}. {{run}} stands for a word that is new in each pass
    #[arg(value_name = "SAMPLES")]
    samples: PathBuf,
    /// Call this staging server instead of the policy's upstream
    #[arg(long, value_name = "URL")]
    upstream: Option<String>,
    /// The method of samples that name none
    #[arg(long, value_name = "METHOD")]
    method: Option<String>,
    /// Call methods that may write, too. Each sample is sent twice in each order, and one many times
    #[arg(long)]
    allow_writes: bool,
    /// A shell command that restores the server's data; it runs before each pass
    #[arg(long, value_name = "COMMAND")]
    reset: Option<String>,
    /// Do not compare this field, such as create_time or header.revision; repeat it for several
    #[arg(long, value_name = "FIELD", value_delimiter = ',')]
    ignore: Vec<String>,
    /// Fail also if only metadata, or the text or details of an error, differ, or if no shared batch succeeded
    #[arg(long)]
    strict: bool,
    /// How many orders to try: as written, reversed, and then shuffled
    #[arg(long, value_name = "N", default_value = "3", value_parser = at_least_one::<u32>)]
    orders: u32,
    /// Send this header with every call; repeat it for several
    #[arg(long, short = 'H', value_name = "NAME:VALUE", value_parser = service::header)]
    header: Vec<Header>,
    /// How long one call may take
    #[arg(long, default_value = "30s", value_parser = parse_duration)]
    timeout: Duration,
    /// How to print the result
    #[arg(long, value_enum, default_value = "text")]
    format: Format,
}

/// The samples of each method that is called, in one order.
type Pass<'a> = Vec<(&'a Group, Vec<&'a Sample>)>;

impl Verify {
    pub(super) async fn run(self) -> Result<ExitCode> {
        let source = Source::new(self.policy.clone(), AddressOverrides::default());
        let source = source.with_endpoints(Vec::from_iter(self.upstream.clone()));
        let Described {
            policy,
            descriptors,
            ..
        } = Described::read(source, &self.header).await?;
        let groups = samples::read(&self.samples, self.method.as_deref(), &policy, &descriptors)?;
        let is_called = |group: &Group| {
            self.allow_writes
                || listed(&policy, group).plan.rules().read
                || ferry_policy::has_no_side_effects(&group.method)
        };
        let new = |it: &Group| Findings::new(&it.selector, it.samples.len(), !is_called(it));
        let mut findings: Vec<_> = groups.iter().map(new).collect();
        let called: Vec<_> = groups.iter().filter(|group| is_called(group)).collect();
        if !called.is_empty() {
            let findings = findings.iter_mut().filter(|it| !it.skipped).collect();
            self.compare(&policy, &called, findings).await?;
        }
        let fails = |found: &Findings| found.fails() || self.strict && found.lacks_shared_answer();
        let ok = !called.is_empty() && !findings.iter().any(fails);
        match self.format {
            Format::Json => super::print_json(&serde_json::json!({"ok": ok, "methods": findings}))?,
            Format::Text => {
                let text: String = findings.iter().map(ToString::to_string).collect();
                super::print_result(text.as_bytes())?;
            }
        }
        if findings.iter().any(Findings::differs_in_reply) {
            say(
                "hint: leave out fields that change by themselves, such as times, with --ignore FIELD",
            );
        }
        if policy.metadata.by_authority() && findings.iter().any(Findings::was_misrouted) {
            say(
                "hint: after HTTP 404, the upstream may route by host. To send its own name, write metadata: {ignore: [\":authority\"]}",
            );
        } else if findings.iter().any(Findings::differs) {
            self.hint(&called);
        }
        Ok(if ok {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }

    async fn compare(
        &self,
        policy: &Policy,
        groups: &[&Group],
        mut findings: Vec<&mut Findings>,
    ) -> Result<()> {
        let (direct, metrics) = (service::client(policy)?, Metrics::default());
        let proxy = Stack::proxy(&waiting(policy), None, metrics.clone()).await?;
        let through = service::client(&service::policy_for(&proxy.local_addr().to_string(), "")?)?;
        let mut invalid_lines = BTreeSet::new();
        for order in 1..=self.orders.saturating_add(1) {
            let mut pass: Pass<'_> = groups.iter().map(|it| (*it, ordered(it, order))).collect();
            if order > self.orders {
                // The invalid samples may have spoiled every batch, so a last pass leaves them out.
                let is_spoiled = |group: &&Group| {
                    has_merged(&metrics, &group.selector)
                        && !listed(policy, group).plan.has_shared_answer()
                };
                if invalid_lines.is_empty()
                    || !groups.iter().any(is_spoiled)
                    || findings.iter().any(|found| found.differs())
                {
                    break;
                }
                for (_, samples) in &mut pass {
                    samples.retain(|sample| !invalid_lines.contains(&sample.line));
                }
            }
            let single = match self.send(&direct, &pass, 1).await {
                Ok(answers) => answers,
                Err(error) => return Err(service::with_cure(error, policy, &direct).await),
            };
            let batched = self.send(&through, &pass, AT_ONCE).await?;
            let mut answers = single.iter().zip(&batched);
            for ((group, samples), findings) in pass.iter().zip(&mut findings) {
                let allowed = self.allowed(listed(policy, group));
                for (sample, (single, batched)) in samples.iter().zip(&mut answers) {
                    findings.count(single, batched);
                    if single.status().0 != "OK" {
                        invalid_lines.insert(sample.line);
                    }
                    for difference in single.differences(batched, &allowed) {
                        findings.add((sample.line, order), difference, self.strict);
                    }
                }
            }
        }
        for (group, findings) in groups.iter().zip(findings) {
            if has_merged(&metrics, &group.selector) {
                findings.on_merged(listed(policy, group).plan.has_shared_answer());
                self.reset()?;
                let (method, headers) = (listed(policy, group), service::headers(&self.header));
                let allowed = &self.allowed(method);
                Trials {
                    to: &direct,
                    method,
                    group,
                    allowed,
                    headers,
                    timeout: self.timeout,
                }
                .run(findings)
                .await;
                findings.advise_on_cost(
                    policy
                        .resolve()
                        .methods
                        .iter()
                        .any(|state| state.path == method.path && state.kind.cheap_entries),
                );
                findings.advise_on_missing(method.plan.rules());
            }
        }
        Ok(())
    }

    /// Sends the samples of one method after the other, so many `at_once`.
    async fn send(
        &self,
        to: &RemoteClient,
        pass: &Pass<'_>,
        at_once: usize,
    ) -> Result<Vec<Answer>> {
        self.reset()?;
        let (run, mut answers) = (service::fresh_run(), Vec::new());
        let call = async |group: &Group, sample: &Sample| -> Result<Answer> {
            let mut headers = service::headers(&self.header);
            headers.extend(sample.metadata.clone());
            if at_once > 1 {
                headers.insert(EXPLAIN, HeaderValue::from_static("1"));
            }
            let (path, message) = (
                format!("/{}", group.selector),
                sample.message(&group.method, &run)?,
            );
            let result = to.exchange(&path, headers, message, self.timeout).await;
            if result
                .as_ref()
                .is_err_and(|it| it.code() == Code::Unavailable)
                && let Some(why) = to.unreachable()
            {
                bail!("the upstream cannot be reached: {why}");
            }
            Ok(Answer::of(result, &group.method.output(), &run))
        };
        for (group, samples) in pass {
            for samples in samples.chunks(at_once) {
                answers.extend(try_join_all(samples.iter().map(|it| call(group, it))).await?);
            }
        }
        Ok(answers)
    }

    fn reset(&self) -> Result<()> {
        if let Some(reset) = &self.reset {
            let mut shell = Command::new("sh");
            let ended = shell.args(["-c", reset]).stdout(std::io::stderr()).status();
            let ended = ended.context("--reset")?;
            ensure!(ended.success(), "--reset: {ended}");
        }
        Ok(())
    }

    /// What may differ in the answers of `method`.
    fn allowed(&self, method: &Method) -> Audit {
        let mut allowed = method.plan.rules().audit.clone().unwrap_or_default();
        allowed.ignore.extend_from_slice(&self.ignore);
        allowed
    }

    fn hint(&self, groups: &[&Group]) {
        let mut samples = groups.iter().flat_map(|group| &group.samples);
        if self.allow_writes && self.reset.is_none() && !samples.any(Sample::differs_by_run) {
            say(
                "hint: each pass finds what the last one wrote; put {{run}} into the samples' keys, or give --reset",
            );
        }
    }
}

fn listed<'a>(policy: &'a Policy, group: &Group) -> &'a Method {
    let found = policy
        .methods
        .iter()
        .find(|it| it.path[1..] == group.selector);
    found.expect("samples are of the policy's methods")
}

/// `policy` on the loopback, with every method batched, one batch at a time.
fn waiting(policy: &Policy) -> Policy {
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
        method.mode = Mode::Enforce;
        (method.window.close, method.window.linger) = (Close::Fixed, LINGER);
        method.queue.max_wait = Duration::from_secs(3_600);
        method.queue.max_bytes = ROOM_BYTES;
    }
    policy
}

/// The samples as written, reversed, or shuffled alike in every run.
fn ordered(group: &Group, order: u32) -> Vec<&Sample> {
    let mut samples: Vec<_> = group.samples.iter().collect();
    match order {
        1 => {}
        2 => samples.reverse(),
        _ => fastrand::Rng::with_seed(order.into()).shuffle(&mut samples),
    }
    samples
}

/// Whether more calls of this method have left than batches.
fn has_merged(metrics: &Metrics, selector: &str) -> bool {
    use ferry_base::telemetry::names::{BATCH_ENTRIES, QUEUE_SECONDS};
    let families = metrics.registry().gather();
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
