//! Tests the live page in a real Chromium, in each state that an operator may see. Set
//! `FERRY_PICTURES=DIR` to save a screenshot of each state.

use std::{env, net::SocketAddr, path::PathBuf, process::Stdio, time::Duration};

use futures_util::future::join_all;
use serde_json::Value;
use tokio::process::Command;

use crate::support::{
    admin,
    client::{CREATE, DELETE, Line, batch_form, grpc, old_form, with},
    load::Loading,
    nodes::Nodes,
    ports::Kept,
    process::Sidecar,
    served::{ANY, Served, one_at_a_time, policy_file},
    upstream::{Upstream, refusal},
};

/// A JavaScript condition that holds once the page has two samples and so can show a rate.
const TELLS: &str = "document.getElementById('rate-in').textContent !== '–'";

/// Options for opening the page. `until` is a JavaScript condition to wait for, and `then` is
/// JavaScript to run once it holds.
#[derive(Default)]
struct Look<'a> {
    until: &'a str,
    then: &'a str,
    phone: bool,
    dark: bool,
    /// How many times Tab is pressed.
    tabs: u32,
    picture: &'a str,
}

impl Look<'_> {
    /// Opens the page, and returns what it shows once `until` holds.
    async fn at(&self, admin: SocketAddr) -> Value {
        let python = env::var_os("FERRY_PYTHON")
            .expect("FERRY_PYTHON is not set: run `make test-all`, which sets it");
        let script = crate::support::root().join("tests/python/browser.py");
        let mut browser = Command::new(python);
        browser
            .arg(script)
            .args(["--url", &format!("http://{admin}/")])
            .args(["--until", self.until, "--then", self.then])
            .args(["--tabs", &self.tabs.to_string()])
            .stdin(Stdio::null())
            .kill_on_drop(true);
        if self.phone {
            browser.args(["--width", "390", "--height", "844"]);
        }
        if self.dark {
            browser.arg("--dark");
        }
        if let Some(folder) = env::var_os("FERRY_PICTURES") {
            let file = PathBuf::from(folder)
                .join(self.picture)
                .with_extension("png");
            browser.arg("--picture").arg(file);
        }
        let ran = browser.output().await.expect("FERRY_PYTHON names a Python");
        let complained = String::from_utf8_lossy(&ran.stderr);
        assert!(ran.status.success(), "{complained}");
        serde_json::from_slice(&ran.stdout).expect("it prints one JSON object")
    }
}

fn text<'a>(shown: &'a Value, id: &str) -> &'a str {
    shown[id].as_str().expect("the page has this text")
}

