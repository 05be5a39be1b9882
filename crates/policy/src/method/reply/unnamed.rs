//! Finds the fields of a batch's reply that a rule must name, but does not. `questions.rs` words a
//! gap for each.
//!
//! | a field | is named by |
//! |---|---|
//! | outside the callers' own parts | a setting that makes ferry read it, or `drop` or `lacks`, which remove it |
//! | the same, if no caller gets it | also `no_failure` |
//! | the same, if every caller gets it | also `shared`, `fill` or `replicate` |
//! | in the caller's part, if it is a suspect and the call is converted | `status_field`, `errors` or `no_failure` |
//! | a whole part that may be the status of a legacy write | `status_field: .` or `no_failure` |
//!
//! Naming a message covers its fields, except for the suspects that [`Search::hidden`] finds.

use super::{
    envelope::{fields_of, is_list, with_descendants},
    statuses, suspects,
    table::{Role, Row, Table},
};
use crate::{
    method::{
        descriptors::{Place, single},
        request::columns,
    },
    sections::{GapKind, MethodFile, RoleSource},
    vocabulary::loader,
};

/// A field that the rule must name.
pub(super) struct Unnamed {
    pub(super) place: Place,
    /// `DroppedField`, `CopiedField` or `FailureInPart`.
    pub(super) kind: GapKind,
    /// The suspects among the field and the fields within it.
    pub(super) suspects: Vec<Place>,
}

/// The state and the result of a search through a reply.
pub(super) struct Search<'a> {
    table: &'a Table,
    file: &'a MethodFile,
    pub(super) unnamed: Vec<Unnamed>,
    /// The messages of the envelope of which the rule names single fields. A field that the
    /// descriptors lack there is therefore not covered.
    pub(super) opened: Vec<Place>,
}

impl<'a> Search<'a> {
    pub(super) fn of(table: &'a Table, file: &'a MethodFile) -> Self {
        let mut search = Self {
            table,
            file,
            unnamed: Vec::new(),
            opened: Vec::new(),
        };
        if let Some(split) = &table.layout.split {
            let fields = fields_of(&split.parts.locate(&split.parts.part));
            for field in fields.iter().filter(|field| !table.is_passed_on(field)) {
                search.visit(field);
            }
            search.in_own_part();
        }
        for field in table.layout.envelope() {
            search.visit(&field);
        }
        search
    }

    /// Checks a field outside the callers' own parts.
    fn visit(&mut self, place: &Place) {
        let table = self.table;
        if self.is_named(place) || self.is_replicated(place) {
            return self.hidden(place);
        }
        let is_inner =
            |row: &Row| row.place != *place && row.place.is_within(place) && row.names_field();
        let mut columns = table.layout.columns.iter();
        let leads_to_rows = columns.any(|table| columns::encloses(&table.reply, &place.steps));
        if !leads_to_rows && !table.rows.iter().any(is_inner) {
            return self.add(place.clone());
        }
        if place.steps.iter().all(single) && !table.is_in_part(place) {
            self.opened.push(place.clone());
        }
        for inner in fields_of(place) {
            self.visit(&inner);
        }
    }

    /// Returns whether a setting or a standard type says what the field at `place` is.
    fn is_named(&self, place: &Place) -> bool {
        let table = self.table;
        let mut columns = table.layout.columns.iter();
        let mut rows = table.rows.iter().filter(|row| place.is_within(&row.place));
        rows.any(|row| match row.role {
            Role::NoFailure => !self.is_copied(place),
            // `StatusDetail` rows name the fields of a part that is itself the status.
            Role::Status(_) if table.is_whole_part(&row.place) => false,
            _ => row.names_field(),
        }) || columns.any(|table| columns::describes(&table.reply, &place.steps))
            || self.file.form.tensors.is_some() && columns::is_about_model(place.steps[0].name())
    }

    fn is_replicated(&self, place: &Place) -> bool {
        self.file.form.reply.replicate.is_some() && self.is_copied(place)
    }

    /// Returns whether every caller would get the field at `place`. No caller gets another member
    /// of the oneof that holds the parts.
    fn is_copied(&self, place: &Place) -> bool {
        let mut choices = self.table.layout.holder().steps.iter().zip(&place.steps);
        let is_rival = choices.any(|(holder, own)| {
            let oneof = own.containing_oneof();
            own != holder && oneof.is_some() && oneof == holder.containing_oneof()
        });
        self.table.is_passed_on(place) && !is_rival
    }

