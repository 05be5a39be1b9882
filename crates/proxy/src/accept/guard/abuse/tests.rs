//! Tests which traffic a client may keep up indefinitely, and which gets it throttled or
//! disconnected.

use proptest::prelude::*;

use super::*;
use crate::http2::frames::FRAME_HEADER;

const CONTROL: u32 = 100;
const RESETS: u32 = 10;
const STREAMS: u32 = 10_000;
/// The number of PINGs that a full bucket pays for.
const PINGS: usize = (CONTROL as u64 * BURST) as usize;
const PING_KIND: u8 = 6;

fn frame(kind: u8, flags: u8, stream: u32, payload: usize) -> Vec<u8> {
    let length = u32::try_from(payload).expect("small");
    let mut frame = length.to_be_bytes()[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.resize(FRAME_HEADER + payload, 0);
    frame
}

fn detector(now: Instant) -> AbuseDetector {
    let mut detector = AbuseDetector::new(CONTROL, RESETS, STREAMS);
    detector
        .read(&[0; PREFACE as usize], now)
        .expect("the preface");
    detector
}

fn ping() -> Vec<u8> {
    frame(PING_KIND, 0, 0, 8)
}

fn call(stream: u32) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | END_STREAM, stream, 20)
}

#[test]
fn a_burst_of_pings_is_allowed_and_time_brings_the_next() {
    let mut now = Instant::now();
    let mut detector = detector(now);
    let burst = ping().repeat(PINGS);
    assert_eq!(detector.read(&burst, now), Ok(PINGS));
    assert_eq!(detector.read(&ping(), now), Err(Abuse::Control));
    now += Duration::from_secs(1);
    assert_eq!(
        detector.read(&ping().repeat(CONTROL as usize), now),
        Ok(CONTROL as usize)
    );
    assert_eq!(detector.read(&ping(), now), Err(Abuse::Control));
}

#[test]
fn a_client_may_ping_for_every_answer_that_it_hears_for_ever() {
    let now = Instant::now();
    let mut detector = detector(now);
    for call_number in 0..10 * u32::try_from(PINGS).expect("few") {
        let call = [call(2 * call_number + 1), ping()].concat();
        detector.read(&call, now).expect("it pays for its pings");
    }
}

#[test]
fn the_answer_to_a_ping_does_not_pay_for_it() {
    let now = Instant::now();
    let mut detector = detector(now);
    let mut pings = 0;
    while detector.read(&ping(), now).is_ok() {
        assert_eq!(detector.wrote(&[0; FRAME_HEADER + 8], |_| {}), Ok(()));
        pings += 1;
        assert!(pings <= 2 * PINGS, "they go on for ever");
    }
}

#[test]
fn who_reads_a_stream_may_say_so() {
    let now = Instant::now();
    let mut detector = detector(now);
    for _ in 0..10 * PINGS {
        // ferry writes a small message, and the client then reopens the flow-control windows of
        // both the stream and the connection.
        assert_eq!(detector.wrote(&[0; FRAME_HEADER + 5 + 20], |_| {}), Ok(()));
        let updates = [frame(WINDOW_UPDATE, 0, 1, 4), frame(WINDOW_UPDATE, 0, 0, 4)];
        detector.read(&updates.concat(), now).expect("it reads");
    }
}

#[test]
fn a_client_that_measures_its_bandwidth_with_each_small_message_of_a_stream_goes_on() {
    let now = Instant::now();
    let mut detector = detector(now);
    for _ in 0..10 * PINGS {
        assert_eq!(detector.wrote(&frame(DATA, 0, 1, 6), |_| {}), Ok(()));
        let measures = [frame(WINDOW_UPDATE, 0, 0, 4), ping()].concat();
        detector.read(&measures, now).expect("it reads");
        assert_eq!(detector.wrote(&ping(), |_| {}), Ok(()));
    }
    assert!(!detector.is_throttled());
}

#[test]
fn settings_cost_what_they_are_worth() {
    let now = Instant::now();
    let mut detector = detector(now);
    let settings = frame(SETTINGS, 0, 0, 6);
    let allowed = PINGS / 10;
    // The first SETTINGS frame is free, since every client sends one.
    assert!(detector.read(&settings, now).is_ok());
    assert!(detector.read(&settings.repeat(allowed), now).is_ok());
    assert_eq!(detector.read(&settings, now), Err(Abuse::Control));
}

