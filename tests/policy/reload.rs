//! Tests policy reloads while calls are in flight. A reload applies completely or not at all, no
//! call is lost, and each call keeps the rules under which it was admitted.

use std::{
    collections::HashMap,
    fs,
    net::SocketAddr,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use ferry::internal::StackExt as _;
use ferry_policy::ReloadCause;
use ferry_wire::frame::framed;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tonic::Code;

use crate::support::{
    admin,
    client::{CREATE, Line, grpc, messages, more, old_form},
    policies,
    process::Sidecar,
    served::{ANY, Served, one_at_a_time, policy_file},
    until,
    upstream::Upstream,
};

/// The number of reloads in the load test. Every second one has a broken file.
const RELOADS: u64 = 100;
/// The number of concurrent callers during those reloads.
const CALLERS: u64 = 32;

/// A policy file in a temporary directory.
struct PolicyFile {
    home: TempDir,
    upstream: SocketAddr,
}

impl PolicyFile {
    fn new(upstream: SocketAddr) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let file = Self { home, upstream };
        file.write(&file.with_window("max_entries: 500"));
        file
    }

    fn path(&self) -> PathBuf {
        self.home.path().join("policy.yaml")
    }

    fn with_window(&self, window: &str) -> String {
        let file = policy_file(ANY, ANY, &one_at_a_time(self.upstream));
        format!("{file}    window: {{{window}}}\n")
    }

    /// Returns the policy with this `window`. It reads the admin token from the file `token` in the
    /// same directory.
    fn with_token(&self, window: &str) -> String {
        let admin = "admin: {address: 127.0.0.1:0";
        let yaml = self.with_window(window);
        yaml.replacen(admin, &format!("{admin}, token_file: token"), 1)
    }

    fn write(&self, yaml: &str) {
        fs::write(self.path(), yaml).expect("the temporary directory is writable");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_hundred_reloads_under_load_lose_nothing_and_send_and_answer_nothing_twice() {
    let upstream = Upstream::answering().await;
    let file = PolicyFile::new(upstream.address);
    let served = Served::of_file(&file.path()).await;
    let (stop, answered) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU64::new(0)),
    );
    let callers: Vec<_> = (0..CALLERS)
        .map(|caller| {
            let (stop, answered, address) =
                (Arc::clone(&stop), Arc::clone(&answered), served.address());
            tokio::spawn(async move {
                let line = Line::open(address).await;
                let mut created = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let client_id = format!("{caller}-{}", created.len());
                    line.create(&client_id, b"session").await;
                    created.push(client_id);
                    answered.fetch_add(1, Ordering::Relaxed);
                }
                created
            })
        })
        .collect();

    for round in 0..RELOADS {
        let moved = file.with_window("max_entries: 7");
        let broken = round % 2 == 1;
        file.write(&match round % 8 {
            1 => policies::newest("listen: ["),
            3 => file.with_window("max_entires: 5"),
            5 => moved.replacen("127.0.0.1:0", "127.0.0.1:1", 1),
            7 => String::new(),
            _ => file.with_window(&format!("max_entries: {}", round + 1)),
        });
        let before = answered.load(Ordering::Relaxed);
        let reload = served.stack.reload(ReloadCause::Request).await;
        let reload = reload.expect("a sidecar has a policy");
        assert_eq!(reload.accepted, !broken, "{round}: {:?}", reload.faults);
        assert_eq!(reload.faults.is_empty(), !broken);
        until("calls go on after the reload", async || {
            answered.load(Ordering::Relaxed) > before
        })
        .await;
    }
    stop.store(true, Ordering::Relaxed);

    // `create` has checked that each call got exactly one answer, OK.
    let mut created = Vec::new();
    for caller in callers {
        created.extend(caller.await.expect("every call is answered, and well"));
    }
    let mut sent: HashMap<String, u32> = HashMap::new();
    for client_id in upstream.batches().into_iter().flat_map(|seen| seen.clients) {
        *sent.entry(client_id).or_default() += 1;
    }
    assert_eq!(sent.len(), created.len());
    assert!(created.iter().all(|client_id| sent[client_id] == 1));
    for result in ["accepted", "refused"] {
        let label = format!("result=\"{result}\"");
        let counted = admin::metric(served.admin(), "ferry_policy_reloads_total", &label).await;
        // At least 50: ferry may also notice a changed file by itself while the test runs.
        assert!(counted >= 50.0, "{result}: {counted}");
    }
}

