//! Combines a queue, a scheduler and a limiter into one synchronous state machine. Observe mode and
//! the simulator drive it with their own clocks, in place of the worker. PURE (no clock, IO or
//! async).

use std::{
    hash::Hash,
    sync::Arc,
    time::{Duration, Instant},
};

use crate::batch::{
    ClosedBy, Held, KindSettings, QueueSettings, Sealed, ShedReason,
    admit::queue::Queue,
    schedule::scheduler::{Departure, Finished, Scheduler, Windowing},
    settings::earlier,
    weight::{Amount, Scale},
    window::largest::Verdicts,
};
use crate::limit::{ClassIndex, HeldBack, Limiter, Outcome, Sent, Want};

/// What the driver has to do next.
#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // It is matched at once, and never stored.
pub enum Step<K, T> {
    /// Fail these entries, which have waited too long, and step again.
    Shed(Vec<(K, Vec<Held<T>>)>),
    /// Send the batch if there is one, fail the entries that were dropped, and step again.
    Seal(Cut<K, T>),
    /// Step again at this time, if any, or earlier when an entry arrives or a batch ends.
    Sleep(Option<Instant>),
}

/// The result of sealing a window.
#[derive(Debug)]
pub struct Cut<K, T> {
    /// The window's partition.
    pub partition: K,
    /// Why the window closed.
    pub closed_by: ClosedBy,
    /// The batch, and the entries that were dropped.
    pub sealed: Sealed<T>,
    /// The batch's handle, or `None` if no entry was left to send.
    pub flight: Option<Flight<K>>,
}

/// The handle of a batch in flight. Pass it to [`Standalone::finish`] when the batch ends.
#[derive(Debug)]
pub struct Flight<K> {
    finished: Finished<K>,
    sent: Sent,
}

/// The queue, scheduler and limiter of one ferry process, without tasks or timers.
#[derive(Debug)]
pub struct Standalone<K, T> {
    queue: Arc<Queue>,
    scheduler: Scheduler<K, T>,
    limiter: Limiter,
    /// Whether the latest request for a permit was denied.
    has_waited: bool,
}

impl<K: Clone + Eq + Hash, T> Standalone<K, T> {
    /// Creates an empty state machine. `kinds` has the settings of each kind of partition.
    #[must_use]
    pub fn new(limiter: Limiter, kinds: Vec<KindSettings>) -> Self {
        let names = (0..kinds.len()).map(|kind| kind.to_string());
        let mut queue = Queue::new(names.collect());
        queue.settings = kinds;
        let queue = Arc::new(queue);
        Self {
            scheduler: Scheduler::new(Arc::clone(&queue)),
            queue,
            limiter,
            has_waited: false,
        }
    }

    /// Returns the limiter.
    #[must_use]
    pub const fn limiter(&self) -> &Limiter {
        &self.limiter
    }

    /// Runs the admission check for a new entry, as [`Batcher`](crate::batch::Batcher) does.
    ///
    /// # Errors
    /// The reason for shedding the entry.
    pub fn admit(
        &self,
        rules: &impl Windowing<K, T>,
        partition: &K,
        held: &Held<T>,
    ) -> Result<(), ShedReason> {
        let bounds = QueueSettings {
            max_wait: rules.max_wait(partition),
            ..QueueSettings::default()
        };
        let slack = held
            .deadline
            .map(|deadline| deadline.saturating_duration_since(held.arrived));
        let (kind, amount) = (rules.kind(partition), self.amount(rules, partition, held));
        match self.queue.admit_amount(kind, amount, slack, true, bounds) {
            Ok(_) => Ok(()),
            Err((reason, _)) => Err(reason),
        }
    }

    /// Adds an entry to its window. Returns whether the entry will be sent in a batch of its own,
    /// because there are too many partitions.
    pub fn push(&mut self, rules: &impl Windowing<K, T>, partition: &K, held: Held<T>) -> bool {
        let amount = self.amount(rules, partition, &held);
        self.queue.enqueued(rules.kind(partition), amount);
        self.scheduler.push(rules, partition, held)
    }

