//! Maps the errors of reading, checking and batching a call to the gRPC statuses that callers get.

use std::time::Duration;

use ferry_layers::batch::BatchError;
use ferry_wire::{ScanError, frame::FrameError};
use tonic::{Code, Status, metadata::MetadataValue};

pub use ferry_policy::ShedAnswer;

use super::inflate::InflateError;

/// The trailer that tells a client when to try again, in milliseconds.
pub const PUSHBACK: &str = "grpc-retry-pushback-ms";

/// The most bytes of a caller's own text that an error response quotes. The limit is low because a
/// response stays in memory until it is read.
const EXCERPT: usize = 200;

/// Truncates a caller's text to the length that an error response may quote.
#[must_use]
pub fn excerpt(said: &str) -> &str {
    &said[..said.floor_char_boundary(EXCERPT)]
}

/// Returns the status for a call whose body is not exactly one message. gRPC specifies
/// UNIMPLEMENTED for a wrong number of messages, and INTERNAL for a broken frame.
#[must_use]
pub fn of_frame(error: FrameError) -> Status {
    let code = match error {
        FrameError::NoMessage | FrameError::MoreThanOne(_) => Code::Unimplemented,
        FrameError::Truncated { .. } | FrameError::Flag(_) => Code::Internal,
    };
    Status::new(code, error.to_string())
}

/// Returns the status for a message that is not valid for its method, and so cannot be part of any
/// batch.
#[must_use]
pub fn of_scan(error: &ScanError) -> Status {
    Status::new(Code::InvalidArgument, error.to_string())
}

/// Returns the status for a message that cannot be decompressed.
#[must_use]
pub fn of_inflate(error: &InflateError) -> Status {
    let code = match error {
        InflateError::TooLarge { .. } => Code::ResourceExhausted,
        InflateError::Broken { .. } => Code::Internal,
    };
    Status::new(code, error.to_string())
}

/// Returns the status for a message that exceeds its method's size limit.
#[must_use]
pub fn too_large(bytes: usize, bound: usize) -> Status {
    Status::new(
        Code::ResourceExhausted,
        format!(
            "message of at least {bytes} bytes: must be at most {bound}; send less, or raise \
             max_message_bytes in the policy"
        ),
    )
}

/// Returns the status for a message that did not arrive in full before the caller's deadline or
/// `guards.message_timeout`.
#[must_use]
pub fn message_timeout() -> Status {
    let what = "the message did not arrive completely in time; send it faster, or raise the call's \
                deadline or guards.message_timeout in the policy";
    Status::new(Code::DeadlineExceeded, what)
}

/// Returns the status for a partly received message, on a connection whose unfinished messages
/// exceed its share of memory.
#[must_use]
pub fn too_many_unfinished() -> Status {
    let what = "unfinished messages hold too much memory, and this connection has more than its \
                share of them; finish one message before you begin the next, or raise \
                guards.max_unfinished_bytes in the policy";
    Status::new(Code::ResourceExhausted, what)
}

/// Returns the status that a client gets instead of a reply while its unread replies exceed its
/// share of memory.
#[must_use]
pub fn too_many_unread() -> Status {
    let what = "unread answers hold too much memory, and this connection has more than its share \
                of them; read the answers before you make more calls, or raise \
                guards.max_unfinished_bytes in the policy";
    Status::new(Code::ResourceExhausted, what)
}

/// Returns the status for a call to which the batch layer returned `error`.
///
/// `spread` is a random number from 0 to 1 that sets this caller's jitter of the pushback, so that
/// callers that are rejected together do not retry together.
#[must_use]
pub fn of_batch(error: BatchError<Status>, shed: ShedAnswer, spread: f64) -> Status {
    match error {
        BatchError::Upstream(mut status) => {
            let pushback_value = status.metadata().get(PUSHBACK);
            let pushback_value = pushback_value
                .and_then(|pushback_value| pushback_value.to_str().ok()?.parse().ok());
            // A negative pushback forbids a retry, and stays unchanged. Jitter only lengthens a
            // positive one, by up to half, since the upstream wants no call any earlier.
            if let Some(pushback_value) =
                pushback_value.filter(|pushback_value| *pushback_value > 0)
            {
                let pushback =
                    pushback_ms(Duration::from_millis(pushback_value), 0.5 + spread / 2.0);
                status
                    .metadata_mut()
                    .insert(PUSHBACK, MetadataValue::from(pushback));
            }
            status
        }
        BatchError::Own(status) => status,
        BatchError::DeadlineExceeded => Status::new(Code::DeadlineExceeded, error.to_string()),
        BatchError::TimedOut => Status::deadline_exceeded(format!(
            "{error}; a batch ends at its callers' deadlines, or after upstream.batch_timeout"
        )),
        BatchError::Closed => Status::new(Code::Unavailable, error.to_string()),
        BatchError::Unsplittable { .. } => Status::new(Code::Internal, error.to_string()),
        BatchError::Shed { retry_after, .. } => {
            of_shed(error.to_string(), shed, retry_after, spread)
        }
        // `Unanswered`, and any other error that leaves the outcome unknown.
        _ => Status::new(Code::Unknown, error.to_string()),
    }
}

