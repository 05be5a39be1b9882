//! Tests upstreams that can be reached only through an HTTP CONNECT proxy.

use std::{fs, net::SocketAddr, process::Output};

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    process::Command,
};
use tonic::{
    Code,
    transport::{Server, server::TcpIncoming},
};

use crate::support::{
    authority::Authority,
    described::compiled,
    echo::Echo,
    echo_sidecar::{
        FORWARDED, Keys, LONE, PATIENT, Sidecar, assert_echo, assert_error, item, send,
    },
    policies,
    ports::Kept,
    root,
    served::ANY,
};

/// The credentials `me:p@ss`, percent-encoded.
const USER: &str = "me:p%40ss";

/// Starts a CONNECT proxy that requires the credentials [`USER`], expects requests for `target`,
/// and connects them to `server`.
async fn proxy(target: String, server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind(ANY).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let target = target.clone();
            tokio::spawn(async move {
                let (mut near, mut head) = (BufReader::new(near), String::new());
                while near.read_line(&mut head).await? > 2 {}
                assert!(
                    head.starts_with(&format!("CONNECT {target} HTTP/1.1\r\n")),
                    "{head}"
                );
                if !head.contains("Proxy-Authorization: Basic bWU6cEBzcw==\r\n") {
                    return near.write_all(b"HTTP/1.1 407 Who Is It\r\n\r\n").await;
                }
                let mut far = TcpStream::connect(server).await?;
                near.write_all(b"HTTP/1.0 200 OK\r\nVia: test\r\n\r\n")
                    .await?;
                tokio::io::copy_bidirectional(&mut near, &mut far)
                    .await
                    .map(drop)
            });
        }
    });
    address
}

#[tokio::test]
async fn calls_go_through_a_proxy_with_credentials_and_inside_tls() {
    let (echo, authority) = (Echo::start().await, Authority::new());
    authority.sign("server");
    let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"].map(|it| authority.path(it));
    let listen = &format!("{{address: '127.0.0.1:0', tls: {{cert: '{cert}', key: '{key}'}}}}");
    let far = Sidecar::start(echo.address, Keys { listen, ..PATIENT }).await;
    let reserved = Kept::port();
    let target = format!("localhost:{}", reserved.address.port());
    let (endpoints, proxy) = (
        &format!("'https://{target}'"),
        proxy(target, far.address()).await,
    );
    let through = |user| format!("tls: {{ca: '{ca}'}}, proxy: 'http://{user}@{proxy}'");

    let upstream = &through("me:wrong");
    let near = Sidecar::start(
        ANY,
        Keys {
            endpoints,
            upstream,
            ..PATIENT
        },
    )
    .await;
    let line = near.line().await;
    let refused = send(&line, FORWARDED, "a", None)
        .await
        .answer()
        .await
        .unwrap();
    assert_error(&refused, Code::Unavailable, "407 Who Is It");
    assert!(!refused.status().message().contains("wrong"));

    let upstream = &through(USER);
    near.reload(
        ANY,
        Keys {
            endpoints,
            upstream,
            ..PATIENT
        },
    )
    .await;
    for path in [FORWARDED, LONE] {
        let answer = send(&line, path, "a", None).await.answer().await.unwrap();
        assert_echo(&answer, &item("a", 8));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_environments_proxy_is_used_only_when_asked_for_and_the_error_says_so() {
    let (listener, home) = (
        TcpListener::bind(ANY).await.unwrap(),
        tempfile::tempdir().unwrap(),
    );
    let server = listener.local_addr().unwrap();
    let described = compiled(&root().join("tests/proto/echo.proto")).encode_to_vec();
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(&described)
        .build_v1();
    let serving = Server::builder().add_service(reflection.unwrap());
    tokio::spawn(serving.serve_with_incoming(TcpIncoming::from(listener)));
    let reserved = Kept::port();
    let target = reserved.address.to_string();
    let proxy = proxy(target.clone(), server).await;
    let ferry = async |words: &[&str], exceptions: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ferry"));
        command.env("grpc_proxy", format!("http://{USER}@{proxy}"));
        let command = command.env("no_grpc_proxy", exceptions).args(words);
        let Output {
            status,
            stdout,
            stderr,
        } = command.output().await.unwrap();
        (
            status.success(),
            String::from_utf8([stdout, stderr].concat()).unwrap(),
        )
    };
    let init = ["init", "--upstream", &target, "--proxy", "environment"];
    let (is_done, said) = ferry(&init[..3], "other.example").await;
    assert!(
        !is_done && said.contains("`upstream.proxy: environment`"),
        "{said}"
    );
    assert!(!said.contains("p%40ss"), "{said}");
    let (is_done, said) = ferry(&init, "127.0.0.0/8").await;
    assert!(!is_done && !said.contains("proxy"), "{said}");
    let (is_done, said) = ferry(&init, "other.example").await;
    assert!(is_done && said.contains("  proxy: environment\n"), "{said}");

    let policy = home.path().join("policy.yaml");
    let upstream = format!("{{endpoints: ['{target}'], proxy: 'http://{USER}@{proxy}'}}");
    fs::write(
        &policy,
        policies::newest(&format!(
            "upstream: {upstream}\ndescriptors: reflection\nmethods: []\n"
        )),
    )
    .unwrap();
    let policy = policy.to_str().unwrap();
    for words in [
        &["check", policy][..],
        &["check", "--verbose", policy],
        &["proxy", "--policy", policy, "--print-config"],
    ] {
        let (is_done, said) = ferry(words, "*").await;
        assert!(
            is_done && said.contains("proxy") && !said.contains("p%40ss"),
            "{said}"
        );
    }
}
