//! Inspects a call for the dispatcher: unframes and decompresses its message, validates it, and
//! scans it with the method's plan. The resulting [`Finding`] is the input of `decide.rs`.

use std::sync::Arc;

use bytes::Bytes;
use ferry_layers::internal::now;
use ferry_policy::{Check, MetadataRules, OnFailure, Role, RouteSpec};
use ferry_wire::{
    Form, Learned, Piece, Plan, Scan,
    frame::{self, HEADER, Unary},
};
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

/// The largest compressed message, in bytes, that is decoded inline. That blocks the thread's other
/// tasks for about ten milliseconds at worst.
const SHORT: usize = 8 << 10;

/// The data that inspection yields in addition to the [`Finding`].
#[derive(Default)]
pub(crate) struct Inspected {
    /// The scanned message and the caller, if the call is mergeable, or must pass through the
    /// pipeline although it is not.
    pub(crate) call: Option<(Piece, Caller)>,
    pub(crate) knowledge: Option<Arc<Knowledge>>,
    /// The message, if it has the single form and the call is not mergeable.
    pub(crate) single_form: Option<Bytes>,
    /// The call's number of entries, or 1 if they were not counted.
    pub(crate) entries: u32,
    /// The metadata key that keeps the call out of batches.
    pub(crate) key: Option<HeaderName>,
    /// Whether nothing but an unlisted call id keeps the call out of batches.
    pub(crate) has_only_call_id: bool,
    /// The status for the caller, if the call is refused.
    pub(crate) refusal: Option<Box<Status>>,
}

impl Inspected {
    /// Returns the result for a call of which only `finding` and its `refusal` are known.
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

    /// Returns whether the call is converted from a legacy form, and ferry must read the reply,
    /// since its client would not see a failure there. Only the pipeline reads replies.
    pub(crate) fn needs_reply_check(&self, plan: &Plan) -> bool {
        let is_converted = |(piece, _): &(Piece, Caller)| piece.form() == Form::Single;
        self.call.as_ref().is_some_and(is_converted) && plan.may_fail_in_reply()
    }

    /// Returns the framed batch form of a call that was scanned as `Form::Single`, or `None` for
    /// any other call. Such a call is sent with this body even if it is unbatched, because the
    /// upstream may know only the batch form.
    pub(crate) fn lifted(&self, plan: &Plan) -> Option<Bytes> {
        let piece = self.call.as_ref().map(|(piece, _)| piece);
        let single = piece.filter(|piece| piece.form() == Form::Single);
        let message = single.map(Piece::message).or(self.single_form.as_ref())?;
        Some(frame::framed(&plan.lifted(message)))
    }
}

/// Returns a finding if the `head` alone rules out merging: the call is not gRPC, or its encoding
/// is not protobuf.
pub(crate) fn of_head(head: &Parts) -> Option<Finding> {
    match caller::encoding(head) {
        None => Some(Finding::NotGrpc),
        Some([] | [b';', ..]) => None,
        // ferry cannot read other encodings, such as `+json`. Only the upstream can.
        Some(other) => match other.strip_prefix(b"+proto") {
            Some([] | [b';', ..]) => None,
            _ => Some(Finding::Apart(Reason::Encoding)),
        },
    }
}

/// The state needed to scan the calls of one method.
pub(crate) struct Scanning<'a> {
    pub(crate) route: &'a RouteSpec,
    pub(crate) plan: &'a Plan,
    pub(crate) replies: &'a Arc<Learned>,
    pub(crate) knowledge: Option<&'a MethodKnowledge>,
}

