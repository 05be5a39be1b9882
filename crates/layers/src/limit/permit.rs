//! Permits, and the queue of services that wait for one. The `Limit` service in `service.rs` gets a
//! [`Permit`] from the [`SharedLimiter`] for each batch that it sends.
//!
//! A permit is held from when it is granted until its batch is answered or the permit is dropped.
//! It belongs to the batch and not to any caller, so a caller that cancels cannot free a slot that
//! the upstream still occupies.
//!
//! A *waiter* is a service in the queue. A waiter can stop polling without being dropped, for
//! example after a timeout, so the queue evicts waiters that seem abandoned. A *class* is a kind of
//! call with its own limit; see `classes.rs`.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Waker},
    time::{Duration, Instant},
};

use super::{
    ask::{self, Ask},
    classes::PartitionId,
    limiter::{ClassIndex, LimitSettings, Limiter, Sent},
    rule::{HeldBack, Outcome},
    service::Load,
    state::Want,
};
use crate::lock::lock;

/// Maximum time between two polls of a waiter. A waiter at the front of the queue is evicted as
/// abandoned if it has not polled for twice as long.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the first waiter may leave a free permit untaken before it is evicted as abandoned. It
/// is woken when the permit becomes free, so a live waiter takes the permit at once.
const TAKES_AT_ONCE: Duration = Duration::from_millis(10);
/// Maximum number of waiters that are evicted together. Each of them is woken and polls again. If
/// thousands did, the new first waiter would be delayed, and would seem abandoned too, in an
/// endless cycle.
const GIVEN_UP_AT_ONCE: usize = 100;

/// A limiter that several services share, with the queue of those that wait for a permit.
#[derive(Debug)]
pub(crate) struct SharedLimiter {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    limiter: Limiter,
    /// The queue of waiters, by priority and then in order of arrival. Each service appears at most
    /// once.
    line: VecDeque<Waiter>,
    /// Since when the first waiter has been seen to leave a free permit untaken.
    untaken: Option<Instant>,
    next_ticket: u64,
}

#[derive(Debug)]
struct Waiter {
    ticket: u64,
    waker: Waker,
    /// When the waiter last polled.
    asked: Instant,
    priority: Option<u8>,
    /// The batches for which the waiter would accept a permit, each with the number of its class.
    wants: Vec<(usize, Want)>,
}

