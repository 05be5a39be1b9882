//! Tests `grpc.health.v1`, which either the sidecar or its upstream answers. Also tests that
//! reflection is forwarded like any other call.

use std::time::Duration;

use ferry::internal::StackExt as _;
use ferry_policy::ReloadCause;
use ferry_wire::frame::framed;
use prost::Message;
use tonic::Code;
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus,
    health_client::HealthClient,
};

use crate::support::{
    WITHIN, admin,
    client::{CREATE, Line, grpc},
    ports::Kept,
    served::{ANY, Served, one_at_a_time, policy_file},
    soon, until,
    upstream::Upstream,
};

const CHECK: &str = "/grpc.health.v1.Health/Check";
const SERVICE: &str = "meta.service.mqtt.MqttService";

async fn asked(line: &Line, service: &str) -> Result<ServingStatus, Code> {
    let request = HealthCheckRequest {
        service: service.to_owned(),
    };
    let answer = line
        .ask(grpc(CHECK), framed(&request.encode_to_vec()))
        .await;
    match answer.status().code() {
        Code::Ok => {
            let [message] = &crate::support::client::messages(answer.body)[..] else {
                panic!("a check has one answer");
            };
            let response = HealthCheckResponse::decode(&message[..]).expect("a response");
            Ok(response.status())
        }
        code => Err(code),
    }
}

async fn own(upstream: std::net::SocketAddr) -> Served {
    Served::before_adding(upstream, "health: own").await
}

