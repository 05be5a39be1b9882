//! The entry point of `ferry verify`, which the command line calls. It reads the policy and the
//! samples, runs the steps, saves the edited policy, and builds the report.

use std::{
    cell::{Cell, RefCell},
    fs,
    rc::Rc,
};

use anyhow::{Context as _, Result};
use ferry_draft::Effect;
use ferry_draft::edit::PolicyFile;
use ferry_policy::{Descriptors, Policy, Source};
use ferry_proxy::upstream::RemoteClient;
use serde_json::{Value, json};

use crate::{
    credentials::Credentials,
    edit::draft::Draft,
    host::Host,
    options::Options,
    owner::{flag::Statement, promises::Promises},
    report::{
        checklist::Checklist,
        exit,
        findings::Findings,
        next_steps::{Outlook, ensure_withheld_headers, next_steps},
        questions,
        summary::Summary,
        terminal::Interview,
    },
    samples::Samples,
    steps::{
        filling,
        lifts::{self, Lifts},
        records,
        session::Session,
        superseded::without_refused_drafts,
    },
    trials::{pace::Pace, server::Server},
};

/// The most warnings about the samples that are shown.
const SHOWN_WARNINGS: usize = 5;
/// The most methods for which the report lists each passed check. With more, that takes
/// `--verbose`.
const DETAILED_METHODS: usize = 2;

/// A policy, and the server at which it is tested.
pub struct Verification<'a> {
    /// The command's options.
    pub options: &'a Options,
    /// The source of the policy, through which edited texts of it are loaded.
    pub source: &'a Source,
    /// The loaded policy, including the methods that need server reflection.
    pub policy: &'a Policy,
    /// The descriptors of all the server's methods.
    pub descriptors: &'a Descriptors,
    /// A client of the server.
    pub client: &'a RemoteClient,
    /// The program that runs the verification. It prints messages, asks questions and starts
    /// proxies.
    pub host: Rc<dyn Host>,
}

/// The result of a verification.
pub struct Report {
    /// Whether the verification has passed.
    pub is_ok: bool,
    /// The findings as text.
    pub text: String,
    /// The findings as JSON, for `--format json`.
    pub json: Value,
    /// Likely causes of the differences.
    pub hints: Vec<&'static str>,
    /// The next steps for the user.
    pub steps: Vec<String>,
}

