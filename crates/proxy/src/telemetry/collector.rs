//! Creates the tonic channel over which `traces.rs` exports spans to an OpenTelemetry collector.
//!
//! The TLS files are reloaded in the same way as the upstream's, so a renewed certificate applies
//! from the next connection on. tonic's own TLS would read the files only once.

use std::{io, sync::Arc, time::Duration};

use ferry_base::transport::{ClientFiles, ReloadingTls, TlsError};
use ferry_policy::{CollectorSettings, SecretHeader};
use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::{
    metadata::{AsciiMetadataKey, AsciiMetadataValue, MetadataMap},
    transport::{Channel, Endpoint, Error},
};

/// The timeout for connecting to the collector.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for one export request. The channel needs it because the exporter's own timeout does
/// not cancel a request in flight.
pub(super) const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Both the HTTP/2 keepalive interval and its timeout, while a request is in flight. If a ping goes
/// unanswered, the connection is closed, and the next export opens a new one.
const KEEPALIVE: Duration = Duration::from_secs(2);

/// Why the channel to a collector cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum CollectorError {
    /// The endpoint is invalid.
    #[error(transparent)]
    Endpoint(#[from] Error),
    /// The endpoint needs TLS, and the files for it cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// The TLS configuration for connections to a collector.
pub(super) type CollectorTls = Arc<ReloadingTls<ClientFiles, ClientConfig>>;

/// Returns a channel to the collector, which connects on first use, and its TLS configuration, if
/// any.
pub(super) fn channel(
    to: &CollectorSettings,
) -> Result<(Channel, Option<CollectorTls>), CollectorError> {
    let address = to
        .endpoint
        .authority()
        .expect("the policy's loader saw one");
    // Use `http` even for TLS: with `https`, tonic would require its own TLS configuration.
    let plain = Endpoint::from_shared(format!("http://{address}"))?;
    let endpoint = plain
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(EXPORT_TIMEOUT)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE);
    if !to.is_secure() {
        return Ok((endpoint.connect_lazy(), None));
    }
    let config = Arc::new(ReloadingTls::new(to.tls.clone())?);
    let tls = Arc::clone(&config);
    let host = address.host().trim_start_matches('[').trim_end_matches(']');
    let name = to.tls.server_name.as_deref().unwrap_or(host).to_owned();
    let connect = tower::service_fn(move |at: Uri| secured(at, Arc::clone(&config), name.clone()));
    let endpoint = endpoint.origin(to.endpoint.clone());
    Ok((endpoint.connect_with_connector_lazy(connect), Some(tls)))
}

async fn secured(
    at: Uri,
    config: CollectorTls,
    name: String,
) -> io::Result<TokioIo<tokio_rustls::client::TlsStream<TcpStream>>> {
    let (host, port) = (at.host().unwrap_or_default(), at.port_u16().unwrap_or(443));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let socket = TcpStream::connect((host, port)).await?;
    let name = ServerName::try_from(name).map_err(io::Error::other)?;
    let connector = TlsConnector::from(config.config());
    Ok(TokioIo::new(connector.connect(name, socket).await?))
}

/// Returns `headers` as the metadata for every export request. The values are marked as sensitive,
/// so that debug output hides them.
pub(super) fn metadata(headers: &[SecretHeader]) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    for header in headers {
        let name = header.name.parse::<AsciiMetadataKey>();
        let value = AsciiMetadataValue::try_from(header.value.reveal());
        let proven = "the policy's loader made a header of it";
        let mut value = value.expect(proven);
        value.set_sensitive(true);
        metadata.insert(name.expect(proven), value);
    }
    metadata
}
