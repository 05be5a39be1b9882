//! The concurrency limiter of one upstream: it counts the batches in flight, and decides whether
//! one more may be sent. A *rule* (the limit's algorithm) moves the limit. `permit.rs` shares the
//! limiter between services. PURE: it takes `now` as an argument and returns data.
//!
//! A batch is admitted if its class (`class.rs`) has fewer batches in flight than its limit and
//! leaves the other classes their reserve, the total is below `max`, and no gap set by the rule is
//! pending. A batch that takes far longer than others is *late*. It can then be *passed*: it keeps
//! its permit, but no longer counts against the limit (`stragglers.rs`).
//!
//! This is a counter and not a semaphore on purpose. A semaphore hands a released permit straight
//! to a waiter, so its limit cannot fall under overload, which is exactly when it has to.

use std::{
    num::NonZeroU32,
    time::{Duration, Instant},
};

use super::{
    aimd::Aimd,
    class::{BatchSize, Class},
    classes::{PartitionId, Sorting, Tiers},
    fixed::Fixed,
    gradient2::Gradient2,
    little::Little,
    overlap::{OpenRequests, Opened},
    rule::{HeldBack, Outcome, Patience, Rule, Sample},
    state::{ClassState, LimitState, PacingRule, Verdict, Want},
    vegas::Vegas,
};

/// The index of a class in its limiter. It stays valid, because classes are never removed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClassIndex(usize);

/// The class on which the public methods act, since their callers know nothing of classes.
const FIRST: ClassIndex = ClassIndex(0);

/// While several classes are in use, each must leave `max / RESERVE` permits to the others.
const RESERVE: u32 = 8;

/// Defines `Algorithm` from one table, which gives each rule's type, its name in a policy, and its
/// description.
macro_rules! algorithms {
    ($($rule:ident, $name:literal, $does:literal;)+) => {
        /// The rule that moves the limit.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Algorithm {
            $(#[doc = concat!("The limit is ", $does, ".")] $rule,)+
        }

        impl Algorithm {
            /// All algorithms, the default first.
            pub const ALL: &[Self] = &[$(Self::$rule),+];

            /// Returns the algorithm's name in a policy.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$rule => $name,)+ }
            }

            /// Returns a description that completes the sentence "the limit is …".
            #[must_use]
            pub const fn does(self) -> &'static str {
                match self { $(Self::$rule => $does,)+ }
            }

            fn rule(self, min: u32, max: u32) -> Box<dyn Rule> {
                match self { $(Self::$rule => Box::new($rule::new(min, max)),)+ }
            }
        }
    };
}

// To add an algorithm, add a file with its `Rule`, and a line here.
algorithms! {
    Little, "little", "found by Little's law, with partial batches paced by the upstream's queue";
    Aimd, "aimd", "raised by one for each answer, cut by a tenth for each failure";
    Vegas, "vegas", "held where a few batches queue upstream, as judged by the lowest latency seen";
    Gradient2, "gradient2", "scaled by the ratio of the long-term latency to the present one";
    Fixed, "fixed", "always the same";
}

/// The rule of a limiter, and the bounds of its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitSettings {
    /// The rule that moves the limit.
    pub algorithm: Algorithm,
    /// The limit is never below this many batches; at least 1.
    pub min: u32,
    /// The limit is never above this many batches, unless `min` is.
    pub max: u32,
}

impl Default for LimitSettings {
    fn default() -> Self {
        Self {
            algorithm: Algorithm::Little,
            min: 1,
            max: 256,
        }
    }
}

/// The record of a batch in flight. Pass it back to the limiter when the batch ends.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    number: u64,
    at: Instant,
    entries: u32,
    in_flight: u32,
    held_back: HeldBack,
    backlog: u64,
    patience: Option<Patience>,
    retuned: u32,
    class: ClassIndex,
    id: Option<PartitionId>,
    opened: Opened,
    /// A reply quicker than this is a shortcut: it has skipped the work, as a cache hit does.
    pub(crate) shortcut_below: Duration,
}

impl Sent {
    /// Sets the `patience` of the batch's callers, if they have a deadline.
    #[must_use]
    pub const fn with_patience(self, patience: Option<Patience>) -> Self {
        Self { patience, ..self }
    }

    pub(crate) const fn with_partition(self, id: Option<PartitionId>) -> Self {
        Self { id, ..self }
    }

