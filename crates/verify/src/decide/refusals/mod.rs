//! Accounts for each field in which a batch could report a refused write, without using its name.
//!
//! The first row that fits says whether a field of the reply could. The first two apply to a field of a part
//! only if its caller gets it, or parts are matched by it.
//!
//! | in the trials, the field | could report a refusal |
//! |---|---|
//! | repeats a value of the request, or a fixed multiple of it | no |
//! | is always set, and is a time or a number that varies | no |
//! | is an enum or a bool | yes |
//! | had only a few values for valid calls, or counts them | yes |
//! | is any other | only if no caller gets it |
//!
//! Such a field is accounted for by a setting that says what its values mean, by a standard type, by a trial in
//! which an entry failed there, or by the owner's answer.

mod settings;

use std::collections::BTreeSet;

use ferry_layers::wire::rules::Matching;
use ferry_policy::{FieldRole, ReplyField};
use prost_reflect::{EnumValueDescriptor, Kind, MessageDescriptor};

use self::settings::{ReplySettings, unmatched_list};
use super::{
    advice::Advice,
    conclusion::{Inquiry, lines},
};
use crate::{
    edit::{draft::Draft, policy_file::Setting},
    refusal_answers::{ENTRIES, OpenField, Sign, Stored, any_of, is_code},
    trials::reply_values::{FieldValues, Seen},
};

/// The most values of a field that the question shows.
const SHOWN_VALUES: usize = 4;
/// The most characters of a text that it shows.
const SHOWN_CHARS: usize = 40;

/// The fields of a batch's reply, and what the trials and the owner say of them.
#[derive(Clone, Copy)]
pub(crate) struct Replies<'a> {
    pub(crate) kind: &'a MessageDescriptor,
    pub(crate) fields: &'a [FieldValues],
    /// The fields that report refusals, if the owner has answered in this run. No others do.
    pub(crate) answer: Option<&'a [Sign]>,
}

impl Replies<'_> {
    fn shows_failure_in(&self, path: &str) -> bool {
        self.fields
            .iter()
            .any(|found| found.path == path && shows_failure(found))
    }

    /// Whether the list at `path` had no element in any trial.
    fn is_always_empty(&self, path: &str) -> bool {
        self.fields.iter().any(|found| {
            let mut values = found.successes.iter().chain(found.failures.keys());
            found.path == path && values.all(|value| *value == Seen::Absent)
        })
    }
}

/// What a rule takes the fields of its reply for.
struct Roles<'a> {
    lines: &'a [ReplyField],
    /// The path of a part; empty if each message of a stream is one.
    part: Option<String>,
    /// Whether callers send another form than the batch, so that a failure reaches them in another way.
    converts: bool,
    /// Whether old clients get their failures inside the reply, by `reply.status.else: OK`.
    keeps_failures: bool,
}

