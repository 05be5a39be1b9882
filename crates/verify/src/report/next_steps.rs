//! Builds the last lines of the report: the questions to the owner, and what the user should do
//! next, with commands to paste. See "Next steps" in docs/dev/verify.md for the rules that they
//! follow.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use ferry_draft::Effect;
use ferry_draft::edit::Key;
use ferry_policy::{Method, Mode, Policy};

use crate::{
    decide::{
        asks::{Atomicity, Independence},
        conclusion::StoredCheck,
    },
    edit::draft::{Draft, rule_of, short_name},
    options::{Options, address_line, client_address},
    owner::{
        presumed_writes,
        promises::{atomic_question, independent_question},
        refusal_answers::{self, NONE, OpenField},
        sequential,
    },
    report::{diagnosis::Refusal, findings::Findings},
    samples::{Sample, Samples, sharing::Separator},
};

/// Fails if a recorded write would be replayed without a header that `ferry record` withheld. That
/// header may have selected the account that the write goes to.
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

/// Returns a `-H` flag for each withheld header of `samples` that the user has not given.
fn lacking_headers<'a>(options: &Options, samples: impl Iterator<Item = &'a Sample>) -> String {
    let mut names = BTreeSet::from_iter(samples.flat_map(|sample| sample.withheld.keys()));
    names.retain(|name| !options.headers.contains_key(*name));
    Vec::from_iter(names.iter().map(|name| format!(" -H '{name}: VALUE'"))).concat()
}

/// Returns the last lines of the report. `draft` is the policy after any edits of `--write`, and
/// `is_ok` says whether the verification has passed.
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
    if let Some(command) = steps.with_credentials() {
        steps.command("Next", &command);
        return steps.lines;
    }
    let presumed = findings.iter().filter(|found| found.asks.may_be_read);
    let names = Vec::from_iter(
        presumed
            .clone()
            .map(|found| short_name(&draft.policy, &found.method)),
    );
    steps.lines.extend(presumed_writes::lines(&names));
    let mut gaps = steps.sample_gaps();
    gaps.needs_mode = steps.unreadable_writes();
    let first_question = steps.lines.len();
    steps.offer_atomic();
    steps.offer_sequential();
    let has_question = steps.questions();
    let asked = steps.lines[first_question..].iter();
    if asked.filter(|line| !line.starts_with(' ')).count() > 1 {
        let note = "One run can take several answers: add each flag whose condition holds.";
        steps.lines.insert(first_question, note.into());
    }
    steps.last_command(&gaps, has_question, is_ok);
    // Offer the command for `read: true` only if the last command does not lead to another
    // verification anyway.
    if options.write
        && options.allow_writes
        && !gaps.needs_recording
        && !gaps.needs_approval
        && presumed
            .clone()
            .any(|found| found.diagnosis.reason().is_none())
    {
        steps.command("If you have added `read: true`", &options.commands.again);
    }
    steps.lines
}

/// The things that the report has asked the user to supply.
#[derive(Default)]
struct Gaps {
    /// Some recordings still have their todo.
    needs_approval: bool,
    /// No client has been recorded yet.
    needs_recording: bool,
    /// A write cannot be read back, so only the user can set its mode to `enforce`.
    needs_mode: bool,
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
    /// For methods whose recordings all fail, names the headers that the recorded calls had and
    /// their replays lack.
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

    /// Returns the command that repeats this verification with further headers, if the server may
    /// have refused samples for lack of them.
    fn with_credentials(&mut self) -> Option<String> {
        let (options, samples) = (self.options, self.samples);
        let again = &options.commands.again;
        let refused = Vec::from_iter(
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
            .any(|found| found.diagnosis.refusal == Some(Refusal::Unauthenticated))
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
        None
    }

    fn found(&self, selector: &str) -> Option<&'a Findings> {
        self.findings.iter().find(|found| found.method == selector)
    }

    fn lacks_samples(&self, rule: &Method) -> bool {
        match (rule.mode, self.found(&rule.path[1..])) {
            (Mode::Observe, found) => found.is_none_or(Findings::needs_samples),
            (Mode::Enforce, Some(found)) => found
                .diagnosis
                .reason()
                .is_some_and(|reason| reason.needs_samples()),
            (Mode::Enforce, None) => self.options.complete,
            _ => false,
        }
    }

