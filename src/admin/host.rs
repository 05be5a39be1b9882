//! Protects the admin server against DNS rebinding, by checking the `Host` header.
//!
//! A web page can rebind its own domain to ferry's address, and then read every admin page. Its
//! requests still carry that domain in `Host`. The check therefore accepts only IP addresses, names
//! that nobody can register publicly, and names that the operator lists.

use std::{env, net::IpAddr, sync::Arc};

use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, header, uri::Authority},
    middleware::{self, Next},
    response::{IntoResponse, Response},
};

use super::controls::{CurrentToken, Token};

/// The environment variable that lists further accepted names, separated by commas. `*.example.com`
/// matches all subdomains of `example.com`.
const VARIABLE: &str = "FERRY_ADMIN_HOSTS";

/// Patterns of names that the public DNS does not resolve. These are always accepted.
const PRIVATE: [&str; 6] = [
    "*.localhost",
    "*.local",
    "*.localdomain",
    "*.internal",
    "*.svc",
    "*.home.arpa",
];

/// Adds the `Host` check to all `pages`. A request with the admin token always passes.
pub(super) fn checked(pages: Router, token: CurrentToken) -> Router {
    let listed = env::var(VARIABLE).unwrap_or_default().to_ascii_lowercase();
    let state = (Arc::<str>::from(listed), token);
    pages.layer(middleware::from_fn_with_state(state, check))
}

async fn check(
    State((listed, current)): State<(Arc<str>, CurrentToken)>,
    request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    // A request without `Host` passes: browsers always send the header, but some health checks do
    // not.
    let hosts = headers.get_all(header::HOST);
    if hosts.iter().all(|host| is_ours(host.as_bytes(), &listed))
        || Token::of(current().as_ref(), headers) == Token::Presented
    {
        return next.run(request).await;
    }
    let why = format!("unknown Host: use an IP address, or list the name in {VARIABLE}\n");
    (StatusCode::FORBIDDEN, why).into_response()
}

/// Returns whether `host` is acceptable: empty, an IP address, a name without a dot, or a match for
/// `PRIVATE` or the comma-separated `listed`.
fn is_ours(host: &[u8], listed: &str) -> bool {
    let Ok(authority) = Authority::try_from(host) else {
        return host.is_empty();
    };
    let name = authority.host().trim_end_matches('.').to_ascii_lowercase();
    let matches = |known: &str| match known.strip_prefix('*') {
        Some(suffix) => name.ends_with(suffix),
        None => name == known,
    };
    let mut known = listed.split(',').map(str::trim).chain(PRIVATE);
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    is_address || !name.contains('.') || known.any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_private_names_and_listed_names_are_ours_and_no_others() {
        let is_ours = |host: &str| is_ours(host.as_bytes(), "ferry.example.com, *.example.org");
        for host in [
            "127.0.0.1:9901",
            "[::ffff:192.0.2.7]:9901",
            "localhost",
            "node1:9901",
            "ferry-0.ferry.default.svc.cluster.local.:9901",
            "Ferry.example.com",
            "a.example.org:1",
        ] {
            assert!(is_ours(host), "{host}");
        }
        for host in [
            "example.com:9901",
            "127.0.0.1.example.com",
            "localhost.example.com",
            "notexample.org",
            "not a name",
        ] {
            assert!(!is_ours(host), "{host}");
        }
    }
}
