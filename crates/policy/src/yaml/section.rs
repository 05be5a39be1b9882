//! Reads typed values out of one YAML map, and notes every fault on the way.
//!
//! A key that is not in the table ([`Keys`]) is refused, with the valid names: a
//! rule that is silently ignored is worse than a file that does not load.

use std::fmt;

use super::{At, Found, Key, Keys, Node, Position, Takes, Value, nearest, unknown_key::UnknownKey};

/// One map of the file.
pub(crate) struct Section<'a> {
    pub(crate) path: String,
    pub(crate) at: Position,
    entries: &'a [(At<String>, Node)],
    /// What stands under misspelt keys, by the key that each was probably meant to be.
    misspelt: Vec<(&'static str, &'a Node)>,
    pub(crate) keys: &'static Keys,
}

impl<'a> Section<'a> {
    /// Opens `node` as a map that may have only the keys in `keys`, and must have the required
    /// ones. `path` is its name in faults.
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
                let UnknownKey { what, meant } = UnknownKey::of(name, keys, found.top);
                found.add::<()>(key.at, format!("{}: {what}", section.path_of(name)));
                section.misspelt.extend(meant.map(|known| (known, value)));
            }
        }
        for key in keys.known {
            if let Some(remedy) = key.required {
                section.require(key.name, remedy, found);
            }
        }
        Some(section)
    }

    /// A map without entries, from which every key reads as its default.
    pub(crate) const fn empty(keys: &'static Keys) -> Self {
        Self {
            path: String::new(),
            at: Position { line: 1, column: 1 },
            entries: &[],
            misspelt: Vec::new(),
            keys,
        }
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
    pub(super) fn asks(&self, key: &str, wanted: impl Fn(&Takes) -> bool) -> &'static Key {
        #[cfg(test)]
        ASKED.with_borrow_mut(|asked| {
            asked.insert((std::ptr::from_ref(self.keys).addr(), key.to_owned()))
        });
        let known = self.keys.key(key);
        if cfg!(any(test, debug_assertions)) {
            let is = known.takes.may_be(&wanted);
            assert!(is, "{key}: is read as another kind than it is declared");
        }
        known
    }

    /// The value of `key`, if the map has it. A misspelt key has been reported, and its value may
    /// have faults of its own, so it is read too.
    pub(crate) fn node(&self, key: &str) -> Option<&'a Node> {
        let own = self.entries.iter().find(|(held, _)| held.value == key);
        let misspelt = self.misspelt.iter().find(|(meant, _)| *meant == key);
        own.map(|(_, node)| node)
            .or(misspelt.map(|(_, node)| *node))
    }

    /// The place of the value of `key`, or of the map if it has none.
    pub(crate) fn place_of(&self, key: &str) -> Position {
        self.node(key).map_or(self.at, |node| node.at)
    }

    fn keys_of(&self, key: &str) -> &'static Keys {
        let keys = self.asks(key, |_| true).takes.keys();
        keys.expect("it is declared as a map")
    }

    /// Opens the map under `key`.
    pub(crate) fn section(&self, key: &str, found: &mut Found) -> Option<Self> {
        let keys = self.keys_of(key);
        Self::open(self.node(key)?, &self.path_of(key), keys, found)
    }

    /// Opens the map under `key`, or an empty one if there is none.
    pub(crate) fn part(&self, key: &str, found: &mut Found) -> Self {
        self.section(key, found).unwrap_or_else(|| Self {
            path: self.path_of(key),
            at: self.at,
            ..Self::empty(self.keys_of(key))
        })
    }

    /// Reads each map of the list under `key`.
    pub(crate) fn maps<T>(
        &self,
        key: &str,
        found: &mut Found,
        read: impl Fn(&Self, &mut Found) -> Option<T>,
    ) -> Vec<T> {
        let list = self.list(key, found).unwrap_or_default();
        let one = |(i, node)| {
            let path = format!("{}[{i}]", self.path_of(key));
            read(&Self::open(node, &path, self.keys_of(key), found)?, found)
        };
        list.iter().enumerate().filter_map(one).collect()
    }

    /// Whether the value of `key` is a list without items.
    pub(crate) fn is_empty(&self, key: &str) -> bool {
        matches!(self.node(key), Some(At { value: Value::List(list), .. }) if list.is_empty())
    }

    /// Notes what is wrong with the value of `key`.
    pub(crate) fn fault<T>(
        &self,
        key: &str,
        what: impl fmt::Display,
        found: &mut Found,
    ) -> Option<T> {
        found.add(self.place_of(key), format!("{}: {what}", self.path_of(key)))
    }

    /// Notes a fault if `key` is missing.
    pub(crate) fn require(&self, key: &str, remedy: &str, found: &mut Found) {
        if self.node(key).is_none() {
            self.fault::<()>(key, format_args!("is missing; {remedy}"), found);
        }
    }

    pub(super) fn read<T>(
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
                self.fault(key, format_args!("{value}: must be {must_be}"), found)
            }
        }
    }

    /// Reads text.
    pub(crate) fn text(&self, key: &str, found: &mut Found) -> Option<At<String>> {
        self.asks(key, |takes| matches!(takes, Takes::Text | Takes::OneOf(_)));
        self.read(key, "text; put it in quotes", found, text)
    }

    /// Reads `true` or `false`; the default, or else false, if it is absent or invalid.
    pub(crate) fn flag(&self, key: &str, found: &mut Found) -> bool {
        let known = self.asks(key, |takes| matches!(takes, Takes::Flag));
        let flag = self.read(key, "true or false", found, |value| match value {
            Value::Flag(flag) => Some(*flag),
            _ => None,
        });
        flag.map_or(known.default == Some("true"), |flag| flag.value)
    }

    /// Reads one of the names in `table`; the default if it is absent or invalid.
    pub(crate) fn chosen<T: Copy>(&self, key: &str, table: &[(&str, T)], found: &mut Found) -> T {
        let named = |name| table.iter().find(|(known, _)| *known == name);
        let (_, default) = *self.keys.key(key).default_by(named);
        self.choice(key, table, found)
            .map_or(default, |it| it.value)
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

pub(super) fn text(value: &Value) -> Option<String> {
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
