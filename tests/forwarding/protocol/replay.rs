//! Tests that ferry resends an idempotent forwarded call which the upstream refused, provided that
//! the call fits into the replay buffer.

use tonic::Code;

use crate::support::{
    client::{Call, with},
    echo::{Behaviour, CASE, Echo, Refusal},
    echo_sidecar::{FORWARDED, Keys, PATIENT, Sidecar, assert_echo, assert_error, item},
    until,
};

const REFUSALS: [Refusal; 2] = [Refusal::GoAway, Refusal::RefusedStream];
const WHOLE: usize = usize::MAX;

/// Begins a call whose first attempts the upstream rejects with these `refusals`.
async fn refused(refusals: &[(Refusal, usize)]) -> (Echo, Sidecar, Call) {
    let echo = Echo::start().await;
    let plan = Behaviour {
        refusals: refusals.to_vec(),
        ..Behaviour::default()
    };
    echo.plan("a", plan);
    let keys = Keys {
        upstream: "idempotent: [echo.Echo/Forwarded]",
        ..PATIENT
    };
    let ferry = Sidecar::start(echo.address, keys).await;
    let call = ferry
        .line()
        .await
        .begin(with(FORWARDED, &[(CASE, "a")]))
        .await;
    (echo, ferry, call)
}

#[tokio::test]
#[ignore = "slow"]
async fn a_large_body_is_sent_again_wherever_it_was_refused() {
    let body = item("a", 4 << 20);
    for refusal in REFUSALS {
        for after in [0, 300_000, WHOLE] {
            let (echo, _ferry, mut call) = refused(&[(refusal, after)]).await;
            call.write(body.clone(), true);
            assert_echo(&call.answer().await.unwrap(), &body);
            assert_eq!((echo.refusals_left("a"), echo.taken("a").len()), (0, 1));
        }
    }
}

#[tokio::test]
async fn an_open_stream_is_sent_again_and_goes_on() {
    let messages = [
        item("a", 10),
        item("b", 50_000),
        item("c", 10),
        item("d", 9),
    ];
    let lens = messages.each_ref().map(|message| message.len());
    for [first, second] in [REFUSALS, [REFUSALS[1], REFUSALS[0]]] {
        let refusals = [(first, lens[0]), (second, lens[0] + lens[1])];
        let (echo, _ferry, mut call) = refused(&refusals).await;
        for (message, left) in messages.iter().zip([1, 0, 0, 0]) {
            call.write(message.clone(), false);
            until("it is refused", async || echo.refusals_left("a") == left).await;
        }
        call.write(Default::default(), true);
        assert_eq!(call.answer().await.unwrap().status().code(), Code::Ok);
        let taken = echo.taken("a");
        assert!(taken.len() == 1 && taken[0].body == messages.concat());
    }
}

#[tokio::test]
async fn a_refused_body_past_the_replay_buffer_is_unavailable() {
    for refusal in REFUSALS {
        let (echo, _ferry, mut call) = refused(&[(refusal, WHOLE)]).await;
        call.write(item("a", 6 << 20), true);
        assert_error(&call.answer().await.unwrap(), Code::Unavailable, "upstream");
        assert!(echo.taken("a").is_empty());
    }
}

#[tokio::test]
async fn a_call_that_is_refused_three_times_is_unavailable() {
    for refusal in REFUSALS {
        let (echo, _ferry, mut call) = refused(&[(refusal, WHOLE); 4]).await;
        call.write(item("a", 200_000), true);
        assert_error(&call.answer().await.unwrap(), Code::Unavailable, "upstream");
        assert_eq!(echo.refusals_left("a"), 1);
    }
}
