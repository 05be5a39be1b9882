//! Checks that the TLS files that a policy names can be loaded, so that `ferry check` reports a
//! problem before a connection fails.
//!
//! Loading a policy does not include this check. Certificates are replaced while ferry runs, and a
//! reload that happens at that moment must not be rejected.

use std::path::Path;

use ferry_base::transport::{TlsError, TlsFiles as _};

use crate::{
    sections::{Destination, Policy},
    yaml::{Fault, Node, tree},
};

impl Policy {
    /// Returns an error for each TLS section of the policy whose files cannot be loaded at present.
    #[must_use]
    pub fn tls_faults(&self) -> Vec<Fault> {
        let mut faults = Vec::new();
        let root = tree::parse(&self.text).ok();
        for (i, listen) in self.listen.iter().enumerate() {
            let Some(files) = &listen.tls else { continue };
            let key_of = |path: &Path| match path {
                path if path == files.cert => "cert",
                path if path == files.key => "key",
                _ => "client_ca",
            };
            let loaded = files.load();
            let section = format!("listen[{i}].tls");
            faults.extend(error_at_key(root.as_ref(), &section, key_of, loaded));
        }
        let upstream = match &self.upstream.destination {
            Destination::Remote { tls, .. } => Some(("upstream.tls", tls)),
            Destination::Embedded { .. } => None,
        };
        let traces = self.telemetry.traces.as_ref();
        let traces = traces.map(|traces| ("telemetry.traces.tls", &traces.tls));
        for (section, files) in upstream.into_iter().chain(traces) {
            let key_of = |path: &Path| match &files.identity {
                Some((cert, _)) if path == cert => "cert",
                Some((_, key)) if path == key => "key",
                _ => "ca",
            };
            faults.extend(error_at_key(root.as_ref(), section, key_of, files.load()));
        }
        for fault in &mut faults {
            fault.what = self.redact(&fault.what);
        }
        faults
    }
}

/// Converts a failure in `loaded` to an error at its key within `section`. `key_of` returns the key
/// that names a file.
fn error_at_key<'a, C>(
    root: Option<&Node>,
    section: &str,
    key_of: impl Fn(&Path) -> &'a str,
    loaded: Result<C, TlsError>,
) -> Option<Fault> {
    let error = loaded.err()?;
    let key = match &error {
        TlsError::File { path, .. } => key_of(path),
        TlsError::Pair { .. } => "cert",
    };
    let what = error.to_string();
    let what = what.strip_prefix("tls: ").unwrap_or(&what);
    let key = format!("{section}.{key}");
    Some(Fault {
        at: root.and_then(|root| root.place_of(&key)),
        what: format!("{key}: {what}"),
    })
}
