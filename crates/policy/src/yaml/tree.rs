//! Parses YAML into a tree in which every key and value has its position in the file.
//!
//! The loader reads this tree instead of deserializing into its own types, because serde stops at
//! the first error, and an operator should see all errors at once. The parser enforces limits on
//! size, depth and aliases. Policies are small, so a file that exceeds them is a mistake or an
//! attack, and is rejected early.

use std::{collections::HashSet, fmt};

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_yaml::{Location, Spanned, options::DuplicateKeyPolicy};

use super::fault::{Fault, Found, Position};

/// The most bytes that a policy file may have.
pub(crate) const MAX_BYTES: usize = 1 << 20;
/// The maximum nesting depth. A valid policy needs only about seven levels.
const MAX_DEPTH: usize = 24;
/// The most values that a file may have, after its aliases are expanded.
const MAX_NODES: usize = 20_000;

/// A value and its position in the file.
#[derive(Clone, Debug)]
pub(crate) struct At<T> {
    pub(crate) value: T,
    pub(crate) at: Position,
}

/// A YAML value of any kind, with its position.
pub(crate) type Node = At<Value>;

impl Node {
    /// Returns the position of the value at `path`, such as `listen[0].tls.cert`.
    pub(crate) fn place_of(&self, path: &str) -> Option<Position> {
        let mut node = self;
        for name in path.split(['.', '[']) {
            node = match &node.value {
                Value::Map(entries) => &entries.iter().find(|(key, _)| key.value == name)?.1,
                Value::List(nodes) => nodes.get(name.strip_suffix(']')?.parse::<usize>().ok()?)?,
                _ => return None,
            };
        }
        Some(node.at)
    }
}

/// The kinds of YAML values.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    Null,
    Flag(bool),
    Whole(i128),
    Fraction(f64),
    Text(String),
    List(Vec<Node>),
    Map(Vec<(At<String>, Node)>),
}

impl Value {
    /// Formats the value for an error message. A list or a map is shown only as its kind, and a
    /// string is truncated to 60 characters.
    pub(crate) fn kind(&self) -> String {
        match self {
            Self::Null => "nothing".into(),
            Self::Flag(flag) => flag.to_string(),
            Self::Whole(number) => number.to_string(),
            // `Debug` keeps the decimal point: 1.0, not 1.
            Self::Fraction(number) => format!("{number:?}"),
            Self::Text(text) => {
                let mut short: String = text.chars().take(60).collect();
                if short.len() < text.len() {
                    short.push('…');
                }
                format!("\"{short}\"")
            }
            Self::List(_) => "a list".into(),
            Self::Map(_) => "a map".into(),
        }
    }
}

/// Parses `yaml`. Fails on a syntax error, or if the text exceeds one of the limits above.
pub(crate) fn parse(yaml: &str) -> Result<Node, Fault> {
    if yaml.len() > MAX_BYTES {
        return Err(Fault {
            at: None,
            what: too_large(yaml.len() as u64),
        });
    }
    let mut budget = serde_yaml::Budget::default();
    budget.max_depth = MAX_DEPTH;
    budget.flow_nesting_limit = MAX_DEPTH;
    budget.max_nodes = MAX_NODES;
    budget.max_events = 4 * MAX_NODES;
    budget.max_documents = 1;
    // Many methods may share a few anchors, so do not limit that ratio. The limit on replayed
    // events still stops an alias bomb.
    budget.enforce_alias_anchor_ratio = false;
    let mut aliases = serde_yaml::options::AliasLimits::default();
    aliases.max_total_replayed_events = MAX_NODES;
    aliases.max_replay_stack_depth = MAX_DEPTH;
    let options = serde_yaml::options! {
        budget: Some(budget),
        alias_limits: aliases,
        // `find_twice` reports duplicate keys later, together with all other errors.
        duplicate_keys: DuplicateKeyPolicy::PassThrough,
        // Otherwise `mode: off` would be a boolean.
        strict_booleans: true,
        reject_unsupported_tags: true,
        with_snippet: false,
    };
    serde_yaml::from_str_with_options::<Node>(without_empty_end(yaml), options).map_err(|error| {
        Fault {
            at: error.location().map(position),
            what: format!("not a policy in YAML: {}", plain(first_line(&error))),
        }
    })
}

/// Returns `yaml` without any trailing empty documents, which templates tend to leave.
fn without_empty_end(yaml: &str) -> &str {
    let (mut end, mut at) = (yaml.len(), yaml.len());
    for line in yaml.split_inclusive('\n').rev() {
        at -= line.len();
        match line.split('#').next().unwrap_or(line).trim_end() {
            "---" => end = at,
            "" | "..." => {}
            _ => break,
        }
    }
    &yaml[..end]
}

/// Records an error for every duplicate key in `node` and its descendants.
pub(crate) fn find_twice(node: &Node, found: &mut Found) {
    match &node.value {
        Value::List(list) => list.iter().for_each(|node| find_twice(node, found)),
        Value::Map(entries) => {
            let mut seen = HashSet::with_capacity(entries.len());
            for (key, node) in entries {
                // Ignore leading zeros and plus signs: `1` and `01` name the same member of a
                // cluster.
                if !seen.insert(key.value.trim_start_matches(['+', '0'])) {
                    let remedy = match node.value {
                        Value::Map(_) | Value::List(_) => "merge the two",
                        _ => "keep one of them",
                    };
                    let what = format!("{}: appears twice; {remedy}", key.value);
                    found.add::<()>(key.at, what);
                }
                find_twice(node, found);
            }
        }
        _ => {}
    }
}

/// Returns the error message for a file of `size` bytes, which exceeds `MAX_BYTES`.
pub(crate) fn too_large(size: u64) -> String {
    format!("{size} bytes: must be at most {MAX_BYTES}; is it the policy?")
}

/// Returns the first line of `error` without the position at its end, since `Faults` prints the
/// position first.
fn first_line(error: &serde_yaml::Error) -> String {
    let text = error.without_snippet().to_string();
    let line = text.lines().next().unwrap_or_default();
    match (line.rfind(" at line "), error.location()) {
        (Some(end), Some(_)) => line[..end].to_owned(),
        _ => line.to_owned(),
    }
}

/// Replaces the parser's message about too many documents with one that gives the remedy. Returns
/// any other message unchanged.
fn plain(line: String) -> String {
    match line.contains("Documents {") {
        true => "more than one document: must be one; remove the line ---, or split it into two \
                 files"
            .into(),
        false => line,
    }
}

fn position(location: Location) -> Position {
    Position {
        line: location.line(),
        column: location.column(),
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for At<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let spanned = Spanned::<T>::deserialize(deserializer)?;
        Ok(Self {
            value: spanned.value,
            at: position(spanned.referenced),
        })
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Any)
    }
}

struct Any;

impl<'de> Visitor<'de> for Any {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: de::Error>(self, flag: bool) -> Result<Value, E> {
        Ok(Value::Flag(flag))
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Whole(number.into()))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Whole(number.into()))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Fraction(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(node) = seq.next_element()? {
            list.push(node);
        }
        Ok(Value::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = access.next_entry()? {
            map.push(entry);
        }
        Ok(Value::Map(map))
    }
}
