//! Makes gRPC calls on ferry's own behalf, such as for reflection and `ferry verify`. Messages are
//! passed as encoded bytes.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::{Buf as _, BufMut as _, Bytes};
use http::{HeaderMap, uri::PathAndQuery};
use http_body_util::BodyExt as _;
use tokio::time::{Instant, timeout_at};
use tonic::{
    Code, Extensions, Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    metadata::MetadataMap,
};

use super::{RemoteClient, origin::Origin};
use crate::call::{Asked, Cause, codes::code_in};

/// The maximum total size of one call's reply messages, in bytes.
const MAX_REPLY_BYTES: usize = 64 << 20;

/// The response to a successful call.
#[derive(Debug, Default)]
pub struct Replies {
    /// The reply messages, still encoded.
    pub messages: Vec<Bytes>,
    /// The response's headers and trailers.
    pub metadata: HeaderMap,
}

impl RemoteClient {
    /// Sends one `request` message to the method at `path`, and collects all reply messages.
    ///
    /// # Errors
    /// The call's status, if it is not OK.
    pub async fn exchange(
        &self,
        path: &str,
        headers: HeaderMap,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Replies, Status> {
        self.exchange_with(None, path, headers, request, timeout)
            .await
    }

    /// Makes a call as `exchange` does, but on the connection of `origin` if that connection can
    /// take it.
    pub(super) async fn exchange_with(
        &self,
        origin: Option<&Origin>,
        path: &str,
        headers: HeaderMap,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Replies, Status> {
        let path = PathAndQuery::try_from(path);
        let path = path.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let deadline = Instant::now() + timeout;
        let client = self.clone();
        // Record the raw `grpc-status`, since tonic turns a nonstandard code into UNKNOWN.
        let sent_code = Arc::new(OnceLock::new());
        let noted = sent_code.clone();
        let note = move |headers: &HeaderMap| {
            if let Some(code) = code_in(headers) {
                _ = noted.set(code);
            }
        };
        let service = tower::service_fn(move |request| {
            let (client, note) = (client.clone(), note.clone());
            async move {
                let response = client.send(request, Some(deadline)).await?;
                note(response.headers());
                Ok::<_, Status>(response.map(|body| {
                    body.map_frame(move |frame| {
                        if let Some(trailers) = frame.trailers_ref() {
                            note(trailers);
                        }
                        frame
                    })
                }))
            }
        });
        let mut grpc = Grpc::new(service).max_decoding_message_size(MAX_REPLY_BYTES);
        let (metadata, requests) = (
            MetadataMap::from_headers(headers),
            futures_util::stream::iter([request]),
        );
        let mut request = Request::from_parts(metadata, Extensions::new(), requests);
        request.set_timeout(timeout);
        if let Some(origin) = origin {
            request.extensions_mut().insert(origin.clone());
        }
        let call = async {
            let (metadata, mut stream, _) = grpc.streaming(request, path, Raw).await?.into_parts();
            let (mut replies, mut bytes) = (Replies::default(), 0);
            let with_headers = |mut status: Status| {
                let mut all = metadata.clone().into_headers();
                all.extend(std::mem::take(status.metadata_mut()).into_headers());
                *status.metadata_mut() = MetadataMap::from_headers(all);
                status
            };
            while let Some(message) = stream.message().await.map_err(with_headers)? {
                bytes += message.len() + size_of::<Bytes>();
                if bytes > MAX_REPLY_BYTES {
                    return Err(Status::resource_exhausted("the replies are too large"));
                }
                replies.messages.push(message);
            }
            replies.metadata = metadata.into_headers();
            let trailers = stream.trailers().await?.unwrap_or_default();
            replies.metadata.extend(trailers.into_headers());
            Ok(replies)
        };
        let late = |_| Status::deadline_exceeded(format!("no answer within {timeout:?}"));
        let result = timeout_at(deadline, call).await.map_err(late)?;
        result.map_err(|status| match sent_code.get() {
            Some(&code) if code > Code::Unauthenticated as i32 => {
                let cause = Cause::Upstream {
                    code,
                    sent: None,
                    form: Asked::Shared,
                };
                cause.of(status)
            }
            _ => status,
        })
    }
}

/// A codec that passes messages through as bytes.
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
