//! Tests which connections are refused more streams or bytes when a listener is at its limits.

use super::*;

pub(super) fn clients(
    guards: &Arc<Guards>,
    connections: usize,
) -> (Arc<Clients>, Vec<Arc<ClientConnection>>) {
    let clients = Clients::of_a_test();
    let admit = |n: usize| clients.admit(n.to_string(), Arc::clone(guards));
    let accepted = (0..connections).map(admit).collect();
    (clients, accepted)
}

#[test]
fn whoever_comes_among_many_may_hold_less() {
    let guards = Arc::new(Guards::default());
    let (_clients, accepted) = clients(&guards, 1_000);
    let share = accepted[0].share_of_bytes();
    assert_eq!(share, guards.max_unfinished_bytes / 1_000);
}

#[test]
fn who_takes_much_is_refused_more_and_who_takes_little_is_not() {
    let guards = Arc::new(Guards {
        max_streams_total: 100,
        ..Guards::default()
    });
    let (_clients, accepted) = clients(&guards, 4);
    accepted[0].set_streams(97);
    accepted[1].set_streams(2);
    assert!(!accepted[0].exceeds_stream_share(), "there is room");
    accepted[2].set_streams(1);
    assert!(accepted[0].exceeds_stream_share());
    assert!(
        !accepted[1].exceeds_stream_share()
            && !accepted[2].exceeds_stream_share()
            && !accepted[3].exceeds_stream_share()
    );
    accepted[0].set_streams(96);
    assert!(!accepted[0].exceeds_stream_share(), "there is room again");
}

#[test]
fn who_has_no_call_open_may_make_one_however_many_are_connected() {
    let guards = Arc::new(Guards {
        max_streams_total: 2,
        ..Guards::default()
    });
    let (_clients, accepted) = clients(&guards, 3);
    accepted[0].set_streams(2);
    assert!(accepted[0].exceeds_stream_share());
    assert!(!accepted[1].exceeds_stream_share());
}

#[test]
fn what_a_connection_took_is_free_when_it_is_gone() {
    let guards = Arc::new(Guards {
        max_streams_total: 10,
        max_unfinished_bytes: 10,
        ..Guards::default()
    });
    let (clients, mut accepted) = clients(&guards, 2);
    accepted[0].set_streams(10);
    let mut half = Unfinished::new(Arc::clone(&accepted[0]));
    assert!(!half.grow_to(10));
    accepted[1].set_streams(6);
    assert!(accepted[1].exceeds_stream_share());
    drop(half);
    accepted.remove(0);
    assert!(!accepted[0].exceeds_stream_share());
    assert_eq!(clients.usage.unfinished_bytes.load(Relaxed), 0);
    assert_eq!(clients.usage.streams.load(Relaxed), 6);
}

#[test]
fn who_uploads_much_may_go_on_calling_and_who_reads_nothing_may_not() {
    let guards = Arc::new(Guards {
        max_unfinished_bytes: 2 * SMALL,
        ..Guards::default()
    });
    let (_clients, accepted) = clients(&guards, 1);
    let mut upload = Unfinished::new(Arc::clone(&accepted[0]));
    assert!(!upload.grow_to(2 * SMALL));
    assert!(!accepted[0].exceeds_unread_share());
    drop(upload);
    let answers = [(); 2].map(|()| accepted[0].hold_unread(vec![0; SMALL].into()));
    assert!(accepted[0].exceeds_unread_share());
    drop(answers);
    assert!(!accepted[0].exceeds_unread_share());
}

#[test]
fn half_a_message_counts_as_much_as_has_come_of_it() {
    let guards = Arc::new(Guards {
        max_unfinished_bytes: 100,
        ..Guards::default()
    });
    let (_clients, accepted) = clients(&guards, 2);
    let mut large = Unfinished::new(Arc::clone(&accepted[0]));
    let mut small = Unfinished::new(Arc::clone(&accepted[1]));
    assert!(large.grow_to(40) && large.grow_to(90));
    assert!(small.grow_to(10), "the other has more than its share");
    assert!(!large.grow_to(91));
    assert!(small.grow_to(40));
}

#[test]
fn an_answer_that_callers_share_counts_once_until_the_last_has_read_it() {
    let (_clients, accepted) = clients(&Arc::default(), 1);
    let answer = Bytes::from(vec![0; SMALL]);
    let [first, last] = [(); 2].map(|()| accepted[0].hold_shared(answer.clone()));
    assert_eq!(last.as_ptr(), answer.as_ptr());
    for held in [first, last] {
        assert_eq!(accepted[0].unread.load(Relaxed), SMALL);
        drop(held);
    }
    assert_eq!(accepted[0].unread.load(Relaxed), 0);
}
