//! The table that says what each field of a batch's reply means, and how ferry knows that.
//!
//! Each field of the reply and of a part has one row that says whether callers get it. A field that
//! ferry reads has a further row for each way in which it does, and so has a value deeper inside it.

use ferry_layers::wire::{
    Fill, ReplyCheck,
    rules::{
        self, Count, ErrorRule, LegacyReply, Missing, Path, StatusList, StatusRule, Summary, Tally,
    },
};

use prost_reflect::FieldDescriptor;

use super::{
    envelope::{fields_of, is_list},
    matching::Pairing,
    parts::Parts,
};
use crate::{method::descriptors::Place, sections::RoleSource};

/// All that the loader has found out about a reply. Nothing that is derived from it interprets a name.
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

    /// Whether callers get the field at `place`.
    pub(super) fn is_passed_on(&self, place: &Place) -> bool {
        !self
            .rows
            .iter()
            .any(|row| matches!(row.role, Role::Dropped) && place.is_within(&row.place))
    }

    /// How messages name the field at `place`.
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

    /// The fields of which every caller gets the value for the whole batch.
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

    /// The fields that neither a caller nor ferry reads.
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
    /// Callers get the fields outside the parts.
    pub(super) is_copied: bool,
    /// Callers read that copy as another type.
    pub(super) is_retyped: bool,
    pub(super) split: Option<Split>,
    pub(super) columns: Option<rules::Table>,
    /// The fields of the caller's reply that a batch does not supply.
    pub(super) lacks: Vec<String>,
    pub(super) missing: Option<Missing>,
    /// The path to each message from the reply down to the one that holds the parts, and its field numbers.
    pub(super) levels: Vec<(Path, Vec<u32>)>,
    /// The top-level fields that are removed from a copy. `reply.drop` may list some that the descriptors lack.
    pub(super) removed: Vec<u32>,
    /// The paths under `reply.no_failure` and `reply.counts` that the descriptors lack, each as a warning.
    pub(super) unknown_fields: Vec<String>,
}

/// How a reply falls into parts.
pub(super) struct Split {
    pub(super) parts: Parts,
    pub(super) pairing: Pairing,
    /// Each part has a status, so a caller would take the lack of its part for a success.
    pub(super) needs_part: bool,
    /// Every part counts as a failure, although the settings also fit a part for each entry.
    pub(super) is_listing_unclear: bool,
    pub(super) conversion: Conversion,
}

/// How a part becomes the reply of another method.
#[derive(Default)]
pub(super) struct Conversion {
    pub(super) unwrap: Option<(u32, String)>,
    pub(super) wrap: Option<(u32, String)>,
    pub(super) renumber: Option<Vec<(u32, u32)>>,
    pub(super) fill: Vec<Fill>,
    /// The pairs by which `reply.fill` could supply more.
    pub(super) fillable: Vec<(String, String)>,
    pub(super) is_part_own_reply: bool,
    /// The field numbers of the message that holds the parts, of an element, and of a renumbered part.
    pub(super) known_holder: Option<Vec<u32>>,
    pub(super) known_element: Option<Vec<u32>>,
    pub(super) known_part: Option<Vec<u32>>,
}

/// One thing that a field means.
pub(super) struct Row {
    /// The way from the reply to the field, through the list of parts if it lies in one.
    pub(super) place: Place,
    pub(super) role: Role,
    pub(super) source: RoleSource,
}