#[test]
fn empty_frames_and_unknown_ones_are_no_work() {
    for kind in [DATA, CONTINUATION, 0x2, 0xfa] {
        let now = Instant::now();
        let mut detector = detector(now);
        let idle = frame(kind, 0, 1, 0);
        assert!(detector.read(&idle.repeat(PINGS), now).is_ok());
        assert_eq!(detector.read(&idle, now), Err(Abuse::Control), "{kind}");
    }
}

#[test]
fn less_than_a_messages_head_is_no_work_either() {
    let now = Instant::now();
    let mut detector = detector(now);
    let allowed = PINGS * 4;
    let tiny = frame(DATA, 0, 1, 4);
    assert!(detector.read(&tiny.repeat(allowed), now).is_ok());
    assert_eq!(detector.read(&tiny, now), Err(Abuse::Control));
    // Five bytes hold an empty message, which a legitimate client may send any number of times.
    assert!(
        detector
            .read(&frame(DATA, 0, 1, 5).repeat(10 * allowed), now)
            .is_ok()
    );
    // A frame that ends its stream may have any size.
    let last = frame(DATA, END_STREAM, 1, 1);
    assert!(detector.read(&last.repeat(10 * allowed), now).is_ok());
}

#[test]
fn what_is_paid_for_is_never_held_up_and_what_is_not_is_for_a_second_at_most() {
    let mut now = Instant::now();
    let mut detector = detector(now);
    for number in 0..10_000 {
        let call = [call(2 * number + 1), ping()].concat();
        detector.read(&call, now).expect("it pays for its pings");
        assert!(!detector.is_throttled());
    }
    let rest = detector.control.tokens / PING;
    let pings = ping().repeat(usize::try_from(rest).expect("few"));
    detector.read(&pings, now).expect("a burst");
    assert!(detector.is_throttled());
    let delay = detector.throttle(now).expect("it owes");
    let most = Duration::from_secs(1);
    assert!((most / 2..=most).contains(&delay), "{delay:?}");
    now += delay;
    assert_eq!(detector.throttle(now), None);
}

#[test]
fn thousands_of_callers_that_give_up_at_once_are_not_held_up() {
    let mut now = Instant::now();
    let mut detector = detector(now);
    let streams = || (0..10_000).map(|number| 2 * number + 1);
    for stream in streams() {
        detector.read(&call(stream), now).expect("a call");
    }
    detector.accepted(10_000).expect("all of them were taken");
    now += 2 * RAPID;
    for stream in streams() {
        let reset = frame(RST_STREAM, 0, stream, 4);
        detector.read(&reset, now).expect("it waited and has left");
    }
    assert!(!detector.is_throttled() && detector.control.is_full());
    // Every call has been reset already, so further resets cost control tokens.
    let resets = frame(RST_STREAM, 0, 1, 4).repeat(PINGS * 4);
    detector.read(&resets, now).expect("a burst");
    assert!(detector.is_throttled() && detector.control.tokens == 0);
}

#[test]
fn calls_that_come_to_nothing_are_paid_for_and_those_still_on_their_way_are_not() {
    let now = Instant::now();
    let mut detector = detector(now);
    let mut stream = 1;
    let mut make = |detector: &mut AbuseDetector, calls: u32| {
        for _ in 0..calls {
            detector.read(&call(stream), now).expect("a call");
            stream += 2;
        }
    };
    make(&mut detector, 100);
    detector.accepted(100).expect("all are there");
    assert!(detector.control.is_full());
    // One more call begins, but its HEADERS frame is incomplete.
    detector.read(&call(1_001)[..12], now).expect("a beginning");
    detector.accepted(100).expect("it is not whole");
    assert!(detector.control.is_full());
    detector.read(&call(1_001)[12..], now).expect("the rest");
    detector.accepted(101).expect("now it is");
    let mut faulty = AbuseDetector::new(CONTROL, RESETS, STREAMS);
    faulty
        .read(&[0; PREFACE as usize], now)
        .expect("the preface");
    stream = 1;
    let mut calls = 0;
    while faulty.accepted(0).is_ok() {
        for _ in 0..10 {
            faulty.read(&call(stream), now).expect("a call");
            stream += 2;
            calls += 1;
        }
        assert!(calls <= 2 * PINGS, "they go on for ever");
    }
    assert!(calls >= PINGS / 2, "{calls}");
}

