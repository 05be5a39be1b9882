//! Decides what follows a failure. ARCHITECTURE.md has this as a table. PURE.

use std::{sync::Arc, time::Duration};

use ferry_layers::wire::{Plan, rules::Rules};
use ferry_policy::{Method, OnError, Retry};
use tonic::{Code, Status};

use crate::call::{
    Asked, Cause, Failure, GatewayError,
    codes::{Topic, is_too_large},
};
use crate::call::{Unbatched, rpc_status::Throttle};

/// The longest mean pause between two attempts, unless the policy begins with a longer one.
const LONGEST_BACKOFF: Duration = Duration::from_secs(1);
/// The fraction by which a pause that the upstream asks for may be lengthened.
const THROTTLE_JITTER: f64 = 0.2;

/// What a policy says about the failed batches of one method.
#[derive(Debug)]
pub(super) struct MethodErrors {
    pub(super) on_error: OnError,
    /// `None` if the layer was made without the methods' plans.
    pub(super) plan: Option<Arc<Plan>>,
}

/// What has happened to the calls that failed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempts {
    /// How many calls the last attempt had.
    pub(super) calls: usize,
    /// How many attempts they have had as they are now.
    pub(super) made: u32,
    /// An attempt before those, with a larger batch, may have been applied.
    pub(super) may_be_applied: bool,
    /// The call has left its batch for good.
    pub(super) is_unbatched: bool,
    pub(super) lone_read: LoneRead,
    /// The time that is left for all further attempts.
    pub(super) remains: Duration,
    /// A random number from 0 to 1.
    pub(super) jitter: f64,
}

/// What became of one read that was sent by itself after its batch got HTTP 504.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoneRead {
    Untried,
    /// The service answers, so the batch may have been too large.
    Served,
    /// It failed too, or could not be sent.
    Failed,
}

/// What a failure says that the upstream did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Nothing: it could not be reached, or took no calls.
    NotTaken,
    /// Nothing: it refused the batch because of some of its entries.
    Rejected,
    Unknown,
}

/// What follows a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Recovery {
    /// The callers get the status.
    Answer,
    /// The calls are resent together after this delay.
    Retry(Duration),
    Bisect,
    /// One read is sent by itself, to tell a batch that takes too long from an outage.
    TryOne,
    /// A few reads are sent apart, to see whether the status is about their keys.
    Isolate,
    /// Each call is sent as its caller's own.
    Singly(Unbatched),
    /// The call is sent as a batch of one.
    Convert,
    /// The callers are told that the outcome is unknown, and their retries share no batch.
    Conflict,
}

/// The first rule that fits applies.
pub(super) fn recover(
    method: &MethodErrors,
    failure: Failure<'_>,
    attempts: &Attempts,
) -> Recovery {
    let is_shared = attempts.calls > 1;
    let is_of_upstream = failure.asked().is_some();
    let is_own = attempts.is_unbatched || failure.asked() == Some(Asked::Unchanged);
    // Equal calls would each have got what their one copy did.
    let is_copy = method.merges_equal() && !failure.lacks_part();
    if !is_own
        && !is_copy
        && let Some(why) = method.sends_singly(failure, is_shared)
    {
        Recovery::Singly(why)
    } else if failure.lacks_part() || matches!(failure.cause, Some(Cause::PassedOn(_))) {
        Recovery::Answer
    } else if matches!(failure.cause, Some(Cause::NoOwnMethod(_))) {
        Recovery::Convert
    } else if is_shared
        && !is_copy
        && let Some(split) = method.split_for_size(failure, attempts)
    {
        split
    } else if let Some(pause) = method.pause_before_retry(failure, attempts) {
        Recovery::Retry(pause)
    } else if !is_shared || is_copy {
        Recovery::Answer
    } else if method.effect(failure) == Effect::Rejected {
        Recovery::Bisect
    } else {
        match failure.topic() {
            Topic::Outage | Topic::Overload if is_of_upstream && method.is_read() => {
                Recovery::Isolate
            }
            Topic::Record if is_of_upstream => Recovery::Conflict,
            _ => Recovery::Answer,
        }
    }
}

/// Whether the calls of a shared batch of `method` get answers of their own, if the upstream keeps
/// failing that batch with `status`. OK stands for a reply that lacks their parts.
#[doc(hidden)]
pub fn resends_apart(method: &Method, status: &Status) -> bool {
    let errors = MethodErrors {
        on_error: method.on_error.clone(),
        plan: Some(method.plan.clone()),
    };
    let assumed = match status.code() {
        Code::Ok => Cause::Unmatched { is_in_doubt: false },
        code => Cause::Upstream {
            code: code as i32,
            sent: None,
            form: Asked::Shared,
        },
    };
    let mut failure = Failure::of(status);
    failure.cause.get_or_insert(&assumed);
    let last_attempt = Attempts {
        calls: 2,
        made: u32::MAX,
        may_be_applied: false,
        is_unbatched: false,
        lone_read: LoneRead::Served,
        remains: Duration::MAX,
        jitter: 0.0,
    };
    matches!(
        recover(&errors, failure, &last_attempt),
        Recovery::Bisect | Recovery::Isolate | Recovery::Singly(_)
    )
}

impl MethodErrors {
    fn rules(&self) -> Option<&Rules> {
        self.plan.as_deref().map(Plan::rules)
    }

    pub(super) fn is_read(&self) -> bool {
        self.rules().is_some_and(|rules| rules.read)
    }

    pub(super) fn merges_equal(&self) -> bool {
        self.rules().is_some_and(|rules| rules.merges_equal)
    }

