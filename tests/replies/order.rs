//! Tests how ferry checks the order of a reply's parts, and how it treats empty or missing parts.

use serde_json::{Value, json};
use tonic::Code;

use crate::support::scripted::{self, Answer, BY_KEY, CREATE, GET, Server, echo, has_merged, keys};

#[tokio::test]
#[ignore = "slow"]
async fn an_entry_key_does_not_weaken_the_check() {
    let folder = tempfile::tempdir().unwrap();
    let proto = folder.path().join("folders.proto");
    let text = "syntax = 'proto3'; package f;
        service F { rpc Create(Folder) returns (Folder); rpc CreateAll(Folders) returns (Folders); }
        message Folder { string id = 1; string name = 2; }
        message Folders { repeated Folder folders = 1; }";
    std::fs::write(&proto, text).unwrap();
    let create = |folder: &Value| {
        let name = folder["name"].as_str().unwrap_or("Untitled");
        json!({"id": format!("id of {name}"), "name": name})
    };
    let server = Server::start(&proto, move |_, asked| {
        Ok(match asked["folders"].as_array() {
            Some(all) => json!({"folders": Vec::from_iter(all.iter().rev().map(create))}),
            None => create(asked),
        })
    })
    .await;
    let method = "selector: f.F/Create, call: f.F/CreateAll, batched_field: folders, \
                  entry_key: [id], sort: true, reply: {subresponse_field: folders}";
    let ferry = server.behind(&[method]).await;
    let named = |names: &[&str]| Vec::from_iter(names.iter().map(|name| json!({"name": name})));
    server.same(&ferry, "Create", &named(&["a", "b"])).await;
    let seen = server
        .same(&ferry, "Create", &named(&["c", "", "d", "e"]))
        .await;
    assert_eq!(seen.len(), 1, "{seen:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn an_empty_part_of_a_read_is_missing() {
    let record = |id: &str, is_batch| match id {
        "k1" if is_batch => Ok(json!({})),
        "k1" => Err(Code::NotFound),
        _ => echo(id, is_batch),
    };
    for (reply, requests) in [
        (BY_KEY, 1),
        (
            "reply: {subresponse_field: records, match: {key: {.: id}}, missing: alone}",
            2,
        ),
        ("reply: {subresponse_field: records}", 2),
    ] {
        let server = Server::of_each(record, |_| {}).await;
        let ferry = server.behind(&[GET, reply]).await;
        let seen = server.same(&ferry, "Get", &keys("k", 4)).await;
        assert!(has_merged(&seen) && seen.len() == requests, "{seen:?}");
    }
}

#[tokio::test]
async fn a_caller_of_the_list_keeps_its_empty_part() {
    let record = |id: &str, is_batch| match id {
        "k1" => Ok(json!({})),
        _ => echo(id, is_batch),
    };
    let server = Server::of_each(record, |_| {}).await;
    let method = "selector: records.Records/GetAll, read: true, batched_field: ids, \
                  reply: {subresponse_field: records, match: {key: {.: id}}}";
    let ferry = server.behind(&[method]).await;
    let asked = [json!({"ids": ["k0", "k1"]}), json!({"ids": ["k2"]})];
    assert_eq!(server.same(&ferry, "GetAll", &asked).await.len(), 1);
}

fn empty_if_absent(id: &str, is_batch: bool) -> Answer {
    if id.starts_with("absent") {
        Ok(json!({}))
    } else {
        echo(id, is_batch)
    }
}

#[tokio::test]
async fn a_moved_empty_part_reorders_no_other_callers_parts() {
    let empty_last = |all: &mut [Value]| all.sort_by_key(|part| part["id"].is_null());
    let server = Server::of_each(empty_if_absent, empty_last).await;
    let method = "selector: records.Records/GetAll, read: true, batched_field: ids, \
                  reply: {subresponse_field: records, match: {key: {.: id}}}";
    let ferry = server.behind(&[method]).await;
    let asked = [["absent", "k1"], ["k5", "k1"], ["k1", "k5"]].map(|ids| json!({"ids": ids}));
    let through = server.ask(ferry.address, "GetAll", &asked).await;
    assert_eq!(server.take_seen().len(), 1);
    let direct = server.ask(server.address, "GetAll", &asked).await;
    assert_eq!(through[1..], direct[1..]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_caller_of_the_list_keeps_an_empty_part_that_has_moved() {
    let by_id = |all: &mut [Value]| all.sort_by(|a, b| a["id"].as_str().cmp(&b["id"].as_str()));
    let server = Server::of_each(empty_if_absent, by_id).await;
    let reply = "reply: {subresponse_field: records, match: {key: {.: id}}}";
    for (name, is_read) in [("GetAll", true), ("CreateAll", false)] {
        let method =
            format!("selector: records.Records/{name}, read: {is_read}, batched_field: ids");
        let ferry = server.behind(&[&method, reply]).await;
        for lists in [
            [["k3", "k2"], ["k1", "absent0"]],
            [["k3", "absent0"], ["k1", "absent1"]],
            [["absent0", "absent1"], ["absent2", "absent3"]],
        ] {
            let asked = lists.map(|ids| json!({"ids": ids}));
            let seen = server.same(&ferry, name, &asked).await;
            assert_eq!(seen.len(), 1, "{name}: {seen:?}");
        }
    }
}

/// A rule with a guessed key. Lone calls go to the batch method, so each one tests the guess.
const TESTED: [&str; 3] = [
    CREATE,
    "reply: {subresponse_field: records}",
    "lone_call: batched",
];

async fn canonical_and_reversed() -> Server {
    let canonical = |id: &str, is_batch| echo(&id.replace("alias", "user"), is_batch);
    Server::of_each(canonical, <[Value]>::reverse).await
}

#[tokio::test]
#[ignore = "slow"]
async fn early_aliases_swap_no_replies() {
    let server = canonical_and_reversed().await;
    let ferry = server.behind(&TESTED).await;
    for key in keys("alias", 32) {
        server.same(&ferry, "Create", &[key]).await;
    }
    let answers = server.ask(ferry.address, "Create", &keys("k", 6)).await;
    assert_eq!(answers, vec![Err(Code::Internal); 6]);
    ferry.until_said("match: position").await;
    for key in keys("k", 32) {
        server.same(&ferry, "Create", &[key]).await;
    }
    assert_eq!(server.same(&ferry, "Create", &keys("k", 6)).await.len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn one_alias_fails_no_later_write() {
    let server = canonical_and_reversed().await;
    let ferry = server.behind(&TESTED).await;
    for key in [keys("alias", 1), keys("k", 2)].concat() {
        server.same(&ferry, "Create", &[key]).await;
    }
    assert_eq!(server.same(&ferry, "Create", &keys("k", 6)).await.len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn partners_never_get_each_others_results() {
    let partner = |id: &str, _| {
        let other = if id == "k0" { "k1" } else { "k0" };
        Ok(json!({"id": other, "body": format!("for {id}")}))
    };
    let server = Server::of_each(partner, |_| {}).await;
    let ferry = server.behind(&TESTED).await;
    let direct = server.ask(server.address, "Create", &keys("k", 2)).await;
    for _ in 0..4 {
        let answers = server.ask(ferry.address, "Create", &keys("k", 2)).await;
        assert!(
            answers == direct || answers == vec![Err(Code::Internal); 2],
            "{answers:?}"
        );
    }
    assert!(has_merged(&server.take_seen()));
}

#[tokio::test]
#[ignore = "slow"]
async fn one_call_for_two_partners_proves_no_key() {
    let partner = |id: &str, _| {
        let other = if id == "k0" { "k1" } else { "k0" };
        Ok(json!({"id": other, "body": format!("for {id}")}))
    };
    let server = Server::of_each(partner, |_| {}).await;
    let method = "selector: records.Records/CreateAll, batched_field: ids, \
                  reply: {subresponse_field: records}";
    let ferry = server.behind(&[method]).await;
    let both = [json!({"ids": ["k0", "k1"]})];
    server.same(&ferry, "CreateAll", &both).await;
    let each = [json!({"ids": ["k0"]}), json!({"ids": ["k1"]})];
    server.same(&ferry, "CreateAll", &each).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn one_part_in_its_place_makes_a_reordered_reply_an_echo() {
    let server = Server::of_each(echo, <[Value]>::reverse).await;
    let method = "selector: records.Records/CreateAll, batched_field: ids, \
                  reply: {subresponse_field: records}";
    let ferry = server.behind(&[method]).await;
    let first = [json!({"ids": ["k0", "k1", "k2"]})];
    server.same(&ferry, "CreateAll", &first).await;
    let next = [["k3", "k4"], ["k5", "k6"]].map(|ids| json!({"ids": ids}));
    assert_eq!(server.same(&ferry, "CreateAll", &next).await.len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_previous_value_that_varies_fails_no_write() {
    let previous = |record: &Value| match record["id"].as_str() {
        Some("changed") => json!({"body": if record["body"] == "on" { "off" } else { "on" }}),
        _ => json!({"body": record["body"]}),
    };
    let server = Server::of_records(move |_, asked| {
        Ok(match asked["records"].as_array() {
            Some(all) => json!({"records": Vec::from_iter(all.iter().map(previous))}),
            None => previous(asked),
        })
    })
    .await;
    let swap =
        "selector: records.Records/Swap, call: records.Records/SwapAll, batched_field: records";
    let ferry = server.behind(&[swap, TESTED[1], TESTED[2]]).await;
    for id in ["changed", "same"].repeat(8) {
        server
            .same(&ferry, "Swap", &[json!({"id": id, "body": "on"})])
            .await;
    }
    let both = ["on", "off"].map(|body| json!({"id": "changed", "body": body}));
    assert_eq!(server.same(&ferry, "Swap", &both).await.len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_resent_read_tests_the_key() {
    let server = Server::of_each(echo, <[Value]>::reverse).await;
    let ferry = server
        .behind(&[GET, "reply: {subresponse_field: records}"])
        .await;
    assert_eq!(server.same(&ferry, "Get", &keys("k", 4)).await.len(), 5);
    assert_eq!(server.same(&ferry, "Get", &keys("k", 4)).await.len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_key_in_order_allows_aliases_and_follows_moved_parts() {
    let reply = "reply: {subresponse_field: records, match: {key: {.: id}, in_order: true}}";
    let canonical = |id: &str, is_batch| echo(&id.replace("alias", "user"), is_batch);
    for (server, prefix) in [
        (Server::of_each(canonical, |_| {}).await, "alias"),
        (canonical_and_reversed().await, "k"),
    ] {
        let ferry = server.behind(&[CREATE, reply]).await;
        let seen = server.same(&ferry, "Create", &keys(prefix, 6)).await;
        assert!(has_merged(&seen), "{seen:?}");
    }
}

#[tokio::test]
async fn a_key_of_two_fields_in_order_allows_two_spellings_and_follows_moved_parts() {
    let folder = tempfile::tempdir().unwrap();
    let proto = folder.path().join("slots.proto");
    let text = "syntax = 'proto3'; package s;
        service S { rpc Put(Slot) returns (Slot); rpc PutAll(Slots) returns (Slots); }
        message Slot { string aisle = 1; int32 shelf = 2; string label = 3; }
        message Slots { repeated Slot slots = 1; }";
    std::fs::write(&proto, text).unwrap();
    let method = "selector: s.S/Put, call: s.S/PutAll, batched_field: slots, reply: \
        {subresponse_field: slots, match: {key: {aisle: aisle, shelf: shelf}, in_order: true}}";
    let put = |slot: &Value| {
        let mut stored = slot.clone();
        stored["aisle"] = slot["aisle"].as_str().unwrap().to_lowercase().into();
        stored
    };
    for (aisles, reverses) in [
        (["North", "north", "East", "west"], false),
        (["north", "south", "east", "west"], true),
    ] {
        let server = Server::start(&proto, move |_, asked| {
            let Some(all) = asked["slots"].as_array() else {
                return Ok(put(asked));
            };
            let mut slots = Vec::from_iter(all.iter().map(put));
            if reverses {
                slots.reverse();
            }
            Ok(json!({"slots": slots}))
        })
        .await;
        let ferry = server.behind(&[method]).await;
        let slots = aisles.map(|aisle| json!({"aisle": aisle, "shelf": 3, "label": aisle}));
        let seen = server.same(&ferry, "Put", &slots).await;
        assert!(seen.len() < slots.len(), "{seen:?}");
    }
}

const SEQUENTIAL: &str = "entry_key: [.], on_duplicate_key: sequential, sort: true";

/// Creates `ids` through ferry, at a server that answers each entry with how often its key has been
/// stored. `edit` may change the parts of a batch's reply. Returns each caller's count, and the
/// number of requests that the server received.
async fn counted(
    settings: &str,
    ids: &[&str],
    edit: fn(&mut Vec<Value>),
) -> (Vec<Result<u64, Code>>, usize) {
    let mut stored = Vec::new();
    let server = Server::of_records(move |method, asked| {
        if scripted::ids(asked).contains(&"bad".into()) {
            return Err(Code::InvalidArgument);
        }
        let mut parts = Vec::new();
        for id in scripted::ids(asked) {
            stored.push(id.clone());
            let count = stored.iter().filter(|other| **other == id).count();
            parts.push(json!({"id": id, "body": count.to_string()}));
        }
        if method == "Create" {
            return Ok(parts.remove(0));
        }
        edit(&mut parts);
        Ok(json!({"records": parts}))
    })
    .await;
    let ferry = server
        .behind(&[CREATE, SEQUENTIAL, "cheap_entries: true", settings])
        .await;
    let asked = Vec::from_iter(ids.iter().map(|id| json!({"id": id})));
    let answers = server.ask(ferry.address, "Create", &asked).await;
    let count = |reply: Value| reply["body"].as_str().unwrap().parse().unwrap();
    (
        answers
            .into_iter()
            .map(|answer| answer.map(count))
            .collect(),
        server.take_seen().len(),
    )
}

#[tokio::test]
#[ignore = "slow"]
async fn sequential_writes_of_one_key_each_get_a_part_or_fail() {
    for in_order in [true, false] {
        let reply = format!(
            "reply: {{subresponse_field: records, match: {{key: {{.: id}}, in_order: {in_order}}}}}"
        );
        let counts_of_b = async |settings: &str, other, edit| {
            let (mut answers, requests) = counted(settings, &["b", other, "b", "b"], edit).await;
            answers.remove(1).ok();
            let mut counts = Vec::from_iter(answers.into_iter().flatten());
            counts.sort_unstable();
            (counts, requests)
        };
        let harmless: [fn(&mut Vec<Value>); 3] =
            [|_| {}, |all| all.rotate_left(1), |all| _ = all.remove(0)];
        for edit in harmless {
            assert_eq!(counts_of_b(&reply, "a", edit).await, (vec![1, 2, 3], 1));
        }
        assert_eq!(
            counts_of_b(&reply, "a", |all| all[2] = json!({})).await,
            (vec![1, 3], 1)
        );
        assert_eq!(
            counts_of_b(&reply, "a", |all| _ = all.pop()).await,
            (vec![], 1)
        );
        let bisecting = format!("{reply}, on_error: {{atomic: true, bisect: [INVALID_ARGUMENT]}}");
        assert_eq!(counts_of_b(&bisecting, "bad", |_| {}).await.0, [1, 2, 3]);
    }
}
