//! Loads the samples of `ferry verify`, checks them against the descriptors, and puts them in the
//! order in which they are sent.
//!
//! A *recording* is a sample that `ferry record` took from a real client. A *drafted* sample is any
//! other, whether `ferry init` or the user wrote it. [`template`] explains the placeholders, and
//! [`relations`] how samples depend on each other.

pub(crate) mod choice;
pub(crate) mod file;
pub(crate) mod forms;
pub(crate) mod message;
pub(crate) mod oddity;
pub(crate) mod optional;
pub(crate) mod relations;
pub(crate) mod run;
pub(crate) mod sharing;
pub(crate) mod template;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, path::Path, rc::Rc};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use ferry_draft::vocabulary::{names_attempt, names_quantity};
use ferry_draft::{Effect, ReadKey};
use ferry_policy::is_key_name;
use ferry_policy::{Descriptors, Policy, ReplyErrors};
use http::{HeaderMap, HeaderName, HeaderValue};

use prost_reflect::MethodDescriptor;

use serde_json::{Map, Value};

use self::{
    file::{Line, read_lines, reject_array},
    forms::Forms,
    message::{from_json, plain_integers},
    oddity::leaves,
    optional::Extra,
    relations::{last_step, plain_name},
    run::{Run, field_at},
    template::{
        Needs, change_texts, escape_references, is_word_char, placeholder_warning, spell_out,
    },
};
use crate::address::client_address;

/// The beginning of the `todo` that `ferry record` puts on a recorded write.
const WRITE_NOTE: &str = "verify repeats this write";

/// The samples of a file.
#[derive(Clone)]
pub(crate) struct Samples {
    /// The groups, in the order in which they are sent.
    pub(crate) groups: Vec<Group>,
    /// The numbers of the lines that are skipped because they have a `todo`.
    pub(crate) unfinished: Vec<usize>,
    /// The recorded lines among `unfinished`, by method.
    pub(crate) unapproved: BTreeMap<String, Vec<usize>>,
    /// Each warning, with the first line that it is about.
    pub(crate) warnings: BTreeMap<String, usize>,
}

/// Samples of one method that can be sent at once, because none uses the reply of another.
#[derive(Clone)]
pub(crate) struct Group {
    pub(crate) selector: String,
    pub(crate) samples: Vec<Sample>,
}

/// One example request, parsed from a line of the samples file.
#[derive(Clone)]
pub(crate) struct Sample {
    /// The line number in the file, from 1. It also identifies the sample.
    pub(crate) line: usize,
    /// The name by which later samples refer to this one's reply.
    pub(crate) name: Option<String>,
    pub(crate) selector: String,
    pub(crate) method: MethodDescriptor,
    pub(crate) errors: Rc<ReplyErrors>,
    pub(crate) effect: Effect,
    /// Whether the policy or the descriptors say that the method changes nothing.
    pub(crate) is_declared_read: bool,
    /// The request, with its placeholders. A legacy request is stored in the list form, since the
    /// server may know no other.
    pub(crate) request: Value,
    pub(crate) forms: Option<Rc<Forms>>,
    /// Whether the request was written in the legacy form.
    pub(crate) is_legacy: bool,
    /// Values that are added to the request if the server accepts them.
    pub(crate) optional: Vec<Extra>,
    pub(crate) needs: Needs,
    pub(crate) metadata: HeaderMap,
    /// Whether a real client made this call.
    pub(crate) is_recorded: bool,
    /// Whether `metadata` comes from a real client. That also holds for the read that
    /// `ferry record` adds below a recorded write.
    pub(crate) has_recorded_headers: bool,
    /// See [`Line::replaced`].
    pub(crate) replaced: BTreeMap<String, Value>,
    /// See [`Line::withheld`].
    pub(crate) withheld: BTreeMap<String, usize>,
    /// See [`Line::omitted`].
    pub(crate) omitted: Vec<String>,
}

impl Samples {
    pub(crate) fn all(&self) -> impl Iterator<Item = &Sample> + Clone {
        self.groups.iter().flat_map(|group| &group.samples)
    }

    /// Returns a copy in which each sample sets all its optional values.
    pub(crate) fn full(&self) -> Self {
        let mut full = self.clone();
        for sample in self.all().filter(|sample| !sample.optional.is_empty()) {
            full.replace(sample.with(&sample.optional));
        }
        full
    }

