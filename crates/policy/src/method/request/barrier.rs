//! The `barrier` key: the methods whose earlier calls a call waits for.

use std::collections::BTreeSet;

use prost_reflect::{FieldDescriptor, Kind};

use super::form::Form;
use crate::{
    method::descriptors::fields,
    sections::{Method, MethodFile},
    yaml::{At, Found, nearest},
};

/// Marks the methods of `files` that wait or are waited for, since their keys are needed.
/// Returns what each method waits for.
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

/// What one method waits for, as written in the file.
pub(crate) struct Barrier {
    path: String,
    of: String,
    names: Vec<At<String>>,
}

/// Resolves what the methods wait for, once all of them are checked. `keys` are the types of
/// each method's keys.
pub(crate) fn check(
    barriers: &[Barrier],
    methods: &mut [Method],
    keys: &[Vec<Kind>],
    found: &mut Found,
) {
    for Barrier { path, of, names } in barriers {
        let mut awaits = Vec::with_capacity(names.len());
        for (i, At { value: name, at }) in names.iter().enumerate() {
            if found.is_full() {
                return; // as in `Section::open`: finding the nearest name takes time
            }
            let mut fault = |what: String| {
                found.add::<()>(*at, format!("{path}[{i}]: {name}: {what}"));
            };
            if !barriers.iter().any(|other| other.of == *name) {
                let known = barriers.iter().map(|other| &*other.of);
                let meant = nearest(name, known);
                fault(format!("must be a method of this policy{meant}"));
                continue;
            }
            let keys = |name: &str| {
                let place = methods.iter().position(|one| one.path[1..] == *name);
                place.map(|place| &keys[place])
            };
            // A method with a fault of its own has already been reported.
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
        let mut own = methods.iter_mut();
        if let Some(own) = own.find(|method| method.path[1..] == **of) {
            own.barrier = awaits;
        }
    }
}

/// The types of an entry's keys, in order. Types are treated as one if equal values of them
/// have the same hash (`wire::key_hash`).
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
