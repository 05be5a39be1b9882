//! Tests which address gets a call while some addresses are full or down, and how a name is
//! resolved again.

use std::{cell::Cell, sync::Mutex};

use futures_util::future::join_all;
use http::uri::{Authority, Scheme};

use super::*;
use crate::upstream::stub::Stub;

fn target(address: Address) -> Target {
    Target {
        address,
        name: "meta.example:1228".into(),
        scheme: Scheme::HTTP,
        authority: Authority::from_static("meta.example:1228"),
        tls: None,
    }
}

fn pools(set: &AddressSet) -> Vec<Arc<ConnectionPool>> {
    let pools = set.pools.load();
    pools
        .iter()
        .map(|maintained| Arc::clone(&maintained.pool))
        .collect()
}

#[tokio::test]
async fn a_name_that_stands_for_other_addresses_is_followed_and_keeps_those_it_still_has() {
    let set = AddressSet::start(Vec::new(), PoolSettings::default());
    let name = target(Address::Name("meta.example".into(), 1228));
    let [a, b, c] = [1, 2, 3].map(|n| target(Address::Tcp(([127, 0, 0, n], 9).into())));
    set.replace(&name, [a.clone(), b.clone()]);
    let before = pools(&set);
    set.replace(&name, [b.clone(), c.clone()]);
    let after = pools(&set);
    let addresses: Vec<_> = after.iter().map(|pool| &pool.target.address).collect();
    assert_eq!(addresses, [&b.address, &c.address]);
    assert!(Arc::ptr_eq(&before[1], &after[0]), "its connections stay");
    let down = before[0].down().expect("nobody is to call there any more");
    assert!(down.contains("no longer resolves to"), "{down}");
}

#[tokio::test]
async fn a_name_server_that_fails_takes_no_address_away() {
    let set = AddressSet::start(Vec::new(), PoolSettings::default());
    let name = target(Address::Name("meta.example".into(), 1228));
    let a = target(Address::Tcp(([127, 0, 0, 1], 9).into()));
    set.replace(&name, [a]);
    assert_eq!(
        set.cannot_resolve(&name, "no answer".into(), &mut LogOnChange::default()),
        RESOLVE_AGAIN
    );
    assert_eq!(pools(&set).len(), 1);
}

#[cfg(target_env = "gnu")]
#[tokio::test]
async fn a_name_that_is_gone_takes_away_the_addresses_without_a_connection() {
    let stub = Stub::start(9, 9, |_| {}).await;
    let set = AddressSet::start(Vec::new(), PoolSettings::default());
    let name = target(Address::Name("meta.example".into(), 1228));
    let addresses = [stub.address, ([127, 0, 0, 1], 9).into()];
    set.replace(
        &name,
        addresses.map(|address| target(Address::Tcp(address))),
    );
    let (live, _) = set.connected("").await.expect("one address is there");
    // A DNS label has at most 63 bytes, so the C library rejects this name without asking a name
    // server.
    let gone = look_up("x".repeat(64).into(), 1228).await;
    let gone = gone.expect_err("there is none").to_string();
    for (why, left) in [("Temporary failure in name resolution", 2), (&gone, 1)] {
        let mut unresolved = set.unresolved.subscribe();
        let fails = |_, _| std::future::ready(Err(io::Error::other(why.to_owned())));
        tokio::select! {
            () = resolve(Arc::downgrade(&set), name.clone(), fails) => unreachable!("it goes on"),
            changed = unresolved.changed() => changed.expect("the address set is there"),
        }
        assert_eq!(pools(&set).len(), left, "{why}");
    }
    assert!(Arc::ptr_eq(&pools(&set)[0], &live));
}

#[tokio::test]
async fn a_call_that_waits_at_a_dead_address_takes_the_first_that_comes_back() {
    let silent = Stub::start(9, 0, |_| {}).await;
    let live = Stub::start(9, 9, |_| {}).await;
    let settings = PoolSettings {
        connect_timeout: Duration::from_secs(3_000),
        ..PoolSettings::default()
    };
    let set = AddressSet::start(vec![target(Address::Tcp(silent.address))], settings);
    let other = Target {
        name: "other.example:1228".into(),
        ..target(Address::Tcp(live.address))
    };
    let comes = async {
        while silent.connections() == 0 {
            tokio::task::yield_now().await;
        }
        set.replace(&other, [other.clone()]);
    };
    let both = async { tokio::join!(set.connected(""), comes) };
    let both = timeout(Duration::from_secs(30), both).await;
    let (connected, ()) = both.expect("it does not wait for the other one");
    let (pool, _) = connected.expect("there is a connection");
    assert_eq!(pool.target.address, Address::Tcp(live.address));
}

#[tokio::test]
async fn an_address_that_refuses_fails_no_call_while_another_is_being_connected() {
    let live = Stub::start(9, 9, |_| {}).await;
    live.speak(false);
    let refuses = ([127, 0, 0, 1], 9).into();
    let addresses = [refuses, live.address].map(|address| target(Address::Tcp(address)));
    let set = AddressSet::start(Vec::new(), PoolSettings::default());
    set.replace(&addresses[0], addresses.clone());
    let mut lost = set.events.lost.subscribe();
    let calls = join_all((0..20).map(|_| set.connected("")));
    let answers = async {
        for _ in 0..2 {
            lost.changed().await.expect("the address set is there");
        }
        live.speak(true);
    };
    let both = async { tokio::join!(calls, answers) };
    let (connected, ()) = timeout(Duration::from_secs(30), both)
        .await
        .expect("all end");
    for connected in connected {
        let (pool, _) = connected.expect("one address is there");
        assert_eq!(pool.target.address, Address::Tcp(live.address));
    }
}

