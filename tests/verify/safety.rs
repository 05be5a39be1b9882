//! Tests the conditions under which `ferry verify --write` enforces a write, and what it does to a
//! write that is already enforced.

use serde_json::json;

use super::{Staging, VERIFY};
use crate::support::notes::Quirk;

/// Writes samples for two creates and their reads. The second create has the extra JSON `fields`
/// after its `request`.
fn set_samples(staging: &Staging, fields: &str) {
    let lines = r#"{"method": "CreateNote", "request": {"id": "{{run}}-@", "text": "@"}FIELDS}
{"method": "GetNote", "request": {"id": "{{run}}-@"}}
"#;
    let samples = lines.replace('@', "a").replace("FIELDS", "")
        + &lines.replace('@', "b").replace("FIELDS", fields);
    staging.desk.write("samples.jsonl", &samples);
}

fn has_condition(staging: &Staging, field: &str) -> bool {
    let rule = staging.rule("CreateNote");
    let mut conditions = rule["unbatchable_if"].as_array().into_iter().flatten();
    conditions.any(|condition| *condition == json!({"field": field, "is": "present"}))
}

#[tokio::test]
#[ignore = "slow"]
async fn without_a_terminal_the_question_and_its_flag_are_printed() {
    let staging = Staging::with(Quirk::None).await;
    set_samples(&staging, "");
    let out = staging.write_unpromised().await.out;
    assert!(
        out.contains("Does BatchCreateNotes store either all")
            && out.contains("--atomic BatchCreateNotes"),
        "{out}"
    );
    assert_eq!(staging.modes()[..2], ["observe", "enforce"]);
    assert!(staging.rule("CreateNote")["on_error"].is_null());

    let ran = staging
        .desk
        .run(&format!("{VERIFY} --atomic GetNote"), &[])
        .await;
    assert!(
        ran.code == 1 && ran.told.contains("must be a write"),
        "{}",
        ran.told
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn an_enforced_rule_is_warned_of_and_not_narrowed() {
    let staging = Staging::with(Quirk::None).await;
    set_samples(&staging, "");
    staging.enforce();
    let before = staging.rule("CreateNote");
    let out = staging.write_unpromised().await.out;
    assert!(
        out.contains("warning: you have not confirmed") && out.contains("warning: no sample set"),
        "{out}"
    );
    for key in ["mode", "on_error", "unbatchable_if", "apart_by"] {
        assert_eq!(staging.rule("CreateNote")[key], before[key], "{key}");
    }
    staging.write().await;
    assert_eq!(
        staging.rule("CreateNote")["on_error"],
        json!({"atomic": true})
    );
}

#[tokio::test]
async fn samples_that_fail_leave_one_command_for_all_questions() {
    let staging = Staging::with(Quirk::Denies).await;
    set_samples(&staging, "");
    staging.edit("    apart_by:", "    # apart_by:");
    let policy = staging.desk.read("policy.yaml");
    let out = staging
        .desk
        .run(&format!("{VERIFY} --write"), &[])
        .await
        .out;
    let command = out.split_once("All answers: ferry ").expect(&out).1;
    let command = command.lines().next().unwrap();
    for flag in ["--atomic", "--sequential", "--apart-by"] {
        assert!(
            command.contains(&format!("{flag} BatchCreateNotes=")),
            "{out}"
        );
    }
    // Its blanks promise nothing.
    assert_ne!(staging.desk.run(command, &[]).await.code, 0);
    assert_eq!(staging.desk.read("policy.yaml"), policy);
}

#[tokio::test]
#[ignore = "slow"]
async fn an_unset_field_stays_unbatched_until_its_trials_pass() {
    for (quirk, stays) in [(Quirk::None, false), (Quirk::DropsField, true)] {
        let staging = Staging::with(quirk).await;
        set_samples(&staging, "");
        let out = staging.write().await.out;
        assert!(out.contains("calls with change_time, forward_to"), "{out}");
        assert!(has_condition(&staging, "forward_to"));
        assert!(
            staging
                .desk
                .read("policy.yaml")
                .contains("limited:\n  - {selector: notes.Notes/CreateNote, while_enforced: true}")
        );

        set_samples(&staging, r#", "optional": {"forward_to": "desk"}"#);
        let out = staging.write().await.out;
        assert_eq!(staging.rule("CreateNote")["mode"], "enforce", "{out}");
        assert_eq!(has_condition(&staging, "forward_to"), stays, "{out}");
        assert!(has_condition(&staging, "change_time"));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_refused_optional_value_is_dropped() {
    let staging = Staging::with(Quirk::None).await;
    set_samples(
        &staging,
        r#", "optional": {"forward_to": "\u0001", "change_time": 5}"#,
    );
    let told = staging.write().await.told;
    assert!(
        told.contains("leaving out the optional forward_to,"),
        "{told}"
    );
    assert!(has_condition(&staging, "forward_to") && !has_condition(&staging, "change_time"));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_method_that_replaces_a_list_gets_one_batch() {
    for flag in ["", "--write"] {
        let staging = Staging::with(Quirk::ReplacesAll).await;
        set_samples(&staging, "");
        let mut batches = 0;
        staging.gate(move |method, _| {
            batches += u32::from(method == "BatchCreateNotes");
            assert!(batches <= 1);
            None
        });
        let ran = staging
            .desk
            .run(&format!("{VERIFY} --atomic CreateNote {flag}"), &[])
            .await;
        assert!(
            ran.told.contains("so its trials stop") && ran.out.contains("replaces a whole list"),
            "{}{}",
            ran.told,
            ran.out
        );
        assert!(!staging.notes.state.is_poisoned());
        assert_eq!(staging.rule("CreateNote")["mode"], "observe");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_read_that_finds_deleted_records_is_not_enforced() {
    let staging = Staging::with(Quirk::FindsDeleted).await;
    let out = staging.write().await.out;
    assert_eq!(
        staging.modes(),
        ["enforce", "observe", "enforce", "enforce"],
        "{out}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_sample_of_another_partition_does_not_stop_the_clean_up() {
    let staging = Staging::with(Quirk::None).await;
    staging.edit_create("    mode: observe\n    discriminator_fields: [text]\n");
    let lines = r#"{"method": "CreateNote", "request": {"id": "{{run}}-@", "text": "@"}}
{"method": "GetNote", "request": {"id": "{{run}}-@"}}
{"method": "DeleteNote", "request": {"id": "{{run}}-@"}}
"#;
    let samples = lines.replace('@', "a") + &lines.replace('@', "b");
    staging.desk.write("samples.jsonl", &samples);
    let ran = staging.write().await;
    assert_eq!(
        staging.rule("CreateNote")["mode"],
        "enforce",
        "{}",
        ran.told
    );
}
