//! Tests which arrivals wake the worker, and that no wakeup is lost.

use std::num::NonZeroU32;

use futures_util::poll;

use super::*;

/// Returns the sleep of a worker that has an adaptive window open, and whose timer fires in a
/// second.
fn sleep(wakeup: &Wakeup, room: Option<u64>) -> Sleep {
    Sleep {
        seen: 0,
        room,
        awaits_permit: room.is_none(),
        timer: Some(wakeup.base + Duration::from_secs(1)),
        is_adaptive: true,
    }
}

/// Returns an arrival that can wait for two seconds, in a window of up to 1,000 entries.
fn patient(wakeup: &Wakeup) -> Arrival {
    Arrival {
        at: wakeup.base,
        window: WindowSettings {
            max_entries: NonZeroU32::new(1_000).expect("it is not zero"),
            linger: Duration::from_secs(2),
            ..WindowSettings::default()
        },
        is_large: false,
        slack: None,
        max_wait: Duration::from_secs(2),
    }
}

fn arrive(wakeup: &Wakeup, entries: u32, arrival: &Arrival) {
    wakeup.sent(wakeup.count(entries), arrival);
}

/// Returns whether one arrival wakes the worker. `change` adjusts the results of `sleep` and
/// `patient` first.
async fn wakes(room: Option<u64>, change: impl FnOnce(&mut Sleep, &mut Arrival)) -> bool {
    let wakeup = Wakeup::default();
    let (mut sleep, mut arrival) = (sleep(&wakeup, room), patient(&wakeup));
    change(&mut sleep, &mut arrival);
    let mut history = SleepHistory::default();
    let mut woken = std::pin::pin!(wakeup.wait(&mut history, sleep));
    assert!(poll!(&mut woken).is_pending());
    arrive(&wakeup, 1, &arrival);
    poll!(&mut woken).is_ready()
}

#[tokio::test]
async fn the_worker_sleeps_through_what_does_not_matter() {
    let wakeup = Wakeup::default();
    let mut history = SleepHistory::default();
    let mut woken = std::pin::pin!(wakeup.wait(&mut history, sleep(&wakeup, Some(3))));
    assert!(poll!(&mut woken).is_pending());
    arrive(&wakeup, 2, &patient(&wakeup));
    assert!(poll!(&mut woken).is_pending());
    arrive(&wakeup, 1, &patient(&wakeup));
    assert!(poll!(&mut woken).is_ready());
}

#[tokio::test]
async fn what_arrived_before_the_worker_slept_is_not_slept_through() {
    let wakeup = Wakeup::default();
    arrive(&wakeup, 3, &patient(&wakeup));
    // No caller will wake the worker now, so `wait` must return by itself.
    wakeup
        .wait(&mut SleepHistory::default(), sleep(&wakeup, Some(3)))
        .await;
}

#[tokio::test]
async fn for_what_came_while_it_looked_the_worker_looks_again_before_others_have_their_turn() {
    let wakeup = Wakeup::default();
    let (mut history, asleep) = (SleepHistory::default(), sleep(&wakeup, Some(1)));
    wakeup.count(1);
    {
        let mut again = std::pin::pin!(wakeup.wait(&mut history, asleep));
        assert!(poll!(&mut again).is_ready());
    }
    // The caller was preempted before it sent its entry, so the worker yields to let it run.
    let mut again = std::pin::pin!(wakeup.wait(&mut history, asleep));
    assert!(poll!(&mut again).is_pending());
}

#[tokio::test]
async fn an_arrival_wakes_the_worker_although_a_caller_before_it_has_not_yet() {
    let wakeup = Wakeup::default();
    let mut history = SleepHistory::default();
    let mut woken = std::pin::pin!(wakeup.wait(&mut history, sleep(&wakeup, Some(2))));
    assert!(poll!(&mut woken).is_pending());
    // The first caller counts its entry, and is preempted before it wakes the worker.
    let first = wakeup.count(1);
    arrive(&wakeup, 1, &patient(&wakeup));
    assert!(poll!(&mut woken).is_ready());
    wakeup.sent(first, &patient(&wakeup));
}

