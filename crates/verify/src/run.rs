//! The order of the steps in one run: the direct pass, the trials, the proxy's passes, and the timing.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use ferry_layers::limit::Survey;

use crate::{
    decide::reason::Question,
    report::{diagnosis::Diagnosis, findings::Findings, verified::Verified},
    samples::Sample,
    steps::{
        limited, profiles,
        records::{max_records, timed_limited},
        sequential,
        session::Session,
        tried::Tried,
        unordered, write,
    },
    trials::{
        answers::{Answers, failure_of, has_succeeded},
        lag::{self, FIRST_PROBES, THOROUGH_PROBES},
        proxy::Proxy,
    },
};

/// How often the trials run at most, each time with a longer wait for lagging reads.
const MAX_RUNS: usize = 3;
/// The most characters of a refused sample that are shown.
const SHOWN_CHARS: usize = 300;

impl<'a> Session<'a> {
    /// Runs the trials and the passes. `answers` are those of a direct pass. Also returns the methods that were tried.
    async fn compare(&self, answers: &Answers) -> Result<(Verified<'a>, Vec<Tried<'a>>)> {
        if self.has_batches() && self.flags.write {
            return write::run(self, answers).await;
        }
        let mut verdict = self.blank_verdict();
        let mut cases = Vec::new();
        if self.has_batches() {
            cases = self.check(&mut verdict.findings).await?;
        }
        Ok((verdict, cases))
    }

