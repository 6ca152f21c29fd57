//! Forwarding of operator requests between members.

use super::{
    MAX_MESSAGE,
    client::{MemberClients, within},
    error::MemberCallError,
    server::RpcHandler,
};
use crate::raft::{
    cluster::{Cluster, ClusterError},
    long_work,
    types::RaftNode,
};
use evergate_proto::admin::{CaptureChunk, CaptureRequest};
use evergate_proto::forward::{
    CallReply, CallRequest, Refusal,
    forward_client::ForwardClient,
    forward_server::{Forward, ForwardServer},
};
use futures::{StreamExt, TryStreamExt, future::BoxFuture, stream::BoxStream};
use std::{sync::Arc, time::Duration};
use tonic::{Code, Request, Response, Status};

/// Handles a forwarded request. Receives the forwarding member's name and the request.
pub type ForwardHandler =
    Arc<dyn Fn(String, CallRequest) -> BoxFuture<'static, CallReply> + Send + Sync>;

/// The chunks of a capture, up to its end or to an error.
pub type CaptureChunks = BoxStream<'static, Result<CaptureChunk, Refusal>>;

/// Starts a forwarded capture. Receives the forwarding member's name and the request.
pub type CaptureHandler =
    Arc<dyn Fn(String, CaptureRequest) -> Result<CaptureChunks, Refusal> + Send + Sync>;

fn to_status(refusal: Refusal) -> Status {
    Status::new(Code::from(refusal.code), refusal.message)
}

fn to_refusal(status: Status) -> Refusal {
    Refusal {
        code: status.code().into(),
        message: status.message().to_owned(),
    }
}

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

    type CaptureStream = BoxStream<'static, Result<CaptureChunk, Status>>;

    async fn capture(
        &self,
        request: Request<CaptureRequest>,
    ) -> Result<Response<Self::CaptureStream>, Status> {
        let caller = self.serving_caller(&request)?;
        let handler = self.services.captures.get();
        let handler = handler.ok_or_else(|| Status::unavailable("this member is starting"))?;
        let chunks = long_work::run(true, || handler(caller, request.into_inner()));
        let chunks = chunks.map_err(to_status)?;
        Ok(Response::new(chunks.map_err(to_status).boxed()))
    }
}

impl Cluster {
    /// Sets the handler for other members' [`Cluster::forward_capture`] calls.
    pub fn on_capture(&self, handler: CaptureHandler) {
        self.0.services.captures.set(handler);
    }

    /// Starts a capture at another member. Dropping the chunks ends it. The inner error is that of
    /// the call: a refusal, or no answer within the deadline.
    ///
    /// # Errors
    /// If there is no such other member.
    pub async fn forward_capture(
        &self,
        member: &str,
        request: CaptureRequest,
        deadline: Duration,
    ) -> Result<Result<CaptureChunks, Refusal>, ClusterError> {
        let (peers, node) = self.other_member(member)?;
        let peers = peers.clone();
        let begun = self.spawn(async move {
            let mut client = ForwardClient::new(peers.for_captures(&node))
                .max_decoding_message_size(MAX_MESSAGE);
            Ok(within(deadline, client.capture(request)).await)
        });
        Ok(match begun.await? {
            Ok(response) => Ok(response.into_inner().map_err(to_refusal).boxed()),
            Err(status) => Err(to_refusal(status)),
        })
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
