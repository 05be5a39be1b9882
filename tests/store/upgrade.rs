//! Tests that data stored by earlier releases opens intact, and that a cluster of the latest
//! release can be upgraded and rolled back under load.
//!
//! tests/stored/README.md describes the archives of that data.

use std::{
    env,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
};

use ferry_base::proto::{
    meta::{
        GetOffsetDataRequest, GetPrefixRequest, GetRequest, SetRequest,
        meta_service_service_client::MetaServiceServiceClient,
    },
    mqtt::{ListSubscribeRequest, mqtt_service_client::MqttServiceClient},
};
use futures_util::TryStreamExt as _;
use tokio::process::Command;
use tonic::transport::{Channel, Endpoint};

use crate::support::{
    client::{CREATE, Line, old_form, with},
    load::Loading,
    nodes::Nodes,
    policies,
    process::Sidecar,
    root, until,
};

const FERRY: &str = env!("CARGO_BIN_EXE_ferry");

async fn unpack(name: &str, into: &Path) {
    let archive = root().join(format!("tests/stored/format-1/{name}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xzf"]).arg(archive);
    assert!(tar.current_dir(into).status().await.unwrap().success());
}

fn channel(address: SocketAddr) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    endpoint.unwrap().connect_lazy()
}

/// Checks that the store at `address` has the data that every standalone archive holds, and that it
/// accepts a write.
async fn verify(address: SocketAddr) {
    let line = Line::open(address).await;
    let mut meta = MetaServiceServiceClient::new(channel(address));
    let names = (0..11)
        .map(|n| format!("n{n}"))
        .chain(["Zürich".to_owned()]);
    let mut subscriptions = Vec::new();
    for (n, name) in (0_u64..).zip(names) {
        let key = format!("key/{name}");
        let value = meta
            .get(GetRequest { key })
            .await
            .unwrap()
            .into_inner()
            .value;
        let sessions = line.list(&name).await;
        let (age, offset) = [("early", n + 1), ("late", (1 << 40) + n)][usize::from(n % 3 == 1)];
        if n % 3 == 2 {
            assert_eq!((value.len(), sessions.len()), (0, 0), "{name}");
        } else {
            assert_eq!(value, format!("value-{age}-{name}"));
            let session = format!("session-{age}-{name}");
            assert_eq!(sessions, [[b"\x00\xff", session.as_bytes()].concat()]);
            subscriptions.push([b"\x00\xfe", format!("sub-{age}-{name}-a/#").as_bytes()].concat());
        }
        let (tenant, group) = ("tenant".to_owned(), name);
        let found = meta.get_offset_data(GetOffsetDataRequest { tenant, group });
        let found = found.await.unwrap().into_inner().offsets;
        let found: Vec<_> = found
            .iter()
            .map(|one| (one.partition, one.offset))
            .collect();
        assert_eq!(found, [(7, offset)]);
    }
    let mut mqtt = MqttServiceClient::new(channel(address));
    let listed = mqtt.list_subscribe(ListSubscribeRequest::default()).await;
    let listed = listed.unwrap().into_inner().map_ok(|one| one.subscribe);
    let mut listed: Vec<_> = listed.try_collect().await.unwrap();
    listed.sort();
    subscriptions.sort();
    assert_eq!(listed, subscriptions);
    let (key, value, entries) = ("new".to_owned(), "value".to_owned(), Vec::new());
    meta.set(SetRequest {
        key,
        value,
        entries,
    })
    .await
    .unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn the_directories_and_backups_of_format_1_open_whole() {
    for kind in ["clean", "killed", "backup"] {
        for groups in [1, 4] {
            let home = tempfile::tempdir().unwrap();
            unpack(&format!("{kind}-{groups}"), home.path()).await;
            let data_dir = if kind == "backup" { "restored" } else { "data" };
            if kind == "backup" {
                let mut restore = Command::new(FERRY);
                restore.args([
                    "snapshot",
                    "restore",
                    "--from",
                    "data",
                    "--data-dir",
                    data_dir,
                ]);
                Nodes::done(&restore.current_dir(home.path()).output().await.unwrap());
            }
            let policy = policies::newest(&format!(
                "upstream: {{embedded: {{data_dir: {data_dir}, groups: {groups}}}}}\n\
                 methods: [{{selector: {}, batched_field: entries, entry_key: [key], \
                 on_duplicate_key: keep}}]\n",
                "meta.service.common.MetaServiceService/Set"
            ));
            let sidecar = Sidecar::with_policy_again(home, &policy).await;
            verify(sidecar.address).await;
        }
    }
}

#[tokio::test]
async fn the_directories_of_a_cluster_of_format_1_open_whole() {
    let home = tempfile::tempdir().unwrap();
    unpack("cluster", home.path()).await;
    let _nodes = [1, 2, 3].map(|node| {
        let mut command = Command::new(FERRY);
        command.args(["node", "--config", &format!("node{node}.yaml")]);
        command.current_dir(home.path()).stdin(Stdio::null());
        command.stderr(Stdio::null()).kill_on_drop(true);
        command.spawn().unwrap()
    });
    for node in [1, 2, 3] {
        let address = SocketAddr::from(([127, 77, 0, node], 1231));
        let mut meta = MetaServiceServiceClient::new(channel(address));
        for prefix in ["early-", "late-"] {
            let mut found = Vec::new();
            until("a read is answered", async || {
                let prefix = prefix.to_owned();
                let reply = meta.get_prefix(GetPrefixRequest { prefix }).await;
                reply.map(|reply| found = reply.into_inner().values).is_ok()
            })
            .await;
            let mut expected: Vec<_> = (0..20).map(|n| n.to_string()).collect();
            expected.sort();
            assert_eq!(found, expected, "node {node}");
        }
    }
}

/// Whether a write that is sent twice with one id is applied once.
async fn applies_once(line: &Line, session: u64) -> bool {
    let (id, client) = (format!("{session:x}-1-2"), format!("once-{session}"));
    let write = async || {
        until("the write is acknowledged", async || {
            let request = with(CREATE, &[("ferry-write-id", &id)]);
            let answer = line.ask(request, old_form(&client, b"first")).await;
            answer.status().code() == tonic::Code::Ok
        })
        .await;
    };
    write().await;
    line.create_soon(&client, b"second").await;
    write().await;
    line.list_soon(&[], &client).await == [&b"second"[..]]
}

/// Asserts that `binary` accepts the store's shipped policies, so that they survive a rollback.
async fn assert_accepts_shipped_policies(binary: &Path) {
    for policy in [
        "policies/cluster.yaml",
        "policies/embedded.yaml",
        "deploy/compose/policy.yaml",
    ] {
        let mut check = Command::new(binary);
        check.args(["check", policy]).current_dir(root());
        Nodes::done(&check.output().await.unwrap());
    }
}

/// Waits until each load has had more writes acknowledged.
async fn until_all_progress(loads: &[Loading]) {
    for load in loads {
        load.until_acknowledged(load.acknowledged() + 5_000).await;
    }
}

/// Stops a node gracefully, and starts `nodes.binary` on its data directory.
async fn restart(nodes: &mut Nodes, node: u64) {
    nodes.signal(node, "TERM").await;
    assert!(nodes.ended(node).await.success());
    nodes.start(node);
    nodes.until_ready(node).await;
}

#[tokio::test]
#[ignore = "needs the released binary: make test-upgrade"]
async fn a_released_cluster_is_upgraded_node_by_node_under_load_and_rolled_back() {
    const NODES: [u64; 3] = [1, 2, 3];
    let released = PathBuf::from(env::var_os("FERRY_RELEASED").expect("make sets it"));
    assert_accepts_shipped_policies(&released).await;
    let mut nodes = Nodes::new();
    nodes.hasty = true;
    nodes.settings = "groups: 2\nsnapshot_log_bytes: 1MiB\n".into();
    nodes.binary.clone_from(&released);
    nodes.found(&NODES).await;
    let policy = nodes.policy(NODES);
    let release = env::var("FERRY_RELEASE").expect("make sets it");
    let mut git = Command::new("git");
    git.args(["show", &format!("{release}:policies/cluster.yaml")]);
    let shipped = git.current_dir(root()).output().await.unwrap().stdout;
    let shipped = nodes.policy_like(&String::from_utf8(shipped).unwrap(), NODES);
    let old = Sidecar::of_binary(&released, &shipped).await;
    let new = Sidecar::with_policy(&policy).await;
    let loads = [(old.address, "old-"), (new.address, "new-")];
    let mut loads = Vec::from(loads.map(|(address, prefix)| Loading::start(address, prefix)));
    loads[0].until_acknowledged(5_000).await;
    assert!(applies_once(&nodes.line(1).await, 0).await);
    nodes.binary = FERRY.into();
    // A node of the release adds one of this version.
    nodes.change(1, "remove", 3).await;
    nodes.kill(3).await;
    nodes.wipe(3);
    nodes.start(3);
    nodes.change(1, "add", nodes.gate(3)).await;
    nodes.change(1, "promote", 3).await;
    for node in [3, 1, 2] {
        until_all_progress(&loads).await;
        assert!(applies_once(&nodes.line(1).await, node).await);
        restart(&mut nodes, node).await;
    }
    assert!(applies_once(&nodes.line(1).await, 4).await);

    nodes.binary.clone_from(&released);
    nodes.place(4).await;
    nodes.configure(4, &[], "ferry");
    nodes.start(4);
    nodes.change(1, "add", nodes.gate(4)).await;
    nodes.until_ready(4).await;

    until_all_progress(&loads).await;
    Nodes::done(&nodes.cluster(1, &["check"]).await);

    // A sidecar that is rolled back keeps this version's policy.
    let rolled_back = Sidecar::of_binary(&released, &policy).await;
    loads.push(Loading::start(rolled_back.address, "back-"));
    // After a crash, the release has to replay a log that this version wrote.
    nodes.kill(3).await;
    nodes.start(3);
    nodes.until_ready(3).await;
    for node in [1, 2] {
        until_all_progress(&loads).await;
        assert!(applies_once(&nodes.line(1).await, 4 + node).await);
        restart(&mut nodes, node).await;
    }
    until_all_progress(&loads).await;
    assert!(applies_once(&nodes.line(1).await, 7).await);
    Nodes::done(&nodes.cluster(1, &["check"]).await);

    let stopped: Vec<_> = loads.into_iter().map(Loading::stop).collect();
    for loaded in stopped {
        for node in NODES {
            let missing = loaded.missing(&nodes.line(node).await).await;
            assert_eq!(missing, Vec::<String>::new(), "node {node}");
        }
    }
}
