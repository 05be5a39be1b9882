//! Resolves the `reply` key, from names to field numbers: how a batch's reply is split among
//! its callers.

mod dropped;
mod envelope;
mod fit;
mod legacy;
mod matching;
mod parts;
pub(super) mod reported;
mod silence;
mod status_type;
mod statuses;
mod summary;

use std::collections::HashSet;

use ferry_base::command::Kind as Write;
use ferry_layers::wire::{
    Expected, ReplyCheck, ReplyShape,
    rules::{Missing, Rules, Stream},
};
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};

use self::{
    envelope::Envelope,
    fit::Fit,
    parts::{Parts, Splitting},
};
use super::{
    descriptors::{Place, field, kind, own_default},
    request::{columns, form::Form},
};
use crate::{
    sections::{HeldFile, MethodFile, ReplyFile},
    yaml::{At, Found, Position},
};

/// Resolves the `reply` of `method`, whose batches have this `form`. Faults of the reply as a whole
/// are reported `at`.
pub(super) fn check(
    whole: &MethodFile,
    at: Position,
    method: &MethodDescriptor,
    form: &Form,
    found: &mut Found,
) -> Option<(ReplyShape, Rules)> {
    let (path, file, target) = (&*whole.path, &whole.form.reply, &form.target);
    let (reply, is_same) = (target.output(), form.wrap.is_none());
    let held: Vec<_> = file
        .require
        .iter()
        .enumerate()
        .map(|(i, held)| self::held(&format!("{path}.reply.require[{i}]"), held, &reply, found))
        .collect();
    let mut rules = Rules {
        read: whole.form.read.is_some(),
        keeps_equal: !whole.form.deduplicates,
        audit: whole.form.audit.clone(),
        has_models: whole.form.tensors.is_some(),
        missing: missing(whole, found)?,
        bisect_codes: whole.rejections.bisect_codes.clone(),
        unbatch_on: whole.rejections.unbatch_on.clone(),
        inherited_from: whole.rejections.inherited_from.clone(),
        table: columns::table(whole, form, found)?,
        has_default_bound: file.max_bytes.is_none(),
        ..Rules::default()
    };
    if !is_same && file.subresponse.is_none() && rules.table.is_none() {
        dropped::resolve(file, method, form, &mut rules.known);
    } else if let Some(name) = file.drop.first() {
        let what = "is for a rule with call whose reply has no parts or rows; leave the key out";
        return found.add(name.at, format!("{path}.reply.drop: {what}"));
    }
    let root = Place::root(Kind::Message(reply.clone()));
    let mut holder = root.clone();
    let mut refusals = Vec::new();
    let (split, lacks, unread) = match &file.subresponse {
        Some(_) if let (Some(at), false) = (file.replicate, is_same) => {
            let what = "cannot be combined with subresponse_field: keep one of them";
            return found.add(at, format!("{path}.reply.replicate: {what}"));
        }
        Some(name) => {
            let parts = Parts::of(path, name, target, found)?;
            holder = parts.holder.clone();
            rules.parts_holder = (!holder.steps.is_empty()).then(|| holder.path());
            let splitting = Splitting {
                whole,
                form,
                reply: holder.message()?,
                parts,
            };
            let (split, lacks, unread) = splitting.check(method, &mut rules, found)?;
            rules.fillable = splitting.fillable(&lacks, &method.output());
            let unwrap = split.unwrap.as_ref().map(|(number, _)| *number);
            rules.part_errors = summary::part_errors(&splitting.parts, unwrap, &rules);
            refusals = summary::refusals(&splitting.parts, unwrap);
            (Some(split), lacks, unread)
        }
        None => {
            let keys = [
                "unwrap",
                "wrap",
                "legacy",
                "fill",
                "status_field",
                "status",
                "match",
                "missing",
            ];
            let what = "needs sub-responses: name their field with subresponse_field";
            none_of(&keys, (path, file), what, found)?;
            if target.is_server_streaming() {
                let what = "the reply is streamed: name its parts with subresponse_field";
                return found.add(at, format!("{path}.reply: {what}"));
            }
            let dropped = &rules.known.dropped;
            let Some(lacks) = Fit::lacks_of_copy(&reply, &method.output(), dropped) else {
                return found.add(at, unsplit(whole, method, target, &rules));
            };
            // A copy without any of the caller's fields is likely a mistake in the rule.
            if !lacks.is_empty()
                && lacks.len() == method.output().fields().len()
                && file.lacks.is_none()
            {
                let what = format!(
                    "{}. If callers need no field, write under reply: lacks: [{}]",
                    unsplit(whole, method, target, &rules),
                    lacks.join(", ")
                );
                return found.add(at, what);
            }
            if whole.form.tensors.is_none() && file.columns.is_none() {
                let remedy = "name the field of its parts with reply.subresponse_field, or write reply: \
                              {replicate: true} if that is right";
                no_list_for_all((path, at), file, &reply, dropped, remedy, found)?;
            }
            (None, lacks, Vec::new())
        }
    };
    let own = method.output();
    let must = |name: &&String| {
        let field = own.get_field_by_name(name);
        field.is_some_and(|field| field.cardinality() == Cardinality::Required)
    };
    if let Some(name) = lacks.iter().find(must) {
        let name = format!("{}.{name}", own.full_name());
        let what = format!("{name} is required, and callers would not get it");
        return found.add(at, format!("{path}.reply: {what}"));
    }
    let require: Vec<ReplyCheck> = held.into_iter().collect::<Option<_>>()?;
    // Callers of another method get nothing but their parts, and what fills them.
    let envelope = Envelope {
        reply: &root,
        holder: &holder,
        is_copied: is_same || split.is_none(),
        copies_lists: !is_same || file.replicate.is_some(),
        refusals: &refusals,
        filled: split.as_ref().map_or(&[], |split| &split.fill),
    };
    statuses::errors(whole, &envelope, &mut rules, found)?;
    for error in &mut rules.errors {
        error.is_copied &= !rules.known.dropped.contains(&error.numbers[0]);
    }
    let (mut for_all, mut unread_of_reply) = (Vec::new(), Vec::new());
    let mut fields = match rules.stream {
        Some(Stream::Parts) => Vec::new(),
        _ => envelope.fields(split.as_ref().map(|split| split.subresponse)),
    };
    if let Some(legacy) = &rules.legacy_reply {
        let own = holder.child(&holder.message()?.get_field(legacy.number)?);
        fields.retain(|field| *field != own);
    }
    for field in &fields {
        let name = field.path().name;
        let is_list = envelope::is_list(field);
        let is_required = require.iter().any(|held| held.name == name);
        if split.is_some() {
            envelope.guess(field, is_required, &mut rules);
            silence::add_signs(field, file, &mut rules);
        }
        let has_rule = envelope::has_rule(field, &rules);
        let mut rows = rules.table.iter().flat_map(|table| &table.reply);
        if is_list && has_rule || rows.any(|(own, _)| *own == field.steps[0].number()) {
            continue;
        }
        if rules.known.dropped.contains(&field.steps[0].number()) {
            let is_count = rules.known.counts.iter().any(|count| count.at.name == name);
            if !(is_required || has_rule || is_count) {
                unread_of_reply.push(name);
            }
            continue;
        }
        match (
            envelope.is_copied,
            is_required || has_rule || envelope.gives(field),
        ) {
            (true, _) if is_list && split.is_none() => {
                rules.warnings.push(format!(
                    "every caller gets all of {name}; if that has a result for each entry, add \
                     under reply: subresponse_field: {name}"
                ));
                for_all.push(name);
            }
            (true, _) => for_all.push(name),
            (false, false) => unread_of_reply.push(name),
            (false, true) => {}
        }
    }
    let mut levels = envelope.known_fields();
    levels[0].1.extend(&rules.known.dropped);
    rules.known.is_copy_retyped = envelope.is_copied && reply.full_name() != own.full_name();
    if !envelope.is_copied {
        levels.truncate(holder.steps.len());
        rules.known.around = levels;
    } else if rules.known.is_copy_retyped || file.replicate.is_none() && rules.stream.is_none() {
        // The messages of a stream are read as one, in which any field may repeat.
        rules.known.copied = levels;
    }
    if rules.stream.is_some() {
        envelope::ignore_oneofs(&mut rules);
    }
    warn(whole, &reply, &mut rules);
    let shape = ReplyShape {
        name: reply.full_name().into(),
        for_all,
        unread: [unread_of_reply, unread].concat(),
        require,
        split,
        lacks,
    };
    Some((shape, rules))
}

