//! Forwards HTTP/1 requests to a remote upstream, and streams the bodies in both directions.

use ferry_wire::frame::status_of_http;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use tonic::body::Body;

use super::{Forward, Forwarder, counts::Count};
use crate::memory::Charge;

impl Forwarder {
    /// Forwards `request`, and counts it under the gRPC code to which its HTTP status maps. The
    /// memory charge `buffers` is held until the response's body is dropped.
    pub(crate) async fn forward_http1(
        self,
        request: Request<Body>,
        buffers: Charge,
    ) -> Result<Response<Body>, (StatusCode, String)> {
        let mut count = Count::of(self.counts);
        let answer = match (&self.to, request.method()) {
            (Forward::Local(_), _) | (_, &Method::CONNECT) => Err((
                StatusCode::NOT_IMPLEMENTED,
                "ferry does not pass this request on".into(),
            )),
            (Forward::Remote(client, _), _) => client.send_http1(request).await,
        };
        let status = match &answer {
            Ok(response) => {
                count.record_latency();
                response.status()
            }
            Err((code, _)) => *code,
        };
        count.on(match status.as_u16() {
            ..400 => 0,
            failed => status_of_http(failed),
        });
        let keep_charge = move |error| {
            let _buffers = &buffers;
            error
        };
        answer.map(|response| response.map(|body| Body::new(body.map_err(keep_charge))))
    }
}