    /// Names each method that lacks usable samples, and says how to get them.
    fn sample_gaps(&mut self) -> Gaps {
        let (options, samples, policy) = (self.options, self.samples, self.policy);
        let mut gaps = Gaps::default();
        let mut unrecorded = Vec::new();
        for rule in &policy.methods {
            if !self.lacks_samples(rule) {
                continue;
            }
            let selector = &rule.path[1..];
            let name = short_name(policy, selector);
            if let Some(lines) = samples.unapproved.get(selector) {
                let lines = Vec::from_iter(lines.iter().map(ToString::to_string)).join(", ");
                self.lines.push(format!(
                    "To test {name}, do what the todo says and remove it, on lines {lines} of {}.",
                    options.samples.display()
                ));
                gaps.needs_approval = true;
            } else if !samples.of(selector).any(|sample| sample.is_recorded) {
                unrecorded.push(name);
            } else if self
                .found(selector)
                .is_some_and(|found| found.diagnosis.refusal.is_some())
            {
                self.lines.push(format!("To test {name}, edit the samples, or add some that create the records they need."));
            }
        }
        if unrecorded.is_empty() {
            return gaps;
        }
        self.lines
            .push(format!("No usable samples: {}.", unrecorded.join(", ")));
        // The same clients would not call these methods in a second recording either.
        gaps.needs_recording =
            samples.unapproved.is_empty() && !samples.all().any(|sample| sample.is_recorded);
        self.lines.push(if gaps.needs_recording {
            format!("  Edit {} and verify again, or record a client with the command below.", options.samples.display())
        } else {
            format!(
                "  No such call was recorded. If another client makes them, point it at {} and run: {}",
                client_address(policy),
                options.commands.record
            )
        });
        gaps
    }

    /// Suggests `mode: enforce` for each write whose only doubt is that nothing reads it back.
    /// Returns whether there is such a write.
    fn unreadable_writes(&mut self) -> bool {
        let before = self.lines.len();
        for found in self.findings {
            let Some(rule) = rule_of(self.policy, &found.method) else {
                continue;
            };
            let has_untested_lift = rule.path == rule.target
                && self.draft.has(&found.method, Key::Lift)
                && found.legacy.is_none();
            if !found.asks.lacks_only_read_back
                || found.observed.is_none()
                || found.has_failed_trial()
                || found.diagnosis.reason().is_some()
                || has_untested_lift
            {
                continue;
            }
            let method = short_name(self.policy, &found.method);
            let stored = found
                .conclusion
                .as_ref()
                .map(|conclusion| &conclusion.stored);
            let condition = if stored == Some(&StoredCheck::ExistingRecords) {
                format!("no sample can create the records that {method} changes")
            } else {
                format!("nothing can read back what {method} writes")
            };
            self.lines.push(format!(
                "If {condition}, set `mode: enforce` in its rule yourself."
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
        self.lines.len() > before
    }

    /// Offers `--atomic` for the writes that pass without bisection, since their entries have their
    /// own statuses.
    fn offer_atomic(&mut self) {
        let policy = self.policy;
        let target = |found: &Findings| Some(&rule_of(policy, &found.method)?.target[1..]);
        let excluded = self
            .findings
            .iter()
            .filter(|found| matches!(found.asks.atomicity, Atomicity::Refuted | Atomicity::Needed));
        let mut settled = BTreeSet::from_iter(excluded.filter_map(target));
        for found in self.findings {
            let has_passed = found.observed.is_none() && !found.fails();
            let awaits_owner =
                found.asks.needs_independence() || !found.asks.open_fields.is_empty();
            if found.asks.atomicity != Atomicity::Offered || !has_passed && !awaits_owner {
                continue;
            }
            let Some(batch) = target(found) else {
                continue;
            };
            if !settled.insert(batch) {
                continue;
            }
            let method = short_name(policy, batch);
            let again = &self.options.commands.again;
            self.lines.extend([
            atomic_question(method, true),
            "  ferry could then resend its valid entries. A wrong yes applies writes twice. To decline, write `on_error: {atomic: false}`.".into(),
            format!("  If so: {again} --atomic {method}"),
        ]);
        }
    }

    /// Offers `--sequential` for each batch method whose trials with a repeated key have passed.
    fn offer_sequential(&mut self) {
        let passed = self.findings.iter().filter(|found| {
            found.asks.offers_sequential && found.observed.is_none() && !found.fails()
        });
        let rules = passed.filter_map(|found| rule_of(self.policy, &found.method));
        for batch in BTreeSet::from_iter(rules.map(|rule| &rule.target[1..])) {
            self.lines.extend(sequential::offer(
                short_name(self.policy, batch),
                &self.options.commands.again,
            ));
        }
    }

    /// Adds the questions that only the owner can answer. Returns whether any of them has a command
    /// only for the answer yes, so that the last command must cover the answer no.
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
                self.lines.extend([
format!("Does the {field} of {method} only name a call?"),
"  A batch could then have one for all its calls. Say no for an idempotency key.".into(),
]);
                self.lines
                    .push(format!("  If so: {again} --call-id {method}={field}"));
            }
        }
        let mut has_choice = self.lines.len() > before;
        self.ask_refusals();
        has_choice |= self.ask_independent();
        let before = self.lines.len();
        self.ask_atomic(false);
        self.ask_atomic(true);
        has_choice |= self.lines.len() > before;
        has_choice
    }

