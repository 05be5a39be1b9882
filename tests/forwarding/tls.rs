//! Tests listeners and upstream connections: TLS with and without client certificates, Unix
//! sockets, and several addresses at once.

use std::{fs, path::Path, sync::Arc, time::Duration};

use ferry::internal::StackExt as _;
use ferry_base::telemetry::names;
use ferry_policy::ReloadCause;
use ferry_wire::frame::framed;
use rustls::{
    ClientConfig, NamedGroup,
    crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519},
    pki_types::ServerName,
    server::Acceptor,
    version::{TLS12, TLS13},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UnixStream},
};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};
use tonic::Code;

use crate::support::{
    admin,
    authority::Authority,
    client::{CREATE, Line, acknowledged, batch_form, grpc, old_form},
    policies,
    process::Sidecar,
    served::{METHODS, Served},
    soon, until,
    upstream::{REMOVE, Upstream},
};

/// Long enough for a machine that compiles at the same time, and shorter than any patience
/// that the tests give ferry.
const DRAINED_WITHIN: Duration = Duration::from_secs(20);

/// Returns a policy with these `listen` and `upstream` sections, given as YAML.
fn policy(listen: &str, upstream: &str) -> String {
    policies::newest(&format!(
        "listen:\n{listen}\nadmin: off\nupstream:\n{upstream}\n{METHODS}"
    ))
}

/// Starts a sidecar with a [`policy`] of these sections.
async fn served(listen: &str, upstream: &str) -> Served {
    Served::by(&policy(listen, upstream)).await
}

/// Returns the YAML of a listener that presents the certificate `server`.
fn over_tls(authority: &Authority) -> String {
    let [cert, key] = ["server.pem", "server.key"].map(|name| authority.path(name));
    format!("  - address: 127.0.0.1:0\n    tls: {{cert: {cert}, key: {key}}}")
}

fn one_batch_at_a_time(upstream: &Upstream) -> String {
    crate::support::served::one_at_a_time(upstream.address)
}

#[tokio::test]
async fn calls_come_in_over_tls_over_ipv6_and_over_a_unix_socket_at_once() {
    let authority = Authority::new();
    authority.sign("server");
    let upstream = Upstream::answering().await;
    let unix = authority.path("ferry.sock");
    let listen = over_tls(&authority) + &format!("\n  - address: '[::1]:0'\n  - unix: {unix}");
    let served = served(&listen, &one_batch_at_a_time(&upstream)).await;
    authority
        .line(served.address(), None)
        .await
        .create("over-tls", b"s")
        .await;
    let v6 = served.stack.addresses()[1].parse().expect("an address");
    Line::open(v6).await.create("over-v6", b"s").await;
    let socket = UnixStream::connect(&unix).await.expect("it listens");
    Line::over(socket).await.create("over-unix", b"s").await;
    let clients: Vec<_> = upstream
        .batches()
        .into_iter()
        .flat_map(|b| b.clients)
        .collect();
    assert_eq!(clients, ["over-tls", "over-v6", "over-unix"]);
    served.stack.drain(std::time::Duration::from_secs(1)).await;
    assert!(!Path::new(&unix).exists(), "a socket's file goes with it");
}

/// gRPC's clients in Go and Java hang up on a server that does not choose HTTP/2 within TLS.
#[tokio::test]
async fn clients_of_tls_1_2_and_1_3_are_told_that_http2_follows() {
    let authority = Authority::new();
    authority.sign("server");
    let upstream = Upstream::answering().await;
    let served = served(&over_tls(&authority), &one_batch_at_a_time(&upstream)).await;
    for version in [&TLS12, &TLS13] {
        #[allow(deprecated, reason = "ring is the only provider here")]
        let client = ClientConfig::builder_with_protocol_versions(&[version]);
        let client = client.with_root_certificates(authority.roots());
        let mut client = client.with_no_client_auth();
        client.alpn_protocols = vec![b"h2".to_vec()];
        let socket = TcpStream::connect(served.address()).await.expect("open");
        let name = ServerName::try_from("localhost").expect("a DNS name");
        let socket = TlsConnector::from(Arc::new(client)).connect(name, socket);
        let socket = socket.await.expect("they have a version in common");
        let tls = socket.get_ref().1;
        assert_eq!(tls.protocol_version(), Some(version.version));
        assert_eq!(tls.alpn_protocol(), Some(&b"h2"[..]));
        Line::over(socket).await.create("x", b"s").await;
    }
}

