//! Describes what the trials saw in a reply field, for the question to the owner about refusals.

use prost_reflect::Kind;

use super::{Roles, suggested};
use crate::{
    owner::refusal_answers::{ANY, ENTRIES, Stored},
    trials::reply_values::{FieldValues, Seen},
};

/// The most values of a field that the question shows.
const SHOWN_VALUES: usize = 4;
/// The most characters of a text value that the question shows.
const SHOWN_CHARS: usize = 40;

/// Returns a description of the field's values in the trials, and of the answer that they suggest.
/// `has_passed` says that the rule passes its trials as it is, and so already handles reads of
/// absent records.
pub(super) fn described(found: &FieldValues, roles: &Roles<'_>, has_passed: bool) -> String {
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
            "; {} beside a {} one",
            listed(found.failures.keys().collect()),
            if roles.resends { "failed" } else { "refused" }
        );
    }
    if let Kind::Enum(all) = found.field.kind() {
        text += &format!(
            "; it can be {}",
            Vec::from_iter(all.values().map(|value| value.name().to_owned())).join(", ")
        );
    }
    let path = &found.path;
    let stored = match suggested(found) {
        Stored::Codes(_) => Vec::from_iter(found.successes.iter().map(shown)).join(","),
        _ => listed(found.successes.iter().collect()),
    };
    let has_fixed_values = found.is_enum_or_bool()
        || found.successes.iter().all(Seen::is_default)
        || matches!(suggested(found), Stored::Codes(_)) && !found.varies();
    if roles.tally(found).is_some() {
        text += &format!(
            "; leave it out if it only sums up the parts, which ferry then checks in each reply; if it counts anything else, answer {path}:{ANY}"
        );
    } else if roles.part.is_some() && !roles.is_of_entry(path) {
        text += "; leave it out unless it can show a refusal that the parts do not";
    } else if found.follows_size {
        text += &format!("; if a refusal lowers it, answer {path}:{ENTRIES}");
    } else if roles.resends && has_passed && found.shows_misses() {
        text += &format!(
            "; leave it out if it only says that the part holds no record, and otherwise answer {path}:{stored}"
        );
    } else if !found.failures.is_empty() && has_fixed_values {
        text += &format!("; if every other value is a refusal, answer {path}:{stored}");
    } else if roles.is_read(path) {
        text += "; by its name, it may report refusals";
    }
    text
}