fn missing(file: &MethodFile, found: &mut Found) -> Option<Option<Missing>> {
    match &file.form.reply.missing {
        Some(At {
            value: Missing::Alone,
            at,
        }) if file.form.read.is_none() => {
            let what = "alone: needs read: true, since a write would be sent twice";
            found.add(*at, format!("{}.reply.missing: {what}", file.path))
        }
        missing => Some(missing.as_ref().map(|missing| missing.value)),
    }
}

/// Warns if one caller's mistake can fail the others: a batch method without statuses for single
/// entries rejects the whole batch.
fn warn(file: &MethodFile, reply: &MessageDescriptor, rules: &mut Rules) {
    let isolates = rules.read
        || !(rules.statuses.is_empty() && rules.status_lists.is_empty())
        || !(file.on_error.bisect.is_empty() && rules.bisect_codes.is_empty())
        || rules.errors.iter().any(|error| error.bisect.is_some());
    // Callers of a list get their parts' own errors, and OTLP reports rejected items inside an OK reply.
    // The writes of ferry's store have a warning of their own, in `services`.
    let list_isolates = !rules.part_errors.is_empty()
        || reply.get_field_by_name("partial_success").is_some()
        || Write::of_selector(&file.selector.value).is_some();
    if !isolates && (file.form.call.is_some() || !list_isolates) {
        let call = file.form.call.as_ref().unwrap_or(&file.selector);
        rules.warnings.push(format!(
            "if {} rejects a batch because of one call, all calls of that batch fail; for a read, \
             set read: true. For a write that then applies nothing, add: \
             on_error: {{atomic: true, bisect: [INVALID_ARGUMENT, ABORTED]}}",
            call.value
        ));
    }
}

