//! `ferry bench call`: generates load on any unary method from a JSON template. With `--compare`,
//! it runs the same load against a second server and compares the results.

use std::{mem, num::NonZeroU32, path::PathBuf, process::ExitCode, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail};
use ferry_base::{printable::printable, redact::without_values};
use ferry_load::{Calls, Content};
use ferry_policy::Descriptors;
use prost_reflect::MethodDescriptor;
use serde_json::{Value, json};

use super::{
    AfterTimeout, Arrivals, CALLERS, Deadline, Form, LoadPlan, OPEN_CALLERS, Rate, Report, Timeout,
    at_least_one, connections_for, exit_code, milliseconds, parse_duration, target,
    until_interrupted,
};
use crate::cli::{
    Output, Usage, print_json, print_line,
    service::{self, Header},
    stderr::say,
};

/// The duration of a load when neither `--duration` nor `--count` is given.
const DURATION: Duration = Duration::from_secs(10);
/// The load settings that apply only to `create-session`. The JSON report omits them.
const OF_SESSIONS: [&str; 4] = ["form", "batch_size", "value_bytes", "client_id_prefix"];

/// The flags of `ferry bench call`.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Call {
    /// The method: package.Service/Method
    #[arg(value_name = "METHOD")]
    method: String,
    /// The request in JSON, or @FILE. {{n}} stands for the call's number, {{uuid}} for a new UUID,
    /// and {{run}} for a string that is unique to the run. The other placeholders of samples work
    /// too
    #[arg(long, short, value_name = "JSON", default_value = "{}")]
    data: String,
    /// The server, without TLS
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:1229")]
    address: String,
    /// Afterwards, run the same load against this server, and print the ratios
    #[arg(long, value_name = "HOST:PORT")]
    compare: Option<String>,
    /// A .proto file, a descriptor set, or a folder of imports; repeat it for several. By default,
    /// ferry uses server reflection
    #[arg(long, value_name = "PATH")]
    descriptors: Vec<PathBuf>,
    /// Send this header with every call; repeat it for several
    #[arg(long, short = 'H', value_name = "NAME:VALUE", value_parser = service::header)]
    header: Vec<Header>,
    /// End after this many calls
    #[arg(long, value_parser = at_least_one::<u64>)]
    count: Option<u64>,
    /// Stop sending after this long (default: 10s, unless --count is given)
    #[arg(long, value_parser = parse_duration)]
    duration: Option<Duration>,
    /// The number of callers, each with at most one call in flight (default: 100, or 10000 with
    /// --rate)
    #[arg(long, value_parser = at_least_one::<NonZeroU32>)]
    concurrency: Option<NonZeroU32>,
    /// Send this many calls a second, as a Poisson process, whether or not earlier ones were
    /// answered
    #[arg(long, value_parser = at_least_one::<NonZeroU32>)]
    rate: Option<NonZeroU32>,
    /// TCP connections (default: one for every 500 callers, but at least 4)
    #[arg(long, value_parser = at_least_one::<NonZeroU32>)]
    connections: Option<NonZeroU32>,
    #[command(flatten)]
    timeout: Timeout,
    /// How to print the report
    #[arg(long, visible_alias = "format", value_enum, default_value_t = Output::Table)]
    output: Output,
}

impl Call {
    pub(in crate::cli) async fn run(self) -> Result<ExitCode> {
        let addresses = std::iter::once(&self.address).chain(&self.compare);
        let plans = addresses
            .map(|it| self.plan(it))
            .collect::<Result<Vec<_>>>()?;
        let selector = ferry_policy::selector(&self.method);
        let method = self.described(&selector).await?;
        let template = match self.data.strip_prefix('@') {
            Some(file) => ferry_verify::read_input(file.as_ref())
                .with_context(|| format!("--data @{file}"))?,
            None => self.data.clone(),
        };
        if let Some(warning) = ferry_verify::placeholder_warning(&template, false) {
            say(format_args!("warning: --data: {warning}"));
        }
        let (mut reports, mut interrupted) = (Vec::new(), false);
        for plan in plans {
            let calls = self.calls(&selector, &method, &template)?;
            let report;
            (report, interrupted) =
                until_interrupted(plan, Content::Calls(calls), method.name()).await?;
            reports.push(self.redacted(report));
            if interrupted {
                break;
            }
        }
        self.print(&selector, &reports)?;
        for warning in reports.iter().flat_map(|it| &it.warnings) {
            say(format_args!(
                "warning: {}",
                printable(&warning.replace("sessions", "calls"))
            ));
        }
        Ok(exit_code(&reports, interrupted))
    }

