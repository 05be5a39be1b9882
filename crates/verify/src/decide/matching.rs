//! Chooses `reply.match`, which says how each caller's part of a reply is found, and
//! `reply.missing`, which says what a missing part means. `Case::conclude` runs this check.

use ferry_draft::Effect;
use ferry_draft::edit::{Edit, Key};
use ferry_wire::{Matching, ValueType};

use serde_json::{Map, Value, json};

use super::{
    conclusion::{Inquiry, Need},
    keys::Keys,
    reason::{Reason, Severity, Unknown},
};
use crate::{
    edit::draft::Draft,
    trials::judge::{self, Order},
};

/// A candidate for `reply.match`: its settings, and the draft that has them.
pub(crate) struct Match<'a> {
    settings: Vec<Edit>,
    pub(crate) draft: Draft<'a>,
}

/// Returns the candidates for `reply.match` with which the policy loads, the preferred one first.
///
/// A read prefers a key, since a call whose part is in doubt is simply resent. A write prefers
/// position: a write in doubt fails, and an alias of its key would put it in doubt.
pub(crate) fn matches<'a>(draft: &Draft<'a>, selector: &str, keys: &Keys) -> Vec<Match<'a>> {
    let rule = draft.rule(selector);
    if rule.plan.reply().split.is_none() {
        return Vec::new();
    }
    let mut values = keys.matches();
    if let Some(written) = draft.file.get(selector, Key::Match)
        && let Some(pairs) = written["key"].as_object()
    {
        let is_too_wide = !rule.plan.shape().read
            && pairs.len() > 1
            && !pairs.keys().all(|entry| keys.may_widen_key(entry));
        let value = json!({"key": pairs});
        values.retain(|other| *other != value);
        values.insert(if is_too_wide { values.len() } else { 0 }, value);
    }
    let mut all = Vec::from_iter(values.into_iter().map(|value| Edit::set(Key::Match, value)));

    all.insert(
        if rule.plan.shape().read { all.len() } else { 0 },
        by_position(),
    );
    let loaded = |matching: Edit| {
        let mut settings = vec![matching];
        let mut loaded = draft.with(selector, &settings);
        if loaded.is_err() && draft.has(selector, Key::Sort) && !draft.has(selector, Key::EntryKey)
        {
            let written = draft.file.get(selector, Key::Match)?;
            let key = Vec::from_iter(written["key"].as_object()?.keys().cloned());
            settings.push(Edit::set(Key::EntryKey, key));
            loaded = draft.with(selector, &settings);
        }
        Some(Match {
            settings,
            draft: loaded.ok()?,
        })
    };
    all.into_iter().filter_map(loaded).collect()
}

/// Returns whether `--write` may choose the rule's `reply.match`: the reply has parts, and the
/// setting is missing or only inferred.
pub(crate) fn is_match_open(draft: &Draft<'_>, selector: &str) -> bool {
    let rule = draft.rule(selector);
    let is_written = draft.has(selector, Key::Match) && !rule.plan.shape().is_inferred;
    rule.plan.reply().split.is_some() && !is_written
}

