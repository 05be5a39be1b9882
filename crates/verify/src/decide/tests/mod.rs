//! Tests the conclusions that `ferry verify` draws from trials, using `Recorded` results.

mod recorded;

use ferry_draft::edit::{Key, flow};
use tonic::Code;

use self::recorded::Recorded;
use super::{asks::Atomicity, conclusion::Conclusion};
use crate::trials::flaw::FlawKind;

const NARROW: &str = "on_error: {atomic: true, bisect: [INVALID_ARGUMENT]}";

impl Conclusion {
    fn writes(&self, key: Key) -> Option<String> {
        let edit = self.settings.iter().find(|edit| edit.key == key)?;
        edit.value().map(flow)
    }

    fn passes(&self) -> bool {
        self.reasons.is_empty()
    }
}

fn refusing() -> Recorded {
    Recorded {
        refusal: Some(Code::InvalidArgument),
        ..Recorded::default()
    }
}

fn promised() -> Recorded {
    Recorded {
        is_promised: true,
        ..refusing()
    }
}

#[test]
fn no_trial_proves_atomicity() {
    for refusal in [None, Some(Code::InvalidArgument), Some(Code::AlreadyExists)] {
        let conclusion = Recorded {
            refusal,
            ..Recorded::default()
        }
        .conclusion();
        assert!(conclusion.asks.needs_atomicity() && !conclusion.passes());
        assert_eq!(conclusion.writes(Key::Atomic).as_deref(), None);
        assert!(
            conclusion
                .advice
                .iter()
                .flat_map(|advice| &advice.lines)
                .any(|lines| lines.contains("atomic: true"))
        );
    }
}

#[test]
fn a_promise_needs_no_list_of_statuses() {
    for (recorded, written) in [
        (promised(), Some("true")),
        (
            Recorded {
                rule: "on_error: {atomic: true}",
                ..refusing()
            },
            None,
        ),
        (
            Recorded {
                rule: NARROW,
                ..refusing()
            },
            None,
        ),
    ] {
        let conclusion = recorded.conclusion();
        assert!(
            conclusion.passes() && !conclusion.shares_errors,
            "{:?}",
            conclusion.reasons
        );
        assert!(!conclusion.asks.needs_atomicity());
        assert_eq!(conclusion.writes(Key::Atomic).as_deref(), written);
        assert_eq!(conclusion.writes(Key::Bisect), None);
    }
}

#[test]
fn an_owner_who_said_no_is_not_asked() {
    let conclusion = Recorded {
        rule: "on_error: {atomic: false}",
        ..refusing()
    }
    .conclusion();
    assert!(!conclusion.asks.needs_atomicity() && !conclusion.passes());
}

#[test]
fn a_stored_part_refutes_the_promise() {
    let conclusion = Recorded {
        keeps_part: true,
        ..promised()
    }
    .conclusion();
    assert!(conclusion.asks.atomicity == Atomicity::Refuted && conclusion.failure().is_some());
    assert!(conclusion.writes(Key::Atomic).is_none() && !conclusion.asks.needs_atomicity());
}

#[test]
fn any_resend_of_a_stored_part_is_a_double_write() {
    for rule in [
        NARROW,
        "on_error: {atomic: true, unbatch_on: [{message: bad}]}",
    ] {
        let conclusion = Recorded {
            rule,
            keeps_part: true,
            ..refusing()
        }
        .conclusion();
        assert_eq!(conclusion.flaws[0].kind, FlawKind::AppliedTwice);
    }
}

#[test]
fn a_status_that_may_follow_a_commit_stays_shared() {
    for code in [Code::Unknown, Code::Internal] {
        let conclusion = Recorded {
            refusal: Some(code),
            ..promised()
        }
        .conclusion();
        assert!(conclusion.shares_errors && !conclusion.passes());
        assert_eq!(conclusion.writes(Key::Bisect), None);
    }
}

#[test]
fn parts_are_matched_as_the_server_orders_them() {
    for (reverses_parts, matching) in [
        (false, "{key: {id: id}, in_order: true}"),
        (true, "{key: {id: id}}"),
    ] {
        let conclusion = Recorded {
            reverses_parts,
            ..promised()
        }
        .conclusion();
        assert_eq!(conclusion.writes(Key::Match).as_deref(), Some(matching));
        assert_eq!(conclusion.writes(Key::OnDuplicateKey).as_deref(), None);
    }
}

