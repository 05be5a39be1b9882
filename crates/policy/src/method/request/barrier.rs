//! Resolves `barrier`, which makes a call wait for earlier calls of other methods that have the
//! same entry key. `check_all` uses this before and after it checks the individual methods.

use std::collections::{BTreeSet, HashMap, HashSet};

use prost_reflect::{FieldDescriptor, Kind};

use super::form::Form;
use crate::{
    method::descriptors::fields,
    sections::{Method, MethodFile},
    yaml::{At, Found, nearest},
};

/// Returns the `barrier` setting of each method in `files`. Also sets `ordered` on each method that
/// waits or is waited for, since ferry needs the keys of its entries.
pub(crate) fn read(files: &mut [MethodFile]) -> Vec<Barrier> {
    let awaited = files.iter().flat_map(|file| &file.barrier);
    let awaited: BTreeSet<_> = awaited.map(|name| name.value.clone()).collect();
    for file in &mut *files {
        file.ordered = !file.barrier.is_empty() || awaited.contains(&file.selector.value);
    }
    let read = files.iter().map(|file| Barrier {
        path: format!("{}.barrier", file.path),
        of: file.selector.value.clone(),
        names: file.barrier.clone(),
    });
    read.collect()
}

/// The `barrier` setting of one method, as written in the policy.
pub(crate) struct Barrier {
    /// The setting's path, for error messages.
    path: String,
    /// The selector of the method that waits.
    of: String,
    /// The selectors of the methods that it waits for.
    names: Vec<At<String>>,
}

/// Checks the `barriers`, and stores them in `methods`. Call it once all methods have been checked.
/// `keys` has the [`key_types`] of each method, in the same order as `methods`.
pub(crate) fn check(
    barriers: &[Barrier],
    methods: &mut [Method],
    keys: &[Vec<Kind>],
    found: &mut Found,
) {
    let selectors = HashSet::<_>::from_iter(barriers.iter().map(|barrier| &barrier.of));
    let places = methods.iter().enumerate();
    let places = places.map(|(place, method)| (method.path[1..].to_owned(), place));
    let places = HashMap::<_, _>::from_iter(places);
    for Barrier { path, of, names } in barriers {
        let mut awaits = Vec::with_capacity(names.len());
        for (i, At { value: name, at }) in names.iter().enumerate() {
            if found.is_full() {
                return; // No more errors are kept, and finding the nearest name is slow.
            }
            let mut fault = |what: String| {
                found.add::<()>(*at, format!("{path}[{i}]: {name}: {what}"));
            };
            if !selectors.contains(name) {
                let known = barriers.iter().map(|other| &*other.of);
                let meant = nearest(name, known);
                fault(format!("must be a method of this policy{meant}"));
                continue;
            }
            let keys = |name: &str| places.get(name).map(|place| &keys[*place]);
            // A method is missing from `methods` if it has no plan, for example because of an error
            // that has already been reported.
            let (Some(own), Some(other)) = (keys(of), keys(name)) else {
                continue;
            };
            if own.is_empty() || own != other {
                let what = "must have an entry_key like this method's: as many fields, of the same \
                            types, and at least one";
                fault(what.to_owned());
                continue;
            }
            awaits.push(format!("/{name}"));
        }
        if let Some(own) = places.get(of) {
            methods[*own].barrier = awaits;
        }
    }
}

/// Returns the types of an entry's key fields, in order. Types whose equal values have the same
/// hash (`wire::key_hash`), such as string and bytes, are returned as the same type.
pub(crate) fn key_types(file: &MethodFile, form: &Form) -> Vec<Kind> {
    let entry = form.whole().unwrap_or_else(|| form.entry.clone());
    // Names that do not resolve have already been reported.
    let field = |name| fields::path(&entry, name, "", &mut Found::default())?.pop();
    let keys: Vec<_> = if form.is_own_key(file) {
        vec![form.batched.clone()]
    } else {
        file.entry_key.iter().filter_map(field).collect()
    };
    let kind = |key: FieldDescriptor| match key.kind() {
        Kind::Bytes => Kind::String,
        Kind::Uint64 => Kind::Int64,
        Kind::Uint32 | Kind::Enum(_) => Kind::Int32,
        Kind::Sfixed64 => Kind::Fixed64,
        Kind::Sfixed32 => Kind::Fixed32,
        kind => kind,
    };
    keys.into_iter().map(kind).collect()
}
