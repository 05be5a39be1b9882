//! One breaker, of a method or of a model: it weighs what replies show, and says how calls may leave.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use ferry_layers::{
    clock::now,
    lock::lock,
    wire::{
        Piece, key_hash,
        rules::{Doubt, Fields, Guess, Matching, Trust},
    },
};
use ferry_policy::kserve;
use tonic::{Code, Status};

use super::{
    Subject,
    evidence::{Evidence, Scope, Trigger, Verdict, quoted},
    ledger::{Ledger, Level},
    model::{ConfigAnswer, Model, Rows},
    permitted::Permitted,
    presence::Presence,
    proof::Proof,
    trials::{Trials, Urgency},
};

/// One call in so many is audited.
const AUDIT_EVERY: i64 = 100;
/// Reads in doubt are resent. While they are less than one in so many of a batch, merging still pays.
const FEW_IN_DOUBT: usize = 4;
/// A call that has waited this long shows that the upstream does not keep up with single calls. That
/// finding holds for the second time.
const BACKLOGGED_AFTER: Duration = Duration::from_millis(250);
const BACKLOGGED_FOR: Duration = Duration::from_secs(1);
/// The same finding is logged again after this time, and at most so many others within it.
const LOG_AGAIN: Duration = Duration::from_secs(60);
const MAX_LOGGED: usize = 8;

const MATCH_BY_KEY: &str = "reads that get NOT_FOUND in a shared reply are resent singly to confirm it; \
                            to save these calls, match parts by key with reply.match in the policy";

/// How a batch of one call leaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Passage {
    /// As the policy says.
    #[default]
    Usual,
    /// In the batch form, so that its reply tests a guess.
    Test,
    /// The same, and it also shows whether the batch method is implemented.
    Trial,
    /// As the caller's own call.
    Unchanged,
    /// The same, because it may not merge.
    Suspended,
}

/// What other calls of its method there are when a batch of one leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Company {
    None,
    InFlight,
    Waiting,
}

#[derive(Debug, Default)]
struct State {
    ledger: Ledger,
    presence: Presence,
    /// `None` if no key is guessed.
    trials: Option<Trials>,
    /// Whether a model's rows can be split; `None` for other methods.
    proof: Option<Proof>,
    model: Option<Model>,
    backlogged_until: Option<Instant>,
    /// Whether single calls confirm the NOT_FOUND of parts.
    not_found: Proof,
    logged: Vec<(String, Instant)>,
}

impl State {
    fn is_proven(&self) -> bool {
        let has_config = self.model.as_ref().is_none_or(|it| it.max_rows.is_some());
        self.trials.as_ref().is_none_or(Trials::is_settled)
            && self.proof.as_ref().is_none_or(Proof::holds)
            && has_config
    }

    fn is_backlogged(&self, now: Instant) -> bool {
        self.backlogged_until.is_some_and(|until| now < until)
    }

    fn has_agreed(&self) -> bool {
        self.proof.as_ref().is_some_and(Proof::has_begun)
    }

    /// Whether calls may share batches before the guess is proved. Each reply then checks a guessed
    /// key. Rows have no such check.
    fn may_merge_unproven(&self, now: Instant, subject: &Subject) -> bool {
        let urgency = if self.is_backlogged(now) {
            Urgency::Backlog
        } else if subject.is_fixed {
            Urgency::FixedBatching
        } else {
            Urgency::None
        };
        self.trials
            .as_ref()
            .is_some_and(|it| it.allow_early(urgency))
    }

    fn is_disputed(&self) -> bool {
        self.trials.as_ref().is_some_and(Trials::is_disputed)
    }

    fn objection(&self) -> Option<Evidence> {
        if self.trials.as_ref().is_some_and(Trials::is_refuted) {
            let what = "the reply to a single call does not repeat its key";
            return Some(Evidence::new(Trigger::Guess, what).see("reply.match"));
        }
        self.proof.as_ref()?.objection.clone()
    }
}

