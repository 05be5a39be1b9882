//! Finds out what a call is: takes its message out of the frame, decodes it if it is compressed,
//! checks it, and scans it by its method's plan.

use std::sync::Arc;

use bytes::Bytes;
use ferry_layers::{
    clock::now,
    wire::{
        Form, Piece, Plan, Scan,
        frame::{self, HEADER, Unary},
        rules::Learned,
    },
};
use ferry_policy::{Check, MetadataRules, OnFailure, RouteSpec};
use http::{HeaderMap, HeaderName, request::Parts};
use tonic::Status;

use super::{
    caller::{self, AloneKey, Caller},
    decide::{Finding, Reason},
    table::MethodRoute,
};
use crate::{
    call::{
        DECODERS,
        inflate::{Encoding, InflateError},
        status,
    },
    clients::ReadBudget,
    learned::{Knowledge, MethodKnowledge},
};

/// The most compressed bytes that are decoded while the thread's other tasks wait: about ten
/// milliseconds at worst.
const SHORT: usize = 8 << 10;

/// A finding, and what was learned on the way to it.
#[derive(Default)]
pub(crate) struct Inspected {
    /// Its scanned message and its caller, if it is mergeable.
    pub(crate) call: Option<(Piece, Caller)>,
    pub(crate) knowledge: Option<Arc<Knowledge>>,
    /// Its message, if that has the single form and it is not mergeable.
    pub(crate) single_form: Option<Bytes>,
    /// How many entries it has; one if they were not read.
    pub(crate) entries: u32,
    /// The metadata key that keeps it apart.
    pub(crate) key: Option<HeaderName>,
    /// What its caller is told if it is refused.
    pub(crate) refusal: Option<Box<Status>>,
}

impl Inspected {
    /// A call of which no more is known than this.
    pub(crate) fn only(finding: Finding, refusal: Option<Status>) -> (Finding, Self) {
        let refusal = refusal.map(Box::new);
        (
            finding,
            Self {
                entries: 1,
                refusal,
                ..Self::default()
            },
        )
    }

    /// The body to send singly, if it is not the one that came: the batch form is the only one that
    /// newer services know.
    pub(crate) fn lifted(&self, plan: &Plan) -> Option<Bytes> {
        let piece = self.call.as_ref().map(|(piece, _)| piece);
        let single = piece.filter(|piece| piece.form() == Form::Single);
        let message = single.map(Piece::message).or(self.single_form.as_ref())?;
        Some(frame::framed(&plan.lifted(message)))
    }
}

/// What the `head` alone shows of a call that is to be merged, if anything.
pub(crate) fn of_head(head: &Parts) -> Option<Finding> {
    match caller::encoding(head) {
        None => Some(Finding::NotGrpc),
        Some([] | [b';', ..]) => None,
        // Any other encoding (`+json`) can be read only by the server that it is meant for.
        Some(other) => match other.strip_prefix(b"+proto") {
            Some([] | [b';', ..]) => None,
            _ => Some(Finding::Apart(Reason::Encoding)),
        },
    }
}

/// What it takes to scan the calls of one method.
pub(crate) struct Scanning<'a> {
    pub(crate) route: &'a RouteSpec,
    pub(crate) plan: &'a Plan,
    pub(crate) replies: &'a Arc<Learned>,
    pub(crate) knowledge: Option<&'a MethodKnowledge>,
}

