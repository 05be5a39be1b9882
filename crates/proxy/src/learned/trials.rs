//! What single calls have shown of the fields that ferry guesses to be keys. PURE.
//!
//! A read in doubt is resent, so reads merge until a reply disputes their order. A write in doubt
//! fails, so writes are tested first.

use ferry_layers::wire::rules::{Echo, Echoes, Fields, Trust};

use super::guesses::Progress;

/// This many tests decide what can be decided. A trial remembers as many.
const TESTS: u32 = u32::BITS;
/// Urgent writes merge after this many tests, even if none has shown a key.
const FEW_TESTS: u32 = 3;
/// An id may differ once in this many echoes: those calls used aliases.
const ECHOES_AN_ALIAS: u32 = 8;
/// The echoes that make a key of a field that is no id, and the differences that make a result of any.
const MANY: u32 = 16;
/// A field that is no id, and differs this often, is a previous value rather than a key with aliases.
const OFTEN: u32 = 8;

/// The latest tests of one field, with a bit for each.
#[derive(Debug)]
struct Trial {
    identifies: bool,
    echoes: u32,
    differences: u32,
    has_echoed_in_order: bool,
}

impl Trial {
    fn note(&mut self, echo: Echo) {
        let is_echo = echo != Echo::Different;
        self.has_echoed_in_order |= echo == Echo::Same;
        self.echoes = self.echoes << 1 | u32::from(is_echo);
        self.differences = self.differences << 1 | u32::from(!is_echo);
    }

    /// Whether its few echoes were all permuted. Each of those calls may have named a record and its partner.
    fn is_ambiguous(&self) -> bool {
        !self.has_echoed_in_order && (1..MANY).contains(&self.echoes.count_ones())
    }

    /// A field that is no id may be a previous value, which equals the new one in many writes.
    fn is_key(&self) -> bool {
        let echoes = self.echoes.count_ones();
        let differences = self.differences.count_ones();
        if self.identifies {
            !self.is_ambiguous()
                && echoes > differences
                && differences <= (echoes / ECHOES_AN_ALIAS).max(1)
        } else {
            echoes >= MANY && differences == 0
        }
    }

    fn is_result(&self) -> bool {
        self.echoes == 0 && self.differences.count_ones() >= MANY
    }

    fn is_unrelated(&self) -> bool {
        !self.identifies && self.echoes != 0 && self.differences.count_ones() >= OFTEN
    }

    /// Whether more tests may make a key of it, without which a reordered reply fails its callers.
    fn is_promising(&self) -> bool {
        self.echoes != 0 && !self.is_key() && !self.is_unrelated()
    }
}

/// Why writes would merge before their tests are complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    None,
    /// The policy asks for batches.
    FixedBatching,
    /// The upstream does not keep up with single calls.
    Backlog,
}

/// The trials of one method.
#[derive(Debug)]
pub(super) struct Trials {
    fields: Vec<Trial>,
    is_read: bool,
    /// The one field is the policy's inferred key, and parts have no order to fall back on.
    is_inferred: bool,
    /// Tests since the start, or since the latest dispute.
    tests: u32,
    /// The number of tests whose reply had a part.
    answered: u32,
    /// The fields by which a shared reply seemed reordered, until tests have decided.
    disputed: Fields,
    /// The callers' own method has answered with another value, so its replies no longer count.
    has_own_difference: bool,
}

impl Trials {
    /// `identifies` says for each guessed field whether it is named like an id.
    pub(super) fn new(identifies: Vec<bool>, is_read: bool, is_inferred: bool) -> Self {
        let untested = |identifies| Trial {
            identifies,
            echoes: 0,
            differences: 0,
            has_echoed_in_order: false,
        };
        Self {
            fields: identifies.into_iter().map(untested).collect(),
            is_read,
            is_inferred,
            tests: 0,
            answered: 0,
            disputed: Fields::default(),
            has_own_difference: false,
        }
    }

