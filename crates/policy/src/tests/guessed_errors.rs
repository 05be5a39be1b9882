//! Tests the error fields that ferry guesses from their names. A guess must neither fail a call
//! that succeeded nor hide a failure.

use super::{
    batches::{Answer, Batched},
    *,
};

const UNKNOWN: Answer = Answer::Status(2);
const BOTH: &str = "results {id: 'a'} results {id: 'b'}";
const B_FAILED: &str = "results {id: 'a'} results {id: 'b' error: 'full'}";
/// Different ways for a reply to report that one of its two entries failed.
const SUMMARIES: [&str; 7] = [
    "has_errors: true",
    "error_count: 1",
    "has_errors: true error_message: '1 of 2 failed'",
    "header {partial_failure: true}",
    "header {num_failed: 1}",
    "outcome_code: PARTIAL_FAILURE",
    "partial_success: true",
];

fn batched(keys: &str, reply: &str) -> Batched {
    let yaml = format!(
        "version: 2\nupstream: db:1\ndescriptors: guessed_errors.proto\nmethods:\n\
         - {{{keys}, batched_field: letters, \
         reply: {{subresponse_field: results, match: {{key: {{id: id}}}}, {reply}}}}}"
    );
    let policy = Policy::load(&yaml, Path::new("src/tests/test.yaml")).unwrap();
    Batched::new(policy.methods[0].clone())
}

fn twin(single: &str, batch: &str, reply: &str) -> Batched {
    let keys = format!("selector: guessed.Post/{single}, call: guessed.Post/{batch}");
    batched(&keys, reply)
}

fn own(method: &str) -> Batched {
    batched(&format!("selector: guessed.Post/{method}"), "")
}

/// Returns the answers to the calls for `a` and `b` if the server sends `reply` for their shared
/// batch.
fn answers(batched: &Batched, reply: &str) -> Vec<Answer> {
    let calls = ["a", "b"].map(|id| match batched.method.plan.wrap() {
        Some(_) => format!("id: '{id}'"),
        None => format!("letters {{id: '{id}'}}"),
    });
    batched.answers(&calls, |batch| {
        assert_eq!(batches::messages(batch, "letters").len(), 2);
        vec![reply.into()]
    })
}

#[track_caller]
fn assert_replies(batched: &Batched, reply: &str, own: [&str; 2]) {
    let own = own.map(|text| batched.reply(text));
    assert_eq!(answers(batched, reply), own, "{reply}");
}

#[test]
fn a_text_beside_a_success_code_fails_nothing() {
    for (method, fields) in [
        ("Coded", "header {error_message: 'OK'}"),
        ("Coded", "header {error_message: 'stored 2 letters'}"),
        ("Coded", "header {error_code: 200 error_message: 'fine'}"),
        ("Flat", "error_message: 'No errors.'"),
        ("Flat", "code: 200 status: 'OK' error_message: 'fine'"),
        ("Flat", "status: 'transferred without errors'"),
        ("Named", "header {status: SUCCESS error: 'slow disk'}"),
        ("Named", "header {error: 'success'}"),
        ("Wrapped", "error {msg: 'fine'}"),
        ("Wrapped", "error {code: 200 msg: 'fine'}"),
        ("Wrapped", "status {code: 200 message: 'OK'}"),
    ] {
        let twin = twin("Store", method, "");
        assert_replies(&twin, &format!("{BOTH} {fields}"), ["id: 'a'", "id: 'b'"]);
    }
}

