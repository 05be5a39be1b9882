//! Compares the batched answer to a read with the single one, in the background.
//!
//! A write between the two makes them differ too. So a difference counts only if it persists: while
//! batch and single call are repeated in turn, the single answer stays the same in that field, and
//! the batched one never equals it.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use bytes::Bytes;
use ferry_layers::{
    batch::{Batch, BatchError},
    clock::now,
    lock::lock,
    wire::KeyUse,
};
use ferry_policy::compare::differing_fields;
use tonic::{Code, Status};

use super::{RemoteBatches, deliver::blames_entries, prune::split_reply};
use crate::{
    breaker::{Breaker, Cause, Trigger},
    call::{BatchReply, Call, Origin, is_from_upstream, origin},
};

/// A flag that writers flip at random passes for a difference in one of 4^ROUNDS audits.
const ROUNDS: usize = 12;
/// The pause after an audit, which bounds their cost at any rate of calls.
const PAUSE: Duration = Duration::from_millis(100);
/// Larger messages are not audited, since a comparison takes many times their memory.
const MAX_BYTES: usize = 256 << 10;
/// In observe mode a batch has up to so many calls, which arrived within this time.
const SAMPLED_CALLS: usize = 4;
const SAMPLED_WITHIN: Duration = Duration::from_secs(10);

/// What a caller gets.
type Answer = Result<Bytes, Code>;

/// Audits one call of a `batch` that got this `reply`, if an audit is due.
pub(super) fn sample(remote: &Arc<RemoteBatches>, batch: &Batch<Call>, reply: &BatchReply) {
    let calls = &batch.requests;
    if let Some(breaker) = calls[0]
        .breaker()
        .filter(|it| calls.len() > 1 && it.begin_audit(calls.len()))
    {
        Audit::start(remote, breaker, calls.to_vec(), Some(reply.clone()));
    }
}

/// Gathers observed calls of one method into the batches that it audits.
pub struct Sampler {
    remote: Arc<RemoteBatches>,
    /// The calls of the next audit, and when the first of them came.
    next: Mutex<Option<(Instant, Vec<Call>)>>,
}

impl std::fmt::Debug for Sampler {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("Sampler").finish_non_exhaustive()
    }
}

impl Sampler {
    /// For the first method of `remote`.
    pub fn new(remote: RemoteBatches) -> Self {
        Self {
            remote: Arc::new(remote),
            next: Mutex::default(),
        }
    }

    /// Offers a `call` that was forwarded.
    pub(crate) fn offer(&self, call: Call) {
        let Some(breaker) = call
            .breaker()
            .filter(|_| call.piece.message().len() <= MAX_BYTES)
        else {
            return;
        };
        let mut next = lock(&self.next);
        match &mut *next {
            None if breaker.begin_audit(1) => *next = Some((now(), vec![call])),
            Some((_, calls)) if calls.iter().all(|it| self.may_share(it, &call)) => {
                calls.push(call)
            }
            _ => {}
        }
        let due = next.take_if(|(since, calls)| {
            calls.len() == SAMPLED_CALLS || now() > *since + SAMPLED_WITHIN
        });
        if let Some((_, calls)) = due
            && let Some(breaker) = calls[0].breaker().cloned()
        {
            match calls.len() {
                1 => breaker.end_audit(),
                _ => Audit::start(&self.remote, &breaker, calls, None),
            }
        }
    }

    fn may_share(&self, one: &Call, other: &Call) -> bool {
        let identity = |call: &Call| call.identity.as_ref().map(|it| it.key.clone());
        let repeats_key = one
            .piece
            .key_hashes()
            .iter()
            .any(|it| other.piece.key_hashes().contains(it));
        one.piece.partition() == other.piece.partition()
            && (identity(one), &one.authority) == (identity(other), &other.authority)
            && !(repeats_key && self.remote.methods[0].plan.keys() == KeyUse::Distinct)
    }
}

/// The audit of the call at one `place` of a batch.
struct Audit {
    remote: Arc<RemoteBatches>,
    breaker: Arc<Breaker>,
    calls: Vec<Call>,
    place: usize,
}

