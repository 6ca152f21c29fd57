//! Forwarding of operator requests between members.

use super::{
    MAX_MESSAGE,
    client::{MemberClients, within},
    error::MemberCallError,
    server::RpcHandler,
};
use crate::raft::{long_work, types::RaftNode};
use evergate_proto::forward::{
    CallReply, CallRequest,
    forward_client::ForwardClient,
    forward_server::{Forward, ForwardServer},
};
use futures::future::BoxFuture;
use std::{sync::Arc, time::Duration};
use tonic::{Request, Response, Status};

/// Handles a forwarded request. Receives the forwarding member's name and the request.
pub type ForwardHandler =
    Arc<dyn Fn(String, CallRequest) -> BoxFuture<'static, CallReply> + Send + Sync>;

/// The server side.
pub(super) fn service(handler: RpcHandler) -> ForwardServer<RpcHandler> {
    ForwardServer::new(handler)
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_MESSAGE)
}

#[tonic::async_trait]
impl Forward for RpcHandler {
    async fn call(&self, request: Request<CallRequest>) -> Result<Response<CallReply>, Status> {
        let caller = self.serving_caller(&request)?;
        let handler = self
            .services
            .forwarded
            .get()
            .ok_or_else(|| Status::unavailable("this member is starting"))?;
        let reply = long_work::drive(handler(caller, request.into_inner())).await;
        Ok(Response::new(reply))
    }
}

impl MemberClients {
    /// Forwards a request to another member.
    pub(crate) async fn forward(
        &self,
        node: &RaftNode,
        call: CallRequest,
        deadline: Duration,
    ) -> Result<CallReply, MemberCallError> {
        let mut client = ForwardClient::new(self.for_operators(node))
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE);
        let reply = within(deadline, client.call(call)).await?;
        Ok(reply.into_inner())
    }
}
