//! Implements RobustMQ's gRPC service for consumer offsets and the key-value table, on
//! `MetaService`.

use ferry_base::proto::meta::{
    DeleteReply, DeleteRequest, ExistsReply, ExistsRequest, GetOffsetDataReply,
    GetOffsetDataRequest, GetPrefixReply, GetPrefixRequest, GetReply, GetRequest, HeartbeatReply,
    HeartbeatRequest, SaveOffsetDataReply, SaveOffsetDataRequest, SetReply, SetRequest,
    meta_service_service_server::MetaServiceService,
};
use tonic::{Request, Response, Status};

use super::{MetaService, offsets, values};
use crate::group::ReadConsistency;

#[tonic::async_trait]
impl MetaServiceService for MetaService {
    async fn save_offset_data(
        &self,
        request: Request<SaveOffsetDataRequest>,
    ) -> Result<Response<SaveOffsetDataReply>, Status> {
        let committed = self.write(request).await?;
        Ok(Response::new(SaveOffsetDataReply { committed }))
    }

    async fn get_offset_data(
        &self,
        request: Request<GetOffsetDataRequest>,
    ) -> Result<Response<GetOffsetDataReply>, Status> {
        let consistency = ReadConsistency::of_request(&request)?;
        let reply = offsets::of_group(self, consistency, request.into_inner()).await?;
        Ok(Response::new(reply))
    }

    async fn set(&self, request: Request<SetRequest>) -> Result<Response<SetReply>, Status> {
        self.write(request).await?;
        Ok(Response::new(SetReply {}))
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetReply>, Status> {
        let consistency = ReadConsistency::of_request(&request)?;
        let value = values::of_key(self, consistency, request.into_inner().key).await?;
        let value = value.unwrap_or_default();
        Ok(Response::new(GetReply { value }))
    }

    async fn delete(
        &self,
        request: Request<DeleteRequest>,
    ) -> Result<Response<DeleteReply>, Status> {
        self.write(request).await?;
        Ok(Response::new(DeleteReply {}))
    }

    async fn exists(
        &self,
        request: Request<ExistsRequest>,
    ) -> Result<Response<ExistsReply>, Status> {
        let consistency = ReadConsistency::of_request(&request)?;
        let value = values::of_key(self, consistency, request.into_inner().key).await?;
        let flag = value.is_some();
        Ok(Response::new(ExistsReply { flag }))
    }

    async fn get_prefix(
        &self,
        request: Request<GetPrefixRequest>,
    ) -> Result<Response<GetPrefixReply>, Status> {
        let consistency = ReadConsistency::of_request(&request)?;
        let reply = values::with_prefix(self, consistency, request.into_inner().prefix).await?;
        Ok(Response::new(reply))
    }

    /// Answers at once, to show that the node is up. These heartbeats never reach Raft.
    async fn heartbeat(
        &self,
        _: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatReply>, Status> {
        Ok(Response::new(HeartbeatReply {}))
    }
}