/// Checks what must hold in every state.
fn assert_sound(shown: &Value) {
    assert_eq!(shown["overflow"], 0, "wider than its screen: {shown}");
    assert_eq!(shown["clipped"], Value::Array(vec![]));
    let words = text(shown, "words");
    assert!(!words.contains("ghost") && !words.contains('λ'), "{words}");
    assert_eq!(shown["ghosts"], "0");
    assert_eq!(shown["console"], Value::Array(vec![]), "{shown}");
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_at_rest_says_that_nothing_is_sent_and_fits_a_phone() {
    let sidecar = Sidecar::start().await;
    let look = Look {
        until: &format!("{TELLS} && document.getElementById('next').textContent"),
        phone: true,
        dark: true,
        picture: "at-rest-phone-dark",
        ..Look::default()
    };
    let shown = look.at(sidecar.admin).await;
    assert_sound(&shown);
    assert_eq!(text(&shown, "state"), "ready");
    assert!(text(&shown, "sentence").starts_with("Idle"), "{shown}");
    let (about, address) = (text(&shown, "about"), sidecar.address);
    for fact in [env!("CARGO_PKG_VERSION"), "embedded.yaml", "the store in"] {
        assert!(about.contains(fact), "{about}");
    }
    assert_eq!(
        text(&shown, "next"),
        format!("Next: Point a client at {address}.")
    );
    let background = text(&shown, "background");
    assert_eq!(background, "rgb(16, 21, 27)", "dark was asked for");
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_under_load_says_how_many_proposals_are_saved() {
    let sidecar = Sidecar::start().await;
    let loading = Loading::start(sidecar.address, "page-");
    let look = Look {
        until: "/leave as/.test(document.getElementById('sentence').textContent) \
                && /without/.test(document.getElementById('p50-note').textContent) \
                && /CreateSession/.test(document.getElementById('policy').textContent)",
        then: "document.querySelectorAll('details').forEach((one) => { one.open = true; })",
        tabs: 2,
        picture: "under-load",
        ..Look::default()
    };
    let shown = look.at(sidecar.admin).await;
    let phone = Look {
        phone: true,
        picture: "under-load-phone",
        ..look
    };
    let on_phone = phone.at(sidecar.admin).await;
    loading.stop();
    assert_sound(&shown);
    assert_sound(&on_phone);
    let sentence = text(&shown, "sentence");
    assert!(sentence.contains("calls saved"), "{sentence}");
    let (lead, _) = text(&shown, "words").split_once("calls saved").unwrap();
    assert!(lead.contains("% of calls succeed"), "{lead}");
    assert!(
        text(&shown, "method-rows").starts_with("MqttService/CreateSession"),
        "{shown}"
    );
    assert!(text(&shown, "chart").starts_with("limit "), "{shown}");
    assert_ne!(text(&shown, "pace"), "–", "{shown}");
    assert!(text(&shown, "delay").ends_with('s'), "{shown}");
    assert!(!text(&shown, "group-rows").is_empty(), "{shown}");
    let without = text(&shown, "p50-note");
    assert!(without.ends_with("s without the queue"), "{without}");
    let skip = serde_json::json!([["Skip to the methods", "solid"], ["pause", "solid"]]);
    assert_eq!(shown["tabbed"], skip, "each shows that it has the focus");
    assert!(text(&shown, "policy").contains("CreateSession"), "{shown}");
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_counts_what_the_upstream_counts() {
    const MERGED: usize = 10;
    const UNBATCHED: usize = 40;
    let upstream = Upstream::answering().await;
    let window =
        "    batched_field: sessions\n    window: {close: fixed, linger: 10s, max_entries: 10}\n";
    let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
    let sidecar =
        Sidecar::with_policy(&policy.replacen("    batched_field: sessions\n", window, 1)).await;
    let line = Line::open(sidecar.address).await;
    let round = async move || {
        let calls = (0..MERGED + UNBATCHED).map(|n| {
            let metadata = &[("x-unknown", "1")][..usize::from(n >= MERGED)];
            line.ask(with(CREATE, metadata), old_form(&n.to_string(), b"session"))
        });
        join_all(calls).await;
    };
    round().await;
    let spared = 100.0 * (1.0 - upstream.batches().len() as f64 / (MERGED + UNBATCHED) as f64);
    assert_eq!(upstream.batches().len(), 1 + UNBATCHED);
    let calls = tokio::spawn(async move {
        loop {
            round().await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let look = Look {
        // After six samples, a round that is counted in part no longer matters.
        until: "JSON.parse(sessionStorage.getItem('ferry-history') || '[]').length > 5 \
                && /because/.test(document.getElementById('sentence').textContent)",
        picture: "mostly-unbatched",
        ..Look::default()
    };
    let shown = look.at(sidecar.admin).await;
    calls.abort();
    let sentence = text(&shown, "sentence");
    let (_, saved) = sentence.split_once("one by one: ").expect(sentence);
    let saved: f64 = saved.split_whitespace().next().unwrap().parse().unwrap();
    assert!((saved - spared).abs() < 5.0, "{spared}: {sentence}");
    assert!(
        sentence.contains("because they carry metadata"),
        "{sentence}"
    );
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_counts_forwarded_calls_that_fail() {
    let upstream = Upstream::answering().await;
    let sidecar = hurried(upstream.address).await;
    let line = Line::open(sidecar.address).await;
    let calls = tokio::spawn(async move {
        loop {
            line.ask(grpc("/absent.Service/Call"), batch_form(&[]))
                .await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let look = Look {
        until: "/policy does not batch/.test(document.getElementById('sentence').textContent)",
        picture: "forwarded-calls-fail",
        ..Look::default()
    };
    let shown = look.at(sidecar.admin).await;
    calls.abort();
    let (calls, _) = text(&shown, "flow").split_once(' ').unwrap();
    assert_eq!(text(&shown, "failed"), format!("{calls}/s"));
    assert!(text(&shown, "success").starts_with("0\u{a0}%"), "{shown}");
    assert!(
        text(&shown, "trouble").contains("fail: UNIMPLEMENTED"),
        "{shown}"
    );
    let mut lines = text(&shown, "words").lines();
    let row = lines.find(|line| line.starts_with("all other methods"));
    let errors = row.and_then(|row| row.rsplit('\t').nth(1));
    assert_eq!(errors, Some(calls), "{shown}");
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_claims_no_saving_while_all_calls_time_out() {
    let upstream = Upstream::holding().await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    let calls = tokio::spawn(async move {
        loop {
            let call = line.send(grpc(CREATE), old_form("a", b"session")).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
            call.reset();
        }
    });
    let look = Look {
        until: "/time out/.test(document.getElementById('trouble').textContent) \
                && /✓/.test(document.getElementById('upstream').textContent)",
        picture: "upstream-hangs",
        ..Look::default()
    };
    let shown = look.at(served.admin()).await;
    calls.abort();
    assert!(text(&shown, "success").starts_with("0\u{a0}%"), "{shown}");
    assert!(text(&shown, "state").starts_with("ready, but"), "{shown}");
    assert!(!text(&shown, "sentence").contains("saved"), "{shown}");
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_after_an_absence_shows_what_is_and_not_the_mean_since_then() {
    // Not over a group: its disk may write nothing for as long as the page counts.
    let upstream = Upstream::answering().await;
    let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
    let sidecar = Sidecar::with_policy(&policy).await;
    let loading = Loading::start(sidecar.address, "page-");
    let look = Look {
        // Once it shows a rate, its clock goes on by eleven days, as it does for a page that was
        // hidden. The next rate that it shows counts.
        until: "(() => {
            const shown = document.getElementById('rate-in').textContent;
            if (!window.before && /[1-9]/.test(shown)) {
              const now = performance.now.bind(performance);
              performance.now = () => now() + 1e9;
              window.before = shown;
            }
            return window.before && shown !== window.before;
          })()",
        picture: "after-an-absence",
        ..Look::default()
    };
    let shown = look.at(sidecar.admin).await;
    loading.stop();
    let flow = text(&shown, "flow");
    assert!(!flow.starts_with("0 calls"), "{flow}");
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_counts_no_proposal_as_saved_because_a_call_brings_many_entries() {
    let sidecar = Sidecar::start().await;
    let line = Line::open(sidecar.address).await;
    // One after the other, so each leaves as a batch of its own.
    let calls = tokio::spawn(async move {
        let four = ["a", "b", "c", "d"].map(|client_id| (client_id, &b"session"[..]));
        loop {
            line.ask(grpc(CREATE), batch_form(&four)).await;
        }
    });
    let look = Look {
        until: "/leave as/.test(document.getElementById('sentence').textContent)",
        picture: "calls-of-many-entries",
        ..Look::default()
    };
    let shown = look.at(sidecar.admin).await;
    calls.abort();
    let sentence = text(&shown, "sentence");
    assert!(sentence.contains("batches of 4 entries"), "{sentence}");
    let (_, saved) = sentence.split_once("average: ").expect("it says so");
    let (saved, _) = saved
        .split_once(|is: char| is.is_whitespace())
        .expect("a unit");
    // Calls and batches are not counted at the same moment. Counted by entries it would be 75.
    assert!(saved.parse::<f64>().expect("a number") < 40.0, "{sentence}");
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_of_a_node_or_of_a_sidecar_that_observes_says_what_it_serves_and_not_idle() {
    let mut nodes = Nodes::new();
    nodes.found(&[1]).await;
    let upstream = Upstream::answering().await;
    let observe = policy_file(ANY, ANY, &one_at_a_time(upstream.address)).replace(
        "    batched_field: sessions\n",
        "    batched_field: sessions\n    mode: observe\n",
    );
    let sidecar = Served::by(&observe).await;
    for (calls, admin, served) in [
        (nodes.address(1), nodes.admin(1), "served one by one"),
        (sidecar.address(), sidecar.admin(), "forwarded"),
    ] {
        let loading = Loading::start(calls, "page-");
        let look = Look {
            until: "/are (served|forwarded)/.test(document.getElementById('sentence').textContent)",
            picture: "nothing-batches",
            ..Look::default()
        };
        let shown = look.at(admin).await;
        loading.stop();
        assert_sound(&shown);
        let sentence = text(&shown, "sentence");
        assert!(sentence.contains(served), "{sentence}");
        assert!(!text(&shown, "flow").starts_with("0 calls"), "{shown}");
        let words = text(&shown, "words").to_lowercase();
        let is_node = admin == nodes.admin(1);
        assert_eq!(words.contains("role: leader. leader: node 1."), is_node);
        assert_eq!(words.contains("batch limit"), !is_node, "{words}");
        assert!(!(is_node && words.contains("nothing yet")), "{words}");
    }
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_lists_busy_methods_first_says_why_they_are_unbatched_and_keeps_its_history()
{
    let shipped = include_str!("../../policies/embedded.yaml");
    let policy = shipped.replace("\nmetadata:\n", "\nmetadata:\n  other: alone\n");
    let sidecar = Sidecar::with_policy(&policy).await;
    let line = Line::open(sidecar.address).await;
    let request = with(DELETE, &[("x-unknown", "secret")]);
    line.ask(request, b"\0\0\0\0\x03\x12\x01c"[..].into()).await;
    let look = Look {
        // Reloads the page, and waits until it has added to the points from before.
        until: "(() => {
            const points = () => JSON.parse(sessionStorage.getItem('ferry-history') || '[]').length;
            if (!sessionStorage.reloaded && points() >= 3) {
              sessionStorage.reloaded = Date.now();
              location.reload();
            }
            return performance.timeOrigin >= Number(sessionStorage.reloaded) - 1
              && document.getElementById('unbatched').textContent
              && document.getElementById('rate-in').textContent !== '–'
              && JSON.parse(sessionStorage.getItem('ferry-history'))[0].at < performance.timeOrigin;
          })()",
        phone: true,
        picture: "unbatched-phone",
        ..Look::default()
    };
    let shown = look.at(sidecar.admin).await;
    assert_sound(&shown);
    let why = text(&shown, "unbatched");
    assert!(
        why.contains("x-unknown: a call with this key is forwarded unbatched"),
        "{why}"
    );
    assert!(why.contains("DeleteSession: 1 entries"), "{why}");
    assert!(!text(&shown, "words").contains("secret"));
    assert!(text(&shown, "method-rows").starts_with("MqttService/DeleteSession"));
}

/// Starts a sidecar in front of `upstream` whose queue holds only 1 KiB, so that it soon sheds.
async fn hurried(upstream: SocketAddr) -> Sidecar {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let policy = policy_file(any, any, &one_at_a_time(upstream));
    Sidecar::with_policy(&policy.replace(
        "max_bytes: 64MiB",
        "max_bytes: 1KiB}\n    window: {max_bytes: 1KiB",
    ))
    .await
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_while_shedding_names_the_reason_in_words_and_not_by_colour_alone() {
    let upstream = Upstream::holding().await;
    let sidecar = hurried(upstream.address).await;
    let (code, told) = admin::post(sidecar.admin, "/reload", "").await;
    assert_eq!(code, 200, "{told}");
    let loading = Loading::start(sidecar.address, "page-");
    let look = Look {
        until: "document.getElementById('tile-shed').dataset.state === 'bad' \
                && /reloaded/.test(document.getElementById('reloads').textContent)",
        picture: "while-shedding",
        ..Look::default()
    };
    let shown = look.at(sidecar.admin).await;
    upstream.answer_all();
    loading.stop();
    assert_sound(&shown);
    assert!(text(&shown, "shed-note").contains("/s"), "{shown}");
    assert_eq!(text(&shown, "state"), "ready, but calls are shed");
    let sentence = text(&shown, "sentence");
    assert!(
        text(&shown, "trouble").contains("are refused for load"),
        "{shown}"
    );
    assert!(!sentence.contains("Idle"), "{sentence}");
    let reloads = text(&shown, "reloads");
    assert!(reloads.starts_with("✓ reloaded"), "{reloads}");
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_with_the_upstream_refusing_lists_the_batches_and_shows_no_outage() {
    let upstream = Upstream::answering().await;
    // The sidecar finds its upstream ready; from then on every batch is refused.
    let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
    let sidecar = Sidecar::with_policy(&policy).await;
    for _ in 0..100_000 {
        upstream.refuse(refusal());
    }
    let loading = Loading::start(sidecar.address, "page-");
    let look = Look {
        until: "/FAILED_PRECONDITION/.test(document.getElementById('own-errors').textContent) \
                && /answered with FAILED_PRECONDITION/.test(document.getElementById('recent').textContent)",
        dark: true,
        picture: "upstream-refusing-dark",
        ..Look::default()
    };
    let shown = look.at(sidecar.admin).await;
    loading.stop();
    assert_sound(&shown);
    assert!(text(&shown, "recent").contains("CreateSession"), "{shown}");
    assert_eq!(text(&shown, "state"), "ready");
    assert_eq!(text(&shown, "failed"), "0/s");
    assert!(!text(&shown, "words").contains('✕'), "{shown}");
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_names_a_hot_key_and_tells_a_bad_token_from_a_failure() {
    let upstream = Upstream::answering().await;
    let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
    let rule = "    batched_field: sessions\n";
    let keyed = format!("{rule}    on_duplicate_key: next_batch\n");
    let sidecar = Sidecar::with_policy(&policy.replacen(rule, &keyed, 1)).await;
    let line = Line::open(sidecar.address).await;
    let calls = tokio::spawn(async move {
        loop {
            upstream.refuse(tonic::Status::unauthenticated("expired"));
            upstream.refuse(tonic::Status::internal("broken"));
            join_all((0..40).map(|_| line.ask(grpc(CREATE), old_form("secret", b"s")))).await;
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    });
    let look = Look {
        until: "/same client_id/.test(document.getElementById('sentence').textContent) \
                && /UNAUTHENTICATED/.test(document.getElementById('own-errors').textContent) \
                && /INTERNAL/.test(document.getElementById('trouble').textContent) \
                && /failed with INTERNAL/.test(document.getElementById('recent').textContent)",
        picture: "hot-key",
        ..Look::default()
    };
    let shown = look.at(sidecar.admin).await;
    calls.abort();
    assert_sound(&shown);
    assert!(!text(&shown, "sentence").contains("linger"), "{shown}");
    assert!(
        !text(&shown, "trouble").contains("UNAUTHENTICATED"),
        "{shown}"
    );
    assert!(!text(&shown, "words").contains("secret"), "{shown}");
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_with_the_upstream_down_says_which_endpoint_cannot_be_reached() {
    let port = Kept::port();
    let nobody = port.address;
    // In this process, because a sidecar's process is waited for until it is ready: this
    // one never is.
    let served = Served::by(&policy_file(ANY, ANY, &one_at_a_time(nobody))).await;
    let loading = Loading::start(served.address(), "page-");
    let look = Look {
        until: "document.getElementById('tile-failed').dataset.state === 'bad' \
                && /down/.test(document.getElementById('upstream').textContent)",
        picture: "upstream-down",
        ..Look::default()
    };
    let shown = look.at(served.admin()).await;
    loading.stop();
    assert_sound(&shown);
    let state = text(&shown, "state");
    assert!(state.starts_with("not ready"), "{state}");
    assert!(state.contains(&nobody.to_string()), "{state}");
    assert!(
        text(&shown, "trouble").contains("calls a second fail"),
        "{shown}"
    );
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_live_page_begins_with_the_cause_and_the_bypass() {
    let upstream = Upstream::holding().await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    let _hangs = line.send(grpc(CREATE), old_form("first", b"s")).await;
    upstream.until_batches(1).await;
    let hasty = with(CREATE, &[("grpc-timeout", "2S")]);
    line.ask(hasty, old_form("hasty", b"s")).await;
    admin::post(served.admin(), "/bypass", "on").await;
    let look = Look {
        until: "/answered nothing/.test(document.getElementById('cause').textContent)",
        phone: true,
        picture: "incident-phone",
        ..Look::default()
    };
    let shown = look.at(served.admin()).await;
    assert_eq!(shown["overflow"], 0, "{shown}");
    assert!(
        text(&shown, "bypass").starts_with("The bypass is on"),
        "{shown}"
    );
}
