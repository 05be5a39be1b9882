//! Keeps a rule valid after the service has retired a request field in both forms.
//!
//! A running proxy knows the field from the earlier descriptors, and goes on carrying it for old clients.
//! A reload of files is refused. A first load takes the field out of the rule, so calls that set it go unbatched.

use ferry_layers::wire::FieldState;
use prost::Message as _;
use prost_reflect::{
    DescriptorPool, FieldDescriptor, MessageDescriptor,
    prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet},
};

use crate::{
    method::descriptors::{Descriptors, alike, fields, is_choice},
    sections::MethodFile,
    yaml::{At, Found},
};

/// An item of `lift.fields` or `share`.
type Pair = (At<String>, At<String>);

/// The messages between which a rule carries fields.
struct Messages {
    request: MessageDescriptor,
    /// The request, or the message under `lift.from`.
    single: MessageDescriptor,
    /// Where `lift` leads; `None` if entries are plain values.
    entry: Option<MessageDescriptor>,
    /// Where `share` leads.
    holder: MessageDescriptor,
}

impl Messages {
    /// `None` if the rule has errors, which its check reports.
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

    /// The pairs of `lift` and of `share`, each with the message that they fill.
    fn mappings<'a>(&'a self, file: &'a MethodFile) -> Vec<(&'a [Pair], &'a MessageDescriptor)> {
        let lifted = file.lift.as_ref().map(|lift| &lift.fields[..]);
        // Without `call`, the check refuses `share`.
        let shared = file.form.call.as_ref().map(|_| &file.form.share[..]);
        let mut all = Vec::from_iter(shared.map(|pairs| (pairs, &self.holder)));
        all.extend(lifted.zip(self.entry.as_ref()));
        all
    }
}

fn field_at(message: &MessageDescriptor, path: &At<String>) -> Option<FieldDescriptor> {
    fields::path(message, path, "", &mut Found::default())?.pop()
}

/// Removes from `file` the pairs that neither form has, and returns a warning for each.
pub(crate) fn remove(file: &mut MethodFile, descriptors: &Descriptors) -> Vec<String> {
    let Some(messages) = Messages::of(file, descriptors) else {
        return Vec::new();
    };
    let mut retired = Vec::new();
    for (pairs, target) in messages.mappings(file) {
        // The absent name may be a misspelling, or the old name, of a pair that the rule leaves out.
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
    // The batch form may have a field of the same name as the legacy form had.
    let applies = |name: &At<String>| {
        stays(name) || messages.request.get_field_by_name(&name.value).is_some()
    };
    form.discriminators.retain(applies);
    form.alone_if
        .retain(|(name, is)| applies(name) || *is != FieldState::Present);
    let always_converts = file.lift.as_ref().is_some_and(|lift| lift.from.is_some());
    let fate = if always_converts {
        "lose it"
    } else {
        "go unbatched"
    };
    let warning = |name: &String| {
        format!(
            "neither form of the request has {name}, so calls that still set it {fate}; remove it from the rule \
             once no client sets it"
        )
    };
    retired.iter().map(warning).collect()
}

/// Whether `single` has a field that the rule does not name, and `target` a free one of its type.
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

/// `pool` with the retired fields that the rule names, as the `earlier` descriptors had them. `None` if
/// there are none, or their types are gone too.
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

/// The fields of the `earlier` messages that `pool` has lost, and that the rule only carries or keeps
/// calls apart by.
fn retired_in(
    pool: &DescriptorPool,
    file: &MethodFile,
    earlier: &Messages,
) -> Vec<FieldDescriptor> {
    // If the server ignores a part of a key, entries that differ in it have become duplicates.
    let is_needed = |field: &FieldDescriptor| {
        let mut paths = file.entry_key.iter().chain(&file.require);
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
                // Only one form would act on the field.
                retired.retain(|field| both.iter().flatten().all(|own| own != field));
            }
        }
    }
    retired
}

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
