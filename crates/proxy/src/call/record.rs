//! Records of what became of single calls, for whoever wants to know. That may be the
//! caller, with a `ferry-explain` header; the traces; or the access log.
//!
//! The record also carries the call's own metadata to its batch, and the reply's back. Records that
//! somebody asked for are counted, so that batches are searched for them only while there may be
//! any.

use std::{
    fmt::Write as _,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use ferry_layers::{batch::TraceContext, wire::rules::IdShape};
use ferry_policy::Role;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::{
    call::LogId,
    codec::Codec,
    connected::Connected,
    learned::Knowledge,
    memory::shared::{Last, address, shared},
    telemetry::Sent,
};

/// The header with which a caller asks what became of its call, and in which it gets the
/// answer.
pub const EXPLAIN: &str = "ferry-explain";
/// The header in which a caller names its span.
pub const TRACEPARENT: &str = "traceparent";

/// The metadata of a call that keeps it from no batch, and that a batch may carry.
pub(crate) type OwnMetadata = Vec<(HeaderName, HeaderValue, Role)>;

/// The part of a record that is mostly the same as the last call's.
#[derive(Debug)]
pub(crate) struct Common {
    /// Mostly just a `user-agent`.
    pub(crate) own: OwnMetadata,
    /// Where its batch reports what the reply shows.
    pub(crate) knowledge: Option<Arc<Knowledge>>,
    /// It was in a conflict before, and so shares no batch.
    pub(crate) is_retry: bool,
}

/// Why a call that could share a batch leaves as its caller's own call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unbatched {
    /// Its batch did not answer it.
    Unanswered,
    /// Its part of that reply may have been another's.
    Doubt,
    /// Its breaker is open.
    Suspended,
    /// ferry is bypassed, and the call needs a write id or may need a conversion.
    Bypass,
}

impl Unbatched {
    /// Its name in metrics and explanations.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Unanswered => "unanswered",
            Self::Doubt => "doubt",
            Self::Suspended => "suspended",
            Self::Bypass => "bypass",
        }
    }
}

thread_local! {
    static LAST: Last<Common> = const { Last::new(Weak::new()) };
}

/// How many records exist, over all dispatchers of a sidecar.
#[derive(Clone, Debug, Default)]
pub struct CallRecords(Arc<AtomicUsize>);

impl CallRecords {
    /// Starts the record of a call that arrived at `arrived`.
    ///
    /// `wants_explain` is whether its caller wants to be told; `trace` is the caller's span,
    /// if the batch is to be linked to it.
    #[must_use]
    pub fn start(
        &self,
        arrived: Instant,
        wants_explain: bool,
        trace: Option<TraceContext>,
    ) -> Arc<CallRecord> {
        Arc::new(self.start_with(
            arrived,
            wants_explain,
            trace,
            CallRecord::unasked(OwnMetadata::new(), None, false),
        ))
    }

    /// Like `start`, but extends the `record` that the call already has for its batch.
    pub(crate) fn start_with(
        &self,
        arrived: Instant,
        wants_explain: bool,
        trace: Option<TraceContext>,
        record: CallRecord,
    ) -> CallRecord {
        // Relaxed is enough: whatever reads the record gets it through a channel, which orders
        // this.
        self.0.fetch_add(1, Ordering::Relaxed);
        CallRecord {
            asked: Some(Box::new(Asked {
                arrived,
                wants_explain,
                trace,
                is_logged: false,
                log_id: None,
                batch_id: OnceLock::new(),
                sent: OnceLock::new(),
                upstream: OnceLock::new(),
                all: self.clone(),
            })),
            ..record
        }
    }

