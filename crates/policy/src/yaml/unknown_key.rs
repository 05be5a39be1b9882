//! Builds the error that `Section` reports for an unknown key. The message suggests the intended
//! key or the right section, and lists the valid keys.

use super::{Keys, Takes, fault};

/// Names that other batchers use for the linger. ferry has settings with these names too, but they
/// are timeouts that fail calls.
const LINGER_SYNONYMS: [&str; 2] = ["max_wait", "batch_timeout"];

/// Keys that ferry no longer has: each key, another key of its section, and what to write instead.
const REMOVED: [(&str, &str, &str); 1] = [(
    "inferred",
    "in_order",
    "ferry no longer tests a guessed key; if every part repeats the key exactly, remove this line. \
     Otherwise set mode: observe, and run `ferry verify`",
)];

pub(super) struct UnknownKey {
    pub(super) what: String,
    /// The valid key that the unknown key probably misspells.
    pub(super) meant: Option<&'static str>,
}

impl UnknownKey {
    /// Builds the error for the key `name` in a section whose valid keys are `keys`. `top` holds
    /// the file's top-level keys, under which other sections are searched for `name`.
    pub(super) fn of(name: &str, keys: &Keys, top: Option<&Keys>) -> Self {
        let has = |key: &str| keys.names().any(|known| known == key);
        if let Some((.., what)) = REMOVED
            .iter()
            .find(|(key, beside, _)| *key == name && has(beside))
        {
            return Self {
                what: (*what).to_owned(),
                meant: None,
            };
        }
        // If a nested section has a key of this name, the key is more likely misplaced than
        // misspelt.
        let is_inner = !paths_of_key(name, keys, "").is_empty();
        let meant = match name {
            _ if is_inner => None,
            // Some tools parse the key `on` as a boolean, and write it back as `true`.
            "true" => keys.names().find(|known| *known == "on"),
            _ => fault::meant(name, keys.names()),
        };
        let paths_of_key = top
            .map(|top| paths_of_key(name, top, ""))
            .unwrap_or_default();
        let paths_of_key = paths_of_key.join(" or ");
        let may_mean_linger = LINGER_SYNONYMS.contains(&name);
        let hint = match meant {
            Some("on") => "; did you mean \"on\"? keep it in quotes".to_owned(),
            Some(known) => format!("; did you mean {known}?"),
            None if may_mean_linger && has("linger") => "; did you mean linger?".to_owned(),
            None if paths_of_key.is_empty() => String::new(),
            None if may_mean_linger && has("window") => format!(
                " here; to let calls gather, set window.linger; to fail late calls, move it to {paths_of_key}"
            ),
            None => format!(" here; move it to {paths_of_key}"),
        };
        let valid = Vec::from_iter(keys.names()).join(", ");
        let what = format!("unknown key{hint} (valid keys: {valid})");
        Self { what, meant }
    }
}

/// Returns the full path of every key called `name` in `keys` and in their nested sections. `path`
/// is the prefix that leads to `keys`.
fn paths_of_key(name: &str, keys: &Keys, path: &str) -> Vec<String> {
    let mut found = Vec::new();
    for key in keys.known {
        if key.name == name {
            let top = if path.is_empty() {
                "the top-level "
            } else {
                ""
            };
            found.push(format!("{top}{path}{name}"));
        }
        let list = if matches!(key.takes, Takes::Maps(_)) {
            "[]"
        } else {
            ""
        };
        if let Some(within) = key.takes.keys() {
            found.extend(paths_of_key(
                name,
                within,
                &format!("{path}{}{list}.", key.name),
            ));
        }
    }
    found
}
