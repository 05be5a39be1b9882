//! Reads the upstream's answer to a batch: its messages, decompressed and within a bound, its
//! status and its metadata.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use ferry_layers::wire::{
    frame::{self, HEADER, Unary},
    rules::{Rules, Stream},
};
use http::{HeaderMap, Response};
use http_body::Body;
use http_body_util::BodyExt;
use tokio::time::timeout;
use tonic::{Code, Status};
use tower::BoxError;

use super::gateway_answer::GatewayAnswer;
use crate::{
    call::{
        DECODERS, ReplyMetadata,
        inflate::{Encoding, InflateError},
    },
    memory::{self, Reading},
    upstream::pool::{is_connection_lost, not_grpc, status_in, unless_lost, unless_marked},
};

/// The most compressed bytes that are decoded while the thread's other tasks wait.
const SHORT_BYTES: usize = 8 << 10;

/// A reply that may be a stream is passed on if its message follows its headers later than this, or its status that message.
const MESSAGE_WITHIN: Duration = Duration::from_secs(1);
const STATUS_WITHIN: Duration = Duration::from_millis(100);

/// An answer that the upstream has ended with a status.
#[derive(Debug)]
pub(super) struct Received {
    /// Its message; that of a stream is all of its messages as one.
    pub(super) message: Bytes,
    /// Its status, unless that is OK.
    pub(super) failure: Option<Status>,
    pub(super) metadata: ReplyMetadata,
}

/// Why there is no such answer.
#[derive(Debug)]
pub(super) enum Unread {
    /// The reply has at least this many bytes, which is more than its bound.
    TooLarge(usize),
    /// A plain HTTP status refuses the path or the credentials.
    Refused(Status),
    Gateway(Box<GatewayAnswer>),
    /// It is not one message, of a method that may stream.
    Streams,
    /// It is that of an equal read, and is not awaited. Its response still has the headers and the rest.
    Unfinished(Unfinished),
    Broken(Status),
    /// The reply broke off with this status after this metadata had arrived.
    Cut(Status, Box<ReplyMetadata>),
}

#[derive(Debug)]
pub(super) struct Unfinished {
    /// What has been read of its body.
    pub(super) begun: Bytes,
    /// Whether it is too large to hold. Otherwise it is slow, and may be a stream.
    pub(super) is_large: bool,
    /// Set if all of it has come, but is too large to decompress.
    pub(super) trailers: Option<Box<HeaderMap>>,
}

impl From<Status> for Unread {
    fn from(status: Status) -> Self {
        Self::Broken(status)
    }
}

/// Reads an answer whose messages may have `bound` bytes together. The status is in the trailers,
/// or in the headers of an answer that has nothing else; there it counts more than HTTP's own, if
/// no proxy lost the batch. If the method may stream although one message is expected, that is looked out for.
pub(super) async fn read<B>(
    response: &mut Response<B>,
    bound: usize,
    stream: Option<Stream>,
    rules: &Rules,
) -> Result<Received, Unread>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
{
    let encoding = Encoding::of(response.headers());
    let in_headers = status_in(response.headers());
    if let Some(answer) = GatewayAnswer::take(response, in_headers.as_ref()) {
        return Err(Unread::Gateway(Box::new(answer)));
    }
    let (status, body, metadata) = match in_headers {
        Some(status) => {
            let metadata = ReplyMetadata {
                headers: None,
                trailers: std::mem::take(response.headers_mut()),
            };
            match unless_lost(response.status(), status) {
                Ok(status) => (status, Bytes::new(), metadata),
                Err(lost) => return Err(Unread::Cut(lost, Box::new(metadata))),
            }
        }
        None if matches!(response.status().as_u16(), 401 | 403 | 404) => {
            return Err(Unread::Refused(not_grpc(response.status())));
        }
        None if response.status() != http::StatusCode::OK => {
            return Err(not_grpc(response.status()).into());
        }
        None => {
            let collected = collect(response.body_mut(), bound, rules).await;
            if let Err(unfinished @ Unread::Unfinished(_)) = collected {
                return Err(unfinished);
            }
            let headers = std::mem::take(response.headers_mut());
            let (body, trailers) = match collected {
                Err(Unread::Broken(status)) => {
                    let metadata = ReplyMetadata {
                        headers: Some(headers),
                        trailers: HeaderMap::new(),
                    };
                    return Err(Unread::Cut(status, Box::new(metadata)));
                }
                collected => collected?,
            };
            let status = status_in(&trailers);
            let status =
                status.ok_or_else(|| Status::unknown("the upstream's reply has no grpc-status"))?;
            let status = unless_marked(&headers, status);
            let metadata = ReplyMetadata {
                headers: Some(headers),
                trailers,
            };
            match status {
                Ok(status) => (status, body, metadata),
                Err(lost) => return Err(Unread::Cut(lost, Box::new(metadata))),
            }
        }
    };
    let failure = (status.code() != Code::Ok).then_some(status);
    if rules.may_stream && body.is_empty() == failure.is_none() {
        return Err(Unread::Streams);
    }
    let message = match (stream, &failure) {
        (None, Some(_)) => Bytes::new(),
        (None, None) if rules.merges_equal => {
            let message = message(&body, encoding, bound.min(memory::room_to_hold())).await;
            if matches!(message, Err(Unread::TooLarge(_))) {
                *response.headers_mut() = metadata.headers.unwrap_or_default();
                return Err(Unread::Unfinished(Unfinished {
                    begun: body,
                    is_large: false,
                    trailers: Some(Box::new(metadata.trailers)),
                }));
            }
            message?
        }
        (None, None) => message(&body, encoding, bound).await?,
        (Some(stream), _) => joined(body, encoding, bound, stream).await?,
    };
    Ok(Received {
        message,
        failure,
        metadata,
    })
}

