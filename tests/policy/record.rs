//! Tests `ferry record`, and how `ferry verify` uses the recorded samples.

mod advice;
mod forms;

use std::{fs, net::SocketAddr, os::unix::fs::PermissionsExt as _, process::Stdio};

use ferry_wire::frame::framed;
use futures_util::future::join_all;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage as _};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
};
use tonic::Code;

use crate::support::{
    client::{Line, messages, with},
    described,
    desk::Desk,
    notes::{self, Notes, Quirk},
    process::Sidecar,
    root, signal, soon,
};

const CHECK: &str = "/checks.Checks/CheckResources";
const VERIFY: &str = "verify --write --skip-timing --orders 1";

/// A running `ferry record`.
struct Recording {
    child: Child,
    line: Line,
}

impl Recording {
    async fn start(desk: &Desk) -> Self {
        let mut ferry = Command::new(env!("CARGO_BIN_EXE_ferry"));
        ferry
            .args(["record", "--listen", "127.0.0.1:0"])
            .current_dir(desk.0.path());
        let mut child = ferry
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        let address = loop {
            let line = soon("it listens", lines.next_line())
                .await
                .unwrap()
                .unwrap();
            if let Some((_, address)) = line.split_once("listening on ") {
                break address.parse().unwrap();
            }
        };
        tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
        Self {
            child,
            line: Line::open(address).await,
        }
    }

    /// Stops the recording with SIGINT, and returns the summary that it prints.
    async fn stop(self) -> String {
        signal(&self.child, "INT").await;
        let output = soon("it ends", self.child.wait_with_output())
            .await
            .unwrap();
        assert!(output.status.success());
        String::from_utf8(output.stdout).unwrap()
    }
}

fn encoded(pool: &DescriptorPool, kind: &str, fields: Value) -> Vec<u8> {
    DynamicMessage::deserialize(pool.get_message_by_name(kind).unwrap(), fields)
        .unwrap()
        .encode_to_vec()
}

fn recorded(desk: &Desk) -> Vec<Value> {
    let lines = desk.read("samples.jsonl");
    let lines = lines
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines.filter(|line| line["recorded"] == true).collect()
}

/// Implements the mock service. In each result, the roles are shuffled, the score depends slightly
/// on the size of the batch, and `extra` holds a message of an unknown type.
fn answer(method: &str, asked: &DynamicMessage, reply: &mut DynamicMessage) -> Code {
    if method != "CheckResources" {
        return Code::Ok;
    }
    let asked = json!(asked);
    let resources = asked["resources"].as_array().cloned().unwrap_or_default();
    let result = |resource: &Value| {
        let mut roles = ["reader", "writer"];
        fastrand::shuffle(&mut roles);
        json!({"id": resource["id"], "roles": roles, "score": 0.5 + 1e-9 * resources.len() as f64})
    };
    let mut fields = json!({"requestId": asked["requestId"], "results": Vec::from_iter(resources.iter().map(result))});
    if resources.iter().any(|resource| resource["id"] == "stale") {
        fields["notice"] = json!({"staleView": "ok"});
    }
    match asked["principal"].as_str() {
        Some("nobody") => return Code::PermissionDenied,
        Some(user) if user.starts_with("user") => {}
        _ => fields = json!({"error": "unknown principal"}),
    }
    *reply = DynamicMessage::deserialize(reply.descriptor(), fields).unwrap();
    for result in reply
        .get_field_by_name_mut("results")
        .unwrap()
        .as_list_mut()
        .unwrap()
    {
        result
            .as_message_mut()
            .unwrap()
            .merge(&b"\x22\x05\x0a\x03x/Y"[..])
            .unwrap();
    }
    Code::Ok
}

struct Checks {
    pool: DescriptorPool,
    address: SocketAddr,
    desk: Desk,
}

