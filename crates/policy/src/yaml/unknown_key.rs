//! The error for a key that its section does not have: a guess, and the section's keys.

use super::{Keys, Takes, fault};

/// Other batchers' names for the linger. In a policy, the keys of these names fail calls.
const LINGER_SYNONYMS: [&str; 2] = ["max_wait", "batch_timeout"];

pub(super) struct UnknownKey {
    pub(super) what: String,
    /// The key that it probably misspells.
    pub(super) meant: Option<&'static str>,
}

impl UnknownKey {
    /// For `name` in a section with these `keys`. `top` has the keys of the whole file.
    pub(super) fn of(name: &str, keys: &Keys, top: Option<&Keys>) -> Self {
        // A key of a section within this one is more likely misplaced than misspelt.
        let is_inner = !homes(name, keys, "").is_empty();
        let meant = match name {
            _ if is_inner => None,
            // Some tools take the key `on` for a boolean, and write it as `true`.
            "true" => keys.names().find(|known| *known == "on"),
            _ => fault::meant(name, keys.names()),
        };
        let homes = top.map(|top| homes(name, top, "")).unwrap_or_default();
        let homes = homes.join(" or ");
        let has = |key: &str| keys.names().any(|known| known == key);
        let may_mean_linger = LINGER_SYNONYMS.contains(&name);
        let hint = match meant {
            Some("on") => "; did you mean \"on\"? keep it in quotes".to_owned(),
            Some(known) => format!("; did you mean {known}?"),
            None if may_mean_linger && has("linger") => "; did you mean linger?".to_owned(),
            None if homes.is_empty() => String::new(),
            None if may_mean_linger && has("window") => format!(
                " here; to let calls gather, set window.linger; to fail late calls, move it to {homes}"
            ),
            None => format!(" here; move it to {homes}"),
        };
        let valid = Vec::from_iter(keys.names()).join(", ");
        let what = format!("unknown key{hint} (valid keys: {valid})");
        Self { what, meant }
    }
}

/// The paths of the keys with this `name` among `keys`, which begin with `path`, and within them.
fn homes(name: &str, keys: &Keys, path: &str) -> Vec<String> {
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
            found.extend(homes(name, within, &format!("{path}{}{list}.", key.name)));
        }
    }
    found
}