    /// Asks in which fields each batch method reports refusals.
    fn ask_refusals(&mut self) {
        let again = &self.options.commands.again;
        let mut methods: BTreeMap<&str, (Vec<OpenField>, bool)> = BTreeMap::new();
        for found in self.findings {
            let Some(rule) = rule_of(self.policy, &found.method) else {
                continue;
            };
            let (fields, has_write) = methods
                .entry(short_name(self.policy, &rule.target[1..]))
                .or_default();
            *has_write |= !rule.plan.shape().read;
            for field in &found.asks.open_fields {
                if fields.iter().all(|known| known.path != field.path) {
                    fields.push(field.clone());
                }
            }
        }
        methods.retain(|_, (fields, _)| !fields.is_empty());
        for (method, (fields, has_write)) in methods {
            let success = refusal_answers::success(!has_write);
            self.lines
                .extend(refusal_answers::question(method, &fields, !has_write));
            self.lines.extend([
                format!("  If none can: {again} --refusals {method}={NONE}"),
                format!("  Otherwise, name each such field and all its values that mean {success}: {again} --refusals {method}=FIELD:VALUES"),
            ]);
        }
    }

    /// Asks whether the other entries are stored when one is refused. Returns whether any method
    /// needs that answer regardless of the answer about its fields.
    fn ask_independent(&mut self) -> bool {
        let again = &self.options.commands.again;
        let mut is_needed: BTreeMap<&str, bool> = BTreeMap::new();
        for found in self
            .findings
            .iter()
            .filter(|it| it.asks.needs_independence())
        {
            if let Some(rule) = rule_of(self.policy, &found.method) {
                *is_needed.entry(&rule.target[1..]).or_default() |=
                    found.asks.independence == Independence::Needed;
            }
        }
        for (batch, is_needed) in &is_needed {
            let method = short_name(self.policy, batch);
            let note = if *is_needed {
                "  If it does not, its writes need `mode: observe`, or those that were not stored get OK."
            } else {
                "  This matters only if you name one of its fields above."
            };
            self.lines.extend([
                independent_question(method),
                note.into(),
                format!("  If so: {again} --independent {method}"),
            ]);
        }
        is_needed.into_values().any(|is_needed| is_needed)
    }