/// Inspects the complete `body` of a protobuf gRPC call of `method`. Decompression is charged to
/// the client's `budget`.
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
    let with_codec = |mut caller: Caller| {
        if route.keeps_encoding && frame::is_compressed(body) {
            caller.codec = Encoding::of(&head.headers).codec();
        }
        caller
    };
    let mut scanned = None;
    let (reason, form, entries, key) = match plan.scan_with(&message, replies) {
        Err(error) => return Inspected::only(Finding::Unreadable, Some(status::of_scan(&error))),
        Ok(Scan::Alone(reason, form)) => {
            if let Some(knowledge) = knowledge {
                plan.advice_for(&message)
                    .for_each(|advice| knowledge.advise(advice));
            }
            (Reason::Message(plan.label(reason)), form, 1, None)
        }
        Ok(Scan::Merge(piece)) if let Some(check) = route.check.filter(parts) => {
            (Reason::Message(check.label()), piece.form(), 1, None)
        }
        Ok(Scan::Merge(piece)) => match caller::caller(rules, head, !plan.shape().read) {
            Err(AloneKey(key)) => {
                if let Some(knowledge) = knowledge.filter(|_| rules.role(key.as_str()) == Role::Id)
                {
                    knowledge.advise(&call_id_advice(rules, &key));
                }
                let found = (Reason::Metadata, piece.form(), piece.entries(), Some(key));
                scanned = Some(piece);
                found
            }
            Ok(caller) => {
                let knowledge = knowledge.map(|it| it.of(&piece));
                let (entries, call) = (piece.entries(), Some((piece, with_codec(caller))));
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
    let has_only_call_id = scanned.is_some() && caller::caller(rules, head, false).is_ok();
    let mut inspected = Inspected {
        entries,
        key,
        has_only_call_id,
        ..Inspected::default()
    };
    if let Some(knowledge) = knowledge {
        let piece = if form == Form::Single && plan.may_fail_in_reply() {
            scanned.or_else(|| plan.lifted_piece(&message, replies))
        } else {
            // A call id only stops merging. The call keeps its barrier, `on_error.retry`, and its
            // conversion for a server that lacks the callers' method.
            let needs_pipeline = |piece: &Piece| {
                !route.may_skip_window || knowledge.of(piece).methods.may_need_conversion()
            };
            scanned.filter(|piece| has_only_call_id && needs_pipeline(piece))
        };
        if let Some(piece) = piece {
            inspected.knowledge = Some(knowledge.of(&piece));
            let caller = caller::unbatched_caller(rules, head);
            inspected.call = caller.map(|caller| (piece, with_codec(caller)));
        }
    }
    inspected.single_form = (form == Form::Single).then_some(message);
    (Finding::Apart(reason), inspected)
}

/// Returns the advice for writes that stay unbatched because they have the built-in call id `name`.
#[cold]
fn call_id_advice(rules: &MetadataRules, name: &HeaderName) -> String {
    let listed = String::from_iter(rules.call_ids().iter().map(|other| format!("{other}, ")));
    format!(
        "writes with the header {name} stay unbatched, since a shared batch replaces it. If the \
         server recognises no retry by it, write metadata: {{call_ids: [{listed}{name}]}}"
    )
}

/// Returns the check that validates every call of `route`, batched or not, and whether a failure
/// refuses the call. A check that only keeps calls out of batches is not returned.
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

    /// Validates the complete `body` of a call, and counts a failure. Returns the status with which
    /// to refuse the call, if it fails and the check refuses such calls.
    ///
    /// A body that cannot be read fails too. The content type is ignored, because the server
    /// ignores it as well.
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
    /// ferry does not know the compression, or too many other messages wait to be decompressed.
    Compressed,
    TooLarge(Status),
    Broken(Status),
}

/// Returns the single message in `body`, decompressed to at most `bound` bytes.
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
    // Charge a failed message as `bound` bytes, since that much may have been decoded. A message
    // can also be slow to decode but yield little, so charge at least one byte per nanosecond.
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
        body[0] = 1; // the compressed flag
        let body = Bytes::from(body);
        let (other, heard) = mpsc::channel();
        let inspecting = tokio::spawn(async move {
            tokio::spawn(async move { other.send(()) });
            let mut went_on = false;
            // Blocks the thread, as a slow decompression would.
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
