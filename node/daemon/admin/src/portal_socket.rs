//! The portal socket. Only the calls of `portal.proto` are served there, which is the portal's
//! role.

use crate::access::{Access, console};
use evergate_api::background;
use evergate_catalog::log;
use evergate_http::grpc::{self, Connection};
use evergate_people::portal::PortalApi;
use evergate_proto::portal::portal_server::PortalServer;
use evergate_tasks::Task;
use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture};
use std::{
    sync::Arc,
    task::{Context, Poll},
};
use tokio::{net::UnixListener, runtime::Handle};
use tonic::{
    Status,
    body::Body,
    codegen::{Service, http},
};

/// The service on the portal socket. Like the API's, its calls run on the member's runtime.
#[derive(Clone)]
pub(crate) struct PortalSocket {
    calls: PortalServer<PortalApi>,
    member: Handle,
}

impl PortalSocket {
    /// Serves the socket until the member stops. Must be called on the member's runtime; the future
    /// may run on another.
    pub(crate) fn serve(
        access: Arc<Access>,
        listener: UnixListener,
        slots: console::Slots,
    ) -> BoxFuture<'static, ()> {
        let stop = access.node.stopping.clone();
        let incoming = console::connections(listener, Arc::clone(&access), slots)
            .map_ok(Connection::from)
            .boxed();
        let socket = Self {
            calls: PortalApi::service(
                Arc::clone(&access.node.handle),
                Arc::clone(&access.providers),
            ),
            member: Handle::current(),
        };
        let service = grpc::Service::new(socket);
        let served = grpc::serve(console::server(), service, incoming, Some(stop.clone()));
        let served = stop.run_until_cancelled_owned(served).map(|ended| {
            if let Some(Err(e)) = ended {
                log!(ApiFailed, "the portal's API ended: {e}");
            }
        });
        served.boxed()
    }
}

impl Service<http::Request<Body>> for PortalSocket {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let member = self.member.clone();
        // A call goes on when its caller leaves, so that it keeps its slot, and is counted and
        // logged.
        let called = Task::contained("portal-call")
            .on(&member)
            .spawn(self.calls.call(request));
        let answered = async move {
            Ok(match called.await {
                Ok(Ok(response)) => response.map(|body| background::spawning_on(member, body)),
                Err(_) => Status::internal("the server has failed").into_http(),
            })
        };
        answered.boxed()
    }
}