impl SharedLimiter {
    pub(super) fn new(limiter: Limiter) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(State {
                limiter,
                line: VecDeque::new(),
                untaken: None,
                next_ticket: 0,
            }),
        })
    }

    /// Returns a new ticket, which identifies one service in the queue.
    pub(super) fn ticket(&self) -> u64 {
        let mut state = self.lock();
        state.next_ticket += 1;
        state.next_ticket
    }

    /// Grants a permit if one is free and no waiter ahead in the queue takes precedence. Otherwise
    /// queues the service, and returns the time at which it must poll again even if it is not
    /// woken. `waited` says that the service's previous poll got no permit.
    pub(super) fn poll_permit(
        self: &Arc<Self>,
        ticket: u64,
        waited: bool,
        now: impl Fn() -> Instant,
        cx: &mut Context<'_>,
    ) -> Result<Permit, Instant> {
        let mut state = self.lock();
        let waits_no_more = |waiter: &mut Waiter| {
            waiter.ticket != ticket && waiter.asked + 2 * MAX_POLL_INTERVAL <= now()
        };
        while state.line.pop_front_if(waits_no_more).is_some() {}
        state.give_up_first(ticket, &now);
        let (asked, single) = (ask::current(), &mut [Want::default()]);
        let (wants, priority): (&[Want], _) = match &asked {
            Ask::Any(wants, priority) => (wants, Some(*priority)),
            Ask::One(id) => {
                single[0].id = *id;
                (single, None)
            }
        };
        let (position, place) = state.place_of(ticket, priority);
        // The earliest time at which a permit may become free without a reply: when the rule's gap
        // ends, or when a batch in flight becomes late and stops counting.
        let mut late = None;
        for (index, want) in wants.iter().enumerate() {
            let class = state.limiter.class_of(want.id);
            let mut ahead = state.line.iter().take(place);
            if ahead.any(|waiter| waiter.takes_precedence(class, priority)) {
                continue;
            }
            let granted = match state.limiter.try_take(*want, &now) {
                Ok(granted) => granted,
                Err(again) => {
                    late = late.into_iter().chain(again).min();
                    continue;
                }
            };
            let before = position.and_then(|position| state.line.remove(position));
            let waited = waited && before.is_none_or(|before| before.wants_class(class));
            let permit = self.permit(&state.limiter, granted, waited);
            state.untaken = None;
            state.wake_first();
            ask::answer(self, Some(index));
            return Ok(permit);
        }
        let now = now();
        let with_class = |want: &Want| (state.limiter.class_of(want.id), *want);
        let wants = wants.iter().map(with_class).collect();
        let waiter = Waiter {
            ticket,
            waker: cx.waker().clone(),
            asked: now,
            priority,
            wants,
        };
        match position {
            Some(position) => {
                let before = std::mem::replace(&mut state.line[position], waiter);
                let mut classes = before.wants.iter().map(|(class, _)| *class);
                if !classes.all(|class| state.line[position].wants_class(class)) {
                    state.wake_first();
                }
            }
            None => state.line.insert(place, waiter),
        }
        ask::answer(self, None);
        let again = now + MAX_POLL_INTERVAL;
        Err(late.map_or(again, |late| late.min(again)))
    }

    /// Returns a permit for a call that cannot share a batch, if one is free and the queue is
    /// empty.
    pub(super) fn try_unmerged(self: &Arc<Self>, id: PartitionId) -> Option<Permit> {
        let mut state = self.lock();
        state.line.is_empty().then_some(())?;
        let class = state.limiter.class_of(id);
        let want = Want {
            id,
            is_unmerged: true,
            ..Want::default()
        };
        let class = state.limiter.asked_for(class, want);
        let is_admitted = state.limiter.admit(class);
        is_admitted.then(|| self.permit(&state.limiter, class, false))
    }

    /// Creates the `Permit` for a slot that `limiter` has already granted in `class`.
    fn permit(self: &Arc<Self>, limiter: &Limiter, class: ClassIndex, waited: bool) -> Permit {
        Permit {
            shared: Some(Arc::clone(self)),
            class: limiter.class(class).number,
            want: limiter.class(class).want,
            sent: None,
            waited,
        }
    }

    /// Removes a dropped service from the queue, and wakes the waiters that are then first.
    pub(super) fn leave(&self, ticket: u64) {
        let mut state = self.lock();
        state.line.retain(|waiter| waiter.ticket != ticket);
        state.wake_first();
    }

    /// Applies new settings, and wakes the first waiters, for which a permit may have become free.
    pub(super) fn retune(&self, settings: LimitSettings) {
        let mut state = self.lock();
        state.limiter.retune(settings);
        state.wake_first();
    }

    pub(crate) fn with<T>(&self, look: impl FnOnce(&Limiter) -> T) -> T {
        look(&self.lock().limiter)
    }

    pub(crate) fn with_mut<T>(&self, look: impl FnOnce(&mut Limiter) -> T) -> T {
        look(&mut self.lock().limiter)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: the count stays right even if a waker panicked under the lock.
        lock(&self.state)
    }
}

impl Waiter {
    fn wants_class(&self, class: usize) -> bool {
        self.wants.iter().any(|(own, _)| *own == class)
    }

    /// Returns whether this waiter takes precedence over one behind it that wants a permit of
    /// `class` with `priority`. It does if it wants the same class, or has a higher priority.
    fn takes_precedence(&self, class: usize, priority: Option<u8>) -> bool {
        self.wants_class(class) || priority.is_some() && self.priority > priority
    }
}

