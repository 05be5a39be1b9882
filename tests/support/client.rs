//! A gRPC client as bare as HTTP/2 allows, because tests make calls that no client library
//! would send.

use std::net::{Shutdown, SocketAddr};

use bytes::Bytes;
use ferry::{
    proto::mqtt::{
        CreateSessionRaw, CreateSessionRequest, DeleteSessionRequest, ListSessionReply,
        ListSessionRequest, OldCreateSession,
    },
    wire::frame::{HEADER, framed},
};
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
    /// `None` unless this is a plain TCP socket: no other can be half closed.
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

    /// Over a socket of any kind.
    pub(crate) async fn over(io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        let handshake = h2::client::Builder::new()
            .initial_window_size(1 << 20)
            .initial_connection_window_size(8 << 20)
            .handshake(io);
        let (calls, connection) = handshake.await.expect("it speaks HTTP/2");
        let driver = tokio::spawn(async move {
            // How the connection ends shows in its calls.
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

    /// Sends a call whole: its headers and, as they are, the bytes of its body.
    pub(crate) async fn send(&self, request: Request<()>, body: Bytes) -> Call {
        let mut call = self.begin(request).await;
        call.write(body, true);
        call
    }

    /// Makes a whole call, which must be answered.
    pub(crate) async fn ask(&self, request: Request<()>, body: Bytes) -> Answer {
        let call = self.send(request, body).await;
        call.answer().await.expect("an answer, not a reset")
    }

    /// Creates one session as an old client does; it must be acknowledged.
    pub(crate) async fn create(&self, client_id: &str, session: &[u8]) {
        let answer = self.ask(grpc(CREATE), old_form(client_id, session)).await;
        let status = answer.status();
        assert_eq!(status.code(), Code::Ok, "{client_id}: {status}");
    }

    /// Creates one session, and retries until it is acknowledged: when a machine stands still, a
    /// cluster may have no leader for a moment.
    pub(crate) async fn create_soon(&self, client_id: &str, session: &[u8]) {
        until("a write is acknowledged", async || {
            let answer = self.ask(grpc(CREATE), old_form(client_id, session)).await;
            answer.status().code() == Code::Ok
        })
        .await;
    }

    /// The sessions of one client, or of all if `client_id` is empty.
    pub(crate) async fn list(&self, client_id: &str) -> Vec<Bytes> {
        let listed = self.listed(&[], client_id).await;
        listed.unwrap_or_else(|status| panic!("{status}"))
    }

    /// Like `list`, with this `metadata`, and retries until it is answered: when a machine stands
    /// still, a cluster may have no leader for a moment.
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

    /// Waits until the other side has hung up.
    pub(crate) async fn closed(self) {
        soon("the other side hangs up", self.driver)
            .await
            .expect("the connection's task does not panic");
    }

    /// Hangs up, and returns once the other side has noticed and hung up too.
    pub(crate) async fn hang_up(self) {
        let socket = self.socket.as_ref().expect("a TCP socket");
        socket
            .shutdown(Shutdown::Write)
            .expect("the socket is connected");
        self.closed().await;
    }
}

/// A call under way.
pub(crate) struct Call {
    answer: ResponseFuture,
    body: SendStream<Bytes>,
}

impl Call {
    /// Sends bytes of the body. HTTP/2's flow control holds them back for as long as it must.
    pub(crate) fn write(&mut self, bytes: Bytes, end: bool) {
        self.body.send_data(bytes, end).expect("the call is open");
    }

    /// The stream of the body, for tests that look at its window.
    pub(crate) fn body(&mut self) -> &mut SendStream<Bytes> {
        &mut self.body
    }

    /// Resets the stream, as a client does that gives up.
    pub(crate) fn reset(self) {
        self.reset_with(Reason::CANCEL);
    }

    pub(crate) fn reset_with(mut self, reason: Reason) {
        self.body.send_reset(reason);
    }

    /// The answer's head, and its body as it comes.
    pub(crate) async fn head(&mut self) -> Result<(Parts, RecvStream), h2::Error> {
        let response = soon("the answer's head", &mut self.answer).await?;
        Ok(response.into_parts())
    }

    /// Everything that comes back.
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

/// Waits until `call` has succeeded.
pub(crate) async fn acknowledged(call: Call) {
    let answer = call.answer().await.expect("an answer, not a reset");
    assert_eq!(answer.status().code(), Code::Ok, "{}", answer.status());
}

/// The next bytes of a body; `None` at its end.
pub(crate) async fn more(stream: &mut RecvStream) -> Result<Option<Bytes>, h2::Error> {
    let bytes = soon("more of the body", stream.data()).await.transpose()?;
    if let Some(bytes) = &bytes {
        stream.flow_control().release_capacity(bytes.len())?;
    }
    Ok(bytes)
}

/// What came back for a call.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) http: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) trailers: HeaderMap,
}

impl Answer {
    /// Asserts that the call's connection was lost, and that it is marked as possibly applied.
    #[track_caller]
    pub(crate) fn assert_lost(&self) {
        let status = self.status();
        assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
        assert!(
            status.metadata().contains_key("ferry-outcome-unknown"),
            "{status:?}"
        );
    }

    /// The gRPC status, from the trailers or from the head.
    pub(crate) fn status(&self) -> Status {
        Status::from_header_map(&self.trailers)
            .or_else(|| Status::from_header_map(&self.headers))
            .unwrap_or_else(|| panic!("no grpc-status: {self:?}"))
    }
}

/// The head of a well-formed gRPC call.
pub(crate) fn grpc(path: &str) -> Request<()> {
    with(path, &[])
}

/// The head of a well-formed gRPC call with this `metadata`.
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

/// A message in its gRPC frame.
pub(crate) fn frame(message: &impl Message) -> Bytes {
    framed(&message.encode_to_vec())
}

/// One session as clients up to v0.3.2 send it, framed.
pub(crate) fn old_form(client_id: &str, session: &[u8]) -> Bytes {
    frame(&OldCreateSession {
        client_id: client_id.into(),
        session: Bytes::copy_from_slice(session),
    })
}

/// Sessions as clients from v0.3.3 can send them, framed.
pub(crate) fn batch_form(sessions: &[(&str, &[u8])]) -> Bytes {
    let raw = |&(client_id, session): &(&str, &[u8])| CreateSessionRaw {
        client_id: client_id.into(),
        session: Bytes::copy_from_slice(session),
    };
    frame(&CreateSessionRequest {
        sessions: sessions.iter().map(raw).collect(),
    })
}

/// The messages of a body of whole, uncompressed frames.
pub(crate) fn messages(mut body: Bytes) -> Vec<Bytes> {
    let mut messages = Vec::new();
    while !body.is_empty() {
        let length = u32::from_be_bytes(body[1..HEADER].try_into().expect("four bytes"));
        let message = body.split_to(HEADER + length as usize);
        messages.push(message.slice(HEADER..));
    }
    messages
}

/// Whether `body` ends inside its first message, as that of ferry's probe does.
pub(crate) fn is_cut_short(body: &[u8]) -> bool {
    let Some((header, message)) = body.split_first_chunk::<HEADER>() else {
        return true;
    };
    message.len() < u32::from_be_bytes(header[1..].try_into().expect("four bytes")) as usize
}