/// Whether `path` is `outer`, or lies inside it.
fn is_within(path: &str, outer: &str) -> bool {
    outer.is_empty()
        || path
            .strip_prefix(outer)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

impl<'a> Roles<'a> {
    fn of(draft: &'a Draft<'_>, selector: &str) -> Self {
        let rule = draft.rule(selector);
        let part = rule
            .plan
            .reply()
            .split
            .as_ref()
            .map(|split| match &*split.name {
                "." => String::new(),
                list if rule.plan.rules().is_map => format!("{list}.value"),
                list => list.to_owned(),
            });
        Self {
            lines: draft.policy.reply_fields(&rule.path),
            part,
            converts: rule.path != rule.target || rule.plan.lift().is_some(),
            keeps_failures: draft
                .file
                .get(selector, "reply.status.else")
                .is_some_and(|code| code == "OK"),
        }
    }

    fn at(&self, path: &str) -> Option<&'a ReplyField> {
        self.lines.iter().find(|line| line.path == path)
    }

    /// The lines of the field at `path` and of those around it, outermost first.
    fn around(&self, path: &str) -> impl DoubleEndedIterator<Item = &'a ReplyField> {
        self.lines
            .iter()
            .filter(move |line| is_within(path, &line.path))
    }

    fn has(&self, path: &str, role: FieldRole) -> bool {
        self.around(path).any(|line| line.role == role)
    }

    fn is_in_part(&self, path: &str) -> bool {
        self.part.as_ref().is_some_and(|part| {
            is_within(path, part)
                || part
                    .strip_suffix(".value")
                    .is_some_and(|map| is_within(path, map))
        })
    }

    /// Whether the field at `path` has a value for each entry.
    fn is_of_entry(&self, path: &str) -> bool {
        self.is_in_part(path) || self.has(path, FieldRole::StatusList)
    }

    fn is_passed_on(&self, path: &str) -> bool {
        self.around(path).all(|line| line.is_passed_on)
    }

    /// Whether the rule fails calls by the field at `path`, by whatever source.
    fn is_read(&self, path: &str) -> bool {
        self.at(path).is_some_and(|line| {
            line.decides.is_some()
                || matches!(
                    line.role,
                    FieldRole::Status | FieldRole::StatusList | FieldRole::BatchError
                )
        })
    }

    /// Whether nothing needs to be known about a field beyond what the rule and the trials say.
    fn is_settled(&self, found: &FieldValues) -> bool {
        let path = &*found.path;
        // Parts that only refused entries have are a field of their own, since valid calls had none.
        let is_parts = self.part.as_deref() == Some(path);
        let is_described_inside = |line: &ReplyField| {
            let is_status = line.decides.is_some() || is_parts && line.role == FieldRole::Status;
            line.is_accounted_for && is_status && is_within(&line.path, path)
        };
        let is_copied_error = |line: &ReplyField| {
            line.role == FieldRole::BatchError
                && line.source.is_written()
                && line.is_passed_on
                && !self.converts
        };
        let role = self.at(path).map(|line| line.role);
        self.around(path).any(|line| line.is_accounted_for || is_copied_error(line))
            || self.lines.iter().any(is_described_inside)
            // Callers of the batch's own method read their own parts, as they do directly.
            || !self.converts && self.is_of_entry(path)
            || matches!(role, Some(FieldRole::LegacyPart | FieldRole::OldAnswer)) && found.valid.iter().all(Seen::is_default)
            || role == Some(FieldRole::Count) && found.follows_size
            // An entry has failed there, and its legacy call got that part too.
            || self.keeps_failures && self.is_read(path) && found.successes != found.valid && !found.is_enum_or_bool()
            // The trials have compared what each caller gets of it.
            || role == Some(FieldRole::Summary) && self.is_passed_on(path) && (found.successes != found.valid || !found.failures.is_empty())
    }

    fn is_candidate(&self, found: &FieldValues) -> bool {
        let is_passed_on = self.is_passed_on(&found.path);
        let may_be_exempt =
            is_passed_on || !self.is_in_part(&found.path) || self.has(&found.path, FieldRole::Key);
        let is_index = self.has(&found.path, FieldRole::Key) && found.valid.len() > 1;
        if may_be_exempt && (found.is_echo || found.is_time_or_varying_number() || is_index) {
            return false;
        }
        !found.varies() || !is_passed_on
    }
}

/// What is decided about the fields that the rule does not account for.
#[derive(Clone, Default)]
struct Decisions<'a> {
    signs: Vec<Sign>,
    /// The fields that report no failure of their own.
    cleared: Vec<&'a str>,
    open: Vec<&'a FieldValues>,
}

fn codes(values: &BTreeSet<Seen>) -> Option<Vec<i64>> {
    let code = |value: &Seen| match value {
        Seen::Number(number) => Some(*number),
        _ => None,
    };
    values.iter().map(code).collect()
}

/// The values that mean stored, going by the successes alone.
fn suggested(found: &FieldValues) -> Stored {
    codes(&found.successes).map_or(Stored::Empty, Stored::Codes)
}

/// Whether an entry that failed has set the field.
fn shows_failure(found: &FieldValues) -> bool {
    found.failures.keys().any(|value| !value.is_default())
}

/// Whether the trials leave no doubt which values of a field mean stored. A flag that a failure has only left
/// unset counts if it `is_only_trace` of that failure.
fn is_classified(found: &FieldValues, is_only_trace: bool) -> bool {
    match found.field.kind() {
        Kind::Bool => {
            shows_failure(found) || is_only_trace && found.failures.contains_key(&Seen::Number(0))
        }
        // The trials may see CREATED, where UPDATED is a success too.
        Kind::Enum(all) => {
            let is_seen = |value: EnumValueDescriptor| {
                let number = Seen::Number(value.number().into());
                number.is_default() && value.name().ends_with("UNSPECIFIED")
                    || found.successes.contains(&number)
                    || found.failures.contains_key(&number)
            };
            shows_failure(found)
                && (all.full_name() == "google.rpc.Code" || all.values().all(is_seen))
        }
        _ => shows_failure(found) && found.successes.iter().all(Seen::is_default),
    }
}

