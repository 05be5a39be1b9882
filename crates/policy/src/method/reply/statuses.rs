//! Finds the fields in which a reply reports failures, and adds their rows to the reply's table. It
//! resolves `reply.status_field` and `reply.errors`, and guesses rules for other fields that look
//! like statuses. `status_type` builds the rule for each status.

use ferry_wire::{ErrorRule, Fails, Matching, Missing, StatusList, StatusRule, ValueType};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::{
    envelope::{Envelope, is_list, with_descendants},
    matching::{Sides, index_of, key_pair},
    parts::Parts,
    status_type::{Candidate, is_rpc_status, is_zero_done, is_zero_unset, numbers_of},
    table::{Role, Rows},
};
use crate::{
    method::descriptors::{Place, fields, single},
    sections::{MatchFile, MethodFile, RoleSource, StatusFile},
    vocabulary::loader,
    yaml::{At, Found},
};

const NO_STATUS: &str = "has no code or text by which a failure shows; describe it under status";

/// Whether the policy makes clear if the reply has a part for every entry, or only for failed ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Listing {
    Clear,
    /// ferry treats every part as a failure, although a part with code 0 could be a success.
    AssumedFailures,
    /// ferry judges each part by its code, although the list could hold only failures.
    AssumedResults,
}

/// Returns the [`RoleSource`] of the status at `place`, which the policy does not name.
pub(super) fn guessed(place: &Place) -> RoleSource {
    if is_rpc_status(place) {
        RoleSource::StandardType
    } else {
        RoleSource::Name
    }
}

/// Returns the [`RoleSource`] of the status at `place`, which the policy names and describes in
/// `file`.
fn written_source(place: &Place, file: &StatusFile) -> RoleSource {
    if file.ok.is_some() || is_rpc_status(place) {
        RoleSource::Policy
    } else {
        RoleSource::PolicyAndName
    }
}

/// Adds the rows for `reply.status_field`, which names either a status in each part or a separate
/// list of statuses.
pub(super) fn written(
    file: &MethodFile,
    (reply, parts): (Option<&MessageDescriptor>, &Parts),
    sides: &Sides<'_>,
    rows: &mut Rows,
    found: &mut Found,
) -> Option<Listing> {
    let (at, status) = (
        format!("{}.reply.status_field", file.path),
        &file.form.reply.status_type,
    );
    let Some(name) = &file.form.reply.status else {
        let what = "needs status_field, which names the status";
        return match &status.place {
            Some(place) if file.form.reply.keeps_failures.is_none() => {
                found.add(place.at, format!("{}: {what}", place.value))
            }
            _ => Some(Listing::Clear),
        };
    };
    let first = name.value.split('.').next().unwrap_or_default();
    let in_part = parts
        .part
        .message()
        .and_then(|part| part.get_field_by_name(first));
    let list = reply.and_then(|reply| list_named(name, reply, parts));
    if let (None, Some(list)) = (in_part, list) {
        let listed = Listed::of(&list, &parts.holder)?;
        let matching = listed.matching(status, sides, found)?;
        let candidate = listed.candidate(&matching);
        let rule = candidate.rule(status, found);
        let rule = rule.or_else(|| name.fault(&at, NO_STATUS, found))?;
        if candidate.guesses_successes(status, &rule) {
            rows.guessed_successes.push(list.clone());
        }
        let source = written_source(&listed.status, status);
        rows.add(
            list.clone(),
            Role::StatusList(listed.with(matching, rule)),
            source,
        );
        return Some(Listing::Clear);
    }
    if let Some(key) = status.index.as_ref().or(status.key.as_ref()) {
        let what = "is for a list of statuses beside the parts; for the parts, use match";
        return key.fault(format_args!("{}.reply.status", file.path), what, found);
    }
    written_in_part(file, (name, &at), parts, rows, found)
}