fn unsplit(
    file: &MethodFile,
    method: &MethodDescriptor,
    target: &MethodDescriptor,
    rules: &Rules,
) -> String {
    let path = &file.path;
    let remedy = match target
        .output()
        .fields()
        .any(|field| field.is_list() || field.is_map())
    {
        true => "name the field of its parts with reply.subresponse_field",
        false => "it has no part for each entry",
    };
    let misfits = Fit::misfits(&target.output(), &method.output(), &rules.known.dropped);
    let mut differing = misfits.first().map_or_else(String::new, |field| {
        format!(
            "; to be copied, the callers' reply would need {} as field {}",
            field.name(),
            field.number()
        )
    });
    if !misfits.is_empty() && rules.table.is_none() {
        let written = file.form.reply.drop.iter().map(|name| &*name.value);
        let names = Vec::from_iter(written.chain(misfits.iter().map(FieldDescriptor::name)));
        differing += &format!(
            ". To discard what reports no failure, write under reply: drop: [{}]",
            names.join(", ")
        );
    }
    format!(
        "{path}.reply: {} answers {}, and callers of {} get {}: {remedy}{differing}",
        target.name(),
        target.output().full_name(),
        method.name(),
        method.output().full_name()
    )
}

/// Refuses lists in `reply` outside of its `parts`, unless the policy allows them: each caller
/// gets a copy of all that is not a part.
fn no_list_for_all(
    (path, at): (&str, Position),
    file: &ReplyFile,
    reply: &MessageDescriptor,
    parts: &[u32],
    remedy: &str,
    found: &mut Found,
) -> Option<()> {
    match list_in(reply, parts) {
        Some(list) if file.replicate.is_none() => {
            let name = list.full_name();
            let what = format!("{name} is a list, and each caller would get all of it: {remedy}");
            found.add(at, format!("{path}.reply: {what}"))
        }
        _ => Some(()),
    }
}

/// Finds a list in `reply`, at any depth, except for its fields `parts`. A list may hold
/// something for each entry, which would then reach the wrong callers.
fn list_in(reply: &MessageDescriptor, parts: &[u32]) -> Option<FieldDescriptor> {
    let mut seen = HashSet::from([reply.full_name().to_owned()]);
    let mut rest = vec![reply.clone()];
    while let Some(message) = rest.pop() {
        for field in message.fields() {
            match field.kind() {
                _ if message == *reply && parts.contains(&field.number()) => {}
                _ if field.cardinality() == Cardinality::Repeated => return Some(field),
                Kind::Message(within) if seen.insert(within.full_name().into()) => {
                    rest.push(within);
                }
                _ => {}
            }
        }
    }
    None
}

/// Refuses the first of these `keys` that is set. All of them are about the parts of a reply.
fn none_of(
    keys: &[&str],
    (path, file): (&str, &ReplyFile),
    what: &str,
    found: &mut Found,
) -> Option<()> {
    let names = [
        ("unwrap", file.unwrap.as_ref().map(|name| name.at)),
        ("wrap", file.wrap.as_ref().map(|name| name.at)),
        ("legacy", file.legacy.as_ref().map(|name| name.at)),
        ("fill", file.fill.first().map(|(from, _)| from.at)),
        ("status_field", file.status.as_ref().map(|name| name.at)),
        ("status", file.status_type.place.as_ref().map(|key| key.at)),
        ("match", file.matching.as_ref().map(|key| key.at)),
        ("missing", file.missing.as_ref().map(|key| key.at)),
        ("require", file.require.first().map(|held| held.field.at)),
        ("errors", file.errors.first().map(|error| error.field.at)),
    ];
    let mut refused = names.into_iter().filter(|(key, _)| keys.contains(key));
    match refused.find_map(|(key, at)| Some((key, at?))) {
        None => Some(()),
        Some((key, at)) => found.add(at, format!("{path}.reply.{key}: {what}")),
    }
}

fn held(
    path: &str,
    file: &HeldFile,
    reply: &MessageDescriptor,
    found: &mut Found,
) -> Option<ReplyCheck> {
    let path = format!("{path}.field");
    let one = named(reply, &file.field, &path, found)?;
    if matches!(file.is, Expected::Flag(_)) && (one.kind() != Kind::Bool || one.is_list()) {
        let what = format!("is {}: must be bool to be true or false", kind(&one));
        return file.field.fault(path, what, found);
    }
    if let (Expected::Flag(_), Some(what)) = (file.is, own_default(&one)) {
        return file.field.fault(path, what, found);
    }
    Some(ReplyCheck {
        number: one.number(),
        name: one.name().into(),
        is: file.is,
        code: file.code,
    })
}

fn named(
    message: &MessageDescriptor,
    name: &At<String>,
    path: &str,
    found: &mut Found,
) -> Option<FieldDescriptor> {
    match field(message, &name.value) {
        Ok(field) => Some(field),
        Err(why) => name.fault(path, why, found),
    }
}