#[tokio::test]
async fn a_batch_keeps_the_policy_that_it_was_opened_with() {
    let upstream = Upstream::holding().await;
    let file = PolicyFile::new(upstream.address);
    let served = Served::of_file(&file.path()).await;
    let line = served.line().await;
    let send = async |client_id: &str| {
        line.send(grpc(CREATE), old_form(client_id, b"session"))
            .await
    };
    let mut calls = vec![send("out").await];
    upstream.until_batches(1).await;
    for client_id in ["a", "b", "c"] {
        calls.push(send(client_id).await);
    }
    served.until_queued(3).await;

    file.write(&file.with_window("max_entries: 1"));
    let reload = served.stack.reload(ReloadCause::Request).await;
    assert!(reload.expect("a sidecar has a policy").accepted);
    for client_id in ["d", "e"] {
        calls.push(send(client_id).await);
    }
    served.until_queued(5).await;
    assert_eq!(
        upstream.batches().len(),
        1,
        "both policies go by one and the same limit"
    );
    upstream.answer_all();
    for call in calls {
        let answer = call.answer().await.expect("an answer, not a reset");
        assert_eq!(answer.status().code(), Code::Ok);
    }
    let mut batches: Vec<_> = upstream.batches().into_iter().map(|b| b.clients).collect();
    batches.sort();
    let expected = [vec!["a", "b", "c"], vec!["d"], vec!["e"], vec!["out"]];
    assert_eq!(batches, expected);
}

#[tokio::test]
async fn a_reload_that_moves_the_bounds_of_the_limit_moves_the_limit() {
    let upstream = Upstream::answering().await;
    let file = PolicyFile::new(upstream.address);
    let served = Served::of_file(&file.path()).await;
    let yaml = file.with_window("max_entries: 5");
    let (fixed, free) = ("fixed, max: 1", "little, min: 2, max: 3");
    assert!(yaml.contains(fixed), "{yaml}");
    file.write(&yaml.replace(fixed, free));
    assert_eq!(admin::post(served.admin(), "/reload", "").await.0, 200);
    assert!((2..=3).contains(&served.stack.limit()));
    let told = async |name: &str| admin::metric(served.admin(), name, "").await;
    assert_eq!(told("ferry_limit_min").await, 2.0);
    assert_eq!(told("ferry_limit_max").await, 3.0);
}

#[tokio::test]
async fn a_batch_that_hangs_at_the_upstream_of_before_holds_up_none_at_the_next() {
    let (hangs, next) = (Upstream::holding().await, Upstream::answering().await);
    let file = PolicyFile::new(hangs.address);
    let served = Served::of_file(&file.path()).await;
    let line = served.line().await;
    let held = line.send(grpc(CREATE), old_form("held", b"session")).await;
    hangs.until_batches(1).await;

    let moved = policy_file(ANY, ANY, &one_at_a_time(next.address));
    let late = "telemetry: {traces: {endpoint: 'https://127.0.0.1:1', tls: {ca: late.pem}}}\n";
    // The policy that is refused must not count as the one before the next.
    for (yaml, accepted) in [(format!("{moved}{late}"), false), (moved, true)] {
        file.write(&yaml);
        let reload = served.stack.reload(ReloadCause::Request).await;
        let reload = reload.expect("a sidecar has a policy");
        assert_eq!(reload.accepted, accepted, "{:?}", reload.faults);
    }
    line.create("next", b"session").await;
    assert_eq!(next.batches().len(), 1);
    hangs.answer();
    let answer = held.answer().await.expect("an answer, not a reset");
    assert_eq!(answer.status().code(), Code::Ok);
}