    fn amount(&self, rules: &impl Windowing<K, T>, partition: &K, held: &Held<T>) -> Amount {
        let share = self
            .queue
            .share(rules.kind(partition), rules.flow(partition));
        let scale = Scale::of(&rules.window(partition));
        scale.amount(held.weight).of_flow(share.flow)
    }

    /// Polls the scheduler, asks the limiter for a permit if a window is due, and returns what the
    /// driver has to do next.
    pub fn step(&mut self, now: Instant, rules: &impl Windowing<K, T>) -> Step<K, T> {
        self.limiter.write_state(self.scheduler.limit_mut());
        let next = self.scheduler.poll(now, rules);
        if !next.overdue.is_empty() {
            return Step::Shed(next.overdue);
        }
        if next.priority.is_none() {
            self.has_waited = false;
            return Step::Sleep(next.timer);
        }
        let mut timer = next.timer;
        let take = |(granted, want): (usize, Want)| match self.limiter.try_take(want, || now) {
            Ok(class) => Some((granted, class)),
            Err(again) => {
                timer = earlier(timer, again);
                None
            }
        };
        let granted = self.scheduler.wants().enumerate().find_map(take);
        if let Some((granted, class)) = granted {
            return Step::Seal(self.seal(now, rules, granted, class));
        }
        self.has_waited = true;
        self.scheduler.on_denied();
        Step::Sleep(timer)
    }

    fn seal(
        &mut self,
        now: Instant,
        rules: &impl Windowing<K, T>,
        granted: usize,
        class: ClassIndex,
    ) -> Cut<K, T> {
        let mut sealed = Sealed::default();
        let size = |id, timeout| self.limiter.batch_size(id, timeout);
        let departure = self.scheduler.seal(now, rules, granted, size, &mut sealed);
        let has_waited = std::mem::take(&mut self.has_waited);
        let flight = if sealed.entries.is_empty() {
            self.limiter.return_permit(class);
            None
        } else {
            let held_back = HeldBack::of(departure.refused, has_waited);
            let sent = self
                .limiter
                .send(class, now, sealed.count, held_back, departure.backlog);
            let sent = sent.with_patience(sealed.patience());
            Some(Flight::new(now, &departure, sent))
        };
        Cut {
            partition: departure.partition,
            closed_by: departure.reasons.closed_by,
            sealed,
            flight,
        }
    }

    /// Records that a caller of `kind` without a deadline cancelled after it had `waited`.
    pub fn on_left(&mut self, kind: usize, waited: Duration) {
        self.queue.leavers(kind).add(waited);
    }

    /// Reports the end of a batch to the limiter and the scheduler.
    pub fn finish(
        &mut self,
        now: Instant,
        rules: &impl Windowing<K, T>,
        Flight { mut finished, sent }: Flight<K>,
        outcome: Outcome,
    ) {
        self.limiter.answered(now, sent, outcome);
        let rtt = now.saturating_duration_since(finished.sent);
        if outcome == Outcome::Success && rtt >= sent.shortcut_below {
            finished.rtt = Some(rtt);
        }
        self.scheduler.finish(now, rules, &finished);
    }

    /// Sets whether the scheduler is draining. While it is, every window is due at once.
    pub(crate) const fn set_draining(&mut self, is_draining: bool) {
        self.scheduler.set_draining(is_draining);
    }
}

impl<K: Clone> Flight<K> {
    fn new(now: Instant, departure: &Departure<K>, sent: Sent) -> Self {
        Self {
            finished: Finished {
                partition: departure.partition.clone(),
                class: departure.class,
                verdicts: Verdicts::default(),
                sent: now,
                rtt: None,
            },
            sent: sent.with_partition(Some(departure.id)),
        }
    }

    /// Returns the latency below which a reply is assumed to have skipped the upstream's work.
    #[must_use]
    pub const fn shortcut_below(&self) -> Duration {
        self.sent.shortcut_below
    }

    /// Returns how long the batch has been in flight.
    #[must_use]
    pub fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.finished.sent)
    }
}
