//! Implements `ferry record`, which turns a few of the calls that pass through the proxy into
//! samples. The `ferry` binary runs the proxy, and offers the calls to a [`Recorder`].

mod journal;
mod other_form;
mod secrets;
mod selection;
mod track;
mod writes;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    path::Path,
    sync::Arc,
};

use anyhow::{Context as _, Result};
use ferry_draft::Effect;
use ferry_draft::vocabulary::is_idempotency_key;
use ferry_policy::{Descriptors, Mode, Policy};
use ferry_proxy::accept::request::tap::Exchange;
use ferry_wire::Plan;
use serde_json::Value;

use self::{
    journal::Journal,
    secrets::{Secrets, has_token},
    track::Track,
    writes::{Digits, make_replayable, read_like, renew_idempotency_keys},
};
use crate::{
    credentials::may_be_credential,
    edit::draft::{rule_of, short_name},
    owner::presumed_writes,
    samples::{
        file::Line,
        message::to_json,
        oddity::leaves,
        selector_named,
        sharing::Candidate,
        template::{Needs, change_texts, literal},
    },
};

/// The number of calls from which an unrecorded unary method is reported as busy. A streaming
/// method is reported from its first call.
const BUSY_CALLS: u64 = 10;
/// The most busy methods that one report names.
const MAX_NAMED: usize = 10;
/// Selects calls of the recorded methods, and saves them as samples.
pub struct Recorder<'a> {
    policy: &'a Policy,
    descriptors: &'a Descriptors,
    /// The state of each recorded method, by its path.
    tracks: BTreeMap<String, Track<'a>>,
    journal: Journal,
    /// For each header that is not stored, its distinct values in the saved calls. A sample holds
    /// only the position of its value in this list, from 1.
    withheld: BTreeMap<String, Vec<String>>,
    /// Whether requests are saved with their secrets.
    keeps_secrets: bool,
    secrets: Secrets,
    /// The methods with a saved request that still seems to contain a token, as in bytes or in a
    /// field that the descriptors lack.
    with_tokens: BTreeSet<String>,
    digits: BTreeMap<String, Digits>,
    /// For each write, the field whose recorded values were replaced with new keys.
    replaced: BTreeMap<String, String>,
    /// For each method, the state that [`Self::news`] last reported: the number of samples, or
    /// `usize::MAX` once there are enough, and whether clients send another form.
    reported: BTreeMap<String, (usize, bool)>,
}

impl<'a> Recorder<'a> {
    /// Creates a recorder for the methods of `policy`, and the `others` that the user has named. It
    /// appends samples to `file`.
    pub fn open(
        file: &Path,
        policy: &'a Policy,
        descriptors: &'a Descriptors,
        others: &[String],
    ) -> Result<Self> {
        let mut paths = Vec::from_iter(policy.methods.iter().map(|rule| rule.path.clone()));
        paths.extend(policy.limited.iter().map(|method| method.path.clone()));
        for name in others {
            paths.push(format!(
                "/{}",
                selector_named(name, policy, descriptors).context("--method")?
            ));
        }
        let track = |path: &String| {
            Some((
                path.clone(),
                Track::new(
                    &path[1..],
                    descriptors.method(&path[1..]).ok()?,
                    policy,
                    descriptors,
                ),
            ))
        };
        let only = (policy.methods.len() == 1).then(|| &policy.methods[0].path[1..]);
        Ok(Self {
            policy,
            descriptors,
            tracks: paths.iter().filter_map(track).collect(),
            journal: Journal::open(file, only)?,
            withheld: BTreeMap::new(),
            keeps_secrets: false,
            secrets: Secrets::default(),
            with_tokens: BTreeSet::new(),
            digits: BTreeMap::new(),
            replaced: BTreeMap::new(),
            reported: BTreeMap::new(),
        })
    }

    /// Makes the recorder save the secrets in requests, which it otherwise replaces.
    pub const fn keep_secrets(&mut self) {
        self.keeps_secrets = true;
    }

    /// Returns the paths of the methods whose calls should be offered to the recorder.
    pub fn paths(&self) -> impl Iterator<Item = String> {
        self.tracks.keys().cloned()
    }

    /// Returns the path and the plan of each method whose legacy form is another message than the
    /// upstream's request. The proxy must lift such calls before it forwards them.
    pub fn lifts(&self) -> impl Iterator<Item = (String, Arc<Plan>)> {
        let tracks = self.tracks.values().filter(|track| track.legacy.is_some());
        let rules = tracks.filter_map(|track| track.rule);
        rules
            .filter(|rule| rule.mode != Mode::Off)
            .map(|rule| (rule.path.clone(), Arc::clone(&rule.plan)))
    }

    /// Returns advice on how to complete each rule whose clients send a form that the descriptors
    /// lack. `folder` is the policy's directory.
    pub fn rules_to_complete(&self, folder: &Path) -> Vec<String> {
        let forms = self
            .tracks
            .values()
            .filter_map(|track| track.other_form.as_ref());
        forms
            .filter_map(|form| form.advice(self.policy, folder))
            .collect()
    }