    /// Checks the suspects in the named `field` that its setting says nothing about:
    ///
    /// - a list of statuses, which `fill` or `replicate` would give whole to every caller;
    /// - an error in a message that `require` only asks to be present;
    /// - a flag or a count of failures beside the code of a batch's error.
    fn hidden(&mut self, field: &Place) {
        let table = self.table;
        if table.is_in_part(field) {
            return;
        }
        let has = |is_it: fn(&Role) -> bool| table.rows.has_at(field, is_it);
        let is_dropped = !self.is_copied(field);
        let mut hidden = suspects::within(table, field);
        hidden.retain(|place| {
            is_list(place) && table.layout.split.is_some()
                || is_dropped && place != field && has(|role| matches!(role, Role::Required(_)))
        });
        if is_dropped
            && has(|role| matches!(role, Role::BatchError(_)))
            && !table.rows.has_entry_statuses()
        {
            let rows = table.rows.iter();
            let read = Vec::from_iter(rows.flat_map(|row| super::accounts::deciding(table, row)));
            let inner = with_descendants(field).into_iter().skip(1);
            hidden.extend(inner.filter(|place| {
                sums_up_failures(place)
                    && !read.contains(place)
                    && !statuses::fails_if_set(table, field)
            }));
        }
        hidden.retain(|place| {
            let mut rows = table.rows.iter().filter(|row| place.is_within(&row.place));
            !rows.any(|row| match row.role {
                Role::Filled | Role::Required(_) => false,
                Role::BatchError(_) => row.names_field() && (row.place == *place || is_list(place)),
                _ => row.names_field(),
            })
        });
        for place in hidden {
            self.add(place);
        }
    }

    /// Checks the suspects in the part that a converted call gets. Its client knows only the single
    /// form, which may report such a failure as a gRPC status.
    fn in_own_part(&mut self) {
        let (table, file, reply) = (self.table, self.file, &self.file.form.reply);
        let is_legacy = reply.legacy.is_some() && reply.keeps_failures.is_none();
        if file.form.call.is_none() && !is_legacy && !file.converts_legacy_calls() {
            return;
        }
        let is_write = file.form.read.is_none();
        let is_lifted_write = is_write && file.converts_legacy_calls();
        let mut all = own_suspects(table, is_legacy && is_write || is_lifted_write);
        if is_lifted_write && all.is_empty() {
            all.extend(suspects::whole_part(table, file));
        }
        for place in all {
            self.unnamed.push(Unnamed {
                suspects: vec![place.clone()],
                kind: GapKind::FailureInPart,
                place,
            });
        }
    }

    fn add(&mut self, place: Place) {
        let kind = if self.is_copied(&place) {
            GapKind::CopiedField
        } else {
            GapKind::DroppedField
        };
        self.unnamed.push(Unnamed {
            suspects: suspects::within(self.table, &place),
            kind,
            place,
        });
    }
}

/// Returns whether `place` is a flag or a count that is named like failures.
pub(super) fn sums_up_failures(place: &Place) -> bool {
    let is_count = place.is_integer() && loader::is_count(place.name());
    (is_count || place.kind == prost_reflect::Kind::Bool) && loader::is_failure_name(place.name())
}

/// Returns the suspects in the callers' own parts that no setting names. `with_outcomes` adds the
/// fields that only [may show an outcome](suspects::may_show_outcome).
pub(super) fn own_suspects(table: &Table, with_outcomes: bool) -> Vec<Place> {
    let Some(split) = &table.layout.split else {
        return Vec::new();
    };
    let mut all = Vec::new();
    for field in fields_of(&split.parts.locate(&split.given())) {
        if with_outcomes && suspects::may_show_outcome(&field) {
            all.push(field);
        } else {
            all.extend(suspects::within(table, &field));
        }
    }
    all.retain(|place| {
        let mut rows = table
            .rows
            .iter()
            .filter(|row| row.source != RoleSource::Name);
        let is_named = rows.any(|row| {
            let is_related = place.is_within(&row.place) || row.place.is_within(place);
            is_related
                && row.names_field()
                && !table.is_whole_part(&row.place)
                && !matches!(row.role, Role::NoFailure)
        });
        table.is_passed_on(place) && !is_named && !table.rows.reports_no_failure(place)
    });
    all
}
