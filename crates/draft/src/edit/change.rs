//! [`Edit`], one change to a policy, which `PolicyFile::with` applies.

use serde_json::Value;

use super::{Key, flow, parse};

/// A change to one setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    /// The setting that changes.
    pub key: Key,
    /// What happens to the setting.
    pub change: Change,
    /// The text of the key's `# verify:` comment. An empty text removes the comment. With `None`, a
    /// new value removes it too, and any other change keeps it.
    pub evidence: Option<String>,
}

/// What an [`Edit`] does to its setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds the key, or replaces its value.
    Set(Value),
    /// Removes the key, if the file has it.
    Remove,
    /// Appends an item to the key's list, which is created if necessary.
    Append(Value),
    /// Removes an item from the key's list, if the list has it.
    RemoveItem(Value),
    /// Puts this text above the key, as comment lines.
    Comment(String),
}

impl Edit {
    const fn new(key: Key, change: Change) -> Self {
        Self {
            key,
            change,
            evidence: None,
        }
    }

    /// Creates a [`Change::Set`].
    pub fn set(key: Key, value: impl Into<Value>) -> Self {
        Self::new(key, Change::Set(value.into()))
    }

    /// Creates a [`Change::Set`] from a value in flow YAML. Returns `None` if that does not parse.
    pub fn parse(key: Key, yaml: &str) -> Option<Self> {
        Some(Self::set(key, parse(yaml).ok()?))
    }

    /// Creates a [`Change::Remove`].
    pub const fn remove(key: Key) -> Self {
        Self::new(key, Change::Remove)
    }

    /// Creates a [`Change::Append`].
    pub fn append(key: Key, item: impl Into<Value>) -> Self {
        Self::new(key, Change::Append(item.into()))
    }

    /// Creates a [`Change::RemoveItem`].
    pub fn remove_item(key: Key, item: impl Into<Value>) -> Self {
        Self::new(key, Change::RemoveItem(item.into()))
    }

    /// Creates a [`Change::Comment`].
    pub fn comment(key: Key, text: impl Into<String>) -> Self {
        Self::new(key, Change::Comment(text.into()))
    }

    /// Adds the reason for the change, which becomes the key's `# verify:` comment.
    #[must_use]
    pub fn because(mut self, evidence: impl Into<String>) -> Self {
        self.evidence = Some(evidence.into());
        self
    }

    /// Returns the key's new value, if the edit sets one.
    pub const fn value(&self) -> Option<&Value> {
        match &self.change {
            Change::Set(value) => Some(value),
            _ => None,
        }
    }

    /// Formats `edits` as the lines that a user would add to a rule. Adjacent settings of one
    /// section share a line, and a removed key is `null`.
    pub fn lines(edits: &[Self]) -> String {
        let line = |same: &[Self]| {
            let pairs = Vec::from_iter(same.iter().filter_map(Self::pair));
            let Some(section) = same[0].key.section() else {
                return pairs.join("\n");
            };
            let steps = section.rsplit('.');
            steps.fold(pairs.join(", "), |inner, step| {
                format!("{step}: {{{inner}}}")
            })
        };
        let sections = edits.chunk_by(|one, other| one.key.section() == other.key.section());
        Vec::from_iter(sections.map(line)).join("\n")
    }

    fn pair(&self) -> Option<String> {
        let value = match &self.change {
            Change::Set(value) => flow(value),
            Change::Append(item) => format!("[{}]", flow(item)),
            Change::Remove => flow(&Value::Null),
            Change::RemoveItem(_) | Change::Comment(_) => return None,
        };
        Some(format!("{}: {value}", self.key.name()))
    }
}
