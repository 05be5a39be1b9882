//! Guesses which fields outside a reply's parts report failures, at any depth. `classify.rs` runs
//! this after adding the errors that the policy names.
//!
//! The *holder* is the message that holds the list of parts. The *envelope* is everything else in
//! the reply: the other fields of each *level*, from the reply down to the holder.

use ferry_wire::{ErrorRule, Fails, Fill, Path, StatusRule, Summary};
use prost_reflect::FieldDescriptor;

use super::{
    lists::list_in,
    status_type::partial_codes,
    statuses, summary,
    table::{Role, Rows},
};
use crate::{
    method::descriptors::{Place, single},
    sections::RoleSource,
    vocabulary::loader::{self, is_failure_name},
};

/// Bounds the search below one field, since types that refer to each other have very many paths.
const MAX_FIELDS: usize = 1024;

/// The envelope of a reply, and which of its fields callers get.
pub(super) struct Envelope<'a> {
    pub(super) reply: &'a Place,
    pub(super) holder: &'a Place,
    pub(super) is_read: bool,
    /// Whether callers get every field of the reply, apart from the `removed` ones.
    pub(super) is_copied: bool,
    pub(super) removed: &'a [u32],
    /// Whether the policy allows lists among the copied fields.
    pub(super) copies_lists: bool,
    /// The rules by which a part may show that its entry was declined.
    pub(super) refusals: &'a [StatusRule],
    /// The holder's fields under `reply.fill`.
    pub(super) filled: &'a [Fill],
}

