//! Identifies a release of the upstream by a hash of the descriptors that the rules use. `releases`
//! uses this to recognize a release that it has seen. PURE (no clock, IO or async).
//!
//! Comparing the encoded descriptors would not work: grpc-go encodes the maps in options in a
//! different random order for each read.

use std::{
    collections::{BTreeSet, HashSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MethodDescriptor};

use crate::{method::Descriptors, sections::Roots};

/// A hash of the rules' methods and of all types that they contain. `None` if the descriptor set
/// cannot be decoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Identity(Option<u64>);

impl Identity {
    pub(super) fn of(set: &[u8], rules: &[Roots]) -> Self {
        let pool = Descriptors::decode_reflected(set).ok();
        Self(pool.map(|pool| hash_rules(&pool, rules)))
    }
}

fn hash_rules(pool: &DescriptorPool, rules: &[Roots]) -> u64 {
    let mut hasher = DefaultHasher::new();
    let mut messages = Vec::new();
    for rule in rules {
        let names = std::iter::once(&rule.selector).chain(&rule.call);
        for method in names.filter_map(|name| method(pool, name)) {
            method.full_name().hash(&mut hasher);
            method.is_client_streaming().hash(&mut hasher);
            method.is_server_streaming().hash(&mut hasher);
            messages.extend([method.input(), method.output()]);
        }
        if let Some((name, method)) = rule.legacy_form.as_ref().zip(method(pool, &rule.selector)) {
            let local = format!("{}.{name}", method.input().package_name());
            let local = pool.get_message_by_name(&local);
            messages.extend(local.or_else(|| pool.get_message_by_name(name)));
        }
    }
    let mut seen = HashSet::new();
    while let Some(message) = messages.pop() {
        message.full_name().hash(&mut hasher);
        if !seen.insert(message.full_name().to_owned()) {
            continue;
        }
        message.parent_file().syntax().hash(&mut hasher);
        for field in message.fields() {
            hash_field(&field, &mut hasher);
            messages.extend(field.kind().as_message().cloned());
        }
    }
    hasher.finish()
}

pub(super) fn method(pool: &DescriptorPool, selector: &str) -> Option<MethodDescriptor> {
    let (service, name) = selector.split_once('/')?;
    let service = pool.get_service_by_name(service)?;
    service.methods().find(|method| method.name() == name)
}

fn hash_field(field: &FieldDescriptor, hasher: &mut DefaultHasher) {
    (field.name(), field.number(), field.cardinality()).hash(hasher);
    (field.is_group(), field.is_map(), field.is_packed()).hash(hasher);
    field.field_descriptor_proto().default_value.hash(hasher);
    let oneof = field.containing_oneof();
    oneof.as_ref().map(|oneof| oneof.name()).hash(hasher);
    std::mem::discriminant(&field.kind()).hash(hasher);
    if let Kind::Enum(kind) = field.kind() {
        (kind.full_name(), kind.default_value().number()).hash(hasher);
        let values = kind
            .values()
            .map(|value| (value.number(), value.name().to_owned()));
        BTreeSet::from_iter(values).hash(hasher);
    }
}
