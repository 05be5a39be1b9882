//! The parameters through which the simulator disables one mechanism of the default rule at a time,
//! to measure what that mechanism is worth. Production always uses `Tuning::DEFAULT`. PURE (no
//! clock, IO or async).

/// A mechanism of the default rule that the simulator can disable. docs/dev/limiter.md describes
/// each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mechanism {
    /// Starting with one batch in flight.
    Floor,
    /// The minimum gap between partial batches.
    Pace,
    /// The additional gap between partial batches while requests queue.
    Hold,
    /// Staying at the floor while replies are slow or overdue.
    Caution,
    /// Treating latency differences between parallel replies as noise, and not as queueing.
    Scatter,
    /// Measuring the cost of entries.
    Scouts,
    /// The bound on how quickly batches grow.
    Growth,
    /// The limit by Little's law.
    Little,
    /// Lifting the limit for calls that cannot merge, until the upstream is congested.
    Opening,
    /// Capping the limit after RESOURCE_EXHAUSTED replies.
    Ceiling,
    /// Shedding calls that have waited too long, or would be answered too late.
    Shedding,
    /// A separate limit for each method, and for partitions that are far quicker than others.
    Classes,
    /// Relaxing the caution while replies show no queue.
    Flat,
    /// Lowering the limit while batches time out and none succeeds.
    Silence,
    /// Trying fewer, larger batches while the upstream has a standing queue.
    Narrowing,
    /// Halving the limit when replies come near the deadline.
    Brake,
    /// Ignoring the latency of replies that skip the work, such as cache hits.
    Shortcuts,
}

impl Mechanism {
    /// All mechanisms.
    pub const ALL: &[Self] = &[
        Self::Floor,
        Self::Pace,
        Self::Hold,
        Self::Caution,
        Self::Scatter,
        Self::Scouts,
        Self::Growth,
        Self::Little,
        Self::Opening,
        Self::Ceiling,
        Self::Shedding,
        Self::Classes,
        Self::Flat,
        Self::Silence,
        Self::Narrowing,
        Self::Brake,
        Self::Shortcuts,
    ];
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Tuning {
    /// The limit before the first reply, in batches.
    pub(super) first_limit: f64,
    /// The minimum gap between partial batches, as a fraction of the least latency.
    pub(super) pace_of_least: f64,
    /// The additional gap between partial batches, as a multiple of the queueing delay.
    pub(super) hold_of_queue: f64,
    /// Fraction of the timeout above which a latency keeps windows at their floor, if the upstream
    /// may be serial.
    pub(super) slow_of_timeout: f64,
    /// Fraction of the timeout above which a latency makes scouts rare, if the upstream may be
    /// serial.
    pub(super) risky_of_timeout: f64,
    pub(super) has_target: bool,
    pub(super) measures_scatter: bool,
    pub(super) scouts: bool,
    pub(super) bounds_growth: bool,
    pub(super) opens: bool,
    pub(super) heeds_refusals: bool,
    pub(super) sheds: bool,
    pub(super) has_classes: bool,
    pub(super) trusts_flat: bool,
    pub(super) heeds_silence: bool,
    pub(super) narrows: bool,
    pub(super) brakes: bool,
    pub(super) finds_shortcuts: bool,
}

impl Tuning {
    /// The tuning of the default rule, with every mechanism enabled.
    pub(super) const DEFAULT: Self = Self {
        first_limit: 1.0,
        pace_of_least: 0.1,
        hold_of_queue: 4.0,
        slow_of_timeout: 0.1,
        risky_of_timeout: 0.2,
        has_target: true,
        measures_scatter: true,
        scouts: true,
        bounds_growth: true,
        opens: true,
        heeds_refusals: true,
        sheds: true,
        has_classes: true,
        trusts_flat: true,
        heeds_silence: true,
        narrows: true,
        brakes: true,
        finds_shortcuts: true,
    };

    pub(super) const fn without(mechanism: Mechanism) -> Self {
        let mut tuning = Self::DEFAULT;
        match mechanism {
            Mechanism::Floor => tuning.first_limit = 32.0,
            Mechanism::Pace => tuning.pace_of_least = 0.0,
            Mechanism::Hold => tuning.hold_of_queue = 0.0,
            Mechanism::Caution => {
                tuning.slow_of_timeout = f64::INFINITY;
                tuning.risky_of_timeout = f64::INFINITY;
            }
            Mechanism::Scatter => tuning.measures_scatter = false,
            Mechanism::Scouts => tuning.scouts = false,
            Mechanism::Growth => tuning.bounds_growth = false,
            Mechanism::Little => tuning.has_target = false,
            Mechanism::Opening => tuning.opens = false,
            Mechanism::Ceiling => tuning.heeds_refusals = false,
            Mechanism::Shedding => tuning.sheds = false,
            Mechanism::Classes => tuning.has_classes = false,
            Mechanism::Flat => tuning.trusts_flat = false,
            Mechanism::Silence => tuning.heeds_silence = false,
            Mechanism::Narrowing => tuning.narrows = false,
            Mechanism::Brake => tuning.brakes = false,
            Mechanism::Shortcuts => tuning.finds_shortcuts = false,
        }
        tuning
    }
}
