//! Tests how long a linearizable read waits for a majority to confirm the leader.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use ferry_base::{
    proto::cluster::{AddRequest, PromoteRequest, cluster_server::Cluster as _},
    store_settings::Timing,
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    task::JoinSet,
};
use tonic::Request;

use super::create;
use crate::{
    group::GroupSettings,
    tests::cluster::{founder_of, node, service},
};

/// Forwards the connections that `gate` accepts to `to`. Dropping the future closes them.
async fn carry(gate: &TcpListener, to: SocketAddr) {
    let mut ways = JoinSet::new();
    while let Ok((mut caller, _)) = gate.accept().await {
        ways.spawn(async move {
            let mut called = TcpStream::connect(to).await.unwrap();
            copy_bidirectional(&mut caller, &mut called).await.ok();
        });
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_read_waits_for_a_majority_that_is_back_within_two_elections() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut settings = GroupSettings::new(one.path());
    // The read times out after twice `election_max`, which must outlast any stall of a busy
    // machine.
    settings.timing = Timing {
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_secs(8),
        election_max: Duration::from_secs(12),
    };
    let founder = founder_of(settings).await;
    let other = node(two.path(), 2, BTreeMap::new()).await;
    let gate = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = gate.local_addr().unwrap().to_string();
    let group = founder.groups().at(0).clone();
    let joined = async {
        let asked = service(&founder);
        let add = Request::new(AddRequest { address });
        asked.add(add).await.unwrap();
        let promote = Request::new(PromoteRequest { node: 2 });
        asked.promote(promote).await.unwrap();
        group.propose(create(&[("a", "1")]), 1).await.unwrap();
    };
    tokio::select! {
        () = carry(&gate, other.peer_addr()) => unreachable!("it goes on"),
        () = joined => {}
    }
    // Keep the majority away for longer than openraft's default wait, which is the lease of 6 s,
    // but for less than an election timeout.
    let reading = tokio::spawn(async move { group.linearize().await });
    tokio::time::sleep(Duration::from_millis(6_400)).await;
    assert!(!reading.is_finished(), "it gave up");
    tokio::select! {
        () = carry(&gate, other.peer_addr()) => unreachable!("it goes on"),
        read = reading => read.unwrap().unwrap(),
    }
    other.shutdown().await.unwrap();
    founder.shutdown().await.unwrap();
}
