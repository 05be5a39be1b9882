//! The accounts of one method or model, and the calls that were in a conflict. PURE.
//!
//! Evidence is booked to its partition, its identity and the method. Each account decides for itself,
//! so a retreat is no wider than its evidence. Without evidence there is no account.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use super::{
    account::{Account, Suspension},
    evidence::{Evidence, Scope, Trigger, Verdict},
    hold::Hold,
};

/// The most accounts. Beyond that, the one that has been quiet for longest goes.
const MAX_ACCOUNTS: usize = 1_024;
/// The most calls of conflicts that are remembered, and for how long.
const MAX_CONFLICTS: usize = 8_192;
const CONFLICT_REMEMBERED: Duration = Duration::from_secs(30);
/// The first hold of a partition whose writes were in doubt, and of an identity that was denied.
const HOLD_IN_DOUBT: Duration = Duration::from_secs(600);
const HOLD_DENIED: Duration = Duration::from_secs(60);
/// A held call shows overload once it has waited this long, and for this many latencies of a single
/// call. A slow server alone causes shorter waits.
const OVERLOAD_WAIT: Duration = Duration::from_secs(1);
const OVERLOAD_LATENCIES: u32 = 4;
/// The newest latency is one part in this number of the mean.
const SMOOTHING: u32 = 4;
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// Whose account it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Level {
    Method,
    Identity(u64),
    Partition(u64),
}

/// The accounts of `scope`, each with the part of it that `scope` is.
const fn levels(scope: Scope) -> [(Level, u64); 3] {
    [
        (Level::Method, scope.identity),
        (Level::Identity(scope.identity), scope.partition),
        (Level::Partition(scope.partition), 0),
    ]
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    accounts: HashMap<Level, Account>,
    /// The partitions or the method whose writes were in doubt, and identities that were denied the batch method.
    holds: HashMap<Level, Hold>,
    /// The hashes of calls that are to get their own answers when they are made again, and until when.
    conflicts: HashMap<u64, Instant>,
    /// The partition that was first seen to get wrong answers.
    wronged: Option<u64>,
    /// The mean latency of batches of one call.
    single_latency: Option<Duration>,
    swept: Option<Instant>,
}

impl Ledger {
    pub(super) fn is_empty(&self) -> bool {
        self.accounts.is_empty() && self.holds.is_empty() && self.conflicts.is_empty()
    }

    /// Forgets what has lapsed.
    pub(super) fn sweep(&mut self, now: Instant) {
        if self.swept.is_none_or(|at| now >= at + SWEEP_EVERY) {
            self.swept = Some(now);
            self.accounts.retain(|_, account| !account.is_settled(now));
            self.holds.retain(|_, hold| !hold.is_settled(now));
            self.conflicts.retain(|_, until| now < *until);
        }
    }

    fn of(&self, scope: Scope) -> impl Iterator<Item = &Account> {
        let levels = levels(scope).into_iter();
        levels.filter_map(|(level, _)| self.accounts.get(&level))
    }

    fn open(&mut self, now: Instant, level: Level) -> &mut Account {
        if self.accounts.len() >= MAX_ACCOUNTS && !self.accounts.contains_key(&level) {
            let is_lasting = |it: &Account| it.suspension(now).is_some_and(|it| it.until.is_none());
            let passing = self.accounts.iter().filter(|(_, it)| !is_lasting(it));
            if let Some((&oldest, _)) = passing.min_by_key(|(_, account)| account.last) {
                self.accounts.remove(&oldest);
            }
        }
        let has_parts = !matches!(level, Level::Partition(_));
        let account = self.accounts.entry(level);
        account.or_insert_with(|| Account::new(now, has_parts))
    }

    /// Why the calls of `scope` may not merge now.
    pub(super) fn suspended(&self, now: Instant, scope: Scope) -> Option<Trigger> {
        let widest = levels(scope).into_iter().find_map(|(level, _)| {
            let held = self.holds.get(&level).and_then(|hold| hold.suspension(now));
            held.or_else(|| self.accounts.get(&level)?.suspension(now))
        });
        widest.map(|suspension| suspension.evidence.trigger)
    }

    /// The widest suspension of all.
    pub(super) fn widest(&self, now: Instant) -> Option<(Level, &Suspension)> {
        let all = self.accounts.iter();
        let suspended = all.filter_map(|(level, it)| Some((*level, it.suspension(now)?)));
        let held = self
            .holds
            .iter()
            .filter_map(|(level, hold)| Some((*level, hold.suspension(now)?)));
        suspended.chain(held).min_by_key(|(level, _)| *level)
    }

    pub(super) fn wants_probe(&self, scope: Scope) -> bool {
        self.of(scope).any(Account::wants_probe)
    }

    /// A call of `scope` leaves by itself. Returns whether it is to leave unchanged: as a probe, or
    /// because batches of its partition have lately done harm.
    pub(super) fn on_lone(&mut self, scope: Scope) -> bool {
        let is_probe = self.wants_probe(scope);
        for (level, _) in levels(scope) {
            if let Some(account) = self.accounts.get_mut(&level) {
                account.on_probe();
            }
        }
        let own = self.accounts.get(&Level::Partition(scope.partition));
        is_probe || own.is_some_and(Account::is_in_debt)
    }

