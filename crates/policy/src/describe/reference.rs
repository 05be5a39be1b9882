//! Describes the declared settings of policies and node files, for the pages in `docs/reference/`
//! and for the descriptions in the JSON Schema.

use crate::{
    sections::{NODE, TOP},
    yaml::{Key, Keys, Takes},
};

/// A key's path, default, range, example and description. The range may be empty.
pub type KeyRow = [String; 5];

/// Returns the rows for all keys of a policy, and for all keys of a node file. Public only for the
/// test that writes their reference pages.
pub fn key_rows() -> [Vec<KeyRow>; 2] {
    [&TOP, &NODE].map(|top| {
        let mut rows = Vec::new();
        for (keys, path) in maps(top, "") {
            for key in keys.known {
                let path = format!("{path}{}", key.name);
                let default = default(key).unwrap_or_else(|| implied(key).into());
                let range = range(key).unwrap_or_default();
                rows.push([path, default, range, key.example.into(), key.help.into()]);
            }
        }
        rows
    })
}

/// Returns `keys` and all maps nested in it, each with the prefix of its keys' paths, such as
/// `methods[].`.
pub(super) fn maps(keys: &'static Keys, path: &str) -> Vec<(&'static Keys, String)> {
    let inner = keys.known.iter().filter_map(|key| {
        let path = match key.takes {
            Takes::Maps(_) => format!("{path}{}[].", key.name),
            _ => format!("{path}{}.", key.name),
        };
        Some(maps(key.takes.keys()?, &path))
    });
    let own = (keys, path.to_owned());
    [own].into_iter().chain(inner.flatten()).collect()
}

/// Describes the default of `key`, if it has one. A value that could be written with the same
/// effect is put in backquotes. Otherwise the text explains what the key's absence means.
pub(super) fn default(key: &Key) -> Option<String> {
    match key.unset {
        Some(meaning) => Some(meaning.replace("{}", key.default.unwrap_or_default())),
        None => key.default.map(|value| format!("`{value}`")),
    }
}

/// Returns the text to show in place of a default, for a key that has none.
fn implied(key: &Key) -> &'static str {
    let any = |keys: &Keys, is: fn(&Key) -> bool| keys.known.iter().any(is);
    match key.takes {
        _ if key.required.is_some() => "required",
        Takes::Map(keys) if any(keys, |key| key.required.is_some()) => "none",
        Takes::Map(keys) if any(keys, |key| default(key).is_some()) => "see below",
        _ => "none",
    }
}

pub(super) fn range(key: &Key) -> Option<String> {
    match key.takes {
        Takes::Count(most) if most < u64::MAX => Some(format!("1 to {most}")),
        Takes::Size(least, most) | Takes::Time(least, most) => Some(format!("{least} to {most}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::yaml::{Found, Section, tree};

    #[test]
    fn declared_numbers_are_in_their_range() {
        for (keys, path) in [maps(&TOP, ""), maps(&NODE, "")].concat() {
            for key in keys.known {
                for value in key.default.into_iter().chain([key.example]) {
                    let node = tree::parse(&format!("{}: {value}", key.name)).unwrap();
                    let section = Section::open(&node, "", keys, &mut Found::default()).unwrap();
                    let mut found = Found::default();
                    match key.takes {
                        Takes::Count(_) => _ = section.written_count::<u64>(key.name, &mut found),
                        Takes::Size(..) => _ = section.size(key.name, &mut found),
                        Takes::Time(..) => _ = section.written_duration(key.name, &mut found),
                        _ => {}
                    }
                    found.finish(&path, Some(())).unwrap();
                }
            }
        }
    }
}
