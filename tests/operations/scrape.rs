//! Tests that a scrape of `/metrics` stays small: unused methods have no histograms, and the
//! response can be compressed.

use std::io::Read;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::support::{admin::fetch, served::Served, until, upstream::Upstream};

#[tokio::test]
async fn a_method_has_histograms_from_its_first_call_on() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    let page = async || {
        fetch(served.admin(), "/metrics")
            .await
            .expect("it answers")
            .1
    };
    let unused = page().await;
    assert!(unused.contains("ferry_entries_total{") && !unused.contains("_bucket{method="));
    served.line().await.create("x", b"session").await;
    until("there are histograms", async || {
        page().await.contains("_bucket{method=")
    })
    .await;
}

#[tokio::test]
async fn metrics_are_compressed_if_the_scraper_accepts_gzip() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    for (accepted, is_compressed) in [
        ("br, GZip;q=0.5", true),
        ("gzip; q=0", false),
        ("br", false),
    ] {
        let mut socket = TcpStream::connect(served.admin())
            .await
            .expect("it listens");
        let request = format!(
            "GET /metrics HTTP/1.0\r\nhost: localhost\r\naccept-encoding: {accepted}\r\n\r\n"
        );
        socket
            .write_all(request.as_bytes())
            .await
            .expect("it reads");
        let mut reply = Vec::new();
        socket.read_to_end(&mut reply).await.expect("it answers");
        let end = reply.windows(4).position(|it| it == b"\r\n\r\n");
        let (head, mut body) = reply.split_at(end.expect("it has a head") + 4);
        assert_eq!(
            String::from_utf8_lossy(head).contains("content-encoding: gzip"),
            is_compressed
        );
        let mut text = String::new();
        let read = match is_compressed {
            true => flate2::read::GzDecoder::new(body).read_to_string(&mut text),
            false => Read::read_to_string(&mut body, &mut text),
        };
        assert!(read.is_ok() && text.contains("ferry_ready "), "{accepted}");
    }
}