#[tokio::test]
async fn a_listener_prefers_x25519_and_serves_clients_without_it() {
    let authority = Authority::new();
    authority.sign("server");
    let upstream = Upstream::answering().await;
    let policy = policy(&over_tls(&authority), &one_batch_at_a_time(&upstream));
    // A process of its own, since other tests install a default provider in this one.
    let ferry = Sidecar::with_policy(&policy).await;
    for (offered, agreed) in [
        (vec![X25519, SECP256R1, SECP384R1], X25519),
        (vec![SECP384R1, X25519, SECP256R1], SECP384R1),
        (vec![SECP256R1, SECP384R1], SECP256R1),
        (vec![SECP256R1], SECP256R1),
        (vec![SECP384R1], SECP384R1),
    ] {
        #[allow(deprecated, reason = "ring is the only provider here")]
        let mut provider = rustls::crypto::ring::default_provider();
        provider.kx_groups = offered;
        let client = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .expect("ring has them")
            .with_root_certificates(authority.roots())
            .with_no_client_auth();
        let socket = TcpStream::connect(ferry.address).await.expect("open");
        let name = ServerName::try_from("localhost").expect("a DNS name");
        let socket = TlsConnector::from(Arc::new(client)).connect(name, socket);
        let socket = socket.await.expect("they have a group in common");
        let group = socket.get_ref().1.negotiated_key_exchange_group();
        assert_eq!(group.map(|group| group.name()), Some(agreed.name()));
    }
}

#[tokio::test]
async fn an_upstream_is_offered_x25519_first() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound");
    let upstream = format!("  endpoints: [https://{address}]");
    let policy = policy("  - address: 127.0.0.1:0", &upstream);
    let greeting = async {
        let (socket, _) = listener.accept().await.expect("open");
        LazyConfigAcceptor::new(Acceptor::default(), socket).await
    };
    // The sidecar need not become ready, since its handshake is never answered.
    let running = async {
        let _ferry = Sidecar::with_policy(&policy).await;
        std::future::pending().await
    };
    let hello = tokio::select! {
        hello = soon("it connects", greeting) => hello,
        never = running => never,
    };
    let hello = hello.expect("it speaks TLS");
    let offered = [
        NamedGroup::X25519,
        NamedGroup::secp256r1,
        NamedGroup::secp384r1,
    ];
    assert_eq!(hello.client_hello().named_groups(), Some(&offered[..]));
}

/// Messages that are larger than what a socket and TLS take at once, in both directions.
#[tokio::test]
#[ignore = "slow"]
async fn a_large_message_comes_whole_through_tls_though_nothing_follows_it() {
    let authority = Authority::new();
    authority.sign("server");
    let upstream = Upstream::answering().await;
    let listen = over_tls(&authority);
    let served = served(&listen, &one_batch_at_a_time(&upstream)).await;
    let line = authority.line(served.address(), None).await;
    for bytes in [200_000, 1_000_000, 16 << 20] {
        let body = framed(&vec![7; bytes]);
        let answer = line.ask(grpc("/test.Streams/Echo"), body.clone());
        let answer = soon("an answer", answer).await;
        assert_eq!(answer.status().code(), Code::Ok);
        assert!(answer.body == body, "{} bytes came back", answer.body.len());
    }
}

#[tokio::test]
async fn a_client_without_a_certificate_that_is_trusted_is_refused() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    for name in ["server", "client"] {
        authority.sign(name);
    }
    stranger.sign("client");
    lend(&stranger, &authority);
    let upstream = Upstream::answering().await;
    let served = served(&mutual(&authority), &one_batch_at_a_time(&upstream)).await;
    assert!(is_let_in(&authority, &served, Some("client")).await);
    for name in [None, Some("stranger")] {
        assert!(!is_let_in(&authority, &served, name).await, "{name:?}");
    }
}

#[tokio::test]
async fn who_does_not_finish_its_tls_is_cut() {
    let authority = Authority::new();
    authority.sign("server");
    let upstream = Upstream::answering().await;
    let listen = over_tls(&authority) + "\nguards: {handshake_timeout: 1s}";
    let served = served(&listen, &one_batch_at_a_time(&upstream)).await;
    // One client says nothing; the other sends the head of a TLS record, and never the record.
    let mut halves = Vec::new();
    for said in [&b""[..], &[22, 3, 1, 2, 0]] {
        let mut socket = TcpStream::connect(served.address()).await.expect("open");
        socket.write_all(said).await.expect("open");
        halves.push(socket);
    }
    for mut socket in halves {
        let cut = soon("it is cut", socket.read(&mut [0; 64])).await;
        assert!(matches!(cut, Ok(0) | Err(_)), "{cut:?}");
    }
    // Retry, because on a stalled machine a well-behaved client may also miss the timeout.
    until("who finishes is let in", async || {
        is_let_in(&authority, &served, None).await
    })
    .await;
}