/// Adds the rows for the status that `name` locates within a part. `at` is the setting's path, for
/// error messages.
fn written_in_part(
    file: &MethodFile,
    (name, at): (&At<String>, &str),
    parts: &Parts,
    rows: &mut Rows,
    found: &mut Found,
) -> Option<Listing> {
    let status = &file.form.reply.status_type;
    let place = parts.part.resolve(name, at, found)?;
    let mut listing = Listing::Clear;
    let is_part = place == parts.part;
    let is_text = place.kind == Kind::String;
    let candidate = Candidate {
        place: &place,
        name: match status.code.first() {
            _ if is_part => &parts.name.value,
            Some(code) if is_text && status.has_grpc_codes() => &code.value,
            _ => place.name(),
        },
        only_if_failed: is_part,
    };
    let rule = candidate.rule(status, found);
    let mut rule = rule.or_else(|| name.fault(at, NO_STATUS, found))?;
    // If `status_field` names a code rather than a text, the code alone decides.
    let mut reads_text = is_text;
    let mut needs_empty_text = false;
    if is_part
        && rule.fails == Fails::IfPresent
        && status.ok.is_none()
        && let Some(code) = status.code.first()
    {
        let code = place.resolve(code, at, found)?;
        let is_zero_mapped = rule.mapped.iter().any(|(own, _)| *own == 0);
        let may_be_reason = may_be_reason(&code, status);
        let may_fail_with_zero =
            is_zero_mapped || may_be_reason && !is_named_for_results(file, parts);
        if !lists_only_failures(file, &candidate, may_fail_with_zero) {
            rule.fails = Fails::ByCode;
            reads_text = true;
            // The enum has no value that is named like a success, or the rule would have been
            // `ByCode` already. So only 0 can mean success.
            if let Kind::Enum(codes) = &code.kind {
                rule.ok.retain(|code| *code == 0);
                // If 0 has a name such as OVER_QUOTA, only the list's name suggests that it means
                // success. A success must then have an empty text as well.
                needs_empty_text =
                    !is_zero_unset(codes) && lists_only_failures(file, &candidate, may_be_reason);
            }
        } else {
            // Every part is a failure, so each value of an enum is a reason that `codes` may map.
            if code.kind.as_enum().is_some() {
                rule.ok.clear();
            }
            if file.form.reply.missing.is_none() && !candidate.is_error() && !is_zero_mapped {
                listing = Listing::AssumedFailures;
            }
        }
    }
    let may_omit_successes =
        file.form.reply.missing.is_none() && accepts_missing_parts(file) && !is_by_position(file);
    if is_part && rule.fails != Fails::IfPresent && may_omit_successes {
        listing = Listing::AssumedResults;
    }
    if candidate.guesses_successes(status, &rule) {
        rows.guessed_successes.push(parts.locate(&place));
    }
    let is_beside_fields = rule.at.steps.len() == parts.part.steps.len();
    let mut details = parts.fields();
    if !is_part {
        let codes = if is_text { &rule.codes[..] } else { &[] };
        let steps = Vec::from_iter(
            rule.message
                .iter()
                .chain(codes)
                .filter_map(|path| path.steps.first()),
        );
        details.retain(|field| {
            is_beside_fields && steps.iter().any(|step| step.number == field.number())
        });
    }
    let may_lack_code = is_beside_fields && rule.fails == Fails::ByCode && status.ok.is_none();
    let source = written_source(&place, status);
    rows.add(parts.locate(&place), Role::Status(rule.clone()), source);
    if reads_text
        && may_lack_code
        && let Some((text, by_text)) = by_error_text(parts, &rule, needs_empty_text)
        && !rows.reports_no_failure(&parts.field(&text))
    {
        rows.add(
            parts.field(&text),
            Role::ErrorText(by_text),
            RoleSource::Name,
        );
    }
    for field in details {
        rows.add(parts.field(&field), Role::StatusDetail, source);
    }
    Some(listing)
}