    const fn ended(&self, now: Instant, outcome: Outcome) -> Sample {
        Sample {
            sent: self.at,
            now,
            entries: self.entries,
            in_flight: self.in_flight,
            held_back: self.held_back,
            backlog: self.backlog,
            patience: self.patience,
            outcome,
        }
    }
}

/// Counts the batches in flight, and lets a rule adjust their limit.
#[derive(Debug)]
pub struct Limiter {
    settings: LimitSettings,
    /// There is only one class, unless the rule provides `Rule::for_other_kinds`.
    classes: Vec<Class>,
    /// The class that last asked for a permit or finished a batch. The gauges show its estimates.
    latest: ClassIndex,
    tiers: Option<Tiers>,
    /// How often `retune` has replaced the rules.
    retuned: u32,
    /// The policy's `upstream.group_commit`. It is passed to a class's rule whenever the class
    /// sends a batch.
    has_group_commit: bool,
    /// Whether `upstream.limit.proxies` is 1. It is passed to the rules like `has_group_commit`.
    pub(super) is_alone: bool,
    pub(super) requests: OpenRequests,
}

impl Limiter {
    /// Creates a limiter with nothing in flight.
    #[must_use]
    pub fn new(settings: LimitSettings) -> Self {
        let rule = settings.algorithm.rule(settings.min, settings.max);
        Self::with_rule(settings, rule)
    }

    /// Creates a limiter with a rule of your own. It uses only `min` and `max` of `settings`, and
    /// of any settings that [`retune`](Self::retune) applies later.
    #[must_use]
    pub fn with_rule(settings: LimitSettings, rule: Box<dyn Rule>) -> Self {
        Self {
            settings,
            tiers: rule.for_other_kinds().map(|_| Tiers::default()),
            classes: vec![Class::new(0, rule)],
            latest: FIRST,
            retuned: 0,
            has_group_commit: false,
            is_alone: false,
            requests: OpenRequests::default(),
        }
    }

    /// Applies new settings. Batches in flight still count. If the settings differ, a built-in rule
    /// is replaced and has to learn everything again; a rule of your own is kept.
    pub fn retune(&mut self, settings: LimitSettings) {
        if settings != self.settings {
            (self.settings, self.retuned) = (settings, self.retuned.wrapping_add(1));
            for class in &mut self.classes {
                class.rule = settings.algorithm.rule(settings.min, settings.max);
                class.adopt_rule();
            }
            self.tiers = self.classes[0]
                .rule
                .for_other_kinds()
                .map(|_| Tiers::default());
        }
    }

    /// Returns a new limiter for another upstream, with the same settings and alignment. Its rule
    /// is the one that the settings name.
    pub(super) fn for_new_upstream(&self) -> Self {
        Self::new(self.settings)
    }

    /// Sets whether the upstream is known to commit all waiting requests together.
    pub const fn expect_group_commit(&mut self, is_declared: bool) {
        self.has_group_commit = is_declared;
    }

    /// Sets the number of processes that share the upstream, if it is known. Only 1 has an effect:
    /// it lets the rule derive a lower bound on the least latency from the open requests. With more
    /// processes, that bound is too low to be useful.
    pub fn expect_proxies(&mut self, proxies: Option<NonZeroU32>) {
        self.is_alone = proxies == Some(NonZeroU32::MIN);
    }

    /// Returns the settings in force.
    #[must_use]
    pub fn settings(&self) -> LimitSettings {
        self.settings
    }

    /// Returns the index of the class with this `number`, adding the class if it is new. Also makes
    /// it the `latest` class.
    pub(crate) fn index_of(&mut self, number: usize) -> ClassIndex {
        let known = self.classes.iter().position(|own| own.number == number);
        self.latest = ClassIndex(known.unwrap_or_else(|| self.add_class(number)));
        self.latest
    }

    /// Returns the class with this `number`, adding it if it is new, and records that its next
    /// permit is for a batch like `want`.
    pub(super) fn asked_for(&mut self, number: usize, want: Want) -> ClassIndex {
        let class = self.index_of(number);
        self.class_mut(class).on_asked(want);
        class
    }

    /// Adds a class and returns its index. Returns the first class's index instead if the rule has
    /// only one limit for all calls.
    fn add_class(&mut self, number: usize) -> usize {
        let Some(rule) = self.classes[0].rule.for_other_kinds() else {
            return 0;
        };
        self.classes.push(Class::new(number, rule));
        self.classes.len() - 1
    }

