//! The table that records the role of each field in a batch's reply, and how ferry knows that role.
//! `classify` builds it. The plan's rules, the warnings and the output of `ferry check -v` are
//! derived from it.
//!
//! Each field of the reply and of a part has one row that says whether callers get it. A field, or
//! a value nested in it, has one more row for each way in which ferry reads it.

use ferry_wire as rules;
use ferry_wire::{
    Count, ErrorRule, Fill, LegacyReply, Missing, Path, ReplyCheck, StatusList, StatusRule,
    Summary, Tally,
};

use prost_reflect::FieldDescriptor;

use super::{
    envelope::{fields_of, is_list},
    matching::Pairing,
    parts::Parts,
    statuses::Listing,
};
use crate::{method::descriptors::Place, sections::RoleSource};

/// Everything that the loader knows about a batch's reply. Code that derives something from the
/// table does not interpret names again.
pub(super) struct Table {
    pub(super) layout: Layout,
    pub(super) rows: Rows,
}

impl Table {
    pub(super) fn is_in_part(&self, place: &Place) -> bool {
        self.layout
            .split
            .iter()
            .any(|split| place.is_within(&split.parts.list))
    }

    /// Returns whether callers get the field at `place`.
    pub(super) fn is_passed_on(&self, place: &Place) -> bool {
        !self
            .rows
            .iter()
            .any(|row| matches!(row.role, Role::Dropped) && place.is_within(&row.place))
    }

    /// Returns the name of the field at `place` for use in messages, such as `results[].error`.
    pub(super) fn label(&self, place: &Place) -> String {
        match &self.layout.split {
            Some(Split { parts, .. }) if self.is_in_part(place) => {
                let inner = place
                    .steps
                    .iter()
                    .skip(parts.locate(&parts.part).steps.len());
                let names = Vec::from_iter(inner.map(FieldDescriptor::name));
                format!("{}[].{}", parts.name.value, names.join("."))
            }
            _ => place.path().name,
        }
    }

    /// Returns the rows of the fields whose value for the whole batch is copied to every caller.
    pub(super) fn shared(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| {
            let is_divided =
                is_list(&row.place) && self.rows.has_at(&row.place, Role::is_outer_status);
            matches!(row.role, Role::PassedOn)
                && self.layout.is_copied
                && !self.is_in_part(&row.place)
                && !is_divided
        })
    }

    /// Returns the rows of the fields that neither a caller nor ferry reads.
    pub(super) fn unread(&self) -> impl Iterator<Item = &Row> {
        let is_checked = |role: &Role| {
            role.is_outer_status() || matches!(role, Role::Required(_) | Role::Count(_))
        };
        self.rows.iter().filter(move |row| {
            matches!(row.role, Role::Dropped)
                && !self.rows.has_at(&row.place, is_checked)
                && !self.rows.reads_in_part(&row.place)
                && !self.rows.reports_no_failure(&row.place)
        })
    }
}

/// How a reply is divided among its callers.
pub(super) struct Layout {
    pub(super) reply: Place,
    /// The full name of the reply's type.
    pub(super) name: String,
    /// Whether callers get a copy of the fields outside the parts.
    pub(super) is_copied: bool,
    /// Whether callers decode that copy as another message type.
    pub(super) is_retyped: bool,
    pub(super) split: Option<Split>,
    pub(super) columns: Option<rules::Table>,
    /// The fields of the caller's reply that a batch does not supply.
    pub(super) lacks: Vec<String>,
    pub(super) missing: Option<Missing>,
    /// The path and the field numbers of each message, from the reply down to the holder of the
    /// parts.
    pub(super) levels: Vec<(Path, Vec<u32>)>,
    /// The numbers of the top-level fields that are removed from the copy. `reply.drop` may list
    /// some that the descriptors lack.
    pub(super) removed: Vec<u32>,
    /// A warning for each path under `reply.no_failure` or `reply.counts` that the descriptors
    /// lack.
    pub(super) unknown_fields: Vec<String>,
}

/// How a reply is split into parts.
pub(super) struct Split {
    pub(super) parts: Parts,
    pub(super) pairing: Pairing,
    /// Whether a missing part is an error by default. Each part has a status, so a caller would
    /// mistake a missing part for a success.
    pub(super) needs_part: bool,
    pub(super) listing: Listing,
    pub(super) conversion: Conversion,
}

