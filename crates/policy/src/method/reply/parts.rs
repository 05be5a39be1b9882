//! Resolves `reply.subresponse_field`: the list, map or stream of parts, and how a part becomes
//! its caller's reply.

use ferry_layers::wire::{
    Fill, SplitShape, StatusShape,
    rules::{Missing, OldReply, Path, Rules, Stream},
};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};

use super::{
    fit::Fit,
    matching::{Sides, read_fields},
    named, no_list_for_all, none_of, statuses,
};
use crate::{
    method::{
        descriptors::{Place, alike, fields, kind, single, type_name},
        request::form::Form,
    },
    sections::{MethodFile, ReplyFile},
    vocabulary::Name,
    yaml::{At, Found},
};

/// Where a reply has its parts.
pub(super) struct Parts {
    pub(super) name: At<String>,
    /// The message that holds their list: the reply, or one within it.
    pub(super) holder: Place,
    pub(super) number: u32,
    /// An element of their list.
    pub(super) element: Place,
    /// The part: the element, or its value if the list is a map.
    pub(super) part: Place,
    stream: Option<Stream>,
}

impl Parts {
    pub(super) fn of(
        path: &str,
        name: &At<String>,
        target: &MethodDescriptor,
        found: &mut Found,
    ) -> Option<Self> {
        let (reply, path) = (target.output(), format!("{path}.reply.subresponse_field"));
        let is_streamed = target.is_server_streaming();
        if name.value == "." && is_streamed {
            let element = Place::root(Kind::Message(reply));
            return Some(Self {
                name: name.clone(),
                holder: element.clone(),
                number: Stream::PARTS,
                part: element.clone(),
                element,
                stream: Some(Stream::Parts),
            });
        }
        let mut holder = Place::root(Kind::Message(reply));
        let mut own = name.clone();
        if let Some((around, last)) = name.value.rsplit_once('.').filter(|it| !it.0.is_empty()) {
            own.value = around.to_owned();
            holder = holder.resolve(&own, &path, found)?;
            own.value = last.to_owned();
        }
        let Some(within) = holder.message() else {
            return name.fault(path, NO_PARTS, found);
        };
        let meant = || fields::meant(within, &own.value).filter(FieldDescriptor::is_list);
        let list = named(within, &own, &path, found).or_else(meant)?;
        let element = Place::root(list.kind());
        if single(&list) || list.is_group() {
            return name.fault(path, NO_PARTS, found);
        }
        let value = element.children().pop().filter(|_| list.is_map());
        Some(Self {
            name: name.clone(),
            holder,
            number: list.number(),
            part: value.unwrap_or_else(|| element.clone()),
            element,
            stream: is_streamed.then_some(Stream::Lists),
        })
    }

    pub(super) fn is_map(&self) -> bool {
        self.part != self.element
    }
}

const NO_PARTS: &str = "must be a repeated message, one for each entry";

/// A reply that is split into parts.
pub(super) struct Splitting<'a> {
    pub(super) whole: &'a MethodFile,
    pub(super) form: &'a Form,
    /// The message that holds the list of parts.
    pub(super) reply: &'a MessageDescriptor,
    pub(super) parts: Parts,
}

