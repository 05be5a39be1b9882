//! Tests HTTP/1.1 on the gRPC port. Both ends are plain sockets, so the tests see every byte.

use std::{net::SocketAddr, sync::Arc};

use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::support::{
    WITHIN, admin,
    authority::Authority,
    echo::{Echo, Socket},
    echo_sidecar::{Keys, LONE, PATIENT, Sidecar, assert_echo, item, send, skip_seconds},
    etcd::Etcd,
    ports::Kept,
    process,
    served::{ANY, policy_file},
    soon, until,
};

const HTTP1: Keys = Keys {
    upstream: "http1: true",
    ..PATIENT
};
const GET: &str = "GET /a?b=%20c HTTP/1.1\r\nhost: service\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n";

/// One end of a connection.
struct Peer(Socket);

impl Peer {
    async fn to(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).await.unwrap();
        Self(BufReader::new(Box::new(socket)))
    }

    /// Connects and sends a `request`.
    async fn asking(ferry: &Sidecar, request: &str) -> Self {
        let mut client = Self::to(ferry.address()).await;
        client.write(request).await;
        client
    }

    async fn write(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
        self.0.flush().await.unwrap();
    }

    /// Reads the lines up to the next empty one. Returns the start line, followed by the headers in
    /// sorted order.
    async fn head(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        loop {
            let mut line = String::new();
            soon("a line", self.0.read_line(&mut line)).await.unwrap();
            match line.trim_end() {
                "" => break,
                line => lines.push(line.to_owned()),
            }
        }
        assert!(!lines.is_empty(), "the connection has ended");
        lines[1..].sort();
        lines
    }

    async fn status(&mut self) -> u16 {
        self.head().await[0][9..12].parse().unwrap()
    }

    async fn expect(&mut self, text: &str) {
        let mut got = vec![0; text.len()];
        soon(text, self.0.read_exact(&mut got)).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&got), text);
    }

    /// Reads until the other end closes the connection, and returns the text.
    async fn rest(&mut self) -> String {
        let mut rest = Vec::new();
        let _ = soon("the end", self.0.read_to_end(&mut rest)).await;
        String::from_utf8_lossy(&rest).into_owned()
    }
}

async fn start(keys: Keys<'_>) -> (Echo, Sidecar) {
    let echo = Echo::start().await;
    let ferry = Sidecar::start(echo.address, keys).await;
    (echo, ferry)
}

/// Asserts that `server` gets [`GET`] and that `client` gets its answer.
async fn assert_passed(client: &mut Peer, server: &mut Peer) {
    assert_eq!(
        server.head().await,
        ["GET /a?b=%20c HTTP/1.1", "host: service"]
    );
    server.write(&format!("{OK}hi")).await;
    assert_eq!(
        client.head().await,
        ["HTTP/1.1 200 OK", "content-length: 2"]
    );
    client.expect("hi").await;
}

#[tokio::test]
async fn http1_is_off_by_default_and_follows_reloads() {
    let (mut echo, ferry) = start(PATIENT).await;
    let refusal = Peer::asking(&ferry, GET).await.rest().await;
    assert!(refusal.starts_with("HTTP/1.1 505") && refusal.contains("upstream.http1"));
    ferry.reload(echo.address, HTTP1).await;
    let mut client = Peer::asking(&ferry, GET).await;
    assert_passed(&mut client, &mut Peer(echo.http1().await)).await;
    ferry.reload(echo.address, PATIENT).await;
    client.write(GET).await;
    assert_eq!(client.status().await, 505);
    assert_eq!(Peer::asking(&ferry, GET).await.status().await, 505);
}