impl<'c, 'd> Inquiry<'c, 'd> {
    /// Does ferry notice every refusal that a reply can report? Returns whether the draft has changed.
    pub(super) fn refusals(&mut self) -> bool {
        let Some(replies) = self.case.replies else {
            return false;
        };
        if self.case.baseline.is_read()
            || self.case.is_preset && replies.answer.is_none_or(<[Sign]>::is_empty)
        {
            return false;
        }
        let before = self.draft.file.clone();
        let mut decisions = self.decide(replies);
        let mut settled = decisions.clone();
        if !decisions.open.is_empty() {
            // An open field may turn out to be the code, which must come before a flag or a text.
            settled.signs.retain(|sign| {
                matches!(sign.stored, Stored::Codes(_)) && sign.field().kind() != Kind::Bool
            });
        }
        match self.with_decisions(replies, &settled) {
            Ok((draft, settings)) => self.adopt(draft, settings, &settled),
            Err(why) => self.on_inexpressible(why),
        }
        if !decisions.open.is_empty() {
            self.ask_about(&decisions.open);
            if !self.is_enforced() {
                // The other questions go on as if the trials were right, so that one further run can answer all.
                decisions.cleared.clear();
                for found in std::mem::take(&mut decisions.open) {
                    if found.failures.is_empty() {
                        decisions.cleared.push(&found.path);
                    } else {
                        decisions.signs.extend(Sign::new(
                            &found.path,
                            replies.kind,
                            suggested(found),
                        ));
                    }
                }
                if let Ok((draft, _)) = self.with_decisions(replies, &decisions) {
                    self.judgement = self.case.judge(&draft);
                    self.draft = draft;
                }
            }
        }
        self.draft.file.text() != before.text()
    }

