//! Chooses the encoding of a method's batches and compresses them, for `grpc.rs`. Also detects that
//! the upstream lacks an encoding, and then sends batches uncompressed for a while.

use std::{
    collections::HashMap,
    sync::{Mutex, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use ferry_layers::internal::lock;
use ferry_policy::Compression;
use futures_util::future::join;
use http::{HeaderMap, HeaderValue};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::received::Received;
use crate::{
    call::{Call, DECODERS, inflate::GRPC_ENCODING},
    codec::{ACCEPT_ENCODING, Codec},
    memory::Charge,
};

/// The most bytes that are compressed inline, which blocks the thread's other tasks for about half
/// a millisecond.
const SHORT_BYTES: usize = 16 << 10;
/// The longest that a batch waits for the compression of an earlier one.
const ORDER_HOLDS: Duration = Duration::from_millis(5);
/// How long an encoding is avoided after the upstream has refused it. It is then tried again, since
/// the server may have been upgraded.
const REFUSAL_HOLDS: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Compressor {
    setting: Compression,
    refused_until: Mutex<HashMap<Codec, Instant>>,
    /// Keeps batches in the order in which they were sealed. If a small batch overtook a large one
    /// during compression, the limit would conclude that the upstream works in parallel.
    order: tokio::sync::Mutex<()>,
}

impl Compressor {
    pub(super) fn new(setting: Compression) -> Self {
        Self {
            setting,
            ..Self::default()
        }
    }

    /// Returns the encoding for a batch of `calls`, or `None` to send it uncompressed.
    pub(super) fn codec_for(&self, calls: &[Call]) -> Option<Codec> {
        let codec = match self.setting {
            Compression::Gzip => Codec::Gzip,
            _ => calls.iter().find_map(Call::codec)?,
        };
        let until = lock(&self.refused_until).get(&codec).copied();
        (until <= Some(Instant::now())).then_some(codec)
    }

    /// Adds `grpc-accept-encoding` to the `headers` of an uncompressed request, if all its `calls`
    /// accept the same encoding and the policy allows compression.
    pub(super) fn accept(&self, calls: &[Call], headers: &mut HeaderMap) {
        if self.setting != Compression::None
            && let Some(codec) = accepted_by(calls)
        {
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static(codec.name()));
        }
    }

    pub(super) async fn compress(&self, codec: Codec, plain: &[u8]) -> Bytes {
        let compressed = async {
            if plain.len() <= SHORT_BYTES {
                return codec.compress(plain);
            }
            // Charge for the compressed copy. The calls' own charges cover only the uncompressed
            // one.
            let _charge = Charge::of(plain.len());
            DECODERS.run_future(async { codec.compress(plain) }).await
        };
        join(
            tokio::time::timeout(ORDER_HOLDS, self.order.lock()),
            compressed,
        )
        .await
        .1
    }

    pub(super) fn on_refused(&self, codec: Codec, method: &str) {
        if lock(&self.refused_until)
            .insert(codec, Instant::now() + REFUSAL_HOLDS)
            .is_none()
        {
            tracing::warn!(
                method,
                encoding = codec.name(),
                "the upstream seems to lack this encoding, so batches are sent uncompressed"
            );
        }
    }
}

/// Returns the encoding that all `calls` accept for their replies, if there is one.
pub(super) fn accepted_by(calls: &[Call]) -> Option<Codec> {
    let mut accepted = calls.iter().map(|call| call.record.as_ref()?.accepts);
    let first = accepted.next()??;
    accepted.all(|codec| codec == Some(first)).then_some(first)
}

/// Learns from the `reply` to a gzip-compressed batch whether the upstream accepts gzip. `call` is
/// the batch's first call.
pub(super) fn learn_gzip(call: &Call, reply: &Received) {
    let is_refused = refusal_in(reply, Codec::Gzip).is_some();
    if let Some(knowledge) = call.knowledge()
        && (is_refused || reply.failure.is_none())
    {
        knowledge.takes_gzip.store(!is_refused, Relaxed);
    }
}

/// Compresses the frame `plain` synchronously, for code that cannot await. If no thread is free,
/// returns the frame uncompressed, which gRPC allows under any encoding.
pub(super) fn compress_now(codec: Option<Codec>, plain: Bytes) -> Bytes {
    codec
        .and_then(|codec| DECODERS.run(|| codec.compress(&plain)))
        .unwrap_or(plain)
}

/// Sets `codec` as the request's encoding, and accepts it for the reply.
pub(super) fn add_headers(codec: Codec, headers: &mut HeaderMap) {
    for name in [GRPC_ENCODING, ACCEPT_ENCODING] {
        headers.insert(name, HeaderValue::from_static(codec.name()));
    }
}

/// Returns the status of `reply`, if it suggests that the server lacks `codec`.
///
/// That takes UNIMPLEMENTED with a list of encodings that omits `codec`, as
/// <https://github.com/grpc/grpc/blob/master/doc/compression.md> specifies. grpc-go sends no list,
/// so without one, a message that names `codec` is enough. Neither sign proves that nothing was
/// applied: a handler's error may name the codec, and a proxy may relay the list of a server to
/// which it sent an uncompressed request.
pub(super) fn refusal_in(reply: &Received, codec: Codec) -> Option<&Status> {
    let status = reply.failure.as_ref()?;
    if status.code() != Code::Unimplemented || !reply.message.is_empty() {
        return None;
    }
    let sections = reply
        .metadata
        .headers
        .iter()
        .chain([&reply.metadata.trailers]);
    let lists = sections.flat_map(|section| section.get_all(ACCEPT_ENCODING));
    let accepted: Vec<_> = lists
        .flat_map(|list| list.to_str().unwrap_or_default().split(','))
        .map(str::trim)
        .collect();
    let is_suggested = if accepted.is_empty() {
        status.message().contains(codec.name())
    } else {
        !accepted
            .iter()
            .any(|name| name.eq_ignore_ascii_case(codec.name()))
    };
    is_suggested.then_some(status)
}