#[test]
fn a_failing_code_or_a_lone_text_fails_every_call() {
    for (method, fields) in [
        ("Coded", "header {error_code: 5 error_message: 'OK'}"),
        (
            "Coded",
            "header {error_message: 'commit failed: disk full'}",
        ),
        ("Coded", "header {error_message: 'rolled back'}"),
        ("Coded", "header {error_message: 'database is locked'}"),
        (
            "Coded",
            "header {error_message: 'row 0: value out of range'}",
        ),
        (
            "Coded",
            "header {error_message: 'null value in created_at'}",
        ),
        ("Coded", "header {error_message: 'already stored'}"),
        (
            "Coded",
            "header {error_message: 'folder was updated meanwhile'}",
        ),
        ("Coded", "header {error_message: '0 rows inserted'}"),
        ("Coded", "header {error_message: 'stored 1 of 2'}"),
        ("Flat", "code: 500"),
        ("Flat", "status: 'NotFound'"),
        ("Flat", "status: 'TransferError'"),
        ("Named", "header {status: FAILED}"),
        ("Named", "header {error: 'rolled back'}"),
        ("Named", "header {error: 'not ok'}"),
        ("Wrapped", "error {code: 7}"),
        ("Wrapped", "status {code: 2}"),
        ("Wrapped", "status {failed_count: 1}"),
    ] {
        let answers = answers(&twin("Store", method, ""), &format!("{BOTH} {fields}"));
        assert_eq!(answers, [UNKNOWN; 2], "{fields}");
    }
    let reply = format!("{B_FAILED} has_errors: true header {{error_code: 9}}");
    assert_eq!(answers(&twin("Send", "Summed", ""), &reply), [UNKNOWN; 2]);
}

#[test]
fn an_unset_code_does_not_overrule_a_named_text() {
    let twin = twin("Store", "Coded", "errors: [{field: header.error_message}]");
    let reply = |text| format!("{BOTH} header {{error_message: '{text}'}}");
    assert_eq!(answers(&twin, &reply("disk full")), [UNKNOWN; 2]);
    assert_replies(&twin, &reply("OK"), ["id: 'a'", "id: 'b'"]);
}

#[test]
fn a_summary_leaves_each_caller_its_result() {
    let b = "id: 'b' error: 'full' code: 8";
    let results = format!("results {{id: 'a'}} results {{{b}}}");
    for summary in SUMMARIES {
        let reply = format!("{results} {summary}");
        assert_replies(&twin("Send", "Summed", ""), &reply, ["id: 'a'", b]);
        let named = twin("Send", "Summed", "status_field: error");
        assert_eq!(answers(&named, &reply), [named.reply("id: 'a'"), UNKNOWN]);
    }
    let reply = format!("{BOTH} continue_on_error: true");
    assert_replies(&twin("Send", "Summed", ""), &reply, ["id: 'a'", "id: 'b'"]);
}

#[test]
fn a_plain_flag_may_mean_a_rollback() {
    assert_eq!(
        answers(&twin("Send", "Flagged", ""), B_FAILED),
        [UNKNOWN; 2]
    );
}

#[test]
fn a_summary_does_not_outweigh_statuses() {
    let named = twin("Send", "Summed", "status_field: error");
    for summary in SUMMARIES {
        assert_replies(&named, &format!("{BOTH} {summary}"), ["id: 'a'", "id: 'b'"]);
    }
    let given = answers(&own("Summed"), &format!("{BOTH} error_count: 1"));
    assert_eq!(
        given[0],
        own("Summed").reply("results {id: 'a'} error_count: 1")
    );
}

#[test]
fn a_text_alone_accounts_for_a_summary() {
    let reply = format!("{B_FAILED} has_errors: true");
    let own = ["id: 'a'", "id: 'b' error: 'full'"];
    assert_replies(&twin("Send", "Summed", ""), &reply, own);
}

#[test]
fn an_unexplained_summary_is_no_success() {
    let summed = twin("Send", "Summed", "");
    for summary in SUMMARIES {
        let reply = format!("{BOTH} {summary}");
        assert_eq!(answers(&summed, &reply), [UNKNOWN; 2], "{summary}");
    }
    let reply = format!("{B_FAILED} error_count: 2");
    assert_eq!(answers(&summed, &reply), [UNKNOWN; 2]);
    let reply = format!("{BOTH} has_errors: true");
    assert_eq!(answers(&twin("Store", "Bare", ""), &reply), [UNKNOWN; 2]);
    let read = batched("selector: guessed.Post/Summed, read: true", "");
    assert_eq!(answers(&read, &reply), [Answer::Bisected, Answer::Bisected]);
}