    /// Removes the recorded values of the headers that were `given` with `-H`, so that the given
    /// values apply. A value that the user wrote into a sample stays, with a warning if it differs.
    pub(crate) fn override_headers(&mut self, given: &HeaderMap) {
        for sample in self.groups.iter_mut().flat_map(|group| &mut group.samples) {
            for (name, value) in given {
                if sample.has_recorded_headers {
                    sample.metadata.remove(name);
                } else if sample.metadata.get(name).is_some_and(|own| own != value) {
                    let warning = format!(
                        "it is sent with its own {name}; remove that from its metadata to use the value of -H"
                    );
                    self.warnings.entry(warning).or_insert(sample.line);
                }
            }
        }
    }

    /// Replaces the sample that has the same line number as `sample`.
    pub(crate) fn replace(&mut self, sample: Sample) {
        let mut all = self.groups.iter_mut().flat_map(|group| &mut group.samples);
        if let Some(own) = all.find(|own| own.line == sample.line) {
            *own = sample;
        }
    }

    /// Returns a copy with only the samples that are `wanted`.
    pub(crate) fn only(&self, wanted: impl Fn(&Sample) -> bool) -> Self {
        let mut kept = self.clone();
        for group in &mut kept.groups {
            group.samples.retain(&wanted);
        }
        kept.groups.retain(|group| !group.samples.is_empty());
        kept
    }

    /// Returns the samples of one method.
    pub(crate) fn of<'a>(&'a self, selector: &'a str) -> impl Iterator<Item = &'a Sample> {
        self.all().filter(move |sample| sample.selector == selector)
    }

    /// Reads and checks the samples in `file`. A line without a method belongs to the `default`
    /// method, or else to the policy's only one.
    pub(crate) fn read(
        file: &Path,
        default: Option<&str>,
        policy: &Policy,
        descriptors: &Descriptors,
    ) -> Result<Self> {
        let only = (policy.methods.len() == 1).then(|| &policy.methods[0].path[1..]);
        let at = |line: usize| format!("{}: line {line}", file.display());
        let lines = read_lines(file, default.or(only))?;
        let has_names = lines.iter().any(|(_, line)| line.name.is_some());
        let mut samples = Self {
            groups: Vec::new(),
            unfinished: Vec::new(),
            unapproved: BTreeMap::new(),
            warnings: BTreeMap::new(),
        };
        let mut last_sent = None;
        for (number, mut line) in lines {
            // Ignore the `todo` of a recorded write if its rule has since been given `read: true`.
            let is_read = || {
                let selector =
                    selector_named(&line.method, policy, descriptors).unwrap_or_default();
                policy
                    .methods
                    .iter()
                    .any(|rule| rule.path[1..] == selector && rule.plan.shape().read)
            };
            let is_settled =
                |todo: &str| line.recorded && todo.starts_with(WRITE_NOTE) && is_read();
            if line.todo.as_deref().is_some_and(|todo| !is_settled(todo)) {
                samples.unfinished.push(number);
                if line.recorded {
                    samples
                        .unapproved
                        .entry(line.method)
                        .or_default()
                        .push(number);
                }
                last_sent = None;
                continue;
            }
            if !line.reads_back {
                let mut made = Needs::of(&line.request);
                made.replies.extend(line.name.clone());
                last_sent = Some((made, line.request.clone()));
            } else {
                let Some((made, write)) = &last_sent else {
                    continue;
                };
                relations::follow_key(&mut line.request, write);
                if !Needs::of(&line.request).without(made).is_empty() {
                    continue;
                }
            }

            for value in line.optional.values_mut().chain([&mut line.request]) {
                change_texts(value, &mut |text| {
                    if let Some(warning) = placeholder_warning(text, has_names) {
                        samples.warnings.entry(warning).or_insert(number);
                    }
                });
            }
            let sample = Sample::of(number, line, has_names, policy, descriptors);
            sample
                .and_then(|sample| samples.add(sample))
                .context(at(number))?;
        }
        if samples.groups.is_empty()
            && let Some(lines) = samples.unapproved.values().next()
        {
            bail!(
                "{}: the recorded writes from here on have a todo; do what it says, and remove it",
                at(lines[0])
            );
        }
        match samples.unfinished.first() {
            _ if !samples.groups.is_empty() => Ok(samples),
            Some(line) => bail!(
                "{}: fill in this sample, and remove its todo; or take samples from a client that calls {}, with `ferry record`",
                at(*line),
                client_address(policy)
            ),
            None => bail!(
                "{}: has no samples; write one JSON request a line, or point a client at {} and run `ferry record`",
                file.display(),
                client_address(policy)
            ),
        }
    }