    fn decide(&self, replies: Replies<'c>) -> Decisions<'c> {
        let roles = Roles::of(&self.draft, self.case.selector());
        let entries_show_failures = replies
            .fields
            .iter()
            .any(|found| roles.is_of_entry(&found.path) && shows_failure(found));
        let needs_setting = |sign: &&Sign| {
            if roles.is_of_entry(&sign.path) {
                return roles.converts;
            }
            let sums_up_entries = entries_show_failures && replies.shows_failure_in(&sign.path);
            let is_checked_count =
                sign.stored == Stored::Entries && roles.has(&sign.path, FieldRole::Count);
            !sums_up_entries && !is_checked_count
        };
        let answered = replies.answer.unwrap_or_default().iter();
        let mut decisions = Decisions {
            signs: answered.filter(needs_setting).cloned().collect(),
            ..Decisions::default()
        };
        let is_answered = |found: &FieldValues| {
            decisions.signs.iter().any(|sign| {
                is_within(&sign.path, &found.path) || is_within(&found.path, &sign.path)
            })
        };
        let unsettled = replies
            .fields
            .iter()
            .filter(|found| !roles.is_settled(found) && !is_answered(found));
        let (candidates, others): (Vec<_>, Vec<_>) =
            unsettled.partition(|found| roles.is_candidate(found));
        decisions
            .cleared
            .extend(others.iter().map(|found| &*found.path));

        let traces = candidates
            .iter()
            .filter(|found| !found.failures.is_empty())
            .count();
        let has_flaws = self.judgement.flaws.iter().any(|flaw| flaw.is_failure());
        let has_failing_code = |of_entry: bool| {
            let mut traces = replies
                .fields
                .iter()
                .filter(|found| !found.failures.is_empty());
            traces.any(|found| {
                is_code(&found.field.kind()) && roles.is_of_entry(&found.path) == of_entry
            })
        };
        let mut notes = Vec::new();
        for found in candidates {
            let path = &*found.path;
            if !is_classified(found, traces == 1) {
                match replies.answer {
                    Some(_) => decisions.cleared.push(path),
                    None => decisions.open.push(found),
                }
                continue;
            }
            let is_read = roles.is_read(path);
            // A text beside a failing code may also be a remark on a stored write.
            if matches!(found.field.kind(), Kind::String | Kind::Bytes)
                && has_failing_code(roles.is_of_entry(path))
                && !is_read
            {
                notes.push(found);
                continue;
            }
            // A rule in force keeps what it reads, since a narrower reading could fail calls that succeed today.
            if is_read && self.is_enforced()
                || roles.has(path, FieldRole::StatusList)
                    && self.has("reply.status_field")
                    && !roles.at(path).is_some_and(|line| line.source.is_written())
            {
                continue;
            }
            let is_needed = if roles.is_in_part(path) {
                !self.is_enforced() || has_flaws
            } else {
                is_read || has_flaws && !entries_show_failures
            };
            if is_needed {
                decisions
                    .signs
                    .extend(Sign::new(path, replies.kind, suggested(found)));
            } else if !roles
                .at(path)
                .is_some_and(|line| line.role == FieldRole::Summary && !line.is_overlooked)
            {
                // It only repeats what the parts show.
                decisions.cleared.push(path);
            }
        }
        if decisions.open.is_empty() {
            decisions
                .cleared
                .extend(notes.iter().map(|found| &*found.path));
        } else {
            decisions.open.extend(notes);
        }
        decisions
    }

    fn adopt(&mut self, draft: Draft<'d>, settings: Vec<Setting>, decisions: &Decisions<'_>) {
        if settings.is_empty() {
            return;
        }
        let judgement = self.case.judge(&draft);
        if self.is_enforced()
            && judgement.flaws.len() > self.judgement.flaws.len()
            && let Some(flaw) = judgement.flaws.first()
        {
            let why = format!(
                "the trials refute what was said about refusals, so the rule keeps its settings: {}",
                flaw.reason()
            );
            self.ask(&why, false);
            return self.doubt(why);
        }
        if judgement.flaws.len() < self.judgement.flaws.len() {
            let why =
                "with this, ferry reads the reply's failures as single calls get them".to_owned();
            self.conclusion.advice.push(Advice {
                is_required: true,
                is_unsafe: true,
                ..Advice::note(why, Some(lines(&settings)))
            });
        }
        let rules = draft.rule(self.case.selector()).plan.rules();
        for error in rules
            .errors
            .iter()
            .filter(|error| error.bisect.is_none() && !error.is_copied)
        {
            if decisions
                .signs
                .iter()
                .any(|sign| is_within(&sign.path, &error.name))
            {
                let why = format!(
                    "a refusal in {} fails every call of its batch; if such a batch stores nothing, add `bisect: true` to that item of reply.errors",
                    error.name
                );
                self.conclusion.warnings.push(why);
            }
        }
        if let Some(sign) = decisions.signs.first()
            && decisions.signs.iter().all(Sign::is_flag_or_text)
        {
            self.conclusion.warnings.push(format!(
                "{} has no code, so all its refusals get one status; if clients tell refusals apart, as by retrying UNAVAILABLE, keep the method observed",
                sign.path
            ));
        }
        self.judgement = judgement;
        self.draft = draft;
        self.conclusion.settings.extend(settings);
    }

    fn on_inexpressible(&mut self, why: String) {
        self.ask(&why, false);
        self.conclusion.advice.push(Advice {
            is_required: true,
            is_unsafe: true,
            ..Advice::note(why.clone(), None)
        });
        self.doubt(why);
    }

    fn ask_about(&mut self, open: &[&FieldValues]) {
        let roles = Roles::of(&self.draft, self.case.selector());
        let fields = Vec::from_iter(open.iter().map(|found| OpenField {
            path: found.path.clone(),
            seen: described(found, roles.is_read(&found.path)),
        }));
        let text = format!(
            "whether a batch can report a refused entry in {}",
            any_of(&fields)
        );
        self.ask(&text, false);
        self.doubt(format!("you have not said {text}"));
        self.conclusion.open_fields = fields;
    }

    /// The draft with these `decisions`, and the settings that it takes. Otherwise why no settings can say that.
    fn with_decisions(
        &self,
        replies: Replies<'_>,
        decisions: &Decisions<'_>,
    ) -> Result<(Draft<'d>, Vec<Setting>), String> {
        let selector = self.case.selector();
        let roles = Roles::of(&self.draft, selector);
        let settings = ReplySettings::of(&self.draft, selector, &roles).changed(
            replies.fields,
            &decisions.signs,
            &decisions.cleared,
        )?;
        let named = Vec::from_iter(decisions.signs.iter().map(|sign| &*sign.path)).join(" and ");
        let draft = self.draft.with(selector, &settings).map_err(|error| {
            if named.is_empty() {
                format!("{error:#}")
            } else {
                format!("no setting can read the refusals in {named}: {error:#}")
            }
        })?;
        let new = Roles::of(&draft, selector);
        let has_statuses = new
            .lines
            .iter()
            .any(|line| line.decides.is_some() && new.is_of_entry(&line.path));
        for sign in &decisions.signs {
            let path = &sign.path;
            let is_related =
                |line: &ReplyField| is_within(&line.path, path) || is_within(path, &line.path);
            if !new
                .lines
                .iter()
                .any(|line| line.decides.is_some() && is_related(line))
            {
                return Err(format!("no setting can read the refusals in {path}"));
            }
            if has_statuses
                && !new.is_of_entry(path)
                && !roles.has(path, FieldRole::BatchError)
                && !roles.has(path, FieldRole::Required)
                && !replies.shows_failure_in(path)
            {
                return Err(format!(
                    "entries have their own statuses, so {path} has two possible meanings; if it only sums those up, leave it out of the answer; if it refuses the whole batch, name it under reply.errors"
                ));
            }
        }
        let rules = draft.rule(selector).plan.rules();
        // A list that was always empty may hold only the refused entries. Positions would not match those,
        // so one refusal would fail its whole batch.
        for list in &rules.status_lists {
            let mut signs = decisions.signs.iter();
            if matches!(list.matching, Matching::Position(_))
                && replies.is_always_empty(&list.name)
                && signs.any(|sign| is_within(&sign.path, &list.name))
            {
                return Err(unmatched_list(&list.name));
            }
        }
        let is_passed_on = |sign: &&Sign| {
            rules
                .errors
                .iter()
                .any(|error| error.is_copied && is_within(&sign.path, &error.name))
        };
        match decisions.signs.iter().find(is_passed_on) {
            Some(sign) if roles.converts => Err(format!(
                "callers get {} inside an OK reply, and no setting makes a status of its refusals",
                sign.path
            )),
            _ => Ok((draft, settings)),
        }
    }
}

/// What the trials saw in a field, for the question. A name may suggest the answer if the rule `is_read` by it.
fn described(found: &FieldValues, is_read: bool) -> String {
    let shown = |value: &Seen| match (value, found.field.kind()) {
        (Seen::Number(flag), Kind::Bool) => (*flag != 0).to_string(),
        (Seen::Number(bits), Kind::Float | Kind::Double) => {
            f64::from_bits(bits.cast_unsigned()).to_string()
        }
        (Seen::Number(number), kind) => {
            let value = kind
                .as_enum()
                .and_then(|all| all.get_value(i32::try_from(*number).ok()?));
            value.map_or_else(|| number.to_string(), |value| value.name().to_owned())
        }
        (Seen::Text(text), _) if !text.is_empty() => format!(
            "{:?}",
            String::from_iter(String::from_utf8_lossy(text).chars().take(SHOWN_CHARS))
        ),
        (Seen::Message, _) => "set".to_owned(),
        _ => "empty".to_owned(),
    };
    let listed = |values: Vec<&Seen>| {
        if values.len() > SHOWN_VALUES {
            "varying".to_owned()
        } else {
            Vec::from_iter(values.into_iter().map(shown)).join(", ")
        }
    };
    let mut text = if found.follows_size {
        "the number of entries".to_owned()
    } else {
        listed(found.valid.iter().collect())
    };
    text += " for valid calls";
    let unusual = Vec::from_iter(found.successes.difference(&found.valid));
    if !unusual.is_empty() && !found.follows_size && found.valid.len() <= SHOWN_VALUES {
        text += &format!("; {} for unusual ones", listed(unusual));
    }
    if !found.failures.is_empty() && !found.follows_size {
        text += &format!(
            "; {} beside a refused one",
            listed(found.failures.keys().collect())
        );
    }
    if let Kind::Enum(all) = found.field.kind() {
        text += &format!(
            "; it can be {}",
            Vec::from_iter(all.values().map(|value| value.name().to_owned())).join(", ")
        );
    }
    if found.follows_size {
        text += &format!("; if a refusal lowers it, answer {}:{ENTRIES}", found.path);
    }
    if is_read {
        text += "; by its name, it may report refusals";
    }
    text
}