impl Splitting<'_> {
    fn file(&self) -> &ReplyFile {
        &self.whole.form.reply
    }

    /// Adds to `rules`. Returns the shape, the fields that callers of `method` do not get, and
    /// the fields of a part that nobody reads.
    pub(super) fn check(
        &self,
        method: &MethodDescriptor,
        rules: &mut Rules,
        found: &mut Found,
    ) -> Option<(SplitShape, Vec<String>, Vec<String>)> {
        let (path, file, parts) = (&*self.whole.path, self.file(), &self.parts);
        (rules.is_map, rules.stream) = (parts.is_map(), parts.stream);
        rules.part_numbers = parts.part.number_wire();
        let has_own_fields = parts.stream != Some(Stream::Parts);
        if !has_own_fields {
            let what = "is about fields beside the parts, and this stream has only parts";
            none_of(&["fill", "require", "errors"], (path, file), what, found)?;
        }
        let sides = Sides::of(self.whole, self.form, parts);
        let matched = sides.resolve(rules, found);
        let reply = Some(self.reply).filter(|_| has_own_fields);
        let mut read = statuses::written(self.whole, (reply, parts), &sides, rules, found)?;
        matched?;
        let mut split = SplitShape {
            subresponse: parts.number,
            name: parts.name.value.clone(),
            status: standard_status(rules),
            ..SplitShape::default()
        };
        if let Some(name) = &file.legacy {
            rules.legacy_reply = Some(self.legacy_reply(name, rules, found)?);
        }
        let has_status = file.status.is_some();
        let fields = parts.part.message().into_iter().flat_map(|p| p.fields());
        let fields: Vec<_> = fields.filter(|f| !read.contains(&f.number())).collect();
        if self.form.wrap.is_none() {
            let what = "is for batches that call another method: without call, each caller gets \
                        the reply with its own sub-responses; leave it out";
            none_of(&["unwrap", "wrap", "fill"], (path, file), what, found)?;
            self.note_old_reply(rules);
            let remedy = &match &rules.old_reply {
                Some(OldReply::Singular(name)) if self.whole.lift.is_some() => {
                    format!(
                        "if old clients read their answer in {name}, add under reply: legacy: {name}"
                    )
                }
                _ => "write replicate: true beside subresponse_field if that is right; else \
                      ferry cannot split this reply"
                    .to_owned(),
            };
            let beside = rules
                .status_lists
                .iter()
                .filter(|list| list.holder.is_none());
            let lists = beside.map(|list| list.number);
            let legacy_field = rules.legacy_reply.as_ref().map(|field| field.number);
            let lists: Vec<_> = lists.chain([parts.number]).chain(legacy_field).collect();
            no_list_for_all(
                (path, parts.name.at),
                file,
                self.reply,
                &lists,
                remedy,
                found,
            )?;
            for step in &parts.holder.steps {
                // The members of its oneof go to no caller.
                let rivals = Place::root(step.kind())
                    .child(step)
                    .path()
                    .steps
                    .remove(0)
                    .rivals;
                let own = [&rivals[..], &[step.number()]].concat();
                let at = (path, parts.name.at);
                no_list_for_all(at, file, step.parent_message(), &own, remedy, found)?;
            }
            // Where each part has a status, a caller would take the lack of one for a success.
            let has_statuses = has_status || fields.iter().any(|f| statuses::is_one(parts, f));
            if has_statuses && file.matching.is_none() && !parts.is_map() {
                rules.missing.get_or_insert(Missing::Unmatched);
            }
            // The caller of an older message does not look for a status in the parts.
            let is_older = self.whole.lift.iter().any(|lift| lift.from.is_some())
                || rules.legacy_reply.iter().any(|field| !field.keeps_failures);
            let has_old_field = rules.legacy_reply.is_some();
            for field in fields.iter().filter(|_| is_older) {
                // A server may clear `success` and leave the code unset.
                if !has_status || has_old_field && field.kind() == Kind::Bool {
                    statuses::guess_in_part(parts, field, rules);
                }
            }
            let is_write = self.whole.form.read.is_none();
            if is_older && has_old_field && is_write && rules.statuses.is_empty() {
                rules.statuses = super::summary::refused_writes(parts);
                if !rules.statuses.is_empty() {
                    let guess = "an old client's call fails if its part looks refused; confirm that with \
                                 reply.status_field, or set reply.status.else: OK if the server answers it with OK";
                    rules.warnings.push(guess.to_owned());
                }
            }
            if rules.statuses.is_empty() {
                let passed = fields.iter().filter_map(|it| statuses::passed(parts, it));
                rules.passed_statuses.extend(passed);
            }
            return Some((split, Vec::new(), Vec::new()));
        }
        let numbers = |of: &MessageDescriptor| of.fields().map(|field| field.number()).collect();
        rules.known.reply = reply.map(numbers);
        if let (Some(name), None) = (&file.wrap, &file.unwrap) {
            let lacks = self.wrap(name, &parts.part.kind, method, rules, found)?;
            return self.filled(split, (lacks, Vec::new()), method, found);
        }
        let Some(element) = parts.part.message() else {
            let at = format_args!("{path}.reply.subresponse_field");
            let reply = method.output();
            let remedy = match reply.fields().find(|field| self.takes_part(field)) {
                Some(field) => format!(
                    "if callers read a part as {0}, add under reply: wrap: {0}",
                    field.name()
                ),
                None => format!(
                    "{} has no field for one {}",
                    reply.name(),
                    type_name(&parts.part.kind)
                ),
            };
            return parts.name.fault(at, format!("{NO_PARTS}; {remedy}"), found);
        };
        read.extend(read_fields(&rules.matching, parts.is_map()));
        let (unwrap, part) = self.part(element, found)?;
        let mut unread = Vec::new();
        let reply = method.output();
        rules.own_reply_is_part = *element == reply && !parts.is_map();
        let own = unwrap.as_ref().and_then(|(own, _)| element.get_field(*own));
        let is_given = |field: &FieldDescriptor| match &own {
            Some(own) => field == own,
            None => Fit::number(field, &reply).is_some(),
        };
        // A part that is found by a key may have more than a direct call gets, such as that key.
        if own.is_some() || file.matching.is_some() && fields.iter().any(is_given) {
            // The other members of its oneof are no danger: a part with one of them is an error.
            let choice = own.as_ref().and_then(FieldDescriptor::containing_oneof);
            for field in fields.iter().filter(|field| !is_given(field)) {
                let is_other_choice = choice.is_some() && field.containing_oneof() == choice;
                if !read.contains(&field.number())
                    && !statuses::guess_in_part(parts, field, rules)
                    && !is_other_choice
                {
                    unread.push(format!("{}[].{}", split.name, field.name()));
                    if !has_status {
                        statuses::note_within(parts, field, rules);
                    }
                }
                read.push(field.number());
            }
        }
        if own.is_some() {
            // They are beside the caller's reply, not in it.
            read.clear();
        }
        rules.known.element = unwrap.as_ref().map(|_| numbers(element));
        split.unwrap = unwrap;
        if let Some(name) = &file.wrap {
            let lacks = self.wrap(name, &Kind::Message(part), method, rules, found)?;
            return self.filled(split, (lacks, unread), method, found);
        }
        let Fit { renumber, lacks } = match Fit::of(&part, &reply, &read) {
            Ok(fit) => fit,
            Err(why) => {
                let at = file.unwrap.as_ref().unwrap_or(&parts.name).at;
                let what = format!(
                    "is {}, and callers of {} get {}: {}",
                    part.full_name(),
                    method.name(),
                    reply.full_name(),
                    Fit::remedy(&part, &reply, &why, file)
                );
                return found.add(at, format!("{path}.reply: a part {what}"));
            }
        };
        rules.known.part = renumber.as_ref().map(|_| numbers(&part));
        split.renumber = renumber;
        self.filled(split, (lacks, unread), method, found)
    }

    /// Resolves `reply.fill`, after which callers of `method` lack fewer fields.
    fn filled(
        &self,
        mut split: SplitShape,
        (mut lacks, unread): (Vec<String>, Vec<String>),
        method: &MethodDescriptor,
        found: &mut Found,
    ) -> Option<(SplitShape, Vec<String>, Vec<String>)> {
        let fill = self.file().fill.iter();
        let fill: Vec<_> = fill
            .map(|(from, to)| self.fill(&method.output(), from, to, found))
            .collect();
        split.fill = fill.into_iter().collect::<Option<_>>()?;
        lacks.retain(|name| split.fill.iter().all(|fill| fill.to_name != *name));
        Some((split, lacks, unread))
    }

    /// The pairs by which `reply.fill` could supply fields that the callers' `own` reply `lacks`.
    pub(super) fn fillable(
        &self,
        lacks: &[String],
        own: &MessageDescriptor,
    ) -> Vec<(String, String)> {
        if self.parts.stream == Some(Stream::Parts) {
            return Vec::new();
        }
        let pair = |name: &String| {
            let inner = own.get_field_by_name(name).filter(single)?;
            // That two fields are flags or numbers does not relate them.
            let is_related = |outer: &FieldDescriptor| match inner.kind() {
                Kind::Message(_) | Kind::Enum(_) => true,
                Kind::Bool => outer.name() == name,
                _ => Name::of(outer.name()).shares_word_with(&Name::of(name)),
            };
            let sources = self
                .reply
                .fields()
                .filter(|outer| alike(outer, &inner) && is_related(outer));
            let outer = sources.min_by_key(|outer| outer.name() != name)?;
            Some((outer.name().to_owned(), name.clone()))
        };
        lacks.iter().filter_map(pair).collect()
    }

    /// Resolves `reply.wrap`, the field `name` for parts of this `kind`. Returns the other fields.
    fn wrap(
        &self,
        name: &At<String>,
        part: &Kind,
        method: &MethodDescriptor,
        rules: &mut Rules,
        found: &mut Found,
    ) -> Option<Vec<String>> {
        let (path, reply) = (format!("{}.reply.wrap", self.whole.path), method.output());
        let field = named(&reply, name, &path, found)?;
        if !single(&field) || type_name(&field.kind()) != type_name(part) {
            let what = format!("is {}: must be one {}", kind(&field), type_name(part));
            return name.fault(path, what, found);
        }
        rules.part_field = Some((field.number(), field.name().into()));
        let others = reply.fields().filter(|other| *other != field);
        Some(others.map(|other| other.name().to_owned()).collect())
    }

    /// The part of a sub-response that is the caller's reply, and its type.
    #[allow(clippy::type_complexity)]
    fn part(
        &self,
        element: &MessageDescriptor,
        found: &mut Found,
    ) -> Option<(Option<(u32, String)>, MessageDescriptor)> {
        let Some(name) = &self.file().unwrap else {
            return Some((None, element.clone()));
        };
        let path = format!("{}.reply.unwrap", self.whole.path);
        let meant = || fields::meant(element, &name.value).filter(single);
        let inner = named(element, name, &path, found).or_else(meant)?;
        match inner.kind() {
            Kind::Message(part) if single(&inner) => {
                Some((Some((inner.number(), inner.name().into())), part))
            }
            _ => {
                let what =
                    "must be a single message and not a list, since it is one caller's reply";
                name.fault(path, what, found)
            }
        }
    }

    fn fill(
        &self,
        part: &MessageDescriptor,
        from: &At<String>,
        to: &At<String>,
        found: &mut Found,
    ) -> Option<Fill> {
        let path = format!("{}.reply.fill.{}", self.whole.path, from.value);
        let (outer, inner) = (
            named(self.reply, from, &path, found),
            named(part, to, &path, found),
        );
        let (outer, inner) = (outer?, inner?);
        if !single(&outer) || !single(&inner) || !alike(&outer, &inner) {
            let what = format!(
                "is {}, {} is {}: both must be single values of the same type",
                kind(&outer),
                to.value,
                kind(&inner)
            );
            return found.add(to.at, format!("{path}: {what}"));
        }
        Some(Fill {
            from: outer.number(),
            from_name: outer.name().into(),
            to: inner.number(),
            to_name: inner.name().into(),
            message: matches!(outer.kind(), Kind::Message(_)),
        })
    }
}

/// The status of a part as a [`SplitShape`] has it, if it is like `google.rpc.Status`.
fn standard_status(rules: &Rules) -> Option<StatusShape> {
    let only = |path: &Path| match &path.steps[..] {
        [step] => Some(step.number),
        _ => None,
    };
    let rule = rules.statuses.first()?;
    let is_standard = rule.otherwise.is_none() && rule.mapped.is_empty() && rule.ok == [0];
    let [code] = &rule.codes[..] else { return None };
    Some(StatusShape {
        field: only(&rule.at).filter(|_| is_standard)?,
        code: only(code)?,
        message: only(rule.message.as_ref()?)?,
        details: rule.details,
    })
}
