//! Tests that `verify` takes no field for a key if the samples give another field the same values.

use serde_json::{Value, json};

use super::claims::{staged, written};

const PROTO: &str = "service S { rpc Get(View) returns (Profile); rpc GetAll(Views) returns (Profiles); }
    message View { string viewer_id = 1; string user_id = 2; } message Views { repeated View views = 1; }
    message Profile { string id = 1; string bio = 2; } message Profiles { repeated Profile profiles = 1; }";
const RULE: &str = "selector: t.S/Get\ncall: t.S/GetAll\nbatched_field: views\nread: true\n\
                    reply: {subresponse_field: profiles}";
const USERS: [&str; 3] = ["ann", "bob", "cy"];

/// Verifies a read of profiles, whose `id` repeats `user_id`. In the samples, each of the `USERS` is
/// viewed by the one at the same place in `viewers`.
async fn verified(viewers: [&str; 3], reverses_parts: bool) -> (Value, String) {
    let desk = staged(PROTO, RULE, move |method, asked| {
        let profile =
            |view: &Value| json!({"id": view["userId"], "bio": format!("of {}", view["userId"])});
        if method == "Get" {
            return Ok(profile(&asked));
        }
        let mut profiles =
            Vec::from_iter(asked["views"].as_array().into_iter().flatten().map(profile));
        if reverses_parts {
            profiles.reverse();
        }
        Ok(json!({"profiles": profiles}))
    })
    .await;
    let samples = viewers.iter().zip(USERS).map(|(viewer, user)| {
        let request = json!({"viewer_id": viewer, "user_id": user});
        format!("{}\n", json!({"method": "Get", "request": request}))
    });
    desk.write("samples.jsonl", &String::from_iter(samples));
    written(&desk, "").await
}

#[tokio::test]
async fn equal_fields_leave_only_the_order() {
    let (rule, out) = verified(USERS, false).await;
    assert_eq!(rule["reply"]["match"], "position", "{out}");
    assert_eq!(rule["mode"], "enforce", "{out}");
}

#[tokio::test]
async fn without_an_order_the_samples_must_tell_them_apart() {
    let (rule, out) = verified(USERS, true).await;
    assert_eq!(rule["mode"], "observe", "{out}");
    assert!(out.contains("give them different values"), "{out}");

    let (rule, out) = verified(["dan", "eve", "fay"], true).await;
    assert_eq!(
        rule["reply"]["match"],
        json!({"key": {"user_id": "id"}}),
        "{out}"
    );
}
