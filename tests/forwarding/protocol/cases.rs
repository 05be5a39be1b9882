//! Generates the cases of the differential test. Each seed yields a behaviour of the upstream and a
//! client's call.

use std::time::Duration;

use fastrand::Rng;
use h2::Reason;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message;
use prost_reflect::prost_types::Any;
use tonic::metadata::BinaryMetadataValue;

use crate::support::{
    echo::{Behaviour, End, Fields, Refusal},
    echo_sidecar::{item_head, unreadable},
};

pub(super) const PUSHBACK: &str = "grpc-retry-pushback-ms";
pub(super) const DETAILS: &str = "grpc-status-details-bin";
/// The message of Envoy's UNAVAILABLE for a call that it has already forwarded.
pub(super) const LOST_BY_ENVOY: &str = "upstream connect error or disconnect/reset before headers. reset reason: connection termination";
/// The policy has `other: alone`, so a call with this key is not batched.
const OTHER_KEY: &str = "x-other";
const ENCODINGS: [Option<&str>; 4] = [None, None, Some("gzip"), Some("deflate")];
/// The ASCII bytes that gRPC's specification percent-encodes in `grpc-message`. All non-ASCII bytes
/// are encoded too.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%');

/// `google.rpc.Status`.
#[derive(Message)]
pub(super) struct RpcStatus {
    #[prost(uint32, tag = "1")]
    pub(super) code: u32,
    #[prost(string, tag = "2")]
    pub(super) message: String,
    #[prost(message, repeated, tag = "3")]
    pub(super) details: Vec<Any>,
}

pub(super) struct Case {
    pub(super) upstream: Behaviour,
    pub(super) call: Call,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Call {
    /// Bytes in the item's `data`.
    pub(super) size: usize,
    /// A message that ferry cannot read. If set, it is sent instead of an item.
    pub(super) unreadable: Option<Vec<u8>>,
    pub(super) encoding: Option<&'static str>,
    pub(super) timeout: Option<Duration>,
    pub(super) metadata: Fields,
    /// Whether grpcio has a retry policy for UNAVAILABLE.
    pub(super) retries: bool,
}

impl Call {
    pub(super) fn batches(&self) -> bool {
        self.unreadable.is_none() && self.metadata.iter().all(|(key, _)| *key != OTHER_KEY)
    }

    /// Returns the message of `caller` as its first bytes and the number of `x` bytes that follow.
    pub(super) fn parts(&self, caller: usize) -> (Vec<u8>, usize) {
        match &self.unreadable {
            Some(message) => (message.clone(), 0),
            None => (item_head(&format!("item-{caller}"), self.size), self.size),
        }
    }

