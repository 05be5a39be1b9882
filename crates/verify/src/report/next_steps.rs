//! Builds the last lines of the report: the questions to the owner, and what the user should do
//! next, with commands to paste.
//!
//! Users paste these commands. So a command is printed only if it makes progress: it has new flags,
//! follows an edit that the report names, or is the next stage. Nothing follows it on its line.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use ferry_draft::Effect;
use ferry_draft::edit::Key;
use ferry_policy::{Method, Mode, Policy};

use crate::{
    address::{address_line, client_address},
    decide::{asks::Independence, conclusion::StoredCheck},
    edit::draft::{Draft, rule_of, short_name},
    options::Options,
    owner::{
        flag::{Flag, Statement},
        promises::{self, Promises},
    },
    report::{
        diagnosis::Refusal,
        findings::Findings,
        questions::{self, Ask, Need},
    },
    samples::{Sample, Samples},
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
        again_with(options, &options.statements)
    );
    Ok(())
}

/// Returns the command that repeats the verification with these `statements`.
fn again_with<'a>(
    options: &Options,
    statements: impl IntoIterator<Item = &'a Statement>,
) -> String {
    let flags = statements.into_iter().map(Statement::for_shell);
    options.commands.again.clone() + &String::from_iter(flags)
}

/// Returns a `-H` flag for each withheld header of `samples` that the user has not given.
fn lacking_headers<'a>(options: &Options, samples: impl Iterator<Item = &'a Sample>) -> String {
    let mut names = BTreeSet::from_iter(samples.flat_map(|sample| sample.withheld.keys()));
    names.retain(|name| !options.headers.contains_key(*name));
    Vec::from_iter(names.iter().map(|name| format!(" -H '{name}: VALUE'"))).concat()
}

/// What the last lines of the report are about.
pub(crate) struct Outlook<'a> {
    pub(crate) options: &'a Options,
    pub(crate) findings: &'a [Findings],
    pub(crate) samples: &'a Samples,
    /// The policy after any edits of `--write`.
    pub(crate) draft: &'a Draft<'a>,
    pub(crate) promises: &'a Promises,
    /// The open questions.
    pub(crate) asks: &'a [Ask],
    /// Whether the verification has passed.
    pub(crate) is_ok: bool,
    /// Whether the owner has answered any question at the terminal.
    pub(crate) has_typed_answers: bool,
}

/// Returns the last lines of the report.
pub(crate) fn next_steps(outlook: &Outlook<'_>) -> Vec<String> {
    let Outlook {
        options,
        findings,
        samples,
        draft,
        asks,
        ..
    } = *outlook;
    let unwritten = options.statements.iter().filter(|statement| {
        options.ask_again || !promises::is_written(statement, outlook.promises, draft)
    });
    let again = &again_with(options, unwritten);
    let mut steps = Steps {
        options,
        again,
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
    steps
        .lines
        .extend(asks.iter().flat_map(|ask| ask.printed(again)));
    steps.lines.extend(questions::all_at_once(asks, again));
    let mut gaps = steps.sample_gaps();
    gaps.needs_mode = steps.unreadable_writes();
    if outlook.has_typed_answers
        && findings.iter().any(|found| {
            !found.skipped && (found.observed.is_some() || found.diagnosis.reason().is_some())
        })
    {
        steps.command("To verify again with your answers", again);
    }
    // A question about a method without trials leaves the next step to its samples.
    let holds_back = |ask: &Ask| {
        let is_tried =
            |found: &Findings| found.has_trials() && draft.rule(&found.method).target == ask.target;
        ask.need != Need::Offered && (ask.flag == Flag::CallId || findings.iter().any(is_tried))
    };
    steps.last_command(&gaps, asks.iter().any(holds_back), outlook.is_ok);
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
    /// The command that repeats the verification, with the answers that the policy does not have.
    again: &'a str,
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
        let again = self.again;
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
        }
        self.lines.len() > before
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
                && (!is_enforced(found)
                    || found.has_failed_trial()
                    || !self.draft.gaps(&found.method).is_empty())
        };
        let has_failed_check = !is_ok && (options.strict || options.complete);
        let would_load = policy
            .enforced_rules()
            .all(|(path, _)| policy.gaps(path).is_empty());
        let can_batch = would_load
            && findings.iter().any(is_enforced)
            && (is_ok || options.write && !has_failed_check)
            || findings.is_empty() && is_ok;
        let needs_writes = gaps.needs_approval || findings.iter().any(|found| found.skipped);
        let may_undo_writes = |found: &Findings| {
            found.asks.independence == Independence::Needed && is_enforced(found)
        };
        let may_conflict = |found: &&Findings| found.asks.conflicts.is_some() && is_enforced(found);
        let conflicting = Vec::from_iter(findings.iter().filter(may_conflict));
        for found in &conflicting {
            self.lines.push(format!(
                "Until you have said which calls of {} can affect each other, set `mode: observe` in its rule.",
                short_name(policy, &found.method)
            ));
        }
        let label = if findings.iter().any(may_undo_writes) || !conflicting.is_empty() {
            "After you have answered, or set that mode"
        } else if has_question {
            "If your answer is no, go on without those methods"
        } else {
            "Next"
        };

        if needs_writes && !options.allow_writes {
            self.command("Next", &format!("{} --allow-writes", self.again));
        } else if gaps.needs_approval || policy.enforced_rules().any(|(_, stop)| stop.is_some()) {
            self.command("After the changes above", self.again);
        } else if !options.write && findings.iter().any(would_change) {
            self.command(label, self.again);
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
            self.command("After the changes above", self.again);
        } else if !has_question {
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
