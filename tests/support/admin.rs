//! A minimal client with which tests call ferry's admin address. Like an operator's script, it
//! speaks plain HTTP/1 and reads Prometheus' text format.

use std::{io, net::SocketAddr};

use ferry_base::telemetry::names;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// Sends `GET path`, and returns the status code and the body.
pub(crate) async fn fetch(address: SocketAddr, path: &str) -> io::Result<(u16, String)> {
    ask(address, "GET", path, "", "").await
}

/// Sends `POST path` with `text` as its body, and returns the reply's status code and body.
pub(crate) async fn post(address: SocketAddr, path: &str, text: &str) -> (u16, String) {
    let answer = ask(address, "POST", path, "", text).await;
    answer.expect("admin answers")
}

/// Sends `POST path` without a body, and returns the reply's status code and body. Each line of
/// `headers` must end in CRLF.
pub(crate) async fn post_with(address: SocketAddr, path: &str, headers: &str) -> (u16, String) {
    let answer = ask(address, "POST", path, headers, "").await;
    answer.expect("admin answers")
}

/// Sends any request, and returns the reply's status code and body.
pub(crate) async fn ask(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    text: &str,
) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\
         {headers}content-type: text/plain\r\ncontent-length: {}\r\n\r\n{text}",
        text.len()
    );
    stream.write_all(request.as_bytes()).await?;
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply).await?;
    // Convert lossily, since the body may be a binary backup.
    let reply = String::from_utf8_lossy(&reply);
    let code = reply.split(' ').nth(1).and_then(|code| code.parse().ok());
    let code = code.ok_or_else(|| io::Error::other(format!("no HTTP reply: {reply:?}")))?;
    let (_, body) = reply.split_once("\r\n\r\n").unwrap_or_default();
    Ok((code, body.to_owned()))
}

/// Returns the name of the metric that `series` belongs to, by removing a histogram's suffix.
pub(crate) fn metric_of(series: &str) -> &str {
    let ends = ["_bucket", "_sum", "_count"];
    let bare = ends.iter().find_map(|end| series.strip_suffix(end));
    bare.unwrap_or(series)
}

/// Returns the sum of the series called `name` whose labels contain the text `label`, or 0 if there
/// are none yet. An empty `label` matches all of them.
pub(crate) async fn metric(address: SocketAddr, name: &str, label: &str) -> f64 {
    assert!(names::ALL.contains(&metric_of(name)), "no metric: {name}");
    let (code, text) = fetch(address, "/metrics").await.expect("admin answers");
    assert_eq!(code, 200, "{text}");
    let series = text.lines().filter_map(|line| {
        let (series, value) = line.rsplit_once(' ')?;
        let (of, labels) = series.split_once('{').unwrap_or((series, ""));
        (of == name && labels.contains(label)).then(|| value.parse::<f64>().expect("a number"))
    });
    series.sum()
}
