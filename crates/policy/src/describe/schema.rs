//! Generates the JSON Schema of policy files, for editors; `ferry check --schema` prints it. The
//! schema is built from the same table of keys that the loader uses, so the two cannot disagree.
//!
//! It describes which keys exist, which are required, and each key's type, default and range.
//! Checks that depend on descriptors or on other keys are left to the loader, which also accepts
//! other spellings (`yaml/spelling.rs`).

use serde_json::{Map, Value, json};

use super::reference::{default, range};
use crate::{
    sections::{NODE, NodeFile, TOP},
    yaml::{Key, Keys, Takes, literal, units},
};

const SIZE: &str = r"^[0-9][0-9_.]*\s*(B|KiB|MiB|[kKmMgGtT]i?[bB]?)?$|\$\{";
const DURATION: &str = r"^([0-9][0-9.]*\s*(ns|us|µs|ms|s|sec|m|min|h|d)\s*)+$|\$\{";

/// Returns the JSON Schema of a policy file. `policies/schema.json` holds a copy.
#[must_use]
pub fn schema() -> Value {
    let mut schema = of_map(&TOP);
    schema["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    schema["patternProperties"] = json!({"^x-": {}});
    schema["title"] = "A policy of ferry".into();
    schema
}

impl NodeFile {
    /// Returns the JSON Schema of a node file. This is not a stable interface: it is public only
    /// for the test that writes `docs/reference/node.md`.
    #[must_use]
    pub fn schema() -> serde_json::Value {
        of_map(&NODE)
    }
}

fn of_map(keys: &Keys) -> Value {
    let properties = keys.known.iter().map(|key| (key.name.into(), of_key(key)));
    let properties: Map<String, Value> = properties.collect();
    let mut schema = json!({
        "type": "object",
        "additionalProperties": false,
        "properties": properties,
    });
    let needs = keys.known.iter().filter(|key| key.required.is_some());
    let needs: Vec<_> = needs.map(|key| key.name).collect();
    if !needs.is_empty() {
        schema["required"] = json!(needs);
    }
    if !keys.one_of.is_empty() {
        let one = keys.one_of.iter().map(|name| json!({"required": [name]}));
        schema["oneOf"] = one.collect();
    }
    schema
}

fn of_key(key: &Key) -> Value {
    let mut schema = of_value(&key.takes);
    // JSON Schema has no keyword for a range with units, or for a default that depends on other
    // keys, so both go into the description.
    let facts = [("Default", default(key)), ("Range", range(key))].into_iter();
    let facts = facts.filter_map(|(name, fact)| Some(format!("\n{name}: {}", fact?)));
    schema["description"] = format!("{}{}", key.help, facts.collect::<String>()).into();
    schema["examples"] = json!([literal::<Value>(key.example)]);
    if key.default.is_some() && key.unset.is_none() {
        schema["default"] = key.default_by(literal);
    }
    schema
}

fn of_value(takes: &Takes) -> Value {
    match takes {
        Takes::Version(version) => json!({"enum": [version]}),
        Takes::Text => json!({"type": "string"}),
        Takes::Count(most) => json!({"type": "integer", "minimum": 1, "maximum": most}),
        Takes::Fraction => json!({"type": "number", "minimum": 0, "maximum": 1}),
        Takes::Flag => json!({"type": "boolean"}),
        Takes::Size(least, most) => json!({
            "type": ["string", "integer"],
            "pattern": SIZE,
            "minimum": units::size(least),
            "maximum": units::size(most),
        }),
        Takes::Time(..) => json!({"type": "string", "pattern": DURATION}),
        Takes::Texts => json!({"type": "array", "items": {"type": "string"}}),
        Takes::Codes => json!({"type": "array", "items": {"type": ["integer", "string"]}}),
        Takes::Pairs => json!({"type": "object", "additionalProperties": {"type": "string"}}),
        Takes::Sizes => json!({
            "type": "object",
            "additionalProperties": {"type": ["string", "integer"], "pattern": SIZE},
        }),
        Takes::OneOf(names) => json!({"enum": names}),
        Takes::SomeOf(names) => json!({"type": "array", "items": {"enum": names}}),
        Takes::Map(keys) => of_map(keys),
        Takes::Maps(keys) => json!({"type": "array", "items": of_map(keys)}),
        Takes::Either(all) => {
            let all: Vec<_> = all.iter().map(of_value).collect();
            json!({"anyOf": all})
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, path::Path};

    use super::*;
    use crate::{
        describe::reference,
        sections::Policy,
        yaml::{tree, was_asked},
    };

    const SHIPPED: &str = include_str!("../../../../policies/schema.json");
    /// A policy with every key except those under `embedded`, which cannot be combined with
    /// endpoints.
    const FULL: &str = include_str!("../tests/full.yaml");

    #[test]
    fn the_schema_that_is_shipped_is_the_one_that_the_reader_goes_by() {
        let made = serde_json::to_string_pretty(&schema()).expect("it is JSON");
        assert_eq!(
            SHIPPED.trim_end(),
            made,
            "run `ferry check --schema > policies/schema.json`"
        );
    }

    /// Loads `policy`, and returns the messages of its errors.
    fn read(policy: &Value) -> Vec<String> {
        let yaml = policy.to_string();
        let faults = Policy::load(&yaml, Path::new("src/tests/full.yaml"));
        let faults = faults.err().map(|faults| faults.faults);
        let faults = faults.unwrap_or_default().into_iter();
        faults.map(|fault| fault.what).collect()
    }

    /// Returns two policies that together have all keys.
    fn full() -> [Value; 2] {
        let remote: Value = serde_yaml::from_str(FULL).expect("it is YAML");
        let mut embedded = remote.clone();
        embedded["upstream"] = json!({"embedded": {
            "data_dir": "d", "groups": 2, "runtime": "shared", "pipeline": "full", "log_max": "1GiB",
        }});
        embedded["methods"] = json!([]);
        embedded["limited"] = json!([]);
        embedded["listen"] = json!([{"unix": "/run/ferry.sock", "mode": "0660"}]);
        [remote, embedded]
    }

    /// Returns every map in the table of keys, with its JSON pointer in a policy. In a list, the
    /// pointer leads to the first element.
    fn maps() -> Vec<(&'static Keys, String)> {
        let mut all = reference::maps(&TOP, ".");
        for (_, at) in &mut all {
            *at = at[..at.len() - 1].replace("[]", ".0").replace('.', "/");
        }
        all
    }

    #[test]
    fn every_key_of_the_schema_is_read_and_no_other_is() {
        for policy in full() {
            assert_eq!(read(&policy), Vec::<String>::new());
        }
        let all = maps();
        assert!(all.len() > 15, "the whole table is walked: {}", all.len());
        for (keys, at) in all {
            for key in keys.known {
                // A key that takes several types is read without the typed accessors that
                // `was_asked` tracks.
                let by_hand = matches!(key.takes, Takes::Either(_));
                assert!(
                    by_hand || was_asked(keys, key.name),
                    "{at}/{} is never read",
                    key.name
                );
            }
        }
        // Reading a key as another type than the table declares panics in tests, even in release
        // builds.
        let node = tree::parse("version: 1").expect("it is YAML");
        let mut found = crate::yaml::Found::default();
        let top = crate::yaml::Section::open(&node, "", &TOP, &mut found);
        let top = top.expect("it is a map");
        let asked = std::panic::AssertUnwindSafe(|| top.text("version", &mut found));
        assert!(std::panic::catch_unwind(asked).is_err());
    }

    #[test]
    #[ignore = "slow"]
    fn what_the_schema_demands_the_reader_demands_and_nothing_else() {
        let all = maps();
        let mut looked_at = BTreeSet::new();
        for policy in full() {
            for (keys, at) in &all {
                let Some(Value::Object(map)) = policy.pointer(at) else {
                    continue;
                };
                for name in map.keys() {
                    let mut less = policy.clone();
                    let map = less.pointer_mut(at).and_then(Value::as_object_mut);
                    map.expect("it was found").remove(name);
                    let missing = |what: &String| {
                        let path = at.replace("/0", "[0]").replace('/', ".");
                        let path = format!("{}.{name}", path);
                        let named = path.trim_start_matches('.');
                        what.starts_with(&format!("{named}: is missing"))
                    };
                    let faults = read(&less);
                    let demanded = keys.key(name).required.is_some();
                    // Skip the keys that are required only conditionally. One key of `one_of` must
                    // be present, a certificate and its key need each other, and only a rule for
                    // equal reads may omit `batched_field`.
                    if keys.one_of.contains(&&**name)
                        || at == "/upstream/tls"
                        || name == "batched_field"
                    {
                        assert!(!demanded);
                        continue;
                    }
                    assert_eq!(
                        faults.iter().any(missing),
                        demanded,
                        "{at}/{name}: {faults:?}"
                    );
                    looked_at.insert(format!("{at}/{name}"));
                }
            }
        }
        assert!(looked_at.len() > 70, "{}", looked_at.len());
    }

    #[test]
    fn a_size_and_a_duration_are_what_the_reader_takes() {
        for (pattern, reads) in [
            (
                SIZE,
                (|text| units::size(text).is_some()) as fn(&str) -> bool,
            ),
            (DURATION, |text| units::duration(text).is_some()),
        ] {
            let pattern = regex::Regex::new(pattern).expect("it is one");
            for text in [
                "1MiB", "64 KiB", "0B", "2ms", "10m", "", "1", "MiB", "1mib", "-1MiB", "1.5s",
                "1m30s", "5Mi", "1MiBs", "9x",
            ] {
                assert_eq!(pattern.is_match(text), reads(text), "{text:?}");
            }
        }
    }
}