fn mutual(authority: &Authority) -> String {
    format!(
        "  - address: 127.0.0.1:0\n    tls: {{cert: {}, key: {}, client_ca: {}}}",
        authority.path("server.pem"),
        authority.path("server.key"),
        authority.path("ca.pem"),
    )
}

#[tokio::test]
async fn clients_of_different_certificates_never_share_a_batch() {
    let authority = Authority::new();
    for name in ["server", "one", "two"] {
        authority.sign(name);
    }
    let upstream = Upstream::holding().await;
    let served = served(&mutual(&authority), &one_batch_at_a_time(&upstream)).await;
    let lines = [
        authority.line(served.address(), Some("one")).await,
        authority.line(served.address(), Some("two")).await,
    ];
    let create = async |line: &Line, id: &str| line.send(grpc(CREATE), old_form(id, b"s")).await;
    let mut calls = vec![create(&lines[0], "first").await];
    upstream.until_batches(1).await;
    for (place, line) in [0, 1, 0, 1].map(|place| (place, &lines[place])) {
        calls.push(create(line, &format!("of-{place}-{}", calls.len())).await);
        // This call returns only after the one before it has arrived, which keeps them in order.
        line.ask(grpc("/test.Streams/Fail"), framed(b"")).await;
    }
    upstream.answer_all();
    for call in calls {
        let answer = call.answer().await.expect("an answer");
        assert_eq!(answer.status().code(), Code::Ok);
    }
    let batches: Vec<_> = upstream.batches().into_iter().map(|b| b.clients).collect();
    assert_eq!(batches.len(), 3, "{batches:?}");
    for batch in &batches[1..] {
        let of = batch[0].split('-').nth(1);
        assert!(
            batch.iter().all(|id| id.split('-').nth(1) == of),
            "{batches:?}"
        );
    }
}

#[tokio::test]
async fn a_certificate_that_is_replaced_is_shown_to_the_next_connection() {
    let (old, new) = (Authority::new(), Authority::new());
    old.sign("server");
    new.sign("server");
    let upstream = Upstream::answering().await;
    let listen = format!(
        "  - address: 127.0.0.1:0\n    tls: {{cert: {}, key: {}}}",
        old.path("server.pem"),
        old.path("server.key"),
    );
    let served = served(&listen, &one_batch_at_a_time(&upstream)).await;
    let before = old.line(served.address(), None).await;
    for kind in ["pem", "key"] {
        let name = format!("server.{kind}");
        fs::copy(new.path(&name), old.path(&name)).expect("both exist");
    }
    until("the new certificate is shown", async || {
        new.connect(served.address(), None).await.is_ok()
    })
    .await;
    // A connection from before goes on.
    before.create("x", b"s").await;
}

#[tokio::test]
async fn an_upstream_is_called_over_mutual_tls_and_over_a_unix_socket() {
    let authority = Authority::new();
    for name in ["server", "client"] {
        authority.sign(name);
    }
    let upstream = Upstream::answering().await;
    // One sidecar in front of another: the far one is the TLS upstream.
    let unix = authority.path("far.sock");
    let listen = format!("{}\n  - unix: {unix}", mutual(&authority));
    let far = served(&listen, &one_batch_at_a_time(&upstream)).await;
    let port = far.address().port();
    let tls = format!(
        "  endpoints: ['https://localhost:{port}']\n  tls: {{ca: {}, cert: {}, key: {}}}",
        authority.path("ca.pem"),
        authority.path("client.pem"),
        authority.path("client.key"),
    );
    for way in [tls, format!("  endpoints: ['unix:{unix}']")] {
        let near = served("  - address: 127.0.0.1:0", &way).await;
        let line = near.line().await;
        line.create("x", b"s").await;
        let answer = line.ask(grpc("/test.Streams/Echo"), framed(b"y")).await;
        assert_eq!(answer.status().code(), Code::Ok, "{way}");
        acknowledged(line.send(grpc(REMOVE), batch_form(&[("y", b"s")])).await).await;
    }
    // The host that the client named arrives either way.
    let calls = upstream.batches().into_iter();
    let hosts: Vec<_> = calls.map(|call| call.authority).collect();
    assert_eq!(hosts, ["ferry"; 4]);
}

