//! Implements RobustMQ's gRPC service for MQTT sessions and subscriptions, on `MetaService`.

use ferry_base::proto::mqtt::{
    CreateSessionReply, CreateSessionRequest, DeleteSessionReply, DeleteSessionRequest,
    DeleteSubscribeReply, DeleteSubscribeRequest, ListSessionReply, ListSessionRequest,
    ListSubscribeReply, ListSubscribeRequest, SetSubscribeReply, SetSubscribeRequest,
    mqtt_service_server::MqttService,
};
use tonic::{Request, Response, Status};

use super::{Listing, MetaService, sessions, subscriptions};
use crate::group::ReadConsistency;

#[tonic::async_trait]
impl MqttService for MetaService {
    type ListSessionStream = Listing<ListSessionReply>;
    type ListSubscribeStream = Listing<ListSubscribeReply>;

    async fn create_session(
        &self,
        request: Request<CreateSessionRequest>,
    ) -> Result<Response<CreateSessionReply>, Status> {
        self.write(request).await?;
        Ok(Response::new(CreateSessionReply {}))
    }

    async fn delete_session(
        &self,
        request: Request<DeleteSessionRequest>,
    ) -> Result<Response<DeleteSessionReply>, Status> {
        self.write(request).await?;
        Ok(Response::new(DeleteSessionReply {}))
    }

    async fn list_session(
        &self,
        request: Request<ListSessionRequest>,
    ) -> Result<Response<Listing<ListSessionReply>>, Status> {
        let consistency = ReadConsistency::of_request(&request)?;
        Ok(Response::new(
            sessions::list(self, consistency, request.into_inner()).await?,
        ))
    }

    async fn set_subscribe(
        &self,
        request: Request<SetSubscribeRequest>,
    ) -> Result<Response<SetSubscribeReply>, Status> {
        self.write(request).await?;
        Ok(Response::new(SetSubscribeReply {}))
    }

    async fn delete_subscribe(
        &self,
        request: Request<DeleteSubscribeRequest>,
    ) -> Result<Response<DeleteSubscribeReply>, Status> {
        self.write(request).await?;
        Ok(Response::new(DeleteSubscribeReply {}))
    }

    async fn list_subscribe(
        &self,
        request: Request<ListSubscribeRequest>,
    ) -> Result<Response<Listing<ListSubscribeReply>>, Status> {
        let consistency = ReadConsistency::of_request(&request)?;
        Ok(Response::new(subscriptions::list(self, consistency).await?))
    }
}