#[tokio::test]
async fn both_bodies_are_streamed_at_once() {
    let (mut echo, ferry) = start(HTTP1).await;
    let chunked = "transfer-encoding: chunked";
    for method in ["POST", "GET"] {
        let first = format!("{method} / HTTP/1.1");
        let head = format!("{first}\r\nhost: service\r\n{chunked}\r\n\r\n");
        let mut client = Peer::asking(&ferry, &head).await;
        let mut server = Peer(echo.http1().await);
        assert_eq!(server.head().await, [&first, "host: service", chunked]);
        let head = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n{chunked}\r\n\r\n");
        server.write(&head).await;
        assert_eq!(client.head().await, ["HTTP/1.1 200 OK", chunked]);
        for chunk in ["1\r\na\r\n", "2\r\nbc\r\n", "0\r\n\r\n"] {
            client.write(chunk).await;
            server.expect(chunk).await;
            server.write(chunk).await;
            client.expect(chunk).await;
        }
    }
}

#[tokio::test]
async fn a_body_that_breaks_off_never_looks_whole() {
    let (mut echo, ferry) = start(HTTP1).await;
    let (chunked, chunk) = ("transfer-encoding: chunked\r\n\r\n", "1\r\na\r\n");
    let mut client = Peer::asking(&ferry, GET).await;
    let mut server = Peer(echo.http1().await);
    server.head().await;
    server
        .write(&format!("HTTP/1.1 200 OK\r\n{chunked}{chunk}"))
        .await;
    assert_eq!(client.status().await, 200);
    client.expect(chunk).await;
    drop(server);
    assert_eq!(client.rest().await, "");

    let upload = format!("POST / HTTP/1.1\r\nhost: service\r\n{chunked}{chunk}");
    let client = Peer::asking(&ferry, &upload).await;
    let mut server = Peer(echo.http1().await);
    server.head().await;
    server.expect(chunk).await;
    drop(client);
    assert_eq!(server.rest().await, "");
}

#[tokio::test]
async fn connections_are_kept_also_after_head() {
    let (mut echo, ferry) = start(HTTP1).await;
    let mut client = Peer::asking(&ferry, "HEAD / HTTP/1.1\r\nhost: service\r\n\r\n").await;
    let mut server = Peer(echo.http1().await);
    assert_eq!(server.head().await, ["HEAD / HTTP/1.1", "host: service"]);
    server.write(OK).await;
    assert_eq!(
        client.head().await,
        ["HTTP/1.1 200 OK", "content-length: 2"]
    );
    let mut reused = 0;
    for _ in 0..5 {
        client.write(GET).await;
        // A stalled machine may outlast the pool's idle timeout.
        tokio::select! {
            true = async { server.0.fill_buf().await.is_ok_and(|b| !b.is_empty()) } => reused += 1,
            new = echo.http1() => server = Peer(new),
        }
        assert_passed(&mut client, &mut server).await;
    }
    assert!(reused > 0);
}

#[tokio::test]
async fn hop_by_hop_headers_are_removed_both_ways() {
    let (mut echo, ferry) = start(HTTP1).await;
    let fields = "connection: keep-alive, X-Hop\r\nx-hop: 1\r\nkeep-alive: timeout=5\r\n\
                  proxy-connection: keep-alive\r\nupgrade: h2c\r\nx-end: 1\r\nx-end: 2\r\n\
                  content-length: 2\r\n\r\nhi";
    let request = format!("PUT / HTTP/1.1\r\nhost: service\r\n{fields}");
    let mut client = Peer::asking(&ferry, &request).await;
    let mut server = Peer(echo.http1().await);
    let (length, ends) = ("content-length: 2", ["x-end: 1", "x-end: 2"]);
    assert_eq!(
        server.head().await[1..],
        [length, "host: service", ends[0], ends[1]]
    );
    server.expect("hi").await;
    server
        .write(&format!("HTTP/1.1 404 Not Found\r\n{fields}"))
        .await;
    assert_eq!(
        client.head().await,
        ["HTTP/1.1 404 Not Found", length, ends[0], ends[1]]
    );
    client.expect("hi").await;
}