#[derive(Debug)]
pub(crate) struct Breaker {
    pub(crate) subject: Arc<Subject>,
    model: Option<String>,
    state: Mutex<State>,
    /// Nothing speaks against merging, so calls need not look at the state.
    is_clear: AtomicBool,
    has_conflicts: AtomicBool,
    /// The batch method has succeeded, so the failure of a batch of one is its caller's own.
    has_worked: AtomicBool,
    /// A request with gzip has succeeded, and none has been refused since.
    takes_gzip: AtomicBool,
    permitted: Permitted,
    lacks_own_method: AtomicBool,
    own_method_has_worked: AtomicBool,
    calls_until_audit: AtomicI64,
}

impl Breaker {
    pub(super) fn new(subject: Arc<Subject>, model: Option<String>) -> Self {
        let mut state = State::default();
        if subject.tries_first() {
            state.presence = Presence::untried();
        }
        match subject.guess {
            Some(Guess::Rows) => {
                state.proof = Some(Proof::default());
                state.model = Some(Model::default());
            }
            Some(guess) => {
                let (fields, is_read) = (subject.plan.guessed_fields(), subject.plan.rules().read);
                state.trials = Some(Trials::new(fields, is_read, guess == Guess::Key));
            }
            None => {}
        }
        Self {
            subject,
            model: model.as_deref().map(quoted),
            state: Mutex::new(state),
            is_clear: false.into(),
            has_conflicts: false.into(),
            has_worked: false.into(),
            takes_gzip: false.into(),
            permitted: Permitted::default(),
            lacks_own_method: false.into(),
            own_method_has_worked: false.into(),
            calls_until_audit: 0.into(),
        }
    }

    fn with<T>(&self, change: impl FnOnce(&mut State, Instant) -> T) -> T {
        let (mut state, now) = (lock(&self.state), now());
        state.ledger.sweep(now);
        let result = change(&mut state, now);
        let is_clear = state.ledger.is_empty()
            && state.presence.is_shown()
            && state.is_proven()
            && state.model.is_none();
        self.is_clear.store(is_clear, Relaxed);
        self.has_conflicts
            .store(state.ledger.has_conflicts(), Relaxed);
        result
    }

    fn is_clear(&self) -> bool {
        self.is_clear.load(Relaxed)
    }

    /// The most entries of a batch of this `scope`, whose first call has `waited`.
    pub(crate) fn max_entries(&self, scope: impl FnOnce() -> Scope, waited: Duration) -> u32 {
        if self.is_clear() {
            return u32::MAX;
        }
        let scope = scope();
        self.with(|state, now| {
            if waited >= BACKLOGGED_AFTER {
                state.backlogged_until = Some(now + BACKLOGGED_FOR);
                state.ledger.on_wait(now, scope, waited);
            }
            let may_merge = match state.ledger.suspended(now, scope) {
                None => !state.ledger.wants_probe(scope),
                // More calls would be shed than conflicts fail.
                Some(Trigger::Conflict) => state.is_backlogged(now),
                Some(_) => false,
            };
            let is_trusted = state.is_proven() || state.may_merge_unproven(now, &self.subject);
            if !(may_merge && is_trusted) || state.presence.needs_trial(scope) {
                return 1;
            }
            let max_rows = state.model.as_ref().and_then(|model| model.max_rows);
            max_rows.unwrap_or(u32::MAX)
        })
    }

