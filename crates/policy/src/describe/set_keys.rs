//! Lists the keys that a policy or node file sets, with their line numbers, for `--print-config`.
//! Every key that is not listed has its default.
//!
//! The list is made from the parsed YAML, so it shows each key as written, however the loader
//! interprets it. Variables stay unexpanded. The values that may be literal secrets are hidden:
//! those under `reflection_headers`, and an `upstream.proxy` with credentials.

use std::{fmt, path::Path};

use crate::yaml::{Faults, Node, Value, regular_file, tree};

/// A key that a file sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetKey {
    /// The key's path in the file, such as `upstream.limit.max` or `methods[0].mode`.
    pub key: String,
    /// The key's value, formatted for display.
    pub value: String,
    /// The line in the file, counted from 1.
    pub line: u64,
}

impl fmt::Display for SetKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} (line {})", self.key, self.value, self.line)
    }
}

/// Returns all keys that the policy or node file at `path` sets, in the file's order.
///
/// # Errors
/// Fails if the file cannot be read or is not valid YAML. Other errors are found only by loading
/// the file.
pub fn set_keys(path: &Path) -> Result<Vec<SetKey>, Faults> {
    let root = tree::parse(&regular_file::text(path)?);
    let root = root.map_err(|fault| Faults::one(path, fault))?;
    let mut all = Vec::new();
    collect(&root, "", &mut all);
    Ok(all)
}

fn collect(node: &Node, path: &str, all: &mut Vec<SetKey>) {
    match &node.value {
        Value::Map(entries) if !entries.is_empty() => {
            // Skip top-level `x-` keys. They only define YAML anchors, which set nothing until they
            // are used, and may hold secrets.
            let is_anchor = |key: &str| path.is_empty() && key.starts_with("x-");
            for (key, node) in entries.iter().filter(|(key, _)| !is_anchor(&key.value)) {
                let dot = if path.is_empty() { "" } else { "." };
                collect(node, &format!("{path}{dot}{}", key.value), all);
            }
        }
        Value::List(nodes) if nodes.iter().any(|node| !is_plain(node)) => {
            for (i, node) in nodes.iter().enumerate() {
                collect(node, &format!("{path}[{i}]"), all);
            }
        }
        value => all.push(SetKey {
            key: path.to_owned(),
            value: match path.contains("reflection_headers.")
                || path == "upstream.proxy" && shown(value).contains('@')
            {
                true => "(not shown)".to_owned(),
                false => shown(value),
            },
            line: node.at.line,
        }),
    }
}

fn is_plain(node: &Node) -> bool {
    !matches!(node.value, Value::List(_) | Value::Map(_))
}

fn shown(value: &Value) -> String {
    match value {
        Value::List(nodes) => {
            let nodes: Vec<_> = nodes.iter().map(|node| shown(&node.value)).collect();
            format!("[{}]", nodes.join(", "))
        }
        Value::Map(_) => "{}".to_owned(),
        // Quote a text only if it is empty, or has characters other than visible ASCII.
        Value::Text(text) if !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic()) => {
            text.clone()
        }
        Value::Text(text) => format!("{text:?}"),
        plain => plain.kind(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_in_anchors_are_not_listed() {
        let yaml = "x-a: &a hunter2\nx-b: &b {proxy: 'http://u:hunter2@h:1'}\n\
                    upstream: {<<: *b, reflection_headers: {x-token: *a}}";
        let mut all = Vec::new();
        collect(&tree::parse(yaml).unwrap(), "", &mut all);
        let values: Vec<_> = all.iter().map(|key| &key.value).collect();
        assert_eq!(values, ["(not shown)"; 2]);
    }

    #[test]
    fn every_key_that_is_set_is_listed_once_with_its_line() {
        let yaml = "version: 2\nupstream:\n  embedded: {}\n  limit: {min: 2,\n    max: 64}\n\
                    metadata: {identity: [a, b]}\nmethods:\n  - selector: a.B/C\n    mode: off\n  \
                    - selector: 'a b'\n";
        let mut all = Vec::new();
        collect(&tree::parse(yaml).unwrap(), "", &mut all);
        let told: Vec<_> = all.iter().map(ToString::to_string).collect();
        assert_eq!(
            told,
            [
                "version 2 (line 1)",
                "upstream.embedded {} (line 3)",
                "upstream.limit.min 2 (line 4)",
                "upstream.limit.max 64 (line 5)",
                "metadata.identity [a, b] (line 6)",
                "methods[0].selector a.B/C (line 8)",
                "methods[0].mode off (line 9)",
                "methods[1].selector \"a b\" (line 10)",
            ]
        );
    }
}