#[test]
fn a_nested_count_fails_no_call_that_has_its_part() {
    let (paid, count) = (twin("Pay", "Paid", ""), "summary {total: 2 failed: 1}");
    let (a, b) = ("id: 'a' is_booked: true", "id: 'b' is_declined: true");
    assert_replies(
        &paid,
        &format!("results {{{a}}} results {{{b}}} {count}"),
        [a, b],
    );
    let without_b = format!("results {{{a}}} {count}");
    assert_eq!(
        answers(&paid, &without_b),
        [paid.reply(a), Answer::Unmatched]
    );
    assert_eq!(answers(&paid, count), [UNKNOWN; 2]);
    assert_eq!(answers(&paid, &format!("{BOTH} {count}")), [UNKNOWN; 2]);
    let echo_of_b = format!("results {{{a}}} results {{id: 'b'}} {count}");
    assert_eq!(answers(&paid, &echo_of_b), [UNKNOWN; 2]);
    let empty_b = format!("results {{{a}}} results {{}} {count}");
    assert_eq!(answers(&paid, &empty_b), [UNKNOWN; 2]);
    let lenient = twin("Pay", "Paid", "missing: empty");
    assert_eq!(answers(&lenient, &without_b), [UNKNOWN; 2]);
}

#[test]
fn only_a_part_that_names_a_refusal_accounts_for_a_nested_count() {
    let paid = twin("Pay", "Paid", "");
    let a = "id: 'a' stage: STAGE_BOOKED";
    let reply = |b| format!("results {{{a}}} results {{{b}}} summary {{failed: 1}}");
    for b in [
        "id: 'b' stage: STAGE_DECLINED",
        "id: 'b' outcome: 'declined'",
    ] {
        assert_replies(&paid, &reply(b), [a, b]);
    }
    for b in ["id: 'b' stage: STAGE_BOOKED", "id: 'b' language_code: 'en'"] {
        assert_eq!(answers(&paid, &reply(b)), [UNKNOWN; 2], "{b}");
    }
}

#[test]
fn a_missing_result_accounts_for_a_summary() {
    let twin = twin("Store", "Bare", "");
    assert_eq!(
        answers(&twin, "results {id: 'a'} has_errors: true error_count: 1"),
        [twin.reply("id: 'a'"), Answer::Unmatched]
    );
    assert_eq!(answers(&twin, "has_errors: true"), [UNKNOWN; 2]);
}

#[test]
fn each_caller_gets_the_summary_of_its_own_entries() {
    let (a, b) = ("results {id: 'a'}", "results {id: 'b' error: 'full'}");
    let sums = "has_errors: true error_count: 1 error_message: 'full' \
                header {partial_failure: true num_failed: 1} outcome_code: PARTIAL_FAILURE";
    assert_replies(
        &own("Summed"),
        &format!("{a} {b} {sums}"),
        [
            &format!("{a} header {{}} outcome_code: SUCCESS"),
            &format!("{b} {sums}"),
        ],
    );
    let a_failed = "results {id: 'a' error: 'full'}";
    let counts = |count| format!("error_count: {count} header {{num_failed: {count}}}");
    assert_replies(
        &own("Summed"),
        &format!("{a_failed} {b} {}", counts(2)),
        [
            &format!("{a_failed} {}", counts(1)),
            &format!("{b} {}", counts(1)),
        ],
    );
    assert_replies(&own("Flagged"), B_FAILED, [a, b]);
    assert_replies(&own("Flagged"), BOTH, [a, "results {id: 'b'}"]);
    let failure = |index| format!("failures {{index: {index} status {{code: 6}}}} error_count: 1");
    assert_replies(
        &batched("selector: guessed.Post/Listed", "status_field: failures"),
        &format!("{a} {}", failure(1)),
        [a, &failure(0)],
    );
    assert_replies(
        &twin("Send", "Summed", "fill: {has_errors: has_errors}"),
        &format!("{B_FAILED} has_errors: true"),
        ["id: 'a'", "id: 'b' error: 'full' has_errors: true"],
    );
}
