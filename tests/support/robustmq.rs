//! A mock of one member of RobustMQ's meta service, for tests. It has three Raft groups, each with
//! its own leader. It answers like the real service, with the exact error text wherever clients
//! parse it. A session or subscription that it cannot decode halts that group.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use ferry_base::proto::mqtt::{CreateSessionRequest, SetSubscribeRequest};
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::TcpListener;
use tonic::Status;

use super::{
    client::{CREATE, DELETE, messages},
    robustmq_values::{Session, Subscription, decode},
    upstream::{Body, reply},
};

pub(crate) const SUBSCRIBE: &str = "/meta.service.mqtt.MqttService/SetSubscribe";
pub(crate) const HEARTBEAT: &str = "/meta.service.common.MetaServiceService/Heartbeat";
pub(crate) const SAVE_OFFSETS: &str = "/meta.service.common.MetaServiceService/SaveOffsetData";

#[derive(Clone, Copy)]
pub(crate) enum Group {
    Metadata,
    Offset,
    Data,
}

/// One member of a meta cluster.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// For each group, the leader's address that this member reports, or `None` if this member
    /// leads.
    elsewhere: [Option<String>; 3],
    /// For each group, whether its Raft core has stopped. All later writes to that group fail.
    halted: [bool; 3],
    /// The number of heartbeats received while this member led the metadata group. Only those keep
    /// a broker registered.
    heartbeats: usize,
    /// Whether the member accepts calls but never answers them.
    is_frozen: bool,
    /// The client ids of each applied CreateSession batch, in order.
    applied: Vec<Vec<String>>,
    calls: usize,
}

impl Member {
    /// Starts a member that leads all three groups.
    pub(crate) async fn leading() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("loopback has free ports");
        let member = Self {
            address: listener.local_addr().expect("it is bound"),
            state: Arc::default(),
        };
        let state = Arc::clone(&member.state);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let state = Arc::clone(&state);
                let service = service_fn(move |request| {
                    let state = Arc::clone(&state);
                    async move { Ok::<_, Infallible>(serve(&state, request).await) }
                });
                let server = http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(socket), service));
            }
        });
        member
    }

    /// Makes the member report `place` as the leader of all groups.
    pub(crate) fn follows(&self, place: &str) {
        self.lock().elsewhere.fill(Some(place.to_owned()));
    }

    pub(crate) fn follows_in(&self, group: Group, leader: &Self) {
        self.lock().elsewhere[group as usize] = Some(leader.address.to_string());
    }

    pub(crate) fn freeze(&self) {
        self.lock().is_frozen = true;
    }

    pub(crate) fn heartbeats(&self) -> usize {
        self.lock().heartbeats
    }

    pub(crate) fn has_halted(&self) -> bool {
        self.lock().halted.contains(&true)
    }

    /// Makes the member the leader of all groups.
    pub(crate) fn leads(&self) {
        self.lock().elsewhere.fill(None);
    }

    pub(crate) fn applied(&self) -> Vec<Vec<String>> {
        self.lock().applied.clone()
    }

    pub(crate) fn calls(&self) -> usize {
        self.lock().calls
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

async fn serve(state: &Mutex<State>, request: Request<Incoming>) -> Response<Body> {
    let path = request.uri().path().to_owned();
    if path.starts_with("/grpc.health.v1.Health/") {
        return Status::unimplemented("RobustMQ has no health service").into_http();
    }
    let body = request.into_body().collect().await;
    let body = messages(body.expect("whole calls come").to_bytes());
    let [message] = &body[..] else {
        panic!("a call is one message");
    };
    if state.lock().expect("no holder panics").is_frozen {
        std::future::pending::<()>().await;
    }
    let mut state = state.lock().expect("no holder panics");
    state.calls += 1;
    let group = match &*path {
        CREATE | DELETE => Group::Data,
        SAVE_OFFSETS => Group::Offset,
        _ => Group::Metadata,
    };
    let status = match (&state.elsewhere[group as usize], &*path) {
        (Some(_), HEARTBEAT) => Status::ok(""),
        (None, HEARTBEAT) => {
            state.heartbeats += 1;
            Status::ok("")
        }
        // The mock treats every other method as a write, which only the leader accepts.
        (Some(place), _) => not_leader(place),
        (None, CREATE) => create(&mut state, message),
        (None, SUBSCRIBE) => {
            let request = SetSubscribeRequest::decode(&message[..]).expect("a request");
            apply(
                &mut state,
                group,
                decode::<Subscription>(&request.subscribe).is_some(),
            )
        }
        (None, _) => apply(&mut state, group, true),
    };
    match status.code() {
        tonic::Code::Ok => reply(Some(b""), &status),
        // tonic sends an error as a Trailers-Only response.
        _ => status.into_http(),
    }
}

fn not_leader(place: &str) -> Status {
    Status::internal(match place {
        "" => "has to forward request to: None, None".to_owned(),
        place => format!(
            "has to forward request to: Some(2), Some(Node {{ node_id: 2, rpc_addr: \"{place}\" }})"
        ),
    })
}

fn create(state: &mut State, message: &[u8]) -> Status {
    let request = match CreateSessionRequest::decode(message) {
        Ok(request) => request,
        Err(error) => {
            return Status::internal(format!("failed to decode Protobuf message: {error}"));
        }
    };
    let field = "meta.service.mqtt.CreateSessionRequest.sessions";
    if request.sessions.is_empty() {
        return Status::invalid_argument(format!("\"{field}\": must have at least 1 items"));
    }
    let empty = |raw: &&ferry_base::proto::mqtt::CreateSessionRaw| {
        raw.client_id.is_empty() || raw.session.is_empty()
    };
    if let Some(at) = request.sessions.iter().position(|raw| empty(&raw)) {
        return Status::invalid_argument(format!("sessions[{at}]: must not be empty"));
    }
    let mut sessions = request.sessions.iter();
    let decodes = sessions.all(|raw| decode::<Session>(&raw.session).is_some());
    let status = apply(state, Group::Data, decodes);
    if status.code() == tonic::Code::Ok {
        let clients = request.sessions.into_iter().map(|raw| raw.client_id);
        state.applied.push(clients.collect());
    }
    status
}

/// Applies a write to `group`. RobustMQ decodes a value only while applying it, so a value that
/// does not decode stops the group's Raft core.
fn apply(state: &mut State, group: Group, decodes: bool) -> Status {
    state.halted[group as usize] |= !decodes;
    match state.halted[group as usize] {
        true => Status::internal("raft core has stopped: Failed to deserialize"),
        false => Status::ok(""),
    }
}
