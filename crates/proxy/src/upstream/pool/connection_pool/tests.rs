//! Tests when a pool opens connections, and when it closes them.

use std::net::SocketAddr;

use h2::server::handshake;
use http::uri::{Authority, Scheme};
use tokio::{io::AsyncWriteExt as _, net::TcpListener};

use super::{super::dial::Address, *};
use crate::upstream::stub::Stub;

/// How long the upstream that drops its connections keeps each one.
const KEPT: Duration = Duration::from_millis(5);

/// Returns a pool for `address`, without the task that maintains it.
fn pool_to(address: SocketAddr) -> Arc<ConnectionPool> {
    pool_with(address, PoolSettings::default())
}

pub(super) fn pool_with(address: SocketAddr, settings: PoolSettings) -> Arc<ConnectionPool> {
    let target = Target {
        address: Address::Tcp(address),
        name: "meta.example:1228".into(),
        scheme: Scheme::HTTP,
        authority: Authority::from_static("meta.example:1228"),
        tls: None,
    };
    ConnectionPool::new(target, settings, PoolEvents::default())
}

#[tokio::test]
async fn calls_go_on_while_a_connection_beside_a_healthy_one_fails_again_and_again() {
    let stub = Stub::start(10_000, 1, |_| {}).await;
    let pool = pool_to(stub.address);
    pool.add(connect(&pool).await.expect("it answers"));
    let mut carried = Vec::new();
    while let Some(connection) = pool.connection() {
        carried.push(connection.take(&pool.call_count).expect("it has room"));
    }
    assert!(carried.len() < 10_000, "another connection is waited for");
    tokio::time::pause();
    for _ in 0..3 {
        pool.failed("nobody answers there".into(), Instant::now());
        assert!(pool.connection().is_some(), "it takes more");
        tokio::time::advance(BACKOFF_MAX).await;
        pool.wants_more.store(false, Ordering::Relaxed);
        assert!(
            pool.connection().is_some(),
            "the next attempt holds nobody up"
        );
        assert!(pool.wants_more.load(Ordering::Relaxed), "and it is made");
    }
}

#[tokio::test]
async fn calls_beyond_number_make_no_connections_beyond_number() {
    let stub = Stub::start(10_000, 99, |_| {}).await;
    let pool = pool_to(stub.address);
    let mut carried = Vec::new();
    while carried.len() < 5_000 {
        match pool.connection() {
            Some(connection) => {
                carried.push(connection.take(&pool.call_count).expect("it has room"))
            }
            None => pool.add(connect(&pool).await.expect("it answers")),
        }
    }
    let connections = pool.connections.load();
    let carried: Vec<_> = connections
        .iter()
        .map(|connection| connection.carried())
        .collect();
    assert_eq!(carried, [2_500, 2_500]);
}

#[tokio::test]
async fn connections_that_a_burst_has_left_behind_are_closed_after_a_minute_without_calls() {
    let stub = Stub::start(9, 9, |_| {}).await;
    let pool = pool_to(stub.address);
    for _ in 0..3 {
        pool.add(connect(&pool).await.expect("it answers"));
    }
    let mut call = pool.connections.load()[1].take(&pool.call_count);
    tokio::time::pause();
    let task = tokio::spawn(maintain(Arc::clone(&pool))).abort_handle();
    sleep(IDLE_TIMEOUT / 2).await;
    for left in [3, 2, 2, 1, 1] {
        sleep(IDLE_TIMEOUT).await;
        assert_eq!(pool.connections.load().len(), left);
        call = call.filter(|_| left == 3);
    }
    task.abort();
}

#[tokio::test]
async fn an_upstream_that_leaves_connections_as_they_are_made_is_not_called_in_a_tight_loop() {
    let listener = TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("loopback has free ports");
    let pool = pool_to(listener.local_addr().expect("it is bound"));
    let task = tokio::spawn(maintain(pool)).abort_handle();
    let mut first = None;
    for _ in 0..4 {
        let (socket, _) = listener.accept().await.expect("it is called again");
        first.get_or_insert_with(Instant::now);
        let mut server = handshake(socket).await.expect("it is HTTP/2");
        let _ = timeout(KEPT, server.accept()).await;
    }
    task.abort();
    let took = first.map(|first| first.elapsed());
    assert!(took >= Some(3 * BACKOFF_MIN), "four within {took:?}");
}

