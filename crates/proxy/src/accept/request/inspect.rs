//! Inspects the body of a call, wherever the call then goes: takes it out of its frame, decodes
//! it if it is compressed, and scans it by its method's plan.

use bytes::Bytes;
use ferry_base::command::{Expansion, Kind};
use ferry_layers::{
    clock::now,
    wire::{
        Form, Piece, Plan, Scan,
        frame::{self, Unary},
    },
};
use tonic::Status;

use crate::{
    call::{
        DECODERS,
        inflate::{Encoding, InflateError},
        status,
    },
    clients::ReadBudget,
};

/// What a body turns out to be.
pub(crate) enum Finding {
    /// Its message may share a batch.
    Merge(Piece),
    /// It cannot share a batch, for this reason, and is forwarded. The message is given if it
    /// has the single form: it is then forwarded in the batch form ([`lifted`]).
    Alone(&'static str, Option<Bytes>),
    /// It cannot be a call of this method. Only its caller is told.
    Refused(Status),
}

/// Why a compressed message goes alone: ferry does not know its encoding, and the upstream
/// may; or too many others wait to be decoded.
const COMPRESSED: &str = "compressed";
/// Why a call goes alone if ferry cannot read it: the upstream's parser decides.
pub(super) const UNREADABLE: &str = "unreadable";
/// Why a call goes alone if it is larger than ferry reads by default.
pub(super) const TOO_LARGE: &str = "too_large";
/// The most compressed bytes that are decoded while the thread's other tasks wait: about ten
/// milliseconds at worst.
const SHORT: usize = 8 << 10;

/// Inspects the body of a unary call. `plan` scans the messages of its method, `bound` is the
/// most bytes that they may have, and `encoding` says how they are compressed. What is decoded
/// counts towards the `budget` of the call's client.
pub(crate) fn inspect(
    plan: &Plan,
    bound: usize,
    encoding: impl FnOnce() -> Encoding,
    budget: &ReadBudget,
    body: &Bytes,
) -> Finding {
    let rules = plan.rules();
    let unreadable = |status| match rules.forwards_unreadable {
        true => Finding::Alone(UNREADABLE, None),
        false => Finding::Refused(status),
    };
    let message = match message(body, bound, encoding, budget) {
        Ok(message) => message,
        Err(Unread::Compressed) => return Finding::Alone(COMPRESSED, None),
        Err(Unread::TooLarge(_)) if rules.forwards_oversized => {
            return Finding::Alone(TOO_LARGE, None);
        }
        Err(Unread::TooLarge(status)) => return Finding::Refused(status),
        Err(Unread::Broken(status)) => return unreadable(status),
    };
    match plan.scan(&message) {
        // Its refusal must not become that of a batch.
        Ok(Scan::Merge(_)) if rules.saves_offsets && expands_too_much(&message) => {
            Finding::Alone(TOO_LARGE, None)
        }
        Ok(Scan::Merge(piece)) => Finding::Merge(piece),
        Ok(Scan::Alone(reason, form)) => {
            let single = (form == Form::Single).then_some(message);
            Finding::Alone(plan.label(reason), single)
        }
        Err(error) => unreadable(status::of_scan(&error)),
    }
}

/// Why a body yields no message.
pub(super) enum Unread {
    /// ferry does not know its encoding, or too many others wait to be decoded.
    Compressed,
    TooLarge(Status),
    Broken(Status),
}

/// The one message of `body`, decompressed.
#[inline]
pub(super) fn message(
    body: &Bytes,
    bound: usize,
    encoding: impl FnOnce() -> Encoding,
    budget: &ReadBudget,
) -> Result<Bytes, Unread> {
    let bytes = match frame::unary(body) {
        Ok(Unary::Message(message)) => return Ok(message),
        Ok(Unary::Compressed(bytes)) => bytes,
        Err(error) => return Err(Unread::Broken(status::of_frame(error))),
    };
    let begun = now();
    let inflate = || encoding().inflate(&bytes, bound);
    let inflated = match bytes.len() > SHORT {
        true => DECODERS.run(inflate).flatten(),
        false => inflate(),
    };
    let inflated = inflated.ok_or(Unread::Compressed)?;
    // A message that is refused may have been decoded up to its bound. One that decodes to
    // little may have taken long all the same, so a nanosecond counts as a byte.
    let took = usize::try_from((now() - begun).as_nanos()).unwrap_or(bound);
    budget.spend_decoded(inflated.as_ref().map_or(bound, Bytes::len).max(took));
    inflated.map_err(|error| match error {
        InflateError::TooLarge { .. } => Unread::TooLarge(status::of_inflate(&error)),
        InflateError::Broken { .. } => Unread::Broken(status::of_inflate(&error)),
    })
}

fn expands_too_much(offsets: &[u8]) -> bool {
    let expansion = Expansion::of(Kind::SaveOffsetData, offsets);
    expansion.oversized.is_some()
}

/// A message of the single form turned into the batch form, with one entry, in its frame.
pub(super) fn lifted(plan: &Plan, message: &[u8]) -> Bytes {
    frame::framed(&plan.lifted(message))
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{Arc, mpsc},
        time::Duration,
    };

    use ferry_policy::Policy;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn while_a_long_message_is_decoded_the_other_tasks_of_its_thread_go_on() {
        let plan = Arc::clone(&Policy::embedded().methods[0].plan);
        let mut body = frame::framed(&[0; 2 * SHORT]).to_vec();
        body[0] = 1; // it is compressed
        let body = Bytes::from(body);
        let (other, heard) = mpsc::channel();
        let inspecting = tokio::spawn(async move {
            tokio::spawn(async move { other.send(()) });
            let mut went_on = false;
            // Stands for a message that takes as long.
            let encoding = || {
                went_on = heard.recv_timeout(Duration::from_secs(10)).is_ok();
                Encoding::Gzip
            };
            inspect(&plan, 1 << 20, encoding, &ReadBudget::default(), &body);
            went_on
        });
        assert!(inspecting.await.expect("it is refused"));
    }
}
