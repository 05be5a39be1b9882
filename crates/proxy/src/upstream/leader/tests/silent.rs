//! Tests failover from a leader that does not answer, or is cut off from its peers.

use super::*;

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_that_stands_still_costs_one_batchs_time_or_attempt_and_no_more() {
    // `short` is still longer than any stall of a busy test machine.
    let (short, long) = (Duration::from_secs(4), Duration::from_secs(60));
    let costs = async |(batch_timeout, attempt_timeout)| {
        let stopped = Stub::start(100, 9, silent()).await;
        let other = Stub::start(100, 9, |(_, respond)| succeed(respond)).await;
        let endpoints = [&stopped, &other].map(|stub| {
            let uri = format!("http://{}", stub.address);
            Endpoint::Url(uri.parse().expect("a URI"))
        });
        let (client, tracker) = upstream_of(endpoints.to_vec());
        tracker
            .pick(SET)
            .learn(&elsewhere(&stopped.address.to_string()));
        let remote = remote(client, &tracker, batch_timeout, attempt_timeout);
        let ask = || remote.clone().oneshot(batch(&["client-0".to_owned()]));
        let first = tokio::spawn(ask());
        let left = async {
            while tracker.0.client.picker().at(SET) == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(long / 2, left).await.expect("it is left");
        for _ in 0..20 {
            let answer = timeout(long / 2, ask()).await;
            assert!(answer.is_ok_and(|answer| answer.is_ok()), "the other leads");
        }
        first.abort();
    };
    // Run both cases concurrently, since each takes at least `short`.
    tokio::join!(costs((short, None)), costs((long, Some(short))));
}

#[tokio::test]
async fn a_leader_that_stands_still_is_left_however_short_an_attempt_is() {
    let stopped = Stub::start(100, 9, silent()).await;
    let (client, tracker) = upstream_at([stopped.address; 2]);
    let long = Duration::from_secs(60);
    let remote = remote(client, &tracker, long, Some(RECENT / 2));
    let left = async {
        while tracker.0.client.picker().at(SET) == 0 {
            let _ = timeout(4 * RECENT, write(&remote)).await;
        }
    };
    timeout(long / 2, left).await.expect("it is left");
}

#[tokio::test]
async fn a_leader_that_is_cut_off_from_its_peers_is_left_though_it_can_be_read() {
    let hold = silent();
    let cut_off = Stub::start(100, 9, move |came: Came| match came.0.uri().path() {
        "/s.S/Set" => hold(came),
        _ => succeed(came.1),
    });
    let cut_off = cut_off.await;
    let other = Stub::start(100, 9, |(_, respond)| succeed(respond)).await;
    let (client, tracker) = upstream_at([cut_off.address, other.address]);
    let (second, long) = (Duration::from_secs(1), Duration::from_secs(60));
    let remote = remote(client.clone(), &tracker, long, Some(second));
    let forwarder = forwarder(client, Some(tracker.clone()));
    let left = async {
        while tracker.0.client.picker().at(SET) == 0 {
            let _ = timeout(2 * second, write(&remote)).await;
        }
    };
    let reads = async {
        loop {
            status_of(forward(&forwarder, "/s.S/Get").await).await;
            tokio::time::sleep(RECENT).await;
        }
    };
    tokio::select! {
        left = timeout(long / 2, left) => left.expect("it is left"),
        () = reads => {}
    }
}

#[tokio::test]
async fn a_leader_that_is_cut_off_is_left_though_it_ends_calls_at_their_callers_deadline() {
    let cut_off = Stub::start(100, 9, |(request, respond): Came| {
        let timeout_header = request.headers()["grpc-timeout"].to_str();
        let micros = timeout_header
            .expect("digits and a letter")
            .trim_end_matches('u');
        let time = Duration::from_micros(micros.parse().expect("less than 100 s"));
        tokio::spawn(async move {
            tokio::time::sleep(time).await;
            fail(respond, &Status::cancelled("Timeout expired"));
        });
    });
    let cut_off = cut_off.await;
    let (client, tracker) = upstream_at([cut_off.address; 2]);
    let long = Duration::from_secs(60);
    let remote = remote(client, &tracker, long, None);
    let left = async {
        while tracker.0.client.picker().at(SET) == 0 {
            let mut batch = batch(&["client-0".to_owned()]);
            batch.deadline = Some(now() + Duration::from_secs(1));
            let timeout_header = remote.clone().oneshot(batch).await;
            assert!(timeout_header.is_err(), "it takes nothing");
        }
    };
    timeout(long / 2, left).await.expect("it is left");
}

#[tokio::test]
async fn a_batch_that_waits_for_room_at_a_leader_follows_when_another_leads() {
    let held = Arc::<Mutex<Vec<Came>>>::default();
    let hold = Arc::clone(&held);
    let full = Stub::start(1, 9, move |came| {
        hold.lock().expect("no holder panics").push(came)
    });
    let full = full.await;
    let other = Stub::start(100, 9, |(_, respond)| succeed(respond)).await;
    other.speak(false);
    let (client, tracker) = upstream_at([full.address, other.address]);
    let remote = remote(client, &tracker, Duration::from_secs(60), None);
    while !tracker.0.client.is_connected() {
        yield_now().await;
    }
    // `full` completes no further handshake, so the client cannot open a second connection to it.
    full.speak(false);
    let first = tokio::spawn({
        let remote = remote.clone();
        async move { write(&remote).await }
    });
    while held.lock().expect("no holder panics").is_empty() {
        yield_now().await;
    }
    other.speak(true);
    let mut second = pin!(write(&remote));
    assert!((&mut second).now_or_never().is_none(), "it waits for room");
    tracker.0.client.picker().set_leader(SET, 1);
    let second = timeout(Duration::from_secs(30), second).await;
    second.expect("it waits no more").expect("the other leads");
    first.abort();
}