impl Checks {
    async fn start() -> Self {
        let proto = root().join("tests/proto/checks.proto");
        let (pool, desk) = (described::compiled(&proto), Desk::new());
        let address = described::serve(&pool, "checks.Checks", answer).await;
        desk.succeeds(&format!(
            "init --upstream {address} --descriptors {} --write",
            proto.display()
        ))
        .await;
        desk.write(
            "policy.yaml",
            &(desk.read("policy.yaml") + "    window: {max_entries: 16}\n"),
        );
        desk.write("samples.jsonl", r#"{"method": "CheckResources", "request": {"principal": "guess", "resources": [{"id": "a"}]}}"#);
        Self {
            pool,
            address,
            desk,
        }
    }

    /// Calls `CheckResources`, and returns the reply if the call succeeds.
    async fn check(
        &self,
        line: &Line,
        headers: &[(&str, &str)],
        request: Value,
    ) -> Option<DynamicMessage> {
        let answer = line
            .ask(
                with(CHECK, headers),
                framed(&encoded(&self.pool, "checks.Check", request)),
            )
            .await;
        let kind = self.pool.get_message_by_name("checks.Results").unwrap();
        Some(DynamicMessage::decode(kind, messages(answer.body).pop()?).unwrap())
    }
}

#[tokio::test]
async fn a_recording_is_appended_private_bounded_and_without_credentials() {
    let checks = Checks::start().await;
    let draft = checks.desk.read("samples.jsonl");
    let recording = Recording::start(&checks.desk).await;
    let headers = [
        ("authorization", "Bearer hush"),
        ("cookie", "a=hush"),
        ("x-acme-pin", "hush"),
        ("x-tenant", "blue"),
    ];
    for principal in ["nobody", "stranger"] {
        let reply = checks
            .check(
                &recording.line,
                &headers,
                json!({"principal": principal, "resources": [{"id": "a"}]}),
            )
            .await;
        assert_eq!(reply.is_some(), principal == "stranger");
    }
    // Each of the first 20 principals calls once, so the recorder has to wait for company.
    for n in 0..30 {
        let kind = if n == 10 { "{{run}}" } else { "" };
        let request = json!({"principal": format!("user{}", n.min(20)), "resources": [{"id": n.to_string(), "kind": kind}]});
        checks
            .check(&recording.line, &headers, request)
            .await
            .unwrap();
        recording
            .line
            .ask(with("/checks.Checks/Ping", &[]), framed(&[]))
            .await;
    }
    recording
        .line
        .ask(with("/checks.Checks/Watch", &[]), framed(&[]))
        .await;
    let summary = recording.stop().await;
    for words in [
        "11 samples, which is enough",
        "Ping: 30 calls",
        "it streams",
        "Next: ferry verify --allow-writes --write -H 'authorization: VALUE' -H 'cookie: VALUE' -H 'x-acme-pin: VALUE'",
    ] {
        assert!(summary.contains(words), "{words}: {summary}");
    }
    let text = checks.desk.read("samples.jsonl");
    assert!(
        text.starts_with(&format!("{draft}\n")) && text.contains("{{braces}}run}}"),
        "{text}"
    );
    assert!(
        !["hush", "nobody", "stranger"]
            .iter()
            .any(|word| text.contains(word)),
        "{text}"
    );
    assert!(
        recorded(&checks.desk)
            .iter()
            .all(|line| line["metadata"] == json!({"x-tenant": "blue"}))
    );
    let file = fs::metadata(checks.desk.0.path().join("samples.jsonl")).unwrap();
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_printed_commands_lead_from_refused_drafts_to_direct_answers() {
    let checks = Checks::start().await;
    let desk = &checks.desk;
    let ran = desk.run(VERIFY, &[]).await;
    assert!(
        ran.told.contains("unknown principal") && ran.out.ends_with("Next: ferry record\n"),
        "{}{}",
        ran.told,
        ran.out
    );

    let request = |id: &str| json!({"requestId": format!("call {id}"), "principal": "user", "resources": [{"id": id}]});
    let recording = Recording::start(desk).await;
    for id in ["a", "b", "c", "d"] {
        checks
            .check(&recording.line, &[], request(id))
            .await
            .unwrap();
    }
    recording.stop().await;
    let ran = desk.succeeds(VERIFY).await;
    assert!(
        ran.out
            .contains("observed: its samples cannot share a batch: each has a request_id"),
        "{}",
        ran.out
    );
    let mut commands = ran
        .out
        .lines()
        .filter_map(|it| it.strip_prefix("  If so: ferry "));
    let first = commands.next().unwrap();
    assert!(
        first.ends_with("--call-id CheckResources=request_id"),
        "{}",
        ran.out
    );
    let ran = desk.succeeds(first).await;
    assert!(
        ran.out
            .contains("CheckResources: enforced\n  ✓ same answers as single calls\n"),
        "{}",
        ran.out
    );
    let policy = desk.read("policy.yaml");
    assert!(
        !policy.contains("cannot share") && !policy.contains("Written by"),
        "{policy}"
    );

    let lingering = policy.replace(
        "max_entries: 16",
        "max_entries: 4, close: fixed, linger: 1s",
    );
    let sidecar = Sidecar::with_policy(&lingering).await;
    for address in [checks.address, sidecar.address] {
        let line = Line::open(address).await;
        let replies =
            join_all(["a", "stale", "b", "c"].map(|id| checks.check(&line, &[], request(id))))
                .await;
        let notices = Vec::from_iter(
            replies
                .into_iter()
                .map(|reply| reply.unwrap().has_field_by_name("notice")),
        );
        assert_eq!(notices, [false, true, false, false]);
    }
    assert!(
        crate::support::admin::metric(sidecar.admin, "ferry_batches_again_total", "").await > 0.0
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn verify_names_the_field_or_header_that_keeps_recordings_apart() {
    for cause in ["principal", "the header x-order"] {
        let checks = Checks::start().await;
        let recording = Recording::start(&checks.desk).await;
        for id in ["user1", "user2"] {
            let (principal, order) = if cause == "principal" {
                (id, "same")
            } else {
                ("user", id)
            };
            let request = json!({"principal": principal, "resources": [{"id": id}]});
            checks
                .check(&recording.line, &[("x-order", order)], request)
                .await
                .unwrap();
        }
        for said in [
            recording.stop().await,
            checks.desk.succeeds(VERIFY).await.out,
        ] {
            assert!(said.contains(&format!("they differ in {cause};")), "{said}");
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_recorded_write_waits_for_consent_and_spares_its_own_record() {
    let (server, desk) = (Notes::start(Quirk::Upserts).await, Desk::new());
    desk.succeeds(&format!(
        "init --upstream {} --descriptors {} --write",
        server.address,
        notes::proto().display()
    ))
    .await;
    let drafts = desk.read("samples.jsonl");
    let drafts = drafts
        .lines()
        .filter(|line| line.contains("CreateNote") || line.contains("GetNote"));
    desk.write("samples.jsonl", &Vec::from_iter(drafts).join("\n"));
    desk.write(
        "policy.yaml",
        &desk.read("policy.yaml").replace(
            "mode: observe\n",
            "mode: observe\n    window: {max_entries: 8}\n",
        ),
    );
    let recording = Recording::start(&desk).await;
    for id in ["real1", "real2"] {
        let note = encoded(
            &described::compiled(&notes::proto()),
            "notes.Note",
            json!({"id": id, "text": "from a client"}),
        );
        recording
            .line
            .ask(with("/notes.Notes/CreateNote", &[]), framed(&note))
            .await;
    }
    recording.stop().await;
    let writes = |part: &str| {
        server
            .state
            .lock()
            .unwrap()
            .writes
            .iter()
            .filter(|(_, note)| note.to_string().contains(part))
            .count()
    };
    let verify = format!("{VERIFY} --allow-writes --atomic CreateNote --apart-by CreateNote=id");
    desk.succeeds(&verify).await;
    assert_eq!(writes("from a client"), 2);

    let todo = format!("\"todo\":{},", recorded(&desk)[0]["todo"]);
    desk.write(
        "samples.jsonl",
        &desk.read("samples.jsonl").replace(&todo, ""),
    );
    let ran = desk.succeeds(&verify).await;
    assert!(
        ran.out.contains("CreateNote: enforced, through"),
        "{}",
        ran.out
    );
    assert!(writes("from a client") > 20);
    assert_eq!(writes("real1"), 1);
}