    /// Saves this call as a sample if it is useful, along with any earlier calls that it makes
    /// useful.
    pub fn offer(&mut self, exchange: &Exchange) -> Result<()> {
        let chosen = self
            .tracks
            .get_mut(&exchange.path)
            .map(|track| track.offer(exchange));
        for heard in chosen.unwrap_or_default() {
            let mut lines = self.lines(&exchange.path, heard.call);
            lines[0].omitted = heard.omitted;
            let is_same = |known: &Line| {
                known.recorded
                    && (&known.method, &known.request, &known.metadata)
                        == (&lines[0].method, &lines[0].request, &lines[0].metadata)
            };
            if !self.journal.earlier.iter().any(is_same) {
                self.journal.append(&lines)?;
            }
        }
        Ok(())
    }

    /// Returns the sample for a `call` to `path`. For a write, a read of its record follows if one
    /// can be derived.
    fn lines(&mut self, path: &str, call: Candidate) -> Vec<Line> {
        let track = &self.tracks[path];
        let form = track.form_of(&call.message);
        let redacted = self.secrets.replaced_in(&call.message, &form);
        let message = redacted
            .filter(|_| !self.keeps_secrets)
            .unwrap_or(call.message);
        let mut line = Line {
            method: track.selector.clone(),
            recorded: true,
            request: to_json(&message, &form),
            ..Line::default()
        };
        change_texts(&mut line.request, &mut |text| *text = literal(text));
        if has_token(&String::from_utf8_lossy(&message)) {
            self.with_tokens.insert(track.selector.clone());
        }
        for (name, value) in call.headers {
            if !may_be_credential(&name, &value) {
                line.metadata.insert(name, value);
                continue;
            }
            let values = self.withheld.entry(name.clone()).or_default();
            let place = values.iter().position(|known| *known == value);
            line.withheld
                .insert(name, place.unwrap_or(values.len()) + 1);
            if place.is_none() {
                values.push(value);
            }
        }
        if track.is_read {
            return vec![line];
        }

        let renew =
            ferry_draft::field_to_renew(self.descriptors, &track.method, track.rule, &line.request);
        let mut idempotency_keys = ferry_draft::idempotency_keys(
            self.descriptors,
            &track.method,
            track.rule,
            &line.request,
        );
        if renew.as_ref().is_some_and(|(_, is_scope)| *is_scope) {
            // `verify` can use a new scope only if the write has no other placeholder, so renew only
            // what the server must not see twice.
            idempotency_keys.retain(|path| is_idempotency_key(path));
        }
        let renewed = renew.as_ref().map(|(path, _)| path.clone());
        make_replayable(
            &mut line,
            self.journal.next_number,
            renew,
            &form,
            self.digits.entry(path.to_owned()).or_default(),
        );
        let read = self.read_back(track, &mut line);
        renew_idempotency_keys(
            &mut line,
            self.journal.next_number,
            &idempotency_keys,
            &form,
        );
        if let Some(path) = renewed.filter(|_| !line.replaced.is_empty()) {
            self.replaced.insert(track.selector.clone(), path);
        }
        [line].into_iter().chain(read).collect()
    }

    /// Returns a sample that reads the record of `write`. Gives `write` a name if that read needs
    /// its reply.
    fn read_back(&self, track: &Track<'_>, write: &mut Line) -> Option<Line> {
        let name = format!("r{}", self.journal.next_number);
        let drafts = self
            .journal
            .earlier
            .iter()
            .filter(|line| !line.recorded && !line.reads_back);
        let drafts = Vec::from_iter(drafts.filter_map(|draft| {
            let selector = selector_named(&draft.method, self.policy, self.descriptors).ok()?;
            Some((self.descriptors.method(&selector).ok()?, draft))
        }));
        let drafted = drafts
            .iter()
            .find(|(method, _)| *method == track.method)
            .and_then(|(_, draft)| {
                let mut reads = drafts.iter().filter(|(method, _)| {
                    Effect::of(method) == Effect::Read && *method != track.method
                });
                reads.find_map(|(method, read)| {
                    Some((method.clone(), read_like(write, &name, draft, read)?))
                })
            });
        // If the write got no placeholder, accept a read with fixed values too. The write's todo
        // asks the owner to put a placeholder into its key, and `verify` then copies that into the
        // read.
        let has_old_keys = Needs::of(&write.request).is_empty();
        let names_record = |request: &Value| {
            !Needs::of(request).is_empty() || has_old_keys && !leaves(request).is_empty()
        };
        let (method, request) = ferry_draft::read_backs(
            self.descriptors,
            &track.method,
            track.rule,
            &write.request,
            drafted,
        )
        .into_iter()
        .find(|(_, request)| names_record(request))?;
        if !Needs::of(&request).replies.is_empty() {
            write.name = Some(name);
        }
        Some(Line {
            method: format!("{}/{}", method.parent_service().full_name(), method.name()),
            reads_back: true,
            request,
            metadata: write.metadata.clone(),
            ..Line::default()
        })
    }

