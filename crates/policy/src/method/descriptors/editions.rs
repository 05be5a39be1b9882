//! Reads compiled files of protobuf's editions as proto2, since the descriptor library knows no
//! editions.
//!
//! What an edition says about bytes, proto2 can say too: which fields are required, and which
//! messages are encoded as groups. For the rest proto2 is the careful reading. A text that is not
//! UTF-8, or a number that an enumeration does not have, keeps a call alone, whatever the
//! edition makes of it.

use ferry_layers::wire::records;
use prost::{Message as _, encoding};
use prost_reflect::FileDescriptor;
use prost_reflect::prost_types::{
    DescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};

/// The numbers of editions 2023, 2024 and 2026. They differ in nothing that shows in bytes.
const KNOWN: [i32; 3] = [1000, 1001, 1002];

// The library drops the fields that it does not know, so these are found by their numbers.
const FILES: u32 = 1;
const MESSAGES: u32 = 4;
const EDITION: u32 = 14;
const FIELDS: u32 = 2;
const NESTED: u32 = 3;
const SYNTAX: u32 = 12;
const LABEL: u32 = 4;
const TYPE: u32 = 5;
/// The options of a file or a field, and the features in them.
const OF_FILE: [u32; 2] = [8, 50];
const OF_FIELD: [u32; 2] = [8, 21];

/// The feature `field_presence`, and its value for a required field.
const PRESENCE: (u32, i32) = (1, 3);
/// The feature `message_encoding`, and its value for groups.
const ENCODING: (u32, i32) = (5, 2);

/// Rewrites the files of `set` that are of an edition. `bytes` are what it was decoded from.
pub(super) fn as_proto2(set: &mut FileDescriptorSet, bytes: &[u8]) -> Result<(), String> {
    for (file, bytes) in set.file.iter_mut().zip(all(bytes, FILES)) {
        if file.syntax() != "editions" {
            continue;
        }
        let edition = number(bytes, EDITION).unwrap_or_default();
        if !KNOWN.contains(&edition) {
            let name = file.name();
            return Err(format!(
                "{name}: edition {edition}: must be 2023, 2024 or 2026"
            ));
        }
        file.syntax = Some("proto2".into());
        let groups = feature(bytes, OF_FILE, ENCODING).unwrap_or(false);
        rewrite(&mut file.message_type, (bytes, MESSAGES), groups);
    }
    Ok(())
}

/// Rewrites `messages`, which are the fields with a certain number in the bytes of their owner.
/// `groups` says whether messages are encoded as groups where a field does not say it.
fn rewrite(messages: &mut [DescriptorProto], (owner, number): (&[u8], u32), groups: bool) {
    for (message, bytes) in messages.iter_mut().zip(all(owner, number)) {
        let is_map = |message: &DescriptorProto| {
            let options = message.options.as_ref();
            options.is_some_and(|options| options.map_entry())
        };
        let maps = message.nested_type.iter().filter(|nested| is_map(nested));
        let maps: Vec<_> = maps.map(|map| format!(".{}", map.name())).collect();
        // Neither a map nor what it holds is ever a group.
        let groups = groups && !is_map(message);
        for (field, bytes) in message.field.iter_mut().zip(all(bytes, FIELDS)) {
            if feature(bytes, OF_FIELD, PRESENCE) == Some(true) {
                field.set_label(Label::Required);
            }
            let is_group = feature(bytes, OF_FIELD, ENCODING).unwrap_or(groups);
            let is_map = maps.iter().any(|map| field.type_name().ends_with(map));
            if is_group && !is_map && field.r#type() == Type::Message {
                field.set_type(Type::Group);
            }
        }
        rewrite(&mut message.nested_type, (bytes, NESTED), groups);
    }
}

/// The `bytes` of a set with the changes that [`as_proto2`] has made to it. Encoding `set` instead would
/// lose the custom options. Of two values for one field, the later counts.
pub(super) fn patched(set: &FileDescriptorSet, bytes: &[u8]) -> Vec<u8> {
    with_each(bytes, FILES, &set.file, |file, bytes| {
        if number(bytes, EDITION).is_none() {
            return bytes.to_vec();
        }
        let mut bytes = with_each(bytes, MESSAGES, &file.message_type, patched_message);
        encoding::string::encode(SYNTAX, &file.syntax().to_owned(), &mut bytes);
        // The mark for `is_of_edition`.
        let mut options = Vec::new();
        encoding::bytes::encode(OF_FILE[1], &Vec::new(), &mut options);
        encoding::bytes::encode(OF_FILE[0], &options, &mut bytes);
        bytes
    })
}

fn patched_message(message: &DescriptorProto, bytes: &[u8]) -> Vec<u8> {
    let bytes = with_each(bytes, FIELDS, &message.field, |field, bytes| {
        let mut bytes = bytes.to_vec();
        for (number, value) in [(LABEL, field.label), (TYPE, field.r#type)] {
            if let Some(value) = value {
                encoding::int32::encode(number, &value, &mut bytes);
            }
        }
        bytes
    });
    with_each(&bytes, NESTED, &message.nested_type, patched_message)
}

/// `owner`, with each element of its list of this `number` changed by `patch`.
fn with_each<T>(
    owner: &[u8],
    number: u32,
    decoded: &[T],
    patch: fn(&T, &[u8]) -> Vec<u8>,
) -> Vec<u8> {
    let mut changed = Vec::new();
    for other in records(owner)
        .flatten()
        .filter(|record| record.number != number)
    {
        changed.extend_from_slice(&owner[other.start..other.end]);
    }
    for (element, bytes) in decoded.iter().zip(all(owner, number)) {
        encoding::bytes::encode(number, &patch(element, bytes), &mut changed);
    }
    changed
}

/// Whether `file` is only read as proto2.
pub(crate) fn is_of_edition(file: &FileDescriptor) -> bool {
    all(&file.options().encode_to_vec(), OF_FILE[1])
        .next()
        .is_some()
}

/// Whether a feature has this value; `None` if the file or field does not set it.
fn feature(owner: &[u8], way: [u32; 2], (feature, value): (u32, i32)) -> Option<bool> {
    let options = all(owner, way[0]).flat_map(|options| all(options, way[1]));
    let set = options.filter_map(|features| number(features, feature));
    set.last().map(|set| set == value)
}

/// The values of all fields of `message` with this number.
fn all(message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
    let fields = records(message).flatten();
    let fields = fields.filter(move |field| field.number == number);
    fields.map(move |field| field.payload(message))
}

fn number(message: &[u8], number: u32) -> Option<i32> {
    let mut value = all(message, number).last()?;
    let value = prost::encoding::decode_varint(&mut value).ok()?;
    i32::try_from(value).ok()
}
