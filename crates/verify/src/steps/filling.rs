//! Adds to each sample those of its `optional` values that the server accepts. `verification.rs`
//! runs this before the trials.

use anyhow::Result;
use ferry_policy::Method;
use ferry_wire::Scan;

use crate::{
    edit::draft::rule_of,
    samples::{Sample, Samples, optional::Extra},
    steps::session::Session,
    trials::{evidence, server::Server},
};

/// The number of times that a call must succeed. A value for a unique column is refused only the
/// second time.
const ATTEMPTS: usize = 2;

/// Returns the most records that [`filled`] writes.
pub(crate) fn max_records(samples: &Samples) -> usize {
    let full = samples.full();
    let records = |sample: &Sample| {
        ATTEMPTS * (sample.optional.len() + 2) * evidence::records_per_call(&full, &sample.selector)
    };
    samples
        .all()
        .filter(|sample| !sample.optional.is_empty())
        .map(records)
        .sum()
}

/// Returns the session's samples, each with the optional values that the server accepts.
pub(crate) async fn filled(session: &Session<'_>) -> Result<Samples> {
    let server = session.server;
    let mut samples = session.samples.clone();
    for sample in session
        .samples
        .all()
        .filter(|sample| !sample.optional.is_empty() && server.may_call(sample))
    {
        let mut draft = session.original.clone();
        if session.flags.write && rule_of(&draft.policy, &sample.selector).is_some() {
            draft = draft.with_uncovered(&sample.selector, &[])?;
        }
        let filler = Filler {
            server,
            samples: &samples,
            sample,
            rule: rule_of(&draft.policy, &sample.selector),
        };
        let extras = filler.accepted().await?;
        samples.replace(sample.with(&extras));
    }
    Ok(samples)
}

struct Filler<'a> {
    server: &'a Server,
    samples: &'a Samples,
    sample: &'a Sample,
    rule: Option<&'a Method>,
}

impl Filler<'_> {
    async fn accepted(&self) -> Result<Vec<Extra>> {
        let all = &self.sample.optional;
        // Add nothing if the bare request fails. An optional value might then be what selects the
        // record, and a guess could hit the wrong one.
        if !self.accepts(&[]).await? {
            return Ok(Vec::new());
        }
        if self.accepts(all).await? {
            return Ok(all.clone());
        }
        let mut accepted = Vec::new();
        let mut dropped = Vec::new();
        for extra in all {
            accepted.push(extra.clone());
            if !self.accepts(&accepted).await? {
                accepted.pop();
                dropped.push(extra.path.join("."));
            }
        }
        self.server.host.say(format_args!(
            "note: line {}: leaving out the optional {}, with which the call fails or cannot merge",
            self.sample.line,
            dropped.join(", ")
        ));
        Ok(accepted)
    }

    /// Returns whether the sample succeeds with these `extras`, and stays in the same partition.
    async fn accepts(&self, extras: &[Extra]) -> Result<bool> {
        let full = self.sample.with(extras);
        let attempt = async || {
            let mut run = self.server.fresh_run_for(&full, self.samples).await?;
            let mut partition =
                |sample: &Sample| match self.rule?.plan.scan(&sample.message(&mut run).ok()?) {
                    Ok(Scan::Merge(piece)) => Some(piece.partition().clone()),
                    _ => None,
                };
            if partition(&full) != partition(self.sample) {
                return Ok(false);
            }
            Ok(self
                .server
                .run(&full, &mut run)
                .await?
                .is_some_and(|answer| answer.accepts(&full)))
        };
        for _ in 0..ATTEMPTS {
            if !self.server.with_retries(&attempt).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