async fn collect<B>(body: &mut B, bound: usize, rules: &Rules) -> Result<(Bytes, HeaderMap), Unread>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
{
    let (mut first, mut all) = (Bytes::new(), BytesMut::new());
    let (mut trailers, mut reading) = (HeaderMap::new(), Reading::default());
    let mut patience = rules.may_stream.then_some(MESSAGE_WITHIN);
    while let Some(frame) = match patience {
        // Boxed: every batch pays for the size of its future.
        Some(time) => Box::pin(timeout(time, body.frame()))
            .await
            .map_err(|_| unfinished(&first, &all, false))?,
        None => body.frame().await,
    } {
        let frame = frame.map_err(|error| match error.into().downcast() {
            Ok(lost) if is_connection_lost(&lost) => *lost,
            Ok(status) => broken_off(&status),
            Err(error) => broken_off(&error),
        })?;
        match frame.into_data() {
            Ok(bytes) if first.is_empty() && all.is_empty() => first = bytes,
            Ok(bytes) => {
                all.extend_from_slice(&std::mem::take(&mut first));
                all.extend_from_slice(&bytes);
            }
            Err(frame) => trailers = frame.into_trailers().unwrap_or_default(),
        }
        let here = if all.is_empty() { &first[..] } else { &all[..] };
        let bytes = framed_len(here).unwrap_or(0).max(here.len());
        if rules.merges_equal && here.len() < bytes && (bytes > bound || !reading.reserve(bytes)) {
            return Err(unfinished(&first, &all, true));
        }
        if bytes > bound.saturating_add(HEADER) {
            return Err(Unread::TooLarge(bytes - HEADER));
        }
        if rules.may_stream
            && let Some(len) = framed_len(here)
        {
            if here.len() > len {
                return Err(Unread::Streams);
            }
            patience = (here.len() == len).then_some(STATUS_WITHIN);
        }
        reading.proceed(here.len(), bytes).await;
        if rules.merges_equal && here.len() < bytes {
            // Growing step by step would take more than was reserved.
            all.reserve(bytes - all.len());
        }
    }
    Ok((if all.is_empty() { first } else { all.freeze() }, trailers))
}

fn unfinished(first: &[u8], rest: &[u8], is_large: bool) -> Unread {
    let begun = [first, rest].concat().into();
    Unread::Unfinished(Unfinished {
        begun,
        is_large,
        trailers: None,
    })
}

fn broken_off(why: &dyn std::fmt::Display) -> Status {
    Status::unknown(format!(
        "the upstream's reply broke off: {why}; the batch may have taken effect"
    ))
}

/// The length that the first frame of `body` declares, with its header.
fn framed_len(body: &[u8]) -> Option<usize> {
    Some(HEADER + body.get(1..HEADER)?.get_u32() as usize)
}

/// The message of a body that is one frame.
async fn message(body: &Bytes, encoding: Encoding, bound: usize) -> Result<Bytes, Unread> {
    let unreadable = |why: &dyn std::fmt::Display| {
        Unread::from(Status::internal(format!("the upstream's reply: {why}")))
    };
    let compressed = match frame::unary(body).map_err(|error| unreadable(&error))? {
        Unary::Message(message) => return Ok(message),
        Unary::Compressed(compressed) => compressed,
    };
    let inflate = async { encoding.inflate(&compressed, bound) };
    let inflated = match compressed.len() > SHORT_BYTES {
        // Boxed: few replies are compressed, and every batch pays for the size of its future.
        true => Box::pin(DECODERS.run_future(inflate)).await,
        false => inflate.await,
    };
    match inflated {
        Some(Ok(message)) => Ok(message),
        Some(Err(InflateError::TooLarge { .. })) => Err(Unread::TooLarge(bound + 1)),
        Some(Err(InflateError::Broken { error, .. })) => Err(unreadable(&error)),
        None => Err(unreadable(
            &"it is compressed, and not with gzip or deflate",
        )),
    }
}

/// The messages of a `stream` as one message.
async fn joined(
    mut body: Bytes,
    encoding: Encoding,
    bound: usize,
    stream: Stream,
) -> Result<Bytes, Unread> {
    let mut all = BytesMut::with_capacity(body.len());
    while !body.is_empty() {
        let len = framed_len(&body).map_or(body.len(), |len| len.min(body.len()));
        let one = message(&body.split_to(len), encoding, bound).await?;
        stream.append(&one, &mut all);
        if all.len() > bound {
            return Err(Unread::TooLarge(all.len()));
        }
    }
    Ok(all.freeze())
}

#[cfg(test)]
mod tests {
    use http_body_util::Empty;

    use super::*;
    use crate::call::{Cause, OUTCOME_UNKNOWN, cause};

    #[tokio::test]
    async fn a_lost_call_is_recognised_wherever_its_marker_stands() {
        // 0 is the headers, and 1 the trailers.
        for (status, marker) in [(0, 0), (1, 0), (1, 1)] {
            let mut blocks = [HeaderMap::new(), HeaderMap::new()];
            blocks[status].insert("grpc-status", 14.into());
            blocks[marker].insert(OUTCOME_UNKNOWN, 1.into());
            let [headers, trailers] = blocks;
            let body = Empty::<Bytes>::new().with_trailers(std::future::ready(Some(Ok(trailers))));
            let mut response = Response::new(body);
            *response.headers_mut() = headers;
            let Err(Unread::Cut(lost, _)) = read(&mut response, 0, None, &Rules::default()).await
            else {
                panic!("status in block {status}, marker in block {marker}");
            };
            assert!(matches!(cause(&lost), Some(Cause::LostBeyond(_))));
        }
    }
}