#[tokio::test]
async fn what_cannot_change_at_run_time_is_refused_by_its_key_and_all_else_stays() {
    let upstream = Upstream::answering().await;
    let file = PolicyFile::new(upstream.address);
    let served = Served::of_file(&file.path()).await;
    let yaml = file.with_window("max_entries: 1");
    for (key, changed) in [
        ("listen: ", yaml.replacen("127.0.0.1:0", "127.0.0.1:1", 1)),
        (
            "admin: ",
            yaml.replace("admin: {address: 127.0.0.1:0}", "admin: off"),
        ),
        (
            "upstream: embedded",
            yaml.replace(
                &format!("endpoints: [http://{}]", upstream.address),
                "embedded: {}",
            ),
        ),
    ] {
        file.write(&changed);
        let (code, told) = admin::post(served.admin(), "/reload", "").await;
        assert_eq!(code, 422, "{key}: {told}");
        assert!(
            told.contains(key) && told.contains("cannot change"),
            "{told}"
        );
    }
    served.line().await.create("x", b"session").await;
}

#[tokio::test]
async fn a_broken_file_is_told_with_its_place_and_the_old_policy_goes_on() {
    let upstream = Upstream::answering().await;
    let file = PolicyFile::new(upstream.address);
    let served = Served::of_file(&file.path()).await;
    file.write(&file.with_window("max_entires: 5"));
    let (code, told) = admin::post(served.admin(), "/reload", "").await;
    assert_eq!(code, 422);
    assert!(told.contains("did you mean max_entries?"), "{told}");
    let (code, page) = admin::fetch(served.admin(), "/policy")
        .await
        .expect("it answers");
    assert_eq!(code, 200);
    let page: serde_json::Value = serde_json::from_str(&page).expect("JSON");
    assert_eq!(page["reloads"][0]["accepted"], false);
    assert_eq!(page["reloads"][0]["cause"], "request");
    let policy = page["policy"].as_str().expect("the policy in words");
    assert!(policy.contains("at most 500 entries"), "{policy}");
    served.line().await.create("x", b"session").await;
    let refused = async || admin::metric(served.admin(), "ferry_policy_refused", "").await;
    assert_eq!(refused().await, 1.0);

    file.write(&file.with_window("max_entries: 5"));
    assert_eq!(admin::post(served.admin(), "/reload", "").await.0, 200);
    assert_eq!(refused().await, 0.0);
    for result in ["accepted", "refused"] {
        let label = format!("result=\"{result}\"");
        let counted = admin::metric(served.admin(), "ferry_policy_reloads_total", &label).await;
        assert_eq!(counted, 1.0, "{result}: each is counted once");
    }
}

#[tokio::test]
async fn a_dialogue_outlives_the_policies_that_come_after_its_own() {
    let upstream = Upstream::answering().await;
    let file = PolicyFile::new(upstream.address);
    let served = Served::of_file(&file.path()).await;
    let line = served.line().await;
    let mut dialogue = line.begin(grpc("/test.Streams/Echo")).await;
    let (_, mut heard) = dialogue.head().await.expect("it is answered");
    for entries in ["1", "2", "3"] {
        file.write(&file.with_window(&format!("max_entries: {entries}")));
        assert_eq!(admin::post(served.admin(), "/reload", "").await.0, 200);
        dialogue.write(framed(entries.as_bytes()), false);
        let said = more(&mut heard).await.expect("no reset");
        assert_eq!(messages(said.expect("it goes on")), [entries]);
    }
}

