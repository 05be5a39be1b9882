//! Tests what callers of a cluster see when a node, a disk or a network link fails. The tests run
//! the real binary; docs/store/cluster.md has a table of the failures.

use std::{cell::Cell, num::NonZeroU32, time::Duration};

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tonic::Code;

use crate::support::{
    admin,
    client::{CREATE, LIST, Line, frame, grpc, old_form, with},
    faults::Rule,
    load::Loading,
    nodes::{Nodes, group_at, groups_at, member_at},
    process::Sidecar,
    served::patient,
    slow_disk::SlowDisk,
    soon, standstill, until, until_counted,
};
use ferry_base::{proto::mqtt::ListSessionRequest, telemetry::names};
use ferry_store::keys;

const NODES: [u64; 3] = [1, 2, 3];

/// A stall of the test machine that is longer than this excuses the errors of a round. The callers'
/// timeout covers two elections, but not such a stall as well.
const STOOD_STILL: Duration = Duration::from_millis(300);
const ROUNDS: usize = 5;

fn others(node: u64) -> [u64; 2] {
    let mut others = NODES.into_iter().filter(|other| *other != node);
    [(); 2].map(|()| others.next().expect("there are three"))
}

/// Checks that every node has everything that was acknowledged.
async fn has_all(nodes: &Nodes, loaded: &crate::support::load::Loaded) {
    nodes.until_level(&NODES).await;
    for node in NODES {
        let line = nodes.line(node).await;
        assert_eq!(loaded.missing(&line).await, Vec::<String>::new());
    }
}

