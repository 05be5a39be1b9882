//! What the user has to do after a verification, with commands to paste.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use ferry_policy::{Effect, Mode, Policy};

use crate::{
    edit::draft::{Draft, rule_of},
    options::Options,
    promises::atomic_question,
    report::Findings,
    samples::{Sample, Samples, sharing::Separator},
};

/// Fails if a recorded write would be sent without a header that it had. That may have chosen its account.
pub(crate) fn ensure_withheld_headers(options: &Options, samples: &Samples) -> Result<()> {
    let writes = samples
        .all()
        .filter(|sample| options.allow_writes && sample.effect != Effect::Read);
    let flags = lacking_headers(options, writes);
    ensure!(
        flags.is_empty(),
        "the recorded writes had headers that were not stored, and may go elsewhere without them. Remove \"withheld\" from their lines if those do not matter, or run: {}{flags}",
        options.commands.again
    );
    Ok(())
}

/// The flags for the withheld headers of `samples` that the user has not given.
fn lacking_headers<'a>(options: &Options, samples: impl Iterator<Item = &'a Sample>) -> String {
    let mut names = BTreeSet::from_iter(samples.flat_map(|sample| sample.withheld.keys()));
    names.retain(|name| !options.headers.contains_key(*name));
    Vec::from_iter(names.iter().map(|name| format!(" -H '{name}: VALUE'"))).concat()
}

/// The last lines of a report. `draft` is the policy as the file now has it.
pub(crate) fn next_steps(
    options: &Options,
    findings: &[Findings],
    samples: &Samples,
    draft: &Draft<'_>,
    is_ok: bool,
) -> Vec<String> {
    let mut steps = Steps {
        options,
        findings,
        samples,
        draft,
        policy: &draft.policy,
        lines: Vec::new(),
    };
    steps.refused_replays();
    let repair = steps.repair();
    steps.unreadable_writes();
    let has_question = steps.questions();
    let usual = steps.usual_command(is_ok);
    let unsafe_rules = steps.bisecting_without_promise();
    let last = match repair {
        Some(command) => Some(format!("Next: {command}")),
        None if !unsafe_rules.is_empty() => Some(format!(
            "  If not: remove on_error from {}, or a write may be applied twice.",
            unsafe_rules.join(", ")
        )),
        None if has_question => usual
            .filter(|command| **command == options.commands.proxy)
            .map(|command| format!("  If not: {command}")),
        None => Some(usual.map_or_else(
            || format!("After the changes above: {}", options.commands.again),
            |command| format!("Next: {command}"),
        )),
    };
    steps.lines.extend(last);
    steps.lines
}

struct Steps<'a> {
    options: &'a Options,
    findings: &'a [Findings],
    samples: &'a Samples,
    draft: &'a Draft<'a>,
    policy: &'a Policy,
    lines: Vec<String>,
}

impl<'a> Steps<'a> {
    /// Names the headers that refused recordings had, and that their replays lack.
    fn refused_replays(&mut self) {
        let refused = self
            .findings
            .iter()
            .filter(|found| found.diagnosis.refuses_replays);
        let samples = refused.flat_map(|found| self.samples.of(&found.method));
        let names = samples.flat_map(|sample| sample.withheld.keys().chain(&sample.omitted));
        let mut names = BTreeSet::from_iter(names.map(String::as_str));
        names.retain(|name| !self.options.headers.contains_key(*name));
        if !names.is_empty() {
            self.lines.push(format!(
                "The recorded calls had headers that were not stored: {}. If the server needs one, give it with -H.",
                Vec::from_iter(names).join(", ")
            ));
        }
    }

    /// Says how to get samples accepted. Returns the command to run then, if that is `verify`.
    fn repair(&mut self) -> Option<String> {
        let (options, samples) = (self.options, self.samples);
        let again = &options.commands.again;
        let mut refused = Vec::from_iter(
            self.findings
                .iter()
                .filter(|found| found.diagnosis.refusal.is_some()),
        );
        let flags = lacking_headers(
            options,
            refused.iter().flat_map(|found| samples.of(&found.method)),
        );
        if !flags.is_empty() {
            return Some(format!("{again}{flags}"));
        }
        if refused
            .iter()
            .flat_map(|found| &found.diagnosis.refusal)
            .any(|why| why.contains("UNAUTHENTICATED"))
        {
            self.lines
                .push("The server needs valid credentials. Put them in place of VALUE.".into());
            let flag = if options.headers.is_empty() {
                " -H 'authorization: VALUE'"
            } else {
                ""
            };
            return Some(format!("{again}{flag}"));
        }

        let mut needs_writes = self.findings.iter().any(|found| found.skipped)
            && !samples.all().any(|sample| sample.is_recorded);
        for (method, lines) in &samples.unapproved {
            if rule_of(self.policy, method).is_some_and(|rule| rule.mode == Mode::Observe)
                && !self.has_usable_samples(method)
            {
                let lines = Vec::from_iter(lines.iter().map(ToString::to_string)).join(", ");
                self.lines.push(format!(
                    "To test {}, do what the todo says and remove it, on lines {lines} of {}.",
                    short_name(self.policy, method),
                    options.samples.display()
                ));
                refused.retain(|found| found.method != *method);
                needs_writes = true;
            }
        }
        if !refused.is_empty() {
            let methods = Vec::from_iter(
                refused
                    .iter()
                    .map(|found| short_name(self.policy, &found.method)),
            )
            .join(", ");
            self.lines.push(if refused.iter().all(|found| found.diagnosis.is_recorded) {
                format!("To test {methods}, edit the samples, or add some that create the records they need.")
            } else {
                format!("To test {methods}, edit the samples, or take some from a client with: {}", options.commands.record)
            });
        }
        let flag = if options.allow_writes {
            ""
        } else {
            " --allow-writes"
        };
        needs_writes.then(|| format!("{again}{flag}"))
    }