    /// Returns a line for each method whose state has changed since the last call, and for each
    /// newly busy method. `counts` has the number of calls for every path.
    pub fn news(&mut self, counts: &BTreeMap<String, u64>) -> Vec<String> {
        let mut news = Vec::new();
        for (path, track) in self.tracks.iter().filter(|(_, track)| track.was_called()) {
            let saved = if track.selection.is_enough() {
                usize::MAX
            } else {
                track.selection.saved.len()
            };
            let state = (saved, track.has_other_form());
            if self.reported.insert(path.clone(), state) != Some(state) {
                news.push(track.to_string());
            }
        }
        if !news.is_empty()
            && self
                .tracks
                .values()
                .all(|track| !track.was_called() || track.selection.is_enough())
        {
            news.push(
                "That is enough for the methods called so far. Calls are forwarded until Ctrl-C."
                    .into(),
            );
        }
        for (path, line) in self.busy(counts) {
            if self.reported.insert(path, (0, false)).is_none() {
                news.push(line);
            }
        }
        news
    }

    /// Returns the busiest methods that are not recorded, each as its path and a line that says
    /// why.
    fn busy(&self, counts: &BTreeMap<String, u64>) -> Vec<(String, String)> {
        let mut others =
            Vec::from_iter(counts.iter().filter(|(path, _)| {
                !self.tracks.contains_key(*path) && !path.starts_with("/grpc.")
            }));
        others.sort_by_key(|(_, calls)| std::cmp::Reverse(**calls));
        let line = |(path, calls): (&String, &u64)| {
            let selector = path.trim_start_matches('/');
            let why = match self.descriptors.method(selector) {
                Ok(method) if method.is_client_streaming() || method.is_server_streaming() => {
                    "it streams, so it cannot batch"
                }
                _ if *calls < BUSY_CALLS => return None,
                Err(_) if rule_of(self.policy, selector).is_some() => {
                    "the policy has no descriptors for it"
                }
                _ => "it is not in the policy",
            };
            Some((
                path.clone(),
                format!(
                    "{selector}: {calls} {} not recorded: {why}",
                    if *calls == 1 { "call" } else { "calls" }
                ),
            ))
        };
        others
            .into_iter()
            .filter_map(line)
            .take(MAX_NAMED)
            .collect()
    }

    /// Returns the final report: the state of each method, and the warnings and questions for the
    /// user.
    pub fn summary(&self, counts: &BTreeMap<String, u64>) -> Vec<String> {
        let mut lines = Vec::from_iter(self.tracks.values().map(Track::to_string));
        lines.extend(self.busy(counts).into_iter().map(|(_, line)| line));
        lines.extend(self.lines_about_secrets());
        for (selector, field) in &self.replaced {
            lines.push(format!(
                "{}: {field} was replaced with new values. If it must name a record that exists, put back the value \
                 under \"replaced\".",
                short_name(self.policy, selector)
            ));
        }
        let presumed = self.tracks.values().filter(|track| {
            !track.selection.saved.is_empty()
                && track
                    .rule
                    .is_some_and(|rule| presumed_writes::by_name(rule, &track.method))
        });
        lines.extend(presumed_writes::lines(&Vec::from_iter(
            presumed.map(|track| short_name(self.policy, &track.selector)),
        )));
        if self
            .tracks
            .values()
            .any(|track| !track.is_read && !track.selection.saved.is_empty())
        {
            lines.push(
                "Recorded writes have a todo. verify skips each until you remove that.".into(),
            );
        }
        lines
    }

    fn lines_about_secrets(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let mut stored = Vec::from_iter(self.secrets.fields.iter().cloned());
        if !self.keeps_secrets && !stored.is_empty() {
            lines.push(format!(
                "Stand-ins replace the secrets in {}. If the server checks them, put in values for testing, or record with --keep-secrets.",
                mem::take(&mut stored).join(", ")
            ));
        }
        stored.extend(
            self.with_tokens
                .iter()
                .map(|selector| format!("a request of {selector}")),
        );
        if !stored.is_empty() {
            lines.push(format!(
                "Warning: the file may hold credentials, in {}.",
                stored.join(", ")
            ));
        }
        lines
    }

    /// Returns whether any call has been saved.
    pub fn has_samples(&self) -> bool {
        self.tracks
            .values()
            .any(|track| !track.selection.saved.is_empty())
    }

    /// Returns the names of the headers that saved calls had, and that were not stored because they
    /// may be credentials.
    pub fn withheld(&self) -> Vec<String> {
        self.withheld.keys().cloned().collect()
    }
}
