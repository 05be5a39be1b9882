//! Tests the store's maintenance: comparing replicas, freeing space, and starting on a full disk.

use std::{fs, path::Path};

use ferry_base::proto::meta::{
    DeleteRaw, DeleteRequest, GetPrefixRequest, SetRaw, SetRequest,
    meta_service_service_client::MetaServiceServiceClient,
};
use serde_json::Value;
use tonic::transport::Channel;

use crate::support::{admin, load::Loading, nodes::Nodes, until};

const MIB: f64 = (1 << 20) as f64;

async fn client(nodes: &Nodes, node: u64) -> MetaServiceServiceClient<Channel> {
    let address = format!("http://{}", nodes.address(node));
    MetaServiceServiceClient::connect(address).await.unwrap()
}

#[tokio::test]
#[ignore = "slow"]
async fn check_finds_the_replica_that_differs_while_writes_go_on() {
    let mut nodes = Nodes::new();
    nodes.settings = "groups: 2\n".into();
    nodes.found(&[1, 2, 3]).await;
    let load = Loading::start(nodes.address(1), "load-");
    load.until_acknowledged(500).await;
    let check = async |nodes: &Nodes| {
        let output = nodes.cluster(2, &["check", "--output", "json"]).await;
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["consistent"], output.status.success());
        (report, String::from_utf8(output.stderr).unwrap())
    };
    let (report, said) = check(&nodes).await;
    assert_eq!(report["consistent"], true, "{said}");
    let replicas = report["replicas"].as_array().unwrap();
    let records = replicas.iter().map(|one| one["records"].as_u64().unwrap());
    assert!(replicas.len() == 6 && records.sum::<u64>() >= 3 * 500);
    load.stop();

    nodes.signal(3, "TERM").await;
    assert!(nodes.ended(3).await.success());
    let (_, said) = check(&nodes).await;
    assert!(said.contains("node 3 was not compared"), "{said}");

    let state = nodes.data_dir(3).join("group-1/state-1");
    let mut options = rocksdb::Options::default();
    options.set_compaction_style(rocksdb::DBCompactionStyle::Universal);
    let db = rocksdb::DB::open(&options, state).unwrap();
    db.put(b"vstray", b"value").unwrap();
    db.flush().unwrap();
    drop(db);
    nodes.start(3);
    nodes.until_ready(3).await;
    let (report, said) = check(&nodes).await;
    assert!(said.contains("the replicas of group 1 differ"), "{said}");
    let hash = |row: usize| &report["replicas"][row]["hash"];
    assert!(hash(0) == hash(2) && hash(3) == hash(4) && hash(4) != hash(5));

    // The manual's repair.
    nodes.change(1, "remove", 3).await;
    nodes.kill(3).await;
    nodes.wipe(3);
    nodes.start(3);
    nodes.change(1, "add", nodes.gate(3)).await;
    nodes.change(1, "promote", 3).await;
    assert_eq!(check(&nodes).await.0["consistent"], true);
}

fn bytes_below(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    });
    sizes.sum()
}

#[tokio::test]
#[ignore = "slow"]
async fn deleted_data_leaves_the_state_the_log_and_the_snapshot() {
    let mut nodes = Nodes::new();
    nodes.hasty = true;
    nodes.settings = "snapshot_log_bytes: 16MiB\n".into();
    nodes.found(&[1]).await;
    let mut meta = client(&nodes, 1).await;
    let keys = |batch: u32| (0..100).map(move |n| format!("k/{batch}-{n}"));
    for batch in 0..40 {
        let value = "v".repeat(10_000);
        let entries = keys(batch).map(|key| SetRaw {
            key,
            value: value.clone(),
        });
        let entries = entries.collect();
        meta.set(SetRequest {
            entries,
            ..SetRequest::default()
        })
        .await
        .unwrap();
    }
    let gauge = async |nodes: &Nodes, name| admin::metric(nodes.admin(1), name, "").await;
    assert!(gauge(&nodes, "ferry_disk_used_bytes").await > 38.0 * MIB);
    let free = gauge(&nodes, "ferry_disk_free_bytes").await;
    assert!(0.0 < free && free < gauge(&nodes, "ferry_disk_size_bytes").await);
    for batch in 1..40 {
        let entries = keys(batch).map(|key| DeleteRaw { key }).collect();
        meta.delete(DeleteRequest {
            entries,
            ..DeleteRequest::default()
        })
        .await
        .unwrap();
    }
    nodes.kill(1).await;
    nodes.start(1);
    until("the space is free", async || {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        bytes_below(&nodes.data_dir(1)) < 8 << 20
    })
    .await;
    nodes.until_ready(1).await;
    let prefix = "k/".to_owned();
    let left = client(&nodes, 1)
        .await
        .get_prefix(GetPrefixRequest { prefix })
        .await;
    assert_eq!(left.unwrap().into_inner().values.len(), 100);
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_start_on_a_full_disk_says_so() {
    let mut nodes = Nodes::new();
    nodes.place(1).await;
    nodes.configure(1, &[1], "ferry");
    // Every write to this device fails with ENOSPC.
    fs::create_dir(nodes.data_dir(1)).unwrap();
    std::os::unix::fs::symlink("/dev/full", nodes.data_dir(1).join("HEADER.new")).unwrap();
    nodes.start(1);
    assert!(!nodes.ended(1).await.success());
    let said = nodes.said(1);
    assert!(said.contains("the disk is full"), "{said}");
}
