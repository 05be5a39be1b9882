//! Lists the possible answers to one gap of a drafted rule, the likeliest first. `questions.rs`
//! offers the first one that closes the gap.

use ferry_policy::{FieldPath, Gap, GapKind, Meaning};
use serde_json::Value;

use super::{
    draft::Draft,
    fields::{is_call_id, name},
    lines::{Line, Lines},
};
use crate::edit::Key;

/// The draft's guesses about the fields of a reply, each with the case in which it is right.
const ABOUT_FIELDS: [(&[Key], &str); 3] = [
    (
        &[Key::StatusField, Key::Status],
        "it is part of an entry's status",
    ),
    (&[Key::Fill], "a direct call would get the same value"),
    (
        &[Key::Replicate],
        "a direct call would get the same values beside its parts",
    ),
];

/// A possible answer to a gap.
pub(super) struct Guess {
    /// The case in which the answer is right, as a clause.
    pub(super) when: String,
    pub(super) lines: Lines,
    /// `None` for an answer that is not the loader's.
    meaning: Option<Meaning>,
}

impl Guess {
    fn own(when: &str, lines: Lines) -> Self {
        Self {
            when: when.to_owned(),
            lines,
            meaning: None,
        }
    }
}

/// Returns the answers to `gap`: first the guesses of `draft` that the `assumed` lines lack, and
/// then the loader's.
pub(super) fn to(gap: &Gap, draft: &Draft, assumed: &Lines) -> Vec<Guess> {
    let mut own = Vec::new();
    let mut preferred = None;
    match gap.kind {
        GapKind::Match => match draft.value_of(Key::Match) {
            Some(how) => own.push(Guess::own(about_match(how), draft.guessed(&[Key::Match]))),
            None => preferred = Some(Meaning::InOrder),
        },
        GapKind::Missing if draft.value_of(Key::Missing) == Some(&"empty".into()) => {
            preferred = Some(Meaning::Empty);
        }
        GapKind::Conflicts => {
            let fields = naming_records(&gap.fields, draft.value_of(Key::EntryKey));
            if !fields.is_empty() {
                let when = "only calls with a value in common in these fields";
                own.push(Guess::own(when, Line::of(Key::ApartBy, fields).into()));
            }
        }
        GapKind::DroppedField | GapKind::CopiedField | GapKind::FailureInPart => {
            own.extend(ABOUT_FIELDS.map(|(keys, when)| Guess::own(when, draft.guessed(keys))));
            own.retain(|guess| !guess.lines.is_empty() && !assumed.shares_key_with(&guess.lines));
            // A stored record may have an error of its own, such as a job's `last_error`.
            let is_in_record =
                gap.kind == GapKind::FailureInPart && draft.value_of(Key::Read).is_some();
            let mut fields = gap.fields.iter().filter_map(|path| path.steps.last());
            if is_in_record && !fields.any(|field| name(field).is_part_of_status()) {
                preferred = Some(Meaning::Harmless);
            }
        }
        _ => {}
    }
    let mut others = offered(gap);
    others.sort_by_key(|answer| answer.meaning != preferred);
    own.extend(others);
    own
}

/// Returns the loader's answers to `gap` under which the rule can merge.
pub(super) fn offered(gap: &Gap) -> Vec<Guess> {
    let answers = gap
        .answers
        .iter()
        .filter(|it| it.meaning != Meaning::Observe);
    Vec::from_iter(answers.filter_map(|answer| {
        Some(Guess {
            when: answer.when.clone(),
            lines: answer
                .lines
                .iter()
                .map(Line::offered)
                .collect::<Option<_>>()?,
            meaning: Some(answer.meaning),
        })
    }))
}

/// Returns the case in which `how` is the right value for `reply.match`.
fn about_match(how: &Value) -> &'static str {
    if how.get("index").is_some() {
        "the one at the position that it holds, from 0"
    } else if how.get("id").is_some() {
        "the one whose id it repeats, which ferry makes up"
    } else {
        "the one whose key it repeats exactly"
    }
}

/// Returns those of an entry's `fields` that seem to name a record: the fields of its guessed
/// `entry_key`, and references such as `to_account_id`. Scopes are left out, since they would keep
/// all calls of one tenant apart.
fn naming_records(fields: &[FieldPath], entry_key: Option<&Value>) -> Vec<String> {
    let entry_key = entry_key.and_then(Value::as_array);
    let names_record = |path: &&FieldPath| {
        let is_key = entry_key.is_some_and(|key| key.contains(&path.to_string().into()));
        path.steps.last().is_some_and(|field| {
            (is_key || name(field).may_refer_to_record())
                && !name(field).is_scope_of_key()
                && !is_call_id(field)
        })
    };
    Vec::from_iter(fields.iter().filter(names_record).map(FieldPath::to_string))
}
