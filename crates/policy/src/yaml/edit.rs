//! Reads and edits a parsed YAML tree, and serializes it again. `tiers` uses this to derive new
//! policies.
//!
//! The tree has not been normalized by `spelling`. Variables are therefore still unexpanded, and a
//! single value may stand for a list of one item.

use std::{mem, slice};

use serde::{Serialize, Serializer};

use super::{At, Node, Position, Value};

impl<T> At<T> {
    /// Wraps a value that does not come from a file, with a placeholder position.
    pub(crate) const fn unplaced(value: T) -> Self {
        Self {
            value,
            at: Position { line: 1, column: 1 },
        }
    }
}

impl Node {
    pub(crate) fn of_text(text: impl Into<String>) -> Self {
        Self::unplaced(Value::Text(text.into()))
    }

    pub(crate) fn as_text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the dotted path of the innermost key in this node whose name or value begins at the
    /// position `at`.
    pub(crate) fn setting_at(&self, at: Position) -> Option<String> {
        if let Value::List(items) = &self.value {
            let in_item = |item: &Self| {
                item.setting_at(at)
                    .or_else(|| (item.at == at).then(String::new))
            };
            return items.iter().find_map(in_item);
        }
        self.pairs()
            .iter()
            .find_map(|(key, node)| match node.setting_at(at) {
                Some(inner) if !inner.is_empty() => Some(format!("{}.{inner}", key.value)),
                inner => {
                    (inner.is_some() || key.at == at || node.at == at).then(|| key.value.clone())
                }
            })
    }

    /// Returns the keys and values of this map, or an empty slice if the node is not a map.
    pub(crate) fn pairs(&self) -> &[(At<String>, Self)] {
        match &self.value {
            Value::Map(pairs) => pairs,
            _ => &[],
        }
    }

    pub(crate) fn pairs_mut(&mut self) -> &mut [(At<String>, Self)] {
        match &mut self.value {
            Value::Map(pairs) => pairs,
            _ => &mut [],
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        let found = self.pairs().iter().find(|(known, _)| known.value == key);
        found.map(|(_, node)| node)
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        let found = self
            .pairs_mut()
            .iter_mut()
            .find(|(known, _)| known.value == key);
        found.map(|(_, node)| node)
    }

    /// Returns the items of the list under `key`. A single value is a list of one item, and an
    /// absent or null value is an empty list.
    pub(crate) fn items(&self, key: &str) -> &[Self] {
        let Some(node) = self.get(key) else {
            return &[];
        };
        match &node.value {
            Value::Null => &[],
            Value::List(items) => items,
            _ => slice::from_ref(node),
        }
    }

    /// Returns the string items of the list under `key`.
    pub(crate) fn texts(&self, key: &str) -> impl Iterator<Item = &str> {
        self.items(key).iter().filter_map(Self::as_text)
    }

    /// Returns the value under `key`, and first inserts a null if the key is absent. A node that is
    /// not a map is replaced with one.
    pub(crate) fn entry(&mut self, key: &str) -> &mut Self {
        if self.get(key).is_none() {
            let mut pairs = match mem::replace(&mut self.value, Value::Null) {
                Value::Map(pairs) => pairs,
                _ => Vec::new(),
            };
            pairs.push((At::unplaced(key.to_owned()), Self::unplaced(Value::Null)));
            self.value = Value::Map(pairs);
        }
        self.get_mut(key).expect("it was just added")
    }

    /// Appends `item` to the list under `key`, which is created if necessary.
    pub(crate) fn push(&mut self, key: &str, item: Self) {
        let mut items = self.items(key).to_vec();
        items.push(item);
        self.entry(key).value = Value::List(items);
    }

    /// Removes from this map every key for which `keeps` returns false.
    pub(crate) fn retain(&mut self, keeps: impl Fn(&str) -> bool) {
        if let Value::Map(pairs) = &mut self.value {
            pairs.retain(|(key, _)| keeps(&key.value));
        }
    }

    pub(crate) fn remove(&mut self, keys: &[&str]) {
        self.retain(|key| !keys.contains(&key));
    }

    pub(crate) fn to_yaml(&self) -> String {
        serde_yaml::to_string(self).expect("the tree holds only what YAML can")
    }
}

impl Serialize for Node {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match &self.value {
            Value::Null => to.serialize_unit(),
            Value::Flag(flag) => to.serialize_bool(*flag),
            Value::Whole(number) => to.serialize_i128(*number),
            Value::Fraction(number) => to.serialize_f64(*number),
            Value::Text(text) => to.serialize_str(text),
            Value::List(items) => to.collect_seq(items),
            Value::Map(pairs) => to.collect_map(pairs.iter().map(|(key, node)| (&key.value, node))),
        }
    }
}