    fn blank_verdict(&self) -> Verified<'a> {
        Verified {
            findings: self.blank_findings(),
            draft: self.original.clone(),
            limited: Vec::new(),
            unwritten: Vec::new(),
        }
    }

    pub(crate) async fn run(&self) -> Result<Verified<'a>> {
        if !self.has_work() {
            return Ok(self.blank_verdict());
        }
        lag::measure(self.server, self.samples, FIRST_PROBES).await?;
        for _ in 0..MAX_RUNS {
            let answers = self.passes(false).single().await?;
            self.report_refusals(&answers);
            self.unordered
                .replace(unordered::find_lists(self.server, self.samples, &answers).await?);
            let (verdict, cases) = self.compare(&answers).await?;
            self.ensure_unchanged(&answers).await?;
            let has_failed = verdict.findings.iter().any(Findings::has_failed_trial);
            if !has_failed || !lag::measure(self.server, self.samples, THOROUGH_PROBES).await? {
                return self.finish(verdict, &cases, &answers).await;
            }
            self.announce(max_records(self.flags, self.samples, &self.original.policy));
        }
        bail!("the server's reads lag ever further behind its writes; verify at the primary")
    }

    /// Times the methods, and deletes their records.
    async fn finish(
        &self,
        mut outcome: Verified<'a>,
        cases: &[Tried<'a>],
        answers: &Answers,
    ) -> Result<Verified<'a>> {
        for found in &mut outcome.findings {
            found.on_diagnosis(Diagnosis::of(
                &found.method,
                &outcome.draft.policy,
                self.descriptors,
                self.samples,
                answers,
            ));
        }
        let limited = timed_limited(self.flags, self.samples, &self.original.policy);
        let batched = if self.flags.skip_timing { &[] } else { cases };
        let steps = batched.len() + limited.len();
        if steps > 0 {
            self.host().say(format_args!("Timing loads it with up to {} callers for up to {} s a method (--skip-timing leaves this out).", Survey::MAX_CALLERS, Survey::TIME.as_secs()));
        }
        for (done, case) in batched.iter().enumerate() {
            self.host()
                .progress(&format!("timing {}", case.lab.selector()), done, steps);
            profiles::measure(self, case, &mut outcome).await?;
        }
        for (done, method) in (batched.len()..).zip(limited) {
            self.host()
                .progress(&format!("timing {}", &method.path[1..]), done, steps);
            let timing = limited::run(self, method, answers, &mut outcome.draft).await?;
            outcome.limited.push(timing);
        }
        if self.flags.write {
            profiles::declare_group_commit(self, &mut outcome);
        }
        for case in cases {
            if let Err(error) = case.clean_up().await {
                self.host().say(format_args!(
                    "warning: cannot delete the records of the trials: {error:#}"
                ));
                break;
            }
        }
        if self.flags.verbose {
            self.host()
                .say(format_args!("Sent {} records.", self.server.records.get()));
        }
        Ok(outcome)
    }

    /// Fails if the server has come to refuse samples that got these `first` answers, as it does once a token
    /// has expired. A trial cannot see that, since an entry may cause the same statuses.
    async fn ensure_unchanged(&self, first: &Answers) -> Result<()> {
        let last = self.passes(false).single().await?;
        for sample in self
            .samples
            .all()
            .filter(|sample| has_succeeded(first, sample))
        {
            let can_repeat = sample.is_declared_read || !sample.needs.is_empty();
            if can_repeat
                && let Some(Ok(answer)) = last.get(&sample.line)
                && let (code @ ("PERMISSION_DENIED" | "INTERNAL" | "UNKNOWN"), text) =
                    answer.status()
            {
                let (line, method) = (sample.line, &sample.selector);
                bail!(
                    "{method} with the sample on line {line} gets {code} {text:?}, although it succeeded before; check the server and the credentials, and verify again"
                );
            }
        }
        Ok(())
    }

    /// Verifies the policy as it is. Returns the methods that were tried.
    async fn check(&self, findings: &mut [Findings]) -> Result<Vec<Tried<'a>>> {
        let mut results = Vec::new();
        for (place, found) in findings.iter().enumerate() {
            if found.skipped {
                results.push(None);
                continue;
            }
            self.progress(&found.method, place, findings.len());
            let mut result = self.try_method(&found.method, self.original).await?;
            if let Ok((tried, conclusion)) = &mut result {
                sequential::settle(self, tried, self.original, conclusion).await?;
            }
            results.push(Some(result));
        }
        let tried = results.iter().flatten().flatten().map(|(tried, _)| tried);
        let harmful = tried.filter(|tried| tried.evidence.removes_records);
        let forwarded = Vec::from_iter(harmful.map(|tried| tried.lab.selector()));
        let proxy = Proxy::start(self.host(), &self.original.policy, &forwarded).await?;
        self.passes(self.flags.strict)
            .compare(&proxy, findings)
            .await?;
        let mut cases = Vec::new();
        for (found, result) in findings.iter_mut().zip(results) {
            let has_merged = proxy.has_merged(&found.method);
            let (tried, conclusion) = match result {
                Some(Ok(result)) => result,
                Some(Err(reason)) if has_merged => {
                    found.open.push(Question::of_untried(reason));
                    continue;
                }
                Some(Err(_)) | None => continue,
            };
            if !has_merged && !conclusion.shares_errors && !tried.lab.is_read() {
                tried.send_through(&proxy, found).await?;
            }
            found.on_trials(&tried.lab, &conclusion);
            found.on_coverage(
                self.original.uncovered(&found.method),
                tried.case().uncovered(),
            );
            cases.push(tried);
        }
        Ok(cases)
    }

    /// Shows the samples that failed, if others need them or their method has no better ones.
    fn report_refusals(&self, answers: &Answers) {
        let succeeds = |sample: &Sample| failure_of(answers, sample).is_none();
        let mut shown = BTreeSet::new();
        for sample in self.samples.all().filter(|sample| !succeeds(sample)) {
            let is_needed = |other: &Sample| {
                sample
                    .name
                    .as_ref()
                    .is_some_and(|name| other.needs.replies.contains(name))
            };
            let matters = self.samples.all().any(is_needed)
                || !self.samples.of(&sample.selector).any(succeeds);
            let error = failure_of(answers, sample).unwrap_or_default();
            if matters && shown.insert(&sample.selector) {
                let (file, line, method) = (
                    self.flags.samples.display(),
                    sample.line,
                    sample.method.name(),
                );
                let request =
                    String::from_iter(sample.request.to_string().chars().take(SHOWN_CHARS));
                self.host().say(format_args!(
                    "{file}: line {line}: {method} {request}\n  {error}"
                ));
            }
        }
    }
}