#[tokio::test]
async fn an_upstream_that_refuses_everybody_is_tried_only_now_and_then_however_many_calls_ask() {
    let pool = pool_to(([127, 0, 0, 1], 9).into());
    tokio::time::pause();
    let task = tokio::spawn(maintain(Arc::clone(&pool))).abort_handle();
    let mut lost = pool.events.lost.subscribe();
    let asks = async {
        loop {
            let _ = pool.connected().await;
            sleep(Duration::from_millis(1)).await;
        }
    };
    let mut tries = Vec::new();
    let refused = async {
        while lost.changed().await.is_ok() {
            tries.push(Instant::now());
        }
    };
    let both = async { tokio::join!(asks, refused) };
    let _ = timeout(Duration::from_secs(60), both).await;
    task.abort();
    let gaps: Vec<_> = tries.windows(2).map(|two| two[1] - two[0]).collect();
    assert!(gaps[0] <= 2 * BACKOFF_MIN, "the first comes soon: {gaps:?}");
    let later = &gaps[5..];
    let about = BACKOFF_ASKED / 2..BACKOFF_ASKED + BACKOFF_MIN;
    assert!(later.iter().all(|gap| about.contains(gap)), "{gaps:?}");
    assert!(later.iter().any(|gap| *gap != later[0]), "no jitter");
}

#[tokio::test]
async fn an_upstream_that_hangs_up_at_once_is_said_to_do_so() {
    let listener = TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("loopback has free ports");
    let pool = pool_to(listener.local_addr().expect("it is bound"));
    let hangs_up = async {
        let (mut socket, _) = listener.accept().await.expect("it is called");
        socket.shutdown().await.expect("it is open");
        socket
    };
    let (made, _socket) = tokio::join!(connect(&pool), hangs_up);
    let why = made.expect_err("nobody is there");
    assert!(why.contains("closed the connection"), "{why}");
}

#[tokio::test]
async fn a_silent_connection_with_calls_is_asked_where_the_policy_says_so_and_given_up() {
    let alive = Stub::start(1, 9, |_| {}).await;
    // This server completes one handshake, and stops responding when `stop` fires.
    let dead = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = dead.local_addr().expect("it is bound");
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let stands_still = tokio::spawn(async move {
        let (socket, _) = dead.accept().await.expect("it is called");
        let mut server = handshake(socket).await.expect("it is HTTP/2");
        tokio::select! {
            _ = server.accept() => unreachable!("nobody calls"),
            _ = stopped => std::future::pending::<()>().await,
        }
    });
    let patience = Duration::from_millis(200);
    let [alive, dead] = [alive.address, address].map(|address| {
        let settings = PoolSettings {
            keep_alive: Some(patience),
            ..PoolSettings::default()
        };
        pool_with(address, settings)
    });
    for pool in [&alive, &dead] {
        pool.add(connect(pool).await.expect("it takes connections"));
    }
    stop.send(()).expect("it serves until then");
    tokio::time::sleep(3 * patience).await;
    assert!(dead.is_open(), "it carries nothing, and so is not asked");
    let _calls = [&alive, &dead].map(|pool| pool.connections.load()[0].take(&pool.call_count));
    let given_up = async {
        while dead.is_open() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let in_time = tokio::time::timeout(Duration::from_secs(60), given_up);
    in_time.await.expect("it does not answer");
    assert!(alive.is_open(), "it answers");
    stands_still.abort();
}

#[tokio::test]
async fn a_call_waits_for_whichever_full_connection_has_a_place_first() {
    let stub = Stub::start(1, 9, |_| {}).await;
    let settings = PoolSettings {
        connections: 2,
        ..PoolSettings::default()
    };
    let pool = pool_with(stub.address, settings);
    for _ in 0..2 {
        pool.add(connect(&pool).await.expect("it answers"));
    }
    let take = |place: usize| pool.connections.load()[place].take(&pool.call_count);
    let (_endless, ends) = (take(0).expect("it is free"), take(1).expect("it is free"));
    assert!(take(0).is_none(), "another has its place");
    let mut waits = std::pin::pin!(pool.connected());
    assert!(futures_util::poll!(&mut waits).is_pending());
    drop(ends);
    let connection = waits.await.expect("one is free");
    assert!(Arc::ptr_eq(&connection, &pool.connections.load()[1]));
}
