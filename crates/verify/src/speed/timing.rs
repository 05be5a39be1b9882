//! Times a method at the staging server. A [`Survey`] plans the steps and evaluates them; this
//! module prepares and sends their requests.

use std::{cell::RefCell, time::Duration};

use anyhow::Result;
use bytes::Bytes;
use ferry_draft::Effect;
use ferry_layers::internal::{Measured, Survey, SurveyStep};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    samples::{Sample, Samples, oddity::Oddity},
    trials::{
        evidence::Evidence,
        lab::{Lab, PREPARED_AT_ONCE},
        server::Server,
    },
};

/// The pause after a survey that broke off under concurrent load, so that the server's rate limit
/// or queue can recover.
const RECOVERY: Duration = Duration::from_secs(2);

/// A request that is encoded in advance, so that encoding does not count towards its latency.
struct Request<'a> {
    sample: &'a Sample,
    message: Bytes,
    records: usize,
}

/// Times a method through its batch method. Returns `None` if nothing could be measured, as when
/// the trials had no valid batch.
///
/// The entries of a batch are distinct, since a server may do the work for equal entries only once.
pub(crate) async fn of_batches(lab: &Lab<'_>, evidence: &Evidence) -> Result<Option<Measured>> {
    if evidence.trials.is_empty() || evidence.no_batch.is_some() {
        return Ok(None);
    }
    let Some(first) = lab.call(0, &Oddity::None).await? else {
        return Ok(None);
    };
    let (one, window) = (&first.piece, lab.rule.window);
    let allowed = window.max_entries.get() as usize;
    let entries = evidence.cap.as_ref().map_or(allowed, |cap| cap.accepted);
    let batch_calls = (entries / one.entries() as usize)
        .min(window.max_bytes / one.merged_len().max(1))
        .min(lab.distinct());
    let mut calls = Vec::new();
    let prepare = async |step: SurveyStep| {
        // End the survey, since concurrent writes of a fixed key would only wait for its lock.
        if step.callers > 1 && !lab.is_read() && !lab.is_fresh() {
            return Ok(Vec::new());
        }
        let mut needed = step.requests * step.calls;
        if lab.is_read() {
            needed = step.callers * step.calls;
        } else {
            calls.clear();
        }
        let missing = needed.saturating_sub(calls.len());
        calls.extend(lab.calls(calls.len(), missing, &Oddity::None).await?);
        calls.retain(|call| call.piece.partition() == one.partition());
        if calls.len() < needed {
            return Ok(Vec::new());
        }
        let batches = calls.chunks_exact(step.calls).cycle().take(step.requests);
        Ok(Vec::from_iter(batches.map(|batch| {
            let pieces = Vec::from_iter(batch.iter().map(|call| &call.piece));
            Request {
                sample: lab.sample(&batch[0]),
                message: lab.rule.plan.rewritten(&pieces, false).into(),
                records: batch.iter().map(|call| lab.sample(call).records()).sum(),
            }
        })))
    };
    let survey = Survey::new(batch_calls, one.entries() as usize);
    run(lab.server, &lab.rule.target, survey, prepare).await
}

/// Times a method by single calls of a valid `sample`, without batches. Returns `None` if nothing
/// could be measured, as for a write without placeholders.
pub(crate) async fn of_calls(
    server: &Server,
    samples: &Samples,
    sample: &Sample,
) -> Result<Option<Measured>> {
    if sample.effect != Effect::Read && sample.needs.is_empty() {
        return Ok(None);
    }
    let request = async || {
        let mut run = server.fresh_run_for(sample, samples).await?;
        anyhow::Ok(sample.message(&mut run).ok().map(|message| Request {
            sample,
            message,
            records: sample.records(),
        }))
    };
    let prepare = async |step: SurveyStep| {
        let mut requests = Vec::new();
        for first in (0..step.requests).step_by(PREPARED_AT_ONCE) {
            let preparing = (first..step.requests)
                .take(PREPARED_AT_ONCE)
                .map(|_| request());
            requests.extend(try_join_all(preparing).await?.into_iter().flatten());
        }
        Ok(requests)
    };
    let path = format!("/{}", sample.selector);
    run(server, &path, Survey::new(1, 1), prepare).await
}

/// Runs the `survey` against the method at `path`. `prepare` returns the requests for a step, or
/// none to end the survey.
async fn run<'a>(
    server: &Server,
    path: &str,
    mut survey: Survey,
    mut prepare: impl AsyncFnMut(SurveyStep) -> Result<Vec<Request<'a>>>,
) -> Result<Option<Measured>> {
    let began = Instant::now();
    let steps = async {
        while let Some(step) = survey.step()
            && let Some(latencies) = send(server, path, step, prepare(step).await?).await?
        {
            survey.record(&latencies, began.elapsed());
        }
        anyhow::Ok(())
    };
    timeout_at(began + Survey::TIME, steps)
        .await
        .unwrap_or(Ok(()))?;
    if survey.step().is_some_and(|failed| failed.callers > 1) {
        sleep(RECOVERY).await;
    }
    Ok(survey.measured())
}

/// Sends the `requests` of one step in a closed loop. Returns their latencies in the order in which
/// they were sent, or `None` if any request fails.
async fn send(
    server: &Server,
    path: &str,
    step: SurveyStep,
    requests: Vec<Request<'_>>,
) -> Result<Option<Vec<Duration>>> {
    if requests
        .iter()
        .any(|request| request.sample.effect == Effect::Read)
    {
        server.pace.catch_up().await;
    }
    let began = Instant::now();
    let unsent = RefCell::new(requests);
    let next = || unsent.borrow_mut().pop();
    let caller = async || {
        let mut timed = Vec::new();
        while began.elapsed() < step.length
            && let Some(request) = next()
        {
            server.charge(request.records)?;
            let sent = Instant::now();
            let reply = server
                .exchange(None, path, request.sample, request.message)
                .await?;
            timed.push((sent, reply.is_ok().then(|| sent.elapsed())));
            if reply.is_err() {
                unsent.borrow_mut().clear();
            }
        }
        anyhow::Ok(timed)
    };
    let mut timed = try_join_all((0..step.callers).map(|_| caller()))
        .await?
        .concat();
    timed.sort_unstable();
    Ok(timed.into_iter().map(|(_, latency)| latency).collect())
}