#[tokio::test]
async fn an_entry_that_is_due_before_the_worker_looks_wakes_it() {
    let half = Duration::from_millis(500);
    let room = Some(1_000);
    assert!(!wakes(room, |_, _| {}).await);
    assert!(wakes(room, |_, it| it.window.linger = half).await);
    assert!(wakes(room, |_, it| it.max_wait = half).await);
    assert!(wakes(room, |_, it| it.slack = Some(half * 7)).await);
    assert!(!wakes(room, |_, it| it.slack = Some(half * 9)).await);
    assert!(wakes(room, |_, it| it.is_large = true).await);
    let one = NonZeroU32::MIN;
    assert!(wakes(room, |_, it| it.window.max_entries = one).await);
}

#[tokio::test]
async fn an_adaptive_entry_wakes_a_worker_that_looks_for_no_pace() {
    let room = Some(1_000);
    assert!(wakes(room, |sleep, _| sleep.is_adaptive = false).await);
    let fixed = |sleep: &mut Sleep, it: &mut Arrival| {
        (sleep.is_adaptive, it.window.close) = (false, Close::Fixed);
    };
    assert!(!wakes(room, fixed).await);
}

#[tokio::test]
async fn while_a_full_window_awaits_a_permit_only_the_longest_wait_matters() {
    let half = Duration::from_millis(500);
    let hasty = |_: &mut Sleep, it: &mut Arrival| {
        (it.window.linger, it.slack, it.is_large) = (half, Some(half), true);
    };
    assert!(!wakes(None, hasty).await);
    assert!(wakes(None, |_, it| it.max_wait = half).await);
}

#[tokio::test]
async fn what_may_fill_a_window_that_waits_for_a_permit_wakes_the_worker_and_no_haste_does() {
    let waits = |change: fn(&mut Arrival)| {
        move |sleep: &mut Sleep, it: &mut Arrival| {
            sleep.awaits_permit = true;
            change(it);
        }
    };
    assert!(wakes(Some(1), waits(|_| {})).await);
    assert!(wakes(Some(2), waits(|it| it.is_large = true)).await);
    assert!(!wakes(Some(2), waits(|it| it.window.linger = Duration::ZERO)).await);
}

#[tokio::test]
async fn who_went_by_an_earlier_look_is_taken_before_the_worker_sleeps_past_it() {
    let wakeup = Wakeup::default();
    let mut history = SleepHistory::default();
    let mut earlier = sleep(&wakeup, Some(1_000));
    earlier.timer = Some(wakeup.base + Duration::from_millis(100));
    {
        let mut woken = std::pin::pin!(wakeup.wait(&mut history, earlier));
        assert!(poll!(&mut woken).is_pending());
        let mut arrival = patient(&wakeup);
        arrival.window.linger = Duration::from_millis(500);
        arrive(&wakeup, 1, &arrival);
        assert!(poll!(&mut woken).is_pending(), "it looks before that");
    }
    // The worker has not taken the entry yet (`seen` is 0), so this longer sleep must end at once.
    wakeup.wait(&mut history, sleep(&wakeup, Some(1_000))).await;
    let mut later = sleep(&wakeup, Some(1_000));
    later.seen = 1;
    let mut woken = std::pin::pin!(wakeup.wait(&mut history, later));
    assert!(poll!(&mut woken).is_pending(), "it has taken it");
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_woke_the_worker_is_not_slept_through_although_it_could_not_be_taken_yet() {
    let wakeup = Wakeup::default();
    let (mut history, asleep) = (SleepHistory::default(), sleep(&wakeup, Some(1_000)));
    {
        let mut woken = std::pin::pin!(wakeup.wait(&mut history, asleep));
        assert!(poll!(&mut woken).is_pending());
        // This caller is preempted while it sends. Until it finishes, the worker cannot receive any
        // entry that was sent after its own.
        wakeup.count(1);
        let mut hasty = patient(&wakeup);
        hasty.slack = Some(Duration::from_millis(1));
        arrive(&wakeup, 1, &hasty);
        assert!(poll!(&mut woken).is_ready());
    }
    for seen in [0, 1] {
        let woken = wakeup.wait(&mut history, Sleep { seen, ..asleep });
        let woken = tokio::time::timeout(Duration::from_secs(9), woken).await;
        woken.expect("it wakes itself, for nobody wakes it again");
    }
    let taken = Sleep { seen: 2, ..asleep };
    let mut woken = std::pin::pin!(wakeup.wait(&mut history, taken));
    assert!(poll!(&mut woken).is_pending(), "it has taken both");
}
