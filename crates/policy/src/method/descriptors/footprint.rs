//! Estimates the memory that a descriptor set will need, so that `files.rs` can reject a huge set
//! before decoding it. The file's size is no useful bound, since two bytes on the wire can become a
//! kilobyte.

use ferry_wire::{WireType, records};
use prost_reflect::{Kind, MessageDescriptor, ReflectMessage as _, prost_types::FileDescriptorSet};

pub(super) const NOT_A_SET: &str = "neither a .proto file nor a compiled descriptor set";

/// The most memory that a set may need: half of what the Helm chart gives a sidecar.
const MAX_BYTES: usize = 512 << 20;
/// The cost of a file, in addition to `DEFINITION_BYTES`.
const FILE_BYTES: usize = 8 << 10;
/// The cost of a file, message, field or other named definition, with its indexes.
const DEFINITION_BYTES: usize = 1_536;
/// The cost of a source location, or of a definition's options.
const NOTE_BYTES: usize = 256;
/// The cost of an element of a repeated field, or of an unknown field.
const ITEM_BYTES: usize = 64;
/// The number of copies of each string that exist while a pool is built.
const TEXT_COPIES: usize = 6;
/// The factor by which packed numbers and custom options grow when they are decoded.
const GROWTH: usize = 24;
/// prost's recursion limit.
const MAX_DEPTH: usize = 100;

/// Returns an error if `set` is malformed, or would need too much memory.
pub(super) fn check(set: &[u8]) -> Result<(), String> {
    add(
        set,
        &FileDescriptorSet::default().descriptor(),
        0,
        0,
        &mut 0,
    )
}

/// Adds the cost of `message`, whose type is `of`, to `total`. `name_bytes` is the length of the
/// enclosing names, with which its full name begins.
fn add(
    message: &[u8],
    of: &MessageDescriptor,
    mut name_bytes: usize,
    depth: usize,
    total: &mut usize,
) -> Result<(), String> {
    if depth > MAX_DEPTH {
        return Err(NOT_A_SET.into());
    }
    if depth == 1 {
        *total += FILE_BYTES;
    }
    if let Some(name) = of
        .get_field_by_name("package")
        .or_else(|| of.get_field_by_name("name"))
    {
        let names = records(message)
            .flatten()
            .filter(|it| it.number == name.number());
        name_bytes += names.last().map_or(0, |it| it.payload(message).len());
        *total += DEFINITION_BYTES + TEXT_COPIES * name_bytes;
    } else {
        *total += NOTE_BYTES;
    }
    for record in records(message) {
        let record = record.map_err(|_| NOT_A_SET)?;
        let (payload, field) = (record.payload(message), of.get_field(record.number));
        if field.as_ref().is_none_or(|it| it.is_list()) {
            *total += ITEM_BYTES;
        }
        match field.map(|it| it.kind()) {
            Some(Kind::Message(within)) if record.wire == WireType::Len => {
                add(payload, &within, name_bytes, depth + 1, total)?;
            }
            Some(Kind::String | Kind::Bytes) => *total += TEXT_COPIES * payload.len(),
            _ => *total += GROWTH * payload.len(),
        }
        if *total > MAX_BYTES {
            return Err(format!(
                "too many definitions: must load within {} MiB, which is about 250,000 fields; \
                 list a descriptor set without unused files and source info",
                MAX_BYTES >> 20
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};

    use super::{super::Descriptors, *};

    /// Returns an encoded descriptor set of one file with a thousand fields.
    fn file(package: &str) -> Vec<u8> {
        let field = FieldDescriptorProto {
            name: Some("some_field".into()),
            ..Default::default()
        };
        let message = DescriptorProto {
            field: vec![field; 10],
            ..Default::default()
        };
        let file = vec![FileDescriptorProto {
            package: Some(package.into()),
            message_type: vec![message; 100],
            ..Default::default()
        }];
        FileDescriptorSet { file }.encode_to_vec()
    }

    #[test]
    fn the_stated_number_of_fields_fits() {
        check(&file("shop.v1").repeat(250)).unwrap();
    }

    #[test]
    #[ignore = "slow"]
    fn larger_sets_are_refused_from_files_and_reflection() {
        let home = tempfile::tempdir().unwrap();
        let paths = [home.path().join("set")];
        for set in [
            file("p").repeat(700),
            file(&"p".repeat(1 << 20)),
            b"\x0a\x00".repeat(300_000),
        ] {
            std::fs::write(&paths[0], &set).unwrap();
            for opened in [
                Descriptors::of(&paths, None),
                Descriptors::of(&[], Some(&set)),
            ] {
                assert!(opened.unwrap_err().contains("too many definitions"));
            }
        }
    }
}
