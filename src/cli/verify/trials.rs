//! Tries what production will bring and samples lack: a full window, a repeated key, and an invalid
//! call among valid ones. It also times batches. These batches go straight to the server.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use ferry_layers::wire::{
    KeyUse, Piece, Scan,
    frame::STATUS_NAMES,
    rules::{Audit, Divided, Doubt, Findings as ReplyFindings, Matching, Trust},
};
use ferry_policy::{Method, compare::differing_fields};
use ferry_proxy::upstream::RemoteClient;
use http::HeaderMap;
use tokio::time::Instant;
use tonic::Status;

use super::{
    cost::{Cost, Timed},
    report::{Advice, Findings},
    samples::{Group, Sample},
};
use crate::cli::service;

/// The most calls of a batch that is tried.
const MAX_CALLS: usize = 5_000;
/// The most samples that are tried for a valid one, or spoiled for an invalid one.
const MAX_TRIES: usize = 16;
/// The most calls of a batch that is timed.
const TIMED_CALLS: usize = 64;
/// How often a single call and a batch are timed, in turn.
const TIMED_ROUNDS: usize = 7;
/// No further round begins after this time.
const TIMED_FOR: Duration = Duration::from_secs(3);

/// The trials of one method.
pub(super) struct Trials<'a> {
    pub(super) to: &'a RemoteClient,
    pub(super) method: &'a Method,
    pub(super) group: &'a Group,
    pub(super) allowed: &'a Audit,
    pub(super) headers: HeaderMap,
    pub(super) timeout: Duration,
}

fn code(status: &Status) -> &'static str {
    STATUS_NAMES[status.code() as usize]
}