/// How a part is converted into the reply of the callers' own method, if batches go to another
/// method.
#[derive(Default)]
pub(super) struct Conversion {
    pub(super) unwrap: Option<(u32, String)>,
    pub(super) wrap: Option<(u32, String)>,
    pub(super) renumber: Option<Vec<(u32, u32)>>,
    pub(super) fill: Vec<Fill>,
    /// Pairs of field names that could be added to `reply.fill`, to supply fields that callers
    /// lack.
    pub(super) fillable: Vec<(String, String)>,
    pub(super) is_part_own_reply: bool,
    /// The field numbers that the descriptors define for the holder of the parts. The next two
    /// fields have those of a list element and of a renumbered part.
    pub(super) known_holder: Option<Vec<u32>>,
    pub(super) known_element: Option<Vec<u32>>,
    pub(super) known_part: Option<Vec<u32>>,
}

/// One role of one field.
pub(super) struct Row {
    /// The path from the reply to the field. For a field of a part, it passes through the list of
    /// parts.
    pub(super) place: Place,
    pub(super) role: Role,
    pub(super) source: RoleSource,
}

/// The meaning of a field, or the way in which ferry uses it.
pub(super) enum Role {
    /// The list of parts.
    Parts,
    /// A field with values for each row of the request. A caller gets the values of its own rows.
    Columns,
    /// Callers get the field.
    PassedOn,
    /// No caller gets the field.
    Dropped,
    /// Listed under `reply.no_failure`: nothing in the field reports a failure, unless another
    /// setting says so.
    NoFailure,
    /// The field by which parts are matched with entries.
    Key,
    /// The field that echoes the request's `call_id`. Each caller gets its own id back.
    CallId,
    /// The field in which legacy clients get their part.
    LegacyPart(LegacyReply),
    /// A field from which legacy clients seem to read their answer, and that no batch fills.
    OldAnswer {
        /// Whether `reply.legacy` could fill the field.
        is_mappable: bool,
        /// Whether there is more evidence for this role than the field's deprecation.
        is_evident: bool,
    },
    /// The status of one entry.
    Status(StatusRule),
    /// A code or a text that belongs to an entry's status.
    StatusDetail,
    /// The text of a status. If it is filled, the entry fails even if its code is 0.
    ErrorText(StatusRule),
    /// A value that shows that a legacy client's write was refused.
    Refusal(StatusRule),
    /// A list of statuses beside the parts.
    StatusList(StatusList),
    /// Another member of the oneof from which a part is unwrapped. A part in which it is set is an
    /// error.
    Alternative,
    /// An error that a caller reads in its own part. It fails no call, but is counted when a
    /// summary is checked.
    ShownError(StatusRule),
    /// A field of a part that looks like an error, and that ferry passes on unchanged. In a shared
    /// batch of reads, ferry first resends the call to confirm the error, unless its code has
    /// proved reliable.
    PassedError(StatusRule),
    /// An error of the whole batch.
    BatchError(ErrorRule),
    /// A flag, a count or a text that summarizes the failures of individual entries.
    Summary {
        summary: Summary,
        /// Whether callers have no other way to learn of a failure. ferry then warns, so that the
        /// service's owner confirms the guess.
        is_only_sign: bool,
    },
    /// OTLP's report of rejected items.
    PartialSuccess,
    /// Listed under `reply.require`: the field must have a certain value.
    Required(ReplyCheck),
    /// A count of entries, which must show that all of them succeeded.
    Count(Count),
    /// A count of entries, which must agree with the parts. It reports no failure of its own.
    Tally(Tally),
    /// A field that looks like a status, but is too ambiguous for ferry to fail calls by it.
    Suspect,
    /// A field whose name suggests that the reply is incomplete, such as the token of a next page.
    More(Path),
    /// A field of a read's reply that has no known purpose, and so might also mean that the reply
    /// is incomplete.
    Unexplained(Path),
}

impl Role {
    /// Returns the rule that reads an entry's failure from its part, if this role has one.
    pub(super) const fn entry_status(&self) -> Option<&StatusRule> {
        match self {
            Self::Status(rule) | Self::ErrorText(rule) | Self::Refusal(rule) => Some(rule),
            _ => None,
        }
    }

