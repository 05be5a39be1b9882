//! The recording state of one method. A `Track` decodes each call that the `Recorder` offers,
//! passes it to the method's `Selection`, and describes the progress to the user.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
};

use bytes::Bytes;
use ferry_draft::Effect;
use ferry_draft::vocabulary::is_request_id;
use ferry_policy::{
    Descriptors, Method, Policy, ReplyErrors, Role, application_baggage, compare::in_json,
};
use ferry_proxy::accept::request::tap::{Exchange, has_single_form};
use http::HeaderMap;
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use serde_json::Value;
use tonic::Code;

use super::{
    other_form::OtherForm,
    selection::{ENOUGH, Heard, Selection},
};
use crate::{
    edit::draft::rule_of,
    samples::{
        forms::old_reply,
        message::{from_json, to_json, visit_fields},
        sharing::{Candidate, Separator, Sharing, mergeable, why_apart, why_only_lists},
    },
    trials::judge,
};

/// The most characters of an error that are shown.
const SHOWN_CHARS: usize = 200;

pub(crate) struct Track<'a> {
    pub(crate) selector: String,
    pub(crate) method: MethodDescriptor,
    pub(crate) rule: Option<&'a Method>,
    /// The message that `lift.from` names, if it is not the method's request type.
    pub(crate) legacy: Option<MessageDescriptor>,
    pub(crate) other_form: Option<OtherForm>,
    pub(crate) is_read: bool,
    pub(crate) selection: Selection<'a>,
    policy: &'a Policy,
    descriptors: &'a Descriptors,
    errors: ReplyErrors,
    /// Why the last unusable call could not be a sample.
    last_problem: Option<String>,
}

impl<'a> Track<'a> {
    pub(crate) fn new(
        selector: &str,
        method: MethodDescriptor,
        policy: &'a Policy,
        descriptors: &'a Descriptors,
    ) -> Self {
        let rule = rule_of(policy, selector);
        Self {
            selector: selector.to_owned(),
            is_read: rule.map_or(Effect::of(&method) == Effect::Read, |rule| {
                rule.plan.shape().read
            }),
            errors: ReplyErrors::of(&method, rule),
            selection: Selection::new(rule),
            last_problem: None,
            legacy: rule
                .and_then(|rule| ferry_draft::legacy_request(descriptors, rule))
                .filter(|legacy| legacy.full_name() != method.input().full_name()),
            other_form: rule.and_then(|rule| OtherForm::of(rule, &method)),
            method,
            rule,
            policy,
            descriptors,
        }
    }

    /// Returns the type of a client's `message`: the legacy form or the method's request.
    pub(crate) fn form_of(&self, message: &Bytes) -> MessageDescriptor {
        match (&self.legacy, self.rule) {
            (Some(legacy), Some(rule)) if has_single_form(&rule.plan, message) => legacy.clone(),
            _ => self.method.input(),
        }
    }

    pub(crate) fn has_other_form(&self) -> bool {
        self.other_form.as_ref().is_some_and(OtherForm::is_seen)
    }

    /// Offers a call, and returns the calls to save now.
    pub(crate) fn offer(&mut self, exchange: &Exchange) -> Vec<Heard> {
        // Look at failed calls too: the server may refuse them because it no longer knows their
        // form.
        if let Some(form) = &mut self.other_form
            && let Some(message) = exchange.request()
        {
            form.hear(&message);
        }
        if self.selection.is_full() {
            return Vec::new();
        }
        match self.hear(exchange) {
            Ok(heard) => self.selection.offer(heard).to_vec(),
            Err(problem) => {
                self.last_problem = Some(problem.chars().take(SHOWN_CHARS).collect());
                Vec::from_iter(self.miss(exchange))
            }
        }
    }

    fn miss(&mut self, exchange: &Exchange) -> Option<Heard> {
        if !self.is_read || self.rule.is_none() || exchange.status.code() != Code::NotFound {
            return None;
        }
        let heard = self.heard(exchange, &[]).ok()?;
        self.selection.offer_miss(heard)
    }

    fn hear(&self, exchange: &Exchange) -> Result<Heard, String> {
        if exchange.status.code() != Code::Ok {
            return Err(format!("got {}", judge::shown(&exchange.status)));
        }
        let reply = exchange.reply().unwrap_or_default();
        if let Some(error) = self.errors.find(&reply) {
            return Err(format!("got {error}"));
        }
        self.heard(exchange, &reply)
    }

