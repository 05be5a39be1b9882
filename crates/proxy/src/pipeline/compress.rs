//! Compresses the batches of one method, unless the upstream lacks the encoding.

use std::{
    collections::HashMap,
    sync::{Mutex, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use ferry_layers::lock::lock;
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

/// The most bytes that are compressed while the thread's other tasks wait: about half a millisecond.
const SHORT_BYTES: usize = 16 << 10;
/// The longest that a batch waits for the compression of an earlier one.
const ORDER_HOLDS: Duration = Duration::from_millis(5);
/// How long batches stay plain after a refusal. The server may be upgraded meanwhile.
const REFUSAL_HOLDS: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Compressor {
    setting: Compression,
    refused_until: Mutex<HashMap<Codec, Instant>>,
    /// Batches leave in the order of their sealing. If a small one passed a large one here, the limit
    /// would take that for parallel work upstream.
    order: tokio::sync::Mutex<()>,
}

impl Compressor {
    pub(super) fn new(setting: Compression) -> Self {
        Self {
            setting,
            ..Self::default()
        }
    }

    /// The encoding of a batch that holds these `calls`.
    pub(super) fn codec_for(&self, calls: &[Call]) -> Option<Codec> {
        let codec = match self.setting {
            Compression::Gzip => Codec::Gzip,
            _ => calls.iter().find_map(Call::codec)?,
        };
        let until = lock(&self.refused_until).get(&codec).copied();
        (until <= Some(Instant::now())).then_some(codec)
    }

    /// Allows the reply to a plain request to be compressed, if all its `calls` do.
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
            // The calls are charged for the plain copy only.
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

/// The encoding that all `calls` accept.
pub(super) fn accepted_by(calls: &[Call]) -> Option<Codec> {
    let mut accepted = calls.iter().map(|call| call.record.as_ref()?.accepts);
    let first = accepted.next()??;
    accepted.all(|codec| codec == Some(first)).then_some(first)
}

/// Notes what the `reply` to a request with gzip shows, whose first `call` this is.
pub(super) fn learn_gzip(call: &Call, reply: &Received) {
    let is_refused = refusal_in(reply, Codec::Gzip).is_some();
    if let Some(knowledge) = call.knowledge()
        && (is_refused || reply.failure.is_none())
    {
        knowledge.takes_gzip.store(!is_refused, Relaxed);
    }
}

/// For a frame that cannot wait. It stays `plain`, which every encoding allows, if no thread is free.
pub(super) fn compress_now(codec: Option<Codec>, plain: Bytes) -> Bytes {
    codec
        .and_then(|codec| DECODERS.run(|| codec.compress(&plain)))
        .unwrap_or(plain)
}

/// Names the encoding of a request, and allows it for the reply.
pub(super) fn add_headers(codec: Codec, headers: &mut HeaderMap) {
    for name in [GRPC_ENCODING, ACCEPT_ENCODING] {
        headers.insert(name, HeaderValue::from_static(codec.name()));
    }
}

/// The status of `reply`, if it suggests that the server lacks `codec`.
///
/// <https://github.com/grpc/grpc/blob/master/doc/compression.md> has the server list its encodings, which
/// grpc-go does not. Neither sign proves that nothing was applied: a handler may use such words, and a
/// proxy may pass on the list of a server to which it sent a plain request.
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