    pub(super) fn trust(&self) -> Trust {
        let those = |holds: fn(&Trial) -> bool| {
            let places = 0..self.fields.len();
            places.filter(|place| holds(&self.fields[*place])).collect()
        };
        // A list of failures has no part for most tests, and nothing but its key to go by.
        let is_unopposed = self.is_inferred && self.is_settled();
        Trust {
            keys: if is_unopposed {
                Fields::from_iter([0])
            } else {
                those(Trial::is_key)
            },
            results: those(Trial::is_result),
            unrelated: those(Trial::is_unrelated),
        }
    }

    /// Whether calls merge, and need no further test.
    pub(super) fn is_settled(&self) -> bool {
        self.is_complete() && !self.is_refuted()
    }

    /// If no field is a key but one nearly is, as many tests again may outlast its aliases.
    pub(super) fn is_complete(&self) -> bool {
        let may_find_key = !self.has_key() && self.fields.iter().any(Trial::is_promising);
        self.tests >= if may_find_key { 2 * TESTS } else { TESTS }
    }

    fn has_key(&self) -> bool {
        self.fields.iter().any(Trial::is_key)
    }

    pub(super) const fn is_disputed(&self) -> bool {
        !self.disputed.is_empty()
    }

    /// Whether a part has lately not repeated the inferred key. Two such entries would fail their batch.
    pub(super) fn is_refuted(&self) -> bool {
        self.is_inferred && self.fields.iter().any(|trial| trial.differences != 0)
    }

    /// Whether calls may merge although the trials are not settled. Each reply still checks the order.
    pub(super) fn allow_early(&self, urgency: Urgency) -> bool {
        if self.is_disputed() {
            return false;
        }
        if self.is_refuted() {
            return self.has_key() && (self.is_read || urgency == Urgency::Backlog);
        }
        match urgency {
            _ if self.is_read => true,
            Urgency::None => false,
            // Two aliases in a batch would fail it, and one test does not show that callers use none.
            Urgency::FixedBatching if self.is_inferred => false,
            _ if self.has_key() => true,
            Urgency::Backlog => {
                self.tests >= FEW_TESTS && !self.fields.iter().any(Trial::is_ambiguous)
            }
            Urgency::FixedBatching => {
                self.answered >= FEW_TESTS && !self.fields.iter().any(Trial::is_promising)
            }
        }
    }

    pub(super) const fn progress(&self) -> Progress {
        Progress {
            tests: self.tests,
            needed: TESTS,
        }
    }

    /// Notes the batch method's reply to a single call.
    pub(super) fn on_test(&mut self, echoes: &Echoes) {
        if self.is_settled() {
            return;
        }
        for (trial, echo) in self.fields.iter_mut().zip(echoes) {
            if let Some(echo) = echo {
                trial.note(*echo);
            }
        }
        self.tests = self.tests.saturating_add(1);
        self.answered = self.answered.saturating_add(u32::from(!echoes.is_empty()));
        let mut fields = self.fields.iter().enumerate();
        let is_decided = fields.any(|(place, it)| self.disputed.has(place) && it.is_key());
        if is_decided || self.is_complete() {
            self.disputed = Fields::default();
        }
    }

    /// Notes a reply of the callers' own method. It can confirm a key, but only the batch method can
    /// show that a field is none.
    pub(super) fn on_own_reply(&mut self, echoes: &Echoes) {
        self.has_own_difference |= echoes.contains(&Some(Echo::Different));
        if !self.has_own_difference && echoes.contains(&Some(Echo::Same)) {
            self.on_test(echoes);
        }
    }

