//! Trials of two writes to one key in a batch, against the same calls made one after the other.

use std::rc::Rc;

use anyhow::Result;
use ferry_layers::wire::Scan;
use ferry_policy::{Method, vocabulary::is_clock};

use super::{
    baseline::{Call, Outcome},
    compare::Answer,
    evidence::Evidence,
    flaw::Flaw,
    judge::{self, Judgement, Split},
    lab::Lab,
    trial::{Entry, Purpose, Trial},
};
use crate::samples::{
    oddity::{Oddity, leaves},
    run::as_text,
    sharing::dotted,
};

/// The most changed calls that are tried, each before and after a valid one.
const MAX_CHANGES: usize = 5;
/// A trial makes its two calls three times, and each read-back may repeat one. Two more may check the server.
const CALLS_A_TRIAL: usize = 3 * (2 + 1) + 2;
/// The most calls of all these trials, with those that only show a key.
pub(super) const MAX_CALLS: usize = (1 + 2 * MAX_CHANGES) * CALLS_A_TRIAL + 4;

/// Whether the server treats a batch as it does calls in sequence.
pub(crate) enum Sequences {
    Agree,
    /// The trials could show nothing, for this reason.
    Unknown(&'static str),
    /// A trial differed in this way.
    Differ(String),
}

/// A valid call, and one with the same key and this `oddity`.
#[derive(Clone, Copy)]
struct Pair<'a> {
    template: usize,
    oddity: &'a Oddity,
    is_valid_first: bool,
}

/// Tries the calls that the rule `apart` keeps apart, and judges their batches under the rule `merged`.
pub(crate) async fn run(
    lab: &Lab<'_>,
    evidence: &Evidence,
    apart: &Method,
    merged: &Method,
) -> Result<Sequences> {
    let fresh = [
        lab.call(0, &Oddity::None).await?,
        lab.call(0, &Oddity::None).await?,
    ];
    let has_new_keys = lab.is_scoped
        || matches!(&fresh, [Some(one), Some(other)] if !share_key(apart, one, other));
    if !has_new_keys || !lab.can_read_back() {
        return Ok(Sequences::Unknown(
            "that needs samples with {{run}} in the key, and a read of what they write",
        ));
    }
    let mut verdict = Sequences::Unknown("the server accepted no two writes to one key");
    for pair in pairs(lab, evidence, apart).await? {
        let Some(trial) = lab.server.patiently(async || pair.send(lab).await).await? else {
            continue;
        };
        if let Some(how) = difference(lab, evidence, &trial, merged) {
            return Ok(Sequences::Differ(how));
        }
        if judge::answers_all(lab, &trial, merged) {
            verdict = Sequences::Agree;
        }
    }
    Ok(verdict)
}

/// Two identical calls, as a call and its retry, and then pairs that differ outside the key.
async fn pairs<'a>(lab: &Lab<'_>, evidence: &'a Evidence, apart: &Method) -> Result<Vec<Pair<'a>>> {
    let mut pairs = vec![Pair {
        template: 0,
        oddity: &Oddity::None,
        is_valid_first: true,
    }];
    let mut changes = evidence.changes();
    // All changes are made to one template.
    let Some(&(template, _)) = changes.first() else {
        return Ok(pairs);
    };
    let Some(call) = lab.call(template, &Oddity::None).await? else {
        return Ok(pairs);
    };
    let pair = |oddity, is_valid_first| Pair {
        template,
        oddity,
        is_valid_first,
    };
    changes.retain(|(_, oddity)| {
        let calls = pair(oddity, true).calls(lab, call.clone());
        calls.is_some_and(|[one, other]| share_key(apart, &one, &other))
    });
    // The last one stays, since it is a refused call if there is any.
    if changes.len() > MAX_CHANGES {
        changes.drain(MAX_CHANGES - 1..changes.len() - 1);
    }
    for (_, oddity) in changes {
        pairs.extend([pair(oddity, true), pair(oddity, false)]);
    }
    Ok(pairs)
}

fn share_key(rule: &Method, one: &Call, other: &Call) -> bool {
    let keys = |call: &Call| match rule.plan.scan(call.piece.message()) {
        Ok(Scan::Merge(piece)) => piece.match_keys().unwrap_or(piece.key_hashes()).to_vec(),
        _ => Vec::new(),
    };
    let others = keys(other);
    keys(one).iter().any(|key| others.contains(key))
}

