//! The administration socket of a member that is waiting for its cluster.

use super::HealthChecks;
use crate::doctor::diagnose_start;
use evergate_config::Config;
use evergate_http::grpc::{self, Connection};
use evergate_proto::admin::{DiagnoseRequest, DiagnoseResponse, admin_server::SERVICE_NAME};
use evergate_tasks::Task;
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::{self, BoxFuture},
};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};
use tokio::sync::watch;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{
    Request, Response, Status,
    body::Body,
    codegen::{Service, http},
    server::{Grpc, NamedService, UnaryService},
    service::Routes,
    transport::Server,
};
use tonic_prost::ProstCodec;

/// Answers health checks and `Diagnose`, and tells other callers what the member waits for. On drop
/// the socket is removed and its clients are told to connect again, so that [`serve`](crate::serve)
/// can take its place.
pub struct StartingSocket {
    path: PathBuf,
    _stop: DropGuard,
}

impl StartingSocket {
    /// Creates the socket. `reason` says what the start waits for, once that is known.
    ///
    /// # Errors
    /// If it cannot be made, or another process listens on it.
    pub async fn open(
        path: &Path,
        config: &Config,
        checks: HealthChecks,
        reason: watch::Receiver<String>,
    ) -> io::Result<Self> {
        let connections = UnixListenerStream::new(crate::socket::listen(path).await?);
        let stop = CancellationToken::new();
        let routes = Routes::new(checks.service()).add_service(NotYet {
            config: Arc::new(config.clone()),
            since: Instant::now(),
            reason,
        });
        let service = grpc::Service::new(routes.prepare());
        let incoming = connections.map_ok(Connection::new).boxed();
        let served = grpc::serve(Server::builder(), service, incoming, Some(stop.clone()));
        Task::contained("starting-socket").spawn(served);
        Ok(Self {
            path: path.to_owned(),
            _stop: stop.drop_guard(),
        })
    }
}

impl Drop for StartingSocket {
    fn drop(&mut self) {
        crate::socket::remove(&self.path);
    }
}

/// Stands in for the administration API.
#[derive(Clone)]
struct NotYet {
    config: Arc<Config>,
    since: Instant,
    reason: watch::Receiver<String>,
}

impl NotYet {
    /// The answer to every call that needs the replicated state. `GetStatus` gets this error too,
    /// because programs use that call to wait for a member.
    fn refusal(&self) -> Status {
        let name = self.config.member.as_ref().map_or("", |m| &m.name);
        let version = env!("CARGO_PKG_VERSION");
        let seconds = self.since.elapsed().as_secs();
        let why = match self.reason.borrow().as_str() {
            "" => "may be waiting for the other members".to_owned(),
            reason => format!("is {reason}"),
        };
        Status::unavailable(format!(
            "the member is starting ({name}, version {version}, for {seconds} s), serves no gateway, and {why}; `ctl doctor` examines it"
        ))
    }
}

/// The one call that needs no state.
struct Diagnosis(Arc<Config>);

impl UnaryService<DiagnoseRequest> for Diagnosis {
    type Response = DiagnoseResponse;
    type Future = BoxFuture<'static, Result<Response<DiagnoseResponse>, Status>>;

    fn call(&mut self, _: Request<DiagnoseRequest>) -> Self::Future {
        let found = diagnose_start(Arc::clone(&self.0));
        found.map(|found| Ok(Response::new(found))).boxed()
    }
}

impl NamedService for NotYet {
    const NAME: &'static str = SERVICE_NAME;
}

impl Service<http::Request<Body>> for NotYet {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if !request.uri().path().ends_with("/Diagnose") {
            return future::ok(self.refusal().into_http()).boxed();
        }
        let diagnosis = Diagnosis(Arc::clone(&self.config));
        let mut grpc = Grpc::new(ProstCodec::<DiagnoseResponse, DiagnoseRequest>::default());
        async move { Ok(grpc.unary(diagnosis, request).await) }.boxed()
    }
}
