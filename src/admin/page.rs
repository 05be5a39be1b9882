//! Serves the live page, the dashboard at the admin server's `/`.
//!
//! Its three files are compiled in and it loads nothing from other hosts, so it works without
//! internet access. It takes its data from `/metrics` and the other admin pages, so it shows
//! nothing that an operator could not query.

use axum::{Router, http::header, response::IntoResponse, routing::get};

/// The page's Content-Security-Policy. It allows no inline script and no other origin, so a method
/// name from a policy file cannot inject a script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
                      connect-src 'self'; img-src 'self' data:; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'";

/// Returns the routes for `/`, `/page.css` and `/page.js`.
pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Router::new()
        .route(
            "/",
            get(|| file("text/html", include_str!("page/index.html"))),
        )
        .route(
            "/page.css",
            get(|| file("text/css", include_str!("page/page.css"))),
        )
        .route(
            "/page.js",
            get(|| file("text/javascript", include_str!("page/page.js"))),
        )
}

async fn file(kind: &'static str, text: &'static str) -> impl IntoResponse {
    let headers = [
        (header::CONTENT_TYPE, format!("{kind}; charset=utf-8")),
        (header::CONTENT_SECURITY_POLICY, POLICY.to_owned()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (header::CACHE_CONTROL, "no-cache".to_owned()),
    ];
    (headers, text)
}
