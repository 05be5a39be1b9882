//! A mock server for `tests/proto/users.proto`, with server reflection.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tonic::{Status, body::Body, service::Routes};
use tower::ServiceExt;

use crate::support::{client::messages, described::compiled, root, upstream};

/// The version of server reflection that the server offers.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reflection {
    V1,
    /// Version v1alpha, which requires this `authorization`.
    V1Alpha(&'static str),
    None,
}

#[derive(Default)]
struct State {
    users: BTreeMap<String, Value>,
    /// The names of the methods that were called, apart from reflection.
    calls: Vec<String>,
    reflection: Option<Reflection>,
}

#[derive(Clone)]
pub(super) struct Users {
    pub(super) address: SocketAddr,
    pool: DescriptorPool,
    state: Arc<Mutex<State>>,
}

pub(super) fn proto() -> PathBuf {
    root().join("tests/proto/users.proto")
}

impl Users {
    /// Starts with the users a, b and c.
    pub(super) async fn start(reflection: Reflection) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let users = Self {
            address: listener.local_addr().unwrap(),
            pool: compiled(&proto()),
            state: Arc::default(),
        };
        users.reflect(reflection);
        let all = json!({"users": [{"id": "a"}, {"id": "b"}, {"id": "c"}]});
        users.answer("SaveUsers", &all).unwrap();
        let serving = users.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                socket.set_nodelay(true).unwrap();
                let users = serving.clone();
                let service = service_fn(move |request| users.clone().serve(request));
                let builder = http2::Builder::new(TokioExecutor::new());
                tokio::spawn(builder.serve_connection(TokioIo::new(socket), service));
            }
        });
        users
    }

    pub(super) fn reflect(&self, reflection: Reflection) {
        self.state.lock().unwrap().reflection = Some(reflection);
    }

    pub(super) fn calls(&self) -> Vec<String> {
        self.state.lock().unwrap().calls.clone()
    }

    pub(super) fn has(&self, id: &str) -> bool {
        self.state.lock().unwrap().users.contains_key(id)
    }

    async fn serve(self, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        let Some(name) = request.uri().path().strip_prefix("/people.v1.Users/") else {
            return self.reflection(request).await;
        };
        let service = self.pool.services().next().unwrap();
        let method = service.methods().find(|it| it.name() == name).unwrap();
        self.state.lock().unwrap().calls.push(name.to_owned());
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let asked = DynamicMessage::decode(method.input(), messages(body).remove(0)).unwrap();
        Ok(match self.answer(method.name(), &json!(asked)) {
            Ok(reply) => {
                let reply = DynamicMessage::deserialize(method.output(), reply).unwrap();
                upstream::reply(Some(&reply.encode_to_vec()), &Status::ok("")).map(Body::new)
            }
            Err(status) => upstream::reply(None, &status).map(Body::new),
        })
    }

    async fn reflection(self, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        let set = self.pool.encode_to_vec();
        let builder = tonic_reflection::server::Builder::configure();
        let builder = builder.register_encoded_file_descriptor_set(&set);
        let token = request.headers().get("authorization");
        let reflection = self.state.lock().unwrap().reflection;
        let routes = match reflection.unwrap() {
            Reflection::V1 => Routes::new(builder.build_v1().unwrap()),
            Reflection::V1Alpha(wanted) if token.is_none_or(|token| token != wanted) => {
                return Ok(Status::unauthenticated("no token").into_http());
            }
            Reflection::V1Alpha(_) => Routes::new(builder.build_v1alpha().unwrap()),
            Reflection::None => Routes::default(),
        };
        routes.oneshot(request).await
    }

    /// Answers one call. Batch replies are sorted by id, and a saved user's revision is the number
    /// of users stored before the write.
    fn answer(&self, method: &str, asked: &Value) -> Result<Value, Status> {
        let users = &mut self.state.lock().unwrap().users;
        let mut save = |user: &Value| {
            let mut user = user.clone();
            user["revision"] = json!(users.len());
            users.insert(user["id"].as_str().unwrap_or_default().into(), user.clone());
            user
        };
        let list = |name: &str| asked[name].as_array().cloned().unwrap_or_default();
        Ok(match method {
            "SaveUser" if asked["user"].is_null() => {
                return Err(Status::invalid_argument("no user"));
            }
            "SaveUser" => json!({"user": save(&asked["user"])}),
            "SaveUsers" => {
                let mut saved: Vec<_> = list("users").iter().map(save).collect();
                saved.sort_by_key(|user| user["id"].to_string());
                json!({"users": saved})
            }
            "GetUsers" => {
                let found = users
                    .values()
                    .filter(|user| list("userIds").contains(&user["id"]));
                json!({"users": found.collect::<Vec<_>>()})
            }
            _ => match users.get(asked["userId"].as_str().unwrap_or_default()) {
                Some(user) => json!({"user": user}),
                None => return Err(Status::not_found("no such user")),
            },
        })
    }
}