    /// Asks about atomicity: for the presumed writes if `may_be_read`, and otherwise for the known
    /// writes. For a presumed write, the command has the further condition that the method writes
    /// at all.
    fn ask_atomic(&mut self, may_be_read: bool) {
        let asked = self
            .findings
            .iter()
            .filter(|found| found.asks.may_be_read == may_be_read);
        let methods = BTreeMap::from_iter(asked.filter_map(|found| {
            let method = short_name(self.policy, found.unconfirmed()?);
            Some((method, found.asks.has_statuses))
        }));
        let again = &self.options.commands.again;
        let condition = if may_be_read {
            "If it writes, and does so"
        } else {
            "If so"
        };
        for (method, has_statuses) in methods {
            self.lines.extend([
                atomic_question(method, has_statuses),
                format!("  {condition}: {again} --atomic {method}"),
            ]);
        }
    }

    /// Returns the methods whose rules bisect, and so resend writes, although the owner has not
    /// promised atomicity.
    fn bisecting_without_promise(&self) -> Vec<&'a str> {
        let bisects = |found: &Findings| {
            rule_of(self.policy, &found.method).is_some_and(|rule| !rule.on_error.bisect.is_empty())
        };
        self.findings
            .iter()
            .filter(|found| found.asks.needs_atomicity() && bisects(found))
            .map(|found| short_name(self.policy, &found.method))
            .collect()
    }

    /// Adds the final line: a command that makes progress if there is one, and otherwise what to
    /// change first.
    fn last_command(&mut self, gaps: &Gaps, has_question: bool, is_ok: bool) {
        let (options, findings, policy) = (self.options, self.findings, self.policy);
        let commands = &options.commands;
        let is_enforced = |found: &Findings| {
            rule_of(policy, &found.method).is_some_and(|rule| rule.mode == Mode::Enforce)
        };
        let would_change = |found: &Findings| {
            !found.skipped
                && found.diagnosis.reason().is_none()
                && (!is_enforced(found) || found.has_failed_trial())
        };
        let has_failed_check = !is_ok && (options.strict || options.complete);
        let can_batch = findings.iter().any(is_enforced)
            && (is_ok || options.write && !has_failed_check)
            || findings.is_empty() && is_ok;
        let needs_writes = gaps.needs_approval || findings.iter().any(|found| found.skipped);
        let unsafe_rules = self.bisecting_without_promise();
        let may_undo_writes = |found: &Findings| {
            found.asks.independence == Independence::Needed && is_enforced(found)
        };
        let label = if findings.iter().any(may_undo_writes) {
            "After you have answered, or set that mode"
        } else if has_question {
            "If your answer is no, go on without those methods"
        } else {
            "Next"
        };

        if needs_writes && !options.allow_writes {
            self.command("Next", &format!("{} --allow-writes", commands.again));
        } else if !unsafe_rules.is_empty() {
            self.lines.push(format!(
                "  If not: remove on_error from {}, or a write may be applied twice. Also set `mode: observe`, or one invalid call fails its whole batch.",
                unsafe_rules.join(", ")
            ));
        } else if gaps.needs_approval || policy.enforced_rules().any(|(_, stop)| stop.is_some()) {
            self.command("After the changes above", &commands.again);
        } else if !options.write && findings.iter().any(would_change) {
            self.command(label, &commands.again);
        } else if gaps.needs_recording {
            if can_batch && !has_question {
                self.lines.push(format!(
                    "To go on without those methods, point clients at {} and run: {}",
                    client_address(policy),
                    commands.proxy
                ));
            }
            self.command(label, &commands.record);
        } else if can_batch {
            let unpromised = findings
                .iter()
                .filter(|found| found.asks.needs_atomicity() && is_enforced(found));
            for found in unpromised {
                self.lines.push(format!(
                    "  Without that promise, one invalid call of {} fails its whole batch. To avoid that, set `mode: observe` in its rule.",
                    short_name(policy, &found.method)
                ));
            }
            self.command(label, &commands.proxy);
        } else if gaps.needs_mode {
            self.command("After the changes above", &commands.again);
        } else if !has_question
            && findings
                .iter()
                .all(|found| found.asks.open_fields.is_empty())
        {
            self.lines.push("For the reasons above, change the samples, the policy or the server before you verify again.".into());
        }
    }

    fn command(&mut self, label: &str, command: &str) {
        let commands = &self.options.commands;
        if command == commands.proxy || command == commands.record {
            self.lines.push(address_line(self.policy));
        }
        self.lines.push(format!("{label}: {command}"));
    }
}
