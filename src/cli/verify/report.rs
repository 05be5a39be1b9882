//! What `ferry verify` has found out about one method.

use std::{collections::BTreeSet, fmt};

use ferry_layers::wire::rules::{Missing, Rules};
use ferry_policy::compare::Difference;
use serde::Serialize;

use super::{compare::Answer, cost::Cost};

/// The most characters of a value that a line shows.
const SHOWN_CHARS: usize = 120;

/// The result for the samples of one method.
#[derive(Debug, Default, Serialize)]
pub(super) struct Findings {
    method: String,
    samples: usize,
    /// Whether it may write, and was not called.
    pub(super) skipped: bool,
    /// Calls that were compared, in all orders.
    compared: usize,
    /// Those of them that succeeded when sent singly.
    succeeded: usize,
    /// The most entries of one batch.
    largest_batch: usize,
    /// Why calls were forwarded instead.
    unbatched: BTreeSet<String>,
    differences: Vec<Found>,
    pub(super) advice: Vec<Advice>,
    /// What an entry costs, if that could be measured.
    pub(super) cost: Option<Cost>,
    /// Whether its batches have no entries, whose cost could be measured.
    #[serde(skip)]
    pub(super) lacks_entries: bool,
    /// The statuses of the single calls for which a batch had no part.
    #[serde(skip)]
    of_unanswered: BTreeSet<String>,
    /// Whether calls have shared a batch. One call may have many entries.
    #[serde(skip)]
    has_merged: bool,
    /// Whether such a batch has succeeded, so that a batched answer was compared.
    shared_batch_succeeded: bool,
    #[serde(skip)]
    last_error: String,
    #[serde(skip)]
    was_misrouted: bool,
}

/// A finding beyond the samples' own answers.
#[derive(Debug, Serialize)]
pub(super) struct Advice {
    pub(super) why: String,
    /// What to add to the method, in YAML.
    pub(super) lines: Option<String>,
    /// Whether valid calls fail without that.
    pub(super) fails: bool,
}

impl Advice {
    pub(super) const fn note(why: String, lines: Option<String>) -> Self {
        Self {
            why,
            lines,
            fails: false,
        }
    }
}

#[derive(Debug, Serialize)]
struct Found {
    /// The sample's line.
    line: usize,
    /// The first order in which it showed, from 1.
    order: u32,
    /// Whether it makes the verification fail.
    fails: bool,
    #[serde(flatten)]
    difference: Difference,
}

impl Findings {
    pub(super) fn new(method: &str, samples: usize, skipped: bool) -> Self {
        Self {
            method: method.to_owned(),
            samples,
            skipped,
            ..Self::default()
        }
    }

    /// Counts the two answers to one sample.
    pub(super) fn count(&mut self, single: &Answer, batched: &Answer) {
        self.compared += 1;
        self.was_misrouted |= batched.status().1.contains("HTTP 404");
        match single.status() {
            ("OK", _) => self.succeeded += 1,
            (code, message) => self.last_error = format!("{code} {message}"),
        }
        if batched.explained.contains("reason=unanswered") {
            self.of_unanswered.insert(single.status().0.to_owned());
        }
        let items = batched.explained.split(", ");
        for item in items.filter_map(|item| item.split_once('=')) {
            match item {
                ("entries", entries) => {
                    self.largest_batch = self.largest_batch.max(entries.parse().unwrap_or(0));
                }
                ("reason", reason) => _ = self.unbatched.insert(reason.to_owned()),
                _ => {}
            }
        }
    }

    /// Notes that calls have shared a batch.
    pub(super) const fn on_merged(&mut self, has_succeeded: bool) {
        self.has_merged = true;
        self.shared_batch_succeeded = has_succeeded;
    }

    /// Whether every shared batch failed, so that all answers came from single calls.
    pub(super) const fn lacks_shared_answer(&self) -> bool {
        self.has_merged && !self.shared_batch_succeeded
    }

    /// Adds a difference of the sample on `line`, unless an earlier order has shown it.
    pub(super) fn add(
        &mut self,
        (line, order): (usize, u32),
        difference: Difference,
        strict: bool,
    ) {
        let is_it = |it: &Found| it.line == line && it.difference.field == difference.field;
        if !self.differences.iter().any(is_it) {
            self.differences.push(Found {
                line,
                order,
                fails: strict || !difference.is_minor(),
                difference,
            });
        }
    }

