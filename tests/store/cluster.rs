//! Tests the guarantees of a cluster of real processes through membership changes, node failures
//! and network faults.

use std::{path::Path, process::Output};

use tonic::Code;

use crate::support::{
    admin,
    authority::Authority,
    client::{CREATE, LIST, Line, frame, grpc, old_form, with},
    faults::{Rule, home_of},
    load::Loading,
    nodes::{Nodes, group_at, member_at},
    process::Sidecar,
    until,
};
use ferry_base::{
    proto::{
        mqtt::ListSessionRequest,
        raft::{LeaderId, VoteRequest, VoteState, raft_client::RaftClient},
    },
    telemetry::names,
};

/// Enough sessions to trigger a snapshot and a purge of the log that it covers. They are written
/// `AT_ONCE` at a time.
const MANY: usize = 2_800;
const AT_ONCE: usize = 50;

/// Creates a session, and returns the call's status.
async fn create(line: &Line, client_id: &str) -> tonic::Status {
    let answer = line
        .ask(grpc(CREATE), old_form(client_id, b"session"))
        .await;
    answer.status()
}

/// Reads one session with this `metadata`, and returns the call's status.
async fn read(line: &Line, metadata: &[(&str, &str)]) -> tonic::Status {
    let request = ListSessionRequest {
        client_id: "anybody".into(),
        ..ListSessionRequest::default()
    };
    line.ask(with(LIST, metadata), frame(&request))
        .await
        .status()
}