    /// Takes a permit for `want`, and returns its class.
    ///
    /// # Errors
    /// If no permit is free, returns when one may become free without a batch ending, or `None` if
    /// none will.
    pub(crate) fn try_take(
        &mut self,
        want: Want,
        now: impl Fn() -> Instant,
    ) -> Result<ClassIndex, Option<Instant>> {
        let class = self.asked_for(self.class_of(want.id), want);
        if self.admit(class) || self.pass(class, now()) {
            return Ok(class);
        }
        Err(self.next_pass(class))
    }

    /// Copies the state that the scheduler needs into `state`.
    pub(crate) fn write_state(&self, state: &mut LimitState) {
        state.is_resorted |= state.sorting.as_ref() != self.sorting();
        state.sorting = self.sorting().cloned();
        state.sizes_batches = self.class(self.latest).sizes_batches();
        state.classes.clear();
        for class in &self.classes {
            let pacing = if class.want.id.merges_equal {
                PacingRule::pacing_without_scouts
            } else {
                PacingRule::pacing
            };
            let own = ClassState {
                is_rising: class.is_rising(),
                pacing: class.rule.as_pacing().map(pacing),
            };
            state.classes.push((class.number, own));
        }
    }

    pub(super) fn class(&self, class: ClassIndex) -> &Class {
        &self.classes[class.0]
    }

    pub(super) fn classes(&self) -> &[Class] {
        &self.classes
    }

    fn class_mut(&mut self, class: ClassIndex) -> &mut Class {
        &mut self.classes[class.0]
    }

    pub(super) const fn has_several_classes(&self) -> bool {
        self.classes.len() > 1
    }

    pub(crate) fn sorting(&self) -> Option<&Sorting> {
        self.tiers.as_ref().map(|tiers| &tiers.sorting)
    }

    pub(super) fn class_of(&self, id: PartitionId) -> usize {
        id.class(self.sorting())
    }

    /// Returns the rule's bounds on a batch of partition `id` that has just been granted a permit.
    /// Returns `None` if the rule sets none, or if the partition merges only equal requests.
    pub(crate) fn batch_size(
        &mut self,
        id: PartitionId,
        timeout: Option<Duration>,
    ) -> Option<BatchSize> {
        if id.merges_equal {
            return None;
        }
        let class = self.index_of(self.class_of(id));
        self.class(class).batch_size(timeout)
    }

    pub(super) fn admit(&mut self, class: ClassIndex) -> bool {
        let admitted = self.is_below_limit(class);
        self.class_mut(class).in_flight += u32::from(admitted);
        admitted
    }

    fn pass(&mut self, class: ClassIndex, now: Instant) -> bool {
        if self.next_pass(class).is_none_or(|at| at > now) {
            return false;
        }
        if !self.is_below_limit(class) {
            let makes_room = self.class(class).counted() <= self.permits(class);
            self.class_mut(class).stragglers.pass(now, makes_room);
        }
        self.admit(class)
    }

    fn next_pass(&self, class: ClassIndex) -> Option<Instant> {
        if self.is_below_limit(class) {
            return None;
        }
        let late_at = self.class(class).stragglers.late_at();
        late_at.filter(|_| self.has_room(class))
    }

    /// Returns whether a waiter should be woken to ask again: a permit is free, or time alone may
    /// free one.
    pub(super) fn should_wake_waiter(&self, class: ClassIndex) -> bool {
        self.is_below_limit(class) || self.next_pass(class).is_some()
    }

    /// Returns whether a permit is free at `now`, or would be once a late batch is passed.
    pub(super) fn is_free(&self, class: ClassIndex, now: Instant) -> bool {
        let at = self.next_pass(class);
        at.map_or_else(|| self.is_below_limit(class), |at| at <= now)
    }

    fn is_below_limit(&self, class: ClassIndex) -> bool {
        self.class(class).counted() < self.permits(class) && self.has_room(class)
    }

    /// Returns whether `class` may send one more batch without exceeding `max` or using the others'
    /// reserve. Late batches count here too.
    fn has_room(&self, class: ClassIndex) -> bool {
        let max = self.bounded(f64::MAX);
        let in_use = self
            .classes
            .iter()
            .filter(|class| class.stragglers.has_sent());
        let reserve = if self.tiers.is_some() && in_use.count() > 1 {
            max / RESERVE
        } else {
            0
        };
        self.in_flight() < max && self.class(class).in_flight < max - reserve
    }

