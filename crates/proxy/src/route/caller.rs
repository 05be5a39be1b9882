//! What the head of a call says of its caller: whether it speaks gRPC, how long it waits, who
//! it is, and whether it asks what becomes of its call.

use std::{sync::Arc, time::Instant};

use ferry_base::transport::ClientCertificate;
use ferry_layers::{batch::TraceContext, clock::now};
use ferry_policy::{Classify, MetadataRules, Role, application_baggage};
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Uri, header,
    request::Parts,
    uri::{Authority, PathAndQuery, Scheme},
};
use tonic::Status;

use super::decide::Reason;
use crate::{
    call::{self, EXPLAIN, Identity, OwnMetadata, TRACEPARENT, timeout},
    codec::{ACCEPT_ENCODING, Codec},
    http2::escaped_authority,
};

/// The content type of every gRPC call. The name of an encoding may follow it.
const GRPC: &[u8] = b"application/grpc";

/// When the caller stops waiting. Its time runs from the arrival of the call's head, not from
/// that of the last byte.
pub(crate) fn deadline(headers: &HeaderMap) -> Option<Instant> {
    let timeout = timeout(headers)?;
    now().checked_add(timeout)
}

/// What follows `application/grpc` in the content type of a gRPC call, such as `+proto`. `None` if
/// the request is no gRPC call, which is a POST of that type.
pub(crate) fn encoding(head: &Parts) -> Option<&[u8]> {
    if head.method != http::Method::POST {
        return None;
    }
    after_grpc(&head.headers)
}

/// Whether these `headers` have one of gRPC's content types. gRPC-Web's are none.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    after_grpc(headers).is_some()
}

/// The part of the content type after `application/grpc`, if it is one of gRPC's.
fn after_grpc(headers: &HeaderMap) -> Option<&[u8]> {
    let content_type = headers.get(header::CONTENT_TYPE)?;
    let rest = content_type.as_bytes().strip_prefix(GRPC)?;
    matches!(rest, [] | [b'+' | b';', ..]).then_some(rest)
}

/// Moves what `host` says to `:authority`, unless that is there, and removes `host`.
///
/// A proxy that was called over HTTP/1 may pass on `host` in place of `:authority`, or beside
/// it (RFC 9113, 8.3.1). Servers that get both may refuse the call, and a batch would take
/// `host` for metadata.
pub(crate) fn take_host<B>(request: &mut Request<B>) {
    let Some(host) = request.headers_mut().remove(header::HOST) else {
        return;
    };
    if request.uri().authority().is_some() {
        return;
    }
    let mut uri = request.uri().clone().into_parts();
    uri.scheme.get_or_insert(Scheme::HTTP);
    uri.authority = escaped_authority(host.as_bytes());
    if let Ok(uri) = Uri::from_parts(uri) {
        *request.uri_mut() = uri;
    }
}

/// Takes from the head of a call what must not be passed on.
///
/// HTTP/2 can do without `content-length`. A lifted body differs in length from the one that came,
/// and Envoy closes the connection if that header is empty or there twice. Where the policy ignores
/// hosts, the upstream is called by its own name, as it is with a batch.
pub(crate) fn trim(head: &mut Parts, rules: &MetadataRules) {
    head.headers.remove(header::CONTENT_LENGTH);
    if !rules.by_authority()
        && let Some(path) = head.uri.path_and_query().cloned()
    {
        head.uri = path.into();
    }
}

/// The refusal of a call whose head HTTP/2 forbids (RFC 9113, 8.3.1), although ferry's own HTTP/2
/// machine takes it. Passed on, it would cost others their calls: Envoy closes the connection.
pub(crate) fn malformed(uri: &Uri) -> Option<Status> {
    let path = uri.path_and_query().map_or("", PathAndQuery::as_str);
    (!path.starts_with('/')).then(|| Status::invalid_argument(":path: must begin with /"))
}

/// The call has metadata that no batch can carry, under this key.
pub(crate) struct AloneKey(pub(crate) HeaderName);

/// What a batch has to know of a caller.
pub(crate) struct Caller {
    /// The metadata that identifies it.
    pub(crate) identity: Option<Arc<Identity>>,
    /// The authority that its call is addressed to, where that counts.
    pub(crate) authority: Option<Authority>,
    /// It asks what becomes of its call.
    pub(crate) wants_explain: bool,
    /// Its span, if it has one that is recorded.
    pub(crate) trace: Option<TraceContext>,
    /// It has a span that is not recorded.
    pub(crate) is_unrecorded: bool,
    pub(crate) own: OwnMetadata,
    /// How its message was compressed, if its batch is to keep that.
    pub(crate) codec: Option<Codec>,
    /// How its reply may be compressed.
    pub(crate) accepts: Option<Codec>,
}

