//! Detects fields and enum values that a new release has renamed, and restores their earlier names
//! in its descriptors. A rename changes nothing on the wire, so `standing.rs` can keep a running
//! rule that uses the earlier names.

use std::{
    collections::{BTreeMap, HashSet},
    mem::discriminant,
};

use prost::Message as _;
use prost_reflect::{
    DescriptorPool, EnumDescriptor, Kind, MessageDescriptor,
    prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet},
};

use super::files::reflected;

/// Maps the present name of a field or enum value to its earlier name. The key is prefixed with the
/// full name of the message or enum, and a dot.
#[derive(Debug, Default)]
pub(crate) struct Renames(BTreeMap<String, String>);

impl Renames {
    /// Finds the renames between the earlier and the present type of each of `pairs`, including the
    /// types of their fields.
    pub(crate) fn find(mut pairs: Vec<(MessageDescriptor, MessageDescriptor)>) -> Self {
        let mut renames = Self::default();
        let mut seen = HashSet::new();
        while let Some((earlier, present)) = pairs.pop() {
            if !seen.insert(present.full_name().to_owned()) {
                continue;
            }
            for old in earlier.fields() {
                let Some(new) = present.get_field(old.number()) else {
                    continue;
                };
                if discriminant(&old.kind()) != discriminant(&new.kind())
                    || old.cardinality() != new.cardinality()
                {
                    continue;
                }
                if present.get_field_by_name(old.name()).is_none() {
                    renames.0.insert(new.full_name().into(), old.name().into());
                }
                match (old.kind(), new.kind()) {
                    (Kind::Message(old), Kind::Message(new)) => pairs.push((old, new)),
                    (Kind::Enum(old), Kind::Enum(new)) => renames.find_in_enum(&old, &new),
                    _ => {}
                }
            }
        }
        renames
    }

    fn find_in_enum(&mut self, earlier: &EnumDescriptor, present: &EnumDescriptor) {
        for old in earlier.values() {
            if let Some(new) = present.get_value(old.number())
                && present.get_value_by_name(old.name()).is_none()
            {
                self.0
                    .insert(within(present.full_name(), new.name()), old.name().into());
            }
        }
    }

    pub(crate) fn describe(&self) -> Vec<String> {
        let all = self.0.iter();
        all.map(|(new, old)| format!("{old} to {new}")).collect()
    }

    /// Returns a copy of `pool` with the earlier names. Returns `None` if nothing was renamed, or
    /// if the result is not a valid pool.
    pub(crate) fn undo(&self, pool: &DescriptorPool) -> Option<DescriptorPool> {
        if self.0.is_empty() {
            return None;
        }
        let mut set = FileDescriptorSet {
            file: pool.file_descriptor_protos().cloned().collect(),
        };
        for file in &mut set.file {
            let package = file.package().to_owned();
            self.undo_in(&package, &mut file.message_type, &mut file.enum_type);
        }
        reflected(&set.encode_to_vec()).ok()
    }

    fn undo_in(
        &self,
        scope: &str,
        messages: &mut [DescriptorProto],
        enums: &mut [EnumDescriptorProto],
    ) {
        for message in messages {
            let scope = within(scope, message.name());
            for field in &mut message.field {
                if let Some(old) = self.0.get(&within(&scope, field.name())) {
                    field.name = Some(old.clone());
                    field.json_name = None;
                }
            }
            self.undo_in(&scope, &mut message.nested_type, &mut message.enum_type);
        }
        for values in enums {
            let scope = within(scope, values.name());
            for value in &mut values.value {
                if let Some(old) = self.0.get(&within(&scope, value.name())) {
                    value.name = Some(old.clone());
                }
            }
        }
    }
}

fn within(scope: &str, name: &str) -> String {
    if scope.is_empty() {
        name.to_owned()
    } else {
        format!("{scope}.{name}")
    }
}
