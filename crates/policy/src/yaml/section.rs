//! Reads typed values out of one YAML map, and notes every fault on the way.
//!
//! A key that is not in the table ([`crate::keys`]) is refused, with the nearest valid name: a
//! rule that is silently ignored is worse than a file that does not load.

use std::{fmt, time::Duration};

use super::{
    fault::{self, Found, Position, nearest},
    tree::{Node, Value},
    units,
};
use crate::keys::{Keys, Takes};

use super::tree::At;

/// One map of the file.
pub(crate) struct Section<'a> {
    pub(crate) path: String,
    pub(crate) at: Position,
    entries: &'a [(At<String>, Node)],
    /// What stands under misspelt keys, by the key that each was probably meant to be.
    misspelt: Vec<(&'static str, &'a Node)>,
    keys: &'static Keys,
}

impl<'a> Section<'a> {
    /// Opens `node` as a map that may have only the keys in `keys`. `path` is its name in
    /// faults.
    pub(crate) fn open(
        node: &'a Node,
        path: &str,
        keys: &'static Keys,
        found: &mut Found,
    ) -> Option<Self> {
        let Value::Map(entries) = &node.value else {
            let names: Vec<_> = keys.names().collect();
            let what = format!("must be a map with the keys {}", names.join(", "));
            return found.add(
                node.at,
                prefixed(path, &format!("{}: {what}", node.value.kind())),
            );
        };
        let mut section = Self {
            path: path.to_owned(),
            at: node.at,
            entries,
            misspelt: Vec::new(),
            keys,
        };
        for (key, value) in entries {
            if found.is_full() {
                break; // finding the nearest name takes time, which a hostile file must not get
            }
            let name = key.value.as_str();
            if !keys.names().any(|known| known == name) {
                let meant = match name {
                    // Some tools take the key `on` for a boolean, and write it as `true`.
                    "true" => keys.names().find(|known| *known == "on"),
                    _ => fault::meant(name, keys.names()),
                };
                let hint = match meant {
                    Some("on") => "; did you mean \"on\"? keep it in quotes".to_owned(),
                    Some(known) => format!("; did you mean {known}?"),
                    None => String::new(),
                };
                let what = format!("unknown key{hint}");
                found.add::<()>(key.at, format!("{}: {what}", section.path_of(name)));
                section.misspelt.extend(meant.map(|known| (known, value)));
            }
        }
        Some(section)
    }

    /// The name of `key` in faults.
    pub(crate) fn path_of(&self, key: &str) -> String {
        match self.path.is_empty() {
            true => key.to_owned(),
            false => format!("{}.{key}", self.path),
        }
    }

    /// Asserts that reader and table agree: `key` is in the table, and takes the kind of value
    /// that is asked for.
    fn asks(&self, key: &str, wanted: impl Fn(&Takes) -> bool) {
        #[cfg(test)]
        ASKED.with_borrow_mut(|asked| {
            asked.insert((std::ptr::from_ref(self.keys).addr(), key.to_owned()))
        });
        if cfg!(any(test, debug_assertions)) {
            let known = self.keys.known.iter().find(|known| known.name == key);
            let takes = known.map(|known| &known.takes);
            let is = takes.is_some_and(|takes| takes.may_be(&wanted));
            assert!(
                is,
                "{}: is read as another kind than keys.rs has it: {takes:?}",
                self.path_of(key)
            );
        }
    }