    /// Adds `sample` to the last group of its method. Starts a new group if there is none after the
    /// groups whose replies the sample uses.
    fn add(&mut self, sample: Sample) -> Result<()> {
        let group_of = |name: &String| {
            let has_it = |it: &Sample| it.name.as_ref() == Some(name);
            let mut groups = self.groups.iter();
            groups.position(|group| group.samples.iter().any(has_it))
        };
        if let Some(name) = &sample.name {
            ensure!(
                !name.is_empty() && name.chars().all(is_word_char),
                "name {name:?}: must be letters, digits, - and _"
            );
            ensure!(
                group_of(name).is_none(),
                "name {name}: an earlier sample has it"
            );
        }
        let mut earliest = 0;
        for name in &sample.needs.replies {
            let group = group_of(name).with_context(|| {
                format!("no earlier sample has \"name\": \"{name}\", whose reply this one uses")
            })?;
            earliest = earliest.max(group + 1);
        }
        let full = sample.with(&sample.optional);
        for group in full.needs.replies.iter().filter_map(group_of) {
            earliest = earliest.max(group + 1);
        }
        let mut groups = self.groups[earliest..].iter_mut();
        match groups.rfind(|group| group.selector == sample.selector) {
            Some(group) => group.samples.push(sample),
            None => self.groups.push(Group {
                selector: sample.selector.clone(),
                samples: vec![sample],
            }),
        }
        Ok(())
    }
}

impl Sample {
    fn of(
        number: usize,
        line: Line,
        has_names: bool,
        policy: &Policy,
        descriptors: &Descriptors,
    ) -> Result<Self> {
        let selector = selector_named(&line.method, policy, descriptors)?;
        let method = descriptors.method(&selector).map_err(anyhow::Error::msg)?;
        let rule = policy.methods.iter().find(|it| it.path[1..] == selector);
        let is_declared_read = rule.is_some_and(|rule| rule.plan.shape().read)
            || ferry_draft::has_no_side_effects(&method);
        let header = |(name, value): (&String, &String)| {
            let both = HeaderName::try_from(name)
                .ok()
                .zip(HeaderValue::try_from(value).ok());
            both.ok_or_else(|| anyhow!("metadata {name}: must be a key with one line of text"))
        };
        reject_array(&line.request, method.input().full_name())?;
        let mut request = line.request;
        let mut optional = Value::Object(line.optional);
        let forms = rule.and_then(|rule| Forms::of(rule, method.input(), descriptors));
        let mut is_legacy = false;
        if let Some(forms) = &forms
            && let Some(lifted) = forms.to_list(&request)
        {
            is_legacy = true;
            request = lifted;
            optional = forms.to_list(&optional).unwrap_or(optional);
        }
        plain_integers(&mut request, &method.input());
        plain_integers(&mut optional, &method.input());
        spell_out(&mut request, &number.to_string());
        spell_out(&mut optional, &format!("optional{number}"));
        // If no sample has a name, `{{user.name}}` cannot refer to a reply, and is plain text.
        if !has_names {
            for value in [&mut request, &mut optional] {
                change_texts(value, &mut |text| *text = escape_references(text));
            }
        }
        let sample = Self {
            line: number,
            name: line.name,
            selector,
            effect: match is_declared_read {
                true => Effect::Read,
                false => Effect::of(&method),
            },
            errors: Rc::new(ReplyErrors::of(&method, rule)),
            method,
            is_declared_read,
            is_recorded: line.recorded && !line.reads_back,
            has_recorded_headers: line.recorded || line.reads_back,
            forms: forms.map(Rc::new),
            is_legacy,
            replaced: line.replaced,
            withheld: line.withheld,
            omitted: line.omitted,
            needs: Needs::of(&request),
            optional: Extra::all(&optional, &request),
            request,
            metadata: line.metadata.iter().map(header).collect::<Result<_>>()?,
        };
        for mut known in [sample.request.clone(), optional] {
            if known != Value::Object(Map::new()) {
                drop_references(&mut known);
                sample.encode(&Run::fresh().expand(&known)?)?;
            }
        }
        Ok(sample)
    }

