//! Keeps a rule valid after the service has *retired* a request field: removed it from both the
//! single form and the batch form.
//!
//! A running proxy with reflection knows the field from earlier descriptors. It [`restore`]s the
//! field, and keeps passing it on for old clients. Without earlier descriptors, [`remove`] takes
//! the field out of the rule, so calls that set it go unbatched. With descriptors from files,
//! `standing` rejects that removal if a reload causes it, or if the rule has `lift.from`.

use ferry_wire::FieldState;
use prost::Message as _;
use prost_reflect::{
    DescriptorPool, FieldDescriptor, MessageDescriptor,
    prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet},
};

use crate::{
    method::descriptors::{Descriptors, alike, fields, is_choice},
    sections::{MethodFile, Warning},
    yaml::{At, Found},
};

/// An item of `lift.fields` or `share`: the name of the source field, and of the destination.
type Pair = (At<String>, At<String>);

/// The messages between which a rule's `lift` and `share` copy fields.
struct Messages {
    request: MessageDescriptor,
    /// The request, or the message under `lift.from`.
    single: MessageDescriptor,
    /// The message that `lift` fills. `None` if entries are scalars.
    entry: Option<MessageDescriptor>,
    /// The message that `share` fills.
    holder: MessageDescriptor,
}

impl Messages {
    /// Looks up the rule's messages. Returns `None` if a name does not resolve; the rule's check
    /// reports that.
    fn of(file: &MethodFile, descriptors: &Descriptors) -> Option<Self> {
        let request = descriptors.method(&file.selector.value).ok()?.input();
        let target = file.form.call.as_ref().unwrap_or(&file.selector);
        let batch = descriptors.method(&target.value).ok()?.input();
        let batched = field_at(&batch, &file.batched_field)?;
        let single = match file.lift.as_ref().and_then(|lift| lift.from.as_ref()) {
            Some(from) => descriptors
                .message(&from.value, request.package_name())
                .ok()?,
            None => request.clone(),
        };
        Some(Self {
            request,
            single,
            entry: batched.kind().as_message().cloned(),
            holder: batched.parent_message().clone(),
        })
    }

    /// Returns the pairs of `lift` and those of `share`, each list with the message that it fills.
    fn mappings<'a>(&'a self, file: &'a MethodFile) -> Vec<(&'a [Pair], &'a MessageDescriptor)> {
        let lifted = file.lift.as_ref().map(|lift| &lift.fields[..]);
        // Without `call`, `share` is an error that the rule's check reports.
        let shared = file.form.call.as_ref().map(|_| &file.form.share[..]);
        let mut all = Vec::from_iter(shared.map(|pairs| (pairs, &self.holder)));
        all.extend(lifted.zip(self.entry.as_ref()));
        all
    }
}

fn field_at(message: &MessageDescriptor, path: &At<String>) -> Option<FieldDescriptor> {
    fields::path(message, path, "", &mut Found::default())?.pop()
}

/// Removes from `file` the pairs of `lift` and `share` whose fields neither form has, and returns a
/// warning for each. Removes nothing if `lift` would be left without a field.
pub(crate) fn remove(file: &mut MethodFile, descriptors: &Descriptors) -> Vec<Warning> {
    let Some(messages) = Messages::of(file, descriptors) else {
        return Vec::new();
    };
    let mut retired = Vec::new();
    for (pairs, target) in messages.mappings(file) {
        // If the rule leaves out a possible pair, an unknown name may be a misspelling of it, or
        // its name before a rename. Keep the name, so that the check reports it.
        if omits_pair(file, &messages.single, pairs, target) {
            continue;
        }
        let absent = pairs.iter().filter(|(from, to)| {
            messages.single.get_field_by_name(&from.value).is_none()
                && target.get_field_by_name(&to.value).is_none()
        });
        retired.extend(absent.map(|(from, _)| from.value.clone()));
    }
    let stays = |name: &At<String>| !retired.contains(&name.value);
    if let Some(lift) = &mut file.lift {
        if !lift.fields.iter().any(|(from, _)| stays(from)) {
            return Vec::new();
        }
        lift.fields.retain(|(from, _)| stays(from));
    }
    let form = &mut file.form;
    form.share.retain(|(from, _)| stays(from));
    // Keep a setting if the method's own request has a field of that name, since only the legacy
    // form has lost its field.
    let applies = |name: &At<String>| {
        stays(name) || messages.request.get_field_by_name(&name.value).is_some()
    };
    form.discriminators.retain(applies);
    form.alone_if
        .retain(|(name, is)| applies(name) || *is != FieldState::Present);
    let fate = if file.converts_legacy_calls() {
        "lose it"
    } else {
        "go unbatched"
    };
    let warning = |name: &String| {
        let risk =
            format!("neither form of the request has {name}, so calls that still set it {fate}");
        Warning::new(
            "lift",
            risk,
            "remove it from the rule once no client sets it",
        )
    };
    retired.iter().map(warning).collect()
}