    /// How a batch of one call of this `scope` leaves now. A trial must be [ended](Self::end_trial).
    pub(crate) fn passage(&self, scope: impl FnOnce() -> Scope, company: Company) -> Passage {
        if self.is_clear() {
            return Passage::Usual;
        }
        let scope = scope();
        self.with(|state, now| {
            if let Some(trigger) = state.ledger.suspended(now, scope) {
                self.subject.count_suspended(trigger);
                return Passage::Suspended;
            }
            let is_probe = state.ledger.wants_probe(scope);
            let is_unchanged = state.ledger.on_lone(scope);
            let has_lone_path = self.subject.plan.rules().lone_path.is_some();
            let needs_no_test = self.subject.is_fixed || self.subject.plan.rules().read;
            // Clues need their proof only for calls that could merge, or once parts seem reordered.
            let keeps_lone_path = self.subject.guess == Some(Guess::Clues)
                && (company == Company::None
                    || needs_no_test && state.may_merge_unproven(now, &self.subject))
                && !state.is_disputed()
                && has_lone_path;
            let is_test = !state.is_proven() && !keeps_lone_path;
            // The first call leaves alone anyway. A later trial would cost a cold fleet a whole round of
            // single calls. After it, calls that nothing keeps waiting take no risk with the batch method.
            let needs_batches = state.presence.has_had_no_trial()
                || is_test
                || company == Company::Waiting
                || !has_lone_path;
            if state.presence.needs_trial(scope) && needs_batches && !is_probe {
                if state.presence.begin_trial(now) {
                    Passage::Trial
                } else {
                    Passage::Unchanged
                }
            } else if is_test && !is_probe {
                if let Some(objection) = state.objection() {
                    self.subject.count_suspended(objection.trigger);
                }
                Passage::Test
            } else if is_unchanged {
                Passage::Unchanged
            } else {
                Passage::Usual
            }
        })
    }

    /// How a call leaves that [was in a conflict](Self::was_in_conflict).
    pub(crate) fn passage_of_retry(&self) -> Passage {
        self.subject.count_suspended(Trigger::Conflict);
        Passage::Suspended
    }

    /// Books what a batch of this `scope` has shown.
    pub(crate) fn book(&self, scope: impl FnOnce() -> Scope, verdict: &Verdict) {
        if self.is_clear() && !matches!(verdict, Verdict::Lost { .. }) {
            return;
        }
        let scope = scope();
        self.with(|state, now| {
            if state.ledger.book(now, scope, verdict).is_some() {
                self.log(state, now);
            } else if let Verdict::Lost { evidence, .. } = verdict
                && matches!(evidence.trigger, Trigger::Doubt | Trigger::Conflict)
                && state.ledger.suspended(now, scope).is_none()
            {
                self.log_news(state, now, |_, shows| Some(evidence.describe(shows)));
            }
        });
    }

    /// Suspends all calls for a while.
    pub(crate) fn suspend_all(&self, evidence: Evidence) {
        self.with(|state, now| self.suspend(state, now, Level::Method, evidence));
    }

    fn suspend(&self, state: &mut State, now: Instant, level: Level, evidence: Evidence) {
        if state.ledger.suspend(now, level, evidence) {
            self.log(state, now);
        }
    }

    /// Callers of this `scope` have had wrong answers.
    pub(crate) fn condemn(&self, scope: Scope, evidence: Evidence) {
        self.with(|state, now| {
            state.ledger.condemn(now, scope, evidence);
            self.log(state, now);
        });
    }

    /// Ends all suspensions, and keeps what is proved.
    pub(super) fn resume(&self) {
        self.set_lacks_own_method(false);
        self.with(|state, _| {
            state.ledger = Ledger::default();
            state.logged.clear();
        });
    }

    pub(crate) fn has_worked(&self) -> bool {
        self.has_worked.load(Relaxed)
    }

    pub(crate) fn takes_gzip(&self) -> bool {
        self.takes_gzip.load(Relaxed)
    }

    pub(crate) fn set_takes_gzip(&self, takes: bool) {
        self.takes_gzip.store(takes, Relaxed);
    }

    pub(crate) fn on_batch_success(&self, is_trial: bool) {
        let is_first = !self.has_worked.swap(true, Relaxed);
        if !self.is_clear() {
            self.with(|state, _| state.presence.on_success(is_trial || is_first));
        }
    }

    pub(crate) fn end_trial(&self) {
        self.with(|state, _| state.presence.end_trial());
    }

    /// The batch method, which is not the callers' own, has served this `scope`.
    pub(crate) fn on_permitted(&self, scope: Scope) {
        if self.permitted.insert(scope.identity) && !self.is_clear() {
            self.with(|state, _| state.ledger.on_permitted(scope));
        }
    }