    pub(crate) fn send(
        &mut self,
        index: ClassIndex,
        now: Instant,
        entries: u32,
        held_back: HeldBack,
        backlog: u64,
    ) -> Sent {
        let entries = if self.class(index).want.id.merges_equal {
            1
        } else {
            entries.max(1) // an empty list is work, too
        };
        let permits = self.permits(index);
        let class = &mut self.classes[index.0];
        if let Some(rule) = class.rule.as_pacing_mut() {
            rule.expect_group_commit(self.has_group_commit);
            rule.expect_alone(self.is_alone);
        }
        // If the rule sizes batches, a merged batch that takes the last permit counts as held back,
        // like a batch that had to wait for its permit.
        let had_to_merge = entries > 1 && class.counted() >= permits && class.sizes_batches();
        let held_back = match held_back {
            HeldBack::Nothing if had_to_merge => HeldBack::Batch,
            other => other,
        };
        class.last_sent = Some(now);
        class.rule.leaves(now, entries, backlog);
        match class.rule.as_pacing_mut() {
            Some(rule) if class.want.is_scout => rule.was_scout(),
            Some(rule) if class.want.is_gathered => rule.was_gathered(now, entries),
            _ => {}
        }
        Sent {
            number: class.stragglers.sent(now),
            class: index,
            id: None,
            opened: self.requests.open(class.settled),
            shortcut_below: class
                .rule
                .as_pacing()
                .map_or(Duration::ZERO, |rule| rule.shortcut_below(entries)),
            at: now,
            entries,
            in_flight: class.counted(),
            held_back,
            backlog,
            patience: None,
            retuned: self.retuned,
        }
    }

    /// Records the reply to a batch: frees its permit, and passes the sample to the rule.
    pub fn answered(&mut self, now: Instant, sent: Sent, outcome: Outcome) {
        let class = sent.class;
        let was_passed = self.free(sent);
        let sample = sent.ended(now, outcome);
        let overlap = self.requests.overlap(sent.opened);
        self.requests.close(self.class(class).work_of(&sample));
        let rtt = sample.rtt();
        // A batch from before a retune met a queue that the previous rule had caused, so the
        // current rule must not learn from it.
        let is_current = sent.retuned == self.retuned;
        let verdict = match self.class_mut(class).rule.as_pacing_mut() {
            Some(rule) if is_current => rule.judge(&sample),
            _ => Verdict::Work,
        };
        match verdict {
            Verdict::Work => {}
            Verdict::Shortcut => return self.on_shortcut(&sent, &sample),
            Verdict::FirstWork => self.class_mut(class).stragglers.restart(rtt),
        }
        let stragglers = &mut self.class_mut(class).stragglers;
        let late =
            was_passed && !(outcome == Outcome::Success && stragglers.was_unmeasured(sent.number));
        if outcome == Outcome::Success {
            stragglers.succeeded(sent.number, late);
        }
        match outcome {
            // Ignore a batch that was passed and then failed. If its latency counted as usual, one
            // tenant's hanging calls would soon block everybody's.
            Outcome::Failed | Outcome::TimedOut if late => {}
            // Also ignore a late success, unless many batches have become as slow.
            Outcome::Success if late && stragglers.is_outlier(sent.number) => {}
            Outcome::Success => stragglers.answered(rtt),
            Outcome::Failed => stragglers.failed(sent.number, rtt),
            Outcome::TimedOut => stragglers.took(rtt),
            // These errors mostly arrive at once, so their latency does not measure the work.
            Outcome::Exhausted | Outcome::Unavailable => {}
        }
        if !is_current {
            return;
        }
        // A late batch's latency says nothing about other batches, so report it to the rule as a
        // failure and not as a success.
        let outcome = match self.learn_tier((now, rtt), &sent, outcome) {
            Outcome::Success if late => Outcome::Failed,
            outcome => outcome,
        };
        let class = &mut self.classes[class.0];
        class.rule.learn(&Sample { outcome, ..sample });
        if outcome == Outcome::Success {
            class.settled = class.settled.max(sent.opened.given_up);
            if self.is_alone
                && let Some(rule) = class.rule.as_pacing_mut()
            {
                rule.learn_overlap(&sample, overlap);
            }
        }
    }

