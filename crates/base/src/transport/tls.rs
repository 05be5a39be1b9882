//! TLS with rustls. Keys and certificates come from files, which are read again when they
//! change, since a certificate expires sooner than a process ends.
//!
//! The files are checked when a connection comes, at most once a second. A listener that
//! nobody calls needs no certificate, and a task that does nothing but check files is one more
//! thing to stop. If new files cannot be used, the old ones stay in force, the log says why,
//! and the next check tries again: whoever writes them may not be done.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use arc_swap::ArcSwap;
use ferry_layers::lock::lock;
use rustls::{
    ClientConfig, ConfigBuilder, ConfigSide, RootCertStore, ServerConfig, WantsVerifier,
    WantsVersions,
    client::WebPkiServerVerifier,
    crypto::CryptoProvider,
    crypto::ring::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::WebPkiClientVerifier,
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::time::Instant;

use super::{
    certificate::{expiry_of, parse},
    verifier::{NEW_KEY, Verifier},
};
use crate::telemetry::CertificateExpiry;

/// The least time between two checks of the files.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How often they are read even if nobody has changed them: a certificate may have expired since,
/// which is logged then, and the machine may trust other authorities.
const READ_EVERY: Duration = Duration::from_secs(60);
/// The protocol inside TLS: HTTP/2, and nothing else.
const ALPN: &[u8] = b"h2";

/// Stands in the PEM header of a key that needs a password.
const ENCRYPTED: &[u8] = b"ENCRYPTED";

/// The files that a listener's TLS is made from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFiles {
    /// The certificate chain, leaf first, as PEM.
    pub cert: PathBuf,
    /// Its private key, as PEM.
    pub key: PathBuf,
    /// Who must have signed a client's certificate. Without this file, clients are not asked
    /// for one.
    pub client_ca: Option<PathBuf>,
}

/// What a client of an upstream needs for TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFiles {
    /// Who must have signed the upstream's certificate. Without this file, the authorities
    /// that the machine trusts.
    pub ca: Option<PathBuf>,
    /// The certificate chain and the key that are shown to the upstream, as PEM.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The name that the upstream's certificate must have, if it is not the endpoint's own.
    pub server_name: Option<String>,
}

/// Why a TLS configuration cannot be made from files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read, or holds no PEM of its kind.
    #[error("tls: {path}: {error}; name a PEM file with {wanted}")]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        error: String,
        /// What it should hold.
        wanted: &'static str,
    },
    /// The files do not fit together.
    #[error("tls: {path}: {error}; name a certificate chain and its matching key")]
    Pair {
        /// The certificate's file.
        path: PathBuf,
        /// What rustls says about them.
        error: String,
    },
}

/// A configuration that is made from files, and made again when they change.
#[derive(Debug)]
pub struct ReloadingTls<F, C> {
    files: F,
    loaded: Mutex<LoadedTls<C>>,
}

#[derive(Debug)]
struct LoadedTls<C> {
    config: Arc<C>,
    /// When the certificate in it expires, if it has one.
    expiry: Option<CertificateExpiry>,
    /// What the files looked like when the configuration was made.
    stamps: Vec<Stamp>,
    /// What they looked like when they last could not be used, so that the log says so only
    /// once.
    failed: Option<Vec<Stamp>>,
    checked_at: Instant,
    /// When the configuration was made.
    read_at: Instant,
}

/// Which file it is, its length, and when it was last written, renamed or made readable.
/// `None` if there is no file.
type Stamp = Option<[u64; 5]>;

/// Files from which a TLS configuration is made.
pub trait TlsFiles<C> {
    /// Every file that is needed.
    fn paths(&self) -> Vec<&Path>;
    /// The configuration, and when the certificate in it expires. Fails if one of the files
    /// cannot be used, or they do not fit together.
    fn load(&self) -> Result<(C, Option<CertificateExpiry>), TlsError>;
}

impl<C, F: TlsFiles<C>> ReloadingTls<F, C> {
    /// Reads the files.
    pub fn new(files: F) -> Result<Self, TlsError> {
        // Taken before the files are read, so that a change in the meantime is seen later.
        let stamps = stamps(&files.paths());
        let (config, expiry) = files.load()?;
        let loaded = Mutex::new(LoadedTls {
            config: Arc::new(config),
            expiry,
            stamps,
            failed: None,
            checked_at: Instant::now(),
            read_at: Instant::now(),
        });
        Ok(Self { files, loaded })
    }