    /// It has denied this `scope`. A client's role may list only the methods that the client calls.
    pub(crate) fn on_denied(&self, scope: Scope, status: &Status) {
        if self.permitted.contains(scope.identity) {
            return;
        }
        let evidence = Evidence::new(Trigger::Failures, "all its batches have failed");
        let evidence = evidence.with_status(status).see("call");
        self.with(|state, now| {
            if state.ledger.on_denied(now, scope, evidence) {
                self.log(state, now);
            }
        });
    }

    /// A probe has confirmed this `status`, so the server lacks the batch method.
    pub(crate) fn on_absent(&self, status: &Status) {
        self.stop_until_tried(Trigger::Unimplemented, status);
    }

    /// A trial or a read got this `status` on a connection where the batch method has not succeeded.
    pub(crate) fn on_stub(&self, status: &Status) {
        self.stop_until_tried(Trigger::Stub, status);
    }

    fn stop_until_tried(&self, trigger: Trigger, status: &Status) {
        self.with(|state, now| {
            if !self.subject.plan.rules().read {
                state.presence.doubt_all();
            }
            self.suspend(state, now, Level::Method, unimplemented(trigger, status));
        });
    }

    /// Other writes got UNIMPLEMENTED on such a connection, and a probe has not confirmed it.
    pub(crate) fn on_unexplained(&self) {
        if !self.subject.bisects_unimplemented() {
            self.with(|state, _| state.presence.doubt_all());
        }
    }

    /// Writes of this `scope` got this `status` on a connection where the batch method has succeeded.
    /// An entry may be the cause, or a proxy may have picked another replica.
    pub(crate) fn on_unimplemented_where_served(
        &self,
        scope: Scope,
        is_trial: bool,
        status: &Status,
    ) {
        if self.subject.bisects_unimplemented() {
            return;
        }
        self.with(|state, now| {
            let level = state.presence.doubt(scope);
            if is_trial {
                self.suspend(state, now, level, unimplemented(Trigger::Stub, status));
            }
        });
    }

    /// The callers' own method has answered this `scope`.
    pub(crate) fn on_own_access(&self, scope: impl FnOnce() -> Scope, is_denied: bool) {
        if !self.is_clear() {
            let scope = scope();
            self.with(|state, _| state.ledger.on_own_access(scope, is_denied));
        }
    }

    /// A batch of one call, which was `sent` then, has ended.
    pub(crate) fn on_single_ended(&self, sent: Instant) {
        if !self.is_clear() {
            self.with(|state, now| state.ledger.on_single_latency(now - sent));
        }
    }

    pub(crate) fn on_shed(&self) {
        if !self.is_clear() {
            self.with(|state, now| state.ledger.on_shed(now));
        }
    }

    /// The batch method has answered writes with UNIMPLEMENTED, as this `status`.
    pub(crate) fn on_refusal(&self, status: &Status) {
        let text = key_hash([status.message().as_bytes()]);
        self.with(|state, now| state.presence.on_refusal(text, now));
    }

    /// Whether a call that got this `status` from its own method would fare no better with the batch method:
    /// the server lacks that, or it has lately said the same. Both might then apply the call.
    pub(crate) fn would_refuse_too(&self, scope: Scope, status: &Status) -> bool {
        let text = key_hash([status.message().as_bytes()]);
        self.with(|state, now| {
            state.ledger.suspended(now, scope) == Some(Trigger::Unimplemented)
                || state.presence.has_refused_with(text, now)
        })
    }

    /// Whether the server has said that it lacks the callers' own method, and not since the batch method.
    pub(crate) fn lacks_own_method(&self) -> bool {
        self.lacks_own_method.load(Relaxed)
    }

    /// Whether an UNIMPLEMENTED from the callers' own method may mean that the server has only the
    /// batch method. Once the former has worked, that status is about the call.
    pub(crate) fn may_lack_own_method(&self) -> bool {
        self.subject.plan.rules().own_path.is_some() && !self.own_method_has_worked.load(Relaxed)
    }