/// Reads the metadata in one pass.
pub(crate) fn caller(rules: &MetadataRules, head: &Parts) -> Result<Caller, AloneKey> {
    let authority = head.uri.authority().filter(|_| rules.by_authority());
    let (mut identity, mut own) = (None::<HeaderMap>, OwnMetadata::new());
    let (mut wants_explain, mut trace, mut is_unrecorded) = (false, None, false);
    let mut accepts = None;
    for (name, value) in &head.headers {
        let role = rules.role(name.as_str());
        match role {
            Role::Alone => return Err(AloneKey(name.clone())),
            Role::Identity => {
                let identity = identity.get_or_insert_default();
                identity.append(name, value.clone());
                continue;
            }
            Role::Dropped => {}
            Role::Ignored | Role::Own | Role::Id | Role::Trace | Role::Tags | Role::Baggage => {
                // Most calls have one such field, and wait by the thousand.
                own.reserve_exact(usize::from(own.is_empty()));
                own.push((name.clone(), value.clone(), role));
            }
        }
        match name.as_str() {
            ACCEPT_ENCODING => accepts = accepts.or(Codec::accepted_in(value.as_bytes())),
            EXPLAIN => wants_explain = true,
            TRACEPARENT => {
                trace = TraceContext::sampled(value.as_bytes());
                is_unrecorded = trace.is_none();
            }
            _ => {}
        }
    }
    let mut previous = None;
    for (name, ..) in own.iter().filter(|field| field.2 == Role::Baggage) {
        // The values of one name are adjacent, and are read together.
        if previous.replace(name) != Some(name)
            && let Some(baggage) = application_baggage(head.headers.get_all(name))
        {
            identity.get_or_insert_default().insert(name, baggage);
        }
    }
    let peer = head.extensions.get::<ClientCertificate>();
    let peer = peer.filter(|_| rules.by_certificate());
    if peer.is_some() {
        identity.get_or_insert_default();
    }
    let of_peer = peer.map_or(&[][..], ClientCertificate::digest);
    Ok(Caller {
        identity: identity.map(|headers| Identity::new(headers, of_peer).shared()),
        authority: authority.cloned(),
        wants_explain,
        trace,
        is_unrecorded,
        own,
        codec: None,
        accepts,
    })
}

/// The values of the `headers` that name a call.
pub(crate) fn ids<'a>(
    rules: &MetadataRules,
    headers: &'a HeaderMap,
) -> impl Iterator<Item = &'a [u8]> {
    let ids = headers.iter();
    let ids = ids.filter(|(name, _)| rules.role(name.as_str()) == Role::Id);
    ids.map(|(_, value)| value.as_bytes())
}

/// The identity of a call that is in no batch, by the same rules as a batched call's.
pub(crate) fn identity(rules: &MetadataRules, head: &Parts) -> Option<Identity> {
    let is_own = |name: &HeaderName| rules.role(name.as_str()) == Role::Identity;
    let peer = head.extensions.get::<ClientCertificate>();
    let peer = peer.filter(|_| rules.by_certificate());
    if peer.is_none() && !head.headers.keys().any(is_own) {
        return None;
    }
    let own = head.headers.iter().filter(|(name, _)| is_own(name));
    let own = own.map(|(name, it)| (name.clone(), it.clone())).collect();
    Some(Identity::new(
        own,
        peer.map_or(&[], ClientCertificate::digest),
    ))
}

/// What a caller that asks is told of a call that was in no batch: that it was forwarded, or
/// why it went `alone` and because of which metadata.
pub(crate) fn explained(
    rules: &MetadataRules,
    headers: &HeaderMap,
    alone: Option<Reason>,
) -> HeaderValue {
    let Some(reason) = alone else {
        return call::explained("forwarded", None);
    };
    let keeps = |name: &&HeaderName| rules.classify(name.as_str()) == Classify::Alone;
    match headers
        .keys()
        .find(keeps)
        .filter(|_| reason == Reason::Metadata)
    {
        Some(key) => call::explained("alone", Some(&format!("{}, key={key}", reason.label()))),
        None => call::explained("alone", Some(reason.label())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_in_http1s_words_names_whom_the_call_is_for_and_is_no_metadata() {
        let named = |uri: &str| {
            let mut request = Request::builder()
                .uri(uri)
                .header("host", "meta.example:1228")
                .body(())
                .expect("a request");
            take_host(&mut request);
            assert!(request.headers().is_empty());
            request.uri().to_string()
        };
        assert_eq!(named("/s.S/M"), "http://meta.example:1228/s.S/M");
        assert_eq!(named("http://other/s.S/M"), "http://other/s.S/M");
    }
}