impl Audit {
    fn start(
        remote: &Arc<RemoteBatches>,
        breaker: &Arc<Breaker>,
        mut calls: Vec<Call>,
        reply: Option<BatchReply>,
    ) {
        calls.iter_mut().for_each(|call| call.barrier_guard = None);
        let (remote, breaker, place) = (
            Arc::clone(remote),
            Arc::clone(breaker),
            fastrand::usize(..calls.len()),
        );
        tokio::spawn(
            Self {
                remote,
                breaker,
                calls,
                place,
            }
            .run(reply),
        );
    }

    async fn run(self, reply: Option<BatchReply>) {
        let result = match self.lasting_differences(reply).await {
            None => "inconclusive",
            Some(fields) if fields.is_empty() => "same",
            Some(fields) => {
                let fields = Vec::from_iter(fields).join(", ");
                let what = format!("batched and single answers differ in {fields}");
                let key = Some("reply.match or audit.ignore");
                self.breaker.suspend(Cause {
                    trigger: Trigger::Audit,
                    what,
                    key,
                    is_final: true,
                });
                "different"
            }
        };
        self.breaker.subject.audits(result).inc();
        drop(self.calls);
        tokio::time::sleep(PAUSE).await;
        self.breaker.end_audit();
    }

    /// `None` if an answer is lacking, or if writes explain the differences.
    async fn lasting_differences(&self, reply: Option<BatchReply>) -> Option<BTreeSet<String>> {
        let batched = match reply {
            Some(reply) => self.part(reply)?,
            None => self.batched().await?,
        };
        let single = self.single().await?;
        let mut fields = self.differences(&single, batched).await?;
        if fields.is_empty() {
            return Some(fields);
        }
        for _ in 0..ROUNDS {
            fields = &fields - &self.differences(&single, self.single().await?).await?;
            fields.first()?;
            fields = &fields & &self.differences(&single, self.batched().await?).await?;
            fields.first()?;
        }
        Some(fields)
    }

    async fn send(&self, calls: &[Call], unchanged: Option<&str>) -> Result<BatchReply, Status> {
        let batch = Batch {
            entries: calls.iter().map(|call| call.piece.entries()).sum(),
            bytes: calls.iter().map(|call| call.piece.merged_len()).sum(),
            ..Batch::from(calls.to_vec())
        };
        self.remote.send(&batch, unchanged).await
    }

    async fn batched(&self) -> Option<Answer> {
        self.part(self.send(&self.calls, None).await.ok()?)
    }

    fn part(&self, reply: BatchReply) -> Option<Answer> {
        match split_reply(reply, self.calls.len()).swap_remove(self.place) {
            Ok(part) => Some(Ok(part)),
            Err(BatchError::Own(own)) if matches!(origin(&own), Some(Origin::Entry(_))) => {
                Some(Err(own.code()))
            }
            Err(_) => None,
        }
    }

    async fn single(&self) -> Option<Answer> {
        let subject = &self.breaker.subject;
        let path = subject.plan.wrap().map(|_| &*subject.path);
        match self.send(&self.calls[self.place..=self.place], path).await {
            Ok(reply) => split_reply(reply, 1).pop()?.ok().map(Ok),
            Err(own) => {
                (is_from_upstream(&own) && blames_entries(own.code())).then(|| Err(own.code()))
            }
        }
    }

    async fn differences(&self, single: &Answer, other: Answer) -> Option<BTreeSet<String>> {
        if *single == other {
            return Some(BTreeSet::new());
        }
        let (Ok(single), Ok(other)) = (single.clone(), other) else {
            return Some(["status.code".to_owned()].into());
        };
        let subject = Arc::clone(&self.breaker.subject);
        let compare = move || {
            let (kind, allowed) = (
                subject.audited.as_ref()?,
                subject.plan.rules().audit.as_ref()?,
            );
            (single.len().max(other.len()) <= MAX_BYTES)
                .then(|| differing_fields([&single, &other], kind, allowed))
        };
        tokio::task::spawn_blocking(compare).await.ok()?
    }
}