    pub(crate) fn on_own_success(&self) {
        self.own_method_has_worked.store(true, Relaxed);
        self.set_lacks_own_method(false);
    }

    pub(crate) fn set_lacks_own_method(&self, lacks: bool) {
        self.lacks_own_method.store(lacks, Relaxed);
    }

    /// Whether this `call` was lately in a batch that failed over one of its records.
    #[inline]
    pub(crate) fn was_in_conflict(&self, call: impl FnOnce() -> u64) -> bool {
        if !self.has_conflicts.load(Relaxed) {
            return false;
        }
        let call = call();
        self.with(|state, _| state.ledger.was_in_conflict(call))
    }

    /// Has these `calls` leave by themselves when they are made again.
    pub(crate) fn remember_conflict(&self, calls: &[u64]) {
        self.with(|state, now| {
            for call in calls {
                state.ledger.remember_conflict(now, *call);
            }
        });
    }

    pub(crate) fn forget_conflict(&self, call: u64) {
        self.with(|state, _| state.ledger.forget_conflict(call));
    }

    /// What single calls have shown of the guessed keys.
    pub(crate) fn trust(&self) -> Trust {
        if self.subject.guess.is_none() {
            return Trust::by_names(self.subject.plan.rules());
        }
        let state = lock(&self.state);
        state.trials.as_ref().map(Trials::trust).unwrap_or_default()
    }

    /// Tests the guess against the `reply` to one call of this `scope` with this `piece`.
    pub(crate) fn test(&self, scope: Scope, piece: &Piece, reply: &[u8]) {
        let echoes = match self.subject.guess {
            Some(Guess::Clues | Guess::Key) => self.subject.plan.echoes(reply, piece),
            Some(Guess::Rows) | None => None,
        };
        self.with(|state, now| {
            if let (Some(trials), Some(echoes)) = (&mut state.trials, &echoes) {
                trials.on_test(echoes);
                if trials.is_refuted() && echoes.contains(&Some(false)) {
                    return self.log(state, now);
                }
            } else if let Some(proof) = state.proof.as_mut().filter(|proof| !proof.holds()) {
                proof.agree();
            } else {
                return;
            }
            state.ledger.book(now, scope, &Verdict::Agreed);
        });
    }

    /// The same for the `reply` of the caller's own method. So a resent read settles its dispute, and fixed
    /// batching merges its first burst of writes.
    pub(crate) fn test_own(&self, piece: &Piece, reply: &[u8]) {
        let plan = &self.subject.plan;
        let counts = match self.subject.guess {
            Some(Guess::Clues) => plan.rules().read || self.subject.is_fixed,
            // Only the batch method shows whether its parts have an inferred key.
            Some(Guess::Key | Guess::Rows) | None => false,
        };
        if counts
            && !self.is_clear()
            && let Some(echoes) = plan.own_echoes(reply, piece)
        {
            self.with(|state, _| {
                state
                    .trials
                    .iter_mut()
                    .for_each(|it| it.on_own_reply(&echoes))
            });
        }
    }

    /// A shared reply seemed reordered by these `fields`. Returns whether the tests were complete, so that
    /// more of them may not help.
    fn dispute(&self, fields: Fields, evidence: &Evidence) -> bool {
        self.with(|state, now| {
            let Some(trials) = state.trials.as_mut().filter(|_| !fields.is_empty()) else {
                return true;
            };
            let was_complete = trials.is_complete();
            trials.on_dispute(fields);
            if !self.subject.plan.rules().read {
                self.log_news(state, now, |_, shows| Some(evidence.describe(shows)));
            }
            was_complete
        })
    }