    /// The current configuration, after a check of the files if one is due.
    pub fn config(&self) -> Arc<C> {
        Arc::clone(&self.checked().config)
    }

    /// When the certificate that the next connection shows expires, if it shows one.
    pub fn expiry(&self) -> Option<CertificateExpiry> {
        self.checked().expiry.clone()
    }

    fn checked(&self) -> MutexGuard<'_, LoadedTls<C>> {
        let mut loaded = lock(&self.loaded);
        if loaded.checked_at.elapsed() >= CHECK_EVERY {
            loaded.reload_if_changed(&self.files);
        }
        loaded
    }
}

impl<C> LoadedTls<C> {
    fn reload_if_changed(&mut self, files: &impl TlsFiles<C>) {
        self.checked_at = Instant::now();
        let stamps = stamps(&files.paths());
        let is_fresh = self.read_at.elapsed() < READ_EVERY;
        if is_fresh && stamps == self.stamps && self.failed.is_none() {
            return;
        }
        match files.load() {
            Ok((config, expiry)) => {
                self.config = Arc::new(config);
                self.expiry = expiry;
                self.stamps = stamps;
                self.failed = None;
                self.read_at = self.checked_at;
            }
            Err(error) => {
                if self.failed.as_ref() != Some(&stamps) {
                    tracing::error!(
                        %error,
                        "the new certificates cannot be used: the old ones stay in use"
                    );
                }
                self.failed = Some(stamps);
            }
        }
    }
}

/// The TLS of a listener. A reload of the policy may name other files for it.
#[derive(Clone, Debug)]
pub struct ServerTls(Arc<ArcSwap<ReloadingTls<ServerFiles, ServerConfig>>>);

impl ServerTls {
    /// Reads the files.
    ///
    /// # Errors
    /// If they cannot be used.
    pub fn new(files: ServerFiles) -> Result<Self, TlsError> {
        Ok(Self(Arc::new(ArcSwap::from_pointee(ReloadingTls::new(
            files,
        )?))))
    }

    /// The configuration that serves the next connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.0.load().config()
    }

    /// When the certificate that the next connection shows expires.
    pub fn expiry(&self) -> Option<CertificateExpiry> {
        self.0.load().expiry()
    }

    /// Returns a function that puts `files` in force. If they are the ones in use, they are
    /// only checked: if they cannot be used now, the old configuration stays, as it does
    /// without a reload.
    ///
    /// # Errors
    /// If `files` are not the ones in use, and cannot be used.
    pub fn prepare(&self, files: &ServerFiles) -> Result<impl FnOnce() + use<>, TlsError> {
        let now = self.0.load_full();
        let next = match now.files == *files {
            true => {
                lock(&now.loaded).reload_if_changed(&now.files);
                now
            }
            false => Arc::new(ReloadingTls::new(files.clone())?),
        };
        let tls = Arc::clone(&self.0);
        Ok(move || tls.store(next))
    }
}

fn stamps(paths: &[&Path]) -> Vec<Stamp> {
    let stamp = |path: &&Path| {
        let file = fs::metadata(path).ok()?;
        let [seconds, nanos] = [file.ctime(), file.ctime_nsec()].map(i64::cast_unsigned);
        Some([file.dev(), file.ino(), file.len(), seconds, nanos])
    };
    paths.iter().map(stamp).collect()
}

fn file_error(path: &Path, wanted: &'static str, error: impl ToString) -> TlsError {
    TlsError::File {
        path: path.to_owned(),
        error: error.to_string(),
        wanted,
    }
}

/// The largest PEM file. A system's whole CA bundle has about 200 KiB.
#[doc(hidden)]
pub const MAX_PEM_BYTES: u64 = 16 << 20;

/// Refuses a pipe, which would block whoever reads it, and a file that would fill the memory.
fn regular(path: &Path, wanted: &'static str) -> Result<(), TlsError> {
    match fs::metadata(path) {
        Ok(file) if !file.is_file() => Err(file_error(path, wanted, "is not a regular file")),
        Ok(file) if file.len() > MAX_PEM_BYTES => Err(file_error(
            path,
            wanted,
            format!(
                "has {} bytes, more than the limit of {} MiB",
                file.len(),
                MAX_PEM_BYTES >> 20
            ),
        )),
        _ => Ok(()),
    }
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let wanted = "certificates";
    regular(path, wanted)?;
    let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match read {
        Ok(chain) if chain.is_empty() => Err(file_error(path, wanted, "holds none")),
        Ok(chain) => Ok(chain),
        Err(error) => Err(file_error(path, wanted, error)),
    }
}

fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let wanted = "a private key";
    regular(path, wanted)?;
    PrivateKeyDer::from_pem_file(path).map_err(|error| {
        let encrypted = |pem: Vec<u8>| pem.windows(ENCRYPTED.len()).any(|part| part == ENCRYPTED);
        match fs::read(path).is_ok_and(encrypted) {
            true => file_error(path, "an unencrypted private key", "is encrypted"),
            false => file_error(path, wanted, error),
        }
    })
}

/// The authorities in a file, both as rustls takes them and as they are.
fn authorities(path: &Path) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), TlsError> {
    let (mut roots, all) = (RootCertStore::empty(), certificates(path)?);
    for certificate in &all {
        roots
            .add(certificate.clone())
            .map_err(|error| file_error(path, "certificates of authorities", error))?;
    }
    Ok((roots, all))
}

/// ferry's own certificate and key, and when it expires. It is for the peer to judge the
/// certificate; rustls would refuse to show one of X.509 version 1.
fn identity(
    cert: &Path,
    key_file: &Path,
) -> Result<(Arc<SingleCertAndKey>, Option<CertificateExpiry>), TlsError> {
    let pair = |error: &str| TlsError::Pair {
        path: cert.to_owned(),
        error: error.to_owned(),
    };
    let chain = certificates(cert)?;
    let key = any_supported_type(&key(key_file)?).map_err(|_| {
        let what = format!(
            "the key is damaged, or is none of RSA with 2,048 to 4,096 bits, P-256, P-384 and \
             Ed25519 (`{NEW_KEY}` makes one)"
        );
        file_error(key_file, "such a key", what)
    })?;
    let leaf = parse(&chain[0]).ok_or_else(|| pair("the first certificate is not valid X.509"))?;
    if key
        .public_key()
        .is_some_and(|own| *own != *leaf.public_key().raw)
    {
        return Err(pair("the key does not match the first certificate"));
    }
    let expiry = expiry_of(cert, &chain);
    Ok((Arc::new(CertifiedKey::new(chain, key).into()), expiry))
}

/// The cryptography that the program has installed, or else ring's.
#[allow(
    deprecated,
    reason = "ring has no post-quantum exchange, but aws-lc needs a larger toolchain"
)]
fn provider() -> Arc<CryptoProvider> {
    let installed = CryptoProvider::get_default().cloned();
    installed.unwrap_or_else(|| Arc::new(rustls::crypto::ring::default_provider()))
}

fn usual_versions<S: ConfigSide>(
    builder: ConfigBuilder<S, WantsVersions>,
) -> ConfigBuilder<S, WantsVerifier> {
    let versions = builder.with_safe_default_protocol_versions();
    versions.expect("a provider has a suite for TLS 1.2 or 1.3")
}

impl TlsFiles<ServerConfig> for ServerFiles {
    fn paths(&self) -> Vec<&Path> {
        let own = [&*self.cert, &*self.key];
        own.into_iter().chain(self.client_ca.as_deref()).collect()
    }

    fn load(&self) -> Result<(ServerConfig, Option<CertificateExpiry>), TlsError> {
        let builder = usual_versions(ServerConfig::builder_with_provider(provider()));
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let (roots, trusted) = authorities(path)?;
                let below =
                    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider())
                        .build();
                let below = below.map_err(|error| file_error(path, "certificates", error))?;
                builder.with_client_cert_verifier(Arc::new(Verifier { below, trusted }))
            }
        };
        let (identity, expiry) = identity(&self.cert, &self.key)?;
        let mut config = builder.with_cert_resolver(identity);
        config.alpn_protocols = vec![ALPN.to_vec()];
        Ok((config, expiry))
    }
}

impl TlsFiles<ClientConfig> for ClientFiles {
    fn paths(&self) -> Vec<&Path> {
        let identity = self
            .identity
            .iter()
            .flat_map(|(cert, key)| [&**cert, &**key]);
        self.ca.as_deref().into_iter().chain(identity).collect()
    }