/// Kills two of three nodes. Checks that the survivor is not ready, warns once, and becomes ready
/// again when another node returns. `left` chooses the survivor, given the leader.
async fn is_not_ready_alone(left: impl Fn(u64) -> u64) {
    let mut nodes = Nodes::three().await;
    let left = left(nodes.leader(1).await);
    let warned = |nodes: &Nodes| nodes.said(left).matches("it refuses writes").count();
    let before = warned(&nodes);
    for other in others(left) {
        nodes.kill(other).await;
    }
    nodes.until_not_ready(left, "has no leader").await;
    until("the gauge says so", async || {
        let label = "group=\"0\"";
        admin::metric(nodes.admin(left), names::RAFT_HAS_LEADER, label).await == 0.0
    })
    .await;
    let group = nodes.reported(left, left).await;
    assert!(group["leader"].is_null(), "{group}");
    until("it warns", async || warned(&nodes) > before).await;
    let line = nodes.line(left).await;
    let body = old_form("client", b"session");
    let refused = line.ask(grpc(CREATE), body).await.status();
    assert_ne!(refused.code(), Code::Ok, "{refused}");

    nodes.start(others(left)[0]);
    nodes.until_ready(left).await;
    nodes.until_said(left, "has a leader").await;
    assert_eq!(warned(&nodes), before + 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_that_is_left_alone_is_not_ready() {
    is_not_ready_alone(|leader| leader).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_follower_that_is_left_alone_is_not_ready() {
    is_not_ready_alone(|leader| others(leader)[0]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_health_check_passes_only_at_a_node_that_takes_writes() {
    let mut nodes = Nodes::new();
    for node in NODES {
        nodes.place(node).await;
    }
    for node in NODES {
        nodes.configure(node, &NODES, "ferry");
    }
    nodes.start(2);
    let refused = async |nodes: &Nodes, why: &str| {
        until(why, async || {
            let check = nodes.cluster(2, &["status", "--ready"]).await;
            check.status.code() == Some(1) && String::from_utf8_lossy(&check.stderr).contains(why)
        })
        .await;
    };
    refused(&nodes, "has no members").await;
    nodes.start(1);
    nodes.start(3);
    nodes.until_ready(2).await;
    Nodes::done(&nodes.cluster(2, &["status", "--ready"]).await);
    nodes.kill(1).await;
    nodes.kill(3).await;
    refused(&nodes, "has no leader").await;
    // Without `--ready`, the command shows what there is, and succeeds.
    Nodes::done(&nodes.cluster(2, &["status"]).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_member_that_is_gone_is_missed_by_its_leader_until_it_is_back() {
    let mut nodes = Nodes::three().await;
    let leader = nodes.leader(1).await;
    let [gone, other] = others(leader);
    let missed = async |nodes: &Nodes, node, members| {
        until("the gauge says so", async || {
            let label = "group=\"0\"";
            admin::metric(nodes.admin(node), names::RAFT_SILENT_MEMBERS, label).await == members
        })
        .await;
    };
    missed(&nodes, leader, 0.0).await;
    nodes.kill(gone).await;
    missed(&nodes, leader, 1.0).await;
    missed(&nodes, other, 0.0).await;
    let told = format!("node {gone} has not answered this leader");
    nodes.until_said(leader, &told).await;
    nodes.start(gone);
    nodes
        .until_said(leader, &format!("node {gone} answers again"))
        .await;
    missed(&nodes, leader, 0.0).await;
    assert_eq!(nodes.said(leader).matches(&told).count(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn after_the_leader_is_removed_the_next_change_is_made_at_once() {
    let mut nodes = Nodes::three().await;
    nodes.place(4).await;
    nodes.configure(4, &[], "ferry");
    nodes.start(4);
    let newcomer = nodes.gate(4).to_string();
    until("the newcomer listens", async || {
        TcpStream::connect(nodes.peer(4)).await.is_ok()
    })
    .await;
    let leader = nodes.leader(1).await;
    let [asked, other] = others(leader);
    Nodes::done(&nodes.cluster(asked, &["remove", &leader.to_string()]).await);
    Nodes::done(&nodes.cluster(other, &["add", &newcomer]).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_that_is_removed_hands_over_and_is_not_ready_any_more() {
    let nodes = Nodes::three().await;
    let leader = nodes.leader(1).await;
    let [asked, other] = others(leader);
    nodes.line(asked).await.create("before", b"session").await;
    Nodes::done(&nodes.cluster(asked, &["remove", &leader.to_string()]).await);
    until("another leads", async || {
        let status = nodes.status(asked).await;
        let led_by = group_at(&status, asked)["leader"].as_u64();
        led_by.is_some_and(|node| node != leader)
    })
    .await;
    assert_eq!(member_at(&nodes.status(asked).await, leader), None);
    nodes.until_not_ready(leader, "").await;
    nodes.until_ready(other).await;
    let line = nodes.line(other).await;
    line.create("after", b"session").await;
    assert_eq!(line.list("").await.len(), 2);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_that_is_told_to_end_hands_leadership_to_a_node_that_lives() {
    let mut nodes = Nodes::three().await;
    // Node 1 is dead, but it has the smaller number and, for all the others know, the whole log.
    nodes.until_level(&NODES).await;
    nodes.kill(1).await;
    until("it is refused as the leader", async || {
        let refused = nodes.cluster(2, &["transfer", "1"]).await;
        String::from_utf8_lossy(&refused.stderr).contains("was not heard")
    })
    .await;
    let mut said = String::new();
    // On a starved machine the node may have lost its leadership before the signal arrives.
    for _ in 0..3 {
        let leader = nodes.leader(2).await;
        let other = if leader == 2 { 3 } else { 2 };
        nodes.signal(leader, "TERM").await;
        let status = nodes.ended(leader).await;
        said = nodes.said(leader);
        assert!(status.success(), "{said}");
        if said.contains(&format!("leadership is handed on leader={other}")) {
            return;
        }
        nodes.start(leader);
        nodes.until_ready(2).await;
    }
    panic!("{said}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_that_is_told_to_lead_goes_on_in_its_term() {
    let nodes = Nodes::three().await;
    // Repeated, because a starved machine alone is enough to lose a leader.
    until("it leads on in its term", async || {
        let leader = nodes.leader(1).await;
        let before = group_at(&nodes.status(leader).await, leader);
        let transfer = ["transfer", &leader.to_string()];
        let told = nodes.cluster(others(leader)[0], &transfer).await;
        let line = nodes.line(leader).await;
        let body = old_form("client", b"session");
        let written = line.ask(grpc(CREATE), body).await.status();
        let after = group_at(&nodes.status(leader).await, leader);
        let stays = ["term", "leader"]
            .iter()
            .all(|key| before[*key] == after[*key]);
        told.status.success() && written.code() == Code::Ok && stays
    })
    .await;
}

/// Checks that a sidecar's callers get no errors while `trouble` runs. An error is excused only if
/// the test machine stalled, and then the whole round is repeated.
async fn nobody_notices(
    nodes: &mut Nodes,
    sidecar: &Sidecar,
    rate: Option<NonZeroU32>,
    mut trouble: impl AsyncFnMut(&mut Nodes, &Loading),
) {
    for round in 0..ROUNDS {
        let loading = Loading::paced(sidecar.address, &format!("patient-{round}-"), rate);
        let longest = standstill(trouble(nodes, &loading)).await;
        let loaded = loading.stop();
        has_all(nodes, &loaded).await;
        if loaded.errors.is_empty() {
            return;
        }
        assert!(longest > STOOD_STILL, "{:?}", loaded.errors);
    }
    panic!("the machine stood still in each of {ROUNDS} rounds");
}

#[tokio::test]
#[ignore = "slow"]
async fn callers_with_time_notice_nothing_of_a_leader_that_is_killed() {
    let mut nodes = Nodes::three_hasty().await;
    let sidecar = Sidecar::with_policy(&nodes.policy(NODES)).await;
    nobody_notices(&mut nodes, &sidecar, None, async |nodes, loading| {
        loading.until_acknowledged(500).await;
        // Twice: the second time, one of the endpoints has just come back.
        for _ in 0..2 {
            let leader = nodes.leader(1).await;
            nodes.kill(leader).await;
            let before = loading.acknowledged();
            loading.until_acknowledged(before + 500).await;
            nodes.start(leader);
            nodes.until_ready(leader).await;
            nodes.until_ready(1).await;
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn callers_with_time_notice_nothing_of_a_leader_that_is_cut_off() {
    let nodes = Nodes::three_hasty().await;
    let long = "batch_timeout: 50s";
    let policy = patient(&nodes.policy(NODES)).replace("batch_timeout: 10s", long);
    assert!(policy.contains(long));
    let sidecar = Sidecar::with_policy(&policy).await;
    let line = Line::open(sidecar.address).await;
    let (answered, is_over) = (Cell::new(0), Cell::new(false));
    // Each caller has batches of its own, so that every node is holding some when the leader
    // is cut off. Each waits for its last answer, even if it asked the node that is cut off.
    let callers = (0..16).map(async |caller| {
        let own = format!("client-{caller}");
        while !is_over.get() {
            let request = with(CREATE, &[("authorization", &own)]);
            let told = line.ask(request, old_form(&own, b"session")).await.status();
            assert_eq!(told.code(), Code::Ok, "{told}");
            answered.set(answered.get() + 1);
        }
    });
    let trouble = async {
        until_counted("it leads and answers", 200, || answered.get()).await;
        // Cut off from the other nodes, but not from the sidecar, which goes on calling it.
        let leader = nodes.leader(1).await;
        nodes.faults().around(leader, &others(leader), Rule::Hold);
        let before = answered.get();
        until_counted("another does", before + 400, || answered.get()).await;
        is_over.set(true);
    };
    tokio::join!(join_all(callers), trouble);
}

#[tokio::test]
#[ignore = "slow"]
async fn callers_at_a_steady_pace_notice_nothing_of_a_leader_that_is_killed() {
    let mut nodes = Nodes::three_hasty().await;
    let sidecar = Sidecar::with_policy(&nodes.policy(NODES)).await;
    nobody_notices(
        &mut nodes,
        &sidecar,
        NonZeroU32::new(100),
        async |nodes, loading| {
            loading.until_acknowledged(200).await;
            let leader = nodes.leader(1).await;
            nodes.kill(leader).await;
            // It takes at least a second until another node leads.
            let before = loading.acknowledged();
            loading.until_acknowledged(before + 400).await;
            nodes.start(leader);
            nodes.until_ready(leader).await;
        },
    )
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_of_several_groups_that_is_killed_costs_none_of_them_a_write() {
    let mut nodes = Nodes::new();
    nodes.hasty = true;
    nodes.settings = "groups: 2\n".into();
    nodes.found(&NODES).await;
    let sidecar = Sidecar::with_policy(&nodes.policy(NODES)).await;
    let loading = Loading::start(sidecar.address, "groups-");
    loading.until_acknowledged(400).await;
    let leader = nodes.leader(1).await;
    nodes.kill(leader).await;
    let before = loading.acknowledged();
    loading.until_acknowledged(before + 400).await;
    until("another leads each group and applies", async || {
        let status = nodes.status(others(leader)[0]).await;
        let groups = groups_at(&status, others(leader)[0]);
        let goes_on = |group: &serde_json::Value| {
            let led_by = group["leader"].as_u64();
            led_by.is_some_and(|node| node != leader) && group["applied_index"].as_u64() > Some(1)
        };
        groups.len() == 2 && groups.iter().all(goes_on)
    })
    .await;
    nodes.start(leader);
    nodes.until_ready(leader).await;
    has_all(&nodes, &loading.stop()).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_that_stands_still_is_done_without_and_catches_up() {
    let mut nodes = Nodes::three_hasty().await;
    // The shipped policy has no attempt_timeout. Here each key is written only once, so a
    // write that takes effect late does no harm.
    let (all, timed) = (
        "idempotent: true}",
        "idempotent: true, attempt_timeout: 3s}",
    );
    let policy = nodes.policy(NODES).replace(all, timed);
    let sidecar = Sidecar::with_policy(&policy).await;
    let again = async || {
        let label = "reason=\"retry\"";
        admin::metric(sidecar.admin, names::BATCHES_AGAIN, label).await
    };
    nobody_notices(&mut nodes, &sidecar, None, async |nodes, loading| {
        loading.until_acknowledged(200).await;
        let (leader, sent_again) = (nodes.leader(1).await, again().await);
        // The node keeps its connections and answers nothing, so nobody is told that it
        // stands still.
        nodes.signal(leader, "STOP").await;
        until("what it was sent is sent to another", async || {
            again().await > sent_again
        })
        .await;
        let before = loading.acknowledged();
        loading.until_acknowledged(before + 400).await;
        assert_ne!(nodes.leader(others(leader)[0]).await, leader);
        nodes.signal(leader, "CONT").await;
    })
    .await;
}

/// Creates 100 sessions at a node, one after the other. This times out if each write has to wait
/// for a disk that takes a second per sync.
async fn quick_writes(line: &Line, prefix: &str) {
    // The first may have to wait for an election, which is no part of that time.
    line.create_soon(&format!("{prefix}-0"), b"session").await;
    let mut written = 1;
    until("a hundred are acknowledged", async || {
        let id = format!("{prefix}-{written}");
        let answer = line.ask(grpc(CREATE), old_form(&id, b"session")).await;
        written += u32::from(answer.status().code() == Code::Ok);
        written == 100
    })
    .await;
}

/// Restarts a follower with a disk that can be made slow, and makes it the leader. Returns the
/// nodes, the disk and the new leader. The disk is fast at that point.
async fn led_with_a_slow_disk(mut nodes: Nodes) -> (Nodes, SlowDisk, u64) {
    let disk = SlowDisk::new(nodes.home());
    let leader = nodes.leader(1).await;
    let follower = others(leader)[0];
    // A follower is started again with that disk, and then made the leader.
    nodes.kill(follower).await;
    nodes.variables = disk.variables();
    nodes.start(follower);
    nodes.until_ready(follower).await;
    disk.slow();
    quick_writes(&nodes.line(leader).await, "followed").await;
    disk.quick();
    nodes.until_level(&NODES).await;
    let transfer = ["transfer".to_owned(), follower.to_string()];
    let transfer = transfer.each_ref().map(String::as_str);
    // Retry: if votes are slow to sync, short election timeouts may elect the third node instead.
    until("the follower leads", async || {
        nodes.cluster(leader, &transfer).await.status.success()
    })
    .await;
    (nodes, disk, follower)
}

#[tokio::test]
#[ignore = "slow"]
async fn a_slow_disk_slows_nobody_as_long_as_a_majority_has_quick_ones() {
    let (nodes, disk, leader) = led_with_a_slow_disk(Nodes::three().await).await;
    disk.slow();
    quick_writes(&nodes.line(leader).await, "led").await;
    disk.quick();
    nodes.until_level(&NODES).await;
    assert_eq!(nodes.line(leader).await.list("").await.len(), 200);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_whose_disk_hangs_makes_way_for_another() {
    let (nodes, disk, leader) = led_with_a_slow_disk(Nodes::three_hasty().await).await;
    let other = others(leader)[0];
    let line = nodes.line(leader).await;
    disk.hang();
    // Its state keeps some fifty MiB in memory. Until those are full, it goes on.
    until("another node leads", async || {
        let writes = (0..64).map(|client| {
            let request = with(CREATE, &[("grpc-timeout", "1S")]);
            line.ask(
                request,
                old_form(&format!("client-{client}"), &[b'x'; 1 << 16]),
            )
        });
        join_all(writes).await;
        nodes.leader(other).await != leader
    })
    .await;
    let line = nodes.line(other).await;
    line.create_soon("after", b"session").await;
    disk.quick();
    nodes.until_level(&NODES).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_disks_at_all_nodes_cost_the_group_no_leader() {
    let mut nodes = Nodes::new();
    let disk = SlowDisk::new(nodes.home());
    nodes.variables = disk.variables();
    nodes.hasty = true;
    nodes.found(&NODES).await;
    // Repeated, because a starved machine alone is enough to lose a leader.
    until("it takes three writes in one term", async || {
        let leader = nodes.leader(1).await;
        let line = nodes.line(leader).await;
        let term = async || group_at(&nodes.status(leader).await, leader)["term"].clone();
        let before = term().await;
        disk.slow();
        let mut written = 0;
        while written < 3 && term().await == before {
            let body = old_form("client", b"session");
            let answer = line.ask(grpc(CREATE), body).await;
            written += u32::from(answer.status().code() == Code::Ok);
        }
        disk.quick();
        written == 3
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_that_is_killed_and_back_at_once_takes_no_acknowledged_write_back() {
    let (mut nodes, disk, leader) = led_with_a_slow_disk(Nodes::three().await).await;
    disk.slow();
    // The two others have these writes on their disks; the leader does not.
    quick_writes(&nodes.line(leader).await, "led").await;
    nodes.kill(leader).await;
    disk.quick();
    nodes.start(leader);
    quick_writes(&nodes.line(others(leader)[0]).await, "back").await;
    nodes.until_level(&NODES).await;
    for node in NODES {
        let line = nodes.line(node).await;
        let sessions = line.list_soon(&[("ferry-read", "stale")], "");
        assert_eq!(sessions.await.len(), 300, "at node {node}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn restarts_of_whoever_leads_leave_no_write_of_another_nodes_callers_in_doubt() {
    let mut nodes = Nodes::new();
    nodes.ungated = true;
    nodes.found(&NODES).await;
    let asked = others(nodes.leader(1).await)[0];
    let loading = Loading::start(nodes.address(asked), "led-");
    for _ in 0..3 {
        let mut leader = nodes.leader(asked).await;
        if leader == asked {
            leader = others(asked)[0];
            let transfer = ["transfer", &leader.to_string()];
            Nodes::done(&nodes.cluster(asked, &transfer).await);
        }
        let before = loading.acknowledged();
        loading.until_acknowledged(before + 500).await;
        nodes.signal(leader, "TERM").await;
        assert!(nodes.ended(leader).await.success());
        nodes.start(leader);
        nodes.until_ready(leader).await;
    }
    let loaded = loading.stop();
    let mut told = loaded.errors.keys();
    let in_doubt = told.any(|told| told.starts_with("UNKNOWN"));
    assert!(!in_doubt, "{:?}", loaded.errors);
    has_all(&nodes, &loaded).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_is_not_ready_before_it_has_applied_the_log_from_before_its_restart() {
    const MANY: usize = 3_000;
    let mut nodes = Nodes::three().await;
    let leader = nodes.leader(1).await;
    let node = others(leader)[0];
    let line = nodes.line(leader).await;
    let session = vec![b's'; 1 << 10];
    for round in 0..MANY / 100 {
        let ids = (0..100).map(|place| format!("client-{round}-{place}"));
        join_all(ids.map(async |id| line.create_soon(&id, &session).await)).await;
    }
    nodes.until_level(&NODES).await;
    // What the node had applied was in memory, and how much of its log is committed was never
    // synced. It has to learn that from the leader, and then apply the whole log again.
    nodes.kill(node).await;
    let log = rocksdb::DB::open_default(nodes.data_dir(node).join("log"));
    let log = log.expect("the node is dead");
    log.delete(keys::hard_state(0, keys::HardState::Committed))
        .expect("a disk");
    drop(log);
    nodes.start(node);
    nodes.until_ready(node).await;
    let stale = [("ferry-read", "stale")];
    assert_eq!(read(&nodes.line(node).await, &stale).await, Ok(MANY));
}

async fn read(line: &Line, metadata: &[(&str, &str)]) -> Result<usize, Code> {
    let request = frame(&ListSessionRequest::default());
    let answer = line.ask(with(LIST, metadata), request).await;
    match answer.status().code() {
        Code::Ok => Ok(crate::support::client::messages(answer.body).len()),
        code => Err(code),
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_follower_that_is_behind_is_read_only_by_who_asks_for_stale_data() {
    let nodes = Nodes::three().await;
    let leader = nodes.leader(1).await;
    let [behind, other] = others(leader);
    let (line, writer) = (nodes.line(behind).await, nodes.line(other).await);
    writer.create("before", b"session").await;
    assert_eq!(read(&line, &[]).await, Ok(1));
    nodes.faults().around(behind, &[leader, other], Rule::Hold);
    writer.create_soon("after", b"session").await;
    // The node does not know that it is behind, but neither can it prove that it is not.
    assert_eq!(read(&line, &[]).await, Err(Code::Unavailable));
    assert_eq!(read(&line, &[("ferry-read", "stale")]).await, Ok(1));
    nodes.faults().around(behind, &[leader, other], Rule::Pass);
    until("it reads again", async || read(&line, &[]).await.is_ok()).await;
    assert_eq!(read(&line, &[]).await, Ok(2));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_that_is_cut_off_answers_whoever_waits_while_it_is_cut_off() {
    let nodes = Nodes::three_hasty().await;
    let leader = nodes.leader(1).await;
    let line = nodes.line(leader).await;
    nodes.faults().around(leader, &others(leader), Rule::Hold);
    let asked = async || {
        let body = old_form("client", b"session");
        let asked = line.ask(grpc(CREATE), body);
        soon("it is answered", asked).await.status()
    };
    // On a starved machine the node may have given up its leadership before it is asked.
    let told = asked().await;
    let codes = [Code::Unknown, Code::Unavailable];
    assert!(codes.contains(&told.code()), "{told}");
    nodes.until_not_ready(leader, "has no leader").await;
    until("nothing more enters its log", async || {
        asked().await.code() == Code::Unavailable
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_follower_that_is_cut_off_refuses_writes_without_calling_a_leader_that_it_does_not_hear()
{
    let nodes = Nodes::three_hasty().await;
    let follower = others(nodes.leader(1).await)[0];
    let line = nodes.line(follower).await;
    let others = others(follower);
    nodes.faults().around(follower, &others, Rule::Hold);
    nodes.until_not_ready(follower, "has no leader").await;
    until("it calls nobody", async || {
        let body = old_form("client", b"session");
        let told = line.ask(grpc(CREATE), body).await.status();
        told.code() == Code::Unavailable && told.message().contains("has no leader")
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_that_is_heard_but_gets_no_answers_is_replaced() {
    let nodes = Nodes::three_hasty().await;
    let leader = nodes.leader(1).await;
    let others = others(leader);
    for other in others {
        nodes.faults().set(other, leader, Rule::Hold);
    }
    until("another leads", async || {
        nodes.leader(others[0]).await != leader
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_snapshot_arrives_over_a_way_on_which_it_takes_longer_than_an_election() {
    const SESSIONS: usize = 160;
    let mut nodes = Nodes::new();
    nodes.hasty = true;
    nodes.settings = "snapshot_log_bytes: 1MiB\n".into();
    nodes.found(&NODES).await;
    let behind = others(nodes.leader(1).await)[0];
    let line = nodes.line(others(behind)[0]).await;
    nodes.kill(behind).await;
    let session = vec![b's'; 48 << 10];
    for client in 0..SESSIONS {
        let id = format!("client-{client}");
        line.create_soon(&id, &session).await;
    }
    nodes.faults().around(behind, &others(behind), Rule::Narrow);
    nodes.start(behind);
    nodes.until_ready(behind).await;
    until("it has a snapshot", async || {
        let group = group_at(&nodes.status(behind).await, behind);
        group["snapshot_index"].as_u64() > Some(0)
    })
    .await;
    nodes.until_level(&NODES).await;
    let line = nodes.line(behind).await;
    let stale = [("ferry-read", "stale")];
    assert_eq!(read(&line, &stale).await, Ok(SESSIONS));
}