/// Gateways route a connection by its TLS server name (SNI).
#[tokio::test]
async fn an_upstream_is_told_within_tls_whom_ferry_calls_and_that_http2_follows() {
    let authority = Authority::new();
    for (host, key, told) in [
        ("localhost", "", "localhost"),
        ("127.0.0.1", ", server_name: meta.example", "meta.example"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("it is bound").port();
        let way = format!(
            "  endpoints: ['https://{host}:{port}']\n  tls: {{ca: {}{key}}}",
            authority.path("ca.pem"),
        );
        let _served = served("  - address: 127.0.0.1:0", &way).await;
        let (socket, _) = soon("ferry connects", listener.accept())
            .await
            .expect("descriptors are left");
        let begun = LazyConfigAcceptor::new(Acceptor::default(), socket);
        let begun = soon("its first words", begun).await.expect("TLS");
        let hello = begun.client_hello();
        assert_eq!(hello.server_name(), Some(told));
        let protocols: Vec<_> = hello.alpn().into_iter().flatten().collect();
        assert_eq!(protocols, [b"h2"]);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_certificate_that_is_replaced_is_shown_to_the_upstream_too() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    for name in ["server", "client"] {
        authority.sign(name);
    }
    stranger.sign("client");
    lend(&stranger, &authority);
    let upstream = Upstream::answering().await;
    let far = served(&mutual(&authority), &one_batch_at_a_time(&upstream)).await;
    let [ca, cert, key] = ["ca.pem", "stranger.pem", "stranger.key"].map(|of| authority.path(of));
    let way = format!(
        "  endpoints: ['https://localhost:{}']\n  tls: {{ca: {ca}, cert: {cert}, key: {key}}}",
        far.address().port(),
    );
    let near = served("  - address: 127.0.0.1:0", &way).await;
    let line = near.line().await;
    let created = async || {
        let answer = line.ask(grpc(CREATE), old_form("x", b"s")).await;
        answer.status().code()
    };
    assert_eq!(created().await, Code::Unavailable, "nobody knows it");
    lend(&authority, &authority);
    until("the new certificate is shown", async || {
        created().await == Code::Ok
    })
    .await;
}

#[tokio::test]
async fn when_ferrys_certificates_expire_is_known_before_anybody_calls() {
    let authority = Authority::new();
    for name in ["server", "client"] {
        authority.sign(name);
    }
    let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"].map(|of| authority.path(of));
    let yaml = policies::newest(&format!(
        "listen:\n{}\nadmin: {{address: 127.0.0.1:0}}\nupstream:\n  \
         endpoints: ['https://localhost:1']\n  tls: {{ca: {ca}, cert: {cert}, key: {key}}}\n\
         {METHODS}",
        over_tls(&authority),
    ));
    let served = Served::by(&yaml).await;
    for name in ["server.pem", "client.pem"] {
        let file = format!("file=\"{}\"", authority.path(name));
        let expiry = admin::metric(served.admin(), names::CERTIFICATE_EXPIRY, &file).await;
        assert!(expiry > 0.0, "{name}");
    }
}

#[tokio::test]
async fn an_upstream_whose_certificate_is_not_trusted_gets_no_call() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    authority.sign("server");
    let upstream = Upstream::answering().await;
    let listen = over_tls(&authority);
    let far = served(&listen, &one_batch_at_a_time(&upstream)).await;
    let way = format!(
        "  endpoints: ['https://localhost:{}']\n  tls: {{ca: {}}}",
        far.address().port(),
        stranger.path("ca.pem"),
    );
    let near = served("  - address: 127.0.0.1:0", &way).await;
    let answer = near
        .line()
        .await
        .ask(grpc(CREATE), old_form("x", b"s"))
        .await;
    let status = answer.status();
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    assert!(status.message().contains("handshake"), "{status}");
    assert!(upstream.batches().is_empty());
}

/// Copies the `client` certificate and key of the authority `of` into the folder of `at`, under the
/// name `stranger`.
fn lend(of: &Authority, at: &Authority) {
    for kind in ["pem", "key"] {
        let from = of.path(&format!("client.{kind}"));
        fs::copy(from, at.path(&format!("stranger.{kind}"))).expect("both exist");
    }
}

async fn is_let_in(authority: &Authority, served: &Served, name: Option<&str>) -> bool {
    // With TLS 1.3, a client learns only when it reads that it was refused.
    let Ok(socket) = authority.connect(served.address(), name).await else {
        return false;
    };
    let Ok((calls, connection)) = h2::client::handshake(socket).await else {
        return false;
    };
    let driver = tokio::spawn(connection);
    let answer = async {
        let mut calls = calls.ready().await?;
        let (answer, _) = calls.send_request(grpc("/test.Streams/Fail"), true)?;
        answer.await
    };
    let answer: Result<_, h2::Error> = answer.await;
    driver.abort();
    answer.is_ok()
}

#[tokio::test]
async fn who_is_trusted_after_a_reload_is_who_its_file_names_and_nobody_else() {
    let (old, new) = (Authority::new(), Authority::new());
    for name in ["server", "client"] {
        old.sign(name);
    }
    new.sign("client");
    lend(&new, &old);
    let upstream = Upstream::answering().await;
    let path = old.path("policy.yaml");
    let write = |client_ca: &str| {
        let [cert, key] = ["server.pem", "server.key"].map(|name| old.path(name));
        let upstream = one_batch_at_a_time(&upstream);
        let yaml = policies::newest(&format!(
            "listen:\n  - address: 127.0.0.1:0\n    tls: {{cert: {cert}, key: {key}, \
             client_ca: {client_ca}}}\nadmin: off\nupstream:\n{upstream}\n{METHODS}"
        ));
        fs::write(&path, yaml).expect("it is writable");
    };
    write(&old.path("ca.pem"));
    let served = Served::of_file(Path::new(&path)).await;
    let before = old.line(served.address(), Some("client")).await;
    assert!(!is_let_in(&old, &served, Some("stranger")).await);

    write("missing.pem");
    let reload = served
        .stack
        .reload(ReloadCause::Request)
        .await
        .expect("a sidecar");
    assert!(!reload.accepted);
    let told = reload.faults.join("\n");
    assert!(
        told.contains("listen[0].tls") && told.contains("missing.pem"),
        "{told}"
    );
    assert!(is_let_in(&old, &served, Some("client")).await, "as before");

    write(&new.path("ca.pem"));
    let reload = served
        .stack
        .reload(ReloadCause::Request)
        .await
        .expect("a sidecar");
    assert!(reload.accepted, "{:?}", reload.faults);
    assert!(is_let_in(&old, &served, Some("stranger")).await);
    assert!(!is_let_in(&old, &served, Some("client")).await);
    // A connection from before goes on.
    before.create("x", b"s").await;
}

#[tokio::test]
async fn a_handshake_that_fails_is_counted_as_tls_and_a_probe_that_says_nothing_is_not() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    authority.sign("server");
    let upstream = Upstream::answering().await;
    let yaml = policies::newest(&format!(
        "listen:\n{}\nadmin: {{address: 127.0.0.1:0}}\nupstream:\n{}\n{METHODS}",
        over_tls(&authority),
        one_batch_at_a_time(&upstream),
    ));
    let served = Served::by(&yaml).await;
    drop(TcpStream::connect(served.address()).await.expect("open"));
    stranger
        .connect(served.address(), None)
        .await
        .expect_err("it trusts somebody else");
    let refused = async |reason: &str| {
        let label = format!("reason=\"{reason}\"");
        admin::metric(served.admin(), names::GUARD_REFUSALS, &label).await
    };
    until("it is counted", async || refused("tls").await >= 1.0).await;
    authority.line(served.address(), None).await;
    assert_eq!(refused("tls").await, 1.0);
    assert_eq!(refused("handshake").await, 0.0);
}

#[tokio::test]
async fn who_has_not_finished_its_tls_does_not_hold_up_a_drain() {
    let authority = Authority::new();
    authority.sign("server");
    let upstream = Upstream::answering().await;
    let listen = over_tls(&authority) + "\nguards: {handshake_timeout: 60s}";
    let served = served(&listen, &one_batch_at_a_time(&upstream)).await;
    let mut silent = TcpStream::connect(served.address()).await.expect("open");
    // The silent client connected first, so once this one has been let in, both have.
    authority.line(served.address(), None).await;
    assert_eq!(served.stack.drain(DRAINED_WITHIN).await, 0);
    let _ = silent.read(&mut [0; 1]).await;
}