    /// Whether any call has a record now.
    #[must_use]
    pub fn any(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

/// What became of one call.
///
/// If the call was split among groups, this is about the part that was sent, and the part that
/// was answered, first.
#[derive(Debug)]
pub struct CallRecord {
    /// `None` if nobody asked what becomes of the call.
    asked: Option<Box<Asked>>,
    pub(crate) common: Arc<Common>,
    /// Whose upstream connection the call takes if it shares no batch.
    pub(crate) client: Option<Arc<Connected>>,
    /// How its message was compressed, if its batch is to keep that.
    pub(crate) codec: Option<Codec>,
    /// How its reply may be compressed.
    pub(crate) accepts: Option<Codec>,
    unbatched: OnceLock<Unbatched>,
    metadata: OnceLock<Arc<ReplyMetadata>>,
}

#[derive(Debug)]
struct Asked {
    arrived: Instant,
    wants_explain: bool,
    trace: Option<TraceContext>,
    /// Whether the access log has a line for it.
    is_logged: bool,
    log_id: Option<LogId>,
    batch_id: OnceLock<(Arc<IdShape>, u64)>,
    sent: OnceLock<Sent>,
    upstream: OnceLock<Duration>,
    all: CallRecords,
}

/// The headers and trailers of an upstream's answer.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyMetadata {
    /// `None` if the answer was Trailers-Only, which clients may retry (gRFC A6).
    pub(crate) headers: Option<HeaderMap>,
    pub(crate) trailers: HeaderMap,
}

impl CallRecord {
    /// The record of a call that nobody asks about.
    pub(crate) fn unasked(
        own: OwnMetadata,
        knowledge: Option<Arc<Knowledge>>,
        is_retry: bool,
    ) -> Self {
        let is_equal = |a: &Common, b: &Common| {
            address(a.knowledge.as_ref()) == address(b.knowledge.as_ref())
                && a.is_retry == b.is_retry
                && a.own == b.own
        };
        let common = Common {
            own,
            knowledge,
            is_retry,
        };
        Self::of(shared(&LAST, common, is_equal))
    }

    const fn of(common: Arc<Common>) -> Self {
        Self {
            asked: None,
            common,
            client: None,
            codec: None,
            accepts: None,
            unbatched: OnceLock::new(),
            metadata: OnceLock::new(),
        }
    }

    /// The record of a copy of the call, whose fate is nothing to the caller.
    pub(crate) fn of_copy(&self) -> Self {
        Self {
            client: self.client.clone(),
            codec: self.codec,
            accepts: self.accepts,
            ..Self::of(Arc::clone(&self.common))
        }
    }

    pub(crate) fn with_client(mut self, client: &Arc<Connected>) -> Self {
        self.client = Some(Arc::clone(client));
        self
    }

    pub(crate) const fn with_codec(mut self, codec: Option<Codec>) -> Self {
        self.codec = codec;
        self
    }

    pub(crate) const fn accepting(mut self, accepts: Option<Codec>) -> Self {
        self.accepts = accepts;
        self
    }

    /// From now on the call leaves as its caller's own.
    pub(crate) fn set_unbatched(&self, why: Unbatched) {
        self.unbatched.get_or_init(|| why);
    }

    pub(crate) fn unbatched(&self) -> Option<Unbatched> {
        self.unbatched.get().copied()
    }

    /// Records the metadata of the reply to the call's batch.
    pub(crate) fn on_metadata(&self, metadata: &Arc<ReplyMetadata>) {
        self.metadata.get_or_init(|| Arc::clone(metadata));
    }

    /// The metadata of the reply to the call's batch, if it had any.
    pub(crate) fn metadata(&self) -> Option<&ReplyMetadata> {
        self.metadata.get().map(|metadata| &**metadata)
    }

    /// Sets whether the call has a line in the access log, and its id there.
    pub(crate) fn logged(mut self, is_logged: bool, log_id: Option<LogId>) -> Self {
        if let Some(asked) = &mut self.asked {
            asked.is_logged = is_logged;
            asked.log_id = log_id;
        }
        self
    }

    pub(super) fn log_id(&self) -> Option<LogId> {
        self.asked.as_ref()?.log_id
    }

    pub(crate) fn set_batch_id(&self, shape: &Arc<IdShape>, seed: u64) {
        _ = self
            .asked
            .as_ref()
            .map(|asked| asked.batch_id.set((Arc::clone(shape), seed)));
    }

    /// The shape and the seed of the id of the call's batch, if the access log shows it.
    pub(crate) fn logged_batch_seed(&self) -> Option<(&IdShape, u64)> {
        let asked = self.asked.as_ref().filter(|asked| asked.is_logged)?;
        asked.batch_id.get().map(|(shape, seed)| (&**shape, *seed))
    }

    pub(crate) fn logged_batch_id(&self) -> Option<String> {
        let (shape, seed) = self.logged_batch_seed()?;
        Some(String::from_utf8_lossy(&shape.id(seed, None)).into_owned())
    }

    /// Records that the call's batch was sealed.
    pub fn on_sent(&self, sent: Sent) {
        // Another part of a split call may have been first.
        let _ = self.asked.as_ref().map(|asked| asked.sent.set(sent));
    }