impl Envelope<'_> {
    /// Returns the messages from the reply down to the holder.
    pub(super) fn levels(&self) -> Vec<Place> {
        let mut levels = vec![self.reply.clone()];
        for step in &self.holder.steps {
            levels.push(levels[levels.len() - 1].child(step));
        }
        levels
    }

    /// Returns the path to each level, with the numbers of that level's fields.
    pub(super) fn known_fields(&self) -> Vec<(Path, Vec<u32>)> {
        let of_level = |level: &Place| {
            let fields = level.message().into_iter().flat_map(|own| own.fields());
            (level.path(), fields.map(|field| field.number()).collect())
        };
        self.levels().iter().map(of_level).collect()
    }

    /// Returns the fields of all levels, lists first. Omits the holder's field `parts`, and the
    /// fields that lead to the holder.
    pub(super) fn fields(&self, parts: Option<u32>) -> Vec<Place> {
        let mut all: Vec<_> = self.levels().iter().flat_map(fields_of).collect();
        all.retain(|place| {
            let is_parts = matches!(self.below_holder(place), [own] if Some(own.number()) == parts);
            !is_parts && !self.holder.steps.starts_with(&place.steps)
        });
        all.sort_by_key(|place| !is_list(place));
        all
    }

    /// Returns the steps from the holder to `place`, or an empty slice if `place` is not inside the
    /// holder.
    fn below_holder<'p>(&self, place: &'p Place) -> &'p [FieldDescriptor] {
        place
            .steps
            .strip_prefix(&self.holder.steps[..])
            .unwrap_or_default()
    }

    /// Returns whether callers get the value at `place`.
    pub(super) fn gives(&self, place: &Place) -> bool {
        self.in_own_reply(place).is_some()
    }

    /// Returns the path at which a caller's reply has the value at `place`, or `None` if callers do
    /// not get it.
    fn in_own_reply(&self, place: &Place) -> Option<Path> {
        let mut path = place.path();
        if self.removed.contains(&path.steps.first()?.number) {
            return None;
        }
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

    /// Returns whether the error at `place` may be copied to every caller: they get the field, and
    /// it has no list that the policy forbids copying.
    fn copies(&self, place: &Place) -> bool {
        let has_list = place
            .message()
            .is_some_and(|own| list_in(own, &[]).is_some());
        self.gives(place) && (self.copies_lists || !has_list)
    }

    /// Adds rows for the values that look like statuses in `field`, which is one of the
    /// [`fields`](Self::fields).
    pub(super) fn guess(&self, field: &Place, rows: &mut Rows) {
        let mut statuses: Vec<Place> = Vec::new();
        for place in with_descendants(field) {
            if rows.is_explained(&place) && !rows.has_at(&place, Role::is_outer_status) {
                continue;
            }
            // A status is about the call only if its name or the enclosing fields say so. Otherwise
            // it may be the state of some resource.
            let around = &place.steps[field.steps.len() - 1..place.steps.len() - 1];
            let is_of_call = loader::is_error_of_call(place.name())
                || around
                    .iter()
                    .all(|step| loader::describes_call(step.name()));
            let is_within = |status: &Place| place.steps.starts_with(&status.steps);
            if statuses.iter().any(is_within) {
                // Inside a status, look only for a flag or count of failures, which may be set
                // beside a success code.
                let is_sum = is_failure_name(place.name()) && summary::is_flag_or_count(&place);
                if is_of_call
                    && is_sum
                    && let Some(error) = statuses::guess_error(&place)
                {
                    self.add_summary(&place, summary::of(&place, error), rows);
                }
                continue;
            }
            let is_status = if rows.has_at(&place, Role::is_outer_status) {
                true
            } else if rows.has_at(&place, |role| matches!(role, Role::Required(_))) {
                false
            } else if is_list(&place) {
                self.guess_list(&place, is_of_call, rows)
            } else {
                self.guess_error(&place, is_of_call, rows)
            };
            if is_status {
                statuses.push(place);
            }
        }
    }

    /// Returns whether `place` looks like a list of statuses. If so, it may get a row as a status
    /// list or as a suspect.
    fn guess_list(&self, place: &Place, is_of_call: bool, rows: &mut Rows) -> bool {
        let Some(mut list) = statuses::guess_list(place, self.holder) else {
            return false;
        };
        // A list that is not beside the parts must also be named like a list of statuses or
        // failures. A status in each element is not enough: Jina's `routes` have one.
        let is_named = is_failure_name(place.name()) || loader::lists_statuses(place.name());
        if list.holder.is_none() || is_of_call && is_named {
            if list.holder.is_some() && !self.gives(place) {
                let Some(status) = statuses::cautious_list(&list, place, self.holder) else {
                    rows.add(place.clone(), Role::Suspect, RoleSource::Name);
                    return true;
                };
                list.status = status;
            }
            rows.add(
                place.clone(),
                Role::StatusList(list),
                statuses::guessed(place),
            );
        } else if is_named || !self.gives(place) {
            rows.add(place.clone(), Role::Suspect, RoleSource::Name);
        }
        true
    }

    /// Returns whether `place` looks like an error. If so, it may get a row as an error of the
    /// whole batch, a summary or a suspect.
    fn guess_error(&self, place: &Place, is_of_call: bool, rows: &mut Rows) -> bool {
        let Some(mut error) = statuses::guess_error(place) else {
            return false;
        };
        let has_statuses = rows.has_part_statuses()
            || rows.has(|role| matches!(role, Role::StatusList(list) if list.holder.is_none()));
        if is_of_call && summary::may_be_summary(place) && self.guess_summary(place, &error, rows) {
            return true;
        }
        let is_given = self.gives(place);
        let partial = place.kind.as_enum().map(partial_codes).unwrap_or_default();
        if is_of_call && let Some(error) = summary::of_partial_codes(place, &error) {
            self.add_summary(place, summary::of(place, error), rows);
        }
        if has_statuses && summary::is_flag_or_count(place) {
            return true;
        }
        if has_statuses || !is_of_call {
            if !is_given {
                rows.add(place.clone(), Role::Suspect, RoleSource::Name);
            }
            return true;
        }
        // Callers that get the field can read it themselves. ferry then needs it only if it may
        // explain an absent holder, or if it is nested in a message, such as a `header` field,
        // whose copy would give one read's error to all callers.
        let is_needed = !self.holder.steps.is_empty() || self.is_read && place.steps.len() > 1;
        if !is_given || is_needed {
            let is_copied = self.copies(place);
            if !is_given && place.steps.len() > 1 && error.status.fails == Fails::ByCode {
                let Some(status) = statuses::in_field(place).cautious_guess() else {
                    rows.add(place.clone(), Role::Suspect, RoleSource::Name);
                    return true;
                };
                error.status = status;
            }
            error.status.ok.extend(partial);
            let role = Role::BatchError(ErrorRule { is_copied, ..error });
            rows.add(place.clone(), role, statuses::guessed(place));
        }
        true
    }

    /// Adds the `error` at `place` as a summary, and returns whether it did. A success flag is not
    /// always added, since a server may never set it.
    fn guess_summary(&self, place: &Place, error: &ErrorRule, rows: &mut Rows) -> bool {
        let mut summary = summary::of(place, error.clone());
        let is_given = self.gives(place);
        if summary::is_success_flag(place, error) {
            let is_unclear = !is_given && place.steps.len() > 1;
            if is_unclear || is_given && !rows.has_entry_statuses() && !rows.has_shown_errors() {
                return false;
            }
            summary.fails_calls = !is_given;
        }
        let is_only_sign = !is_given && !rows.has_entry_statuses();
        let summary = self.completed(place, summary, rows);
        rows.add(
            place.clone(),
            Role::Summary {
                summary,
                is_only_sign,
            },
            RoleSource::Name,
        );
        true
    }

    /// Adds a `summary` that is a field inside a status, or is some of a status's codes.
    fn add_summary(&self, place: &Place, summary: Summary, rows: &mut Rows) {
        let summary = self.completed(place, summary, rows);
        rows.add(
            place.clone(),
            Role::Summary {
                summary,
                is_only_sign: false,
            },
            RoleSource::Name,
        );
    }

    /// Completes the `summary` at `place` with whether it may fail calls, and how callers get it.
    fn completed(&self, place: &Place, mut summary: Summary, rows: &Rows) -> Summary {
        // A guessed summary fails no call if each entry has its own status, or if the caller of a
        // write gets the field and can judge it.
        let is_judged = self.gives(place) && !self.is_read && self.holder.steps.is_empty();
        summary.fails_calls &= !rows.has_entry_statuses() && !is_judged;
        // A count inside a nested message of statistics may count results, such as declined
        // payments.
        let is_nested = !self
            .holder
            .steps
            .starts_with(&place.steps[..place.steps.len() - 1]);
        if summary.is_count && is_nested {
            summary.refusals = self.refusals.to_vec();
        }
        summary.error.is_copied = self.copies(place);
        summary.in_own_reply = self.in_own_reply(place);
        summary
    }
}

pub(super) fn is_list(place: &Place) -> bool {
    place
        .steps
        .last()
        .is_some_and(|field| field.is_list() || field.is_map())
}

pub(super) fn fields_of(place: &Place) -> Vec<Place> {
    let fields = place.message().into_iter().flat_map(|own| own.fields());
    fields.map(|field| place.child(&field)).collect()
}

/// Returns `field` and the fields within it, breadth first. Does not descend into lists or
/// recursive types, and stops at about `MAX_FIELDS`.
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