    /// Returns the encoded request, with the placeholders filled in from `run`.
    pub(crate) fn message(&self, run: &mut Run) -> Result<Bytes> {
        self.encode(&run.expand(&self.request)?)
    }

    /// Converts an encoded `message` back to the legacy form, if the sample was written in that
    /// form.
    pub(crate) fn as_written(&self, message: Bytes) -> Bytes {
        match &self.forms {
            Some(forms) if self.is_legacy => forms.legacy_message(&message).unwrap_or(message),
            _ => message,
        }
    }

    /// Returns whether the reply depends on the form in which the sample is sent.
    pub(crate) fn has_legacy_reply(&self) -> bool {
        self.forms.as_deref().is_some_and(Forms::has_legacy_reply)
    }

    /// Returns `reply` with its part in the fields of both forms, so that later samples can refer
    /// to either.
    pub(crate) fn in_both_forms(&self, mut reply: Value) -> Value {
        if let Some(forms) = &self.forms {
            forms.mirror_part(&mut reply);
        }
        reply
    }

    /// Encodes `request` for the sample's method. Its placeholders must have been filled in.
    pub(crate) fn encode(&self, request: &Value) -> Result<Bytes> {
        Ok(from_json(request, &self.method.input())?.into())
    }

    /// Converts a JSON `pointer` into the request to a dotted path of proto field names.
    pub(crate) fn path_of(&self, pointer: &str) -> Option<String> {
        let mut within = Some(self.method.input());
        let mut names = Vec::new();
        for step in pointer.split('/').skip(1).filter(|step| *step != "0") {
            let field = within?
                .fields()
                .find(|field| [field.name(), field.json_name()].contains(&step))?;
            within = field.kind().as_message().cloned();
            names.push(field.name().to_owned());
        }
        Some(names.join("."))
    }

    /// Returns the keys by which this write names *existing records*: those that the server must have
    /// already, since no sample creates them. A read of the service takes each key, and none has a
    /// placeholder. Each key is the JSON pointers to its fields, and the likeliest key comes first.
    pub(crate) fn existing_keys(&self) -> Vec<Vec<String>> {
        if self.effect == Effect::Read {
            return Vec::new();
        }
        let keys = ferry_draft::read_keys(&self.method);
        keys.iter().filter_map(|key| self.fixed(key)).collect()
    }

    /// Returns the JSON pointers to the fields of `key`, or `None` if the request sets none of them, or
    /// one has a placeholder.
    fn fixed(&self, key: &ReadKey) -> Option<Vec<String>> {
        let mut own = leaves(&self.request);
        own.retain(|(pointer, _)| {
            self.path_of(pointer)
                .is_some_and(|path| key.paths.contains(&path))
        });
        let is_fixed = !own.is_empty() && own.iter().all(|(_, value)| Needs::of(value).is_empty());
        is_fixed.then(|| own.into_iter().map(|(pointer, _)| pointer).collect())
    }

    /// Returns whether this write creates a record that can be read, and seems only to refer to
    /// existing ones, as an order refers to its customer. No read of those shows a balance or a stock.
    pub(crate) fn only_refers(&self) -> bool {
        let keys = ferry_draft::read_keys(&self.method);
        let (existing, others): (Vec<_>, Vec<_>) =
            keys.iter().partition(|key| self.fixed(key).is_some());
        let is_set = |key: &&ReadKey| key.paths.iter().any(|path| self.sets(path));
        // A sample has a name if a later one needs its reply, as for an id that the server assigns.
        let can_be_read = others.iter().any(is_set) || self.name.is_some();
        self.effect == Effect::Create && can_be_read && !existing.iter().any(|key| key.has_balance)
    }

    /// Returns whether the request has a field such as `amount`, which the server may apply to a record.
    pub(crate) fn has_quantity(&self) -> bool {
        leaves(&self.request)
            .iter()
            .any(|(pointer, _)| names_quantity(pointer) && !is_key_name(last_step(pointer)))
    }

