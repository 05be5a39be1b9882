//! Reads typed values from one YAML map, and records every error in [`Found`]. The modules under
//! `sections` parse their settings with this.
//!
//! A key that the map's [`Keys`] do not declare is an error, whose message lists the valid keys. A
//! setting that is silently ignored would be worse than a file that does not load.

use std::fmt;

use super::{At, Found, Key, Keys, Node, Position, Takes, Value, nearest, unknown_key::UnknownKey};

/// One map of the file, together with the declarations of its keys.
pub(crate) struct Section<'a> {
    pub(crate) path: String,
    pub(crate) at: Position,
    entries: &'a [(At<String>, Node)],
    /// The values of misspelt keys, each with the key that was probably meant.
    misspelt: Vec<(&'static str, &'a Node)>,
    pub(crate) keys: &'static Keys,
}

impl<'a> Section<'a> {
    /// Opens `node` as a map, and records an error for each key that `keys` lacks and for each
    /// required key that is missing. `path` is the map's name in errors. Returns `None` if `node`
    /// is not a map.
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
                // Each suggestion is costly, so do not let a hostile file ask for more of them.
                break;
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

    /// Returns an empty map, in which every key has its default.
    pub(crate) const fn empty(keys: &'static Keys) -> Self {
        Self {
            path: String::new(),
            at: Position { line: 1, column: 1 },
            entries: &[],
            misspelt: Vec::new(),
            keys,
        }
    }

    /// Returns the full path of `key`, as errors show it.
    pub(crate) fn path_of(&self, key: &str) -> String {
        match self.path.is_empty() {
            true => key.to_owned(),
            false => format!("{}.{key}", self.path),
        }
    }

    /// Returns the declaration of `key`, and panics if there is none. In tests and debug builds,
    /// also asserts that `wanted` accepts the declared kind of value.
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

    /// Returns the value of `key`, if the map has it. Falls back to the value of a misspelling of
    /// `key`: the typo has already been reported, but the value may have errors of its own.
    pub(crate) fn node(&self, key: &str) -> Option<&'a Node> {
        let own = self.entries.iter().find(|(held, _)| held.value == key);
        let misspelt = self.misspelt.iter().find(|(meant, _)| *meant == key);
        own.map(|(_, node)| node)
            .or(misspelt.map(|(_, node)| *node))
    }

    /// Returns the position of the value of `key`, or the map's position if the key is absent.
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

    /// Opens the map under `key`. Returns an empty map if the key is absent or its value is not a
    /// map.
    pub(crate) fn part(&self, key: &str, found: &mut Found) -> Self {
        self.section(key, found).unwrap_or_else(|| Self {
            path: self.path_of(key),
            at: self.at,
            ..Self::empty(self.keys_of(key))
        })
    }

    /// Calls `read` on each map in the list under `key`, and collects the results that are not
    /// `None`.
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

    /// Returns whether the value of `key` is an empty list.
    pub(crate) fn is_empty(&self, key: &str) -> bool {
        matches!(self.node(key), Some(At { value: Value::List(list), .. }) if list.is_empty())
    }

    /// Records the error `what` for the value of `key`, and returns `None`.
    pub(crate) fn fault<T>(
        &self,
        key: &str,
        what: impl fmt::Display,
        found: &mut Found,
    ) -> Option<T> {
        found.add(self.place_of(key), format!("{}: {what}", self.path_of(key)))
    }

    /// Records an error that suggests `remedy` if `key` is missing.
    pub(crate) fn require(&self, key: &str, remedy: &str, found: &mut Found) {
        if self.node(key).is_none() {
            self.fault::<()>(key, format_args!("is missing; {remedy}"), found);
        }
    }

    /// Reads the value of `key` with `convert`. If the conversion fails, records an error that says
    /// what the value `must_be`.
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

    /// Reads a string.
    pub(crate) fn text(&self, key: &str, found: &mut Found) -> Option<At<String>> {
        self.asks(key, |takes| matches!(takes, Takes::Text | Takes::OneOf(_)));
        self.read(key, "text; put it in quotes", found, text)
    }

    /// Reads `true` or `false`. If the value is absent or invalid, returns the key's default, or
    /// false if it has none.
    pub(crate) fn flag(&self, key: &str, found: &mut Found) -> bool {
        let known = self.asks(key, |takes| matches!(takes, Takes::Flag));
        let flag = self.read(key, "true or false", found, |value| match value {
            Value::Flag(flag) => Some(*flag),
            _ => None,
        });
        flag.map_or(known.default == Some("true"), |flag| flag.value)
    }

    /// Reads one of the names in `table`, and returns the value for that name. Uses the key's
    /// default if the name is absent or invalid.
    pub(crate) fn chosen<T: Copy>(&self, key: &str, table: &[(&str, T)], found: &mut Found) -> T {
        let named = |name| table.iter().find(|(known, _)| *known == name);
        let (_, default) = *self.keys.key(key).default_by(named);
        self.choice(key, table, found)
            .map_or(default, |it| it.value)
    }

    /// Reads one of the names in `table`, and returns the value for that name. Returns `None` if
    /// the name is absent or invalid.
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

    /// Reads a list of strings.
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

    /// Reads a list of numbers or names, and returns each as a string.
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
    /// Records the error `what` for this string, which is the value of the setting at `path`.
    /// Returns `None`.
    pub(crate) fn fault<T>(
        &self,
        path: impl fmt::Display,
        what: impl fmt::Display,
        found: &mut Found,
    ) -> Option<T> {
        found.add(self.at, format!("{path}: {}: {what}", self.value))
    }
}

/// Returns whether `table`, with which a key is read, has exactly the `names` that the key
/// declares.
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
    /// The keys that the current thread's test has read, each with the address of its `Keys`.
    static ASKED: std::cell::RefCell<std::collections::BTreeSet<(usize, String)>> =
        std::cell::RefCell::default();
}

/// Returns whether the current thread's test has read `key` from a map with these `keys`.
#[cfg(test)]
pub(crate) fn was_asked(keys: &'static Keys, key: &str) -> bool {
    let keys = std::ptr::from_ref(keys).addr();
    ASKED.with_borrow(|asked| asked.contains(&(keys, key.to_owned())))
}
