//! Decides from tests which of a method's guessed fields are keys, and when its calls may merge.
//! `keys.rs` drives it. Pure logic, with no clock or IO.
//!
//! A test of a field is an *echo* if the part repeats the entry's value, and a *difference* if it
//! does not. A field's last 32 tests classify it. An *id* is the `entry_key`, or a field that is
//! named like an id. For example, an id with 29 echoes and 3 differences is a key: those three
//! calls may have used an *alias*, another name for the same record. A field that is not an id
//! needs 16 echoes and no difference.
//!
//! A *dispute* begins when a shared reply seems reordered by a field that is not a proven key. A
//! read in doubt can be resent, so reads merge until there is a dispute. A write in doubt fails, so
//! writes are tested before they merge.

use ferry_wire::{Echo, Echoes, Fields, Trust};

use super::guesses::Progress;

/// The number of tests that normally completes the testing. It is also the length of each field's
/// history.
const TESTS: u32 = u32::BITS;
/// Under a backlog or fixed batching, writes may merge after this many tests, even if no field has
/// proved to be a key.
const FEW_TESTS: u32 = 3;
/// An id may have one difference for this many echoes, and still be a key. Such differences are
/// attributed to aliases.
const ECHOES_AN_ALIAS: u32 = 8;
/// A field that is not an id needs this many echoes to be a key. A field with this many differences
/// and no echo is taken for a value that the server produces (`is_result`).
const MANY: u32 = 16;
/// A field that is not an id, and has echoes but also this many differences, is taken for a
/// previous value rather than a key with aliases.
const OFTEN: u32 = 8;

/// The history of one field. `echoes` and `differences` have one bit for each of its latest tests.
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

    /// Returns whether the field has some echoes, but fewer than `MANY`, and all of them were
    /// permuted: the parts had each other's values. That is weak evidence, since each of those
    /// calls may have named two records whose parts refer to each other.
    fn is_ambiguous(&self) -> bool {
        !self.has_echoed_in_order && (1..MANY).contains(&self.echoes.count_ones())
    }

    /// Returns whether the tests show the field to be a key. A field that is not an id needs more
    /// evidence: it may hold the previous value, which equals the new one in many writes.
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

    /// Returns whether the field holds a value that the server produces, such as an assigned id.
    fn is_result(&self) -> bool {
        self.echoes == 0 && self.differences.count_ones() >= MANY
    }

    fn is_unrelated(&self) -> bool {
        !self.identifies && self.echoes != 0 && self.differences.count_ones() >= OFTEN
    }

    /// Returns whether more tests may show the field to be a key. That is worth waiting for:
    /// without a key, a reordered reply fails its callers.
    fn is_promising(&self) -> bool {
        self.echoes != 0 && !self.is_key() && !self.is_unrelated()
    }
}

/// The reason, if any, to merge writes before their tests are complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    None,
    /// The policy asks for batches from the first call on.
    FixedBatching,
    /// The upstream does not keep up with batches of one.
    Backlog,
}

/// The test histories of all guessed fields of one method.
#[derive(Debug)]
pub(super) struct Trials {
    fields: Vec<Trial>,
    is_read: bool,
    /// Whether the only field is a key with `inferred: true`. In that case, there is no fallback to
    /// matching parts by position.
    is_inferred: bool,
    /// Tests since the start, or since the latest dispute.
    tests: u32,
    /// The number of tests whose reply had a part.
    answered: u32,
    /// The fields by which a shared reply seemed reordered, until tests have decided.
    disputed: Fields,
    /// Whether a reply of the callers' own method has had a difference. Its replies are ignored
    /// from then on.
    has_own_difference: bool,
}

impl Trials {
    /// Creates untested histories. `identifies` says for each guessed field whether it is an id.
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
        // Trust an inferred key once the tests are settled, even without echoes. A reply that lists
        // only failures has no part in most tests, and only the key can match its parts.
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

    /// Returns whether calls may merge and need no further test.
    pub(super) fn is_settled(&self) -> bool {
        self.is_complete() && !self.is_refuted()
    }

    /// Returns whether enough tests have run. If no field is a key but one may become one, twice as
    /// many are needed, so that differences from aliases can drop out of its history.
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

    /// Returns whether the inferred key has a difference in its history. Two entries with such a
    /// difference would fail their batch.
    pub(super) fn is_refuted(&self) -> bool {
        self.is_inferred && self.fields.iter().any(|trial| trial.differences != 0)
    }

    /// Returns whether calls may merge although the tests are not settled. The order of each shared
    /// reply is still checked.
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

    /// Records a test: the batch method's reply to a batch of one.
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

    /// Records a reply of the callers' own method. Such a reply can confirm a key, but only the
    /// batch method can show that a field is not one.
    pub(super) fn on_own_reply(&mut self, echoes: &Echoes) {
        self.has_own_difference |= echoes.contains(&Some(Echo::Different));
        if !self.has_own_difference && echoes.contains(&Some(Echo::Same)) {
            self.on_test(echoes);
        }
    }

    /// Starts a dispute, because a shared reply seemed reordered by `fields`. The count of tests
    /// restarts, unless one of the fields is a proven key.
    pub(super) fn on_dispute(&mut self, fields: Fields) {
        let trusted = self.trust().keys;
        let mut places = 0..self.fields.len();
        // A field may have become a key while that batch was in flight.
        if !fields.is_empty() && !places.any(|place| fields.has(place) && trusted.has(place)) {
            self.disputed = fields;
            self.tests = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the state of a write with one field after `tests`, in which `e` is an echo, `p` a
    /// permuted echo and `d` a difference.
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
