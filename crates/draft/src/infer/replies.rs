//! Drafts the reply side of a rule. It lists the ways in which a batch's reply might be split into
//! parts, the most likely first. The loader then decides which of them fit.

use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};

use super::{
    codes::CodeAndText,
    composite,
    draft::Draft,
    entries::Entries,
    fields::{
        by_name, fits, has_no_side_effects, holds_rpc_status, is_single, name, singles, two_levels,
    },
    keys::{self, Match},
    legacy,
    paths::{Steps, wrapped_list},
    reads,
};
use crate::edit::Key;
use crate::vocabulary::{Name, Verb};

const NOT_EVIDENT: &str = "nothing says that the items of its list are independent calls";

/// A list, a map or a stream in the batch's reply that may hold the parts.
struct Parts {
    field: String,
    kind: Kind,
    /// The type of the keys, for a map.
    key: Option<Kind>,
}

/// The method that clients call, the method that takes the batch, and how calls become entries.
pub(super) struct Pairing<'a> {
    pub(super) single: &'a MethodDescriptor,
    pub(super) batch: &'a MethodDescriptor,
    pub(super) entries: &'a Entries,
}

impl Pairing<'_> {
    pub(super) fn is_twin(&self) -> bool {
        self.single != self.batch
    }

    fn own_name(&self) -> Name {
        Name::of(self.single.name())
    }

    /// Returns all drafts that are worth trying, the most likely first.
    pub(super) fn drafts(&self) -> Vec<Draft> {
        let (all, mut drafts) = (self.parts(), Vec::new());
        let may_be_parts = |parts: &&Parts| {
            let (list, own) = (Name::of(&parts.field), Name::of(self.batch.name()));
            (!list.is_qualifier() || own.has_plural_of(&list))
                && (parts.key.is_none() || self.entries.is_evident)
        };
        for parts in all.iter().filter(may_be_parts) {
            let matches = self.matches(parts);
            let may_have_several =
                !self.is_twin() && matches.iter().any(|it| it.foreign_key.is_some());
            let (first, last) = self.by_composite_key(parts, matches.first());
            drafts.extend(first);
            let matches = matches.into_iter().map(Some);
            // A list of failures has no element for most entries, so it cannot match by position.
            let is_complete = !Name::of(&parts.field).is_failure() && parts.key.is_none();
            let by_position =
                (self.entries.is_evident && is_complete && !may_have_several).then_some(None);
            for matched in matches.chain(by_position) {
                drafts.extend(self.split(parts, matched.as_ref()));
            }
            if !self.entries.is_evident && is_complete && all.len() == 1 {
                drafts.extend(self.list_for_list(parts));
            }
            drafts.extend(last);
        }
        if all.is_empty() {
            let wrapped = wrapped_list(self.batch.output()).filter(|_| !self.is_twin());
            if let Some(list) = wrapped.filter(|list| !list.words().is_failure()) {
                drafts.extend(self.list_for_list(&Parts {
                    field: list.to_string(),
                    kind: list.leaf().kind(),
                    key: None,
                }));
            }
            let own = self.own_name();
            if self.entries.is_evident {
                drafts.push(self.replicated());
            } else if own.is_itemwise() && own.has_end_of(&name(&self.entries.list)) {
                drafts.push(self.replicated().doubt(NOT_EVIDENT));
            }
        }
        // The loader rejects a reply with nested lists, such as statistics. As a fallback, try each
        // draft with `reply.replicate`, which copies those lists to every caller.
        if !self.is_twin() && all.len() < 2 {
            let doubt = "every caller gets all lists that lie deeper in the reply";
            let copied = |draft: &Draft| draft.clone().guess(Key::Replicate, true).doubt(doubt);
            drafts.extend(drafts.iter().map(copied).collect::<Vec<_>>());
        }
        drafts.extend(self.without_switched_lists(&all));
        drafts
    }

    /// Returns the drafts that match `parts` by a key from `composite.rs`, in two groups: those to
    /// try before all other drafts for `parts`, and those to try after them.
    fn by_composite_key(&self, parts: &Parts, named: Option<&Match>) -> (Vec<Draft>, Vec<Draft>) {
        let (Some(key), None) = (composite::find(self, &parts.kind, named), &parts.key) else {
            return Default::default();
        };
        let mut drafts = self.split(parts, Some(&key.matched));
        if !self.entries.is_evident {
            drafts = drafts
                .into_iter()
                .map(|draft| draft.doubt(NOT_EVIDENT))
                .collect();
        }
        if key.is_preferred {
            (drafts, Vec::new())
        } else {
            (Vec::new(), drafts)
        }
    }

    /// Returns the drafts for a reply that has one keyed list, and further lists that flags in the
    /// request turn on. A call that sets such a flag stays unbatched, so the further lists should
    /// be empty.
    fn without_switched_lists(&self, all: &[Parts]) -> Vec<Draft> {
        let flags = singles(&Kind::Message(self.batch.input()));
        let flag_of = |parts: &Parts| {
            let mut flags = flags.iter().filter(|flag| flag.kind() == Kind::Bool);
            flags.find(|flag| name(flag).ends_in(&Name::of(&parts.field)))
        };
        let (switched, plain): (Vec<_>, Vec<_>) =
            all.iter().partition(|parts| flag_of(parts).is_some());
        let ([parts], false) = (&plain[..], self.is_twin() || switched.is_empty()) else {
            return Vec::new();
        };
        let mut entries = self.entries.clone();
        for flag in switched.iter().filter_map(|parts| flag_of(parts)) {
            let condition = (flag.name().to_owned(), "present");
            if !entries.conditions.contains(&condition) {
                entries.conditions.push(condition);
            }
        }
        let pairing = Pairing {
            entries: &entries,
            ..*self
        };
        let others = Vec::from_iter(switched.iter().map(|parts| &*parts.field)).join(" and ");
        let doubt =
            format!("every caller gets all {others}, which should be empty without their flag");
        let matches = pairing.matches(parts);
        let drafts = matches.iter().flat_map(|it| pairing.split(parts, Some(it)));
        let copied = |draft: Draft| draft.guess(Key::Replicate, true).doubt(&doubt);
        drafts.map(copied).collect()
    }

    /// Returns the drafts that match `parts` by position when the only evidence is that the request
    /// and the reply each have one list. Each draft carries a doubt.
    fn list_for_list(&self, parts: &Parts) -> Vec<Draft> {
        // A create or an update with the same element type in both lists returns the one record
        // that it stored. The list belongs to that record, and holds no parts.
        let is_echo = parts.kind == self.entries.kind
            && matches!(self.own_name().verb(), Some(Verb::Create | Verb::Update));
        let doubt = format!(
            "{} must have one element for each entry, in their order",
            parts.field
        );
        let drafts = self.split(parts, None).into_iter().filter(|_| !is_echo);
        drafts.map(|draft| draft.doubt(&doubt)).collect()
    }

    /// Returns a flag of the request that may decide whether the reply has these `parts`.
    fn switch(&self, parts: &Parts) -> Option<FieldDescriptor> {
        let list = Name::of(&parts.field);
        two_levels(&Kind::Message(self.batch.input()))
            .into_iter()
            .find(|flag| flag.kind() == Kind::Bool && name(flag).switches(&list))
    }

    /// Returns the candidates for the list of parts, with lists of statuses last.
    fn parts(&self) -> Vec<Parts> {
        let reply = self.batch.output();
        let lists = reply.fields().filter(|field| !is_single(field));
        let lists = lists.map(|list| match (list.kind(), list.is_map()) {
            (Kind::Message(entry), true) => Parts {
                field: list.name().into(),
                kind: entry.map_entry_value_field().kind(),
                key: Some(entry.map_entry_key_field().kind()),
            },
            (kind, _) => Parts {
                field: list.name().into(),
                kind,
                key: None,
            },
        });
        let stream = self.batch.is_server_streaming().then(|| Parts {
            field: ".".into(),
            kind: Kind::Message(reply.clone()),
            key: None,
        });
        let mut all: Vec<_> = lists.chain(stream).collect();
        all.sort_by_key(|parts| Name::of(&parts.field).is_status());
        all
    }

    fn matches(&self, parts: &Parts) -> Vec<Match> {
        let verb = self.own_name().verb();
        let creates = matches!(verb, None | Some(Verb::Create));
        match &parts.key {
            Some(key) => Vec::from_iter(keys::of_map(self.entries, key)),
            None => keys::of_list(
                self.entries,
                (&Name::of(&parts.field), &parts.kind),
                creates,
            ),
        }
    }

    /// Returns the draft that gives each caller a copy of the whole reply.
    fn replicated(&self) -> Draft {
        let draft = self.entries.draft.clone();
        draft.unbatchable_if(&self.entries.conditions)
    }

    /// Returns the drafts that split the reply into these `parts`. They match by `matched`, or by
    /// position if that is `None`.
    fn split(&self, parts: &Parts, matched: Option<&Match>) -> Vec<Draft> {
        let is_declared = has_no_side_effects(self.single) || has_no_side_effects(self.batch);
        let is_read = is_declared || reads::is_read(self, matched.is_some());
        let mut draft = self.entries.draft.clone();
        let conditions = &self.entries.conditions;
        if is_read {
            draft = draft.read(is_declared);
        }
        if let Some(flag) = self.switch(parts) {
            draft = draft.doubt(format!(
                "{} may decide whether the reply has {}",
                flag.name(),
                parts.field
            ));
        }
        draft = draft.set(Key::SubresponseField, &*parts.field);
        if let Some(matched) = matched {
            if is_read
                && !self.is_twin()
                && let Some(key) = &matched.foreign_key
            {
                draft = draft.doubt(format!(
                    "one {key} may have several {}, and such calls would be sent again (enforce it if each has one)",
                    parts.field
                ));
            }
            draft = draft.guess(Key::Match, matched.value.clone());
        } else if self.own_name().has_verb(Verb::Update)
            && let Some(id) = keys::lone_call_id(self.entries, &parts.kind)
        {
            draft = draft.doubt(format!(
                "{id} may name the call, or the record to update (if it is the key, name it under reply.match)"
            ));
        }
        let mut drafts = match self.is_twin() {
            true => self.of_twin(draft, parts, matched.is_some()),
            false => vec![self.of_own_list(draft, parts)],
        };
        // If a write leaves its key empty, the service may choose one, which would match no entry.
        // So first try the drafts that keep such calls unbatched.
        let key = matched
            .filter(|matched| !is_read && matched.fields.len() == 1)
            .map(|matched| &matched.fields[0]);
        let empty = key.map(|key| (format!("{}{key}", self.entries.path), "empty"));
        let guarded = [&conditions[..], empty.as_slice()].concat();
        let plain = empty
            .is_some()
            .then(|| drafts.clone())
            .into_iter()
            .flatten();
        let guarded = drafts.drain(..).map(|draft| draft.unbatchable_if(&guarded));
        let plain = plain.map(|draft| draft.unbatchable_if(conditions));
        guarded.chain(plain).collect()
    }

    /// Completes `draft` for a list method, whose callers get a reply of the same type with only
    /// their own parts.
    fn of_own_list(&self, mut draft: Draft, parts: &Parts) -> Draft {
        let name_of_list = Name::of(&parts.field);
        if name_of_list.is_failure() || name_of_list.is_absence() {
            draft = draft.guess(Key::Missing, "empty");
        }
        if let Some(list) = self.status_list(parts) {
            draft = draft.guess(Key::StatusField, list.name());
        }
        if let Some(field) = &self.entries.old_result {
            draft = legacy::with_old_result(draft, field);
        }
        draft
    }

    /// Returns a list of statuses in the batch's reply, other than `parts` itself.
    fn status_list(&self, parts: &Parts) -> Option<FieldDescriptor> {
        let reply = self.batch.output();
        let mut lists = reply
            .fields()
            .filter(|it| it.is_list() && it.name() != parts.field);
        lists.find(|list| name(list).is_status())
    }

    /// Returns the ways to complete `draft` for a twin, where a part becomes the single method's
    /// reply. `is_keyed` is false if parts match by position.
    fn of_twin(&self, mut draft: Draft, parts: &Parts, is_keyed: bool) -> Vec<Draft> {
        let reply = Kind::Message(self.single.output());
        let (own, of_part) = (singles(&reply), singles(&parts.kind));
        let list = Name::of(&parts.field);
        let is_callers = |field: &FieldDescriptor| {
            parts.kind == reply || own.iter().any(|it| it.name() == field.name())
        };
        let named = of_part.iter().find(|field| {
            let is_text = field.kind() == Kind::String
                && name(field).is_failure()
                && !list.is_status()
                && own.iter().all(|it| it.kind() != parts.kind);
            (is_text || name(field).is_status() && field.kind().as_message().is_some())
                && !is_callers(field)
        });
        let beside = self.status_list(parts);
        let named = named.or(beside.as_ref());
        // Prefer a `google.rpc.Status`, since it has the code by which clients decide whether to
        // retry.
        let others = of_part.iter().filter(|field| !is_callers(field));
        let standard = others
            .chain(&beside)
            .filter(|field| holds_rpc_status(field) && !name(field).is_qualifier())
            .min_by_key(|field| !name(field).is_status());
        let chosen = named.map(|field| standard.unwrap_or(field));
        let status = chosen.map(FieldDescriptor::name);
        let status = status.or((list.is_status() && parts.kind != reply).then_some("."));
        if is_keyed && list.is_failure() {
            draft = draft.guess(Key::Missing, "empty");
        }
        let outer = singles(&Kind::Message(self.batch.output()));
        let is_outer = |field: &&FieldDescriptor| {
            let mut outer = outer.iter().filter(|it| it.name() == field.name());
            outer.any(|it| fits(it, field)) && parts.field != "."
        };
        let filled: Vec<_> = own.iter().filter(is_outer).cloned().collect();
        if !filled.is_empty() {
            draft = draft.guess(Key::Fill, by_name(&filled));
        }
        let with_status = status.map(|status| draft.clone().guess(Key::StatusField, status));
        let shapes = |draft| shapes(&draft, &list, &parts.kind, &reply);
        let is_text = |field: &FieldDescriptor| is_single(field) && field.kind() == Kind::String;
        let has_other_status = status.is_some() && !chosen.is_some_and(is_text);
        if !has_other_status && let Some(status) = CodeAndText::beside_record(&parts.kind, &reply) {
            return shapes(status.add_to(draft));
        }
        let drafts = with_status.into_iter().chain([draft]);
        drafts.flat_map(shapes).collect()
    }
}