    /// Advises on what an entry without a part means, if `rules` have it asked again.
    pub(super) fn advise_on_missing(&mut self, rules: &Rules) {
        // Other errors are those of invalid samples, which a bisection has found.
        let are_absent =
            self.of_unanswered.contains("NOT_FOUND") && !self.of_unanswered.contains("OK");
        if are_absent
            && rules.missing == Some(Missing::Alone)
            && rules.more.is_empty()
            && !self.differs()
        {
            let why = "the keys that batches left out do not exist, and the reply has no pages, so NOT_FOUND is safe; add the key to the method's reply section";
            self.advice.push(Advice::note(
                why.into(),
                Some("reply: {missing: NOT_FOUND}".into()),
            ));
        }
    }

    /// Advises on `cheap_entries`, which `is_set` or not.
    pub(super) fn advise_on_cost(&mut self, is_set: bool) {
        if !self.differs() {
            self.advice
                .extend(self.cost.as_ref().and_then(|cost| cost.advice(is_set)));
        }
    }

    /// Whether a field of the replies differs, and not only a status.
    pub(super) fn differs_in_reply(&self) -> bool {
        let mut found = self.differences.iter();
        found.any(|it| it.fails && !it.difference.field.starts_with("status"))
    }

    /// Whether a call got the answer of a proxy that does not know the host.
    pub(super) const fn was_misrouted(&self) -> bool {
        self.was_misrouted
    }

    pub(super) fn differs(&self) -> bool {
        self.differences.iter().any(|it| it.fails)
    }

    /// Why equal answers prove nothing, if that is so.
    fn vacuous(&self) -> Option<String> {
        if self.succeeded == 0 {
            return Some(format!(
                "every single call failed, the last with {}",
                self.last_error
            ));
        }
        let reasons = Vec::from_iter(self.unbatched.iter().map(String::as_str)).join(", ");
        (!self.has_merged).then(|| match reasons.is_empty() {
            true => "no calls shared a batch; add samples that can".into(),
            false => format!("no calls shared a batch; they were forwarded for: {reasons}"),
        })
    }

    pub(super) fn fails(&self) -> bool {
        !self.skipped
            && (self.differs() || self.advice.iter().any(|it| it.fails) || self.vacuous().is_some())
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            method, samples, ..
        } = self;
        if self.skipped {
            let why = "it may write; add --allow-writes, or write read: true in the policy";
            return writeln!(to, "{method}: not called: {why}");
        }
        let verdict = match self.vacuous() {
            _ if self.differs() => "DIFFERENT".into(),
            Some(why) => format!("NOT VERIFIED: {why}"),
            None if self.lacks_shared_answer() => "NOT VERIFIED: no shared batch succeeded; add valid samples, or check what the batch method requires".into(),
            None if self.fails() => "UNSAFE under load".into(),
            None => "same".into(),
        };
        let (compared, largest) = (self.compared, self.largest_batch);
        writeln!(
            to,
            "{method}: {verdict} ({samples} samples, {compared} comparisons, batches of up to \
             {largest} entries)"
        )?;
        let mut all: Vec<_> = self.differences.iter().collect();
        all.sort_by_key(|it| (!it.fails, it.line));
        for found in all {
            let (line, order, field) = (found.line, found.order, &found.difference.field);
            let note = if found.fails { "" } else { "note: " };
            let [single, batched] =
                [&found.difference.single, &found.difference.batched].map(shown);
            writeln!(
                to,
                "  {note}line {line}, order {order}: {field}: single {single}, batched {batched}"
            )?;
        }
        match &self.cost {
            Some(cost) => writeln!(to, "  cost: {cost}")?,
            None if self.has_merged && !self.lacks_entries => writeln!(
                to,
                "  cost: not measured: that needs several valid samples, or one with {{{{run}}}} in its key"
            )?,
            None => {}
        }
        for Advice { why, lines, .. } in &self.advice {
            writeln!(to, "  advice: {why}")?;
            lines
                .iter()
                .flat_map(|it| it.lines())
                .try_for_each(|line| writeln!(to, "    write: {line}"))?;
        }
        Ok(())
    }
}

fn shown(value: &serde_json::Value) -> String {
    let text = value.to_string();
    match text.char_indices().nth(SHOWN_CHARS) {
        _ if value.is_null() => "(absent)".into(),
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
