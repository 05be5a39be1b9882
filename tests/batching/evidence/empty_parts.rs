//! What a wholly empty part of a read stands for.

use super::*;

const KEYED: &str = "reply: {subresponse_field: records, match: {key: {.: id}}}";
const ALONE: &str = "reply: {subresponse_field: records, match: {key: {.: id}}, missing: alone}";
const GUESSED: &str = "reply: {subresponse_field: records}";
/// More than ferry needs to trust what single calls show.
const MANY: usize = 40;

/// A `blank` record exists and is empty. A `gone` one is absent, and has an empty part.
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
        (GUESSED, orders[0]),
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
        (BY_KEY, ["gone", "blank"]),
        (BY_KEY, ["blank", "gone"]),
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
    let ferry = server.behind(&[GET, BY_KEY]).await;
    server
        .same(&ferry, "Get", &among_others("blank", MANY))
        .await;
    let mixed = [among_others("blank", 2), keys("gone", 2)].concat();
    assert!(has_merged(&server.same(&ferry, "Get", &mixed).await));
}

#[tokio::test]
async fn a_server_that_refuses_resends_gets_no_more_of_them() {
    let over_quota = |id: &str, is_batch: bool| match is_batch {
        true => record(id, true),
        false => Err(Code::ResourceExhausted),
    };
    let server = Server::of_each(over_quota, |_| {}).await;
    let ferry = server.behind(&[GET, BY_KEY]).await;
    let asked = among_others("gone", 10);
    let first = server.ask(ferry.address, "Get", &asked).await;
    let expected = [Err(Code::ResourceExhausted), Err(Code::NotFound)];
    assert!(first[10..].iter().all(|it| expected.contains(it)));
    assert!(server.take_seen().iter().any(|it| it.get("ids").is_none()));

    let second = server.ask(ferry.address, "Get", &asked).await;
    assert_eq!(second[10..], vec![Err(Code::NotFound); 10]);
    assert!(server.take_seen().iter().all(|it| it.get("ids").is_some()));
}

#[tokio::test]
async fn a_passing_fault_is_no_reason_to_guess() {
    for code in [Code::Unavailable, Code::DeadlineExceeded] {
        let fails_one = move |id: &str, is_batch: bool| match id.contains("odd") && !is_batch {
            true => Err(code),
            false => record(id, is_batch),
        };
        let server = Server::of_each(fails_one, |_| {}).await;
        let ferry = server.behind(&[GET, BY_KEY]).await;
        for (prefix, count) in [("full", MANY), ("blank-odd", 1), ("blank", 5)] {
            let asked = among_others(prefix, count);
            assert!(has_merged(&server.same(&ferry, "Get", &asked).await));
        }
    }
}