pub(crate) fn of_shed(
    message: String,
    shed: ShedAnswer,
    retry_after: Duration,
    spread: f64,
) -> Status {
    let mut status = Status::new(shed.code, message);
    if shed.pushback {
        let pushback = pushback_ms(retry_after, spread);
        status
            .metadata_mut()
            .insert(PUSHBACK, MetadataValue::from(pushback));
    }
    status
}

/// Returns whether the upstream's status says that nothing took effect.
pub(crate) fn is_refusal(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::InvalidArgument | Code::Unauthenticated | Code::PermissionDenied
    )
}

/// Returns `drain` times `0.5 + spread`, in milliseconds, and at least 1. For a shed call, `drain`
/// is the time that the backlog takes to clear.
fn pushback_ms(drain: Duration, spread: f64) -> u64 {
    let jittered = drain.mul_f64(0.5 + spread.clamp(0.0, 1.0));
    u64::try_from(jittered.as_millis())
        .unwrap_or(u64::MAX)
        .max(1)
}

#[cfg(test)]
mod tests {
    use ferry_layers::{
        batch::ShedReason::{Deadline, QueueBytes, QueueWait},
        internal::shed_error,
    };

    use super::*;

    const SHED: ShedAnswer = ShedAnswer {
        code: Code::ResourceExhausted,
        pushback: true,
    };

    #[test]
    fn pushback_is_jittered_per_caller() {
        let pushback_value = |spread| {
            let status = of_batch(
                shed_error(QueueWait, Duration::from_millis(100)),
                SHED,
                spread,
            );
            let pushback = status.metadata().get(PUSHBACK).expect("it was asked for");
            pushback.to_str().expect("a number").to_owned()
        };
        assert_eq!(pushback_value(0.0), "50");
        assert_eq!(pushback_value(0.5), "100");
        assert_eq!(pushback_value(1.0), "150");
    }

    #[test]
    fn whatever_the_reason_for_shedding_the_policys_status_is_told_with_a_pushback() {
        for reason in [QueueBytes, QueueWait, Deadline] {
            // Even if the backlog is nearly gone, the pushback is not zero.
            let status = of_batch(shed_error(reason, Duration::ZERO), SHED, 0.5);
            assert_eq!(status.code(), Code::ResourceExhausted, "{reason:?}");
            let pushback = status.metadata().get(PUSHBACK).expect("it was asked for");
            assert_eq!(pushback.to_str().expect("a number"), "1", "{reason:?}");
        }
    }

    #[test]
    fn a_policy_can_shed_with_unavailable_and_without_pushback() {
        let quiet = ShedAnswer {
            code: Code::Unavailable,
            pushback: false,
        };
        let status = of_batch(
            shed_error(QueueBytes, Duration::from_millis(100)),
            quiet,
            0.5,
        );
        assert_eq!(status.code(), Code::Unavailable);
        assert!(status.metadata().get(PUSHBACK).is_none());
    }

    #[test]
    fn a_call_that_may_have_taken_effect_is_never_told_to_come_again() {
        let (entries, parts) = (2, 1);
        for (error, code) in [
            (BatchError::DeadlineExceeded, Code::DeadlineExceeded),
            (BatchError::TimedOut, Code::DeadlineExceeded),
            (BatchError::Unsplittable { entries, parts }, Code::Internal),
            (BatchError::Unanswered, Code::Unknown),
        ] {
            let status = of_batch(error, SHED, 0.5);
            assert_eq!(status.code(), code, "{status}");
        }
    }

    #[test]
    fn a_failed_batch_gives_each_caller_code_message_and_details() {
        let upstream = Status::with_details(Code::Aborted, "why", bytes::Bytes::from_static(b"d"));
        let status = of_batch(BatchError::Upstream(upstream), SHED, 0.5);
        assert_eq!(
            (status.code(), status.message(), status.details()),
            (Code::Aborted, "why", &b"d"[..])
        );
    }
}
