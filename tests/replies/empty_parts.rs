//! Tests how ferry treats an empty part in a read's reply, which may mean either an empty record or
//! an absent one.

use serde_json::{Value, json};
use tonic::Code;

use crate::support::scripted::{
    Answer, BY_POSITION, GET, Server, echo, has_merged, ids, keys, plan, why_not_merging,
};

const KEYED: &str = "reply: {subresponse_field: records, match: {key: {.: id}}}";
const ALONE: &str = "reply: {subresponse_field: records, match: {key: {.: id}}, missing: alone}";
/// Enough resends for ferry to report them as frequent.
const MANY: usize = 40;

/// Answers one id. A `blank` record exists and is empty. A `gone` record is absent: it gets
/// NOT_FOUND in a single call, and an empty part in a batch.
fn record(id: &str, is_batch: bool) -> Answer {
    if id.starts_with("gone") && !is_batch {
        Err(Code::NotFound)
    } else if id.starts_with("gone") || id.starts_with("blank") {
        Ok(json!({}))
    } else {
        echo(id, is_batch)
    }
}

fn among_others(prefix: &str, count: usize) -> Vec<Value> {
    [keys("k", 10), keys(prefix, count)].concat()
}

#[tokio::test]
async fn an_empty_answer_reaches_its_caller() {
    let orders: [fn(&mut [Value]); 2] = [|_| {}, <[Value]>::reverse];
    for (reply, order) in [
        (KEYED, orders[0]),
        (KEYED, orders[1]),
        (ALONE, orders[0]),
        (BY_POSITION, orders[0]),
    ] {
        let server = Server::of_each(record, order).await;
        let ferry = server.behind(&[GET, reply]).await;
        server
            .same(&ferry, "Get", &among_others("blank", MANY))
            .await;
        for asked in [among_others("blank", 5), keys("blank", 5)] {
            assert!(
                has_merged(&server.same(&ferry, "Get", &asked).await),
                "{reply}"
            );
        }
    }
}

#[tokio::test]
async fn both_meanings_are_told_apart() {
    for (reply, prefixes) in [
        (ALONE, ["gone", "blank"]),
        (ALONE, ["blank", "gone"]),
        (KEYED, ["blank", "gone"]),
    ] {
        let server = Server::of_each(record, |_| {}).await;
        let ferry = server.behind(&[GET, reply]).await;
        for prefix in prefixes {
            let asked = among_others(prefix, MANY);
            assert!(has_merged(&server.same(&ferry, "Get", &asked).await));
        }
    }
}

#[tokio::test]
async fn an_empty_record_is_told_from_one_that_is_left_out() {
    let server = Server::of_records(|method, asked| {
        let mut asked = ids(asked);
        if method == "Get" {
            return record(&asked[0], false);
        }
        asked.retain(|id| !id.starts_with("gone"));
        let records = asked.iter().flat_map(|id| record(id, true));
        Ok(json!({"records": Vec::from_iter(records)}))
    })
    .await;
    let ferry = server.behind(&[GET, ALONE]).await;
    server
        .same(&ferry, "Get", &among_others("blank", MANY))
        .await;
    let mixed = [among_others("blank", 2), keys("gone", 2)].concat();
    assert!(has_merged(&server.same(&ferry, "Get", &mixed).await));
}

#[tokio::test]
async fn a_resent_read_gets_its_own_error() {
    for (reply, code) in [
        (ALONE, Code::Unavailable),
        (ALONE, Code::DeadlineExceeded),
        (KEYED, Code::ResourceExhausted),
    ] {
        let fails_some = move |id: &str, is_batch: bool| {
            if id.contains("down") && !is_batch {
                return Err(code);
            }
            record(id, is_batch)
        };
        let server = Server::of_each(fails_some, |_| {}).await;
        let ferry = server.behind(&[GET, reply]).await;
        for (prefix, count) in [
            ("blank", MANY),
            ("blank-down", 10),
            ("blank-down", 10),
            ("blank", 5),
        ] {
            let asked = among_others(prefix, count);
            assert!(has_merged(&server.same(&ferry, "Get", &asked).await));
        }
    }
}

#[tokio::test]
async fn a_promised_meaning_costs_no_resend() {
    for (missing, prefix) in [("empty", "blank"), ("NOT_FOUND", "gone")] {
        let server = Server::of_each(record, |_| {}).await;
        let ferry = server
            .behind(&[GET, &ALONE.replace("alone", missing)])
            .await;
        let seen = server
            .same(&ferry, "Get", &among_others(prefix, MANY))
            .await;
        assert!(has_merged(&seen));
        assert!(seen.iter().all(|request| request.get("ids").is_some()));
        assert!(!why_not_merging(&ferry).await.contains("reply.missing"));
    }
}

#[tokio::test]
async fn frequent_resends_name_the_key_and_its_condition() {
    const ADVICE: &str = "missing: empty only if";
    for reply in [ALONE, KEYED, BY_POSITION] {
        let server = Server::of_each(record, |_| {}).await;
        let ferry = server.behind(&[GET, reply]).await;
        for (count, is_advised) in [(2, false), (MANY, true)] {
            let asked = among_others("blank", count);
            assert!(has_merged(&server.same(&ferry, "Get", &asked).await));
            assert_eq!(why_not_merging(&ferry).await.contains(ADVICE), is_advised);
        }
        ferry.until_said(ADVICE).await;
        assert_eq!(plan(&ferry).await["merging"], true);
    }
}