    fn heard(&self, exchange: &Exchange, reply: &[u8]) -> Result<Heard, String> {
        let message = exchange
            .request()
            .ok_or("was over 4 MiB, arrived too slowly, or had an unknown compression")?;
        let kind = self.form_of(&message);
        let mut request = to_json(&message, &kind);
        let mut fields = BTreeSet::new();
        add_fields("request", &mut request, &kind, &mut fields);
        let output = self.method.output();
        let mut reply = in_json(reply, &output);
        add_fields("reply", &mut reply, &output, &mut fields);
        // Ignore request ids when deciding which calls can share a batch. Such calls merge once the
        // policy has a `call_id`, which `verify` then suggests.
        let mut piece = self.rule.and_then(|rule| mergeable(rule, &message));
        let mut anonymous = request.clone();
        if remove_request_ids(&mut anonymous)
            && let Some(rule) = self.rule
            && let Some(other) = from_json(&anonymous, &kind)
                .ok()
                .and_then(|message| mergeable(rule, &message.into()))
            && (rule.plan.shape().has_call_id()
                || piece
                    .as_ref()
                    .is_none_or(|own| own.partition() != other.partition()))
        {
            piece = Some(other);
            request = anonymous;
        }
        let headers = self.relevant(&exchange.headers);
        let names = exchange.headers.keys().map(ToString::to_string);
        // Do not list the protocol's headers as omitted. Every client sends them, and so does
        // `verify`.
        let omitted = names.filter(|name| {
            !headers.contains_key(name)
                && self.policy.metadata.role(name) != Role::Dropped
                && !name.starts_with("grpc-")
                && name.as_str() != http::header::USER_AGENT.as_str()
        });
        Ok(Heard {
            omitted: omitted.collect(),
            content: BuildHasherDefault::<DefaultHasher>::new()
                .hash_one((request.to_string(), &headers)),
            call: Candidate {
                message,
                headers,
                old_reply: self.rule.and_then(|rule| old_reply(rule, &reply, &output)),
            },
            piece,
            fields,
        })
    }

    /// Returns the `headers` that affect merging: those that all calls of a batch must share, and
    /// those that keep a call unbatched.
    fn relevant(&self, headers: &HeaderMap) -> BTreeMap<String, String> {
        let mut relevant = BTreeMap::new();
        // Skip `user-agent`, or `verify` would demand it as it does a credential.
        for name in headers
            .keys()
            .filter(|name| *name != http::header::USER_AGENT)
        {
            let values = match self.policy.metadata.role(name.as_str()) {
                Role::Identity | Role::Alone => {
                    Vec::from_iter(headers.get_all(name).iter().cloned())
                }
                Role::Baggage => Vec::from_iter(application_baggage(headers.get_all(name))),
                _ => Vec::new(),
            };
            if !values.is_empty() {
                let values = Vec::from_iter(
                    values
                        .iter()
                        .map(|value| String::from_utf8_lossy(value.as_bytes())),
                );
                relevant.insert(name.to_string(), values.join(","));
            }
        }
        relevant
    }

    /// Returns the causes that keep the saved calls in separate batches under the current policy.
    pub(crate) fn separators(&self) -> Vec<Separator> {
        let calls = Vec::from_iter(self.selection.saved.iter().map(|heard| heard.call.clone()));
        let sharing = self.rule.map(|rule| Sharing {
            rule,
            metadata: &self.policy.metadata,
            request: self.method.input(),
            had_lift: rule.plan.lift().is_some(),
            // A recorded call has no placeholders yet, whether or not it creates its record.
            are_existing: false,
            only_lists: why_only_lists(rule, &calls, self.descriptors),
        });
        sharing
            .map(|sharing| sharing.separators(&calls))
            .unwrap_or_default()
    }

    pub(crate) fn was_called(&self) -> bool {
        !self.selection.saved.is_empty() || self.last_problem.is_some()
    }
}

impl fmt::Display for Track<'_> {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}: ", self.selector)?;
        if let Some(form) = self.other_form.as_ref().filter(|form| form.is_seen()) {
            return write!(to, "{form}");
        }
        let largest = self.selection.largest_batch();
        match (self.selection.saved.len(), &self.last_problem) {
            (0, None) => write!(to, "no calls"),
            (0, Some(problem)) => write!(to, "no samples; the last call {problem}"),
            (1, _) => write!(to, "1 sample; needs calls that differ from it"),
            (saved, _) if self.selection.is_enough() => {
                write!(to, "{saved} samples, which is enough")
            }
            (saved, _) if largest > 1 => write!(
                to,
                "{saved} samples; a batch of them has {largest}, and {ENOUGH} would be better"
            ),
            (saved, _) => write!(
                to,
                "{saved} samples, but {}",
                why_apart(&self.separators()).unwrap_or("no two can share a batch".into())
            ),
        }
    }
}

fn add_fields(
    side: &str,
    message: &mut Value,
    kind: &MessageDescriptor,
    fields: &mut BTreeSet<String>,
) {
    visit_fields(message, kind, &mut |field, value| {
        fields.insert(format!("{side} {}", field.full_name()));
        if field.kind().as_enum().is_some()
            && let Some(choice) = value.as_str()
        {
            fields.insert(format!("{side} {} {choice}", field.full_name()));
        }
    });
}

/// Removes the fields that are named like request ids, at any depth outside lists. Returns whether
/// there were any.
fn remove_request_ids(message: &mut Value) -> bool {
    let Some(fields) = message.as_object_mut() else {
        return false;
    };
    let before = fields.len();
    fields.retain(|name, _| !is_request_id(name));
    let mut has_removed = fields.len() < before;
    for inner in fields.values_mut() {
        has_removed |= remove_request_ids(inner);
    }
    has_removed
}