    /// Whether a lone call goes to its own method, unless it is a trial or a test.
    pub(super) fn keeps_lone_calls(&self) -> bool {
        self.rules().is_some_and(|rules| rules.lone_path.is_some())
    }

    /// Whether its batches may be retried or bisected, which takes a budget.
    pub(super) fn has_resends(&self) -> bool {
        let bisects = self.rules().is_some_and(|rules| {
            let mut errors = rules.errors.iter();
            rules.read || !rules.bisect_codes.is_empty() || errors.any(|it| it.bisect.is_some())
        });
        bisects || !self.on_error.is_final()
    }

    /// A status that ferry made itself, for a reply that it cannot read or a call that broke off,
    /// rejects nothing, whatever its code.
    pub(super) fn effect(&self, failure: Failure<'_>) -> Effect {
        let code = failure.status.code();
        let is_rejected = match failure.cause {
            Some(Cause::RejectedInReply) => true,
            Some(Cause::ReplyTooLarge) => self.is_read(),
            Some(Cause::Upstream { code: number, .. }) => self.is_rejection(failure, *number),
            // After HTTP 502 or 504, the batch may have been applied.
            Some(Cause::Gateway(gateway)) if gateway.error == GatewayError::TooLarge => {
                self.is_rejection(failure, code as i32)
            }
            _ => false,
        };
        match (is_rejected, code) {
            (true, _) => Effect::Rejected,
            (false, Code::Unavailable) => Effect::NotTaken,
            (false, _) => Effect::Unknown,
        }
    }

    /// Whether the upstream's status, which has this `number`, refuses a batch because of some of its entries.
    fn is_rejection(&self, failure: Failure<'_>, number: i32) -> bool {
        let code = failure.status.code();
        let is_retried = self.on_error.retry.iter().any(|it| it.on.contains(&code));
        let blames_read =
            failure.topic().may_blame_entries() && !is_retried || is_too_large(failure.status);
        self.on_error.bisect.contains(&code)
            || self
                .rules()
                .is_some_and(|it| it.bisect_codes.contains(&number))
            || self.is_read() && blames_read
    }

    /// Why the callers' own calls are to be sent in the place of a batch, if they are.
    fn sends_singly(&self, failure: Failure<'_>, is_shared: bool) -> Option<Unbatched> {
        let is_read = self.is_read();
        let is_unanswered = match failure.cause? {
            Cause::Unconfirmed(_) => return Some(Unbatched::Doubt),
            Cause::Unmatched { is_in_doubt: true } if is_read => return Some(Unbatched::Doubt),
            Cause::NoPart | Cause::NoBatchMethod => true,
            Cause::Unmatched { .. } => is_read,
            Cause::ReplyTooLarge => is_read && !is_shared,
            _ if failure.asked().is_some() => {
                let rules = self.rules()?;
                let says = |text: &str| failure.status.message().contains(text);
                // The caller's own method may word the error of a read differently.
                let is_about_call =
                    failure.topic().may_blame_entries() || is_too_large(failure.status);
                rules.unbatch_on.iter().any(|rule| says(&rule.message))
                    || failure.topic() == Topic::Feature && is_read
                    || failure.topic() == Topic::Credentials && is_read && rules.own_path.is_some()
                    || is_read && !is_shared && is_about_call
            }
            _ => false,
        };
        is_unanswered.then_some(Unbatched::Unanswered)
    }

    /// How a shared batch is split, if a gateway may have failed it for its size.
    fn split_for_size(&self, failure: Failure<'_>, attempts: &Attempts) -> Option<Recovery> {
        let Some(Cause::Gateway(gateway)) = failure.cause else {
            return None;
        };
        match gateway.error {
            GatewayError::TooLarge => {
                // The service has not had the whole request. With a `grpc-status`, the 413 may be
                // a translation of the service's own error.
                let is_unary = self.rules().is_none_or(|rules| rules.stream.is_none());
                let is_first = attempts.made == 1 && !attempts.may_be_applied;
                (gateway.is_plain && is_unary && is_first).then_some(Recovery::Bisect)
            }
            GatewayError::Timeout if self.is_read() => match attempts.lone_read {
                LoneRead::Untried => Some(Recovery::TryOne),
                LoneRead::Served => Some(Recovery::Bisect),
                LoneRead::Failed => None,
            },
            GatewayError::BadGateway | GatewayError::Timeout => None,
        }
    }

    /// How long to wait before the same calls are sent again, if the policy and the time allow that.
    fn pause_before_retry(&self, failure: Failure<'_>, attempts: &Attempts) -> Option<Duration> {
        let retry = self.on_error.retry.as_ref()?;
        let may_pass = matches!(failure.cause, Some(Cause::AttemptTimedOut))
            || retry.on.contains(&failure.status.code());
        if !may_pass || attempts.made >= retry.attempts {
            return None;
        }
        let asked = match Throttle::of(failure.status) {
            Throttle::After(asked) if asked < attempts.remains => asked,
            Throttle::After(_) | Throttle::Never => return None,
        };
        // Jitter only lengthens what the upstream asks for.
        let most_jitter = asked.mul_f64(THROTTLE_JITTER);
        let most_jitter = most_jitter.min((attempts.remains - asked) / 2);
        let pause = backoff(retry, attempts).max(asked + most_jitter.mul_f64(attempts.jitter));
        (pause < attempts.remains).then_some(pause)
    }
}

/// With jitter, or all batches that one failure hit would come back at once.
fn backoff(retry: &Retry, attempts: &Attempts) -> Duration {
    let doubled = retry.backoff * 2_u32.saturating_pow(attempts.made - 1);
    let mean = doubled.min(LONGEST_BACKOFF.max(retry.backoff));
    mean.mul_f64(0.5 + attempts.jitter)
}