/// Returns whether the rule leaves out a possible pair: `single` has a field that the rule does not
/// name, and `target` has an unfilled field of the same type.
fn omits_pair(
    file: &MethodFile,
    single: &MessageDescriptor,
    pairs: &[Pair],
    target: &MessageDescriptor,
) -> bool {
    let lifted = file.lift.iter().flat_map(|lift| &lift.fields);
    let named: Vec<_> = lifted
        .chain(&file.form.share)
        .map(|(from, _)| from)
        .chain(file.form.alone_if.iter().map(|(name, _)| name))
        .chain(&file.form.call_id)
        .map(|name| &*name.value)
        .collect();
    let is_free = |field: &FieldDescriptor| pairs.iter().all(|(_, to)| to.value != field.name());
    single
        .fields()
        .filter(|one| !named.contains(&one.name()))
        .any(|one| {
            target
                .fields()
                .any(|other| is_free(&other) && alike(&one, &other))
        })
}

/// Returns a copy of `pool` to which the rule's retired fields are added back, as the `earlier`
/// descriptors defined them. Returns `None` if there are no such fields, or if their types are gone
/// too.
pub(crate) fn restore(
    file: &MethodFile,
    earlier: &Descriptors,
    pool: &DescriptorPool,
) -> Option<DescriptorPool> {
    let retired = retired_in(pool, file, &Messages::of(file, earlier)?);
    if retired.is_empty() {
        return None;
    }
    let mut set = FileDescriptorSet {
        file: pool.file_descriptor_protos().cloned().collect(),
    };
    for field in retired {
        let present = pool.get_message_by_name(field.parent_message().full_name())?;
        let message = definition(&mut set, &present)?;
        message.reserved_range.clear();
        message.reserved_name.clear();
        if message.field.iter().all(|own| own.name() != field.name()) {
            message.field.push(FieldDescriptorProto {
                oneof_index: None,
                proto3_optional: None,
                ..field.field_descriptor_proto().clone()
            });
        }
    }
    Descriptors::decode_reflected(&set.encode_to_vec()).ok()
}

/// Returns the fields of the `earlier` messages that `pool` has lost, and that are safe to restore.
/// The rule must use them only in `lift`, `share`, `discriminator_fields` or `unbatchable_if`.
fn retired_in(
    pool: &DescriptorPool,
    file: &MethodFile,
    earlier: &Messages,
) -> Vec<FieldDescriptor> {
    // Never restore a key or a required field. If the server ignores one field of a key, entries
    // that differ only in that field have become duplicates.
    let is_needed = |field: &FieldDescriptor| {
        let keys = file
            .entry_key
            .iter()
            .chain(file.form.apart_by.iter().flatten());
        let mut paths = keys.chain(&file.require);
        field.is_required()
            || paths.any(|path| path.value.split('.').any(|step| step == field.name()))
    };
    let is_retired = |field: &FieldDescriptor| {
        let present = pool.get_message_by_name(field.parent_message().full_name());
        let is_gone = present.is_some_and(|present| {
            present.get_field(field.number()).is_none()
                && present.get_field_by_name(field.name()).is_none()
        });
        is_gone && !is_needed(field) && !is_choice(field)
    };
    let conditions = file.form.alone_if.iter().map(|(name, _)| name);
    let mut retired: Vec<_> = conditions
        .chain(&file.form.discriminators)
        .filter_map(|path| field_at(&earlier.request, path))
        .filter(is_retired)
        .collect();
    for (pairs, target) in earlier.mappings(file) {
        for (from, to) in pairs {
            let both = [field_at(&earlier.single, from), field_at(target, to)];
            if both
                .iter()
                .all(|field| field.as_ref().is_some_and(is_retired))
            {
                retired.extend(both.into_iter().flatten());
            } else {
                // Restore neither field unless both are retired, or only one form would act on the
                // value.
                retired.retain(|field| both.iter().flatten().all(|own| own != field));
            }
        }
    }
    retired
}

/// Returns the definition of `message` within `set`.
fn definition<'a>(
    set: &'a mut FileDescriptorSet,
    message: &MessageDescriptor,
) -> Option<&'a mut DescriptorProto> {
    let siblings = if let Some(outer) = message.parent_message() {
        &mut definition(set, &outer)?.nested_type
    } else {
        let home = message.parent_file();
        let file = set
            .file
            .iter_mut()
            .find(|file| file.name() == home.name())?;
        &mut file.message_type
    };
    siblings.iter_mut().find(|own| own.name() == message.name())
}
