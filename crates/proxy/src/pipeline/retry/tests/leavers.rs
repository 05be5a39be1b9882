//! Tests callers that leave while their batch waits to be resent. Their entries must not be resent,
//! and their errors must not reach other callers.

use super::*;

/// Returns a batch's `Callers`. The callers at the indexes in `places` leave after the delay `at`.
fn leaving(at: Duration, places: &'static [usize]) -> Callers {
    let begin = Instant::now();
    Callers::new(move |place| begin.elapsed() >= at && places.contains(&place))
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_leaves_during_a_retrys_backoff_is_not_sent_again() {
    let away = |attempt, _: &[String]| (attempt < 2).then(|| Status::unavailable("no leader"));
    let (served, sent, _) = front(on_error(&[], Some((4, &[Code::Unavailable]))), away);
    let mut batch = batch(&names(4));
    // The callers leave between the first attempt and the second, whose backoff is at least 5 ms.
    batch.callers = leaving(Duration::from_millis(1), &[1, 2]);
    let reply = served.oneshot(batch).await.expect("the leader is back");
    let parts = caller_results(reply, 4);
    let answered: Vec<_> = parts.iter().map(Result::is_ok).collect();
    assert_eq!(
        answered,
        [true, false, false, true],
        "each has its own part"
    );
    let sent = sent.lock().expect("no holder panics");
    let stayed = ["client-0", "client-3"].map(String::from).to_vec();
    assert_eq!(*sent, [names(4), stayed.clone(), stayed]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_whose_callers_have_all_left_is_not_sent_again() {
    let rules = on_error(&[], Some((4, &[Code::Unavailable])));
    let (served, sent, _) = front(rules, |_, _| Some(Status::unavailable("no leader")));
    let mut batch = batch(&names(2));
    batch.callers = leaving(Duration::from_millis(1), &[0, 1]);
    let error = served.oneshot(batch).await.expect_err("nobody is left");
    assert_eq!(error.message(), "no leader", "what is known of it");
    assert_eq!(sent.lock().expect("no holder panics").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_nobody_waits_for_takes_nothing_from_the_budget_of_others() {
    let rules = on_error(&[], Some((4, &[Code::Unavailable])));
    let (served, _, counted) = front(rules, |_, _| Some(Status::unavailable("no leader")));
    let mut batch = batch(&names(2));
    batch.callers = leaving(Duration::from_millis(1), &[0, 1]);
    served.oneshot(batch).await.expect_err("nobody is left");
    assert_eq!(counted.with_label_values(&["retry"]).get(), 0);
}

#[tokio::test(start_paused = true)]
async fn who_left_before_a_rejected_batch_is_halved_is_in_neither_half() {
    let rules = on_error(&[Code::InvalidArgument], None);
    let (front, sent, _) = front(rules, |_, clients| {
        let poison = clients.iter().any(|client| client == "client-5");
        poison.then(|| Status::invalid_argument("client-5"))
    });
    let mut batch = batch(&names(8));
    batch.callers = leaving(Duration::ZERO, &[0, 1, 2, 4, 6]);
    let reply = front.oneshot(batch).await.expect("parts");
    let answered: Vec<_> = caller_results(reply, 8).iter().map(Result::is_ok).collect();
    assert_eq!([answered[3], answered[5], answered[7]], [true, false, true]);
    let sent = sent.lock().expect("no holder panics");
    let again = sent[1..].concat();
    assert_eq!(
        again.len(),
        5,
        "3 alone, 5 and 7, then each of them: {again:?}"
    );
    assert!(
        again
            .iter()
            .all(|client| !["client-0", "client-4"].contains(&client.as_str()))
    );
}

#[tokio::test(start_paused = true)]
async fn an_innocent_caller_is_not_told_the_error_of_one_that_has_left_meanwhile() {
    let left = Arc::<AtomicBool>::default();
    let leaves = Arc::clone(&left);
    let rules = on_error(&[Code::PermissionDenied], None);
    let (front, sent, _) = front(rules, move |_, clients| {
        let poison = clients.iter().any(|client| client == "client-1");
        leaves.fetch_or(poison, Ordering::Relaxed);
        poison.then(|| Status::permission_denied("client-1"))
    });
    let mut batch = batch(&names(2));
    batch.callers = Callers::new(move |place| place == 1 && left.load(Ordering::Relaxed));
    let reply = front.oneshot(batch).await.expect("parts");
    let own = caller_results(reply, 2).swap_remove(0);
    assert!(own.is_ok(), "{own:?}");
    let sent = sent.lock().expect("no holder panics");
    assert_eq!(*sent, [names(2), names(1)]);
}