/// Returns a part's text field, and a rule that fails the entry if that text is filled. The rule
/// catches a server that sets an error text but leaves the code at 0. The field must be named like
/// an error, unless `needs_empty_text` is set.
fn by_error_text(
    parts: &Parts,
    by_code: &StatusRule,
    needs_empty_text: bool,
) -> Option<(FieldDescriptor, StatusRule)> {
    let text = by_code.message.as_ref()?.steps.first()?;
    let field = parts.part.message()?.get_field(text.number)?;
    let place = parts.part.child(&field);
    let rule = if needs_empty_text {
        let mut rule = in_field(&place).rule(&StatusFile::default(), &mut Found::default())?;
        rule.otherwise = by_code.otherwise.or(rule.otherwise);
        rule
    } else {
        in_field(&place).guess_of_batch()?
    };
    (rule.fails == Fails::IfFilled).then_some((field, rule))
}

/// Returns whether the name of the list of `parts` suggests that every entry has a part.
fn is_named_for_results(file: &MethodFile, parts: &Parts) -> bool {
    let [list, method, entries] = [&parts.name, &file.selector, &file.batched_field]
        .map(|path| path.value.rsplit(['.', '/']).next().unwrap_or_default());
    loader::lists_results(list, &[method, entries])
}

/// Returns whether only failed entries have a `part`, so that every part is a failure whatever its
/// code. `may_fail_with_zero` says that code 0 may also mean failure. It matters only if the policy
/// has no `reply.missing`.
fn lists_only_failures(file: &MethodFile, part: &Candidate<'_>, may_fail_with_zero: bool) -> bool {
    let reply = &file.form.reply;
    let is_by_position = is_by_position(file);
    let holds_answer = reply.unwrap.is_some() || reply.wrap.is_some();
    let may_be_omitted = match &reply.missing {
        Some(missing) => missing.value == Missing::Empty,
        None => accepts_missing_parts(file) && may_fail_with_zero,
    };
    if may_be_omitted {
        part.is_error() || !(holds_answer || is_by_position)
    } else {
        part.is_error() && !is_by_position
    }
}

/// Returns whether some callers get OK if the reply has no part for them, without `reply.missing`.
/// That holds for legacy clients whose calls are lifted.
fn accepts_missing_parts(file: &MethodFile) -> bool {
    file.lift.iter().any(|lift| lift.from.is_some()) && file.form.call.is_none()
}

fn is_by_position(file: &MethodFile) -> bool {
    let mut matching = file.form.reply.matching.iter();
    matching.any(|by| matches!(by.value, MatchFile::Position))
}

/// Returns whether the value 0 of `code` may stand for a failure. It cannot in a flag, in a gRPC
/// code, or in an enum whose 0 is named like a completed write.
fn may_be_reason(code: &Place, status: &StatusFile) -> bool {
    match &code.kind {
        Kind::Bool => false,
        Kind::Enum(codes) => !is_zero_done(codes),
        _ => !status.has_grpc_codes(),
    }
}

/// Returns the list or map that `name` refers to, unless that is the list of parts. `name` is
/// looked up in the message that holds the parts, and then in the whole reply.
fn list_named(name: &At<String>, holder: &MessageDescriptor, parts: &Parts) -> Option<Place> {
    let outermost = parts.holder.steps.first();
    let reply = outermost.map_or(holder, FieldDescriptor::parent_message);
    let reply = Place::root(Kind::Message(reply.clone()));
    [&parts.holder, &reply].into_iter().find_map(|from| {
        let steps = fields::path(from.message()?, name, "", &mut Found::default())?;
        let place = steps.iter().fold(from.clone(), |to, step| to.child(step));
        let (list, around) = place.steps.split_last()?;
        let is_parts = around == parts.holder.steps && list.number() == parts.number;
        (is_list(&place) && !is_parts && around.iter().all(single)).then_some(place)
    })
}