#[tokio::test(start_paused = true)]
async fn nobody_waits_at_an_address_that_is_no_longer_the_upstreams() {
    let set = AddressSet::start(Vec::new(), PoolSettings::default());
    let name = target(Address::Name("meta.example".into(), 1228));
    let [a, b] = [1, 2].map(|n| target(Address::Tcp(([127, 0, 0, n], 9).into())));
    set.replace(&name, [a]);
    let pool = pools(&set).swap_remove(0);
    set.replace(&name, [b]);
    // A call that chose the old pool asks it for a connection only much later.
    tokio::time::advance(Duration::from_secs(60)).await;
    let returned = timeout(Duration::from_secs(1), pool.connected()).await;
    let why = returned
        .expect("it is told at once")
        .expect_err("it is gone");
    assert!(why.contains("no longer resolves to"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn a_name_with_an_address_that_is_down_is_looked_up_within_seconds_and_once_a_second() {
    let set = AddressSet::start(Vec::new(), PoolSettings::default());
    let name = target(Address::Name("meta.example".into(), 1228));
    let looks = Arc::<Mutex<Vec<Instant>>>::default();
    let seen = Arc::clone(&looks);
    let nobody_listens = move |_, _| {
        let mut looks = seen.lock().expect("no holder panics");
        looks.push(Instant::now());
        std::future::ready(Ok([([127, 0, 0, 1], 9).into()].into()))
    };
    let resolving = resolve(Arc::downgrade(&set), name, nobody_listens);
    // Keep asking for a connection, so that the pool keeps trying the address.
    let asked = async {
        loop {
            let _ = set.connected("").await;
            sleep(Duration::from_millis(10)).await;
        }
    };
    let both = async { tokio::join!(resolving, asked) };
    let _ = timeout(Duration::from_secs(20), both).await;
    let looks = looks.lock().expect("no holder panics").clone();
    let gaps = || looks.windows(2).map(|two| two[1] - two[0]);
    assert!(gaps().count() > 3, "{looks:?}");
    assert!(gaps().all(|gap| gap >= RESOLVE_AGAIN && gap < 6 * RESOLVE_AGAIN));
}

#[tokio::test(start_paused = true)]
async fn a_name_is_looked_up_again_long_before_an_attempt_at_a_silent_address_fails() {
    let silent = Stub::start(9, 0, |_| {}).await;
    let settings = PoolSettings {
        connect_timeout: Duration::from_secs(3_000),
        ..PoolSettings::default()
    };
    let set = AddressSet::start(Vec::new(), settings);
    let name = target(Address::Name("meta.example".into(), 1228));
    let looks = Cell::new(0);
    let look_up = |_, _| {
        looks.set(looks.get() + 1);
        std::future::ready(Ok([silent.address].into()))
    };
    let resolving = resolve(Arc::downgrade(&set), name, look_up);
    let _ = timeout(Duration::from_secs(10), resolving).await;
    assert!(looks.get() >= 3, "{looks:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lookup_that_takes_long_holds_up_no_call_and_counts_all_the_same() {
    let set = AddressSet::start(Vec::new(), PoolSettings::default());
    let name = target(Address::Name("meta.example".into(), 1228));
    let slowly = |_, _| async {
        sleep(2 * RESOLVE_WITHIN).await;
        Ok(BTreeSet::from([SocketAddr::from(([127, 0, 0, 1], 9))]))
    };
    let resolving = tokio::spawn(resolve(Arc::downgrade(&set), name, slowly));
    assert!(set.connected("").await.is_err(), "it need not wait");
    assert!(pools(&set).is_empty());
    sleep(2 * RESOLVE_WITHIN).await;
    assert_eq!(pools(&set).len(), 1);
    resolving.abort();
}

#[tokio::test]
async fn a_call_goes_to_whichever_address_has_a_place_first() {
    let stubs = [
        Stub::start(1, 9, |_| {}).await,
        Stub::start(1, 9, |_| {}).await,
    ];
    let settings = PoolSettings {
        connections: 1,
        ..PoolSettings::default()
    };
    let set = AddressSet::start(Vec::new(), settings);
    let targets = stubs
        .each_ref()
        .map(|stub| target(Address::Tcp(stub.address)));
    set.replace(&targets[0], targets.clone());
    let mut taken = Vec::new();
    while taken.len() < stubs.len() {
        let (pool, connection) = set.connected("").await.expect("both answer");
        let place = connection.take(&pool.call_count);
        taken.extend(place.map(|place| (pool, place)));
    }
    for _ in 0..4 {
        let mut waits = std::pin::pin!(set.connected(""));
        assert!(
            futures_util::poll!(&mut waits).is_pending(),
            "both are full"
        );
        let (free, place) = taken.remove(0);
        drop(place);
        let connected = timeout(Duration::from_secs(30), waits).await;
        let (pool, connection) = connected.expect("it waits for both").expect("both answer");
        assert!(Arc::ptr_eq(&pool, &free));
        let place = connection.take(&pool.call_count).expect("it is free");
        taken.push((pool, place));
    }
}

#[test]
fn a_missing_name_is_recognised_with_each_c_library() {
    for (text, is_missing) in [
        ("Name or service not known", true),
        ("Name does not resolve", true),
        ("nodename nor servname provided, or not known", true),
        ("Temporary failure in name resolution", false),
        ("Try again", false),
    ] {
        let error = format!("failed to lookup address information: {text}");
        assert_eq!(is_no_such_name(&error), is_missing, "{text}");
    }
}
