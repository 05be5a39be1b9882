//! The service behind `ferry cluster check`, which compares the members' states.
//!
//! `Mark` writes a *marker* into a group's log. `Hash` returns a checksum of this node's state as
//! of that marker. See `state/hash.rs`.

use ferry_base::proto::cluster::{
    HashReply, MarkReply, Marker, StateHash, hash_reply::Event, replicas_server::Replicas,
};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use tonic::{Request, Response, Status};

use crate::{
    group::{Group, Groups},
    state::{HashEvent, marker},
};

/// The maximum length of a marker's token, in bytes.
const TOKEN_MAX: usize = 64;

/// Serves `Mark` and `Hash` for one node's groups.
pub(super) struct ReplicasService(pub(super) Groups);

impl ReplicasService {
    fn group(&self, marker: &Marker) -> Result<&Group, Status> {
        let group = self.0.all().get(marker.group as usize);
        group
            .filter(|_| marker.token.len() <= TOKEN_MAX)
            .ok_or_else(|| {
                Status::invalid_argument(format!(
                    "a marker needs a group below {} and a token of at most {TOKEN_MAX} bytes",
                    self.0.count()
                ))
            })
    }
}

#[tonic::async_trait]
impl Replicas for ReplicasService {
    type HashStream = BoxStream<'static, Result<HashReply, Status>>;

    async fn hash(&self, request: Request<Marker>) -> Result<Response<Self::HashStream>, Status> {
        let request = request.into_inner();
        let state = self.group(&request)?.state();
        let mut events = state.hash_at(marker(&request.token));
        let replies = stream::poll_fn(move |cx| events.poll_recv(cx)).map(|event| {
            let event = match event {
                HashEvent::Reached(index) => Event::Index(index),
                HashEvent::Hashed(Ok(hash)) => Event::Hash(StateHash {
                    crc32: hash.crc,
                    records: hash.records,
                }),
                HashEvent::Hashed(Err(error)) => return Err(Status::internal(error.to_string())),
            };
            Ok(HashReply { event: Some(event) })
        });
        Ok(Response::new(replies.boxed()))
    }

    async fn mark(&self, request: Request<Marker>) -> Result<Response<MarkReply>, Status> {
        let request = request.into_inner();
        let group = self.group(&request)?;
        group.propose(marker(&request.token), 0).await?;
        Ok(Response::new(MarkReply {}))
    }
}