/// Adds the rows for the fields under `reply.errors` that lie inside the `parts`. Each of them is a
/// further status of its entry.
pub(super) fn errors_in_part(
    file: &MethodFile,
    parts: &Parts,
    rows: &mut Rows,
    found: &mut Found,
) -> Option<()> {
    for (i, error) in file.form.reply.errors.iter().enumerate() {
        let at = format!("{}.reply.errors[{i}]", file.path);
        let Some(inner) = parts.within(&error.field.value) else {
            continue;
        };
        if let Some(bisect) = &error.bisect {
            let what = "is for an error of the whole batch, and this one fails only its entry; leave it out";
            return found.add(bisect.at, format!("{at}.bisect: {what}"));
        }
        let name = At {
            value: inner.to_owned(),
            at: error.field.at,
        };
        let key = format!("{at}.field");
        let Some(part) = parts.part.message() else {
            return error.field.fault(key, "a part has no fields", found);
        };
        let steps = fields::path(part, &name, &key, found)?;
        let place = steps
            .iter()
            .fold(parts.part.clone(), |to, step| to.child(step));
        if !steps
            .iter()
            .rev()
            .skip(usize::from(error.status.must_be_absent()))
            .all(single)
        {
            return error
                .field
                .fault(key, "must be a single value, or a list with ok: []", found);
        }
        let rule = if is_list(&place) && place.number_wire().is_some() {
            Some(if_present(&place))
        } else {
            in_field(&place).rule(&error.status, found)
        };
        let rule = rule.or_else(|| error.field.fault(&at, NO_STATUS, found))?;
        if in_field(&place).guesses_successes(&error.status, &rule) {
            rows.guessed_successes.push(parts.locate(&place));
        }
        rows.add(
            parts.locate(&place),
            Role::Status(rule),
            written_source(&place, &error.status),
        );
    }
    Some(())
}

/// Adds the rows for the fields under `reply.errors` that lie outside the `parts`. Each of them is
/// an error of the whole batch.
pub(super) fn errors(
    file: &MethodFile,
    envelope: &Envelope<'_>,
    parts: Option<&Parts>,
    rows: &mut Rows,
    found: &mut Found,
) -> Option<()> {
    for (i, error) in file.form.reply.errors.iter().enumerate() {
        let at = format!("{}.reply.errors[{i}]", file.path);
        if parts.is_some_and(|parts| parts.within(&error.field.value).is_some()) {
            continue;
        }
        let key = format!("{at}.field");
        let steps = fields::path(envelope.reply.message()?, &error.field, &key, found)?;
        let must_be_absent = error.status.must_be_absent() && envelope.is_read;
        if !steps
            .iter()
            .rev()
            .skip(usize::from(must_be_absent))
            .all(single)
        {
            let what = "must be a single value; a list belongs under status_field";
            return error.field.fault(key, what, found);
        }
        let place = steps
            .iter()
            .fold(envelope.reply.clone(), |to, step| to.child(step));
        let status = if must_be_absent {
            Some(if_present(&place))
        } else {
            in_field(&place).rule(&error.status, found)
        };
        let status = status.or_else(|| error.field.fault(&at, NO_STATUS, found))?;
        if in_field(&place).guesses_successes(&error.status, &status) {
            rows.guessed_successes.push(place.clone());
        }
        let bisect = match &error.bisect {
            Some(bisect) if !file.rejections.is_atomic && !envelope.is_read => {
                let what = "must have on_error.atomic: true, which confirms that the upstream \
                            applies nothing of such a batch";
                return found.add(bisect.at, format!("{at}.bisect: {what}"));
            }
            Some(codes) => {
                let at = format!("{at}.bisect");
                Some(numbers_of(
                    &codes.value,
                    (&place, &status.codes),
                    &error.status,
                    &at,
                    found,
                )?)
            }
            None => None,
        };
        let rule = ErrorRule {
            name: error.field.value.clone(),
            numbers: fields::numbers(&steps),
            is_copied: envelope.gives(&place),
            is_shared: false,
            status,
            bisect,
        };
        let source = written_source(&place, &error.status);
        rows.add(place, Role::BatchError(rule), source);
    }
    Some(())
}