    /// Returns whether this is an error, a summary or a list of statuses outside the parts.
    pub(super) const fn is_outer_status(&self) -> bool {
        matches!(
            self,
            Self::BatchError(_) | Self::Summary { .. } | Self::StatusList(_)
        )
    }
}

/// The rows of a table, in the order in which their rules apply.
#[derive(Default)]
pub(super) struct Rows {
    all: Vec<Row>,
    /// Whether the policy has `reply.no_failure`. Without it, ferry guesses further statuses even
    /// in a field whose status the policy describes.
    pub(super) has_no_failure: bool,
    /// The statuses that the policy names, but for which ferry had to guess the enum values that
    /// mean success.
    pub(super) guessed_successes: Vec<Place>,
}

impl Rows {
    pub(super) fn add(&mut self, place: Place, role: Role, source: RoleSource) {
        self.all.push(Row {
            place,
            role,
            source,
        });
    }

    /// Adds the row that says whether callers get the field at `place`.
    pub(super) fn add_delivery(&mut self, place: Place, is_passed_on: bool, source: RoleSource) {
        let role = if is_passed_on {
            Role::PassedOn
        } else {
            Role::Dropped
        };
        self.add(place, role, source);
    }

    pub(super) fn iter(&self) -> std::slice::Iter<'_, Row> {
        self.all.iter()
    }

    pub(super) fn has(&self, is_it: impl Fn(&Role) -> bool) -> bool {
        self.iter().any(|row| is_it(&row.role))
    }

    /// Returns whether the field at `place` itself has a role that satisfies `is_it`.
    pub(super) fn has_at(&self, place: &Place, is_it: impl Fn(&Role) -> bool) -> bool {
        self.iter()
            .any(|row| row.place == *place && is_it(&row.role))
    }

    /// Returns whether the policy explains the field at `place`, so that ferry need not guess
    /// whether it is a status.
    pub(super) fn is_explained(&self, place: &Place) -> bool {
        self.has_no_failure
            && self.iter().any(|row| {
                let is_status = row.role.entry_status().is_some() || row.role.is_outer_status();
                let is_described = is_status && row.source == RoleSource::Policy;
                is_described && row.place.is_within(place)
            })
            || self.reports_no_failure(place)
    }

    /// Returns whether `reply.no_failure` or `reply.counts` lists the field at `place`, a message
    /// that encloses it, or all fields inside it.
    pub(super) fn reports_no_failure(&self, place: &Place) -> bool {
        let listed = || {
            self.iter()
                .filter(|row| matches!(row.role, Role::NoFailure | Role::Tally(_)))
        };
        listed().any(|row| place.is_within(&row.place))
            || listed().any(|row| row.place.is_within(place))
                && fields_of(place)
                    .iter()
                    .all(|inner| self.reports_no_failure(inner))
    }

    pub(super) fn has_part_statuses(&self) -> bool {
        self.has(|role| role.entry_status().is_some())
    }

    /// Returns whether ferry reads a status for each entry, in its part or in a separate list.
    pub(super) fn has_entry_statuses(&self) -> bool {
        self.has_part_statuses() || self.has(|role| matches!(role, Role::StatusList(_)))
    }

    pub(super) fn has_shown_errors(&self) -> bool {
        self.has(|role| matches!(role, Role::ShownError(_)))
    }

    /// Returns whether the part's field at `place` is, or contains, a piece of a status that the
    /// policy names.
    pub(super) fn has_written_status(&self, place: &Place) -> bool {
        self.iter().any(|row| {
            let is_written = matches!(row.role, Role::Status(_)) && row.source.is_written();
            (is_written || matches!(row.role, Role::StatusDetail)) && row.place.is_within(place)
        })
    }

    /// Returns whether ferry reads the part's field at `place`, or a value inside it, to match the
    /// part with its entry or to detect its failure.
    pub(super) fn reads_in_part(&self, place: &Place) -> bool {
        self.iter().any(|row| {
            let is_read = matches!(row.role, Role::Key | Role::StatusDetail | Role::Alternative)
                || row.role.entry_status().is_some();
            is_read && row.place.is_within(place)
        })
    }
}
