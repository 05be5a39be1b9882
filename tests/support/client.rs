//! A minimal gRPC client for tests, built directly on h2, because tests make calls that no gRPC
//! library would send.

use std::net::{Shutdown, SocketAddr};

use bytes::Bytes;
use ferry_base::proto::mqtt::{
    CreateSessionRaw, CreateSessionRequest, DeleteSessionRequest, ListSessionReply,
    ListSessionRequest, OldCreateSession,
};
use ferry_wire::frame::{HEADER, framed};
use h2::{
    Reason, RecvStream, SendStream,
    client::{ResponseFuture, SendRequest},
};
use http::{HeaderMap, Request, StatusCode, request, response::Parts};
use prost::Message;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::JoinHandle,
};
use tonic::{Code, Status};

use super::{soon, until};

pub(crate) const CREATE: &str = "/meta.service.mqtt.MqttService/CreateSession";
pub(crate) const DELETE: &str = "/meta.service.mqtt.MqttService/DeleteSession";
pub(crate) const LIST: &str = "/meta.service.mqtt.MqttService/ListSession";

/// One HTTP/2 connection.
pub(crate) struct Line {
    calls: SendRequest<Bytes>,
    /// A handle for half-closing the connection. `None` if the line was made by `over`, whose
    /// transport need not be TCP.
    socket: Option<std::net::TcpStream>,
    driver: JoinHandle<()>,
}

impl Line {
    pub(crate) async fn open(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).await.expect("it listens");
        socket.set_nodelay(true).expect("a TCP socket");
        let socket = socket.into_std().expect("a registered socket");
        let clone = socket.try_clone().expect("file descriptors are left");
        let io = TcpStream::from_std(clone).expect("a registered socket");
        Self {
            socket: Some(socket),
            ..Self::over(io).await
        }
    }

    /// Opens an HTTP/2 connection over any transport, such as TLS.
    pub(crate) async fn over(io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        let handshake = h2::client::Builder::new()
            .initial_window_size(1 << 20)
            .initial_connection_window_size(8 << 20)
            .handshake(io);
        let (calls, connection) = handshake.await.expect("it speaks HTTP/2");
        let driver = tokio::spawn(async move {
            // Tests see a connection error through the calls that it fails.
            let _ = connection.await;
        });
        Self {
            calls,
            socket: None,
            driver,
        }
    }

    /// Sends a call's headers.
    pub(crate) async fn begin(&self, request: Request<()>) -> Call {
        let ready = soon("room for a stream", self.calls.clone().ready()).await;
        let mut calls = ready.expect("the connection takes calls");
        let (answer, body) = calls
            .send_request(request, false)
            .expect("a well-formed request");
        Call { answer, body }
    }

    /// Sends a complete request: its headers, and `body` exactly as given.
    pub(crate) async fn send(&self, request: Request<()>, body: Bytes) -> Call {
        let mut call = self.begin(request).await;
        call.write(body, true);
        call
    }

    /// Sends a complete request, and returns the answer. Panics if the stream is reset.
    pub(crate) async fn ask(&self, request: Request<()>, body: Bytes) -> Answer {
        let call = self.send(request, body).await;
        call.answer().await.expect("an answer, not a reset")
    }

    /// Creates one session as a legacy client does, and asserts that the call succeeds.
    pub(crate) async fn create(&self, client_id: &str, session: &[u8]) {
        let answer = self.ask(grpc(CREATE), old_form(client_id, session)).await;
        let status = answer.status();
        assert_eq!(status.code(), Code::Ok, "{client_id}: {status}");
    }

    /// Creates one session, and retries until the call succeeds. A cluster may briefly have no
    /// leader if the test machine stalls.
    pub(crate) async fn create_soon(&self, client_id: &str, session: &[u8]) {
        until("a write is acknowledged", async || {
            let answer = self.ask(grpc(CREATE), old_form(client_id, session)).await;
            answer.status().code() == Code::Ok
        })
        .await;
    }

    /// Returns the sessions of one client, or of all clients if `client_id` is empty.
    pub(crate) async fn list(&self, client_id: &str) -> Vec<Bytes> {
        let listed = self.listed(&[], client_id).await;
        listed.unwrap_or_else(|status| panic!("{status}"))
    }

    /// Lists sessions like `list`, but sends `metadata`, and retries until the call succeeds. A
    /// cluster may briefly have no leader if the test machine stalls.
    pub(crate) async fn list_soon(&self, metadata: &[(&str, &str)], client_id: &str) -> Vec<Bytes> {
        let mut listed = Err(Status::unknown("nothing was asked"));
        until("a read is answered", async || {
            listed = self.listed(metadata, client_id).await;
            listed.is_ok()
        })
        .await;
        listed.expect("the wait ended")
    }

    async fn listed(
        &self,
        metadata: &[(&str, &str)],
        client_id: &str,
    ) -> Result<Vec<Bytes>, Status> {
        let request = ListSessionRequest {
            tenant: String::new(),
            client_id: client_id.into(),
        };
        let answer = self.ask(with(LIST, metadata), frame(&request)).await;
        let status = answer.status();
        if status.code() != Code::Ok {
            return Err(status);
        }
        let read = |message: Bytes| ListSessionReply::decode(message).expect("a listed session");
        let messages = messages(answer.body).into_iter();
        Ok(messages.map(|message| read(message).session).collect())
    }

    pub(crate) async fn delete(&self, client_id: &str) -> Status {
        let request = DeleteSessionRequest {
            client_id: client_id.into(),
            ..DeleteSessionRequest::default()
        };
        self.ask(grpc(DELETE), frame(&request)).await.status()
    }

    /// Waits until the peer has closed the connection.
    pub(crate) async fn closed(self) {
        soon("the other side hangs up", self.driver)
            .await
            .expect("the connection's task does not panic");
    }

    /// Half-closes the TCP connection, and waits until the peer has closed its side too.
    pub(crate) async fn hang_up(self) {
        let socket = self.socket.as_ref().expect("a TCP socket");
        socket
            .shutdown(Shutdown::Write)
            .expect("the socket is connected");
        self.closed().await;
    }
}