#[track_caller]
fn refused(output: &Output, words: &[&str]) {
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{told}");
    for word in words {
        assert!(told.contains(word), "{word:?} is not in: {told}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn any_node_takes_a_write_and_every_node_reads_it_at_once() {
    let nodes = Nodes::three().await;
    let mut lines = Vec::new();
    for node in [1, 2, 3] {
        lines.push(nodes.line(node).await);
    }
    for round in 0..20 {
        let client_id = format!("client-{round}");
        lines[round % 3].create(&client_id, b"session").await;
        for line in &lines {
            assert_eq!(line.list(&client_id).await, [&b"session"[..]]);
        }
    }
    // The same holds for a list of everything, and for deletes.
    lines[1].delete("client-0").await;
    assert_eq!(lines[2].list("").await.len(), 19);
}

#[tokio::test]
#[ignore = "slow"]
async fn nodes_that_are_named_and_not_numbered_find_each_other() {
    let mut nodes = Nodes::new();
    nodes.named = true;
    nodes.found(&[1, 2, 3]).await;
    let leader = nodes.leader(1).await;
    let other = [1, 2, 3].into_iter().find(|node| *node != leader);
    let line = nodes.line(other.expect("there are three")).await;
    line.create("client", b"session").await;
    assert_eq!(line.list("client").await, [&b"session"[..]]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_killed_under_load_costs_no_acknowledged_write_and_catches_up() {
    let mut nodes = Nodes::three_hasty().await;
    let sidecar = Sidecar::with_policy(&nodes.policy([1, 2, 3])).await;
    let loading = Loading::start(sidecar.address, "killed-");
    loading.until_acknowledged(200).await;
    let leader = nodes.leader(1).await;
    nodes.kill(leader).await;
    let before = loading.acknowledged();
    loading.until_acknowledged(before + 300).await;
    nodes.start(leader);
    nodes.until_ready(leader).await;
    let loaded = loading.stop();
    nodes.until_level(&[1, 2, 3]).await;
    for node in [1, 2, 3] {
        let line = nodes.line(node).await;
        assert_eq!(loaded.missing(&line).await, Vec::<String>::new());
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_is_added_promoted_made_leader_and_another_removed() {
    let mut nodes = Nodes::three().await;
    nodes.line(2).await.create("before", b"session").await;
    nodes.place(4).await;
    nodes.configure(4, &[], "ferry");
    nodes.start(4);
    nodes.until_said(4, "peers call").await;
    let gate = nodes.gate(4).to_string();
    // Whichever node is asked, the leader makes the change.
    Nodes::done(&nodes.cluster(2, &["add", &gate]).await);
    // Two of the three are enough for it, and the other may hear of it a moment later.
    until("node 3 knows of it", async || {
        member_at(&nodes.status(3).await, 4).as_deref() == Some("learner")
    })
    .await;
    refused(
        &nodes.cluster(2, &["add", &gate]).await,
        &["node 4 is a member"],
    );
    refused(
        &nodes.cluster(2, &["transfer", "4"]).await,
        &["not a voter"],
    );
    Nodes::done(&nodes.cluster(3, &["promote", "4"]).await);
    Nodes::done(&nodes.cluster(1, &["transfer", "4"]).await);
    assert_eq!(nodes.leader(4).await, 4);
    // Three of the four are enough to elect it. Until the other hears of it, it changes nothing.
    until("node 2 knows of it", async || nodes.leader(2).await == 4).await;
    let told = Nodes::done(&nodes.cluster(2, &["remove", "1"]).await);
    // Else the first members, once all are replaced and emptied, could found another cluster.
    assert!(told.contains("remove `members`"), "{told}");
    let status = nodes.status(4).await;
    assert_eq!(member_at(&status, 1), None);
    assert_eq!(member_at(&status, 4).as_deref(), Some("voter"));
    nodes.until_not_ready(1, "").await;
    nodes.kill(1).await;
    let line = nodes.line(4).await;
    line.create("after", b"session").await;
    assert_eq!(line.list("").await.len(), 2);
}

#[test]
fn what_cannot_be_reached_is_named_with_the_systems_reason() {
    let run = std::process::Command::new(env!("CARGO_BIN_EXE_ferry"))
        .args(["cluster", "--node", "127.0.0.1:1", "status"])
        .output();
    let output = run.expect("cargo built the binary");
    let words = "127.0.0.1:1 cannot be reached: Connection refused";
    refused(&output, &[words]);
}

#[test]
fn who_has_a_certificate_to_show_does_not_ask_in_the_clear() {
    let run = std::process::Command::new(env!("CARGO_BIN_EXE_ferry"))
        .args(["cluster", "--node", "127.0.0.1:1"])
        .args(["--cert", "node.pem", "--key", "node.key", "status"])
        .output();
    let output = run.expect("cargo built the binary");
    refused(&output, &["--ca <FILE>"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_that_lost_its_data_elects_nobody() {
    let mut nodes = Nodes::three().await;
    let id = nodes.status(1).await["cluster_id"].clone();
    // Node 1 must not lead, or its end alone would cause an election.
    Nodes::done(&nodes.cluster(1, &["transfer", "2"]).await);
    nodes.kill(1).await;
    nodes.wipe(1);
    nodes.start(1);
    nodes.until_said(1, "so no new one is founded").await;
    // Of the two nodes that still have their data, the leader is killed as well. If the
    // blank node voted, the other one would be elected.
    let leader = nodes.leader(2).await;
    let left = if leader == 2 { 3 } else { 2 };
    nodes.kill(leader).await;
    // This is the blank node's answer to the request for its vote.
    nodes.until_said(left, "belongs to no cluster").await;
    nodes.until_not_ready(left, "has no leader").await;
    assert!(nodes.reported(left, left).await["leader"].is_null());
    for node in [1, left] {
        let status = create(&nodes.line(node).await, "nobody").await;
        assert_ne!(status.code(), Code::Ok, "node {node}");
    }

    // It does not vote either when the request names a member as its sender.
    let address = format!("http://{}", nodes.peer(1));
    let client = RaftClient::connect(address).await;
    let mut request = tonic::Request::new(VoteRequest {
        vote: Some(VoteState {
            leader: Some(LeaderId {
                term: 9,
                node: left,
            }),
            committed: false,
        }),
        ..VoteRequest::default()
    });
    let (from, id) = (left.to_string(), id.as_str().expect("it was founded"));
    for (key, value) in [
        ("ferry-cluster", "ferry"),
        ("ferry-cluster-id", id),
        ("ferry-from", &from),
        ("ferry-to", "1"),
    ] {
        let value = value.parse().expect("text");
        request.metadata_mut().insert(key, value);
    }
    let answer = client.expect("it listens").vote(request).await;
    let refused = answer.expect_err("it votes for nobody");
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    assert!(
        refused.message().contains("empty data directory"),
        "{refused}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_that_lost_its_data_founds_nothing_and_has_nothing_until_it_is_added_again() {
    let mut nodes = Nodes::new();
    // Small enough for the log from before the loss to be purged.
    nodes.settings = "snapshot_log_bytes: 1MiB\n".into();
    nodes.found(&[1, 2, 3]).await;
    nodes.kill(1).await;
    nodes.wipe(1);
    // Node 1 is the founder: it would found a second cluster if it could.
    nodes.start(1);
    nodes.until_said(1, "so no new one is founded").await;
    let writer = nodes.line(2).await;
    writer.create_soon("first", b"session").await;
    let session = vec![b's'; 1 << 10];
    for round in 0..MANY / AT_ONCE {
        let ids = (0..AT_ONCE).map(|place| format!("client-{round}-{place}"));
        let creates = ids.map(async |id| writer.create_soon(&id, &session).await);
        futures_util::future::join_all(creates).await;
    }
    until(
        "a snapshot is made and the log before it let go of",
        async || {
            let status = nodes.status(2).await;
            group_at(&status, 2)["snapshot_index"].as_u64() > Some(1_001)
        },
    )
    .await;
    let line = nodes.line(1).await;
    assert_eq!(create(&line, "nobody").await.code(), Code::Unavailable);
    let blank = nodes.reported(2, 1).await;
    assert_eq!(blank["last_log_index"], 0, "{blank}");

    let gate = nodes.gate(1).to_string();
    refused(
        &nodes.cluster(2, &["add", &gate]).await,
        &["node 1 is a member"],
    );
    Nodes::done(&nodes.cluster(2, &["remove", "1"]).await);
    Nodes::done(&nodes.cluster(2, &["add", &gate]).await);
    Nodes::done(&nodes.cluster(2, &["promote", "1"]).await);
    nodes.until_level(&[2, 1, 3]).await;
    let added = nodes.reported(2, 1).await;
    assert!(added["snapshot_index"].as_u64() > Some(0), "{added}");
    assert_eq!(line.list("").await.len(), MANY + 1);
}

#[tokio::test]
async fn two_founders_make_one_cluster() {
    let mut nodes = Nodes::new();
    for node in [1, 2, 3] {
        nodes.place(node).await;
    }
    // The files name different first members, so nodes 1 and 2 both take themselves for the
    // founder. Node 3 is in both files.
    nodes.configure(1, &[1, 2, 3], "ferry");
    nodes.configure(2, &[2, 3], "ferry");
    nodes.configure(3, &[1, 2, 3], "ferry");
    for node in [1, 2, 3] {
        nodes.start(node);
    }
    let said = |words| [1, 2].map(|node| usize::from(nodes.said(node).contains(words)));
    let ends = || {
        said("founded no cluster: ")
            .iter()
            .chain(&said("founded the cluster"))
            .sum::<usize>()
    };
    until("both have founded or given up", async || ends() == 2).await;
    let founded: usize = said("founded the cluster").iter().sum();
    assert_eq!(founded, 1, "{}\n{}", nodes.said(1), nodes.said(2));
    // Both files name nodes 2 and 3, so these are members whichever node founded the cluster.
    for node in [2, 3] {
        nodes.until_ready(node).await;
        let id = format!("client-{node}");
        nodes.line(node).await.create_soon(&id, b"session").await;
    }
    assert_eq!(nodes.line(3).await.list("").await.len(), 2);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_cluster_is_founded_once_what_was_wrong_at_another_node_is_mended_there() {
    const ALL: [u64; 3] = [1, 2, 3];
    let mut nodes = Nodes::new();
    for node in ALL {
        nodes.place(node).await;
    }
    for node in ALL {
        nodes.configure(node, &ALL, "ferry");
    }
    nodes.settings = "groups: 2\n".into();
    nodes.configure(2, &ALL, "ferry");
    for node in ALL {
        nodes.start(node);
    }
    nodes.until_said(1, "configure the same number").await;
    nodes.kill(2).await;
    nodes.wipe(2);
    nodes.settings.clear();
    nodes.configure(2, &ALL, "ferry");
    nodes.start(2);
    for node in ALL {
        nodes.until_ready(node).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_of_another_cluster_is_refused() {
    let mut nodes = Nodes::three().await;
    for (node, cluster, remedy) in [(4, "other", "correct"), (5, "ferry", "remove `members`")] {
        nodes.place(node).await;
        nodes.configure(node, &[node], cluster);
        nodes.start(node);
        nodes.until_ready(node).await;
        let gate = nodes.gate(node).to_string();
        // The first has another cluster name; the second has the same name and another id.
        let words = ["belongs to cluster", remedy];
        refused(&nodes.cluster(1, &["add", &gate]).await, &words);
        assert_eq!(member_at(&nodes.status(1).await, node), None);
    }
    nodes.line(1).await.create("after", b"session").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_that_is_cut_off_acknowledges_nothing_and_reads_nothing_but_stale() {
    let nodes = Nodes::three_hasty().await;
    nodes.line(1).await.create_soon("before", b"session").await;
    let (mut leader, mut others) = (0, Vec::new());
    until("a leader is cut off", async || {
        leader = nodes.leader(1).await;
        others = [1, 2, 3]
            .into_iter()
            .filter(|node| *node != leader)
            .collect();
        nodes.faults().around(leader, &others, Rule::Hold);
        // Hasty nodes may have elected another a moment before.
        let leads = group_at(&nodes.status(leader).await, leader)["role"] == "leader";
        if !leads {
            nodes.faults().around(leader, &others, Rule::Pass);
        }
        leads
    })
    .await;
    let (cut_off, other) = (nodes.line(leader).await, nodes.line(others[0]).await);
    other.create_soon("meanwhile", b"session").await;

    let old = cut_off
        .send(grpc(CREATE), old_form("lost", b"session"))
        .await;
    let status = read(&cut_off, &[]).await;
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    let stale = read(&cut_off, &[("ferry-read", "stale")]).await;
    assert_eq!(stale.code(), Code::Ok, "{stale}");

    nodes.faults().around(leader, &others, Rule::Pass);
    let told = old.answer().await.expect("an answer, not a reset").status();
    assert_ne!(told.code(), Code::Ok, "nobody but itself had it");
    nodes.until_level(&[1, 2, 3]).await;
    assert_eq!(cut_off.list_soon(&[], "meanwhile").await.len(), 1);
    assert_eq!(cut_off.list_soon(&[], "lost").await.len(), 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_slow_way_to_one_node_slows_nobody_else() {
    let nodes = Nodes::three().await;
    let leader = nodes.leader(1).await;
    let slow = if leader == 3 { 2 } else { 3 };
    // The load comes to some 200 KB, and this link carries 2 KB a second: if writes needed
    // the slow node's word, they would take longer than any test waits.
    nodes.faults().set(leader, slow, Rule::Trickle);
    let loading = Loading::start(nodes.address(leader), "slow-");
    loading.until_acknowledged(1_500).await;
    let loaded = loading.stop();
    assert_eq!(nodes.leader(leader).await, leader, "it was slow, not gone");
    nodes.faults().set(leader, slow, Rule::Pass);
    nodes.until_level(&[1, 2, 3]).await;
    let line = nodes.line(slow).await;
    assert_eq!(loaded.missing(&line).await, Vec::<String>::new());
}

#[tokio::test]
#[ignore = "slow"]
async fn no_node_is_removed_without_which_the_others_could_commit_nothing() {
    let nodes = Nodes::three().await;
    let leader = nodes.leader(1).await;
    let behind = if leader == 3 { 2 } else { 3 };
    let other = 6 - leader - behind;
    nodes.faults().set(leader, behind, Rule::Trickle);
    let loading = Loading::start(nodes.address(leader), "behind-");
    loading.until_acknowledged(3_000).await;
    loading.stop();
    let remove = ["remove", &other.to_string()];
    let removed = nodes.cluster(leader, &remove).await;
    let told = String::from_utf8_lossy(&removed.stderr).into_owned();
    assert!(!removed.status.success(), "{told}");
    assert!(
        told.contains("have caught up, which is not a majority"),
        "{told}"
    );
    nodes.line(leader).await.create("after", b"session").await;
    nodes.faults().set(leader, behind, Rule::Pass);
    nodes.until_level(&[1, 2, 3]).await;
    Nodes::done(&nodes.cluster(leader, &remove).await);
}

/// The total size of the files in a directory.
fn weight(directory: &Path) -> u64 {
    let files = std::fs::read_dir(directory).expect("the node runs");
    // A file that is deleted meanwhile weighs nothing.
    let weights = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));
    weights.sum()
}

#[tokio::test]
#[ignore = "slow"]
async fn a_slow_way_to_one_node_does_not_have_the_leader_keep_all_of_its_log() {
    const WRITES: usize = 640;
    let mut nodes = Nodes::new();
    nodes.settings = "snapshot_log_bytes: 1MiB\n".into();
    nodes.found(&[1, 2, 3]).await;
    let leader = nodes.leader(1).await;
    let slow = if leader == 3 { 2 } else { 3 };
    nodes.faults().set(leader, slow, Rule::Trickle);
    let line = nodes.line(leader).await;
    let session = vec![b's'; 64 << 10];
    // Always the same eight sessions, so that the state stays small while the log grows.
    for _ in 0..WRITES / 8 {
        let ids = (0..8).map(|place| format!("client-{place}"));
        let creates = ids.map(async |id| line.create_soon(&id, &session).await);
        futures_util::future::join_all(creates).await;
    }
    let log = nodes.data_dir(leader).join("log");
    let written = (WRITES * session.len()) as u64;
    until("the log is let go of", async || weight(&log) < written / 2).await;
    nodes.faults().set(leader, slow, Rule::Pass);
    nodes.until_level(&[1, 2, 3]).await;
    assert_eq!(nodes.line(slow).await.list("").await.len(), 8);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_whose_disk_is_full_ends_and_the_others_go_on() {
    let mut nodes = Nodes::three_hasty().await;
    nodes.kill(3).await;
    nodes.start_with_file_limit(3, 256);
    nodes.until_ready(3).await;
    let loading = Loading::start(nodes.address(1), "full-");
    let status = nodes.ended(3).await;
    assert_eq!(status.code(), Some(1), "{}", nodes.said(3));
    assert!(nodes.said(3).contains("has stopped"), "{}", nodes.said(3));
    let before = loading.acknowledged();
    loading.until_acknowledged(before + 200).await;
    let loaded = loading.stop();
    nodes.start(3);
    nodes.until_ready(3).await;
    nodes.until_level(&[1, 2, 3]).await;
    let line = nodes.line(3).await;
    assert_eq!(loaded.missing(&line).await, Vec::<String>::new());
}

#[tokio::test]
#[ignore = "slow"]
async fn nodes_with_certificates_form_a_cluster_and_nobody_without_one_gets_in() {
    let mut nodes = Nodes::new();
    let authority = Authority::new();
    let mut addresses = vec!["127.0.0.1".to_owned()];
    addresses.extend([1, 2, 3].map(|node| home_of(node).to_string()));
    authority.sign_for("node", addresses);
    let [ca, cert, key] = ["ca.pem", "node.pem", "node.key"].map(|name| authority.path(name));
    nodes.peer_settings = format!("  tls: {{cert: {cert}, key: {key}, ca: {ca}}}\n");
    nodes.found(&[1, 2, 3]).await;
    nodes.line(2).await.create("sealed", b"session").await;
    let shown = ["--ca", &ca, "--cert", &cert, "--key", &key, "status"];
    until("a follower reports", async || {
        Nodes::done(&nodes.cluster(3, &shown).await).contains("follower")
    })
    .await;
    let expiry = admin::metric(nodes.admin(1), names::CERTIFICATE_EXPIRY, &cert).await;
    assert!(expiry > 0.0, "it is known when the certificate expires");
    // Neither in the clear, nor with the authority's certificate alone.
    refused(&nodes.cluster(3, &["status"]).await, &[]);
    refused(&nodes.cluster(3, &["--ca", &ca, "status"]).await, &[]);
}