    /// Books a `verdict`. Returns the widest level that it suspends.
    pub(super) fn book(&mut self, now: Instant, scope: Scope, verdict: &Verdict) -> Option<Level> {
        let mut suspended = None;
        for (level, part) in levels(scope) {
            let account = match verdict {
                // A record that exists, or does not, says nothing of other partitions.
                Verdict::Lost { evidence, .. }
                    if evidence.trigger == Trigger::Conflict
                        && !matches!(level, Level::Partition(_)) =>
                {
                    None
                }
                Verdict::Lost { .. } => Some(self.open(now, level)),
                _ => self.accounts.get_mut(&level),
            };
            if account.is_some_and(|account| account.book(now, part, verdict)) {
                suspended.get_or_insert(level);
            }
        }
        suspended
    }

    fn hold(&mut self, level: Level) -> &mut Hold {
        if self.holds.len() >= MAX_ACCOUNTS
            && !self.holds.contains_key(&level)
            && let Some((&oldest, _)) = self.holds.iter().min_by_key(|(_, hold)| hold.last)
        {
            self.holds.remove(&oldest);
        }
        self.holds.entry(level).or_default()
    }

    /// Several writes of a batch were in doubt. Returns whether that suspends their partition, or
    /// the method: if tokens keep changing, no partition fails twice.
    pub(super) fn on_writes_in_doubt(
        &mut self,
        now: Instant,
        scope: Scope,
        evidence: Evidence,
    ) -> bool {
        let own = Level::Partition(scope.partition);
        let is_widespread = self.holds.iter().any(|(level, hold)| {
            *level != own && !matches!(level, Level::Identity(_)) && !hold.is_settled(now)
        });
        if is_widespread {
            self.hold(Level::Method).begin(now, HOLD_IN_DOUBT, evidence)
        } else {
            self.hold(own).strike(now, HOLD_IN_DOUBT, evidence)
        }
    }

    pub(super) fn on_single_latency(&mut self, took: Duration) {
        let mean = self.single_latency.unwrap_or(took);
        self.single_latency = Some((mean * (SMOOTHING - 1) + took) / SMOOTHING);
    }

    /// A call of `scope` has `waited` for its batch. Patient callers are shed late or never.
    pub(super) fn on_wait(&mut self, now: Instant, scope: Scope, waited: Duration) {
        let is_overload =
            |latency: Duration| waited >= OVERLOAD_WAIT.max(latency * OVERLOAD_LATENCIES);
        if !self.single_latency.is_some_and(is_overload) {
            return;
        }
        for level in [Level::Method, Level::Partition(scope.partition)] {
            if let Some(hold) = self.holds.get_mut(&level) {
                hold.on_overload(now);
            }
        }
    }

    /// A call was shed. Single calls of any partition may be the cause.
    pub(super) fn on_shed(&mut self, now: Instant) {
        for (level, hold) in &mut self.holds {
            if !matches!(level, Level::Identity(_)) {
                hold.on_overload(now);
            }
        }
    }

    /// The batch method denied an identity that it has never served. Returns whether that suspends it.
    pub(super) fn on_denied(&mut self, now: Instant, scope: Scope, evidence: Evidence) -> bool {
        self.hold(Level::Identity(scope.identity))
            .strike(now, HOLD_DENIED, evidence)
    }

    pub(super) fn on_permitted(&mut self, scope: Scope) {
        self.holds.remove(&Level::Identity(scope.identity));
    }

    pub(super) fn on_own_access(&mut self, scope: Scope, is_denied: bool) {
        if let Some(hold) = self.holds.get_mut(&Level::Identity(scope.identity)) {
            hold.on_single(is_denied);
        }
    }

    /// Suspends the calls of `level` for a while, which overload does not shorten. Returns whether that
    /// is news.
    pub(super) fn suspend(&mut self, now: Instant, level: Level, evidence: Evidence) -> bool {
        self.open(now, level).suspend(now, evidence)
    }

    /// Callers of `scope` have had wrong answers, so it merges no more. That is too costly to find out
    /// for each partition, so a second one ends merging for all. Returns the level that is suspended.
    pub(super) fn condemn(&mut self, now: Instant, scope: Scope, evidence: Evidence) -> Level {
        let level = match *self.wronged.get_or_insert(scope.partition) {
            first if first == scope.partition => Level::Partition(first),
            _ => Level::Method,
        };
        self.open(now, level).condemn(evidence);
        level
    }

    pub(super) fn has_conflicts(&self) -> bool {
        !self.conflicts.is_empty()
    }

    pub(super) fn was_in_conflict(&self, call: u64) -> bool {
        self.conflicts.contains_key(&call)
    }

    pub(super) fn remember_conflict(&mut self, now: Instant, call: u64) {
        if self.conflicts.len() < MAX_CONFLICTS || self.was_in_conflict(call) {
            self.conflicts.insert(call, now + CONFLICT_REMEMBERED);
        }
    }

    pub(super) fn forget_conflict(&mut self, call: u64) {
        self.conflicts.remove(&call);
    }
}

#[cfg(test)]
mod tests;
