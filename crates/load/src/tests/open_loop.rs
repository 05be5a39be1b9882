//! Tests open-loop loads, which send calls on a schedule without waiting for earlier replies.

use super::*;

#[test]
fn an_open_loop_sends_at_its_times_whether_or_not_it_was_answered() {
    // No call is ever answered, so each needs a caller of its own. A closed loop would send them
    // all at once.
    let server = Server::start(|_| Verdict::Ignore);
    let mut plan = server.batches(1);
    plan.rate = rate(1_000, Arrivals::Even);
    plan.count = Some(200);
    plan.concurrency = NonZeroU32::new(500).unwrap();
    plan.connections = NonZeroU32::new(3).unwrap();
    let progress = Arc::new(Progress::default());
    let shown = Arc::clone(&progress);
    let started = Instant::now();
    let running = thread::spawn(move || Load::run(&plan, &shown).unwrap());
    drop(server.seen_when(|seen| seen.calls >= 200));
    let took = started.elapsed();
    assert!(took >= Duration::from_millis(199), "sooner than its rate");
    progress.stop();
    let report = running.join().unwrap();
    assert_eq!(report.success, 0);
}

#[test]
fn an_open_loop_sends_every_session_once_and_ends_with_its_count() {
    for arrivals in [Arrivals::Poisson, Arrivals::Even] {
        let server = Server::start(|_| Verdict::Store);
        let mut plan = server.batches(7);
        plan.rate = rate(20_000, arrivals);
        plan.count = Some(1_000);
        plan.concurrency = NonZeroU32::new(100).unwrap();
        plan.connections = NonZeroU32::new(3).unwrap();
        let report = load(plan);
        assert_eq!((report.success, report.total), (1_000, 1_000));
        let seen = server.seen.lock().unwrap();
        assert_eq!((seen.sessions.len(), seen.calls), (1_000, 143));
        assert!(seen.attempts.values().all(|&attempts| attempts == 1));
    }
}

#[test]
fn calls_that_are_due_before_the_server_has_greeted_are_no_callers_that_wait() {
    let server = Server::start(|_| Verdict::Store);
    let mut plan = server.batches(1);
    // The first call is due at once, before the server's SETTINGS arrive.
    plan.rate = rate(500, Arrivals::Even);
    plan.count = Some(20);
    plan.concurrency = NonZeroU32::new(100).unwrap();
    let report = load(plan);
    assert_eq!(report.success, 20);
    let waited = |warning: &String| warning.contains("calls were sent late");
    assert!(!report.warnings.iter().any(waited), "{:?}", report.warnings);
}

#[test]
fn calls_that_were_due_while_there_was_no_connection_were_sent_late() {
    let server = Server::start(|_| Verdict::Store);
    let mut plan = server.batches(1);
    plan.count = Some(20);
    let rate = rate(1_000, Arrivals::Even).unwrap();
    // Start with a schedule that is half a second old, as after a lost connection.
    let started = Instant::now() - Duration::from_millis(500);
    let schedule = crate::arrivals::ArrivalSchedule::new(rate, 1, (0, 1), started);
    let crew = Crew {
        callers: (0..20).map(|_| Caller::default()).collect(),
        schedule: Some(schedule),
    };
    let workload = Rc::new(RefCell::new(Workload::new(&plan, started)));
    let ended = Runtime::new().unwrap().block_on(async {
        let mut connection = Connection::connect(&plan, &crate::Content::default(), crew)
            .await
            .unwrap();
        connection.run(&workload).await
    });
    assert!(matches!(ended, Ended::Done), "{ended:?}");
    let told = workload.borrow().tally.lateness.warnings(rate, 20);
    assert!(told[0].starts_with("20 of 20 calls were"), "{told:?}");
}

#[test]
fn calls_that_a_stall_held_up_count_from_the_time_they_were_to_leave() {
    // The server stalls on its first call. The only caller is then busy, so the following calls are
    // sent late. A closed loop would not count that wait.
    let server = Server::start(|call| match call {
        0 => Verdict::Stall(Duration::from_millis(300)),
        _ => Verdict::Store,
    });
    let mut plan = server.batches(1);
    plan.concurrency = NonZeroU32::MIN;
    plan.rate = rate(1_000, Arrivals::Even);
    plan.count = Some(200);
    let open = load(plan.clone());
    assert_eq!(open.success, 200);
    // Call n was due n ms after the start, but was sent only after the 300 ms stall. Half of the
    // calls therefore waited 200 ms or more.
    assert!(open.latency_ms.p50 >= 199.0, "{:?}", open.latency_ms);
    let waited = |warning: &String| warning.contains("calls were sent late");
    assert!(open.warnings.iter().any(waited), "{:?}", open.warnings);
}

#[test]
#[ignore = "slow"]
fn what_an_open_loop_could_not_send_is_told_when_its_duration_ends() {
    let server = Server::start(|_| Verdict::Ignore);
    let mut plan = server.batches(5);
    plan.rate = rate(80, Arrivals::Even);
    plan.count = None;
    // Both the duration and the time from its end to the first timeout are long enough to outlast a
    // stall of the test machine.
    plan.duration = Some(Duration::from_secs(5));
    plan.timeout = Duration::from_secs(10);
    let report = load(plan);
    // 80 calls of 5 sessions were due, but the four callers sent only one call each.
    assert_eq!((report.timeout, report.total), (20, 20));
    let told = |warning: &String| warning.starts_with("380 sessions were due but not yet sent");
    assert!(report.warnings.iter().any(told), "{:?}", report.warnings);
}

#[test]
#[ignore = "slow"]
fn a_load_that_kept_its_rate_to_the_end_is_not_told_that_it_fell_behind() {
    let server = Server::start(|_| Verdict::Store);
    let mut plan = server.batches(4);
    plan.rate = rate(1, Arrivals::Even);
    plan.count = None;
    // The second call is due after 4 s, a nanosecond before the end. That leaves enough time to
    // send the first call even if the test machine stalls.
    plan.duration = Some(Duration::new(4, 1));
    let report = load(plan);
    let behind = |warning: &String| warning.contains("not yet sent");
    assert!(!report.warnings.iter().any(behind), "{:?}", report.warnings);
}
