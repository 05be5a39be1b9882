//! The checks of `upstream.validate`. They come before a call is routed, so they hold whether it
//! is then batched, sent unbatched or forwarded.

use bytes::Bytes;
use ferry_policy::{Layout, Mode, Policy};
use http::HeaderMap;
use prometheus::{IntCounter, IntCounterVec};
use tonic::Status;

use super::{
    inspect::{self, Unread},
    robustmq::{Check, METHODS},
};
use crate::{call::inflate::Encoding, clients::ReadBudget};

/// The most bytes of a message whose method the policy does not list. It is gRPC's default.
const MESSAGE_BYTES: usize = 4 << 20;

/// Checks the calls of one method.
#[derive(Clone, Debug)]
pub struct Validator {
    pub(super) path: &'static str,
    check: Check,
    layout: Layout,
    pub(super) max_message_bytes: usize,
    /// Whether a call that fails is refused. Otherwise it is only counted.
    pub(super) refuses: bool,
    failures: IntCounter,
}

impl Validator {
    /// The validators that `policy` asks for. `failures` counts by action.
    pub fn all(policy: &Policy, failures: &IntCounterVec) -> Vec<Self> {
        let Some(layout) = policy.extensions().validate else {
            return Vec::new();
        };
        let has = |mode| policy.methods.iter().any(|method| method.mode == mode);
        let only_observes = has(Mode::Observe) && !has(Mode::Enforce);
        let new = |(path, check)| {
            let listed = policy.methods.iter().find(|method| method.path == path);
            let refuses = !only_observes && listed.is_none_or(|m| m.mode != Mode::Observe);
            let action = if refuses { "refused" } else { "forwarded" };
            Self {
                path,
                check,
                layout,
                max_message_bytes: listed.map_or(MESSAGE_BYTES, |m| m.max_message_bytes),
                refuses,
                failures: failures.with_label_values(&[action]),
            }
        };
        METHODS.map(new).into()
    }

    /// Checks the whole `body` of a call, whatever its content type says: the server does not
    /// look at that.
    ///
    /// # Errors
    /// The status to refuse the call with. A body that cannot be read cannot be let through.
    pub(super) fn check(
        &self,
        headers: &HeaderMap,
        body: &Bytes,
        budget: &ReadBudget,
    ) -> Result<(), Status> {
        let encoding = || Encoding::of(headers);
        let checked = match inspect::message(body, self.max_message_bytes, encoding, budget) {
            Ok(message) => (self.check)(&message, self.layout).map_err(Status::invalid_argument),
            Err(Unread::Compressed) if encoding() == Encoding::Other => Err(Status::unimplemented(
                "the policy validates this method's calls; compress them with gzip or deflate",
            )),
            Err(Unread::Compressed) => Err(Status::unavailable(
                "too many compressed messages wait to be validated; try again",
            )),
            Err(Unread::TooLarge(status) | Unread::Broken(status)) => Err(status),
        };
        checked.or_else(|status| {
            self.failures.inc();
            if self.refuses { Err(status) } else { Ok(()) }
        })
    }
}