    fn on_shortcut(&mut self, sent: &Sent, sample: &Sample) {
        let may_have_queued = self.may_have_queued(sent);
        let number = self.class(sent.class).number;
        if let (Some(tiers), Some(id)) = (&mut self.tiers, sent.id)
            && sample.outcome == Outcome::Success
        {
            tiers.learn_shortcut((id, number), sample, may_have_queued);
        }
    }

    /// Returns whether the batch may have queued behind earlier ones. It has not if it was the only
    /// one in flight, or if it overtook an earlier batch.
    fn may_have_queued(&self, sent: &Sent) -> bool {
        sent.in_flight > 1 && !self.class(sent.class).stragglers.has_older(sent.number)
    }

    /// Reports a reply to the tiers, which may move the batch's partition to another class. Returns
    /// the outcome that the rule of the batch's class should see.
    fn learn_tier(
        &mut self,
        (now, rtt): (Instant, Duration),
        sent: &Sent,
        outcome: Outcome,
    ) -> Outcome {
        let may_have_queued = self.may_have_queued(sent);
        let number = self.class(sent.class).number;
        let (Some(tiers), Some(id)) = (&mut self.tiers, sent.id) else {
            return outcome;
        };
        let before = id.class(Some(&tiers.sorting));
        let outcome = tiers.learn((id, number), now, rtt, outcome, may_have_queued);
        let class = self.class_of(id);
        if class > before {
            self.class_mut(sent.class).rule.kind_left();
        }
        match outcome {
            // The partition has moved, so its latency says nothing about its former class.
            Outcome::Success if class != number => Outcome::Failed,
            outcome => outcome,
        }
    }

    /// Returns whether the limiter is at `max`, or `class` has reached the reserve that it may have
    /// to leave to other classes.
    pub(super) fn is_at_max(&self, class: &Class) -> bool {
        let max = self.settings.max;
        class.in_flight >= max - max / RESERVE || self.in_flight() >= max
    }

    /// Records a reply for `diagnosis.rs`. Call this while the batch still holds its permit.
    pub(super) fn note_reply(&mut self, now: Instant, sent: &Sent, outcome: Outcome) {
        let is_at_max = self.is_at_max(self.class(sent.class));
        let rtt = now.saturating_duration_since(sent.at);
        self.class_mut(sent.class)
            .replies
            .note(now, rtt, outcome, is_at_max);
    }

    pub(crate) fn return_permit(&mut self, class: ClassIndex) {
        self.class_mut(class).in_flight -= 1;
    }

    /// Frees the permit of a batch that ended without a reply. The rule learns nothing. Returns
    /// whether the batch had been passed as late.
    pub fn lost(&mut self, sent: Sent) -> bool {
        self.requests.close(None);
        self.free(sent)
    }

    fn free(&mut self, sent: Sent) -> bool {
        let class = sent.class;
        self.latest = class;
        self.return_permit(class);
        self.class_mut(class).stragglers.gone(sent.number)
    }

    /// Returns how many batches may be in flight, for a batch like the one that [asked](Self::asks)
    /// last. This is the sum over the classes with batches in flight or, if there are none, the
    /// limit of the class that was used last.
    #[must_use]
    pub fn limit(&self) -> u32 {
        let busy = self.classes.iter().filter(|class| class.in_flight > 0);
        let sum = busy.map(|class| class.limit().floor()).reduce(|a, b| a + b);
        self.bounded(sum.unwrap_or_else(|| self.class(self.latest).limit()))
    }

    fn permits(&self, class: ClassIndex) -> u32 {
        self.bounded(self.class(class).permits())
    }

    pub(super) fn bounded(&self, limit: f64) -> u32 {
        // Truncation is intended: a limit of 2.9 admits two batches.
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let limit = limit as u32;
        limit.min(self.settings.max).max(self.settings.min).max(1)
    }

    /// Returns the number of batches that hold a permit.
    #[must_use]
    pub fn in_flight(&self) -> u32 {
        self.classes.iter().map(|class| class.in_flight).sum()
    }

    /// Returns the rule of the class that was used last, to read its estimates.
    #[must_use]
    pub fn rule(&self) -> &dyn Rule {
        &*self.class(self.latest).rule
    }
}

#[cfg(test)]
pub(super) mod tests;