#[tokio::test]
async fn the_sidecars_own_health_is_its_readiness_and_that_of_what_it_batches() {
    let nobody = Kept::port();
    let address = nobody.address;
    let served = own(address).await;
    let line = served.line().await;
    until("it has found nobody there", async || {
        asked(&line, "").await == Ok(ServingStatus::NotServing)
    })
    .await;
    let upstream = Upstream::answering_at(address).await;
    for service in ["", SERVICE] {
        until("it has found its upstream", async || {
            asked(&line, service).await == Ok(ServingStatus::Serving)
        })
        .await;
    }
    assert_eq!(asked(&line, "no.such.Service").await, Err(Code::NotFound));
    assert_eq!(upstream.batches().len(), 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_sidecar_is_ready_as_long_as_its_upstream_is_there_and_again_once_it_is_back() {
    let port = Kept::port();
    let behind = Upstream::answering().await;
    let served = own(port.address).await;
    let line = served.line().await;
    let follows = async |code: u16, health: ServingStatus| {
        until("it knows how its upstream is", async || {
            let ready = admin::fetch(served.admin(), "/ready").await;
            ready.expect("it answers").0 == code
                && asked(&line, "").await == Ok(health)
                && admin::metric(served.admin(), "ferry_ready", "").await == f64::from(code == 200)
        })
        .await;
    };
    for _ in 0..2 {
        // Another sidecar is the upstream, since it can be told to go away.
        let policy = policy_file(port.address, ANY, &one_at_a_time(behind.address));
        let upstream = Served::by(&policy).await;
        follows(200, ServingStatus::Serving).await;
        upstream.stack.drain(WITHIN).await;
        follows(503, ServingStatus::NotServing).await;
    }
}

#[tokio::test]
async fn a_service_whose_methods_are_switched_off_is_as_healthy_as_before() {
    let upstream = Upstream::answering().await;
    let served = own(upstream.address).await;
    let line = served.line().await;
    until("it has found its upstream", async || {
        asked(&line, SERVICE).await == Ok(ServingStatus::Serving)
    })
    .await;
    for mode in ["off", "observe"] {
        let told = format!("{} {mode}", &CREATE[1..]);
        assert_eq!(admin::post(served.admin(), "/mode", &told).await.0, 200);
        let health = asked(&line, SERVICE).await;
        assert_eq!(health, Ok(ServingStatus::Serving), "{mode}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_method_of_health_that_ferry_does_not_answer_is_told_as_such() {
    let upstream = Upstream::answering().await;
    for served in [own(upstream.address).await, Served::embedded().await] {
        let line = served.line().await;
        let list = grpc("/grpc.health.v1.Health/List");
        let status = line.ask(list, framed(&[])).await.status();
        assert_eq!(status.code(), Code::Unimplemented, "{status}");
        assert!(status.message().contains("Check and Watch"), "{status}");
        assert!(!status.message().contains("embedded"), "{status}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_embedded_groups_health_is_told_by_ferry() {
    let served = Served::embedded().await;
    let line = served.line().await;
    assert_eq!(asked(&line, "").await, Ok(ServingStatus::Serving));
    assert_eq!(asked(&line, SERVICE).await, Ok(ServingStatus::Serving));
}

#[tokio::test]
async fn who_watches_is_told_of_the_drain_and_does_not_hold_it_up() {
    let upstream = Upstream::answering().await;
    let served = own(upstream.address).await;
    let to = format!("http://{}", served.address());
    let mut client = HealthClient::new(channel(to).await);
    let watch = client.watch(HealthCheckRequest::default()).await;
    let mut watch = watch.expect("it can be watched").into_inner();
    let mut told = Vec::new();
    let mut next = async || {
        let change = soon("a change", watch.message()).await;
        change.expect("no error").map(|change| change.status())
    };
    while told.last() != Some(&ServingStatus::Serving) {
        told.push(next().await.expect("it goes on"));
    }
    let cut = tokio::spawn(served.stack.drain(Duration::from_secs(50)));
    assert_eq!(next().await, Some(ServingStatus::NotServing));
    assert_eq!(next().await, None, "it ends with the drain");
    assert_eq!(soon("the drain ends", cut).await.expect("it ends"), 0);
}

#[tokio::test]
async fn a_sidecar_that_has_told_of_its_own_health_leaves_no_connection_behind() {
    let upstream = Upstream::answering().await;
    let served = own(upstream.address).await;
    until("it is connected", async || upstream.connections() > 0).await;
    served.stack.drain(WITHIN).await;
    until("it has hung up", async || upstream.connections() == 0).await;
}

#[tokio::test]
async fn who_watches_a_service_is_told_when_a_reload_has_made_it_known() {
    let upstream = Upstream::answering().await;
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let file = home.path().join("policy.yaml");
    let write = |yaml: &str| std::fs::write(&file, yaml).expect("it is writable");
    let known = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
    let known = format!("health: own\n{known}");
    let (before, _) = known.split_once("methods:").expect("it has methods");
    write(&format!("{before}methods: []\n"));
    let served = Served::of_file(&file).await;
    let mut client = HealthClient::new(channel(format!("http://{}", served.address())).await);
    let request = HealthCheckRequest {
        service: SERVICE.to_owned(),
    };
    let watch = client.watch(request).await;
    let mut watch = watch.expect("it can be watched").into_inner();
    let mut next = async || {
        let change = soon("a change", watch.message()).await;
        change.expect("no error").map(|change| change.status())
    };
    assert_eq!(next().await, Some(ServingStatus::ServiceUnknown));
    write(&known);
    let reload = served.stack.reload(ReloadCause::Request).await;
    assert!(reload.expect("it has a policy").accepted);
    while next().await.expect("it goes on") != ServingStatus::Serving {}
}

#[tokio::test]
async fn an_upstreams_health_service_is_passed_through_unless_the_policy_says_own() {
    let (_reporter, health) = tonic_health::server::health_reporter();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let incoming = tonic::transport::server::TcpIncoming::from(listener);
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .expect("a descriptor set");
    let server = tonic::transport::Server::builder()
        .add_service(health)
        .add_service(reflection);
    let server = tokio::spawn(server.serve_with_incoming(incoming));
    let (through, own) = (Served::before(address).await, own(address).await);
    let (through_line, own_line) = (through.line().await, own.line().await);
    // The upstream knows only itself, and not the service; ferry knows the service.
    assert_eq!(asked(&through_line, "").await, Ok(ServingStatus::Serving));
    assert_eq!(asked(&through_line, SERVICE).await, Err(Code::NotFound));
    until("it has found its upstream", async || {
        asked(&own_line, SERVICE).await == Ok(ServingStatus::Serving)
    })
    .await;
    assert_eq!(
        reflected(&through).await,
        ["grpc.health.v1.Health", REFLECTION]
    );
    server.abort();
}

async fn channel(to: String) -> tonic::transport::Channel {
    let endpoint = tonic::transport::Endpoint::from_shared(to).expect("an address");
    endpoint.connect().await.expect("it listens")
}

const REFLECTION: &str = "grpc.reflection.v1.ServerReflection";

/// The services that the upstream's reflection lists, asked through ferry.
async fn reflected(served: &Served) -> Vec<String> {
    use tonic_reflection::pb::v1::{
        ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
        server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
    };
    let to = format!("http://{}", served.address());
    let mut client = ServerReflectionClient::new(channel(to).await);
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let answers = client
        .server_reflection_info(futures_util::stream::iter([request]))
        .await;
    let mut answers = answers.expect("it is answered").into_inner();
    let answer = answers
        .message()
        .await
        .expect("no error")
        .expect("an answer");
    match answer.message_response {
        Some(MessageResponse::ListServicesResponse(list)) => {
            let mut names: Vec<_> = list.service.into_iter().map(|it| it.name).collect();
            names.sort_unstable();
            names
        }
        other => panic!("no list: {other:?}"),
    }
}