    fn plan(&self, address: &str) -> Result<LoadPlan> {
        let concurrency = self
            .concurrency
            .unwrap_or(self.rate.map_or(CALLERS, |_| OPEN_CALLERS));
        let plan = LoadPlan {
            target: target(address)?,
            form: Form::Legacy,
            batch_size: NonZeroU32::MIN,
            connections: self.connections.unwrap_or(connections_for(concurrency)),
            concurrency,
            rate: self.rate.map(|sessions_per_sec| Rate {
                sessions_per_sec,
                arrivals: Arrivals::Poisson,
            }),
            count: self.count,
            duration: self.duration.or(self.count.is_none().then_some(DURATION)),
            timeout: self.timeout.duration(),
            after_timeout: AfterTimeout::NextSession,
            deadline: Deadline::Announced,
            value_bytes: 0,
            client_id_prefix: String::new(),
        };
        Ok(plan.checked().map_err(Usage::from)?)
    }

    /// Looks up the method's descriptor in the `--descriptors` files, or by reflection if none is
    /// given. The built-in descriptors are the fallback. Fails for a streaming method.
    async fn described(&self, selector: &str) -> Result<MethodDescriptor> {
        let reflected = match self.descriptors.is_empty() {
            true => {
                let client = service::client(&service::policy_for(&self.address, "")?)?;
                Some(client.reflect(&service::headers(&self.header)).await)
            }
            false => None,
        };
        let set = reflected.as_ref().and_then(|it| it.as_deref().ok());
        let descriptors = Descriptors::of(&self.descriptors, set).map_err(anyhow::Error::msg)?;
        let method = match (descriptors.method(selector), reflected) {
            (Ok(method), _) => method,
            (Err(_), Some(Err(error))) => bail!("{}: {error}; or give --descriptors", self.address),
            (Err(why), _) => bail!("{selector}: {why}"),
        };
        if method.is_client_streaming() || method.is_server_streaming() {
            bail!("{selector}: streams: must have one request and one reply");
        }
        Ok(method)
    }

    fn calls(&self, selector: &str, method: &MethodDescriptor, template: &str) -> Result<Calls> {
        let template = super::template::Template::new(template, method.input());
        let message = move |number: u64| template.message(number);
        // Try call numbers of several lengths, up to the highest, so that a template that fails for
        // some of them is rejected before the load starts.
        let last = self.count.map_or(i32::MAX as u64, |count| count - 1);
        for number in [0, 1, 10, 100, 1_000, last] {
            message(number.min(last)).context("--data")?;
        }
        let headers = self.header.iter().map(|Header(name, value)| {
            (
                name.to_string(),
                String::from_utf8_lossy(value.as_bytes()).into_owned(),
            )
        });
        Ok(Calls {
            path: format!("/{selector}"),
            headers: headers.collect(),
            message: Arc::new(move |number| message(number).unwrap_or_default()),
        })
    }

    /// Removes the values of `--header` from the server's error texts in `report`.
    fn redacted(&self, mut report: Report) -> Report {
        let headers = service::headers(&self.header);
        for (error, count) in mem::take(&mut report.errors) {
            let error = without_values(&error, &headers);
            *report.errors.entry(error).or_default() += count;
        }
        report
    }

    fn print(&self, selector: &str, reports: &[Report]) -> Result<()> {
        let ratio = |of: fn(&Report) -> f64| of(&reports[reports.len() - 1]) / of(&reports[0]);
        let rate = ratio(|it| it.avg_ops_per_sec);
        let (p50, p99) = (ratio(|it| it.latency_ms.p50), ratio(|it| it.latency_ms.p99));
        match (self.output, reports) {
            (Output::Json, [first, second]) => print_json(&json!({
                "address": in_json(selector, first),
                "compare": in_json(selector, second),
                "ratio": {"avg_ops_per_sec": rate, "p50": p50, "p99": p99},
            })),
            (Output::Json, _) => print_json(&in_json(selector, &reports[0])),
            (Output::Table, _) => {
                for report in reports {
                    let target = report.config.target.to_string();
                    print_line(report.table_of([selector, &target], "calls"))?;
                }
                let [first, second] = reports else {
                    return Ok(());
                };
                print_line(format_args!(
                    "{} has {rate:.2} times the calls/s of {}, {p50:.2} times the p50 and {p99:.2} \
                     times the p99 ({} against {})",
                    second.config.target,
                    first.config.target,
                    milliseconds(second.latency_ms.p99),
                    milliseconds(first.latency_ms.p99),
                ))
            }
        }
    }
}

fn in_json(selector: &str, report: &Report) -> Value {
    let mut json = json!(report);
    if let Some(config) = json["config"].as_object_mut() {
        config.retain(|key, _| !OF_SESSIONS.contains(&&**key));
        config.insert("method".into(), selector.into());
    }
    json
}
