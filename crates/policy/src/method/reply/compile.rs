//! Converts the [`Table`] of a reply into the [`Shape`] and the [`ReplyShape`] by which `wire`
//! splits that reply and finds its errors.

use ferry_wire::{KnownFields, Missing, OldReply, ReplyShape, Shape, SplitShape};

use super::{
    envelope::is_list,
    table::{Role, Row, Split, Table},
};
use crate::sections::MethodFile;

pub(super) fn rules(table: &Table, file: &MethodFile) -> Shape {
    let mut rules = Shape {
        read: file.form.read.is_some(),
        keeps_equal: !file.form.deduplicates,
        audit: file.form.audit.clone(),
        has_models: file.form.tensors.is_some(),
        bisect_codes: file.rejections.bisect_codes.clone(),
        unbatch_on: file.rejections.unbatch_on.clone(),
        never_resend: Vec::from_iter(file.rejections.never_resend.iter().map(|code| *code as i32)),
        is_retried: file.rejections.is_retried,
        inherited_from: file.rejections.inherited_from.clone(),
        has_default_bound: file.form.reply.max_bytes.is_none(),
        missing: table.layout.missing,
        table: table.layout.columns.clone(),
        known: known_fields(table, file),
        old_reply: old_reply(table),
        ..Shape::default()
    };
    if let Some(split) = &table.layout.split {
        add_split(split, &mut rules);
    }
    for row in table.rows.iter() {
        add_row(table, row, &mut rules);
    }
    if rules.stream.is_some() {
        ignore_oneofs(&mut rules);
    }
    rules
}

fn add_split(split: &Split, rules: &mut Shape) {
    let Split {
        parts,
        pairing,
        conversion,
        ..
    } = split;
    rules.is_map = parts.is_map();
    rules.stream = parts.stream;
    rules.part_numbers = parts.part.number_wire();
    rules.parts_holder = (!parts.holder.steps.is_empty()).then(|| parts.holder.path());
    rules.matching = pairing.matching.clone();
    rules.is_inferred = pairing.is_inferred;
    rules.is_in_order = pairing.is_in_order;
    rules.generated_id = pairing.generated_id;
    rules.part_field.clone_from(&conversion.wrap);
    rules.own_reply_is_part = conversion.is_part_own_reply;
    rules.fillable.clone_from(&conversion.fillable);
    rules.known.reply.clone_from(&conversion.known_holder);
    rules.known.element.clone_from(&conversion.known_element);
    rules.known.part.clone_from(&conversion.known_part);
    if split.needs_part {
        rules.missing.get_or_insert(Missing::Unmatched);
    }
}

fn add_row(table: &Table, row: &Row, rules: &mut Shape) {
    match &row.role {
        Role::Status(rule) | Role::ErrorText(rule) | Role::Refusal(rule) => {
            rules.statuses.push(rule.clone())
        }
        Role::StatusList(list) => rules.status_lists.push(list.clone()),
        Role::ShownError(rule) => rules.part_errors.push(rule.clone()),
        Role::PassedError(rule) => rules.passed_statuses.push(rule.clone()),
        Role::BatchError(error) => rules.errors.push(error.clone()),
        Role::Summary { summary, .. } => rules.summaries.push(summary.clone()),
        Role::Count(count) => rules.known.counts.push(count.clone()),
        Role::Tally(tally) => rules.tallies.push(tally.clone()),
        Role::LegacyPart(field) => rules.legacy_reply = Some(field.clone()),
        Role::Suspect => rules.unread_errors.push(table.label(&row.place)),
        Role::More(path) => rules.more.push(path.clone()),
        Role::Unexplained(path) => rules.unexplained.push(path.clone()),
        Role::Parts
        | Role::Columns
        | Role::PassedOn
        | Role::Dropped
        | Role::NoFailure
        | Role::Key
        | Role::CallId
        | Role::OldAnswer { .. }
        | Role::StatusDetail
        | Role::Alternative
        | Role::PartialSuccess
        | Role::Required(_) => {}
    }
}

/// Returns the known field numbers of the messages outside the parts, by which `wire` detects
/// unknown fields there.
fn known_fields(Table { layout, .. }: &Table, file: &MethodFile) -> KnownFields {
    let mut known = KnownFields {
        dropped: layout.removed.clone(),
        is_copy_retyped: layout.is_retyped,
        ..KnownFields::default()
    };
    let mut levels = layout.levels.clone();
    levels[0].1.extend(&layout.removed);
    // The messages of a stream are concatenated, so any field may repeat and would look like a
    // list.
    let is_streamed = layout
        .split
        .iter()
        .any(|split| split.parts.stream.is_some());
    if !layout.is_copied {
        levels.pop();
        known.around = levels;
    } else if layout.is_retyped || file.form.reply.replicate.is_none() && !is_streamed {
        known.copied = levels;
    }
    known
}

pub(super) fn old_reply(table: &Table) -> Option<OldReply> {
    let mut names = Vec::new();
    for row in table.rows.iter() {
        match row.role {
            Role::OldAnswer {
                is_mappable: true, ..
            } => return Some(OldReply::Singular(row.place.name().into())),
            Role::OldAnswer { .. } => names.push(row.place.name()),
            _ => {}
        }
    }
    (!names.is_empty()).then(|| OldReply::Unmappable(names.join(", ")))
}

pub(super) fn shape(table: &Table) -> ReplyShape {
    let Table { layout, rows } = table;
    let required = rows.iter().filter_map(|row| match &row.role {
        Role::Required(check) => Some(check.clone()),
        _ => None,
    });
    let split = layout.split.as_ref().map(|split| SplitShape {
        subresponse: split.parts.number,
        name: split.parts.name.value.clone(),
        unwrap: split.conversion.unwrap.clone(),
        renumber: split.conversion.renumber.clone(),
        fill: split.conversion.fill.clone(),
    });
    let mut unread = Vec::from_iter(table.unread());
    unread.sort_by_key(|row| {
        (
            table.is_in_part(&row.place),
            !table.is_in_part(&row.place) && !is_list(&row.place),
        )
    });
    ReplyShape {
        name: layout.name.clone(),
        for_all: table.shared().map(|row| row.place.path().name).collect(),
        unread: unread.iter().map(|row| table.label(&row.place)).collect(),
        require: required.collect(),
        split,
        lacks: layout.lacks.clone(),
    }
}

/// Makes the paths of a streamed reply ignore oneofs. The messages of a stream are concatenated,
/// and a later member of a oneof must not hide earlier parts or errors.
fn ignore_oneofs(rules: &mut Shape) {
    let summaries = rules.summaries.iter_mut().map(|summary| &mut summary.error);
    let statuses = rules
        .errors
        .iter_mut()
        .chain(summaries)
        .map(|error| &mut error.status);
    let errors = statuses.flat_map(|status| status.codes.iter_mut().chain([&mut status.at]));
    for path in errors.chain(&mut rules.parts_holder).chain(&mut rules.more) {
        path.steps.iter_mut().for_each(|step| step.rivals.clear());
    }
}
