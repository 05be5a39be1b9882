//! Turns the upstream's answer to a batch into its callers' answers, or into the status after
//! which the batch is sent again.

use std::sync::Arc;

use bytes::Bytes;
use ferry_layers::{
    batch::{Batch, BatchError},
    wire::{
        SplitError,
        rules::{Bound, Divided, Doubt, Failure},
    },
};
use tonic::{Code, Status, metadata::MetadataMap};

use super::{
    received::{Received, Unread},
    relay::{self, DroppedKeys},
};
use crate::{
    breaker::{Breaker, Phase},
    call::{BatchMethod, BatchReply, Call, Origin, of_entry, of_split, status::PUSHBACK},
};

/// What gRPC clients accept by default. Unless the policy bounds a batch's reply, each of its
/// calls may have this much, as it may directly.
const CALL_REPLY_BYTES: usize = 4 << 20;
/// Even so, ferry holds no larger reply in memory.
const MAX_REPLY_BYTES: usize = 512 << 20;
/// How servers in C++, Go, Java and Rust say that they will not send a message because of its size.
const TOO_LARGE: [&str; 3] = ["larger than max", "too large", "exceeds maximum size"];

const MAY_BE_APPLIED: &str = "; the call may have taken effect";

fn has_parts(method: &BatchMethod) -> bool {
    method.plan.reply().split.is_some() || method.plan.rules().table.is_some()
}

/// The most bytes that the reply to so many `calls` may have.
pub(super) fn reply_bound(method: &BatchMethod, calls: &[Call]) -> usize {
    match has_parts(method) && method.plan.rules().has_default_bound {
        true => (calls.len() * CALL_REPLY_BYTES)
            .min(MAX_REPLY_BYTES)
            .max(method.max_reply_bytes),
        false => method.max_reply_bytes,
    }
}

/// Whether a read that the upstream ends with `code` may fail because of some of its entries. The
/// other codes are about the upstream or the credentials.
pub(super) const fn blames_entries(code: Code) -> bool {
    !matches!(
        code,
        Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Unavailable
            | Code::ResourceExhausted
            | Code::Unauthenticated
            | Code::Unimplemented
    )
}

/// The path of the caller's own method, if `batch` is one call that is sent there unchanged.
pub(super) fn lone_path<'a>(method: &'a BatchMethod, batch: &'a Batch<Call>) -> Option<&'a str> {
    let [call] = &batch.requests[..] else {
        return None;
    };
    match call.phase() {
        Phase::Unproven => None,
        Phase::Merging => method.plan.rules().lone_path.as_deref(),
        Phase::Suspended(_) => method
            .plan
            .wrap()
            .and(call.breaker())
            .map(|it| &*it.subject.path),
    }
}

/// The calls that were sent as one batch.
#[derive(Clone, Copy)]
pub(super) struct Delivery<'a> {
    pub(super) method: &'a BatchMethod,
    pub(super) batch: &'a Batch<Call>,
    pub(super) dropped: &'a DroppedKeys,
    /// The caller's own method, if it is one call that went there unchanged.
    pub(super) unchanged: Option<&'a str>,
}