    pub(super) fn message(&self, caller: usize) -> Vec<u8> {
        let (head, padding) = self.parts(caller);
        [head, vec![b'x'; padding]].concat()
    }
}

pub(super) fn draw(seed: u64) -> Case {
    let rng = &mut Rng::with_seed(seed);
    let upstream = behaviour(rng);
    let timeout = match upstream.end {
        End::Never => Some(Duration::from_millis(40)),
        _ => pick(rng, [None, Some(50), Some(90)]).map(Duration::from_secs),
    };
    let mut metadata = some_of(rng, &["authorization", "x-key-bin", "x-request-id"]);
    if rng.u8(..12) == 0 {
        metadata.push((OTHER_KEY, "1".into()));
    }
    let call = Call {
        size: pick(rng, [0, 1, 10, 100, 300, 5_000, 20_000, 70_000]),
        unreadable: (rng.u8(..8) == 0).then(|| pick(rng, unreadable())),
        encoding: pick(rng, ENCODINGS),
        timeout,
        metadata,
        // grpcio 1.85 can hang when it retries after 0 ms, also on a direct connection.
        retries: rng.u8(..4) > 0 && !upstream.trailers.contains(&(PUSHBACK, "0".into())),
    };
    Case { upstream, call }
}

fn behaviour(rng: &mut Rng) -> Behaviour {
    let (standard, own) = (rng.u32(1..=16), pick(rng, [17, 99, 2_000]));
    let code = pick(rng, [14, 14, standard, standard, own]);
    let end = match rng.u8(..24) {
        0 => End::Never,
        1 => End::LoseConnection,
        2 => End::Reset(pick(
            rng,
            [Reason::INTERNAL_ERROR, Reason::ENHANCE_YOUR_CALM],
        )),
        3 => End::BreakOff(pick(rng, [None, Some(Reason::INTERNAL_ERROR)])),
        4..10 => End::Error(code),
        10..17 => End::TrailersOnly(code),
        _ => End::Reply,
    };
    let mut headers = some_of(rng, &["x-session", "x-head-bin", "x-cost-cpu", "date"]);
    if rng.u8(..6) == 0 {
        headers.push(("content-type", "application/grpc+proto".into()));
    }
    let mut trailers = some_of(rng, &["x-quota", "x-tail-bin", "x-row", "x-rows"]);
    if matches!(end, End::Error(_) | End::TrailersOnly(_)) {
        trailers.extend(error(rng, code));
    }
    let refusal = (Refusal::GoAway, pick(rng, [0, usize::MAX]));
    let is_refused = rng.u8(..6) == 0 && end != End::Never;
    Behaviour {
        refusals: is_refused.then_some(refusal).into_iter().collect(),
        delay: Duration::from_millis(pick(rng, [0, 0, 0, 0, 1, 5])),
        headers,
        encoding: pick(rng, ENCODINGS),
        reply: None,
        trailers,
        end,
    }
}

/// Draws the trailers of an error with this `code`.
fn error(rng: &mut Rng, code: u32) -> Fields {
    let texts = ["", "no", "row 7 is too old;", "naïve 100% ☃\t\r\n😀"];
    let text = match code == 14 && rng.u8(..6) == 0 {
        true => LOST_BY_ENVOY,
        false => pick(rng, texts),
    };
    let message = text.repeat(pick(rng, [1, 1, 1, 40, 700]));
    let mut fields = Fields::new();
    if !message.is_empty() {
        let encoded = utf8_percent_encode(&message, ENCODED);
        fields.push(("grpc-message", encoded.to_string()));
    }
    if rng.bool() {
        let detail = |name, value| Any {
            type_url: format!("type.googleapis.com/google.rpc.{name}"),
            value,
        };
        let mut details = vec![detail("DebugInfo", vec![7; pick(rng, [5, 5, 9_000])])];
        // A delay of two seconds.
        details.extend(rng.bool().then(|| detail("RetryInfo", vec![10, 2, 8, 2])));
        let status = RpcStatus {
            code,
            message,
            details,
        };
        fields.push((DETAILS, base64(&status.encode_to_vec())));
    }
    let pushback = pick(
        rng,
        [None, None, Some("0"), Some("20"), Some("20"), Some("-1")],
    );
    fields.extend(pushback.map(|ms| (PUSHBACK, ms.into())));
    fields
}

/// Draws zero, one or two values for each of `keys`.
fn some_of(rng: &mut Rng, keys: &[&'static str]) -> Fields {
    let mut fields = Fields::new();
    let is_bare = rng.u8(..4) == 0;
    for key in keys.iter().filter(|_| !is_bare) {
        for _ in 0..pick(rng, [0, 0, 1, 2]) {
            let len = pick(rng, [0, 1, 8, 200]);
            let value = match key.ends_with("-bin") {
                true => base64(&(0..len).map(|_| rng.u8(..)).collect::<Vec<_>>()),
                false => (0..len).map(|_| rng.alphanumeric()).collect(),
            };
            fields.push((key, value));
        }
    }
    fields
}

fn pick<T, const N: usize>(rng: &mut Rng, of: [T; N]) -> T {
    rng.choice(of).unwrap()
}

pub(super) fn base64(bytes: &[u8]) -> String {
    let value = BinaryMetadataValue::from_bytes(bytes);
    String::from_utf8_lossy(value.as_encoded_bytes()).into_owned()
}
