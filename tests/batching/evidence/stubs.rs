//! Batch methods that are absent, or left to a generated stub.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::*;

fn answer(method: &str, asked: &Value, is_stub: bool) -> Answer {
    match method {
        "Create" => Ok(asked.clone()),
        _ if is_stub => Err(Code::Unimplemented),
        _ => Ok(json!({"records": Vec::from_iter(ids(asked).iter().map(|id| json!({"id": id})))})),
    }
}

async fn replica(is_stub: bool) -> Server {
    Server::of_records(move |method, asked| answer(method, asked, is_stub)).await
}

/// ferry with its default limit, in front of these replicas.
async fn in_front_of(replicas: &[&Server], lone_call: &str) -> Sidecar {
    let endpoints = Vec::from_iter(replicas.iter().map(|it| format!("http://{}", it.address)));
    Sidecar::with_policy(&policies::newest(&format!(
        "upstream: {{endpoints: [{}], limit: {{max: 2}}}}\ndescriptors: [{}]\n\
         methods: [{{{CREATE}, {BY_POSITION}, lone_call: {lone_call}}}]",
        endpoints.join(", "),
        replicas[0].descriptors
    )))
    .await
}

/// The sizes of the requests that went to the batch method.
fn batches(seen: &[Value]) -> Vec<usize> {
    let batches = seen.iter().filter(|it| it.get("ids").is_some());
    batches.map(|it| ids(it).len()).collect()
}

/// Makes bursts of calls, all of which must succeed, until the batch method has had `count` requests.
async fn until_batches(server: &Server, ferry: &Sidecar, count: usize) -> Vec<usize> {
    let mut sizes = Vec::new();
    while sizes.len() < count {
        sizes.extend(batches(&server.same(ferry, "Create", &keys("k", 40)).await));
    }
    sizes
}

#[tokio::test]
async fn one_call_tries_the_batch_method_first() {
    for lone_call in ["unchanged", "batched"] {
        let server = replica(false).await;
        let ferry = in_front_of(&[&server], lone_call).await;
        let sizes = until_batches(&server, &ferry, 8).await;
        assert!(sizes[0] == 1 && sizes.iter().any(|it| *it > 1), "{sizes:?}");
    }
}

#[tokio::test]
async fn only_the_first_lone_call_is_a_trial() {
    for code in [Code::Ok, Code::Unimplemented, Code::PermissionDenied] {
        let server = Server::of_records(move |method, asked| match method {
            "CreateAll" if code != Code::Ok => Err(code),
            _ => answer(method, asked, false),
        })
        .await;
        let ferry = in_front_of(&[&server], "unchanged").await;
        let seen = server.same(&ferry, "Create", &keys("k", 1)).await;
        assert_eq!(batches(&seen), [1]);
        let seen = server.same(&ferry, "Create", &keys("k", 1)).await;
        assert_eq!(seen, keys("k", 1));
        let why = why_not_merging(&ferry).await;
        assert_eq!(
            why.contains("to batch always"),
            code != Code::Unimplemented,
            "{why}"
        );
    }
}

#[tokio::test]
async fn a_stub_fails_no_call_and_is_tried_again() {
    for lone_call in ["unchanged", "batched"] {
        let server = replica(true).await;
        let ferry = in_front_of(&[&server], lone_call).await;
        assert_eq!(until_batches(&server, &ferry, 2).await, [1, 1]);
        ferry.until_said("merging is suspended").await;
    }
}

#[tokio::test]
async fn merging_begins_once_the_stub_is_replaced() {
    let is_stub = Arc::new(AtomicBool::new(true));
    let flag = Arc::clone(&is_stub);
    let server =
        Server::of_records(move |name, asked| answer(name, asked, flag.load(Relaxed))).await;
    let ferry = in_front_of(&[&server], "unchanged").await;
    until_batches(&server, &ferry, 1).await;
    is_stub.store(false, Relaxed);
    let sizes = until_batches(&server, &ferry, 8).await;
    assert!(sizes[0] == 1 && sizes.iter().any(|it| *it > 1), "{sizes:?}");
}

#[tokio::test]
async fn trials_follow_the_replica_with_the_stub() {
    let (new, old) = (replica(false).await, replica(true).await);
    let ferry = in_front_of(&[&new, &old], "unchanged").await;
    while batches(&old.take_seen()).is_empty() {
        new.ask(ferry.address, "Create", &keys("k", 40)).await;
    }
    let mut tried = Vec::new();
    while tried.len() < 2 {
        let answers = new.ask(ferry.address, "Create", &keys("k", 40)).await;
        assert!(answers.iter().all(Result::is_ok), "{answers:?}");
        tried.extend(batches(&old.take_seen()));
    }
    assert_eq!(tried, [1, 1]);
}

#[tokio::test]
async fn a_probe_reaches_no_handler() {
    let server = Server::of_records(|_, _| Err(Code::Unimplemented)).await;
    let ferry = server.behind(&[CREATE, BY_POSITION]).await;
    let seen = server.same(&ferry, "Create", &keys("k", 4)).await;
    assert_eq!((seen.len(), batches(&seen)), (1, vec![4]));
}

#[tokio::test]
async fn an_absent_method_fails_no_call_under_fixed_batching() {
    let mut server = replica(false).await;
    let proto = std::fs::read_to_string(&server.descriptors).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let newer = folder.path().join("newer.proto");
    std::fs::write(&newer, proto.replace("CreateAll", "CreateMany")).unwrap();
    server.descriptors = newer.display().to_string();
    let method = CREATE.replace("CreateAll", "CreateMany");
    let ferry = server.behind(&[&method, BY_POSITION]).await;
    assert_eq!(server.same(&ferry, "Create", &keys("k", 4)).await.len(), 4);
    ferry.until_said("merging is suspended").await;
}

#[tokio::test]
async fn calls_that_both_methods_refuse_are_not_all_sent_twice() {
    let server = Server::of_records(|_, _| Err(Code::Unimplemented)).await;
    let ferry = server.behind(&[CREATE, BY_POSITION]).await;
    let mut requests = Vec::new();
    for key in keys("k", 3) {
        requests.push(server.same(&ferry, "Create", &[key]).await.len());
    }
    assert_eq!(requests, [2, 1, 1]);
}
