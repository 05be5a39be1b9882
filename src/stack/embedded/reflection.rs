//! Serves gRPC server reflection for the store, in v1 and v1alpha, which have the same messages.
//!
//! tonic's reflection server ends the stream at the first unknown name, although the protocol has
//! `error_response` for that. This module therefore passes each request to tonic's server in a
//! separate call, and converts an error into that response.

use std::convert::Infallible;

use axum::Router;
use ferry_base::proto::{
    DESCRIPTORS, meta::meta_service_service_server, mqtt::mqtt_service_server,
};
use ferry_proxy::health;
use futures_util::{TryStreamExt as _, stream};
use tonic::{Request, Response, Status, Streaming, server::Grpc, service::Routes};
use tonic_prost::ProstCodec;
use tonic_reflection::pb::{
    v1::{
        ErrorResponse, ServerReflectionRequest, ServerReflectionResponse,
        server_reflection_client::ServerReflectionClient,
        server_reflection_response::MessageResponse,
    },
    v1alpha,
};
use tower::service_fn;

use super::services::ENCODINGS;

/// The largest reflection request. It can be small, since a request holds only a host and a name.
const MAX_REQUEST_BYTES: usize = 16 << 10;

/// Adds the routes for both versions of reflection to `router`.
pub(super) fn add_to(router: Router) -> Router {
    let server = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(DESCRIPTORS)
        .register_encoded_file_descriptor_set(health::DESCRIPTORS)
        .register_encoded_file_descriptor_set(v1alpha::FILE_DESCRIPTOR_SET)
        .with_service_name(mqtt_service_server::SERVICE_NAME)
        .with_service_name(meta_service_service_server::SERVICE_NAME)
        .with_service_name(health::PREFIX.trim_matches('/'))
        .build_v1();
    let server = Routes::new(server.expect("the descriptors are compiled in")).prepare();
    let info = service_fn(move |call: Request<Streaming<ServerReflectionRequest>>| {
        let server = server.clone();
        let responses = call
            .into_inner()
            .and_then(move |request| respond(server.clone(), request));
        std::future::ready(Ok::<_, Status>(Response::new(responses)))
    });
    let service = service_fn(move |request: axum::extract::Request| {
        let info = info.clone();
        let grpc = Grpc::new(ProstCodec::default()).max_decoding_message_size(MAX_REQUEST_BYTES);
        let mut grpc = ENCODINGS.into_iter().fold(grpc, Grpc::accept_compressed);
        async move { Ok::<_, Infallible>(grpc.streaming(info, request).await) }
    });
    ["v1", "v1alpha"]
        .into_iter()
        .fold(router, |router, version| {
            let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
            router.route_service(&path, service.clone())
        })
}

async fn respond(
    server: Routes,
    request: ServerReflectionRequest,
) -> Result<ServerReflectionResponse, Status> {
    let mut client = ServerReflectionClient::new(server);
    let call = client.server_reflection_info(stream::iter([request.clone()]));
    let mut responses = call.await?.into_inner();
    match responses.message().await {
        Ok(response) => response.ok_or_else(|| Status::internal("reflection gave no response")),
        Err(status) => Ok(ServerReflectionResponse {
            valid_host: request.host.clone(),
            original_request: Some(request),
            message_response: Some(MessageResponse::ErrorResponse(ErrorResponse {
                error_code: status.code().into(),
                error_message: status.message().to_owned(),
            })),
        }),
    }
}
