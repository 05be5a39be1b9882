//! The types that declare a file's settings. Each map in the file has a table of [`Keys`], which
//! drives the parsing in `Section`, the JSON schema and the generated reference.
//!
//! Defaults, bounds and examples are strings, written as they would be in a file. `Section` panics
//! if it is asked for a key that is not in the table. In a debug build, it also asserts that each
//! key is read as its declared kind of value.

use serde::de::DeserializeOwned;

/// The keys that a map may have.
#[derive(Debug)]
pub(crate) struct Keys {
    /// The declarations of all valid keys.
    pub(crate) known: &'static [Key],
    /// If this is not empty, the map must have exactly one of these keys.
    pub(crate) one_of: &'static [&'static str],
}

/// The declaration of one key. The builder methods, such as [`Key::required`], document the fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Key {
    pub(crate) name: &'static str,
    pub(crate) takes: Takes,
    pub(crate) required: Option<&'static str>,
    pub(crate) default: Option<&'static str>,
    pub(crate) unset: Option<&'static str>,
    pub(crate) example: &'static str,
    pub(crate) help: &'static str,
}

/// The kind of a key's value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Takes {
    /// The version of the file format.
    Version(u64),
    Text,
    /// An integer from 1 to this maximum.
    Count(u64),
    /// A number from 0 to 1.
    Fraction,
    Flag,
    /// A number of bytes, with its minimum and maximum.
    Size(&'static str, &'static str),
    /// A duration with a unit, with its minimum and maximum.
    Time(&'static str, &'static str),
    Texts,
    /// A list of a service's status codes, each a number or the name of an enum value.
    Codes,
    /// A map from names to names.
    Pairs,
    /// A map from names to sizes.
    Sizes,
    /// One of these names.
    OneOf(&'static [&'static str]),
    /// A list whose items are among these names.
    SomeOf(&'static [&'static str]),
    Map(&'static Keys),
    Maps(&'static Keys),
    /// Any of these kinds.
    Either(&'static [Self]),
}

impl Takes {
    /// Returns whether `wanted` accepts this kind or, for `Either`, any of its alternatives.
    pub(super) fn may_be(&self, wanted: &impl Fn(&Self) -> bool) -> bool {
        match self {
            Self::Either(all) => all.iter().any(|one| one.may_be(wanted)),
            one => wanted(one),
        }
    }

    /// Returns the keys of the nested map, if the value may be a map or a list of maps.
    pub(crate) fn keys(&self) -> Option<&'static Keys> {
        match self {
            Self::Map(keys) | Self::Maps(keys) => Some(keys),
            Self::Either(all) => all.iter().find_map(Self::keys),
            _ => None,
        }
    }
}

impl Keys {
    pub(crate) const fn new(known: &'static [Key]) -> Self {
        Self { known, one_of: &[] }
    }

    pub(crate) const fn one_of(self, one_of: &'static [&'static str]) -> Self {
        Self { one_of, ..self }
    }

    /// Returns the names of the keys.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.known.iter().map(|key| key.name)
    }

    /// Returns the declaration of the key `name`. Panics if there is none.
    pub(crate) fn key(&self, name: &str) -> &'static Key {
        let key = self.known.iter().find(|key| key.name == name);
        key.unwrap_or_else(|| panic!("{name}: is read, but not declared"))
    }
}

/// Declares an optional key without a default.
pub(crate) const fn key(name: &'static str, takes: Takes) -> Key {
    Key {
        name,
        takes,
        required: None,
        default: None,
        unset: None,
        example: "",
        help: "",
    }
}

impl Key {
    /// Makes the key required. The error for a map without it suggests `remedy`.
    pub(crate) const fn required(mut self, remedy: &'static str) -> Self {
        self.required = Some(remedy);
        self
    }

    /// Sets the value to use if the key is absent.
    pub(crate) const fn default(mut self, value: &'static str) -> Self {
        self.default = Some(value);
        self
    }

    /// Describes what omitting the key means, for a key where no explicit value has the same
    /// effect. `{}` in `meaning` is replaced with the default. The schema then mentions the default
    /// only in the description, so that editors show it but do not insert it.
    pub(crate) const fn unset(mut self, meaning: &'static str) -> Self {
        self.unset = Some(meaning);
        self
    }

    /// Sets an example of a valid value, in YAML.
    pub(crate) const fn example(self, example: &'static str) -> Self {
        Self { example, ..self }
    }

    /// Sets the description that editors show. Leave out the default and the range, which are added
    /// automatically.
    pub(crate) const fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }

    /// Returns the default, converted by `parse`. Panics if the default is missing or invalid.
    pub(crate) fn default_by<T>(&self, parse: impl FnOnce(&'static str) -> Option<T>) -> T {
        let default = self.default.and_then(parse);
        default.unwrap_or_else(|| panic!("{}: needs a valid default", self.name))
    }
}

/// Returns the names in a table of named choices.
pub(crate) const fn names<T, const N: usize>(table: &[(&'static str, T); N]) -> [&'static str; N] {
    let (mut names, mut i) = ([""; N], 0);
    while i < N {
        names[i] = table[i].0;
        i += 1;
    }
    names
}

/// Parses a declared default or example.
pub(crate) fn literal<T: DeserializeOwned>(yaml: &str) -> Option<T> {
    let options = serde_yaml::options! { strict_booleans: true };
    serde_yaml::from_str_with_options(yaml, options).ok()
}
