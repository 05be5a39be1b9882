//! Declares, reads and checks the `tls` section for a server that ferry calls. `upstream.rs` uses
//! it for the upstream, and `traces.rs` for the trace collector.

use std::path::Path;

use ferry_base::transport::ClientFiles;
use rustls::pki_types::ServerName;

use crate::yaml::{At, Found, Keys, Position, Section, Takes::*, key};

pub(super) static CLIENT_TLS: Keys = Keys::new(&[
    key("ca", Text)
        .unset("the system's CAs")
        .example("ca.pem")
        .help("The CA that issued the server's certificate."),
    key("cert", Text)
        .example("ferry.pem")
        .help("ferry's own certificate, for a server that asks for one."),
    key("key", Text)
        .example("ferry.key")
        .help("Its private key."),
    key("server_name", Text)
        .unset("the endpoint's host")
        .example("orders.example")
        .help("The name in the server's certificate."),
]);

/// The section as written in the file.
#[derive(Debug, Default)]
pub(super) struct ClientTlsFile {
    path: String,
    /// The section's position in the file, or `None` if it is absent.
    pub(super) at: Option<Position>,
    ca: Option<At<String>>,
    cert: Option<At<String>>,
    key: Option<At<String>>,
    server_name: Option<At<String>>,
}

impl ClientTlsFile {
    /// Returns whether the section sets `server_name`.
    pub(super) fn names_server(&self) -> bool {
        self.server_name.is_some()
    }
}

/// Reads the `tls` section within the section `of`. All fields are empty if there is none.
pub(super) fn read(of: &Section<'_>, found: &mut Found) -> ClientTlsFile {
    let Some(tls) = of.section("tls", found) else {
        return ClientTlsFile::default();
    };
    for (key, beside) in [("cert", "key"), ("key", "cert")] {
        if tls.node(key).is_some() {
            tls.require(beside, "name the certificate and its key together", found);
        }
    }
    ClientTlsFile {
        ca: tls.text("ca", found),
        cert: tls.text("cert", found),
        key: tls.text("key", found),
        server_name: tls.text("server_name", found),
        at: Some(tls.at),
        path: tls.path,
    }
}

/// Checks the section, and resolves the paths in it against the policy's `folder`.
pub(super) fn check(file: ClientTlsFile, folder: &Path, found: &mut Found) -> ClientFiles {
    let path = |text: At<String>| folder.join(text.value);
    if let Some(name) = &file.server_name
        && ServerName::try_from(name.value.as_str()).is_err()
    {
        let what = "must be a DNS name or an IP address";
        name.fault::<()>(format_args!("{}.server_name", file.path), what, found);
    }
    ClientFiles {
        ca: file.ca.map(path),
        identity: file.cert.map(path).zip(file.key.map(path)),
        server_name: file.server_name.map(|name| name.value),
    }
}