impl Delivery<'_> {
    pub(super) fn of(&self, received: Result<Received, Unread>) -> Result<BatchReply, Status> {
        let Received {
            message,
            failure,
            mut metadata,
        } = match received {
            Ok(received) => received,
            Err(Unread::Broken(status)) => return Err(status),
            Err(Unread::TooLarge(bytes)) => return self.too_large(bytes),
        };
        let is_shared = self.batch.requests.len() > 1;
        relay::keep_own(&mut metadata, is_shared.then_some(self.dropped));
        let Some(mut status) = failure else {
            self.learn(message.len());
            if !self.agrees(&message) && !self.is_direct() {
                return Ok(
                    self.for_all(self.unmatched(Doubt::Rows.to_string() + MAY_BE_APPLIED, true))
                );
            }
            let reply = self.split(&message, None)?;
            self.batch.report_taken(true);
            self.record(metadata);
            return Ok(reply);
        };
        let code = relay::code_in(&metadata.trailers).unwrap_or(status.code() as i32);
        let mut kept = MetadataMap::new();
        if let Some(pushback) = status.metadata().get(PUSHBACK) {
            kept.insert(PUSHBACK, pushback.clone());
        }
        *status.metadata_mut() = kept;
        if is_shared {
            relay::cut(&mut metadata.trailers, &status);
        }
        let origin = Origin::Upstream {
            code,
            sent: Some(metadata),
            is_shared,
        };
        let status = origin.of(status);
        // A stream may have answered some calls before it failed.
        match message.is_empty() {
            true => self.failed(status),
            false => self.split(&message, Some(&status)),
        }
    }

    fn breaker(&self) -> Option<&Breaker> {
        self.batch.requests[0]
            .breaker()
            .filter(|_| self.unchanged.is_none())
            .map(Arc::as_ref)
    }

    /// Shows the breaker an OK `reply`. Returns `false` if it has rows that must not be split.
    fn agrees(&self, reply: &[u8]) -> bool {
        let Some(breaker) = self.breaker() else {
            return true;
        };
        let (first, is_shared) = (&self.batch.requests[0], self.batch.requests.len() > 1);
        breaker.on_success(is_shared);
        let agrees = breaker.check_rows(&first.piece, self.batch.entries, reply);
        if !is_shared && first.phase() == Phase::Unproven {
            breaker.test(&first.piece, reply);
        }
        agrees
    }

    /// The answer for a call whose part is unknown for the reason `why`.
    fn unmatched(&self, why: String, is_in_doubt: bool) -> BatchError<Status> {
        match (self.is_read(), is_in_doubt) {
            (true, true) => BatchError::Own(Origin::InDoubt.of(Status::unavailable(why))),
            (true, false) => send_alone(),
            (false, _) => BatchError::Upstream(Origin::Unmatched.of(Status::internal(why))),
        }
    }

    /// Reports a reply that is in `doubt`, or that leaves a write without its answer.
    fn report(&self, divided: &Result<Divided, SplitError>, doubt: &mut Option<Doubt>) {
        let calls = self.batch.requests.len();
        let concerned = match divided {
            Ok(Divided::Each(parts)) => {
                let reasons = parts.iter().filter_map(|part| match part {
                    Err(Failure::Unmatched(why)) => Some(why),
                    _ => None,
                });
                if let Some(why) = reasons.clone().next().filter(|_| !self.is_read()) {
                    doubt.get_or_insert_with(|| Doubt::Unmatched(why.clone()));
                }
                reasons.count()
            }
            Ok(_) | Err(SplitError::NotHeld { .. }) => return,
            // A lone read of an absent key is no reason to doubt.
            Err(_) if calls == 1 && self.is_read() => return,
            Err(error) => {
                *doubt = Some(Doubt::Unmatched(error.to_string()));
                calls
            }
        };
        if let (Some(Doubt::More(_)), Some(size)) =
            (&doubt, self.batch.requests[0].piece.learned_size())
        {
            size.on_too_large(self.batch.entries);
        }
        if let Some((breaker, doubt)) = self.breaker().zip(doubt.as_ref()) {
            breaker.on_doubt(doubt, concerned, calls);
        }
    }

    fn is_read(&self) -> bool {
        self.method.plan.rules().read
    }

    /// Whether the batch is one caller's own call, so that its answer is that of a direct call.
    fn is_direct(&self) -> bool {
        self.unchanged.is_some()
            || matches!(&self.batch.requests[..], [call] if self.method.plan.is_direct(&[&call.piece]))
    }

    fn learn(&self, bytes: usize) {
        let size = self.batch.requests[0].piece.learned_size();
        if let Some(size) = size.filter(|_| has_parts(self.method)) {
            size.on_reply(self.batch.entries, bytes, self.method.max_reply_bytes);
        }
    }

    /// Leaves the `metadata` of an OK answer with the calls, if there is any.
    fn record(&self, mut metadata: crate::telemetry::ReplyMetadata) {
        metadata.trailers.remove(Status::GRPC_STATUS);
        if metadata.trailers.is_empty() && metadata.headers.iter().all(|h| h.is_empty()) {
            return;
        }
        let metadata = Arc::new(metadata);
        let records = self.batch.requests.iter().flat_map(|call| &call.record);
        records.for_each(|record| record.on_metadata(&metadata));
    }

    fn too_large(&self, bytes: usize) -> Result<BatchReply, Status> {
        self.learn(bytes);
        let bound = reply_bound(self.method, &self.batch.requests);
        let status = Status::unknown(format!(
            "the upstream's reply is larger than {bound} bytes, the policy's reply.max_bytes; the \
             batch may have taken effect"
        ));
        match (self.is_read(), self.batch.requests.len()) {
            (true, 1) => Ok(self.for_all(send_alone())),
            (true, _) => Err(Origin::Rejected.of(status)),
            (false, _) => Err(status),
        }
    }

    /// What becomes of a batch that the upstream has ended with `status`.
    fn failed(&self, status: Status) -> Result<BatchReply, Status> {
        let (code, is_shared) = (status.code(), self.batch.requests.len() > 1);
        let mut unbatch_on = self.method.plan.rules().unbatch_on.iter();
        let rule = unbatch_on.find(|rule| status.message().contains(&rule.message));
        if let Some(rule) = rule.filter(|_| !self.is_direct()) {
            if let Some(bound) = rule.lower {
                self.batch.report_too_large(bound == Bound::Bytes);
            }
            return Ok(self.for_all(send_alone()));
        }
        let is_too_large = matches!(code, Code::ResourceExhausted | Code::OutOfRange)
            && TOO_LARGE.iter().any(|text| status.message().contains(text));
        if is_too_large
            && is_shared
            && let Some(size) = self.batch.requests[0].piece.learned_size()
        {
            size.on_too_large(self.batch.entries);
        }
        if is_too_large || matches!(code, Code::InvalidArgument | Code::OutOfRange) {
            self.batch.report_taken(false);
        }
        if !self.is_read() || self.is_direct() {
            return Err(status);
        }
        match (is_shared, is_too_large) {
            (true, true) => Err(Origin::Rejected.of(status)),
            // The caller's own method may exist, or word the error differently.
            _ if code == Code::Unimplemented
                || !is_shared && (is_too_large || blames_entries(code)) =>
            {
                self.breaker()
                    .inspect(|it| it.on_failure(&status, is_shared));
                Ok(self.for_all(send_alone()))
            }
            _ => Err(status),
        }
    }

    /// Splits `reply`. If its stream `ended` with an error, callers without a part get that.
    fn split(&self, reply: &Bytes, ended: Option<&Status>) -> Result<BatchReply, Status> {
        let (plan, calls) = (&self.method.plan, &self.batch.requests);
        let rules = plan.rules();
        let is_copied =
            !has_parts(self.method) && rules.errors.is_empty() && rules.call_id.is_none();
        if self.unchanged.is_some()
            || plan.reply().require.is_empty() && (is_copied || self.is_direct())
        {
            return Ok(BatchReply::Same(reply.clone()));
        }
        let pieces: Vec<_> = calls.iter().map(|call| &call.piece).collect();
        let mut doubt = None;
        let divided = plan.divide_or_doubt(reply, &pieces, ended.is_none(), &mut doubt);
        if ended.is_none() {
            self.report(&divided, &mut doubt);
        }
        let failed = |failure| match (failure, ended) {
            (Failure::Status(status), _) => BatchError::Own(of_entry(status)),
            _ if rules.read && ended.is_some() => send_alone(),
            (_, Some(status)) => BatchError::Upstream(status.clone()),
            (Failure::Alone, None) => send_alone(),
            (Failure::Unmatched(why), None) => self.unmatched(why, doubt.is_some()),
        };
        match divided {
            Ok(Divided::Same(reply)) => Ok(BatchReply::Same(reply)),
            Ok(Divided::Each(parts)) => {
                let parts = parts.into_iter().map(|part| part.map_err(failed));
                Ok(BatchReply::Each(parts.collect()))
            }
            Ok(Divided::Rejected(status)) => Err(Origin::Rejected.of(of_entry(status))),
            Err(error @ SplitError::NotHeld { .. }) => Err(of_split(&error)),
            Err(error) if rules.read => {
                Ok(self.for_all(self.unmatched(error.to_string(), doubt.is_some())))
            }
            Err(error) => Err(match ended {
                Some(status) => status.clone(),
                None => Origin::Unmatched.of(of_split(&error)),
            }),
        }
    }

    fn for_all(&self, error: BatchError<Status>) -> BatchReply {
        BatchReply::Each(vec![Err(error); self.batch.requests.len()])
    }
}

/// The status is seen only by a program that uses these layers without ferry's dispatcher.
fn send_alone() -> BatchError<Status> {
    let status = Status::unavailable("the batch's reply does not answer this call; send it alone");
    BatchError::Own(Origin::SendAlone.of(status))
}