#[tokio::test]
async fn tls_on_both_sides_carries_http1_beside_grpc() {
    let authority = Authority::new();
    authority.sign("both");
    let [ca, cert, key] = ["ca.pem", "both.pem", "both.key"].map(|name| authority.path(name));
    let chain = vec![CertificateDer::from_pem_file(&cert).unwrap()];
    #[allow(deprecated, reason = "ring is the only provider here")]
    let server = ServerConfig::builder().with_no_client_auth();
    let server = server.with_single_cert(chain, PrivateKeyDer::from_pem_file(&key).unwrap());
    let mut server = server.unwrap();
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let mut echo = Echo::at(ANY, Some(TlsAcceptor::from(Arc::new(server)))).await;
    let keys = Keys {
        listen: &format!("{{address: '{ANY}', tls: {{cert: {cert}, key: {key}}}}}"),
        endpoints: &format!("'https://{}'", echo.address),
        upstream: &format!("http1: true, tls: {{ca: {ca}, server_name: localhost}}"),
        ..PATIENT
    };
    let ferry = Sidecar::start(echo.address, keys).await;
    for protocols in [vec![b"http/1.1".to_vec()], vec![]] {
        let mut config = authority.client(None);
        config.alpn_protocols = protocols;
        let socket = TcpStream::connect(ferry.address()).await.unwrap();
        let name = "localhost".try_into().unwrap();
        let socket = TlsConnector::from(Arc::new(config)).connect(name, socket);
        let mut client = Peer(BufReader::new(Box::new(socket.await.unwrap())));
        client.write(GET).await;
        let mut server = Peer(echo.http1().await);
        assert_eq!(server.head().await[0], "GET /a?b=%20c HTTP/1.1");
        server
            .write("HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")
            .await;
        assert_eq!(client.status().await, 204);
    }
    let line = authority.line(ferry.address(), None).await;
    let answer = send(&line, LONE, "a", None).await.answer().await;
    assert_echo(&answer.unwrap(), &item("a", 8));
}

#[tokio::test]
async fn the_header_guards_apply() {
    let guards = "max_header_bytes: 4KiB, max_headers: 20";
    let (mut echo, ferry) = start(Keys { guards, ..HTTP1 }).await;
    for (path, fields) in [
        ("a".repeat(5_000), String::new()),
        (String::new(), format!("x-long: {}\r\n", "a".repeat(5_000))),
        (String::new(), format!("x-long: {}\r\n", "a".repeat(20_000))),
        (String::new(), "x-many: 1\r\n".repeat(21)),
    ] {
        let request = format!("GET /{path} HTTP/1.1\r\nhost: service\r\n{fields}\r\n");
        assert_eq!(Peer::asking(&ferry, &request).await.status().await, 431);
    }
    let mut slow = Peer::asking(&ferry, "GET /slow HTTP/1.1\r\nhost: serv").await;
    // This is the first request that reaches the upstream.
    let mut client = Peer::asking(&ferry, GET).await;
    assert_passed(&mut client, &mut Peer(echo.http1().await)).await;
    skip_seconds(30).await;
    assert_eq!(slow.rest().await, "");
}

#[tokio::test]
async fn http1_opens_no_tunnel_and_no_way_around_a_declared_check() {
    let method = "require: [id]";
    let (echo, ferry) = start(Keys { method, ..HTTP1 }).await;
    let own = echo.address;
    for (first, status) in [
        (format!("CONNECT {own}"), 400),
        (format!("POST {LONE}"), 415),
        (format!("POST http://{own}{LONE}?a"), 415),
    ] {
        let request = format!("{first} HTTP/1.1\r\nhost: {own}\r\n\r\n");
        let got = Peer::asking(&ferry, &request).await.status().await;
        assert_eq!(got, status, "{first}");
    }
}

#[tokio::test]
async fn an_absent_upstream_gives_503_and_a_lost_one_502() {
    let port = Kept::port();
    let ferry = Sidecar::start(port.address, HTTP1).await;
    assert_eq!(Peer::asking(&ferry, GET).await.status().await, 503);
    let (mut echo, ferry) = start(HTTP1).await;
    let mut client = Peer::asking(&ferry, GET).await;
    Peer(echo.http1().await).head().await;
    assert_eq!(client.status().await, 502);
}

