//! Builds the store's gRPC routes, which serve the calls that do not go through the batching
//! layers.

use std::convert::Infallible;

use bytes::Bytes;
use ferry_base::proto::{
    meta::meta_service_service_server::MetaServiceServiceServer,
    mqtt::{
        CreateSessionRaw, CreateSessionRequest,
        mqtt_service_server::{self, MqttService as _, MqttServiceServer},
    },
};
use ferry_store::{Groups, meta::MetaService};
use tonic::{codec::CompressionEncoding, server::Grpc, service::Routes};
use tonic_prost::ProstCodec;
use tower::service_fn;

use crate::stack::pipelines::{self, Pipelines};

pub(super) const ENCODINGS: [CompressionEncoding; 2] =
    [CompressionEncoding::Gzip, CompressionEncoding::Deflate];

/// A `CreateSession` request in either the batch form or the single form. One message can decode
/// both, because they share no field number.
#[derive(prost::Message)]
struct AnySessions {
    #[prost(message, repeated, tag = "1")]
    sessions: Vec<CreateSessionRaw>,
    #[prost(string, optional, tag = "2")]
    client_id: Option<String>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    session: Option<Bytes>,
}

impl From<AnySessions> for CreateSessionRequest {
    fn from(
        AnySessions {
            mut sessions,
            client_id,
            session,
        }: AnySessions,
    ) -> Self {
        if sessions.is_empty() && (client_id.is_some() || session.is_some()) {
            sessions.push(CreateSessionRaw {
                client_id: client_id.unwrap_or_default(),
                session: session.unwrap_or_default(),
            });
        }
        Self { sessions }
    }
}

/// Returns the routes for all methods of `service`, and for server reflection. `bound` is the
/// largest request, in bytes.
pub(super) fn routes(service: &MetaService, bound: usize) -> Routes {
    let mut mqtt = MqttServiceServer::new(service.clone()).max_decoding_message_size(bound);
    let mut meta = MetaServiceServiceServer::new(service.clone()).max_decoding_message_size(bound);
    for encoding in ENCODINGS {
        mqtt = mqtt.accept_compressed(encoding);
        meta = meta.accept_compressed(encoding);
    }
    let router = super::reflection::add_to(Routes::new(mqtt).add_service(meta).into_axum_router());
    let router = add_pipelines(router, service.groups().clone());

    // Override `CreateSession` to accept the single form too. The generated server knows only the
    // batch form, and the proxy lifts only the calls of an enforced rule.
    let service = service.clone();
    let create = service_fn(move |request: tonic::Request<AnySessions>| {
        let service = service.clone();
        async move { service.create_session(request.map(Into::into)).await }
    });
    let any_form = service_fn(move |request: axum::extract::Request| {
        let create = create.clone();
        let grpc = Grpc::new(ProstCodec::default()).max_decoding_message_size(bound);
        let mut grpc = ENCODINGS.into_iter().fold(grpc, Grpc::accept_compressed);
        async move { Ok::<_, Infallible>(grpc.unary(create, request).await) }
    });
    let path = format!("/{}/CreateSession", mqtt_service_server::SERVICE_NAME);
    Routes::from(router.route_service(&path, any_form)).prepare()
}

/// Adds the method `Pipelines`, which `ferry init` calls. Reflection does not list it, since it is
/// not meant for clients.
fn add_pipelines(router: axum::Router, groups: Groups) -> axum::Router {
    let describe = service_fn(move |_: tonic::Request<()>| {
        let groups = groups.clone();
        async move {
            let members = groups.pipelined_members().await;
            let count = |wanted: bool| members.iter().filter(|said| **said == Some(wanted)).count();
            Ok::<_, tonic::Status>(tonic::Response::new(Pipelines {
                groups: groups.count().get(),
                members: members.len() as u64,
                pipelined: count(true) as u64,
                serial: count(false) as u64,
            }))
        }
    });
    let service = service_fn(move |request: axum::extract::Request| {
        let describe = describe.clone();
        let mut grpc = Grpc::new(ProstCodec::default());
        async move { Ok::<_, Infallible>(grpc.unary(describe, request).await) }
    });
    router.route_service(pipelines::PATH, service)
}
