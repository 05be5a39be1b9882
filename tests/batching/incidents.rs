//! Tests that 30 s after an incident, a running ferry does as well as a restarted one.
//!
//! Each row of `incidents!` is a fault of the server that begins at ferry's start or later, after
//! which the server is healthy. A whole sidecar runs between a client and that server, over Unix
//! sockets and in virtual time.

mod scene;
mod server;

use std::time::Duration;

use tonic::Code;

use self::{
    scene::{Method, Scene},
    server::{Capacity, Fault},
};

/// The start time of a fault that does not begin with the run.
const LATER: Duration = Duration::from_secs(6);
/// How long ferry may need to recover.
const RECOVERY: Duration = Duration::from_secs(30);
/// The share of calls that may fail after the recovery.
const MAX_FAILED: f64 = 0.02;
/// The longest pushback that ferry may ask for.
const MAX_PUSHBACK: Duration = Duration::from_secs(3);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A serial server, which can carry its load only in batches.
const SERIAL: Scene = Scene {
    capacity: Capacity {
        workers: 1,
        per_request: ms(80),
        per_entry: ms(0),
    },
    methods: &[Method::Read, Method::Write],
    calls_per_second: 40.0,
    timeout: ms(2_000),
    sends_deadline: true,
    rule: "",
};
const SERIAL_WITHOUT_DEADLINES: Scene = Scene {
    sends_deadline: false,
    ..SERIAL
};
/// A model server, whose callers time out after only twice its latency.
const MODEL: Scene = Scene {
    capacity: Capacity {
        workers: 1_000,
        per_request: ms(1_500),
        per_entry: ms(0),
    },
    methods: &[Method::Read],
    timeout: ms(3_000),
    ..SERIAL
};
const MODEL_WITH_LINGER: Scene = Scene {
    rule: "window: {linger: 5ms}",
    ..MODEL
};
/// A server with costly entries, which answers only small batches in time.
const COSTLY: Scene = Scene {
    capacity: Capacity {
        workers: 1_000,
        per_request: ms(0),
        per_entry: ms(300),
    },
    methods: &[Method::Read],
    calls_per_second: 20.0,
    ..SERIAL_WITHOUT_DEADLINES
};
/// A slow, parallel server whose method is limited but not batched.
const LIMITED: Scene = Scene {
    capacity: Capacity {
        workers: 1_000,
        per_request: ms(2_000),
        per_entry: ms(0),
    },
    methods: &[Method::Limited],
    calls_per_second: 10.0,
    timeout: ms(5_000),
    ..SERIAL
};
const SERIAL_AND_LIMITED: Scene = Scene {
    capacity: Capacity {
        per_request: ms(40),
        ..SERIAL.capacity
    },
    methods: &[Method::Limited],
    calls_per_second: 15.0,
    ..SERIAL
};

/// Runs `scene` with a `fault` that starts at `begins` and lasts `seconds`, and asserts that ferry
/// recovers.
async fn recovers(scene: Scene, fault: Fault, begins: Duration, seconds: u64) {
    let ends = begins + Duration::from_secs(seconds);
    let calls = scene
        .play(Some((fault, begins..ends)), ends + RECOVERY)
        .await;
    assert!(calls.met_fault, "no request met {fault:?}");
    let pushback = calls.longest_pushback;
    assert!(pushback <= MAX_PUSHBACK, "a pushback of {pushback:?}");
    let failed = calls.failed;
    assert!(
        failed <= MAX_FAILED,
        "{:.0} % of the calls fail {RECOVERY:?} after {fault:?}",
        100.0 * failed
    );
}

/// Generates two tests for each row: `at_start` and `later`.
macro_rules! incidents {
    ($($name:ident: $scene:expr, $fault:expr, $seconds:expr;)*) => {$(
        mod $name {
            use super::*;

            #[tokio::test(start_paused = true)]
            #[ignore = "slow"]
            async fn at_start() {
                recovers($scene, $fault, Duration::ZERO, $seconds).await;
            }

            #[tokio::test(start_paused = true)]
            #[ignore = "slow"]
            async fn later() {
                recovers($scene, $fault, LATER, $seconds).await;
            }
        }
    )*};
}

incidents! {
    unavailable: SERIAL, Fault::Status(Code::Unavailable), 10;
    exhausted: SERIAL, Fault::Status(Code::ResourceExhausted), 10;
    internal: SERIAL, Fault::Status(Code::Internal), 10;
    unauthenticated: SERIAL, Fault::Status(Code::Unauthenticated), 10;
    batches_denied: SERIAL, Fault::OfBatches(Code::PermissionDenied), 10;
    batches_denied_without_deadlines:
        SERIAL_WITHOUT_DEADLINES, Fault::OfBatches(Code::PermissionDenied), 10;
    batches_invalid: SERIAL, Fault::OfBatches(Code::InvalidArgument), 10;
    batches_crash: SERIAL, Fault::OfBatches(Code::Internal), 10;
    stub: SERIAL, Fault::OfBatches(Code::Unimplemented), 10;
    rotated_key: SERIAL, Fault::RotatedKey, 5;
    body_limit: SERIAL, Fault::BodyLimit, 10;
    gateway_timeout: SERIAL, Fault::Http(504), 10;
    stall: SERIAL, Fault::Stall, 6;
    stall_of_a_limited_method: SERIAL_AND_LIMITED, Fault::Stall, 6;
    slow_model: MODEL, Fault::Takes(ms(6_000)), 6;
    slow_model_with_linger: MODEL_WITH_LINGER, Fault::Takes(ms(6_000)), 6;
    slow_with_costly_entries: COSTLY, Fault::Takes(ms(6_000)), 6;
    refusals_of_a_limited_method: LIMITED, Fault::Status(Code::ResourceExhausted), 4;
}

/// Checks the baseline: a fresh ferry must serve each scene, or a row would demand more than a
/// restart achieves.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_restarted_ferry_serves_each_scene() {
    for scene in [
        SERIAL,
        SERIAL_WITHOUT_DEADLINES,
        SERIAL_AND_LIMITED,
        MODEL,
        MODEL_WITH_LINGER,
        COSTLY,
        LIMITED,
    ] {
        let failed = scene.play(None, RECOVERY).await.failed;
        assert!(failed <= MAX_FAILED, "{failed} of {scene:?}");
    }
}
