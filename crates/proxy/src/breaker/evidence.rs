//! One breaker: it weighs what replies show, and moves its [`State`].

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering::Relaxed},
    },
};

use ferry_layers::{
    clock::now,
    lock::lock,
    wire::{
        Piece,
        frame::STATUS_NAMES,
        key_hash,
        rules::{Doubt, Guess},
    },
};
use tonic::{Code, Status};

use super::{
    Subject,
    state::{Cause, Phase, State, Trigger},
};

/// One call in so many is audited.
const AUDIT_EVERY: i64 = 100;
/// Reads in doubt are resent. While they are less than one in so many of a batch, merging still pays.
const FEW_IN_DOUBT: usize = 4;
/// The most input shapes of a model whose output shapes are remembered.
const MAX_SHAPES: usize = 64;
/// The most bytes of a model's name, or of the upstream's text, that a cause repeats.
const QUOTED_BYTES: usize = 200;

#[derive(Debug)]
pub(crate) struct Breaker {
    pub(crate) subject: Arc<Subject>,
    model: Option<String>,
    state: Mutex<State>,
    /// A copy of the state's phase, which every call reads.
    is_merging: AtomicBool,
    needs_scout: AtomicBool,
    /// From the hash of a partition to that of its outputs' shapes.
    shapes: Mutex<HashMap<u64, u64>>,
    max_rows: AtomicU32,
    must_ask_config: AtomicBool,
    calls_until_audit: AtomicI64,
}

impl Breaker {
    pub(super) fn new(subject: Arc<Subject>, model: Option<String>) -> Self {
        let mut state = State::default();
        // Clues matter only once parts seem reordered, so their test can wait until then. A write
        // could not be resent then, so its first call goes ahead of the first batch.
        let defers_test = subject.guess == Some(Guess::Clues) && subject.batches_at_once;
        if subject.guess.is_some() {
            subject.plan.distrust_clues();
            if !defers_test {
                state.begin_test();
            }
        }
        state.lacks_config = subject.guess == Some(Guess::Rows);
        if state.lacks_config && model.is_none() {
            state.suspend(now(), of_model("there are too many models"));
        }
        Self {
            needs_scout: (defers_test && !subject.plan.rules().read).into(),
            must_ask_config: (state.lacks_config && model.is_some()).into(),
            subject,
            model: model.as_deref().map(quoted),
            state: Mutex::new(state),
            is_merging: false.into(),
            shapes: Mutex::default(),
            max_rows: u32::MAX.into(),
            calls_until_audit: 0.into(),
        }
    }

    fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let result = change(&mut state);
        self.is_merging
            .store(state.phase(now()) == Phase::Merging, Relaxed);
        result
    }

    #[inline]
    pub(crate) fn phase(&self) -> Phase {
        match self.is_merging.load(Relaxed) {
            true => Phase::Merging,
            false => self.with(|state| state.phase(now())),
        }
    }

    /// The most entries of a batch that leaves now.
    pub(crate) fn max_entries(&self) -> u32 {
        match self.phase() {
            Phase::Merging => self.max_rows.load(Relaxed),
            Phase::Unproven | Phase::Suspended(_) => 1,
        }
    }

    /// Whether the call that asks is to leave by itself at once, to test the clues.
    #[inline]
    pub(crate) fn takes_scout(&self) -> bool {
        self.needs_scout.load(Relaxed) && self.needs_scout.swap(false, Relaxed)
    }

    pub(super) fn knows_nothing(&self) -> bool {
        self.with(|state| state.cause.is_none() && (state.is_untested() || !state.tests))
    }

    pub(super) fn why_not_merging(&self) -> Option<String> {
        let why = self.with(|state| match state.phase(now()) {
            Phase::Unproven => {
                Some("single calls have yet to confirm how its replies split".to_owned())
            }
            _ => state.cause.as_ref().map(Cause::to_string),
        })?;
        Some(
            self.model
                .iter()
                .map(|name| format!("model {name}: "))
                .chain([why])
                .collect(),
        )
    }

    pub(crate) fn suspend(&self, cause: Cause) {
        if self.with(|state| state.suspend(now(), cause))
            && let Some(why) = self.why_not_merging()
        {
            tracing::warn!("{}: {why}", &self.subject.path[1..]);
        }
    }

    /// Suspends merging for a while because of `what`, which the upstream ended with `status`.
    pub(crate) fn suspend_for(
        &self,
        trigger: Trigger,
        what: &str,
        status: &Status,
        key: &'static str,
    ) {
        let what = format!(
            "{what} with {} {}",
            STATUS_NAMES[status.code() as usize],
            quoted(status.message())
        );
        self.suspend(Cause {
            trigger,
            what,
            key: Some(key),
            is_final: false,
        });
    }

    /// Tests the guess against the `reply` to one call with this `piece`.
    pub(crate) fn test(&self, piece: &Piece, reply: &[u8]) {
        let plan = &self.subject.plan;
        if self.subject.guess == Some(Guess::Clues) && lock(&self.state).is_untested() {
            plan.distrust_clues();
        }
        let is_model = self.subject.guess == Some(Guess::Rows);
        match is_model
            .then_some(true)
            .or_else(|| plan.echoes_keys(reply, piece))
        {
            Some(true) => return self.with(State::agree),
            None => return,
            Some(false) => {}
        }
        self.suspend(Cause {
            trigger: Trigger::Guess,
            what: "the reply to a single call does not repeat its key".into(),
            key: Some("reply.match"),
            is_final: !plan.rules().read,
        });
    }

    /// Whether the `reply` of a model to so many `rows` like those of `piece` has rows of the usual
    /// shape. Any other shape depends on values, and so on the other callers of a batch.
    pub(crate) fn check_rows(&self, piece: &Piece, rows: u32, reply: &[u8]) -> bool {
        if self.model.is_none() {
            return true;
        }
        let is_usual = self
            .subject
            .plan
            .row_shapes(reply, rows)
            .is_some_and(|shape| {
                let (mut shapes, input) = (lock(&self.shapes), key_hash([&piece.partition()[..]]));
                if shapes.len() >= MAX_SHAPES {
                    shapes.retain(|known, _| *known == input);
                }
                *shapes.entry(input).or_insert(shape) == shape
            });
        if !is_usual {
            self.suspend(of_model(
                "its outputs do not have one row of a fixed shape for each input row",
            ));
        }
        is_usual
    }

    /// A reply is in `doubt` for so many `concerned` of its `calls`.
    pub(crate) fn on_doubt(&self, doubt: &Doubt, concerned: usize, calls: usize) {
        let is_read = self.subject.plan.rules().read;
        if *doubt == Doubt::Reordered
            && self.with(|it| {
                (!it.tests).then(|| it.begin_test()).is_some() || it.phase(now()) == Phase::Unproven
            })
        {
            return;
        }
        if is_read && concerned * FEW_IN_DOUBT < calls {
            return;
        }
        // What concerns one caller may be that caller's input.
        let is_final = !is_read && (concerned > 1 || matches!(doubt, Doubt::UnknownField(_)));
        self.suspend(Cause {
            trigger: Trigger::Doubt,
            what: doubt.to_string(),
            key: Some(doubt.key()),
            is_final,
        });
    }

    pub(crate) fn on_success(&self, is_shared: bool) {
        lock(&self.state).on_success(is_shared);
    }

    /// The upstream has ended a batch with `status`, and no entry is known to be the cause.
    pub(crate) fn on_failure(&self, status: &Status, is_shared: bool) {
        let key = match status.code() {
            // Batching is the remedy for overload.
            Code::Cancelled
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::Unavailable => return,
            Code::Unimplemented => "call",
            _ if !is_shared => "call",
            _ => "on_error.bisect or window.max_entries",
        };
        if self.with(|state| state.on_failure(is_shared || status.code() == Code::Unimplemented)) {
            self.suspend_for(Trigger::Failures, "batches keep failing", status, key);
        }
    }

    /// A call that was forwarded during a suspension has ended.
    pub(crate) fn on_single(&self, has_failed: bool) {
        self.with(|state| state.on_single(has_failed));
    }

    /// Whether the caller is to ask for the model's configuration, and report it.
    pub(crate) fn takes_config(&self) -> bool {
        self.must_ask_config.swap(false, Relaxed)
    }

    /// The most rows that the configuration allows, or why it allows none; `None` if it is unknown.
    pub(crate) fn on_config(&self, max_rows: Option<Result<u32, &str>>) {
        match max_rows {
            None => self.must_ask_config.store(true, Relaxed),
            Some(Err(why)) => self.suspend(of_model(why)),
            Some(Ok(rows)) => {
                self.max_rows.store(rows, Relaxed);
                self.with(|state| state.lacks_config = false);
            }
        }
    }

    /// Counts `calls`. If this returns `true`, no other audit is due before [`Self::end_audit`].
    pub(crate) fn begin_audit(&self, calls: usize) -> bool {
        let (left, calls) = (&self.calls_until_audit, calls as i64);
        self.subject.audited.is_some()
            && self.phase() == Phase::Merging
            && left.fetch_sub(calls, Relaxed) <= calls
            && left.swap(i64::MAX, Relaxed) <= 0
    }

    pub(crate) fn end_audit(&self) {
        self.calls_until_audit.store(AUDIT_EVERY, Relaxed);
    }
}

fn of_model(what: &str) -> Cause {
    Cause {
        trigger: Trigger::Model,
        what: what.into(),
        key: None,
        is_final: true,
    }
}

fn quoted(text: &str) -> String {
    format!("{:?}", &text[..text.floor_char_boundary(QUOTED_BYTES)])
}