/// A call in flight.
pub(crate) struct Call {
    answer: ResponseFuture,
    body: SendStream<Bytes>,
}

impl Call {
    /// Queues `bytes` of the request body, which h2 sends as flow control allows. `end` ends the
    /// request.
    pub(crate) fn write(&mut self, bytes: Bytes, end: bool) {
        self.body.send_data(bytes, end).expect("the call is open");
    }

    /// Returns the request's stream, for tests that inspect its flow-control window.
    pub(crate) fn body(&mut self) -> &mut SendStream<Bytes> {
        &mut self.body
    }

    /// Resets the stream with CANCEL, as a client does when it gives up.
    pub(crate) fn reset(self) {
        self.reset_with(Reason::CANCEL);
    }

    pub(crate) fn reset_with(mut self, reason: Reason) {
        self.body.send_reset(reason);
    }

    /// Waits for the response headers, and returns them with the stream of the body.
    pub(crate) async fn head(&mut self) -> Result<(Parts, RecvStream), h2::Error> {
        let response = soon("the answer's head", &mut self.answer).await?;
        Ok(response.into_parts())
    }

    /// Reads the whole response: headers, body and trailers.
    pub(crate) async fn answer(mut self) -> Result<Answer, h2::Error> {
        let (head, mut stream) = self.head().await?;
        let mut body = Vec::new();
        while let Some(bytes) = more(&mut stream).await? {
            body.extend_from_slice(&bytes);
        }
        let trailers = soon("the trailers", stream.trailers()).await?;
        Ok(Answer {
            http: head.status,
            headers: head.headers,
            body: body.into(),
            trailers: trailers.unwrap_or_default(),
        })
    }
}