impl State {
    /// Returns the current position of `ticket` in the queue, if any, and the position where it
    /// belongs. A waiter whose priority has changed is removed, and so loses its position.
    fn place_of(&mut self, ticket: u64, priority: Option<u8>) -> (Option<usize>, usize) {
        if let Some(position) = self.line.iter().position(|it| it.ticket == ticket) {
            if self.line[position].priority == priority {
                return (Some(position), position);
            }
            self.line.remove(position);
            self.wake_first();
        }
        let is_lower = |waiter: &Waiter| waiter.priority.is_some() && waiter.priority < priority;
        let lower = priority.and_then(|_| self.line.iter().position(is_lower));
        (None, lower.unwrap_or(self.line.len()))
    }

    /// Evicts the first waiter if it has left a free permit untaken for `TAKES_AT_ONCE`. `asks` is
    /// the ticket of the service that is polling.
    ///
    /// The waiters behind the first may be abandoned too, so up to `GIVEN_UP_AT_ONCE` are evicted.
    /// All of them are woken, so that the live ones queue again.
    fn give_up_first(&mut self, asks: u64, now: impl Fn() -> Instant) {
        let first = self.line.front();
        if first.is_none_or(|first| first.ticket == asks) {
            self.untaken = None;
            return;
        }
        let now = now();
        let mut wanted = self.line[0].wants.iter();
        if !wanted.any(|(class, want)| {
            let class = self.limiter.asked_for(*class, *want);
            self.limiter.is_free(class, now)
        }) {
            self.untaken = None;
            return;
        }
        if now - *self.untaken.get_or_insert(now) >= TAKES_AT_ONCE {
            self.untaken = None;
            let given_up = self.line.len().min(GIVEN_UP_AT_ONCE);
            let given_up = self.line.drain(..given_up);
            given_up.for_each(|waiter| waiter.waker.wake());
            self.wake_first();
        }
    }

    /// Wakes the first waiter of each class, if a permit is free for it or may become free with
    /// time.
    fn wake_first(&mut self) {
        let mut taken = Vec::new();
        for waiter in &self.line {
            let mut wants = waiter
                .wants
                .iter()
                .filter(|(class, _)| !taken.contains(class));
            if wants.any(|(class, want)| {
                let class = self.limiter.asked_for(*class, *want);
                self.limiter.should_wake_waiter(class)
            }) {
                waiter.waker.wake_by_ref();
            }
            taken.extend(waiter.wants.iter().map(|(class, _)| *class));
            taken.dedup();
            if !self.limiter.has_several_classes() {
                return;
            }
        }
    }
}

/// The right to have one batch in flight. Dropping the permit releases it.
#[derive(Debug)]
pub struct Permit {
    /// `None` once the permit has been released.
    shared: Option<Arc<SharedLimiter>>,
    class: usize,
    /// The batch for which the permit was granted. The class remembers only the latest `Want`,
    /// which another service may replace before this batch is sent.
    want: Want,
    sent: Option<Sent>,
    waited: bool,
}

impl Permit {
    /// Records that the batch is sent `now`.
    pub(super) fn sent(&mut self, now: Instant, load: &impl Load) {
        // Read `load` before taking the lock: its methods are user code, and may query the limiter.
        let (entries, backlog, refused) = (load.entries(), load.backlog(), load.refused());
        let (patience, id) = (load.patience(), load.partition_id());
        if let Some(shared) = &self.shared {
            let mut state = shared.lock();
            // Services that wait for a permit of this class also count as this batch's backlog.
            let behind = if state.limiter.has_several_classes() {
                let wants = |waiter: &&Waiter| waiter.wants_class(self.class);
                state.line.iter().filter(wants).count()
            } else {
                state.line.len()
            };
            let backlog = backlog.max(behind as u64);
            let held_back = HeldBack::of(refused, self.waited);
            let class = state.limiter.asked_for(self.class, self.want);
            let sent = state.limiter.send(class, now, entries, held_back, backlog);
            self.sent = Some(sent.with_partition(id).with_patience(patience));
            // Waiters that polled earlier do not know yet when this batch will count as late, so
            // let them reset their timers.
            state.wake_first();
        }
    }