    /// Records that the call's batch was answered, `upstream` after it was sealed.
    pub fn on_answered(&self, upstream: Duration) {
        let _ = self.asked.as_ref().map(|own| own.upstream.set(upstream));
    }

    /// Whether the caller wants to be told.
    #[must_use]
    pub fn wants_explain(&self) -> bool {
        self.asked.as_ref().is_some_and(|asked| asked.wants_explain)
    }

    /// The caller's span, if the batch is to be linked to it.
    #[must_use]
    pub fn trace(&self) -> Option<TraceContext> {
        self.asked.as_ref()?.trace
    }

    /// The batch that the call left with, if it left with one.
    #[must_use]
    pub fn sent(&self) -> Option<Sent> {
        self.asked.as_ref()?.sent.get().copied()
    }

    /// The time from the call's arrival to the sealing of its batch.
    #[must_use]
    pub fn waited(&self) -> Option<Duration> {
        let arrived = self.asked.as_ref()?.arrived;
        Some(self.sent()?.at.saturating_duration_since(arrived))
    }

    /// The time from the sealing of its batch to the upstream's answer.
    #[must_use]
    pub fn upstream(&self) -> Option<Duration> {
        self.asked.as_ref()?.upstream.get().copied()
    }

    /// Everything, as the header for the caller: [`explained`], then what is known of its
    /// batch.
    ///
    /// # Panics
    /// Never: the text is always valid in a header.
    #[must_use]
    pub fn explained(&self, outcome: &str, reason: Option<&str>) -> HeaderValue {
        let mut text = words(outcome, reason);
        let written = "a String takes all that is written";
        if let (Some(sent), Some(waited)) = (self.sent(), self.waited()) {
            write!(
                text,
                ", entries={}, closed-by={}, waited-ms={:.3}, limit={}, in-flight={}",
                sent.entries,
                sent.closed_by.name(),
                milliseconds(waited),
                sent.limit,
                sent.in_flight
            )
            .expect(written);
        }
        if let Some(upstream) = self.upstream() {
            write!(text, ", upstream-ms={:.3}", milliseconds(upstream)).expect(written);
        }
        value(text)
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        self.all.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What the caller of a call that was in no batch is told, as a dictionary of structured fields
/// (RFC 8941): `outcome=alone, reason=metadata`.
///
/// # Panics
/// If `outcome` or `reason` is not made of visible ASCII.
#[must_use]
pub fn explained(outcome: &str, reason: Option<&str>) -> HeaderValue {
    value(words(outcome, reason))
}

fn words(outcome: &str, reason: Option<&str>) -> String {
    match reason {
        Some(reason) => format!("outcome={outcome}, reason={reason}"),
        None => format!("outcome={outcome}"),
    }
}

fn value(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("words, figures and punctuation")
}

/// In milliseconds, cut to whole microseconds: further digits would mean nothing.
pub(super) fn milliseconds(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use ferry_layers::batch::ClosedBy;

    use super::*;

    #[test]
    fn a_record_tells_its_batch_in_one_header_and_no_more_than_is_known() {
        let (records, start) = (CallRecords::default(), Instant::now());
        let record = records.start(start, true, None);
        assert_eq!(
            record.explained("shed", Some("queue_wait")),
            "outcome=shed, reason=queue_wait"
        );
        record.on_sent(Sent {
            at: start + Duration::from_micros(1_500),
            entries: 37,
            closed_by: ClosedBy::Ready,
            limit: 4,
            in_flight: 3,
        });
        let sent = "outcome=unknown, entries=37, closed-by=ready, waited-ms=1.500, limit=4, \
                    in-flight=3";
        assert_eq!(
            record.explained("unknown", None),
            sent,
            "it was never answered"
        );
        record.on_answered(Duration::from_millis(2));
        let explained = record.explained("committed", None);
        let explained = explained.to_str().expect("visible ASCII");
        assert!(
            explained.ends_with("in-flight=3, upstream-ms=2.000"),
            "{explained}"
        );
    }

    #[test]
    fn a_batch_is_looked_through_only_while_there_are_records() {
        let records = CallRecords::default();
        assert!(!records.any());
        let first = records.start(Instant::now(), true, None);
        let second = records.clone().start(Instant::now(), false, None);
        drop(first);
        assert!(records.any());
        drop(second);
        assert!(!records.any());
    }
}