    /// The value of `key`, if the map has it. A misspelt key has been reported, and its value may
    /// have faults of its own, so it is read too.
    pub(crate) fn node(&self, key: &str) -> Option<&'a Node> {
        let own = self.entries.iter().find(|(held, _)| held.value == key);
        let misspelt = self.misspelt.iter().find(|(meant, _)| *meant == key);
        own.map(|(_, node)| node)
            .or(misspelt.map(|(_, node)| *node))
    }

    /// Opens the map under `key`.
    pub(crate) fn section(
        &self,
        key: &str,
        keys: &'static Keys,
        found: &mut Found,
    ) -> Option<Self> {
        self.asks(
            key,
            |takes| matches!(takes, Takes::Map(of) if std::ptr::eq(*of, keys)),
        );
        Self::open(self.node(key)?, &self.path_of(key), keys, found)
    }

    /// Opens the map under `key`, or an empty one if there is none.
    pub(crate) fn part(&self, key: &str, keys: &'static Keys, found: &mut Found) -> Self {
        let section = self.section(key, keys, found);
        section.unwrap_or_else(|| Self {
            path: self.path_of(key),
            at: self.at,
            entries: &[],
            misspelt: Vec::new(),
            keys,
        })
    }

    /// Notes what is wrong with the value of `key`.
    pub(crate) fn fault<T>(
        &self,
        key: &str,
        what: impl fmt::Display,
        found: &mut Found,
    ) -> Option<T> {
        let at = self.node(key).map_or(self.at, |node| node.at);
        found.add(at, format!("{}: {what}", self.path_of(key)))
    }

    /// Notes a fault if `key` is missing.
    pub(crate) fn require(&self, key: &str, remedy: &str, found: &mut Found) -> Option<()> {
        match self.node(key) {
            Some(_) => Some(()),
            None => found.add(
                self.at,
                format!("{}: is missing; {remedy}", self.path_of(key)),
            ),
        }
    }

    fn read<T>(
        &self,
        key: &str,
        must_be: &str,
        found: &mut Found,
        convert: impl FnOnce(&Value) -> Option<T>,
    ) -> Option<At<T>> {
        let node = self.node(key)?;
        match convert(&node.value) {
            Some(value) => Some(At { value, at: node.at }),
            None => {
                let value = node.value.kind();
                found.add(
                    node.at,
                    format!("{}: {value}: must be {must_be}", self.path_of(key)),
                )
            }
        }
    }

    /// Reads text.
    pub(crate) fn text(&self, key: &str, found: &mut Found) -> Option<At<String>> {
        self.asks(key, |takes| matches!(takes, Takes::Text | Takes::OneOf(_)));
        self.read(key, "text; put it in quotes", found, text)
    }

    /// Reads a whole number.
    pub(crate) fn count(&self, key: &str, found: &mut Found) -> Option<At<u64>> {
        self.asks(key, |takes| matches!(takes, Takes::Count | Takes::Version));
        self.read(
            key,
            "a whole number, such as 500",
            found,
            |value| match value {
                Value::Whole(number) => u64::try_from(*number).ok(),
                _ => None,
            },
        )
    }

    /// Reads `true` or `false`.
    pub(crate) fn flag(&self, key: &str, found: &mut Found) -> Option<At<bool>> {
        self.asks(key, |takes| matches!(takes, Takes::Flag));
        self.read(key, "true or false", found, |value| match value {
            Value::Flag(flag) => Some(*flag),
            _ => None,
        })
    }

    /// Reads a number of bytes.
    pub(crate) fn size(&self, key: &str, found: &mut Found) -> Option<At<u64>> {
        self.asks(key, |takes| matches!(takes, Takes::Size));
        self.read(key, "a size, such as 64KiB or 1MiB", found, |value| {
            units::size(&text(value)?)
        })
    }

    /// Reads a duration.
    pub(crate) fn duration(&self, key: &str, found: &mut Found) -> Option<At<Duration>> {
        self.asks(key, |takes| matches!(takes, Takes::Duration));
        self.read(
            key,
            "a duration with its unit, such as 500us, 2ms or 10s",
            found,
            |value| units::duration(&text(value)?),
        )
    }

    /// Reads one of the names in `table`.
    pub(crate) fn choice<T: Copy>(
        &self,
        key: &str,
        table: &[(&str, T)],
        found: &mut Found,
    ) -> Option<At<T>> {
        self.asks(
            key,
            |takes| matches!(takes, Takes::OneOf(names) if same(names, table)),
        );
        let names: Vec<_> = table.iter().map(|(name, _)| *name).collect();
        let must_be = names.join(" or ");
        let At { value: name, at } = self.read(key, &must_be, found, text)?;
        if let Some(&(_, value)) = table.iter().find(|(known, _)| *known == name) {
            return Some(At { value, at });
        }
        let (path, meant) = (self.path_of(key), nearest(&name, names));
        let value = Value::Text(name).kind();
        found.add(at, format!("{path}: {value}: must be {must_be}{meant}"))
    }

    /// Reads a list of texts.
    pub(crate) fn texts(&self, key: &str, found: &mut Found) -> Option<Vec<At<String>>> {
        self.asks(key, |takes| {
            matches!(takes, Takes::Texts | Takes::SomeOf(_))
        });
        let list = self.list(key, found)?;
        let mut texts = Vec::with_capacity(list.len());
        for (i, node) in list.iter().enumerate() {
            match text(&node.value) {
                Some(value) => texts.push(At { value, at: node.at }),
                None => {
                    let (path, value) = (self.path_of(key), node.value.kind());
                    found.add::<()>(node.at, format!("{path}[{i}]: {value}: must be text"));
                }
            }
        }
        Some(texts)
    }

    /// Reads a list of numbers or names, each as text.
    pub(crate) fn codes(&self, key: &str, found: &mut Found) -> Option<Vec<At<String>>> {
        let list = self.list(key, found)?.iter().enumerate();
        let codes = list.filter_map(|(i, node)| {
            let value = match &node.value {
                Value::Whole(number) => number.to_string(),
                Value::Text(name) => name.clone(),
                other => {
                    let (path, value) = (self.path_of(key), other.kind());
                    let what = format!("{path}[{i}]: {value}: must be a number or a name");
                    return found.add(node.at, what);
                }
            };
            Some(At { value, at: node.at })
        });
        Some(codes.collect())
    }

    /// Reads a list.
    pub(crate) fn list(&self, key: &str, found: &mut Found) -> Option<&'a [Node]> {
        self.asks(key, |takes| {
            matches!(
                takes,
                Takes::Maps(_) | Takes::Texts | Takes::SomeOf(_) | Takes::Codes
            )
        });
        let node = self.node(key)?;
        match &node.value {
            Value::List(list) => Some(list),
            value => {
                let what = format!("{}: must be a list, such as [a, b]", value.kind());
                found.add(node.at, format!("{}: {what}", self.path_of(key)))
            }
        }
    }

    /// Reads a list of names, each of which must be in `table`.
    pub(crate) fn choices<T: Copy>(
        &self,
        key: &str,
        table: &[(&str, T)],
        found: &mut Found,
    ) -> Vec<At<T>> {
        self.asks(
            key,
            |takes| matches!(takes, Takes::SomeOf(names) if same(names, table)),
        );
        let mut chosen = Vec::new();
        for (i, name) in self.texts(key, found).into_iter().flatten().enumerate() {
            let known = table.iter().find(|(known, _)| *known == name.value);
            if let Some(&(_, value)) = known {
                chosen.push(At { value, at: name.at });
                continue;
            }
            let names: Vec<_> = table.iter().map(|(name, _)| *name).collect();
            let (value, meant) = (&name.value, nearest(&name.value, names.iter().copied()));
            let what = format!("must be one of {}{meant}", names.join(", "));
            found.add::<()>(
                name.at,
                format!("{}[{i}]: {value}: {what}", self.path_of(key)),
            );
        }
        chosen
    }

    /// Reads a map from names to names, in the file's order.
    pub(crate) fn pairs(
        &self,
        key: &str,
        found: &mut Found,
    ) -> Option<Vec<(At<String>, At<String>)>> {
        self.asks(key, |takes| matches!(takes, Takes::Pairs | Takes::Sizes));
        let node = self.node(key)?;
        let Value::Map(entries) = &node.value else {
            let what = format!("{}: must be a map of names", node.value.kind());
            return found.add(node.at, format!("{}: {what}", self.path_of(key)));
        };
        let mut pairs = Vec::with_capacity(entries.len());
        for (from, node) in entries {
            match text(&node.value) {
                Some(value) => pairs.push((from.clone(), At { value, at: node.at })),
                None => {
                    let (path, value) = (self.path_of(key), node.value.kind());
                    let what = format!("{path}.{}: {value}: must be text", from.value);
                    found.add::<()>(node.at, what);
                }
            }
        }
        Some(pairs)
    }
}

