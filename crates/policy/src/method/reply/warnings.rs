//! Derives the warnings about a rule from the table of its reply. `ferry check` prints them, and
//! the proxy logs them.

use ferry_base::command::Kind as Write;
use ferry_wire::OldReply;

use super::{
    accounts::overlooked,
    compile::old_reply,
    envelope::is_list,
    statuses::Listing,
    table::{Role, Row, Split, Table},
};
use crate::{Mode, sections::MethodFile};

pub(super) fn of(table: &Table, file: &MethodFile) -> Vec<String> {
    let mut warnings = Vec::from_iter(table.layout.split.iter().flat_map(of_parts));
    warnings.extend(of_old_answers(table, file));
    warnings.extend(table.rows.iter().filter_map(|row| of_guess(table, row)));
    // Several fields may show a refusal, and they all give the same warning.
    warnings.dedup();
    warnings.extend(of_guessed_successes(table, file));
    if table.layout.split.is_none() {
        for row in table.shared().filter(|row| is_list(&row.place)) {
            warnings.push(format!(
                "every caller gets all of {0}; if that has a result for each entry, add under reply: \
                 subresponse_field: {0}",
                table.label(&row.place)
            ));
        }
    }
    warnings.extend(of_overlooked(table, file));
    warnings.extend_from_slice(&table.layout.unknown_fields);
    warnings.extend(of_shared_errors(table, file));
    if file.form.reply.undoes_others && file.mode == Mode::Enforce {
        warnings.push(
            "reply.independent is false, so a write gets OK although another's refusal has undone it; \
             set mode: observe"
                .into(),
        );
    }
    warnings
}

fn of_parts(split: &Split) -> Vec<String> {
    let name = &split.parts.name.value;
    let mut warnings = Vec::new();
    if split.pairing.is_unverified {
        let list = if name == "." { "the stream" } else { name };
        warnings.push(format!(
            "parts go to callers by position, and ferry cannot verify that, since an element of {list} \
             repeats no key of its entry; name the key, index or id with reply.match. If the service \
             promises the order, add under reply: match: position"
        ));
    }
    let assumption = match split.listing {
        Listing::Clear => return warnings,
        Listing::AssumedFailures => {
            format!("every element of {name} fails its call, even with code 0")
        }
        Listing::AssumedResults => {
            format!(
                "an element of {name} can give its caller OK, although the list may hold only failures"
            )
        }
    };
    warnings.push(format!(
        "{assumption}; if only failed entries are listed, add under reply: missing: empty. If every \
         entry has one, add under reply: missing: INTERNAL"
    ));
    warnings
}

/// Warns of reply fields from which legacy clients seem to read their answer, and that no batch
/// fills. Deprecation alone is not enough for a warning, since such a field may have had any
/// purpose.
fn of_old_answers(table: &Table, file: &MethodFile) -> Option<String> {
    let is_evident = table.rows.has(|role| {
        matches!(
            role,
            Role::OldAnswer {
                is_evident: true,
                ..
            }
        )
    });
    if !is_evident || file.lift.is_none() {
        return None;
    }
    let (names, remedy) = match old_reply(table)? {
        OldReply::Singular(name) => (name.clone(), format!("add under reply: legacy: {name}")),
        OldReply::Unmappable(names) => (
            names,
            "ferry cannot map that reply, so remove lift if they do".into(),
        ),
    };
    Some(format!(
        "old clients may read their answer in {names}, which a batch does not fill; {remedy}"
    ))
}

/// Warns of a `row` whose field may report failures, unless the policy names the field.
fn of_guess(table: &Table, row: &Row) -> Option<String> {
    if row.source.is_written() {
        return None;
    }
    let name = table.label(&row.place);
    Some(match row.role {
        Role::Status(_)
        | Role::StatusList(_)
        | Role::BatchError(_)
        | Role::Summary {
            is_only_sign: true, ..
        } => format!(
            "{name} looks like a status, and the policy does not name it; ferry reads it by the \
             names of its fields and codes: list it under reply.no_failure, or confirm that with reply.status_field or reply.errors"
        ),
        Role::Suspect => format!(
            "{name} may report a failure, and ferry does not read it, so a failed call could get OK; \
             list it under reply.no_failure, or name it under reply.errors or reply.status_field, with the codes that are ok"
        ),
        Role::Refusal(_) => {
            "an old client's call fails if its part looks refused; confirm that with \
             reply.status_field, list a record's own state under reply.no_failure, or set \
 reply.status.else: OK if the server answers it with OK"
                .to_owned()
        }
        _ => return None,
    })
}

/// Warns of each status that decides a write's outcome, if ferry had to guess which of its values
/// mean success.
fn of_guessed_successes(Table { rows, .. }: &Table, file: &MethodFile) -> Vec<String> {
    if file.form.read.is_some() {
        return Vec::new();
    }
    // ferry turns an entry's status into the call's status only for these callers. The others read
    // the status in their parts themselves.
    let converts_statuses = file.form.call.is_some()
        || file.lift.iter().any(|lift| lift.from.is_some())
        || rows.has(|role| matches!(role, Role::LegacyPart(field) if !field.keeps_failures));
    let decides = |role: &Role| match role {
        Role::BatchError(error) => !error.is_copied,
        Role::Status(_) | Role::StatusList(_) => converts_statuses,
        _ => false,
    };
    let mut warnings = Vec::new();
    for place in &rows.guessed_successes {
        if !rows.has_at(place, decides) {
            continue;
        }
        let name = place.path().name;
        let mut errors = file.form.reply.errors.iter();
        let setting = if errors.any(|error| error.field.value == name) {
            "its item of reply.errors"
        } else {
            "reply.status"
        };
        warnings.push(format!(
            "ferry guesses from their names which values of {name} mean success, so a refused write \
             can get OK; under {setting}, set ok to the values that mean stored"
        ));
    }
    warnings
}

/// Warns of the fields in a write's reply that no caller gets, and that could hide a refusal.
fn of_overlooked(table: &Table, file: &MethodFile) -> Option<String> {
    let names = Vec::from_iter(
        overlooked(table, file)
            .iter()
            .map(|place| place.path().name),
    )
    .join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "no caller gets {names}, so a write that is refused there gets OK; if a field reports no failure, \
             list it under reply.no_failure, and otherwise name it under reply.status_field or reply.errors"
        )
    })
}

/// Warns if one caller's bad entry can fail the other calls of its batch. A batch method without a
/// status for each entry can only reject the whole batch.
fn of_shared_errors(Table { rows, .. }: &Table, file: &MethodFile) -> Option<String> {
    let isolates = file.form.read.is_some()
        || rows.has_entry_statuses()
        || !(file.on_error.bisect.is_empty() && file.rejections.bisect_codes.is_empty())
        || rows.has(|role| matches!(role, Role::BatchError(error) if error.bisect.is_some()));
    // Callers that send a list see the errors in their own parts, and OTLP reports rejected items
    // inside an OK reply. The writes of ferry's store have their own warning, in `services`.
    let list_isolates = rows.has(|role| matches!(role, Role::ShownError(_) | Role::PartialSuccess))
        || Write::of_selector(&file.selector.value).is_some();
    if isolates || file.form.call.is_none() && list_isolates {
        return None;
    }
    let call = file.form.call.as_ref().unwrap_or(&file.selector);
    Some(format!(
        "if {} rejects a batch because of one call, all calls of that batch fail; for a read, \
         set read: true. For a write that then applies nothing, add: \
         on_error: {{atomic: true, bisect: [INVALID_ARGUMENT, ABORTED]}}",
        call.value
    ))
}