#[test]
fn calls_that_are_reset_as_they_are_made_end_the_connection() {
    let now = Instant::now();
    let mut detector = detector(now);
    let burst = u64::from(RESETS) * BURST;
    let ended = (0..).find(|number| {
        let stream = 2 * number + 1;
        let rapid = [call(stream), frame(RST_STREAM, 0, stream, 4)].concat();
        detector.read(&rapid, now) == Err(Abuse::Resets)
    });
    let calls: u32 = ended.expect("it ends");
    // A rapid reset costs two tokens, and its call earns one. The first call earns nothing, since
    // the bucket is full.
    assert!(
        (burst / 2..=2 * burst).contains(&u64::from(calls)),
        "{calls}"
    );
    assert!(detector.is_resetting());
}

#[test]
fn who_is_held_up_for_resets_and_never_stops_is_cut_all_the_same() {
    let mut now = Instant::now();
    let mut detector = detector(now);
    let burst = u64::from(RESETS) * BURST;
    let begun = now;
    let ended = (0..).find(|number| {
        let stream = 2 * number + 1;
        let rapid = [call(stream), frame(RST_STREAM, 0, stream, 4)].concat();
        let cut = detector.read(&rapid, now).is_err();
        // The client waits out each throttle, and then continues.
        while let Some(delay) = detector.throttle(now) {
            now += delay;
        }
        cut
    });
    let calls: u32 = ended.expect("it ends");
    let took = now - begun;
    assert!(u64::from(calls) <= 5 * burst, "{calls} calls in {took:?}");
}

#[test]
fn callers_that_gave_up_while_ferry_stood_still_do_not_cost_others_their_connection() {
    let start = Instant::now();
    let mut detector = detector(start);
    // Ten times as many rapid resets as the bucket pays for, all in one read.
    let streams = || (0..RESETS * 50).map(|number| 2 * number + 1);
    let calls = streams().flat_map(call);
    let resets = streams().flat_map(|stream| frame(RST_STREAM, 0, stream, 4));
    let waited: Vec<u8> = calls.chain(resets).collect();
    let now = start + Duration::from_secs(20);
    detector.read(&waited, now).expect("they had waited");
    assert!(!detector.is_throttled() && detector.is_resetting());
}

#[test]
fn a_client_is_pardoned_nothing_for_its_own_silence() {
    let start = Instant::now();
    let mut detector = detector(start);
    for second in 1..=20 {
        detector.look(start + Duration::from_secs(second));
    }
    let streams = (0..RESETS * 50).map(|number| 2 * number + 1);
    let flood: Vec<u8> = streams
        .flat_map(|stream| [call(stream), frame(RST_STREAM, 0, stream, 4)].concat())
        .collect();
    let read = detector.read(&flood, start + Duration::from_secs(21));
    assert_eq!(read.err(), Some(Abuse::Resets));
}

#[test]
fn a_standstill_that_a_check_finds_counts_for_what_is_read_next_and_for_nothing_later() {
    let start = Instant::now();
    let at = |second| start + Duration::from_secs(second);
    let streams = (0..RESETS * 50).map(|number| 2 * number + 1);
    let resets: Vec<u8> = streams
        .flat_map(|stream| [call(stream), frame(RST_STREAM, 0, stream, 4)].concat())
        .collect();
    let frames = RESETS as usize * 100;
    for (last_check, read) in [(20, Ok(frames)), (21, Err(Abuse::Resets))] {
        let mut detector = detector(start);
        for second in 20..=last_check {
            detector.look(at(second));
            // The connection writes replies, and finds nothing to read yet.
            detector.caught_up();
        }
        assert_eq!(detector.read(&resets, at(last_check)), read);
    }
}

#[test]
fn half_a_frame_is_not_late_because_ferry_stood_still() {
    let start = Instant::now();
    let at = |second| start + Duration::from_secs(second);
    let within = Duration::from_secs(10);
    let mut detector = detector(start);
    detector.read(&ping()[..9], start).expect("a head");
    detector.look(at(20));
    assert!(!detector.is_incomplete_for(within, at(20)));
    for second in 21..=30 {
        detector.look(at(second));
    }
    assert!(detector.is_incomplete_for(within, at(30)));
}