impl At<String> {
    /// Notes what is wrong with this text, whose name in faults is `path`.
    pub(crate) fn fault<T>(
        &self,
        path: impl fmt::Display,
        what: impl fmt::Display,
        found: &mut Found,
    ) -> Option<T> {
        found.add(self.at, format!("{path}: {}: {what}", self.value))
    }
}

/// Whether a table that is used for reading has exactly these names.
fn same<T>(names: &[&str], table: &[(&str, T)]) -> bool {
    names.len() == table.len() && table.iter().all(|(name, _)| names.contains(name))
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::Text(text) => Some(text.clone()),
        _ => None,
    }
}

fn prefixed(path: &str, what: &str) -> String {
    match path.is_empty() {
        true => what.to_owned(),
        false => format!("{path}: {what}"),
    }
}

#[cfg(test)]
thread_local! {
    /// The keys that the current thread's test has asked for, with their tables.
    static ASKED: std::cell::RefCell<std::collections::BTreeSet<(usize, String)>> =
        std::cell::RefCell::default();
}

/// Whether the current thread's test has asked for `key` of `keys`.
#[cfg(test)]
pub(crate) fn was_asked(keys: &'static Keys, key: &str) -> bool {
    let keys = std::ptr::from_ref(keys).addr();
    ASKED.with_borrow(|asked| asked.contains(&(keys, key.to_owned())))
}