impl Verification<'_> {
    /// Runs the verification. If it returns an error, the policy file is unchanged.
    ///
    /// Returns `None` if the owner has answered questions in the `interview`. The trials depend on
    /// those answers, so the caller must add them to the options, and run the verification again.
    pub async fn run(&self, interview: &mut Interview) -> Result<Option<Report>> {
        let options = self.options;
        let name = options.policy.display().to_string();
        let text = fs::read_to_string(&options.policy);
        let text = text.with_context(|| format!("cannot read {name}"))?;
        if options.write {
            PolicyFile::ensure_writable(&options.policy)?;
        }
        let original = Draft::new(self.source, PolicyFile::new(text), self.policy.clone());
        let (promises, promised) =
            Promises::read(&options.statements, &original, self.descriptors)?;
        let method = options.method.as_deref();
        let mut samples =
            Samples::read(&options.samples, method, &promised.policy, self.descriptors)?;
        samples.override_headers(&options.headers);
        for (warning, line) in samples.warnings.iter().take(SHOWN_WARNINGS) {
            self.host.say(format_args!(
                "warning: {}: line {line}: {warning}",
                options.samples.display()
            ));
        }

        let server = Server {
            host: self.host.clone(),
            direct: self.client.clone(),
            headers: options.headers.clone(),
            timeout: options.timeout,
            reset: options.reset.clone(),
            allows_writes: options.allow_writes,
            max_records: Cell::new(0),
            records: Cell::new(0),
            pace: Pace::default(),
            troubles: RefCell::default(),
        };
        ensure_withheld_headers(options, &samples)?;
        let usable;
        let filled;
        let mut session = Session {
            flags: options,
            server: &server,
            samples: &samples,
            descriptors: self.descriptors,
            original: &promised,
            promises: &promises,
            unordered: RefCell::default(),
            refused_entries: RefCell::default(),
        };
        if session.has_work() {
            let records = records::max_records(options, &samples.full(), &promised.policy);
            session
                .announce(records + filling::max_records(&samples) + lifts::max_records(&session));
            usable = without_refused_drafts(&session).await?;
            session.samples = usable.as_ref().unwrap_or(&samples);
            filled = filling::filled(&session).await?;
            session.samples = &filled;
        }
        let lifts = Box::pin(Lifts::compare(&session)).await?;
        let session = Session {
            samples: &lifts.samples,
            original: &lifts.draft,
            ..session
        };
        let mut compared = session.run().await?;
        let asks = questions::open(&compared.verdict.findings, &compared.verdict.draft);
        let check =
            |answer: &[Statement]| Promises::read(answer, &promised, self.descriptors).map(drop);
        if options.write && interview.hold(&*self.host, &asks, check) {
            session.clean_up(&compared).await;
            self.host
                .say(format_args!("Repeating the trials with your answers."));
            return Ok(None);
        }
        session.time(&mut compared).await?;
        session.clean_up(&compared).await;
        let mut outcome = compared.verdict;
        let revised = Box::pin(lifts.compare_again(&session, &mut outcome.draft)).await?;
        lifts.apply(&revised, &promised, options.write, &mut outcome)?;
        let credentials = Credentials::among(&options.headers);
        let (old, new) = (original.file.text(), outcome.draft.file.text());
        outcome.draft.file = PolicyFile::new(credentials.hidden_in_new_comments(old, new));
        let difference = original.file.difference(&outcome.draft.file, &name);
        if options.write && !difference.is_empty() {
            original.file.save(&outcome.draft.file, &options.policy)?;
        }

        let summary = Summary::of(&outcome.findings, self.policy, &outcome.draft, &samples);
        let failures = exit::failures(&outcome, &summary, options);
        let is_ok = failures.is_empty() && exit::has_tested(&outcome);
        let is_brief = outcome.findings.len() > DETAILED_METHODS && !options.verbose;
        let checklist = |found: &Findings| {
            Checklist {
                found,
                rule: outcome.draft.rule(&found.method),
                options,
                is_brief,
                is_stopped: outcome
                    .draft
                    .policy
                    .stop(&format!("/{}", found.method))
                    .is_some(),
            }
            .to_string()
        };
        let mut text: String = outcome.findings.iter().map(checklist).collect();
        text.extend(outcome.limited.iter().map(ToString::to_string));
        text += &summary.to_string();
        // Under these flags, a method that seems to have passed can fail the run.
        if options.strict || options.complete {
            text.extend(failures.iter().map(ToString::to_string));
        }
        if options.write {
            text += &if difference.is_empty() {
                format!("{name} is unchanged.\n")
            } else if options.diff {
                format!("{difference}Updated {name}.\n")
            } else {
                format!("Updated {name}.\n")
            };
        }
        let outlook = Outlook {
            options,
            findings: &outcome.findings,
            samples: &samples,
            draft: &outcome.draft,
            promises: &promises,
            asks: &asks,
            is_ok,
            has_typed_answers: !interview.answers().is_empty(),
        };
        let mut json = json!({
                "ok": is_ok,
                "methods": outcome.findings,
                "limited": outcome.limited,
                "summary": summary,
                "failures": failures,
                "questions": asks,
                "difference": options.write.then_some(&difference),
        });
        credentials.hide_in_json(&mut json);
        let steps = next_steps(&outlook);
        Ok(Some(Report {
            is_ok,
            text: credentials.hidden_in(&text),
            steps: steps
                .iter()
                .map(|step| credentials.hidden_in(step))
                .collect(),
            hints: self.hints(&outcome.findings, &samples),
            json,
        }))
    }

    fn hints(&self, findings: &[Findings], samples: &Samples) -> Vec<&'static str> {
        let mut hints = Vec::new();
        if findings.iter().any(Findings::differs_in_reply) {
            hints.push("if a field may differ in a batch, leave it out with --ignore FIELD");
        }
        if findings.iter().any(Findings::differs_by_size) {
            hints.push("if only large batches differ, set window.max_entries below their size");
        }
        let has_writes = samples.all().any(|sample| sample.effect != Effect::Read);
        let has_fresh_keys = samples.all().any(|sample| !sample.needs.is_empty());
        if findings.iter().any(Findings::differs)
            && self.options.allow_writes
            && self.options.reset.is_none()
            && has_writes
            && !has_fresh_keys
        {
            hints.push(
                "each pass finds what the last one wrote; put {{run}} into the samples' keys, or give --reset",
            );
        }
        hints
    }
}