    /// Whether the `reply` of a model to so many `rows` like those of `piece` may be split.
    pub(crate) fn check_rows(&self, piece: &Piece, rows: u32, reply: &[u8]) -> bool {
        if self.subject.guess != Some(Guess::Rows) {
            return true;
        }
        let input = key_hash([&piece.partition()[..]]);
        let version = key_hash([kserve::version(reply)]);
        let shape = self.subject.plan.row_shapes(reply, rows);
        self.with(|state, now| {
            let (Some(model), Some(proof)) = (&mut state.model, &mut state.proof) else {
                return true;
            };
            match model.on_rows(input, version, shape) {
                Rows::Usual => return true,
                Rows::OfNewVersion => *proof = Proof::default(),
                Rows::Ragged => {
                    let what =
                        "its outputs do not have one row of a fixed shape for each input row";
                    proof.refute();
                    proof.objection = Some(Evidence::new(Trigger::Model, what));
                    self.log(state, now);
                }
            }
            false
        })
    }

    /// A reply to so many `calls` of this `scope` is in `doubt` for so many that are `concerned`.
    pub(crate) fn on_doubt(&self, scope: Scope, doubt: &Doubt, concerned: usize, calls: usize) {
        let evidence = Evidence::new(Trigger::Doubt, doubt.to_string()).see(doubt.key());
        let is_read = self.subject.plan.rules().read;
        match doubt {
            Doubt::Reordered(fields) if !self.dispute(*fields, &evidence) => {}
            // A write cannot be resent, so its callers have had replies without that field.
            Doubt::UnknownField(_) if !is_read => self.condemn(scope, evidence),
            _ if is_read && concerned * FEW_IN_DOUBT < calls => {}
            _ => {
                let verdict = Verdict::failed(concerned.max(1), now(), evidence.clone());
                self.book(|| scope, &verdict);
                if !is_read && concerned > 1 {
                    self.with(|state, now| {
                        if state.ledger.on_writes_in_doubt(now, scope, evidence) {
                            self.log(state, now);
                        }
                    });
                }
            }
        }
    }

    /// Whether single calls have shown that an error with this `code` in a shared reply is its call's own.
    pub(crate) fn is_reliable(&self, code: i32) -> bool {
        self.may_become_reliable(code) && lock(&self.state).not_found.holds()
    }

    /// A part that names its key and says NOT_FOUND is about that key. Any other error may spread to
    /// neighbours, however many were their callers' own before.
    fn may_become_reliable(&self, code: i32) -> bool {
        code == Code::NotFound as i32
            && matches!(self.subject.plan.rules().matching, Matching::Key(_))
    }

    /// Whether only the lack of a key keeps NOT_FOUND from being trusted.
    fn would_gain_by_key(&self, not_found: &Proof) -> bool {
        not_found.holds() && !self.may_become_reliable(Code::NotFound as i32)
    }

    /// A single call has confirmed an error with this `code`, or has not.
    pub(crate) fn on_confirmation(&self, code: i32, agrees: bool) {
        if code != Code::NotFound as i32 {
            return;
        }
        let proof = &mut lock(&self.state).not_found;
        if agrees {
            let was_proven = proof.holds();
            proof.agree();
            if !was_proven && self.would_gain_by_key(proof) {
                tracing::warn!("{}: {MATCH_BY_KEY}", &self.subject.path[1..]);
            }
        } else {
            proof.refute();
        }
    }

    /// Whether the caller is to ask for the model's configuration, and report the answer.
    pub(crate) fn takes_config(&self) -> bool {
        let is_due = |state: &mut State, now| {
            let is_suspended = matches!(state.ledger.widest(now), Some((Level::Method, _)));
            !is_suspended && state.model.as_mut().is_some_and(Model::takes_config)
        };
        self.model.is_some() && self.with(is_due)
    }

    pub(crate) fn on_config(&self, answer: ConfigAnswer) {
        if let ConfigAnswer::Unfit(why) = answer {
            self.suspend_all(Evidence::new(Trigger::Model, why));
        }
        if self.with(|state, _| state.model.as_mut().is_some_and(|it| it.on_config(answer))) {
            tracing::info!(
                "{}: {}the server refuses ModelConfig, so only single calls show whether it can merge",
                &self.subject.path[1..],
                self.prefix()
            );
        }
    }