/// Returns a rule under which any value at `place` is an error.
fn if_present(place: &Place) -> StatusRule {
    let mut at = place.path();
    if place.steps.last().is_some_and(FieldDescriptor::is_packed) {
        at.value = ValueType::Bytes;
    }
    StatusRule {
        at,
        fails: Fails::IfPresent,
        ..StatusRule::default()
    }
}

/// Returns whether a part's `field` looks like a status, and the policy does not explain it.
pub(super) fn looks_like_status(parts: &Parts, field: &FieldDescriptor, rows: &Rows) -> bool {
    !rows.is_explained(&parts.field(field)) && guess_in_part(parts, field, &mut Rows::default())
}

/// Adds a [`Role::PassedError`] row for a part's `field` that callers receive, if it looks like an
/// error. A scalar must be named like an error, since one such as `status` may just hold a record's
/// state.
pub(super) fn add_passed(parts: &Parts, field: &FieldDescriptor, rows: &mut Rows) {
    let place = parts.part.child(field);
    let candidate = in_field(&place);
    let is_error = place.message().is_some() || single(field) && candidate.is_error();
    if is_error
        && !field.is_group()
        && !rows.is_explained(&parts.field(field))
        && let Some(rule) = candidate.guess()
    {
        rows.add(parts.field(field), Role::PassedError(rule), guessed(&place));
    }
}

/// Adds a [`Role::Status`] row for a part's `field` if it looks like a status, and the policy does
/// not explain it. Returns whether it added the row.
pub(super) fn guess_in_part(parts: &Parts, field: &FieldDescriptor, rows: &mut Rows) -> bool {
    // A list of errors is read like one error: on the wire, its elements look like the pieces of a
    // single message.
    let place = parts.part.child(field);
    let is_readable = !field.is_group() && (single(field) || place.message().is_some());
    if !is_readable || rows.is_explained(&parts.field(field)) {
        return false;
    }
    let Some(rule) = in_field(&place).guess() else {
        return false;
    };
    rows.add(parts.field(field), Role::Status(rule), guessed(&place));
    true
}

/// Adds a [`Role::Suspect`] row for the first unexplained value within `outer` that looks like a
/// status. `outer` is a part's field that no caller receives.
pub(super) fn suspect_within(outer: &Place, rows: &mut Rows) {
    let Some(field) = outer.steps.last() else {
        return;
    };
    let in_part = Place::root(Kind::Message(field.parent_message().clone())).child(field);
    let suspects = with_descendants(&in_part)
        .into_iter()
        .filter(|inner| guess_error(inner).is_some());
    let mut suspects = suspects.map(|inner| {
        inner.steps[1..]
            .iter()
            .fold(outer.clone(), |to, step| to.child(step))
    });
    if let Some(place) = suspects.find(|place| !rows.is_explained(place)) {
        rows.add(place, Role::Suspect, RoleSource::Name);
    }
}

/// Returns the rule that reads `place` as an error of the whole batch, if it is a singular value
/// that looks like a status.
pub(super) fn guess_error(place: &Place) -> Option<ErrorRule> {
    if !place.steps.iter().all(single) {
        return None;
    }
    Some(ErrorRule {
        status: in_field(place).guess_of_batch()?,
        name: place.path().name,
        numbers: fields::numbers(&place.steps),
        ..ErrorRule::default()
    })
}

/// Returns the rule for the list at `place`, if its elements look like statuses.
pub(super) fn guess_list(place: &Place, parts_holder: &Place) -> Option<StatusList> {
    let listed = Listed::of(place, parts_holder).filter(|listed| !listed.list.is_group())?;
    let index = listed.index();
    let matching = index.map_or_else(Matching::default, |index| Matching::Index(index.path()));
    let rule = listed.candidate(&matching).guess()?;
    Some(listed.with(matching, rule))
}

