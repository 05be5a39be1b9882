//! Changes a file's tree, and writes it as YAML again.
//!
//! The tree is as it was parsed, so variables stay variables, and a list of one may be its item.

use std::{mem, slice};

use serde::{Serialize, Serializer};

use super::{At, Node, Position, Value};

impl<T> At<T> {
    /// A value that stands in no file.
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

    /// The keys and values of a map.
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

    /// The items of the list under `key`.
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

    /// The texts in the list under `key`.
    pub(crate) fn texts(&self, key: &str) -> impl Iterator<Item = &str> {
        self.items(key).iter().filter_map(Self::as_text)
    }

    /// The value under `key`, which is added if it is absent. This node becomes a map.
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

    /// Appends to the list under `key`.
    pub(crate) fn push(&mut self, key: &str, item: Self) {
        let mut items = self.items(key).to_vec();
        items.push(item);
        self.entry(key).value = Value::List(items);
    }

    /// Keeps the keys of a map for which `keeps` holds.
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