/// Returns a variant of `draft` for each way to turn a `part` of `list` into the caller's `reply`:
/// as it is, with `reply.unwrap`, with `reply.wrap`, or with both.
fn shapes(draft: &Draft, list: &Name, part: &Kind, reply: &Kind) -> Vec<Draft> {
    let (of_part, own) = (singles(part), singles(reply));
    let holder = |fields: &[FieldDescriptor], held: &Kind| {
        let is_named = |field: &FieldDescriptor| {
            held.as_message().is_some() || fields.len() == 1 || list.ends_in(&name(field))
        };
        let mut holders = fields
            .iter()
            .filter(|it| it.kind() == *held && is_named(it));
        let holder = holders.next().filter(|_| holders.next().is_none());
        holder.map(|field| field.name().to_owned())
    };
    if part == reply {
        return vec![draft.clone()];
    }
    let mut shapes = Vec::new();
    shapes.extend(holder(&of_part, reply).map(|it| draft.clone().set(Key::Unwrap, it)));
    shapes.extend(holder(&own, part).map(|it| draft.clone().set(Key::ReplyWrap, it)));
    shapes.push(draft.clone());
    let is_record =
        |it: &&FieldDescriptor| it.kind().as_message().is_some() && !name(it).is_status();
    for inner in of_part.iter().filter(is_record) {
        let unwrapped = draft.clone().set(Key::Unwrap, inner.name());
        let outer = holder(&own, &inner.kind());
        shapes.extend(outer.map(|it| unwrapped.clone().set(Key::ReplyWrap, it)));
        shapes.push(unwrapped);
    }
    shapes
}