impl Pair<'_> {
    /// Both calls in their order. They share a run, so that each answer is masked by the values of both.
    fn calls(self, lab: &Lab<'_>, mut valid: Call) -> Option<[Call; 2]> {
        let sample = lab.templates[self.template].sample;
        let (piece, oddity) = match self.oddity {
            Oddity::None => (valid.piece.clone(), Oddity::Repeated),
            changed => (lab.piece(sample, changed, &mut valid.run)?, changed.clone()),
        };
        let other = Call {
            piece,
            oddity,
            ..valid.clone()
        };
        if self.is_valid_first {
            return Some([valid, other]);
        }
        // It meets an existing record, so its error says nothing of the server's health.
        valid.oddity = Oddity::Repeated;
        Some([other, valid])
    }

    fn valid_place(self) -> usize {
        usize::from(!self.is_valid_first)
    }

    /// What new calls of this kind get one after the other, and what is stored after both.
    async fn directly(self, lab: &Lab<'_>) -> Result<Option<[Rc<Outcome>; 2]>> {
        let send = async |valid: Call| {
            let Some(calls) = self.calls(lab, valid) else {
                return Ok(None);
            };
            let answers = [lab.send(&calls[0]).await?, lab.send(&calls[1]).await?];
            let stored = lab.read_back(&calls[self.valid_place()]).await?;
            Ok(Some(answers.map(|answer| {
                Rc::new(Outcome {
                    answer,
                    stored: stored.clone(),
                    followed: Vec::new(),
                })
            })))
        };
        Ok(lab
            .with_call(self.template, &Oddity::None, send)
            .await?
            .flatten())
    }

    async fn send(self, lab: &Lab<'_>) -> Result<Option<Trial>> {
        let (Some(expected), Some(twins)) = (self.directly(lab).await?, self.directly(lab).await?)
        else {
            return Ok(None);
        };
        lab.renew_scope().await?;
        let valid = lab.call(self.template, &Oddity::None).await?;
        let Some(calls) = valid.and_then(|valid| self.calls(lab, valid)) else {
            return Ok(None);
        };
        let entries = calls.into_iter().enumerate().map(|(place, call)| Entry {
            is_valid: place == self.valid_place(),
            is_checked: place == self.valid_place(),
            expected: Some(Rc::clone(&expected[place])),
            twin: Some(Rc::clone(&twins[place])),
            ..Entry::valid(lab, call)
        });
        let name = match self.oddity {
            Oddity::None => "one call twice".to_owned(),
            changed if self.is_valid_first => format!("{changed} after a valid one"),
            changed => format!("{changed} before a valid one"),
        };
        // `Purpose::Twice` would accept the two answers in either order.
        let trial = Trial::send(lab, None, (name, Purpose::Odd), entries.collect()).await?;
        trial.look(lab).await.map(Some)
    }
}

/// How the callers of `trial` fare otherwise under `rule` than in sequence, if they do.
fn difference(lab: &Lab<'_>, evidence: &Evidence, trial: &Trial, rule: &Method) -> Option<String> {
    let judgement = Judgement::of(lab, std::slice::from_ref(trial), rule);
    if let Some(reason) = judgement.flaws.first().map(Flaw::describe) {
        return Some(reason);
    }
    let direct = Vec::from_iter(
        trial
            .entries
            .iter()
            .flat_map(|entry| &entry.expected)
            .map(|outcome| &outcome.answer),
    );
    if let Some(refusal) = judgement.refusals.first() {
        let code = judge::code(&refusal.status);
        let is_one_calls = direct.iter().any(|answer| !answer.is_ok());
        return (!is_one_calls || !refusal.is_recovered)
            .then(|| format!("{}: the batch fails with {code}", trial.name));
    }
    // A field that varies, such as an offset, is not compared. It must still differ where it does otherwise.
    let [one, other] = two_parts(lab, trial, rule)?;
    if let Some(field) = falling_counter(trial, [&one, &other]) {
        return Some(format!(
            "{}: the later call gets the lower {field}",
            trial.name
        ));
    }
    let distinct = two_parts(lab, evidence.trials.first()?, rule)?;
    let differs = |[one, other]: [&Answer; 2], pointer: &str| {
        one.reply().pointer(pointer) != other.reply().pointer(pointer)
    };
    let (pointer, _) = leaves(one.reply()).into_iter().find(|(pointer, _)| {
        !is_clock(&dotted(pointer))
            && differs([direct[0], direct[1]], pointer)
            && differs(distinct.each_ref(), pointer)
            && !differs([&one, &other], pointer)
    })?;
    Some(format!(
        "{}: both get the same {}",
        trial.name,
        dotted(&pointer)
    ))
}

/// A number that has risen with each direct call, and would go on rising if the two `parts` were exchanged.
fn falling_counter(trial: &Trial, parts: [&Answer; 2]) -> Option<String> {
    let expected = trial.entries.iter().flat_map(|entry| &entry.expected);
    let twins = trial.entries.iter().flat_map(|entry| &entry.twin);
    let direct = expected.chain(twins).map(|outcome| &outcome.answer);
    let answers = Vec::from_iter(direct.chain([parts[1], parts[0]]));
    let (pointer, _) = leaves(parts[0].reply()).into_iter().find(|(pointer, _)| {
        let number = |answer: &&Answer| {
            as_text(answer.reply().pointer(pointer)?)?
                .parse::<i128>()
                .ok()
        };
        Option::<Vec<_>>::from_iter(answers.iter().map(number))
            .is_some_and(|numbers| numbers.is_sorted_by(|one, next| one < next))
    })?;
    Some(dotted(&pointer))
}

fn two_parts(lab: &Lab<'_>, trial: &Trial, rule: &Method) -> Option<[Answer; 2]> {
    let Split::Parts(parts) = judge::split(lab, trial, rule) else {
        return None;
    };
    Vec::from_iter(parts.into_iter().flatten()).try_into().ok()
}
