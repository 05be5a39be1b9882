//! `ferry verify`: sends sample requests singly and in batches, compares the answers and the stored
//! records, and can write what it has found into the policy.
//!
//! `passes` sends the samples as they are through the real proxy. `trials` derives further batches
//! from them, `judge` says what callers would get of those under a rule, and `conclusion` finds the
//! keys under which they get what direct calls do.

mod capacity;
mod compare;
mod conclusion;
mod cost;
mod draft;
mod judge;
mod keys;
mod lab;
mod limited;
mod oddity;
mod passes;
mod policy_file;
mod relations;
mod report;
mod run;
mod samples;
mod server;
mod session;
mod speed;
mod summary;
mod template;
mod timing;
mod trial;
mod trials;
mod write;

use std::{cell::Cell, fs, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context as _, Result};
use ferry_policy::{AddressOverrides, Method, Policy, Source};

use self::{
    draft::Draft, policy_file::PolicyFile, report::Findings, samples::Samples, server::Server,
    session::Session, summary::Summary,
};
use super::{
    bench::{at_least_one, parse_duration},
    check::Format,
    service::{self, Described, Header},
    stderr::say,
};

/// The flags of `ferry verify`.
#[derive(Debug, clap::Args)]
pub(super) struct Verify {
    /// The policy file. Its methods are batched here whatever their mode
    #[arg(long, visible_alias = "config", value_name = "FILE")]
    policy: PathBuf,
    /// The samples, or - for standard input. Each line is a request in JSON, or {"method": …,
    /// "name": …, "request": …, "metadata": …}. {{run}} stands for a word that is new in each pass,
    /// and {{a.id}} for a field of the reply to the sample named a
    #[arg(value_name = "SAMPLES")]
    samples: PathBuf,
    /// Call this staging server instead of the policy's upstream
    #[arg(long, value_name = "URL")]
    upstream: Option<String>,
    /// The method of samples that name none
    #[arg(long, value_name = "METHOD")]
    method: Option<String>,
    /// Call methods that may write, too. ferry first prints the most records that it will write
    #[arg(long)]
    allow_writes: bool,
    /// Add to the policy the keys that the trials call for, and enforce only the methods that then pass
    #[arg(long)]
    write: bool,
    /// Do not time calls, and so do not load the server
    #[arg(long)]
    skip_timing: bool,
    /// A shell command that restores the server's data; it runs before each pass
    #[arg(long, value_name = "COMMAND")]
    reset: Option<String>,
    /// Do not compare this field; repeat it for several. Fields that vary between single calls need no flag
    #[arg(long, value_name = "FIELD", value_delimiter = ',')]
    ignore: Vec<String>,
    /// Fail also if only metadata, or the text or details of an error, differ, if no shared batch succeeded,
    /// or if the safety of a tested write is in question
    #[arg(long)]
    strict: bool,
    /// Fail also if an enforced method was skipped or has no samples, if any question stayed open,
    /// or if calls share errors without the advised settings
    #[arg(long)]
    complete: bool,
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

impl Verify {
    pub(super) async fn run(self) -> Result<ExitCode> {
        let source = Source::new(self.policy.clone(), AddressOverrides::default());
        let source = source.with_endpoints(Vec::from_iter(self.upstream.clone()));
        let Described {
            policy,
            source,
            descriptors,
        } = Described::read(source, &self.header).await?;
        let text = fs::read_to_string(&self.policy);
        let text = text.with_context(|| format!("cannot read {}", self.policy.display()))?;
        let samples = Samples::read(&self.samples, self.method.as_deref(), &policy, &descriptors)?;
        let server = Server {
            direct: service::client(&policy)?,
            headers: service::headers(&self.header),
            timeout: self.timeout,
            reset: self.reset.clone(),
            allows_writes: self.allow_writes,
            max_records: session::max_records(&self, &samples, &policy),
            records: Cell::new(0),
        };
        let original = Draft::new(&source, PolicyFile::new(text), policy);
        let session = Session {
            flags: &self,
            server: &server,
            samples: &samples,
            descriptors: &descriptors,
            original: &original,
        };
        let mut outcome = match session.run().await {
            Ok(outcome) => outcome,
            Err(error) => {
                return Err(service::with_cure(error, &original.policy, &server.direct).await);
            }
        };
        let name = self.policy.display().to_string();
        let difference = original.file.difference(&outcome.draft.file, &name);
        if !difference.is_empty() {
            original.file.save(&outcome.draft.file, &self.policy)?;
        }
        let summary = Summary::of(&outcome.findings, &outcome.draft.policy, &samples);
        outcome.is_ok &= !self.strict || summary.is_safe();
        outcome.is_ok &= !self.complete || summary.is_complete();
        match self.format {
            Format::Json => super::print_json(&serde_json::json!({
                "ok": outcome.is_ok,
                "methods": outcome.findings,
                "limited": outcome.limited,
                "summary": summary,
                "difference": self.write.then_some(&difference),
            }))?,
            Format::Text => {
                let mut text: String = outcome.findings.iter().map(ToString::to_string).collect();
                text.extend(outcome.limited.iter().map(ToString::to_string));
                if self.write {
                    text += &write::report(&name, &difference, &outcome.draft.policy);
                }
                text += &summary.to_string();
                super::print_result(text.as_bytes())?;
            }
        }
        self.hint(&outcome.findings, &original.policy, &samples);
        Ok(if outcome.is_ok {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }

    fn hint(&self, findings: &[Findings], policy: &Policy, samples: &Samples) {
        if findings.iter().any(Findings::differs_in_reply) {
            say("hint: if a field may differ in a batch, leave it out with --ignore FIELD");
        }
        let has_fresh_keys = samples.all().any(|sample| !sample.needs.is_empty());
        if policy.metadata.by_authority() && findings.iter().any(Findings::was_misrouted) {
            say(
                "hint: after HTTP 404, the upstream may route by host. To send its own name, write metadata: {ignore: [\":authority\"]}",
            );
        } else if findings.iter().any(Findings::differs)
            && self.allow_writes
            && self.reset.is_none()
            && !has_fresh_keys
        {
            say(
                "hint: each pass finds what the last one wrote; put {{run}} into the samples' keys, or give --reset",
            );
        }
    }
}

fn rule_of<'a>(policy: &'a Policy, selector: &str) -> Option<&'a Method> {
    policy.methods.iter().find(|it| it.path[1..] == *selector)
}