    /// A shared reply seemed reordered by these `fields`, so the tests begin again.
    pub(super) fn on_dispute(&mut self, fields: Fields) {
        let trusted = self.trust().keys;
        let mut places = 0..self.fields.len();
        // Tests may have decided while that batch was in flight.
        if !fields.is_empty() && !places.any(|place| fields.has(place) && trusted.has(place)) {
            self.disputed = fields;
            self.tests = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The trials of a write with one field, after tests that `e`choed, were `p`ermuted or `d`iffered.
    fn after(identifies: bool, is_inferred: bool, tests: &str) -> Trials {
        let mut trials = Trials::new(vec![identifies], false, is_inferred);
        run(&mut trials, tests);
        trials
    }

    fn run(trials: &mut Trials, tests: &str) {
        for test in tests.chars() {
            let echo = match test {
                'e' => Echo::Same,
                'p' => Echo::Permuted,
                _ => Echo::Different,
            };
            trials.on_test(&vec![Some(echo)]);
        }
    }

    fn standing(trials: &Trials) -> &'static str {
        match trials.trust() {
            trust if trust.keys.has(0) => "key",
            trust if trust.results.has(0) => "result",
            trust if trust.unrelated.has(0) => "unrelated",
            _ => "undecided",
        }
    }

    #[test]
    fn a_rare_difference_is_an_alias() {
        let echoes = "e".repeat(29);
        for (identifies, tests, expected) in [
            (true, "e".into(), "key"),
            (true, "de".into(), "undecided"),
            (true, "dee".into(), "key"),
            (true, format!("ddd{echoes}"), "key"),
            (true, "de".repeat(16), "undecided"),
            (true, "d".repeat(32), "result"),
            (false, "eee".into(), "undecided"),
            (false, format!("dee{echoes}"), "undecided"),
            (false, format!("ddeee{echoes}"), "key"),
            (false, "de".repeat(16), "unrelated"),
        ] {
            assert_eq!(
                standing(&after(identifies, false, &tests)),
                expected,
                "{tests}"
            );
        }
    }

    #[test]
    fn urgent_writes_merge_early() {
        for (identifies, tests, under_fixed_batching, under_backlog) in [
            (true, "", false, false),
            (true, "e", true, true),
            (true, "d", false, false),
            (true, "ppp", false, false),
            (true, "pe", true, true),
            (true, &"p".repeat(16), true, true),
            (true, "ddd", true, true),
            (false, "eee", false, true),
        ] {
            let trials = after(identifies, false, tests);
            assert!(!trials.is_settled() && !trials.allow_early(Urgency::None));
            assert_eq!(
                trials.allow_early(Urgency::FixedBatching),
                under_fixed_batching
            );
            assert_eq!(trials.allow_early(Urgency::Backlog), under_backlog);
        }
    }

    #[test]
    fn fixed_batching_does_not_hurry_an_inferred_key() {
        let mut trials = after(true, true, &"e".repeat(31));
        assert!(!trials.allow_early(Urgency::FixedBatching));
        assert!(trials.allow_early(Urgency::Backlog));
        run(&mut trials, "e");
        assert!(trials.is_settled());
    }

    #[test]
    fn a_test_without_a_part_shows_no_order() {
        for is_inferred in [false, true] {
            let mut trials = after(true, is_inferred, "");
            for _ in 0..TESTS {
                assert!(!trials.allow_early(Urgency::FixedBatching));
                trials.on_test(&Echoes::new());
            }
            assert!(trials.is_settled());
            assert_eq!(trials.trust().keys.has(0), is_inferred);
        }
    }

    #[test]
    fn a_dispute_tests_a_result_again() {
        let mut trials = after(true, false, &"d".repeat(32));
        run(&mut trials, &"e".repeat(32));
        assert_eq!((trials.is_settled(), standing(&trials)), (true, "result"));
        trials.on_dispute(Fields::from_iter([0]));
        assert!(!trials.is_settled() && !trials.allow_early(Urgency::Backlog));
        run(&mut trials, &"e".repeat(32));
        assert_eq!((trials.is_settled(), standing(&trials)), (true, "key"));
    }

    #[test]
    fn reads_merge_except_during_a_dispute() {
        let mut trials = Trials::new(vec![true], true, false);
        assert!(trials.allow_early(Urgency::None));
        trials.on_dispute(Fields::from_iter([0]));
        assert!(!trials.allow_early(Urgency::Backlog));
        trials.on_own_reply(&vec![Some(Echo::Same)]);
        assert!(trials.allow_early(Urgency::None));
        assert_eq!(standing(&trials), "key");
    }

    #[test]
    fn an_inferred_key_that_differs_merges_nothing() {
        let mut trials = after(true, true, &"d".repeat(40));
        assert!(!trials.is_settled() && !trials.allow_early(Urgency::Backlog));
        run(&mut trials, &"e".repeat(32));
        assert!(trials.is_settled());
    }
}
