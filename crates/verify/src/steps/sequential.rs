//! Decides whether writes to one key may share a batch, as `on_duplicate_key: sequential` allows.
//! That needs the owner's promise (`--sequential`), and the trials in `trials/sequences.rs` must
//! not refute it.

use anyhow::Result;
use ferry_draft::edit::{Edit, Key};
use ferry_wire::Matching;

use crate::{
    decide::{
        advice::Advice,
        conclusion::Conclusion,
        reason::{Reason, Severity},
    },
    edit::draft::Draft,
    owner::sequential::separating_fields,
    steps::{session::Session, tried::Tried},
    trials::sequences::{self, Sequences},
};

/// Runs the trials with a repeated key, and adds their result to `conclusion`. `draft` must already
/// have the method's other settings. Returns the settings to write if a new promise has passed.
pub(crate) async fn settle(
    session: &Session<'_>,
    tried: &Tried<'_>,
    draft: &Draft<'_>,
    conclusion: &mut Conclusion,
) -> Result<Vec<Edit>> {
    let selector = tried.lab.selector();
    let rule = draft.rule(selector);
    let (is_written, is_promised) = (
        rule.plan.shape().is_sequential,
        session.promises.is_sequential(rule),
    );
    let could_merge = separating_fields(rule).is_some() && (is_promised || !tried.is_preset);
    if !(is_written || could_merge)
        || conclusion.failure().is_some()
        || conclusion.asks.needs_atomicity()
        || tried.evidence.trials.is_empty()
    {
        return Ok(Vec::new());
    }
    let merging = settings(draft, selector, "sequential");
    let apart = draft.with(selector, &settings(draft, selector, "next_batch"));
    let verdict = match (apart, draft.with(selector, &merging)) {
        (Ok(apart), Ok(merged)) => {
            let rules = [&apart, &merged].map(|draft| draft.rule(selector));
            // The earlier trials must also pass under the merging rule. They may not, as when a
            // call in one of them got an empty part.
            match tried.case().judge(&merged).flaws.first() {
                Some(flaw) => Sequences::Differ(flaw.describe()),
                None if reorders(tried, &merged) => {
                    Sequences::Differ("the server does not answer each entry in order".into())
                }
                None => {
                    Box::pin(sequences::run(
                        &tried.lab,
                        &tried.evidence,
                        rules[0],
                        rules[1],
                    ))
                    .await?
                }
            }
        }
        (Err(error), _) | (_, Err(error)) => Sequences::Differ(error.to_string()),
    };
    let why = match verdict {
        Sequences::Agree if is_promised && !is_written => return Ok(merging),
        Sequences::Agree => {
            conclusion.asks.offers_sequential = !is_written;
            return Ok(Vec::new());
        }
        Sequences::Differ(how) if is_written => {
            refute(&how, conclusion);
            return Ok(Vec::new());
        }
        Sequences::Differ(how) => {
            format!("a trial refutes --sequential, so writes to one key stay apart: {how}")
        }
        Sequences::Unknown(why) => {
            format!("merging the writes to one key could not be tried: {why}")
        }
    };
    if is_written || is_promised {
        conclusion.advice.push(Advice::note(why, None));
    }
    Ok(Vec::new())
}

/// Returns whether the trials pass only because parts are matched by key, and would fail by
/// position. A key cannot distinguish the parts of two entries that share it.
fn reorders(tried: &Tried<'_>, draft: &Draft<'_>) -> bool {
    let selector = tried.lab.selector();
    let rules = draft.rule(selector).plan.shape();
    matches!(rules.matching, Matching::Key(_))
        && rules.generated_id.is_none()
        && draft
            .with(selector, &[Edit::set(Key::Match, "position")])
            .is_ok_and(|by_position| !tried.case().judge(&by_position).divides_rightly())
}

fn refute(how: &str, conclusion: &mut Conclusion) {
    let reason = Reason::SettingRefuted {
        path: Key::OnDuplicateKey,
        why: how.to_owned(),
        severity: Severity::Failure,
    };
    conclusion.reasons.push(reason.clone());
    conclusion.advice.push(Advice {
        fails: true,
        is_required: true,
        is_unsafe: true,
        ..Advice::of(reason, Some("on_duplicate_key: next_batch".into()))
    });
}

/// Returns the settings for `on_duplicate_key` with this `value`. If the rule has no `entry_key`,
/// they include one with the key of `reply.match`.
fn settings(draft: &Draft<'_>, selector: &str, value: &str) -> Vec<Edit> {
    let mut settings = Vec::new();
    if !draft.has(selector, Key::EntryKey)
        && let Some(matching) = draft.file.get(selector, Key::Match)
        && let Some(pairs) = matching["key"].as_object()
    {
        let fields = Vec::from_iter(pairs.keys().cloned());
        settings.push(Edit::set(Key::EntryKey, fields).because("Copied from reply.match."));
    }
    settings.push(Edit::set(Key::OnDuplicateKey, value));
    settings
}
