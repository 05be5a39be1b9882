//! A test upstream for any service in a .proto file. It builds its messages from the descriptors at
//! run time, so it needs no generated code.

use std::{convert::Infallible, net::SocketAddr, path::Path};

use http::{Request, Response};
use http_body_util::{BodyExt, Collected, Empty};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage};
use tokio::net::TcpListener;
use tonic::{Code, Status};

use super::{
    client::{is_cut_short, messages},
    upstream,
};

/// Compiles a .proto file, and returns its descriptors.
pub(crate) fn compiled(proto: &Path) -> DescriptorPool {
    let folder = proto.parent().expect("it lies in a folder");
    let set = protox::compile([proto], [folder]).expect("the .proto compiles");
    DescriptorPool::decode(&set.encode_to_vec()[..]).expect("it was just compiled")
}

/// Serves every method of `service`, and returns the server's address. `answer` receives the
/// method's name and the request, fills in the reply, and returns the status code.
pub(crate) async fn serve(
    pool: &DescriptorPool,
    service: &str,
    answer: impl Fn(&str, &DynamicMessage, &mut DynamicMessage) -> Code + Clone + Send + 'static,
) -> SocketAddr {
    serve_with(pool, service, Code::Internal, answer).await
}

/// Serves like `serve`, but answers a truncated request with `if_cut_short` instead of INTERNAL.
pub(crate) async fn serve_with(
    pool: &DescriptorPool,
    service: &str,
    if_cut_short: Code,
    answer: impl Fn(&str, &DynamicMessage, &mut DynamicMessage) -> Code + Clone + Send + 'static,
) -> SocketAddr {
    start(pool, service, if_cut_short, None, answer).await
}

/// Serves like `serve`, but answers UNAUTHENTICATED to a request without this `header`.
pub(crate) async fn serve_only_with(
    pool: &DescriptorPool,
    service: &str,
    header: Option<&'static str>,
    answer: impl Fn(&str, &DynamicMessage, &mut DynamicMessage) -> Code + Clone + Send + 'static,
) -> SocketAddr {
    start(pool, service, Code::Internal, header, answer).await
}

async fn start(
    pool: &DescriptorPool,
    service: &str,
    if_cut_short: Code,
    header: Option<&'static str>,
    answer: impl Fn(&str, &DynamicMessage, &mut DynamicMessage) -> Code + Clone + Send + 'static,
) -> SocketAddr {
    let service = pool.get_service_by_name(service).expect("it is described");
    let listener = TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("loopback has free ports");
    let address = listener.local_addr().expect("it is bound");
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (known, answer) = (service.clone(), answer.clone());
            let service = service_fn(move |request: Request<Incoming>| {
                let path = request.uri().path();
                let name = path.rsplit('/').next().unwrap_or_default().to_owned();
                let method = known.methods().find(|known| known.name() == name);
                let answer = answer.clone();
                async move {
                    let Some(method) = method else {
                        return Ok(upstream::reply(None, &Status::unimplemented("")));
                    };
                    if header.is_some_and(|name| !request.headers().contains_key(name)) {
                        return Ok(upstream::reply(None, &Status::unauthenticated("")));
                    }
                    let body = request.into_body().collect().await;
                    let body = body.map(Collected::to_bytes).ok();
                    let Some(body) = body.filter(|body| !is_cut_short(body)) else {
                        return Ok(upstream::reply(None, &Status::new(if_cut_short, "")));
                    };
                    let message = messages(body).remove(0);
                    let asked = DynamicMessage::decode(method.input(), message);
                    let mut reply = DynamicMessage::new(method.output());
                    let code = answer(&name, &asked.expect("a valid request"), &mut reply);
                    let message = reply.encode_to_vec();
                    let status = Status::new(code, "");
                    if code != Code::Ok {
                        // Send the error as a Trailers-Only response, as real servers do.
                        let mut response =
                            Response::new(Empty::new().map_err(|never| match never {}).boxed());
                        response.headers_mut().insert(
                            "content-type",
                            "application/grpc".parse().expect("a header value"),
                        );
                        status
                            .add_header(response.headers_mut())
                            .expect("it has no text");
                        return Ok(response);
                    }
                    Ok::<_, Infallible>(upstream::reply(Some(&message), &status))
                }
            });
            let connection = http2::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(socket), service);
            tokio::spawn(connection);
        }
    });
    address
}
