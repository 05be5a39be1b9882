//! Advice for a command that cannot reach a service because of TLS. `ferry init` and the helpers in
//! `service` add it to their errors.

use std::time::Duration;

use http::HeaderMap;

use super::service;

/// The timeout for testing whether an `http://` endpoint actually speaks TLS.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The text in rustls's error for a certificate that it rejects.
const UNTRUSTED: &str = "invalid peer certificate";

/// The source of a command's TLS settings, which determines whether the advice names flags or
/// policy keys.
#[derive(Clone, Copy)]
pub(super) enum Settings {
    Flags,
    Policy,
}

impl Settings {
    fn name(self, key: &str) -> String {
        match self {
            Self::Flags => format!("--{}", key.replace('_', "-")),
            Self::Policy => format!("upstream.tls.{key}"),
        }
    }
}

/// Returns advice for a call to `endpoint` that failed with `error`, or `None` if TLS does not seem
/// to be the cause. An `http://` endpoint is tried again with TLS to find out. `upstream` holds the
/// extra lines of the `upstream` section for that attempt.
pub(super) async fn tls_advice(
    endpoint: &str,
    upstream: &str,
    error: &str,
    settings: Settings,
) -> Option<String> {
    let Some(address) = endpoint.strip_prefix("http://") else {
        return of_handshake(error, settings);
    };
    let policy = service::policy_for(&format!("https://{address}"), upstream).ok()?;
    let (client, headers) = (service::client(&policy).ok()?, HeaderMap::new());
    let _ = tokio::time::timeout(PROBE_TIMEOUT, client.reflect(&headers))
        .await
        .ok()?;
    let speaks_tls = client
        .unreachable()
        .is_none_or(|why| why.contains(UNTRUSTED) || why.contains("fatal alert"));
    speaks_tls.then(|| format!("The server speaks TLS: write https://, and name its CA with {} unless the system trusts it", settings.name("ca")))
}

fn of_handshake(error: &str, settings: Settings) -> Option<String> {
    let [server_name, ca, cert, key] =
        ["server_name", "ca", "cert", "key"].map(|key| settings.name(key));
    let client_certificate = format!("If it wants a TLS client certificate, give {cert} and {key}");
    let cures = [
        (
            "not valid for name",
            format!("Give the name in its TLS certificate with {server_name}"),
        ),
        (
            UNTRUSTED,
            format!("Name the CA of its TLS certificate with {ca}"),
        ),
        ("fatal alert", client_certificate.clone()),
        (
            "TLS handshake failed",
            "If the server has no TLS, write http://".into(),
        ),
        ("close_notify", client_certificate),
    ];
    cures
        .into_iter()
        .find_map(|(sign, tls_advice)| error.contains(sign).then_some(tls_advice))
        .filter(|_| !error.contains("write http://"))
}
