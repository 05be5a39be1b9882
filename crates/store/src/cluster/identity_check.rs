//! The check that a call from another node passes before any of its message is
//! read.
//!
//! A call shows who makes it in its headers, and is refused on those alone: not a
//! byte of a stranger's message is kept, however large it claims to be. What a
//! member may send is bounded by its purpose: a question is short, a write need
//! not be.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use ferry_base::proto::raft::raft_server::RaftServer as RaftService;
use http::{Request, Response};
use tonic::{body::Body, codegen::BoxFuture, server::NamedService};
use tower::Service;

use super::server::RaftServer;
use crate::network::{AllowedPeers, MESSAGE_MAX, PeerIdentity};

/// The largest question, in bytes: a vote, a membership change, the index of a
/// log entry.
const QUESTION_MAX: usize = 64 << 10;

/// The server for other nodes, behind the check of who they are.
#[derive(Clone, Debug)]
pub(crate) struct IdentityCheck {
    identity: Arc<PeerIdentity>,
    questions: RaftService<RaftServer>,
    /// For appends, snapshots and writes.
    records: RaftService<RaftServer>,
}

impl IdentityCheck {
    pub(crate) fn new(identity: Arc<PeerIdentity>, server: RaftServer) -> Self {
        let of = |largest| {
            RaftService::new(server.clone())
                .max_decoding_message_size(largest)
                .max_encoding_message_size(MESSAGE_MAX)
        };
        Self {
            identity,
            questions: of(QUESTION_MAX),
            records: of(MESSAGE_MAX),
        }
    }
}

impl NamedService for IdentityCheck {
    const NAME: &'static str = <RaftService<RaftServer> as NamedService>::NAME;
}

impl Service<Request<Body>> for IdentityCheck {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Always ready, like tonic's own services, which it calls.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let method = request.uri().path().rsplit('/').next().unwrap_or("");
        let allowed = match method {
            "Greet" | "Join" => AllowedPeers::SameName,
            _ => AllowedPeers::Members,
        };
        if let Err(status) = self.identity.admit(request.headers(), allowed) {
            return Box::pin(std::future::ready(Ok(status.into_http())));
        }
        match method {
            "AppendStream" | "Snapshot" | "Propose" => self.records.call(request),
            _ => self.questions.call(request),
        }
    }
}