    fn has_usable_samples(&self, method: &str) -> bool {
        self.findings
            .iter()
            .any(|found| found.method == method && found.diagnosis.reason().is_none())
    }

    /// Leaves a write to its owner, if reading it back is all that the trials lack.
    fn unreadable_writes(&mut self) {
        for found in self.findings {
            let Some(rule) = rule_of(self.policy, &found.method) else {
                continue;
            };
            let has_untested_lift = rule.path == rule.target
                && self.draft.has(&found.method, "lift")
                && found.legacy.is_none();
            if !found.lacks_only_read_back
                || found.observed.is_none()
                || found.has_failed_trial()
                || found.diagnosis.reason().is_some()
                || has_untested_lift
            {
                continue;
            }
            self.lines.push(format!(
                "If nothing can read back what {} writes, set `mode: enforce` in its rule yourself.",
                short_name(self.policy, &found.method)
            ));
            self.lines
                .push("  Its answers were compared, but not what it stores.".into());
            let accepted = self.policy.accepted_fields(&rule.path).unwrap_or_default();
            let lacks = &rule.plan.reply().lacks;
            if lacks.iter().any(|field| !accepted.contains(field)) {
                let fields = lacks.join(", ");
                self.lines.push(format!("  Callers would not get {fields}. To accept that, also write under reply: lacks: [{fields}]"));
            }
        }
    }

    /// Asks what only the owner knows. Returns whether there is any such question.
    fn questions(&mut self) -> bool {
        let again = &self.options.commands.again;
        let before = self.lines.len();
        for found in self.findings {
            if let Some(field) = found
                .diagnosis
                .separators
                .iter()
                .find_map(Separator::call_id)
            {
                let method = short_name(self.policy, &found.method);
                self.lines.push(format!("Does the {field} of {method} only name a call, so that a batch can have one for all?"));
                self.lines
                    .push(format!("  If so: {again} --call-id {method}={field}"));
            }
        }
        let unconfirmed = self
            .findings
            .iter()
            .filter_map(|found| found.unconfirmed.as_deref());
        let methods =
            BTreeSet::from_iter(unconfirmed.map(|method| short_name(self.policy, method)));
        self.lines
            .extend(methods.iter().map(|method| atomic_question(method)));
        if !methods.is_empty() {
            let condition = if methods.len() == 1 {
                "If so"
            } else {
                "Name those that do"
            };
            self.lines.push(format!(
                "  {condition}: {again} --atomic {}",
                Vec::from_iter(methods).join(" --atomic ")
            ));
        }
        self.lines.len() > before
    }

    /// The methods whose rules resend writes, although the owner has yet to answer.
    fn bisecting_without_promise(&self) -> Vec<&'a str> {
        let bisects = |found: &Findings| {
            rule_of(self.policy, &found.method).is_some_and(|rule| !rule.on_error.bisect.is_empty())
        };
        self.findings
            .iter()
            .filter(|found| found.unconfirmed.is_some() && bisects(found))
            .map(|found| short_name(self.policy, &found.method))
            .collect()
    }

    /// `None` if the user must first change something.
    fn usual_command(&self, is_ok: bool) -> Option<&'a String> {
        let (options, findings) = (self.options, self.findings);
        let is_enforced = |found: &Findings| {
            rule_of(self.policy, &found.method).is_some_and(|rule| rule.mode == Mode::Enforce)
        };
        let would_change = |found: &Findings| {
            !found.skipped
                && found.diagnosis.reason().is_none()
                && (!is_enforced(found) || found.has_failed_trial())
        };
        if self.policy.enforced_rules().any(|(_, stop)| stop.is_some()) {
            None
        } else if !options.write && findings.iter().any(would_change) {
            Some(&options.commands.again)
        } else if findings.iter().any(is_enforced) && (is_ok || options.write)
            || findings.is_empty() && is_ok
        {
            Some(&options.commands.proxy)
        } else if findings.is_empty()
            || findings
                .iter()
                .any(|found| found.diagnosis.reason().is_some() && !found.diagnosis.is_recorded)
        {
            Some(&options.commands.record)
        } else {
            None
        }
    }
}

/// `selector` without its service, unless that would fit another method of `policy` too.
pub(crate) fn short_name<'a>(policy: &Policy, selector: &'a str) -> &'a str {
    let name = selector.rsplit('/').next().unwrap_or(selector);
    let mut paths = policy
        .methods
        .iter()
        .flat_map(|rule| [&rule.path, &rule.target]);
    let is_ambiguous =
        paths.any(|path| path[1..] != *selector && path.rsplit('/').next() == Some(name));
    if is_ambiguous { selector } else { name }
}