#[tokio::test]
async fn a_stream_that_has_said_nothing_yet_keeps_no_worker_of_an_old_policy() {
    let upstream = Upstream::answering().await;
    let file = PolicyFile::new(upstream.address);
    let served = Served::of_file(&file.path()).await;
    let line = served.line().await;
    line.create("first", b"session").await;
    // Sent whole, since an upload has a connection of its own, which may be made later.
    let silent = grpc("/test.Streams/SilentUntilLeft");
    let _silent = line.send(silent, framed(b"")).await;
    // Once this is answered, the stream is open upstream too, and all of its tasks run.
    line.create("second", b"session").await;
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    file.write(&file.with_window("max_entries: 1"));
    let reload = served.stack.reload(ReloadCause::Request).await;
    assert!(reload.expect("a sidecar has a policy").accepted);
    until("there is one worker again", async || tasks() == before).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_policy_that_names_a_file_which_comes_later_is_in_force_once_it_is_there() {
    let upstream = Upstream::answering().await;
    let file = PolicyFile::new(upstream.address);
    let served = Served::of_file(&file.path()).await;
    file.write(&file.with_token("max_entries: 5"));
    until("it is refused", async || {
        let label = "result=\"refused\"";
        admin::metric(served.admin(), "ferry_policy_reloads_total", label).await >= 1.0
    })
    .await;
    fs::write(file.home.path().join("token"), "x".repeat(40)).expect("writable");
    until_accepted(served.admin(), 1.0).await;
    let page = admin::fetch(served.admin(), "/policy").await;
    let (_, page) = page.expect("it answers");
    let page: serde_json::Value = serde_json::from_str(&page).expect("JSON");
    let told = page["reloads"].as_array().expect("a list");
    let told: Vec<_> = told.iter().map(|reload| &reload["accepted"]).collect();
    assert_eq!(told, [false, true], "the same refusal is told once");
}

#[tokio::test]
async fn a_method_that_was_switched_off_stays_so_until_the_policys_own_file_changes() {
    let upstream = Upstream::answering().await;
    let file = PolicyFile::new(upstream.address);
    let token = file.home.path().join("token");
    fs::write(&token, "x".repeat(40)).expect("writable");
    file.write(&file.with_token("max_entries: 5"));
    let served = Served::of_file(&file.path()).await;
    let mode = async || {
        let plan = admin::fetch(served.admin(), "/plan").await;
        let (_, plan) = plan.expect("it answers");
        let plan: serde_json::Value = serde_json::from_str(&plan).expect("JSON");
        plan["methods"][0]["mode"].clone()
    };
    let off = format!("{} off", &CREATE[1..]);
    let bearer = format!("authorization: Bearer {}\r\n", "x".repeat(40));
    let switched = admin::ask(served.admin(), "POST", "/mode", &bearer, &off).await;
    assert_eq!(switched.expect("it answers").0, 200);
    fs::write(&token, "y".repeat(41)).expect("writable");
    let reload = async || {
        let reload = served.stack.reload(ReloadCause::File).await;
        assert!(reload.expect("a sidecar has a policy").accepted);
    };
    reload().await;
    assert_eq!(mode().await, "off", "a token is no word on it");
    // This is what kubelet does: it also writes a file that did not change, beside one that did.
    file.write(&file.with_token("max_entries: 5"));
    reload().await;
    assert_eq!(mode().await, "off", "nor are the same words, written again");
    file.write(&file.with_token("max_entries: 66"));
    reload().await;
    assert_eq!(mode().await, "enforce", "as the file says");
}

async fn until_accepted(admin: SocketAddr, reloads: f64) {
    until("the policy is reloaded", async || {
        let label = "result=\"accepted\"";
        admin::metric(admin, "ferry_policy_reloads_total", label).await >= reloads
    })
    .await;
}

/// Updates a mounted `ConfigMap` as Kubernetes does: writes the revision to a new folder, and then
/// swaps the `..data` link.
fn revision(mount: &Path, name: &str, yaml: &str) {
    fs::create_dir(mount.join(name)).expect("it is not there");
    fs::write(mount.join(name).join("policy.yaml"), yaml).expect("it can be written");
    symlink(name, mount.join("..next")).expect("it was renamed");
    fs::rename(mount.join("..next"), mount.join("..data")).expect("both are links");
}

#[tokio::test]
async fn a_file_that_changes_is_reloaded_also_by_kubernetes_swap_of_a_folder() {
    let upstream = Upstream::answering().await;
    let file = PolicyFile::new(upstream.address);
    let mount = file.home.path().join("mount");
    fs::create_dir(&mount).expect("it is not there");
    revision(&mount, "..1", &file.with_window("max_entries: 5"));
    let path = mount.join("policy.yaml");
    symlink("..data/policy.yaml", &path).expect("it is not there");
    let served = Served::of_file(&path).await;
    revision(&mount, "..2", &file.with_window("max_entries: 6"));
    until_accepted(served.admin(), 1.0).await;
    fs::write(&path, file.with_window("max_entries: 77")).expect("it can be written");
    until_accepted(served.admin(), 2.0).await;
    let (_, page) = admin::fetch(served.admin(), "/policy")
        .await
        .expect("it answers");
    assert!(page.contains("at most 77 entries"), "{page}");
}

#[tokio::test]
#[cfg_attr(not(feature = "store"), ignore = "needs the store")]
async fn the_process_reloads_at_sighup_and_does_what_its_admin_address_asks() {
    let sidecar = Sidecar::start().await;
    sidecar.hang_up().await;
    until_accepted(sidecar.admin, 1.0).await;
    let level = admin::post(sidecar.admin, "/log-level", "warn,ferry=debug").await;
    assert_eq!(level, (200, "logging warn,ferry=debug\n".to_owned()));
    let (code, told) = admin::post(sidecar.admin, "/log-level", "debgu").await;
    assert!(code == 422 && told.contains("info, debug"), "{told}");
    let (code, told) = admin::post(sidecar.admin, "/log-level", "loud=very").await;
    assert_eq!(code, 422, "{told}");
    assert_eq!(
        admin::fetch(sidecar.admin, "/drain").await.expect("405").0,
        405
    );
    assert_eq!(admin::post(sidecar.admin, "/drain", "").await.0, 200);
    let (status, _home) = sidecar.ended().await;
    assert_eq!(status.code(), Some(0));
}

#[tokio::test]
async fn what_changes_ferry_is_refused_to_a_web_page_that_does_not_bring_the_token() {
    let upstream = Upstream::answering().await;
    let file = PolicyFile::new(upstream.address);
    let token = "0123456789abcdef";
    fs::write(file.home.path().join("token"), token).expect("writable");
    file.write(&file.with_token("max_entries: 5"));
    let served = Served::of_file(&file.path()).await;
    // This is how a browser names a page that was opened from a file.
    let ask = async |path: &str, authorization: &str| {
        let headers = format!("origin: null\r\n{authorization}");
        admin::post_with(served.admin(), path, &headers).await.0
    };
    for (path, done) in [
        ("/reload", 200),
        ("/log-level", 422),
        ("/mode", 422),
        ("/drain", 200),
    ] {
        for stranger in ["", "authorization: Bearer 0123456789abcdeg\r\n"] {
            assert_eq!(ask(path, stranger).await, 403, "{path} {stranger}");
        }
        let known = format!("authorization: Bearer {token}\r\n");
        assert_eq!(ask(path, &known).await, done, "{path}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_token_that_is_replaced_opens_nothing_any_more() {
    let upstream = Upstream::answering().await;
    let file = PolicyFile::new(upstream.address);
    let served = Served::of_file(&file.path()).await;
    let token = file.home.path().join("token");
    let (old, new) = ("x".repeat(40), "y".repeat(41));
    fs::write(&token, &old).expect("writable");
    file.write(&file.with_token("max_entries: 5"));
    assert_eq!(admin::post(served.admin(), "/reload", "").await.0, 200);
    let ask = async |token: &str| {
        let headers = format!("origin: null\r\nauthorization: Bearer {token}\r\n");
        admin::post_with(served.admin(), "/mode", &headers).await.0
    };
    assert_eq!(ask(&old).await, 422, "it is let in, and names no method");
    fs::write(&token, &new).expect("writable");
    until("the new one is known", async || ask(&new).await == 422).await;
    assert_eq!(ask(&old).await, 403);
}

#[tokio::test]
async fn a_guard_that_a_reload_raises_has_the_descriptors_that_it_needs() {
    let upstream = Upstream::answering().await;
    let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
    let guarded =
        |connections: u32| format!("{policy}guards: {{max_connections: {connections}}}\n");
    let sidecar = Sidecar::within("-S -n 512", &guarded(100)).await;
    assert!(sidecar.descriptors() < 1_500, "{}", sidecar.descriptors());
    fs::write(sidecar.policy(), guarded(1_000)).expect("it is writable");
    sidecar.hang_up().await;
    until("it may have a descriptor for each connection", async || {
        sidecar.descriptors() > 2_000
    })
    .await;
}

#[tokio::test]
async fn a_reload_where_there_is_no_policy_file_leaves_no_alert_behind() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    let reload = served.stack.reload(ReloadCause::Signal).await;
    let faults = reload.expect("a sidecar has a policy").faults.join("\n");
    assert!(faults.contains("without a policy file"), "{faults}");
    let refused = admin::metric(served.admin(), "ferry_policy_refused", "").await;
    assert_eq!(refused, 0.0, "there is no file to put in force");
}
