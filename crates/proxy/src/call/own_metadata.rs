//! The metadata of a call that keeps it from no batch, and what of it a batch carries.

use ferry_layers::batch::{Batch, TraceContext};
use ferry_policy::Role;
use http::{HeaderMap, HeaderName, HeaderValue};
use tonic::metadata::MetadataMap;

use super::Call;
use crate::telemetry::{CallRecord, IdShape, OwnMetadata, TRACEPARENT};

/// A shared batch continues no trace whose headers have more bytes. A server takes 8 KiB of metadata by
/// default, and would refuse all callers of the batch.
const MAX_TRACE_BYTES: usize = 1 << 10;

const REQUEST_ID: &str = "x-request-id";
/// Call ids that the server parses in a format of its own, and so would refuse as a UUID.
const NOT_UUIDS: [&str; 1] = ["x-goog-spanner-request-id"];

/// Whether a reply's header of this `name` may repeat what a shared batch took from one of its
/// `callers`, or its own id.
pub(crate) fn is_echo<'a>(
    name: &HeaderName,
    mut callers: impl Iterator<Item = &'a OwnMetadata>,
) -> bool {
    let is_per_call = |role| matches!(role, Role::Trace | Role::Baggage | Role::Id);
    // `traceresponse` is W3C's answer to `traceparent`.
    let asked = match name.as_str() {
        "traceresponse" => TRACEPARENT,
        name => name,
    };
    callers.any(|own| own.iter().any(|it| it.0 == asked && is_per_call(it.2)))
}

fn trace_bytes(own: &OwnMetadata) -> usize {
    let fields = own.iter();
    let fields = fields.filter(|it| matches!(it.2, Role::Trace | Role::Baggage));
    fields.map(|it| it.0.as_str().len() + it.1.len()).sum()
}

/// Adds to the `headers` of a batch what it carries of its `callers`' own metadata, oldest first.
/// One call that `is_unbatched` carries all of its own.
pub(crate) fn carry<'a>(
    callers: impl ExactSizeIterator<Item = &'a OwnMetadata> + Clone,
    is_unbatched: bool,
    headers: &mut HeaderMap,
) {
    let Some(oldest) = callers.clone().next() else {
        return;
    };
    if callers.len() == 1 {
        let is_carried = |field: &&(_, _, Role)| is_unbatched || field.2 != Role::Ignored;
        return replace(headers, oldest.iter().filter(is_carried));
    }
    let is_common = |(name, value, role): &&(HeaderName, HeaderValue, Role)| {
        let has = |own: &OwnMetadata| own.iter().any(|it| it.0 == name && it.1 == value);
        *role == Role::Tags && callers.clone().all(has)
    };
    replace(headers, oldest.iter().filter(is_common));
    // `min_by_key` takes the first of equals.
    let modest = callers.filter(|own| trace_bytes(own) <= MAX_TRACE_BYTES);
    if let Some(continued) = modest.min_by_key(|own| rank(own)) {
        let fields = continued.iter();
        replace(
            headers,
            fields.filter(|it| matches!(it.2, Role::Trace | Role::Baggage)),
        );
    }
}

/// Gives a shared `batch` an id of its own under each call-id header that a caller sent, since a server
/// may require one. An id that the access log shows is also sent as `x-request-id`.
pub(crate) fn add_batch_id(batch: &Batch<Call>, headers: &mut HeaderMap) {
    if batch.requests.len() == 1 {
        return;
    }
    let records = || {
        batch
            .requests
            .iter()
            .filter_map(|call| call.record.as_deref())
    };
    let logged = records().find_map(CallRecord::logged_batch_seed);
    let fresh = fastrand::u64(..);
    let seed = logged.map_or(fresh, |(_, seed)| seed);
    let resend = batch.handed_over.at().map(|_| fresh);
    if let Some((shape, _)) = logged {
        headers
            .entry(REQUEST_ID)
            .or_insert_with(|| batch_id(shape, seed, resend));
    }
    for (name, value, role) in records().flat_map(|record| &record.common.own) {
        if *role == Role::Id && !headers.contains_key(name) && !NOT_UUIDS.contains(&name.as_str()) {
            headers.insert(name, batch_id(IdShape::of(value.as_bytes()), seed, resend));
        }
    }
}

/// The shape of the first `x-request-id` among these `calls`.
pub(crate) fn request_id_shape(calls: &[Call]) -> IdShape {
    let records = calls.iter().flat_map(|call| &call.record);
    let mut fields = records.flat_map(|record| &record.common.own);
    let id = fields.find(|(name, ..)| name == REQUEST_ID);
    id.map_or(IdShape::Uuid, |(_, value, _)| IdShape::of(value.as_bytes()))
}

/// A `resend` has a seed of its own for the last third, since a server may take two requests with one
/// id for the same.
fn batch_id(shape: IdShape, seed: u64, resend: Option<u64>) -> HeaderValue {
    let mut id = shape.id(seed);
    if let Some(resend) = resend {
        let kept = id.len() * 2 / 3;
        id.replace_range(kept.., &shape.id(resend)[kept..]);
    }
    HeaderValue::try_from(id).expect("hexadecimal digits and hyphens")
}

fn replace<'a>(
    headers: &mut HeaderMap,
    fields: impl Iterator<Item = &'a (HeaderName, HeaderValue, Role)> + Clone,
) {
    for (name, ..) in fields.clone().filter(|it| it.2 == Role::Baggage) {
        headers.remove(name);
    }
    for (name, value, _) in fields {
        headers.append(name, value.clone());
    }
}

/// How little a caller's trace deserves to be continued. A sampled `traceparent` is first, since
/// the batch's own span is a child of that.
fn rank(own: &OwnMetadata) -> u8 {
    let fields = own.iter().filter(|it| it.2 == Role::Trace);
    let ranks = fields.map(|(name, value, _)| match is_sampled(name, value) {
        true if name == TRACEPARENT => 0,
        true => 1,
        false => 2,
    });
    ranks.min().unwrap_or(3)
}

/// Whether this field says that its trace is recorded.
fn is_sampled(name: &HeaderName, value: &HeaderValue) -> bool {
    let text = value.to_str().unwrap_or_default();
    match name.as_str() {
        TRACEPARENT | "elastic-apm-traceparent" => {
            TraceContext::sampled(value.as_bytes()).is_some()
        }
        "b3" | "sentry-trace" => matches!(text.split('-').nth(2), Some("1" | "d")),
        "x-b3-sampled" | "x-b3-flags" => matches!(text, "1" | "true"),
        "x-datadog-sampling-priority" => matches!(text, "1" | "2"),
        "uber-trace-id" => text.ends_with(['1', '3']),
        "x-cloud-trace-context" => text.ends_with(";o=1"),
        "x-amzn-trace-id" => text.contains("Sampled=1"),
        "sw8" => text.starts_with("1-"),
        // A version, then the trace, the span and the options, each after its number.
        "grpc-trace-bin" => {
            let field = HeaderMap::from_iter([(name.clone(), value.clone())]);
            let field = MetadataMap::from_headers(field);
            let bytes = field
                .get_bin(name.as_str())
                .and_then(|it| it.to_bytes().ok());
            bytes.is_some_and(
                |bytes| matches!(bytes.get(27..29), Some([2, options]) if options & 1 == 1),
            )
        }
        _ => false,
    }
}
