//! Tests whether a batch with two writes to one key behaves like the same calls sent one after the
//! other. `steps/sequential.rs` runs these trials for `on_duplicate_key: sequential`.

use std::rc::Rc;

use anyhow::Result;
use ferry_policy::{Method, vocabulary::is_clock};
use ferry_wire::Scan;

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

/// The most changed calls that are tried. Each is sent both before and after a valid call.
const MAX_CHANGES: usize = 5;
/// The most calls of one trial. It sends its pair twice directly and once as a batch, and each
/// read-back may repeat one call. Two more calls may serve as a control.
const CALLS_PER_TRIAL: usize = 3 * (2 + 1) + 2;
/// The most calls of all these trials, including those that are prepared only to compare their
/// keys.
pub(super) const MAX_CALLS: usize = (1 + 2 * MAX_CHANGES) * CALLS_PER_TRIAL + 4;

/// Whether the server treats a batch like calls in sequence.
pub(crate) enum Sequences {
    Agree,
    /// The trials were inconclusive, for this reason.
    Unknown(&'static str),
    /// A trial differed, as the text describes.
    Differ(String),
}

/// A valid call, and a second call with the same key and this `oddity`.
#[derive(Clone, Copy)]
struct Pair<'a> {
    template: usize,
    oddity: &'a Oddity,
    is_valid_first: bool,
}

/// Batches pairs of calls that the rule `apart` would keep apart, and judges the replies under the
/// rule `merged`.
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
    if !has_new_keys || !lab.can_read_back() || lab.existing.is_some() {
        return Ok(Sequences::Unknown(
            "that needs samples with {{run}} in the key, and a read of what they write",
        ));
    }
    let mut verdict = Sequences::Unknown("the server accepted no two writes to one key");
    for pair in pairs(lab, evidence, apart).await? {
        let Some(trial) = lab
            .server
            .with_retries(async || pair.send(lab).await)
            .await?
        else {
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

/// Returns the pairs to try: two identical calls, like a call and its retry, and then calls that
/// differ outside the key.
async fn pairs<'a>(lab: &Lab<'_>, evidence: &'a Evidence, apart: &Method) -> Result<Vec<Pair<'a>>> {
    let mut pairs = vec![Pair {
        template: 0,
        oddity: &Oddity::None,
        is_valid_first: true,
    }];
    let mut changes = evidence.changes();
    // All changes derive from the same template.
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
    // Keep the last change. Refused calls are sorted last, so one is tried if there is any.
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
        Ok(Scan::Merge(piece)) => piece.apart_keys(true).to_vec(),
        _ => Vec::new(),
    };
    let others = keys(other);
    keys(one).iter().any(|key| others.contains(key))
}

impl Pair<'_> {
    /// Returns both calls in the order in which they are sent. They share a run, so that each
    /// answer is masked with the values of both.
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
        // The valid call comes second and meets an existing record. Mark it as unusual, so that its
        // error is not taken for a problem of the server.
        valid.oddity = Oddity::Repeated;
        Some([other, valid])
    }

    fn valid_place(self) -> usize {
        usize::from(!self.is_valid_first)
    }

    /// Sends a new pair of this kind directly, one call after the other. Returns each call's
    /// answer, with what is stored after both.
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
        // Do not use `Purpose::Twice`, which accepts the two answers in either order.
        let trial = Trial::send(lab, None, (name, Purpose::Odd), entries.collect()).await?;
        trial.look(lab).await.map(Some)
    }
}

/// Returns how the outcome of `trial` under `rule` differs from that of calls in sequence, if it
/// does.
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
    // A varying field, such as an offset, has not been compared yet. It must not fall from the
    // first part to the second. It must also differ between them, if it does between direct calls
    // and between the parts of distinct keys.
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

/// Returns the path of a counter which shows that the server applied the two entries in reverse.
/// For example, the direct calls got 10, 11, 12 and 13, and the two `parts` have 15 and 14.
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