/// Inspects the whole `body` of a gRPC call in protobuf of this `method`.
/// What is decoded counts towards the `budget` of its client.
#[inline]
pub(crate) fn inspect(
    method: Scanning<'_>,
    rules: &MetadataRules,
    (head, body): (&Parts, &Bytes),
    budget: &ReadBudget,
) -> (Finding, Inspected) {
    let Scanning {
        route,
        plan,
        replies,
        knowledge,
    } = method;
    let bound = route.max_message_bytes;
    let apart = |reason| Inspected::only(Finding::Apart(reason), None);
    let message = match message(body, bound, || Encoding::of(&head.headers), budget) {
        Ok(message) => message,
        Err(Unread::Compressed) => return apart(Reason::Compressed),
        Err(Unread::TooLarge(status)) => return Inspected::only(Finding::Oversized, Some(status)),
        Err(Unread::Broken(status)) => return Inspected::only(Finding::Unreadable, Some(status)),
    };
    let parts = |check: &Check| {
        check.on_failure == OnFailure::KeepApart && check.examine(&message).is_err()
    };
    let (reason, form, entries, key) = match plan.scan_with(&message, replies) {
        Err(error) => return Inspected::only(Finding::Unreadable, Some(status::of_scan(&error))),
        Ok(Scan::Alone(reason, form)) => (Reason::Message(plan.label(reason)), form, 1, None),
        Ok(Scan::Merge(piece)) if let Some(check) = route.check.filter(parts) => {
            (Reason::Message(check.label()), piece.form(), 1, None)
        }
        Ok(Scan::Merge(piece)) => match caller::caller(rules, head) {
            Err(AloneKey(key)) => (Reason::Metadata, piece.form(), piece.entries(), Some(key)),
            Ok(mut caller) => {
                if route.keeps_encoding && frame::is_compressed(body) {
                    caller.codec = Encoding::of(&head.headers).codec();
                }
                let knowledge = knowledge.map(|it| it.of(&piece));
                let (entries, call) = (piece.entries(), Some((piece, caller)));
                return (
                    Finding::Mergeable,
                    Inspected {
                        knowledge,
                        call,
                        entries,
                        ..Inspected::default()
                    },
                );
            }
        },
    };
    let single_form = (form == Form::Single).then_some(message);
    (
        Finding::Apart(reason),
        Inspected {
            single_form,
            entries,
            key,
            ..Inspected::default()
        },
    )
}

/// The check that every call of `route` must pass, whatever becomes of it, and whether it refuses.
pub(crate) fn validation(route: &RouteSpec) -> Option<(Check, bool)> {
    let check = route
        .check
        .filter(|it| it.on_failure != OnFailure::KeepApart)?;
    Some((check, check.on_failure == OnFailure::Refuse))
}

impl MethodRoute {
    pub(crate) fn scanning<'a>(&'a self, plan: &'a Plan) -> Scanning<'a> {
        Scanning {
            route: &self.spec,
            plan,
            replies: &self.replies,
            knowledge: self.knowledge.as_deref(),
        }
    }

    /// Checks the whole `body` of a call, whatever its content type says: the server does not look
    /// at that. Returns the status to refuse it with. A body that cannot be read fails too.
    pub(crate) fn validate(
        &self,
        headers: &HeaderMap,
        body: &Bytes,
        budget: &ReadBudget,
    ) -> Option<Status> {
        let (check, refuses) = validation(&self.spec)?;
        let encoding = || Encoding::of(headers);
        let status = match message(body, self.spec.max_message_bytes, encoding, budget) {
            Ok(message) => Status::invalid_argument(check.examine(&message).err()?),
            Err(Unread::Compressed) if encoding() == Encoding::Other => Status::unimplemented(
                "the policy validates this method's calls; compress them with gzip or deflate",
            ),
            Err(Unread::Compressed) => {
                Status::unavailable("too many compressed messages wait to be validated; try again")
            }
            Err(Unread::TooLarge(status) | Unread::Broken(status)) => status,
        };
        self.failures.iter().for_each(|failures| failures.inc());
        refuses.then_some(status)
    }
}

/// Why a body yields no message.
enum Unread {
    /// ferry does not know its encoding, or too many others wait to be decoded.
    Compressed,
    TooLarge(Status),
    Broken(Status),
}

/// The one message of `body`, decompressed.
#[inline]
fn message(
    body: &Bytes,
    bound: usize,
    encoding: impl FnOnce() -> Encoding,
    budget: &ReadBudget,
) -> Result<Bytes, Unread> {
    if body.len() > HEADER + bound {
        return Err(Unread::TooLarge(status::too_large(
            body.len() - HEADER,
            bound,
        )));
    }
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

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn while_a_long_message_is_decoded_the_other_tasks_of_its_thread_go_on() {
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
            assert!(message(&body, 1 << 20, encoding, &ReadBudget::default()).is_err());
            went_on
        });
        assert!(inspecting.await.expect("it is refused"));
    }
}
