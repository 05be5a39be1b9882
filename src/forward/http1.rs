//! Forwards an HTTP/1 request, with its body and that of the response streamed.

use http::{Method, Request, Response, StatusCode};
use tonic::body::Body;

use super::{Forward, Forwarder, counts::Count};
use crate::{
    accept::{IncomingBody, ResponseBody, response},
    clock::now,
    wire::frame::status_of_http,
};

impl Forwarder {
    /// Passes `request` on. It is counted by the gRPC code that its HTTP status stands for.
    pub(crate) async fn forward_http1(
        self,
        request: Request<IncomingBody>,
    ) -> Response<ResponseBody> {
        let (arrived, mut count) = (now(), Count::of(self.counts));
        let answer = match (&self.to.0, request.method()) {
            (Forward::Local(_), _) | (_, &Method::CONNECT) => Err((
                StatusCode::NOT_IMPLEMENTED,
                "ferry does not pass this request on".into(),
            )),
            (Forward::Remote(client, _), _) => client.send_http1(request.map(Body::new)).await,
        };
        let response = match answer {
            Ok(response) => {
                count.on_head(now() - arrived);
                response.map(|body| ResponseBody::Local(Body::new(body).into()))
            }
            Err((code, why)) => response::http(code, format!("{why}\n")),
        };
        count.on(match response.status().as_u16() {
            ..400 => 0,
            failed => status_of_http(failed),
        });
        response
    }
}
