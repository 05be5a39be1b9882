//! Reads the validity period and the Common Name of ferry's own certificates. rustls checks only
//! the peer's certificates. The TLS loader uses the period for a warning and for the expiry metric.

use std::path::Path;

use rustls::pki_types::CertificateDer;
use x509_parser::{certificate::X509Certificate, prelude::FromDer as _, time::ASN1Time};

use crate::telemetry::CertificateExpiry;

/// Returns the earliest expiry in `chain`, which was read from the file at `path`. Returns `None`
/// if none of the certificates parses.
///
/// Logs a warning if the leaf certificate, the first of `chain`, has expired or is not valid yet.
/// ferry still uses the certificate, because the peer decides whether to accept it, and this
/// machine's clock may be wrong.
pub(super) fn expiry_of(
    path: &Path,
    chain: &[CertificateDer<'static>],
) -> Option<CertificateExpiry> {
    if let Some(why) = chain
        .first()
        .and_then(|leaf| validity_error(leaf, ASN1Time::now()))
    {
        tracing::warn!("tls: {}: {why}; replace it", path.display());
    }
    let expiry = |der| Some(parse(der)?.validity().not_after.timestamp());
    Some(CertificateExpiry {
        file: path.display().to_string(),
        at: chain.iter().filter_map(expiry).min()?,
    })
}

/// Returns an error message if `leaf` has expired or is not yet valid at `now`.
fn validity_error(leaf: &CertificateDer<'_>, now: ASN1Time) -> Option<String> {
    let leaf = parse(leaf)?;
    let (from, until) = (leaf.validity().not_before, leaf.validity().not_after);
    if now < from {
        return Some(format!("certificate not valid yet: it begins at {from}"));
    }
    (now > until).then(|| format!("certificate expired at {until}"))
}

/// Returns the Common Name of the first certificate in the PEM file at `path`. Returns `None` if
/// there is no such name, or the file cannot be read.
pub fn common_name(path: &Path) -> Option<String> {
    let leaf = super::tls::certificates(path).ok()?.swap_remove(0);
    let leaf = parse(&leaf)?;
    let name = leaf.subject().iter_common_name().next()?.attr_value().data;
    (!name.is_empty()).then(|| String::from_utf8_lossy(name).into_owned())
}

pub(super) fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    Some(X509Certificate::from_der(der).ok()?.1)
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        sync::atomic::{AtomicU32, Ordering::Relaxed},
        time::Duration,
    };

    use rcgen::{Certificate, CertificateParams, KeyPair};

    use super::*;
    use crate::transport::tls::{ReloadingTls, ServerFiles, TlsError, TlsFiles};

    /// Two years, each with the Unix time at which it begins.
    const YEARS: [(i32, i64); 2] = [(2040, 2_208_988_800), (2050, 2_524_608_000)];

    /// Returns a self-signed certificate for `host` that expires at the start of `year`, and its
    /// key.
    fn until(year: i32, host: &str) -> (Certificate, KeyPair) {
        let params = CertificateParams::new(vec![host.to_owned()]);
        let mut params = params.expect("a DNS name");
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().expect("randomness");
        (params.self_signed(&key).expect("it signs itself"), key)
    }

    /// TLS files that never change. The loaded configuration is the number of earlier loads.
    struct Unchanged(AtomicU32);

    impl TlsFiles<u32> for Unchanged {
        fn paths(&self) -> Vec<&Path> {
            Vec::new()
        }

        fn load(&self) -> Result<(u32, Option<CertificateExpiry>), TlsError> {
            Ok((self.0.fetch_add(1, Relaxed), None))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_certificate_that_runs_out_while_it_is_in_use_is_looked_at_again() {
        let tls = ReloadingTls::new(Unchanged(AtomicU32::new(0))).expect("it can be read");
        let mut reads = Vec::new();
        for _ in 0..6 {
            tokio::time::advance(Duration::from_secs(30)).await;
            reads.push(*tls.config());
        }
        assert_eq!(reads, [0, 1, 1, 2, 2, 3], "once a minute");
    }

    #[test]
    fn a_certificate_that_has_run_out_or_is_not_valid_yet_is_known_by_its_time() {
        let params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]);
        let mut params = params.expect("a DNS name");
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(2021, 1, 1);
        let key = rcgen::KeyPair::generate().expect("randomness");
        let leaf = params.self_signed(&key).expect("it signs itself");
        let at = |years: i64| {
            let since = (years - 1970) * 365 * 24 * 3_600;
            validity_error(leaf.der(), ASN1Time::from_timestamp(since).unwrap())
        };
        let early = at(2010).expect("its time has not come");
        assert!(early.contains("not valid yet"), "{early}");
        let late = at(2030).expect("its time is over");
        assert!(late.contains("expired"), "{late}");
        // Half a year into the validity period. The signer is not checked.
        let during = ASN1Time::from_timestamp(1_593_600_000).unwrap();
        assert_eq!(validity_error(leaf.der(), during), None);
    }

    #[test]
    fn a_file_expires_with_the_first_of_its_certificates() {
        let [(early, expiry), (late, _)] = YEARS;
        let [early, late] = [early, late].map(|year| until(year, "localhost").0.der().clone());
        for chain in [[early.clone(), late.clone()], [late, early]] {
            let told = expiry_of(Path::new("tls.crt"), &chain);
            assert_eq!(told.map(|told| told.at), Some(expiry));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_counts_is_the_certificate_in_use_and_not_one_that_cannot_be_used_yet() {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let [cert, key] = ["tls.crt", "tls.key"].map(|name| home.path().join(name));
        let write = |path, pem: String| fs::write(path, pem).expect("it is writable");
        let [(old_year, old), (new_year, new)] = YEARS;
        let (certificate, its_key) = until(old_year, "localhost");
        write(&cert, certificate.pem());
        write(&key, its_key.serialize_pem());
        let files = ServerFiles {
            cert: cert.clone(),
            key: key.clone(),
            client_ca: None,
        };
        let tls = ReloadingTls::new(files).expect("they belong together");
        let expiry = async || {
            tokio::time::advance(Duration::from_secs(1)).await;
            tls.expiry().map(|expiry| expiry.at)
        };
        assert_eq!(expiry().await, Some(old));
        // Use a longer name, so that the file's length changes. On many systems, its timestamp only
        // advances in steps of milliseconds.
        let (certificate, its_key) = until(new_year, "a-longer-name.example");
        write(&cert, certificate.pem());
        assert_eq!(expiry().await, Some(old), "its key is still to come");
        write(&key, its_key.serialize_pem());
        assert_eq!(expiry().await, Some(new));
    }
}