impl Trials<'_> {
    pub(super) async fn run(mut self, findings: &mut Findings) {
        let common = self.headers.clone();
        for sample in self.group.samples.iter().take(MAX_TRIES) {
            self.headers.clone_from(&common);
            self.headers.extend(sample.metadata.clone());
            if let Some(piece) = self.piece(sample)
                && let Ok(first) = self.single(&piece).await
            {
                if self.method.plan.rules().merges_equal {
                    findings.lacks_entries = true;
                    return findings.advice.extend(self.twice(&piece, &first).await);
                }
                let all = [
                    self.twice(&piece, &first).await,
                    self.full_window(sample).await,
                    self.invalid(sample).await,
                ];
                findings.advice.extend(all.into_iter().flatten());
                findings.cost = self.cost(sample).await;
                return;
            }
        }
        let why = "no full window was tried: that needs a valid sample, for a write with {{run}} in its key";
        findings.advice.push(Advice::note(why.into(), None));
    }

    /// A call of `sample` that can merge, with a new word for `{{run}}`.
    fn piece(&self, sample: &Sample) -> Option<Piece> {
        let message = sample
            .message(&self.group.method, &service::fresh_run())
            .ok()?;
        match self.method.plan.scan(&message).ok()? {
            Scan::Merge(piece) => Some(piece),
            Scan::Alone(..) => None,
        }
    }

    async fn call(&self, path: &str, message: Bytes) -> Result<Bytes, Status> {
        let replies = self
            .to
            .exchange(path, self.headers.clone(), message, self.timeout)
            .await?;
        Ok(replies.messages.concat().into())
    }

    async fn single(&self, piece: &Piece) -> Result<Bytes, Status> {
        self.call(&self.method.path, piece.message().clone()).await
    }

    /// Why the server does not take these `pieces` as one batch, if it does not.
    async fn refusal(&self, pieces: &[Piece]) -> Option<Status> {
        let (plan, first) = (&self.method.plan, pieces.first()?);
        let pieces = pieces.iter().map(|it| {
            if it.partition() == first.partition() {
                it
            } else {
                first
            }
        });
        let (pieces, mut findings) = (Vec::from_iter(pieces), ReplyFindings::default());
        let reply = match self
            .call(&self.method.target, plan.rewritten(&pieces, false).into())
            .await
        {
            Ok(reply) => reply,
            Err(status) => return Some(status),
        };
        match (
            plan.examine(
                &reply,
                &pieces,
                true,
                Trust::by_names(plan.rules()),
                &mut findings,
            ),
            findings.doubt,
        ) {
            (Ok(Divided::Rejected(error)), _) => {
                Some(Status::new(error.code.into(), error.message))
            }
            (_, Some(more @ Doubt::More(_))) => Some(Status::ok(more.to_string())),
            _ => None,
        }
    }

    fn recovers_from(&self, status: &Status) -> bool {
        let rules = self.method.plan.rules();
        rules.read
            || self.method.on_error.bisect.contains(&status.code())
            || rules.errors.iter().any(|it| it.bisect.is_some())
            || rules
                .unbatch_on
                .iter()
                .any(|it| status.message().contains(&it.message))
    }

    /// Repeats the call of `piece`, which has had a `first` reply: singly, and then in a batch.
    async fn twice(&self, piece: &Piece, first: &[u8]) -> Option<Advice> {
        let (plan, second) = (&self.method.plan, self.single(piece).await);
        let rules = plan.rules();
        if rules.read {
            let fields = match &second {
                Ok(second) => {
                    differing_fields([first, second], &self.group.method.output(), self.allowed)
                }
                Err(_) => ["status.code".to_owned()].into(),
            };
            if !fields.is_empty() {
                let fields = Vec::from_iter(fields).join(", ");
                let why = format!(
                    "one sample was sent twice, and the answers differ in {fields}: it may be no read"
                );
                return Some(Advice::note(why, Some("read: false".into())));
            }
        }
        let is_keyed = matches!(rules.matching, Matching::Key(_)) && rules.generated_id.is_none();
        if rules.deduplicates() || is_keyed || plan.keys() == KeyUse::Distinct || second.is_err() {
            return None;
        }
        let status = self.refusal(&[piece.clone(), piece.clone()]).await?;
        let why = format!(
            "a batch with a repeated key fails with {} {:?}",
            code(&status),
            status.message()
        );
        Some(Advice::note(
            why,
            Some("entry_key: [FIELD]\non_duplicate_key: next_batch".into()),
        ))
    }

    /// Finds the largest batch that the server takes, by bisection.
    async fn full_window(&self, sample: &Sample) -> Option<Advice> {
        let (one, window) = (self.piece(sample)?, self.method.window);
        let entries = one.entries() as usize;
        let of = async |calls| {
            self.refusal(&Vec::from_iter(
                (0..calls).filter_map(|_| self.piece(sample)),
            ))
            .await
        };
        let by_bytes = window.max_bytes / one.merged_len().max(1);
        let (mut taken, mut refused) = (
            1,
            (window.max_entries.get() as usize / entries)
                .min(by_bytes)
                .min(MAX_CALLS),
        );
        let mut status = of(refused).await?;
        while taken + 1 < refused {
            let calls = taken.midpoint(refused);
            match of(calls).await {
                Some(again) => (refused, status) = (calls, again),
                None => taken = calls,
            }
        }
        let why = format!(
            "a batch of {} entries gets {} {:?}",
            refused * entries,
            code(&status),
            status.message()
        );
        if taken == 1 {
            let hint = match sample.differs_by_run() {
                true => "; if {{run}} is in the sample's key, the server takes no such batches",
                false => "; to try a full window, put {{run}} into the key of the first sample",
            };
            return Some(Advice::note(why + hint, None));
        }
        let lines = Some(format!("window: {{max_entries: {}}}", taken * entries));
        Some(Advice {
            fails: !self.recovers_from(&status),
            ..Advice::note(why, lines)
        })
    }

    /// Times single calls of a `valid` sample, and batches as large as the server takes.
    async fn cost(&self, valid: &Sample) -> Option<Cost> {
        let one = self.piece(valid)?;
        let window = self.method.window;
        let fit = (window.max_entries.get() / one.entries().max(1)) as usize;
        let mut samples = self.distinct(valid, &one).await;
        samples.truncate(fit.min(window.max_bytes / one.merged_len().max(1)));
        while samples.len() > 1 {
            if let Some(cost) = self.time(&samples).await {
                return Some(cost);
            }
            samples.truncate(samples.len() / 2);
        }
        None
    }

    /// Valid samples that make different entries in a batch with `one`, which is of `valid`. A server
    /// may do the work of equal entries once.
    async fn distinct<'s>(&'s self, valid: &'s Sample, one: &Piece) -> Vec<&'s Sample> {
        if valid.differs_by_run() {
            return vec![valid; TIMED_CALLS];
        }
        let mut samples = vec![valid];
        let mut messages = vec![one.message().clone()];
        for sample in self.group.samples.iter().take(TIMED_CALLS) {
            if let Some(piece) = self.piece(sample)
                && sample.metadata == valid.metadata
                && piece.partition() == one.partition()
                && !messages.contains(piece.message())
                && self.single(&piece).await.is_ok()
            {
                messages.push(piece.message().clone());
                samples.push(sample);
            }
        }
        samples
    }

    /// Times the first of `samples`, and a batch of all. `None` if either fails.
    async fn time(&self, samples: &[&Sample]) -> Option<Cost> {
        let mut sizes = [&samples[..1], samples].map(|samples| {
            (
                samples,
                Timed {
                    entries: 0,
                    times: Vec::new(),
                },
            )
        });
        let began = Instant::now();
        for round in 0..TIMED_ROUNDS {
            for (samples, timed) in &mut sizes {
                let pieces = || {
                    samples
                        .iter()
                        .map(|sample| self.piece(sample))
                        .collect::<Option<Vec<_>>>()
                };
                // An error inside an OK reply may come without the work.
                if round == 0 && self.refusal(&pieces()?).await.is_some() {
                    return None;
                }
                let pieces = pieces()?;
                if pieces
                    .iter()
                    .any(|piece| piece.partition() != pieces[0].partition())
                {
                    return None;
                }
                timed.entries = pieces.iter().map(|piece| piece.entries() as usize).sum();
                let message = self.method.plan.rewritten(&Vec::from_iter(&pieces), false);
                let sent = Instant::now();
                self.call(&self.method.target, message.into()).await.ok()?;
                timed.times.push(sent.elapsed());
            }
            if began.elapsed() > TIMED_FOR {
                break;
            }
        }
        let [(_, call), (_, batch)] = sizes;
        Some(Cost::of(call, batch))
    }

    /// Puts each invalid call between two of a `valid` sample.
    async fn invalid(&self, valid: &Sample) -> Option<Advice> {
        let first = self
            .piece(valid)
            .filter(|_| !self.method.plan.rules().read)?;
        let others = self.group.samples.iter().filter_map(|it| self.piece(it));
        let spoiled = valid
            .spoiled(self.group.method.name())
            .into_iter()
            .take(MAX_TRIES)
            .filter_map(|it| self.piece(&it));
        let (mut tried, mut shared) = (BTreeSet::new(), BTreeSet::new());
        for piece in others
            .chain(spoiled)
            .filter(|it| it.partition() == first.partition())
        {
            if let Err(own) = self.single(&piece).await
                && tried.insert(code(&own))
            {
                let batch = [self.piece(valid)?, piece, self.piece(valid)?];
                let status = self.refusal(&batch).await;
                shared.extend(
                    status
                        .filter(|it| !self.recovers_from(it))
                        .map(|it| code(&it)),
                );
            }
        }
        // Bisecting is no remedy if the server refuses the valid calls too.
        let control = [self.piece(valid)?, self.piece(valid)?];
        if shared.is_empty() || valid.differs_by_run() && self.refusal(&control).await.is_some() {
            return None;
        }
        let why = format!(
            "one invalid call fails its whole batch with {}; bisect if the server then applies nothing",
            Vec::from_iter(shared.iter().copied()).join(" or ")
        );
        let listed = self.method.on_error.bisect.iter();
        shared.extend(listed.map(|code| STATUS_NAMES[*code as usize]));
        let codes = Vec::from_iter(shared).join(", ");
        Some(Advice::note(
            why,
            Some(format!("on_error: {{atomic: true, bisect: [{codes}]}}")),
        ))
    }
}