/// Returns a rule for the elements of the guessed `list` at `place`, under which only the values
/// that clearly mean failure fail a call.
pub(super) fn cautious_list(
    list: &StatusList,
    place: &Place,
    parts_holder: &Place,
) -> Option<StatusRule> {
    Listed::of(place, parts_holder)?
        .candidate(&list.matching)
        .cautious_guess()
}

/// Returns the field at `place` as a possible status, under the field's own name.
pub(super) fn in_field(place: &Place) -> Candidate<'_> {
    Candidate {
        place,
        name: place.name(),
        only_if_failed: false,
    }
}

/// A list or a map of the reply that holds statuses.
struct Listed<'a> {
    list: &'a FieldDescriptor,
    place: &'a Place,
    /// The message that holds the list. `None` if that message also holds the parts.
    holder: Option<Place>,
    element: Place,
    /// The status within an element: a message field named `status` or `error`, a map's value, or
    /// else the element itself.
    status: Place,
}

impl<'a> Listed<'a> {
    fn of(place: &'a Place, parts_holder: &Place) -> Option<Self> {
        let (list, around) = place.steps.split_last()?;
        let element = Place::root(list.kind());
        let mut held = element.children().into_iter().filter(|field| {
            let is_status = field.message().is_some() && matches!(field.name(), "status" | "error");
            is_status || list.is_map() && field.name() == "value"
        });
        Some(Self {
            list,
            place,
            holder: (around != parts_holder.steps).then(|| Place {
                steps: around.to_vec(),
                kind: Kind::Message(list.parent_message().clone()),
            }),
            status: held.next().unwrap_or_else(|| element.clone()),
            element,
        })
    }

    /// Guesses which field of an element holds the position of its entry. In a map, that is the key
    /// if it is an integer, and otherwise an integer value.
    fn index(&self) -> Option<Place> {
        // In a list such as `failed_indexes`, the element itself is the position.
        if self.element.is_integer() && self.list.name().contains("ind") {
            return Some(self.element.clone());
        }
        self.element.children().into_iter().find(|field| {
            field.is_integer() && (self.list.is_map() || loader::is_index(field.name()))
        })
    }

    fn matching(
        &self,
        file: &StatusFile,
        sides: &Sides<'_>,
        found: &mut Found,
    ) -> Option<Matching> {
        let at = file.place.as_ref().map_or("", |place| &place.value);
        let resolve = |name: &At<String>, found: &mut Found| self.element.resolve(name, at, found);
        match (&file.index, &file.key) {
            (Some(_), Some(key)) => key.fault(at, "keep one of index and key", found),
            (Some(name), None) => Some(Matching::Index(index_of(
                &resolve(name, found)?,
                name,
                at,
                found,
            )?)),
            (None, Some(name)) => {
                let Some(entry) = sides.entry_key(&mut Found::default()) else {
                    return name.fault(at, "needs reply.match with one key, or an id", found);
                };
                let pair = key_pair((&entry, name), (&resolve(name, found)?, name), at, found)?;
                Some(Matching::Key(vec![pair]))
            }
            (None, None) => Some(
                self.index()
                    .map_or_else(Matching::default, |index| Matching::Index(index.path())),
            ),
        }
    }

    fn candidate(&self, matching: &Matching) -> Candidate<'_> {
        let is_located = !matches!(matching, Matching::Position(_));
        Candidate {
            place: &self.status,
            name: self.list.name(),
            only_if_failed: is_located && !self.list.name().contains("status"),
        }
    }

    fn with(&self, matching: Matching, status: StatusRule) -> StatusList {
        StatusList {
            number: self.list.number(),
            name: self.place.path().name,
            holder: self.holder.as_ref().map(Place::path),
            wire: self.element.path().value.wire(),
            matching,
            status,
        }
    }
}