#[test]
fn swapped_lost_and_removed_records_are_failed_trials() {
    for recorded in [
        Recorded {
            reverses_parts: true,
            is_by_position: true,
            ..promised()
        },
        Recorded {
            loses_records: true,
            ..promised()
        },
        Recorded {
            removes_records: true,
            ..promised()
        },
    ] {
        let conclusion = recorded.conclusion();
        assert!(conclusion.failure().is_some() && conclusion.settings.is_empty());
    }
}

#[test]
fn only_the_owner_says_which_calls_conflict() {
    for is_by_position in [false, true] {
        let conclusion = Recorded {
            omits_conflicts: true,
            is_by_position,
            ..promised()
        }
        .conclusion();
        let asked = conclusion.asks.conflicts.as_ref().unwrap();
        assert!(asked.fields.contains(&"id".to_owned()) && asked.may_be_sequential);
        assert!(!conclusion.passes() && conclusion.failure().is_none());
        for key in [Key::ApartBy, Key::EntryKey, Key::OnDuplicateKey] {
            assert_eq!(conclusion.writes(key), None, "{key}");
        }
    }
}

#[test]
fn the_answer_about_conflicts_is_written_as_given() {
    for (apart_by, written) in [(&[][..], "[]"), (&["id", "tags.label"], "[id, tags.label]")] {
        let conclusion = Recorded {
            apart_by,
            ..promised()
        }
        .conclusion();
        assert!(conclusion.passes(), "{:?}", conclusion.reasons);
        assert!(conclusion.asks.conflicts.is_none());
        assert_eq!(conclusion.writes(Key::ApartBy).as_deref(), Some(written));
    }
}

#[test]
fn a_rule_that_states_its_conflicts_is_not_asked() {
    for rule in [
        "apart_by: [id]",
        "apart_by: []",
        "entry_key: [id]\non_duplicate_key: next_batch",
    ] {
        let conclusion = Recorded {
            rule,
            omits_conflicts: true,
            ..promised()
        }
        .conclusion();
        assert!(
            conclusion.passes() && conclusion.asks.conflicts.is_none(),
            "{rule}"
        );
        assert_eq!(conclusion.writes(Key::ApartBy), None, "{rule}");
    }
}

#[test]
fn a_refuted_sequence_leaves_the_conflicts_open() {
    let sequential = Recorded {
        omits_conflicts: true,
        is_sequential: true,
        ..promised()
    };
    let conclusion = sequential.conclusion();
    assert!(conclusion.passes(), "{:?}", conclusion.reasons);
    assert_eq!(conclusion.writes(Key::ApartBy).as_deref(), Some("[]"));

    let conclusion = Recorded {
        refutes_sequence: true,
        ..sequential
    }
    .conclusion();
    assert_eq!(conclusion.writes(Key::ApartBy), None);
    assert!(!conclusion.passes() && !conclusion.asks.conflicts.unwrap().may_be_sequential);
}

#[test]
fn only_a_failed_trial_narrows_an_enforced_rule() {
    let enforced = Recorded {
        is_enforced: true,
        is_by_position: true,
        omits_conflicts: true,
        rule: "apart_by: [id]",
        ..refusing()
    };
    let conclusion = enforced.conclusion();
    assert!(conclusion.failure().is_none() && conclusion.shares_errors);
    assert_eq!(conclusion.settings, []);
    let capped = Recorded {
        max_entries: Some(12),
        ..enforced
    }
    .conclusion();
    assert_eq!(capped.writes(Key::MaxEntries).as_deref(), Some("12"));
}

#[test]
fn unset_fields_are_found_also_within_lists() {
    let uncovered = |rule| Recorded { rule, ..promised() }.with_case(|case, _| case.uncovered());
    assert_eq!(uncovered(""), ["tags.weight", "is_pinned"]);
    assert_eq!(
        uncovered("unbatchable_if: [{field: is_pinned, is: present}]"),
        ["tags.weight"]
    );
}