impl<'d> Inquiry<'_, 'd> {
    /// Proposes the first candidate for `reply.match` that gives each caller its own part, if the
    /// setting is open or wrong. If the rule is left to match by position, checks that the trials
    /// confirm the order.
    pub(super) fn decide_match(&mut self, known: Option<Vec<Match<'d>>>) {
        let (case, selector) = (self.case, self.case.selector());
        if self.rule().plan.reply().split.is_none() {
            return;
        }
        let is_open = is_match_open(&self.draft, selector);
        let is_right = self.judgement.divides_rightly();
        if is_open || !is_right {
            for found in known.unwrap_or_else(|| matches(&self.draft, selector, case.keys)) {
                let Some(settings) = self.fits(found) else {
                    continue;
                };
                let need = if is_right {
                    Need::Record
                } else {
                    Need::Required
                };
                let why = "with this, each caller gets its own part".to_owned();
                let matching = Edit::lines(&settings[..1]);
                self.propose(why, need, settings);
                if is_open && self.fails_aliases() {
                    self.object(Reason::KeyAliases {
                        matching,
                        wide_key: self.wide_key(),
                        severity: if is_right {
                            Severity::Doubt
                        } else {
                            Severity::Failure
                        },
                    });
                    // Do not write the key: a later run would take it for the user's choice.
                    self.conclusion.settings.retain(|it| it.key != Key::Match);
                }
                return;
            }
        }
        let is_by_position = matches!(self.rule().plan.shape().matching, Matching::Position(_));
        if !is_by_position && !is_right && self.may_go_by_position() {
            self.object(Reason::KeyFindsNoParts);
        }
        if !is_right || !is_by_position {
            return;
        }
        match judge::order(case.baseline, &case.evidence.trials, self.rule()) {
            Order::Unknown if is_open => self.ask(Unknown::Order, true),
            // No trial can prove the order, so a written `position` is the owner's promise.
            Order::Unknown => self.conclusion.is_order_promised = true,
            Order::Untested => self.ask(Unknown::OrderOfEqualParts, is_open),
            Order::Confirmed | Order::Irrelevant => {}
        }
    }

    /// Doubts a written `reply.match` that pairs two different fields, and passes only because the
    /// samples give them the same value.
    pub(super) fn paired_fields(&mut self) {
        let Matching::Key(pairs) = &self.rule().plan.shape().matching else {
            return;
        };
        let mut names = pairs.iter().map(|pair| (&pair.entry.name, &pair.part.name));
        let Some((entry, part)) =
            names.find(|(entry, part)| self.case.keys.is_mispaired(entry, part))
        else {
            return;
        };
        self.doubt_key(Reason::SettingRefuted {
            path: Key::Match,
            why: format!(
                "it pairs {entry} with {part}, which only the samples give the same value"
            ),
            severity: Severity::Doubt,
        });
    }

    /// Returns whether the trials neither refute nor confirm `match: position`.
    fn may_go_by_position(&self) -> bool {
        let (case, selector) = (self.case, self.case.selector());
        let all = matches(&self.draft, selector, case.keys);
        let mut found = all
            .iter()
            .filter(|found| found.settings[0] == by_position());
        found.any(|Match { draft, .. }| {
            case.judge(draft).divides_rightly()
                && judge::order(case.baseline, &case.evidence.trials, draft.rule(selector))
                    == Order::Unknown
        })
    }

    /// Returns whether the method is an update whose parts are found only by a string key. A call
    /// that uses an alias of its key, such as `users/me`, would then fail, and no trial can guess
    /// aliases. Other writes are exempt: a create names its record itself, and a delete can be
    /// repeated.
    fn fails_aliases(&self) -> bool {
        let rules = self.rule().plan.shape();
        let Matching::Key(key) = &rules.matching else {
            return false;
        };
        let effect = self.case.baseline.templates[0].sample.effect;
        effect == Effect::Update
            && !rules.is_in_order
            && key
                .iter()
                .any(|pair| matches!(pair.entry.value, ValueType::Text))
    }

    /// Returns the settings with which the candidate `found` gives each caller its own part, or
    /// `None` if it does not. They may include `reply.missing`.
    fn fits(&self, found: Match<'d>) -> Option<Vec<Edit>> {
        let (case, selector) = (self.case, self.case.selector());
        let mut settings = found.settings;
        let mut is_right = case.judge(&found.draft).divides_rightly();
        if settings[0] == by_position() {
            let rule = found.draft.rule(selector);
            is_right = is_right
                && judge::order(case.baseline, &case.evidence.trials, rule) == Order::Confirmed;
            if is_right && let Some(checked) = self.checked_position() {
                return Some(vec![checked]);
            }
        } else if !is_right && !self.has(Key::Missing) && self.has_single_calls() {
            let missing = [not_found()];
            if let Ok(draft) = found.draft.with(selector, &missing) {
                is_right = case.judge(&draft).divides_rightly();
                settings.extend(missing);
            }
        }
        is_right.then_some(settings)
    }

    /// Returns a `reply.match` that checks the positions by a key, if one passes the trials. That
    /// is safer than plain `position`, since a server may sort the parts by a field that no sample
    /// sets.
    fn checked_position(&self) -> Option<Edit> {
        let values = self
            .composite_key()
            .into_iter()
            .chain(self.case.keys.in_order());
        values
            .map(|value| Edit::set(Key::Match, value))
            .find(|checked| {
                let draft = self
                    .draft
                    .with(self.case.selector(), std::slice::from_ref(checked));
                draft.is_ok_and(|draft| self.case.judge(&draft).divides_rightly())
            })
    }

    /// Returns a `reply.match` that checks the positions by those fields of the written key that
    /// may widen a key, if there are several.
    fn composite_key(&self) -> Option<Value> {
        let written = self.draft.file.get(self.case.selector(), Key::Match)?;
        let pairs = written["key"]
            .as_object()?
            .iter()
            .filter(|(entry, _)| self.case.keys.may_widen_key(entry));
        let pairs = Map::from_iter(pairs.map(|(entry, part)| (entry.clone(), part.clone())));
        (pairs.len() > 1).then(|| json!({"key": pairs, "in_order": true}))
    }

    /// Returns whether each call has exactly one entry. Only then is `reply.missing` tried: a list
    /// with some absent records may get another answer than a call for an absent record.
    fn has_single_calls(&self) -> bool {
        self.rule().plan.wrap().is_some()
    }
}

fn not_found() -> Edit {
    Edit::set(Key::Missing, "NOT_FOUND")
}

fn by_position() -> Edit {
    Edit::set(Key::Match, "position")
}