#[tokio::test]
async fn a_drain_closes_idle_connections_and_finishes_requests() {
    let (mut echo, ferry) = start(HTTP1).await;
    let mut busy = Peer::asking(&ferry, GET).await;
    let mut server = Peer(echo.http1().await);
    server.head().await;
    let mut idle = Peer::asking(&ferry, GET).await;
    assert_passed(&mut idle, &mut Peer(echo.http1().await)).await;
    let clients = async {
        assert_eq!(idle.rest().await, "");
        drop(idle);
        server.write(&format!("{OK}hi")).await;
        assert!(busy.head().await.contains(&"connection: close".into()));
        assert_eq!(busy.rest().await, "hi");
        drop(busy);
    };
    let (cut, ()) = tokio::join!(ferry.served.stack.drain(WITHIN), clients);
    assert_eq!(cut, 0);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn etcd_serves_its_version_and_its_json_gateway_through_ferry() {
    let etcd = Etcd::start().await;
    let ferry = etcd.sidecar_with(&[]).await;
    let direct = admin::fetch(etcd.address, "/version").await.unwrap();
    assert!(direct.1.contains("etcdserver"), "{direct:?}");
    // etcd learns the cluster's version shortly after its start.
    until("both give the same version", async || {
        let through = admin::fetch(ferry.address, "/version").await.unwrap();
        through == admin::fetch(etcd.address, "/version").await.unwrap()
    })
    .await;

    let create = r#"{"create_request": {"key": "YQ=="}}"#;
    let mut watch = Peer::to(ferry.address).await;
    let head = "POST /v3/watch HTTP/1.1\r\nhost: etcd\r\ncontent-length";
    watch
        .write(&format!("{head}: {}\r\n\r\n{create}", create.len()))
        .await;
    assert_eq!(watch.status().await, 200);
    let mut lines = watch.0.lines();
    let mut until_line = async |text| {
        while !soon(text, lines.next_line())
            .await
            .unwrap()
            .unwrap()
            .contains(text)
        {}
    };
    until_line(r#""created":true"#).await;
    let put = r#"{"key": "YQ==", "value": "Yg=="}"#;
    assert_eq!(admin::post(ferry.address, "/v3/kv/put", put).await.0, 200);
    until_line(r#""value":"Yg==""#).await;
    for range in [r#"{"key": "YQ=="}"#, "no JSON"] {
        let through = admin::post(ferry.address, "/v3/kv/range", range).await;
        assert_eq!(
            through,
            admin::post(etcd.address, "/v3/kv/range", range).await
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_readers_stay_within_the_memory_budget() {
    let mut echo = Echo::start().await;
    let upstream = format!("  endpoints: [http://{}]\n  http1: true", echo.address);
    let policy = policy_file(ANY, ANY, &upstream);
    let ferry = process::Sidecar::with_variables(&policy, &[("FERRY_MEMORY_LIMIT", "64MiB")]).await;
    let (chunk, mut peers) = (vec![b'x'; 1 << 20], Vec::new());
    for n in 0..100 {
        let mut client = Peer::to(ferry.address).await;
        client.write(GET).await;
        let mut server = Peer(echo.http1().await);
        server.head().await;
        // Small buffers must not bound the head.
        let cookie = "c".repeat(if n == 0 { 100_000 } else { 1 });
        server
            .write(&format!("HTTP/1.1 200 OK\r\nset-cookie: {cookie}\r\n\r\n"))
            .await;
        assert_eq!(client.status().await, 200);
        // Until every buffer on the way is full.
        let patience = std::time::Duration::from_millis(20);
        while let Ok(written) = tokio::time::timeout(patience, server.0.write(&chunk)).await {
            written.unwrap();
        }
        peers.push((client, server));
    }
    let used = admin::metric(ferry.admin, ferry_base::telemetry::names::MEMORY_USED, "").await;
    assert!(used < f64::from(40 << 20), "{used}");
}