    /// Returns whether this is a write with fixed keys, which may name the server's real records.
    /// A new idempotency key does not make the record new.
    pub(crate) fn changes_real_records(&self) -> bool {
        let is_new_key = |(pointer, value): &(String, &Value)| {
            !Needs::of(value).is_empty() && !names_attempt(last_step(pointer))
        };
        let is_fixed_id = |(pointer, value): &(String, &Value)| {
            Needs::of(value).is_empty() && plain_name(pointer).ends_with("id")
        };
        let values = leaves(&self.request);
        // A quantity may go to the record of any fixed id, even if no read is known to take that id.
        let names_real = !self.existing_keys().is_empty()
            || self.has_quantity() && values.iter().any(is_fixed_id);
        self.effect != Effect::Read
            && !self.only_refers()
            && (names_real || !values.iter().any(is_new_key))
    }

    pub(crate) fn sets(&self, path: &str) -> bool {
        has_value(&self.request, path)
    }

    /// Returns the most records that one call writes: none for a read, and otherwise one for each
    /// element of the request's longest list, but at least one.
    pub(crate) fn records(&self) -> usize {
        match self.effect {
            Effect::Read => 0,
            _ => longest_list(&self.request).max(1),
        }
    }
}

/// Returns whether a list or a map of this `name` has several elements, at any depth of `request`.
pub(crate) fn has_several(request: &Value, name: &str) -> bool {
    let is_long = |list: &Value| match list {
        Value::Array(all) => all.len() > 1,
        Value::Object(all) => all.len() > 1,
        _ => false,
    };
    match request {
        Value::Array(all) => all.iter().any(|one| has_several(one, name)),
        Value::Object(fields) => {
            field_at(request, name).is_some_and(is_long)
                || fields.values().any(|one| has_several(one, name))
        }
        _ => false,
    }
}

fn longest_list(value: &Value) -> usize {
    match value {
        // A list of floats is a vector, which is one value and not several records.
        Value::Array(all) if all.iter().any(Value::is_f64) => 0,
        Value::Array(all) => all.iter().map(|it| longest_list(it).max(1)).sum(),
        Value::Object(fields) => fields.values().map(longest_list).max().unwrap_or(0),
        _ => 0,
    }
}

fn has_reference(value: &Value) -> bool {
    value.is_string() && !Needs::of(value).replies.is_empty()
}

/// Removes the values that refer to replies. Those are not known until the samples are sent, but
/// the rest of the request can be checked now.
fn drop_references(value: &mut Value) {
    match value {
        Value::Array(all) => {
            all.retain(|element| !has_reference(element));
            all.iter_mut().for_each(drop_references);
        }
        Value::Object(fields) => {
            fields.retain(|name, it| !has_reference(it) && !has_reference(&name.as_str().into()));
            fields.values_mut().for_each(drop_references);
        }
        _ => {}
    }
}

/// Returns the full selector of the method `name`, which may omit its service. Looks among the
/// policy's methods first, and then among the other unary methods, which a sample may call to
/// create or read records.
pub(crate) fn selector_named(
    name: &str,
    policy: &Policy,
    descriptors: &Descriptors,
) -> Result<String> {
    let name = ferry_policy::selector(name);
    let listed = Vec::from_iter(policy.methods.iter().map(|it| it.path[1..].to_owned()));
    let mut services = descriptors.own_services();
    let described = listed.iter().filter_map(|it| descriptors.method(it).ok());
    services.extend(described.map(|method| method.parent_service().clone()));
    let methods = services.iter().flat_map(|service| service.methods());
    let unary = methods.filter(|it| !it.is_client_streaming() && !it.is_server_streaming());
    let others = unary.map(|it| format!("{}/{}", it.parent_service().full_name(), it.name()));
    for mut known in [listed.clone(), others.collect()] {
        known.retain(|known| *known == name || known.rsplit('/').next() == Some(&name));
        known.sort();
        known.dedup();
        match &known[..] {
            [] => {}
            [selector] => return Ok(selector.clone()),
            _ => bail!("{name}: must name its service: {}", known.join(" or ")),
        }
    }
    bail!(
        "{name}: must be a unary method in the descriptors, or one of the policy's methods: {}",
        listed.join(", ")
    )
}

/// Returns whether `request` sets the field at a dotted `path`. If the path leads through a list,
/// any element may set it.
pub(crate) fn has_value(request: &Value, path: &str) -> bool {
    let mut values = vec![request];
    for step in path.split('.') {
        let found = values.into_iter().filter_map(|value| field_at(value, step));
        values = found
            .flat_map(|value| {
                value
                    .as_array()
                    .map_or(std::slice::from_ref(value), Vec::as_slice)
            })
            .collect();
    }
    values.iter().any(|value| !value.is_null())
}