#[test]
fn a_client_that_hedges_every_call_goes_on() {
    let now = Instant::now();
    let mut detector = detector(now);
    for number in 0..10_000 {
        let (kept, hedged) = (4 * number + 1, 4 * number + 3);
        let both = [call(kept), call(hedged), frame(RST_STREAM, 0, hedged, 4)];
        detector.read(&both.concat(), now).expect("half are kept");
    }
}

#[test]
fn a_client_that_leaves_each_stream_as_soon_as_it_is_answered_goes_on() {
    let now = Instant::now();
    let mut detector = detector(now);
    for number in 0..10_000 {
        let stream = 2 * number + 1;
        detector.read(&call(stream), now).expect("a call");
        assert_eq!(
            detector.wrote(&frame(HEADERS, END_HEADERS, stream, 40), |_| {}),
            Ok(())
        );
        let reset = frame(RST_STREAM, 0, stream, 4);
        detector.read(&reset, now).expect("it has its answer");
    }
    assert!(!detector.is_throttled());
}

#[test]
fn impatient_callers_that_all_give_up_go_on() {
    let mut now = Instant::now();
    let mut detector = detector(now);
    let mut stream = 1;
    for _ in 0..1_000 {
        let calls: Vec<u32> = (0..32).map(|number| stream + 2 * number).collect();
        stream += 64;
        for call_stream in &calls {
            detector.read(&call(*call_stream), now).expect("a call");
        }
        now += 2 * RAPID;
        for call_stream in calls {
            detector
                .read(&frame(RST_STREAM, 0, call_stream, 4), now)
                .expect("it waited and has left");
        }
    }
    assert!(!detector.is_resetting());
}

#[test]
fn what_is_half_there_is_timed_from_its_own_beginning() {
    let start = Instant::now();
    let at = |ms| start + Duration::from_millis(ms);
    let within = Duration::from_millis(100);
    let mut detector = detector(start);
    let open = frame(HEADERS, END_STREAM, 1, 10);
    detector.read(&open[..4], at(0)).expect("a beginning");
    assert!(!detector.is_incomplete_for(within, at(99)));
    assert!(detector.is_incomplete_for(within, at(100)));
    // The frame is complete, but its header block continues.
    detector.read(&open[4..], at(50)).expect("the frame");
    let more = frame(CONTINUATION, 0, 1, 10);
    detector.read(&more, at(90)).expect("some more of it");
    assert!(detector.is_incomplete_for(within, at(100)));
    let last = frame(CONTINUATION, END_HEADERS, 1, 10);
    detector.read(&last, at(99)).expect("the end of it");
    assert!(!detector.is_incomplete_for(within, at(10_000)));
    // The timeout starts again for each new frame.
    detector.read(&ping()[..9], at(200)).expect("a head");
    assert!(!detector.is_incomplete_for(within, at(299)));
}

proptest! {
    #[test]
    fn it_sees_the_same_in_whatever_pieces_bytes_come(
        frames in prop::collection::vec((0_u8..12, any::<u8>(), 0_u32..9, 0_usize..40), 0..60),
        pieces in prop::collection::vec(1_usize..30, 1..40),
    ) {
        let now = Instant::now();
        let bytes: Vec<u8> = frames
            .iter()
            .flat_map(|(kind, flags, stream, len)| frame(*kind, *flags, *stream, *len))
            .collect();
        let (mut whole, mut parted) = (detector(now), detector(now));
        let seen = whole.read(&bytes, now);
        let mut rest = &bytes[..];
        let mut counted = Ok(0);
        for piece in pieces.iter().cycle() {
            if rest.is_empty() || counted.is_err() {
                break;
            }
            let (part, later) = rest.split_at(rest.len().min(*piece));
            rest = later;
            counted = parted.read(part, now).map(|frames| frames + counted.expect("it goes on"));
        }
        prop_assert_eq!(seen, counted);
        prop_assert_eq!(whole.is_incomplete(), parted.is_incomplete());
        prop_assert_eq!(whole.control.tokens, parted.control.tokens);
        prop_assert_eq!(whole.resets.tokens, parted.resets.tokens);
        prop_assert_eq!(whole.open(), parted.open());
    }
}