    /// Counts `calls`. If this returns `true`, no other audit is due before [`Self::end_audit`].
    pub(crate) fn begin_audit(&self, calls: usize) -> bool {
        let (left, calls) = (&self.calls_until_audit, calls as i64);
        self.subject.audited.is_some()
            && left.fetch_sub(calls, Relaxed) <= calls
            && left.swap(i64::MAX, Relaxed) <= 0
    }

    /// If it `has_differed`, the next batch shows whether other partitions agree.
    pub(crate) fn end_audit(&self, has_differed: bool) {
        let calls = if has_differed { 0 } else { AUDIT_EVERY };
        self.calls_until_audit.store(calls, Relaxed);
    }

    pub(super) fn knows_nothing(&self) -> bool {
        self.with(|state, _| {
            state.ledger.is_empty() && !state.has_agreed() && state.objection().is_none()
        })
    }

    /// Whether nothing keeps all of its calls from merging.
    pub(super) fn may_merge(&self) -> bool {
        self.with(|state, now| {
            !matches!(state.ledger.widest(now), Some((Level::Method, _)))
                && (state.is_proven() || state.may_merge_unproven(now, &self.subject))
        })
    }

    /// Why some or all of its calls may not merge now.
    pub(super) fn why_not_merging(&self, may_see_data: bool) -> Option<String> {
        self.with(|state, now| {
            let mut reasons = Vec::from_iter(self.describe(state, now, may_see_data));
            if self.would_gain_by_key(&state.not_found) {
                reasons.push(MATCH_BY_KEY.to_owned());
            }
            (!reasons.is_empty()).then(|| reasons.join("; "))
        })
    }

    fn prefix(&self) -> String {
        let name = self.model.as_ref();
        name.map_or_else(String::new, |name| format!("model {name}: "))
    }

    fn describe(&self, state: &State, now: Instant, may_see_data: bool) -> Option<String> {
        let why = if let Some((level, suspension)) = state.ledger.widest(now) {
            let whose = match level {
                Level::Method => "",
                Level::Identity(_) => " for one identity",
                Level::Partition(_) => " for one partition",
            };
            let end = match suspension.until {
                Some(_) => "for a while",
                None => "until the policy is reloaded",
            };
            let evidence = suspension.evidence.describe(may_see_data);
            format!("merging is suspended{whose} {end}: {evidence}")
        } else if state.is_proven() || state.may_merge_unproven(now, &self.subject) {
            return None;
        } else if let Some(objection) = state.objection() {
            let evidence = objection.describe(may_see_data);
            format!("merging is suspended until single calls agree: {evidence}")
        } else {
            let progress = match (&state.trials, &state.proof) {
                (Some(trials), _) => format!(", {} calls", trials.progress()),
                (None, Some(proof)) => format!(", {} calls", proof.progress()),
                (None, None) => String::new(),
            };
            format!(
                "warming up{progress}: ferry sends these one by one, since it has yet to confirm \
                 how a reply splits among callers"
            )
        };
        Some(self.prefix() + &why)
    }

    /// Logs why calls do not merge.
    fn log(&self, state: &mut State, now: Instant) {
        self.log_news(state, now, |state, shows| self.describe(state, now, shows));
    }

    /// Logs what `describe` returns, unless it was logged lately but for the upstream's own words.
    fn log_news(
        &self,
        state: &mut State,
        now: Instant,
        describe: impl Fn(&State, bool) -> Option<String>,
    ) {
        state.logged.retain(|(_, at)| now < *at + LOG_AGAIN);
        if let (Some(finding), Some(whole)) = (describe(state, false), describe(state, true))
            && state.logged.len() < MAX_LOGGED
            && state.logged.iter().all(|(logged, _)| *logged != finding)
        {
            tracing::warn!("{}: {whole}", &self.subject.path[1..]);
            state.logged.push((finding, now));
        }
    }
}

fn unimplemented(trigger: Trigger, status: &Status) -> Evidence {
    let evidence = Evidence::new(trigger, "a batch failed");
    evidence.with_status(status).see("call")
}