/// Waits for the answer to `call`, and asserts that its status is OK.
pub(crate) async fn acknowledged(call: Call) {
    let answer = call.answer().await.expect("an answer, not a reset");
    assert_eq!(answer.status().code(), Code::Ok, "{}", answer.status());
}

/// Returns the next chunk of a response body, or `None` at its end. Releases the chunk's
/// flow-control capacity.
pub(crate) async fn more(stream: &mut RecvStream) -> Result<Option<Bytes>, h2::Error> {
    let bytes = soon("more of the body", stream.data()).await.transpose()?;
    if let Some(bytes) = &bytes {
        stream.flow_control().release_capacity(bytes.len())?;
    }
    Ok(bytes)
}

/// The complete response to a call.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) http: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) trailers: HeaderMap,
}

impl Answer {
    /// Asserts that the call failed as it does when its connection is lost: UNAVAILABLE, and marked
    /// as possibly applied.
    #[track_caller]
    pub(crate) fn assert_lost(&self) {
        let status = self.status();
        assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
        assert!(
            status.metadata().contains_key("ferry-outcome-unknown"),
            "{status:?}"
        );
    }

    /// Returns the gRPC status from the trailers, or else from the headers.
    pub(crate) fn status(&self) -> Status {
        Status::from_header_map(&self.trailers)
            .or_else(|| Status::from_header_map(&self.headers))
            .unwrap_or_else(|| panic!("no grpc-status: {self:?}"))
    }
}

/// Returns the headers of a well-formed gRPC call to `path`.
pub(crate) fn grpc(path: &str) -> Request<()> {
    with(path, &[])
}

/// Returns the headers of a well-formed gRPC call to `path`, with `metadata` added.
pub(crate) fn with(path: &str, metadata: &[(&str, &str)]) -> Request<()> {
    let head = request::Builder::new()
        .method("POST")
        .uri(format!("http://ferry{path}"))
        .header("te", "trailers")
        .header("content-type", "application/grpc");
    let head = metadata
        .iter()
        .fold(head, |head, (name, value)| head.header(*name, *value));
    head.body(()).expect("a well-formed head")
}

/// Encodes `message` in a gRPC frame.
pub(crate) fn frame(message: &impl Message) -> Bytes {
    framed(&message.encode_to_vec())
}

/// Returns a framed request for one session, in the form that RobustMQ's clients send up to v0.3.2.
pub(crate) fn old_form(client_id: &str, session: &[u8]) -> Bytes {
    frame(&OldCreateSession {
        client_id: client_id.into(),
        session: Bytes::copy_from_slice(session),
    })
}

/// Returns a framed request for `sessions`, in the batch form that RobustMQ's clients can send from
/// v0.3.3.
pub(crate) fn batch_form(sessions: &[(&str, &[u8])]) -> Bytes {
    let raw = |&(client_id, session): &(&str, &[u8])| CreateSessionRaw {
        client_id: client_id.into(),
        session: Bytes::copy_from_slice(session),
    };
    frame(&CreateSessionRequest {
        sessions: sessions.iter().map(raw).collect(),
    })
}

/// Splits `body` into its messages. It must consist of complete, uncompressed gRPC frames.
pub(crate) fn messages(mut body: Bytes) -> Vec<Bytes> {
    let mut messages = Vec::new();
    while !body.is_empty() {
        let length = u32::from_be_bytes(body[1..HEADER].try_into().expect("four bytes"));
        let message = body.split_to(HEADER + length as usize);
        messages.push(message.slice(HEADER..));
    }
    messages
}

/// Returns whether `body` ends before its first message is complete, as the body of ferry's probe
/// does.
pub(crate) fn is_cut_short(body: &[u8]) -> bool {
    let Some((header, message)) = body.split_first_chunk::<HEADER>() else {
        return true;
    };
    message.len() < u32::from_be_bytes(header[1..].try_into().expect("four bytes")) as usize
}
