//! Compresses the batches of one method, unless the upstream lacks the encoding.

use std::{collections::HashMap, sync::Mutex, time::Duration};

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
    codec::Codec,
    memory::Charge,
};

const ACCEPT_ENCODING: &str = "grpc-accept-encoding";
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

    /// The encoding of a batch that holds `call`.
    pub(super) fn codec_for(&self, call: &Call) -> Option<Codec> {
        let codec = match self.setting {
            Compression::Gzip => Codec::Gzip,
            _ => call.codec()?,
        };
        let until = lock(&self.refused_until).get(&codec).copied();
        (until <= Some(Instant::now())).then_some(codec)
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