    /// Returns the latency below which the reply counts as having skipped the upstream's work, as a
    /// cache hit does.
    #[must_use]
    pub fn shortcut_below(&self) -> Duration {
        self.sent.map_or(Duration::ZERO, |sent| sent.shortcut_below)
    }

    /// Releases the permit of a batch that was answered, and has the limiter learn from its
    /// `outcome`.
    pub fn answered(mut self, now: Instant, outcome: Outcome) {
        let (Some(shared), Some(sent)) = (self.shared.take(), self.sent) else {
            return;
        };
        let mut state = shared.lock();
        state.limiter.note_reply(now, &sent, outcome);
        state.limiter.answered(now, sent, outcome);
        state.wake_first();
    }

    /// Releases the permit of a batch that hangs. The batch stays in flight, and its callers still
    /// wait.
    pub fn hung(self, now: Instant) {
        // A rule that paces batches reads `TimedOut` as callers giving up. But these callers still
        // wait, perhaps for a long poll, so report `Failed` to such a rule.
        let is_paced = |shared: &Arc<SharedLimiter>| {
            shared.with(|limiter| limiter.rule().as_pacing().is_some())
        };
        let outcome = if self.shared.as_ref().is_some_and(is_paced) {
            Outcome::Failed
        } else {
            Outcome::TimedOut
        };
        self.answered(now, outcome);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(shared) = self.shared.take() {
            let mut state = shared.lock();
            match self.sent {
                Some(sent) => _ = state.limiter.lost(sent),
                None => {
                    let class = state.limiter.index_of(self.class);
                    state.limiter.return_permit(class);
                }
            }
            state.wake_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Single, *};

    fn ask(shared: &Arc<SharedLimiter>, ticket: u64, now: Instant) -> Result<Permit, Instant> {
        let mut cx = Context::from_waker(Waker::noop());
        shared.poll_permit(ticket, false, || now, &mut cx)
    }

    /// Returns a limiter whose initial limit is one batch, and the tickets of three services.
    fn one_at_first() -> (Arc<SharedLimiter>, [u64; 3]) {
        let shared = SharedLimiter::new(super::super::limiter::tests::one_of(256));
        let tickets = [(); 3].map(|()| shared.ticket());
        (shared, tickets)
    }

    #[test]
    fn who_comes_when_a_permit_is_free_does_not_overtake_one_who_waits_for_it() {
        let (shared, [first, waits, comes]) = one_at_first();
        let now = Instant::now();
        let held = ask(&shared, first, now).expect("nothing is in flight");
        assert!(ask(&shared, waits, now).is_err());
        drop(held);
        assert!(ask(&shared, comes, now).is_err(), "it is another's turn");
        assert!(ask(&shared, waits, now).is_ok());
    }

    #[test]
    fn a_call_that_skips_the_windows_needs_a_free_permit_that_nobody_waits_for() {
        let shared = SharedLimiter::new(Limiter::new(LimitSettings {
            max: 1,
            ..LimitSettings::default()
        }));
        let (waits, now) = (shared.ticket(), Instant::now());
        let held = shared
            .try_unmerged(PartitionId::default())
            .expect("nothing is in flight");
        assert!(shared.try_unmerged(PartitionId::default()).is_none());
        assert!(ask(&shared, waits, now).is_err());
        drop(held);
        assert!(
            shared.try_unmerged(PartitionId::default()).is_none(),
            "it is another's turn"
        );
        assert!(ask(&shared, waits, now).is_ok());
    }

    #[test]
    fn who_was_given_up_and_kept_does_not_hold_a_free_permit_back_from_the_others() {
        let (shared, [first, given_up, comes]) = one_at_first();
        let mut now = Instant::now();
        let held = ask(&shared, first, now).expect("nothing is in flight");
        assert!(ask(&shared, given_up, now).is_err());
        drop(held);
        assert!(ask(&shared, comes, now).is_err(), "it may only be slow");
        now += TAKES_AT_ONCE;
        assert!(ask(&shared, comes, now).is_ok());
    }

    #[test]
    fn one_who_was_only_slow_does_not_cost_a_thousand_others_their_place() {
        let (shared, [first, slow, comes]) = one_at_first();
        let mut now = Instant::now();
        let held = ask(&shared, first, now).expect("nothing is in flight");
        assert!(ask(&shared, slow, now).is_err());
        for _ in 0..1_000 {
            assert!(ask(&shared, shared.ticket(), now).is_err());
        }
        drop(held);
        assert!(ask(&shared, comes, now).is_err(), "it is another's turn");
        now += TAKES_AT_ONCE;
        assert!(ask(&shared, comes, now).is_err(), "many came before it");
        assert!(shared.lock().line.len() > 900);
    }

    #[test]
    fn a_permit_that_is_left_untaken_beside_a_call_that_hangs_is_free_for_the_others_too() {
        let (shared, [hangs, first, given_up]) = one_at_first();
        let (comes, start) = (shared.ticket(), Instant::now());
        let mut hanging = ask(&shared, hangs, start).expect("nothing is in flight");
        hanging.sent(start, &Single(()));
        // By this time the hanging batch is late, so one other batch may be sent.
        let mut now = start + Duration::from_secs(1);
        let held = ask(&shared, first, now).expect("it holds up nobody");
        assert!(ask(&shared, given_up, now).is_err());
        drop(held);
        assert!(ask(&shared, comes, now).is_err(), "it may only be slow");
        now += TAKES_AT_ONCE;
        assert!(ask(&shared, comes, now).is_ok());
    }

    #[test]
    fn who_waits_while_a_batch_is_in_flight_keeps_its_place_however_many_come() {
        let (shared, [first, waits, comes]) = one_at_first();
        let mut now = Instant::now();
        let mut held = ask(&shared, first, now).expect("nothing is in flight");
        held.sent(now, &Single(()));
        assert!(ask(&shared, waits, now).is_err());
        for _ in 0..3 {
            now += TAKES_AT_ONCE;
            assert!(ask(&shared, comes, now).is_err());
        }
        held.answered(now, Outcome::Success);
        assert!(ask(&shared, comes, now).is_err(), "it is another's turn");
        assert!(ask(&shared, waits, now).is_ok());
    }

    #[test]
    fn a_request_may_look_at_the_limit_when_it_is_asked_what_it_weighs() {
        struct Looks(Arc<SharedLimiter>);
        impl Load for Looks {
            fn backlog(&self) -> u64 {
                self.0.with(Limiter::limit).into()
            }
        }
        let (shared, [ticket, ..]) = one_at_first();
        let now = Instant::now();
        let mut permit = ask(&shared, ticket, now).expect("nothing is in flight");
        permit.sent(now, &Looks(Arc::clone(&shared)));
        assert_eq!(shared.with(Limiter::in_flight), 1);
    }

    #[test]
    fn a_call_that_was_given_up_makes_room_for_one_other_and_no_more() {
        let (shared, [first, second, third]) = one_at_first();
        let start = Instant::now();
        let mut given_up = ask(&shared, first, start).expect("nothing is in flight");
        given_up.sent(start, &Single(()));
        drop(given_up);
        // A batch that was sent at the start would be late by now.
        let now = start + Duration::from_secs(1);
        let mut held = ask(&shared, second, now).expect("nothing is in flight");
        held.sent(now, &Single(()));
        assert!(ask(&shared, third, now).is_err(), "the limit is still 1");
    }
}
