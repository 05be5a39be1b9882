//! Finds the failures that a reply may report outside its parts, at any depth.

use ferry_layers::wire::{
    Fill,
    rules::{ErrorRule, Fails, Path, Rules, StatusRule, Summary},
};
use prost_reflect::FieldDescriptor;

use super::{list_in, status_type::partial_codes, statuses, summary};
use crate::{
    method::descriptors::{Place, single},
    vocabulary::loader::{self, is_failure_name},
};

/// Bounds the search below one field: types that refer to each other have very many paths.
const MAX_FIELDS: usize = 1024;

/// The message of a reply that holds its parts, and what callers get of the rest.
pub(super) struct Envelope<'a> {
    pub(super) reply: &'a Place,
    pub(super) holder: &'a Place,
    /// Callers get every field of the reply.
    pub(super) is_copied: bool,
    /// The policy allows lists among those fields.
    pub(super) copies_lists: bool,
    /// Where a part may show that its entry was turned down.
    pub(super) refusals: &'a [StatusRule],
    /// The holder's fields under `reply.fill`.
    pub(super) filled: &'a [Fill],
}

impl Envelope<'_> {
    /// The messages from the reply down to the holder.
    pub(super) fn levels(&self) -> Vec<Place> {
        let mut levels = vec![self.reply.clone()];
        for step in &self.holder.steps {
            levels.push(levels[levels.len() - 1].child(step));
        }
        levels
    }

    /// The path to each of those levels, and the numbers of its fields.
    pub(super) fn known_fields(&self) -> Vec<(Path, Vec<u32>)> {
        let of_level = |level: &Place| {
            let fields = level.message().into_iter().flat_map(|own| own.fields());
            (level.path(), fields.map(|field| field.number()).collect())
        };
        self.levels().iter().map(of_level).collect()
    }

    /// The fields of all levels, except for the `parts` and the way to them. Lists come first.
    pub(super) fn fields(&self, parts: Option<u32>) -> Vec<Place> {
        let mut all: Vec<_> = self.levels().iter().flat_map(fields_of).collect();
        all.retain(|place| {
            let is_parts = matches!(self.below_holder(place), [own] if Some(own.number()) == parts);
            !is_parts && !self.holder.steps.starts_with(&place.steps)
        });
        all.sort_by_key(|place| !is_list(place));
        all
    }

    /// The steps from the holder to `place`; none if it lies elsewhere.
    fn below_holder<'p>(&self, place: &'p Place) -> &'p [FieldDescriptor] {
        place
            .steps
            .strip_prefix(&self.holder.steps[..])
            .unwrap_or_default()
    }

    /// Whether callers get the value at `place`.
    pub(super) fn gives(&self, place: &Place) -> bool {
        self.in_own_reply(place).is_some()
    }

    /// Where a caller's reply has the value at `place`, if it does.
    fn in_own_reply(&self, place: &Place) -> Option<Path> {
        let mut path = place.path();
        if !self.is_copied {
            let outer = self.below_holder(place).first()?;
            let fill = self
                .filled
                .iter()
                .find(|fill| fill.from == outer.number())?;
            path.steps.drain(..self.holder.steps.len());
            path.steps[0].number = fill.to;
            path.steps[0].rivals.clear();
        }
        Some(path)
    }

    /// Whether callers may get the error at `place` as it is.
    fn copies(&self, place: &Place) -> bool {
        let has_list = place
            .message()
            .is_some_and(|own| list_in(own, &[]).is_some());
        self.gives(place) && (self.copies_lists || !has_list)
    }

    /// Adds rules or warnings for the statuses in one of the [`fields`](Self::fields). The field
    /// itself needs none if it `is_required`.
    pub(super) fn guess(&self, field: &Place, is_required: bool, rules: &mut Rules) {
        let mut statuses: Vec<Place> = Vec::new();
        for place in with_descendants(field) {
            // A status in any other message may be the state of some resource.
            let around = &place.steps[field.steps.len() - 1..place.steps.len() - 1];
            let is_of_call = loader::is_error_of_call(place.name())
                || around
                    .iter()
                    .all(|step| loader::describes_call(step.name()));
            let is_within = |status: &Place| place.steps.starts_with(&status.steps);
            if statuses.iter().any(is_within) {
                // A status with a success code may still count failures.
                let is_sum = is_failure_name(place.name()) && summary::is_flag_or_count(&place);
                if is_of_call
                    && is_sum
                    && let Some(error) = statuses::guess_error(&place)
                {
                    self.add_summary(&place, summary::of(&place, error), rules);
                }
                continue;
            }
            let is_status = if has_rule(&place, rules) {
                true
            } else if is_required && place == *field {
                false
            } else if is_list(&place) {
                self.guess_list(&place, is_of_call, rules)
            } else {
                self.guess_error(&place, is_of_call, rules)
            };
            if is_status {
                statuses.push(place);
            }
        }
    }

    /// Returns whether `place` looks like a list of statuses.
    fn guess_list(&self, place: &Place, is_of_call: bool, rules: &mut Rules) -> bool {
        let Some(mut list) = statuses::guess_list(place, self.holder) else {
            return false;
        };
        // Away from the parts, a status in each element is not enough: Jina's `routes` have one.
        let is_named = is_failure_name(place.name()) || loader::lists_statuses(place.name());
        if list.holder.is_none() || is_of_call && is_named {
            if list.holder.is_some() && !self.gives(place) {
                let Some(status) = statuses::cautious_list(&list, place, self.holder) else {
                    statuses::note_unread(list.name, rules);
                    return true;
                };
                list.status = status;
            }
            statuses::note(true, &list.name, rules);
            rules.status_lists.push(list);
        } else if is_named || !self.gives(place) {
            statuses::note_unread(list.name, rules);
        }
        true
    }

    /// Returns whether `place` looks like an error of the whole batch.
    fn guess_error(&self, place: &Place, is_of_call: bool, rules: &mut Rules) -> bool {
        let Some(mut error) = statuses::guess_error(place) else {
            return false;
        };
        let has_statuses = !rules.statuses.is_empty()
            || rules.status_lists.iter().any(|list| list.holder.is_none());
        if is_of_call && summary::is_one(place) && self.guess_summary(place, &error, rules) {
            return true;
        }
        let is_given = self.gives(place);
        let partial = place.kind.as_enum().map(partial_codes).unwrap_or_default();
        if is_of_call && let Some(error) = summary::of_partial_codes(place, &error) {
            self.add_summary(place, summary::of(place, error), rules);
        }
        if has_statuses && summary::is_flag_or_count(place) {
            return true;
        }
        if has_statuses || !is_of_call {
            if !is_given {
                statuses::note_unread(error.name, rules);
            }
            return true;
        }
        // Callers read such a field themselves. ferry needs it only where it explains an absent
        // holder, or where a header would carry one read's error to the others.
        let is_needed = !self.holder.steps.is_empty() || rules.read && place.steps.len() > 1;
        if !is_given || is_needed {
            let is_copied = self.copies(place);
            if !is_given && place.steps.len() > 1 && error.status.fails == Fails::ByCode {
                let Some(status) = statuses::in_field(place).cautious_guess() else {
                    statuses::note_unread(error.name, rules);
                    return true;
                };
                error.status = status;
            }
            error.status.ok.extend(partial);
            statuses::note(true, &error.name, rules);
            rules.errors.push(ErrorRule { is_copied, ..error });
        }
        true
    }

    /// Reads the `error` at `place` as a summary, and returns whether it does.
    fn guess_summary(&self, place: &Place, error: &ErrorRule, rules: &mut Rules) -> bool {
        let mut summary = summary::of(place, error.clone());
        let is_given = self.gives(place);
        if summary::is_success_flag(place, error) {
            let is_unclear = !is_given && place.steps.len() > 1;
            if is_unclear || is_given && !rules.has_entry_errors() {
                return false;
            }
            summary.fails_calls = !is_given;
        }
        let has_statuses = !rules.statuses.is_empty() || !rules.status_lists.is_empty();
        statuses::note(!is_given && !has_statuses, &error.name, rules);
        self.add_summary(place, summary, rules);
        true
    }

    fn add_summary(&self, place: &Place, mut summary: Summary, rules: &mut Rules) {
        // A status for each entry outweighs a guess, and a writer that gets the field can judge it.
        let has_statuses = !rules.statuses.is_empty() || !rules.status_lists.is_empty();
        let is_judged = self.gives(place) && !rules.read && self.holder.steps.is_empty();
        summary.fails_calls &= !has_statuses && !is_judged;
        // A count inside a message of statistics may count results, such as declined payments.
        let is_nested = !self
            .holder
            .steps
            .starts_with(&place.steps[..place.steps.len() - 1]);
        if summary.is_count && is_nested {
            summary.refusals = self.refusals.to_vec();
        }
        summary.error.is_copied = self.copies(place);
        summary.in_own_reply = self.in_own_reply(place);
        rules.summaries.push(summary);
    }
}