pub(super) enum Role {
    /// The list of parts.
    Parts,
    /// Values for each row of the request, of which a caller gets its own.
    Columns,
    /// Callers get it.
    PassedOn,
    /// No caller gets it.
    Dropped,
    /// Neither it nor anything inside it reports a failure, unless another setting says so.
    NoFailure,
    /// Parts are matched with entries by it.
    Key,
    /// The request's `call_id`. Each caller gets its own.
    CallId,
    /// Old clients get their part here.
    LegacyPart(LegacyReply),
    /// Old clients seem to read their answer here, and no batch fills it.
    OldAnswer {
        /// `reply.legacy` could fill it.
        is_mappable: bool,
        /// More than its deprecation suggests so.
        is_evident: bool,
    },
    /// The status of one entry.
    Status(StatusRule),
    /// A code or a text that belongs to such a status.
    StatusDetail,
    /// The text of a status, which fails its entry even beside a code of 0.
    ErrorText(StatusRule),
    /// A value that shows an old client's write as refused.
    Refusal(StatusRule),
    /// A list of statuses beside the parts.
    StatusList(StatusList),
    /// Another member of the oneof from which a part is unwrapped. A part that has it is an error.
    Alternative,
    /// An error that a caller reads in its own part. It accounts for a summary.
    ShownError(StatusRule),
    /// An error in a part that ferry passes on. A read's is confirmed first.
    PassedError(StatusRule),
    /// An error of the whole batch.
    BatchError(ErrorRule),
    /// A flag or a count that sums up the failures of entries.
    Summary {
        summary: Summary,
        /// Nothing else shows callers a failure, so the owner should confirm it.
        is_only_sign: bool,
    },
    /// OTLP's report of rejected items.
    PartialSuccess,
    /// It must have a certain value.
    Required(ReplyCheck),
    /// A number of entries, which must show that all have succeeded.
    Count(Count),
    /// A number of entries, which must agree with the parts. It reports no failure of its own.
    Tally(Tally),
    /// It looks like a status, but is too ambiguous to fail calls by.
    Suspect,
    /// It says that the reply lacks some parts only for now.
    More(Path),
    /// It could say so, since nothing else explains it.
    Unexplained(Path),
}

impl Role {
    /// How an entry's own failure is read, if this is such a role.
    pub(super) const fn entry_status(&self) -> Option<&StatusRule> {
        match self {
            Self::Status(rule) | Self::ErrorText(rule) | Self::Refusal(rule) => Some(rule),
            _ => None,
        }
    }

    /// Whether it is an error, a summary or a list of statuses outside the parts.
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
    /// The policy has `reply.no_failure`. Without it, ferry guesses even around a status that the policy describes.
    pub(super) has_no_failure: bool,
    /// The statuses that the policy names, and whose enum has no value that is named as a success.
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

    /// Whether the field at `place` itself has such a role.
    pub(super) fn has_at(&self, place: &Place, is_it: impl Fn(&Role) -> bool) -> bool {
        self.iter()
            .any(|row| row.place == *place && is_it(&row.role))
    }

    /// Whether the policy leaves nothing to guess about the field at `place` as a whole.
    pub(super) fn is_explained(&self, place: &Place) -> bool {
        self.has_no_failure
            && self.iter().any(|row| {
                let is_status = row.role.entry_status().is_some() || row.role.is_outer_status();
                let is_described = is_status && row.source == RoleSource::Policy;
                is_described && row.place.is_within(place)
            })
            || self.reports_no_failure(place)
    }

    /// Whether `reply.no_failure` or `reply.counts` lists the field at `place`, a message around it, or all fields inside it.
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

    /// Whether ferry reads a status for each entry, in its part or in a list.
    pub(super) fn has_entry_statuses(&self) -> bool {
        self.has_part_statuses() || self.has(|role| matches!(role, Role::StatusList(_)))
    }

    pub(super) fn has_shown_errors(&self) -> bool {
        self.has(|role| matches!(role, Role::ShownError(_)))
    }

    /// Whether the field of a part at `place` belongs to the status that the policy names.
    pub(super) fn has_written_status(&self, place: &Place) -> bool {
        self.iter().any(|row| {
            let is_written = matches!(row.role, Role::Status(_)) && row.source.is_written();
            (is_written || matches!(row.role, Role::StatusDetail)) && row.place.is_within(place)
        })
    }

    /// Whether ferry needs the field of a part at `place`, or a value inside it, to match or judge that part.
    pub(super) fn reads_in_part(&self, place: &Place) -> bool {
        self.iter().any(|row| {
            let is_read = matches!(row.role, Role::Key | Role::StatusDetail | Role::Alternative)
                || row.role.entry_status().is_some();
            is_read && row.place.is_within(place)
        })
    }
}
