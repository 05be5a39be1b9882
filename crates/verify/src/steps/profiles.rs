//! Times the batched methods, and writes `profile`, `cheap_entries` and `upstream.group_commit`.
//!
//! This runs after all verdicts, since the load may exhaust a quota or leave a queue at the server.
//!
//! It writes no `limit.min`, since every sidecar of a fleet would keep that many batches in flight,
//! and no `limit.max`, which would cap a larger production server.

use anyhow::Result;
use ferry_draft::edit::{Edit, Key};

use crate::{
    report::verified::Verified,
    speed::{capacity::Capacity, cost::Cost, timing},
    steps::{session::Session, tried::Tried},
    trials::{compare::Allowed, lab::Lab},
};

/// Times one method, and adds the result to its findings. With `--write`, also adds the settings,
/// unless the rule has a profile. An observed method gets them too, since the forecast uses them.
pub(crate) async fn measure(
    session: &Session<'_>,
    case: &Tried<'_>,
    outcome: &mut Verified<'_>,
) -> Result<()> {
    let (lab, selector) = (&case.lab, case.lab.selector());
    let Some(found) = outcome.findings.iter_mut().find(|it| it.method == selector) else {
        return Ok(());
    };

    // Time a read with its recordings, since drafted samples are smaller than real calls. For a
    // write, the trials already prefer recordings that have new keys.
    let recorded = session.samples.only(|sample| sample.is_recorded);
    let mut real = None;
    if lab.is_read() && !lab.templates[0].sample.is_recorded {
        real = Lab::open(session.server, &recorded, &lab.rule, Allowed::default()).await?;
    }
    let lab = real
        .as_ref()
        .filter(|real| real.distinct() > 1)
        .unwrap_or(lab);
    let measured = if lab.rule.plan.shape().merges_equal {
        timing::of_calls(session.server, session.samples, lab.templates[0].sample).await?
    } else {
        timing::of_batches(lab, &case.evidence).await?
    };
    let cost = measured.as_ref().and_then(Cost::of);
    let capacity = measured.as_ref().and_then(Capacity::of);
    let draft = &mut outcome.draft;
    if session.flags.write && !draft.has(selector, Key::Profile) {
        // Write `cheap_entries: false` only if there is no profile to write. Either setting keeps a
        // later run from changing the answer because of noise.
        if let Some(cost) = &cost
            && (cost.is_cheap || capacity.is_none())
            && !draft.has(selector, Key::CheapEntries)
        {
            draft.add_optional(session.host(), Some(selector), cost.setting());
        }
        if let Some(capacity) = capacity {
            draft.add_optional(session.host(), Some(selector), capacity.setting());
        }
    }
    let mut states = draft.policy.resolve().methods.into_iter();
    let own = states.find(|state| state.path == lab.rule.path);
    found.on_timed(
        cost,
        capacity,
        own.map(|state| state.kind).unwrap_or_default(),
    );
    Ok(())
}

/// Adds `upstream.group_commit: true` if some write showed a group commit, and every method can
/// tolerate the setting, which keeps many batches of each method in flight. Only the run that
/// writes the methods' profiles decides this, so that noise cannot change it later.
pub(crate) fn declare_group_commit(session: &Session<'_>, outcome: &mut Verified<'_>) {
    let original = session.original;
    let batched = outcome.findings.iter().map(|it| (&it.method, it.capacity));
    let limited = outcome.limited.iter().map(|it| (&it.method, it.capacity));
    let timed = Vec::from_iter(batched.chain(limited));
    let capacity = |selector: &str| {
        let (_, capacity) = timed.iter().find(|(method, _)| *method == selector)?;
        capacity.filter(|_| !original.has(selector, Key::Profile))
    };
    let bears = |selector: &str| capacity(selector).is_some_and(Capacity::tolerates_group_commit);
    let policy = &original.policy;
    let mut writes = policy.methods.iter().filter(|it| !it.plan.shape().read);
    if writes.any(|it| capacity(&it.path[1..]).is_some_and(|own| own.group_commit))
        && policy.methods.iter().all(|it| bears(&it.path[1..]))
        && policy.limited.iter().all(|it| bears(&it.path[1..]))
        && original.file.get_top(Key::GroupCommit).is_none()
    {
        let edit = Edit::set(Key::GroupCommit, true)
            .because("Many concurrent writes waited no longer than a few.");
        outcome.draft.add_optional(session.host(), None, edit);
    }
}