/// Whether `rules` read `place` as an error, a summary or a list of statuses.
pub(super) fn has_rule(place: &Place, rules: &Rules) -> bool {
    let name = place.path().name;
    rules.errors.iter().any(|error| error.name == name)
        || rules
            .summaries
            .iter()
            .any(|summary| summary.error.name == name)
        || rules.status_lists.iter().any(|list| list.name == name)
}

pub(super) fn is_list(place: &Place) -> bool {
    place
        .steps
        .last()
        .is_some_and(|field| field.is_list() || field.is_map())
}

fn fields_of(place: &Place) -> Vec<Place> {
    let fields = place.message().into_iter().flat_map(|own| own.fields());
    fields.map(|field| place.child(&field)).collect()
}

/// `field` and the fields within it, level by level. Lists and recursive types are not entered.
pub(super) fn with_descendants(field: &Place) -> Vec<Place> {
    let mut all = vec![field.clone()];
    let mut next = 0;
    while next < all.len() && all.len() < MAX_FIELDS {
        let place = &all[next];
        let ends = |step: &FieldDescriptor| {
            !single(step) || place.message() == Some(step.parent_message())
        };
        if !place.steps.iter().any(ends) {
            let inner = fields_of(place);
            all.extend(inner);
        }
        next += 1;
    }
    all
}

/// The messages of a stream are read as one, in which a later member of a oneof must not hide
/// earlier parts or errors.
pub(super) fn ignore_oneofs(rules: &mut Rules) {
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