    fn load(&self) -> Result<(ClientConfig, Option<CertificateExpiry>), TlsError> {
        let (roots, trusted) = match &self.ca {
            Some(path) => authorities(path)?,
            None => machine_authorities(),
        };
        let builder = usual_versions(ClientConfig::builder_with_provider(provider()));
        let builder = match WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
            .build()
        {
            Ok(below) => builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(Verifier { below, trusted })),
            // There is no authority at all.
            Err(_) => builder.with_root_certificates(RootCertStore::empty()),
        };
        let (mut config, expiry) = match &self.identity {
            None => (builder.with_no_client_auth(), None),
            Some((cert, key)) => {
                let (identity, expiry) = identity(cert, key)?;
                (builder.with_client_cert_resolver(identity), expiry)
            }
        };
        config.alpn_protocols = vec![ALPN.to_vec()];
        Ok((config, expiry))
    }
}

/// The authorities that the machine trusts, without any that cannot be read.
fn machine_authorities() -> (RootCertStore, Vec<CertificateDer<'static>>) {
    let (mut roots, all) = (
        RootCertStore::empty(),
        rustls_native_certs::load_native_certs().certs,
    );
    roots.add_parsable_certificates(all.iter().cloned());
    if roots.is_empty() {
        // Otherwise it would look as if the servers' certificates were wrong.
        tracing::warn!(
            "no system CA certificates found, so no server certificate can be verified: install \
             ca-certificates, or name a file under tls.ca"
        );
    }
    (roots, all)
}

/// A client's certificate, kept as its digest, which tells one client from another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate(Arc<[u8]>);

impl ClientCertificate {
    /// The digest of `leaf`.
    pub fn of(leaf: &CertificateDer<'_>) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, leaf);
        Self(digest.as_ref().into())
    }

    /// Its SHA-256.
    #[must_use]
    pub fn digest(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use super::*;

    /// Makes a string of what is in a file, unless it is told that the file cannot be used.
    struct Text {
        path: PathBuf,
        usable: AtomicBool,
    }

    impl TlsFiles<String> for Text {
        fn paths(&self) -> Vec<&Path> {
            vec![&self.path]
        }

        fn load(&self) -> Result<(String, Option<CertificateExpiry>), TlsError> {
            match fs::read_to_string(&self.path) {
                Ok(text) if self.usable.load(Relaxed) => Ok((text, None)),
                _ => Err(file_error(&self.path, "text", "cannot be used")),
            }
        }
    }

    fn text(said: &str) -> (tempfile::TempDir, ReloadingTls<Text, String>) {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let path = home.path().join("text");
        fs::write(&path, said).expect("it is writable");
        let usable = AtomicBool::new(true);
        let reloading = ReloadingTls::new(Text { path, usable });
        (home, reloading.expect("it can be used"))
    }

    #[tokio::test(start_paused = true)]
    async fn files_that_could_not_be_used_are_tried_again_though_they_look_the_same() {
        let (_home, reloading) = text("old");
        reloading.files.usable.store(false, Relaxed);
        // Longer, since many systems date files in steps of milliseconds.
        fs::write(&reloading.files.path, "newer").expect("it is writable");
        tokio::time::advance(CHECK_EVERY).await;
        assert_eq!(*reloading.config(), "old");
        let failed = lock(&reloading.loaded).failed.clone();
        assert_eq!(
            failed,
            Some(stamps(&reloading.files.paths())),
            "it is told once"
        );
        reloading.files.usable.store(true, Relaxed);
        tokio::time::advance(CHECK_EVERY).await;
        assert_eq!(*reloading.config(), "newer");
        assert_eq!(lock(&reloading.loaded).failed, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_of_another_length_is_another_one_at_whatever_time_it_was_written() {
        let (_home, reloading) = text("old");
        let written = fs::metadata(&reloading.files.path).and_then(|file| file.modified());
        fs::write(&reloading.files.path, "newer").expect("it is writable");
        let file = fs::File::options().write(true).open(&reloading.files.path);
        let file = file.expect("it is there");
        file.set_modified(written.expect("it has a time"))
            .expect("it is ours");
        tokio::time::advance(CHECK_EVERY).await;
        assert_eq!(*reloading.config(), "newer");
    }
}
