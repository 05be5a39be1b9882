//! Says what to change when a command cannot reach a service because of TLS.

use std::time::Duration;

use http::HeaderMap;

use super::service;

/// How long an endpoint has to show that it speaks TLS.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// What rustls says of a certificate that it does not accept.
const UNTRUSTED: &str = "invalid peer certificate";
const CLIENT_CERTIFICATE: &str = "If it wants a TLS client certificate, give --cert and --key (in a policy, upstream.tls.cert and key)";

/// The cure for a call to `endpoint` that failed with this `error`, if TLS is the cause. `upstream` has the
/// further keys by which the endpoint is reached.
pub(super) async fn cure(endpoint: &str, upstream: &str, error: &str) -> Option<&'static str> {
    let Some(address) = endpoint.strip_prefix("http://") else {
        return of_handshake(error);
    };
    let policy = service::policy_for(&format!("https://{address}"), upstream).ok()?;
    let (client, headers) = (service::client(&policy).ok()?, HeaderMap::new());
    let _ = tokio::time::timeout(PROBE_TIMEOUT, client.reflect(&headers))
        .await
        .ok()?;
    let speaks_tls = client
        .unreachable()
        .is_none_or(|why| why.contains(UNTRUSTED) || why.contains("fatal alert"));
    speaks_tls.then_some("The server speaks TLS: write https://, and name its CA with --ca (in a policy, upstream.tls.ca) unless the system trusts it")
}

fn of_handshake(error: &str) -> Option<&'static str> {
    let cures = [
        (
            "not valid for name",
            "Give the name in its TLS certificate with --server-name (in a policy, upstream.tls.server_name)",
        ),
        (
            UNTRUSTED,
            "Name the CA of its TLS certificate with --ca (in a policy, upstream.tls.ca)",
        ),
        ("fatal alert", CLIENT_CERTIFICATE),
        (
            "TLS handshake failed",
            "If the server has no TLS, write http://",
        ),
        ("close_notify", CLIENT_CERTIFICATE),
    ];
    cures
        .into_iter()
        .find_map(|(sign, cure)| error.contains(sign).then_some(cure))
}
