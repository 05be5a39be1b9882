//! Serves `/metrics` in the Prometheus text format, compressed if the scraper accepts gzip.

use std::{io::Write, sync::Arc};

use axum::{
    extract::State,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use flate2::{Compression, write::GzEncoder};
use prometheus::TextEncoder;

use super::AdminView;

pub(super) async fn metrics(State(view): State<Arc<AdminView>>, asked: HeaderMap) -> Response {
    (view.refresh)();
    let mut accepted = asked.get_all(header::ACCEPT_ENCODING).iter();
    match page(
        &view,
        accepted.any(|it| it.to_str().is_ok_and(accepts_gzip)),
    ) {
        Ok(page) => ([(header::VARY, "accept-encoding")], page).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

fn page(view: &AdminView, is_compressed: bool) -> prometheus::Result<Response> {
    let text = TextEncoder::new().encode_to_string(&view.registry.gather())?;
    if !is_compressed {
        return Ok(text.into_response());
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes())?;
    let headers = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::CONTENT_ENCODING, "gzip"),
    ];
    Ok((headers, encoder.finish()?).into_response())
}

fn accepts_gzip(codings: &str) -> bool {
    codings.split(',').any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        let weight = weight
            .split_once('=')
            .and_then(|(_, it)| it.trim().parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_none_or(|it| it > 0.0)
    })
}
