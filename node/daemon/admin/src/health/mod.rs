//! gRPC health checks (`grpc.health.v1`), answered from the start of the process.
//!
//! - `live`, and the empty name: the process works, though it may be waiting for its cluster.
//! - `ready`: see [`RunningMember::is_ready`].
//! - `gateway/NAME`: see [`attracts`](evergate_member::cluster::MemberContext::attracts).
//! - the name of the administration API: the member answers calls.

pub(crate) mod cluster;
mod http;
mod starting;
mod tcp;

pub use starting::StartingSocket;

use evergate_member::running::RunningMember;
use evergate_proto::admin::admin_server::SERVICE_NAME;
use futures::{StreamExt, stream, stream::BoxStream};
use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse,
    health_check_response::ServingStatus,
    health_server::{Health, HealthServer},
};

/// Interval at which a watched status is checked.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum size of a request in bytes. It holds only a name.
const MAX_REQUEST: usize = 1024;

/// Answers health checks for a member that may not have started yet. Clones share the member.
#[derive(Clone, Default)]
pub struct HealthChecks(Arc<OnceLock<Weak<RunningMember>>>);

impl HealthChecks {
    /// Answers for a member that has started.
    pub(crate) fn of(member: &Arc<RunningMember>) -> Self {
        let checks = Self::default();
        checks.started(member);
        checks
    }

    /// Answers for this member from now on.
    pub fn started(&self, member: &Arc<RunningMember>) {
        self.0.get_or_init(|| Arc::downgrade(member));
    }

    /// Returns the gRPC service.
    pub(crate) fn service(self) -> HealthServer<Self> {
        HealthServer::new(self).max_decoding_message_size(MAX_REQUEST)
    }

    fn status(&self, service: &str) -> ServingStatus {
        let member = self.0.get().and_then(Weak::upgrade);
        let is_serving = match service {
            "" | "live" => member.is_none_or(|m| {
                // A restart would end the holdover of a member whose disk has failed.
                !m.health.has_failed() || !m.gateways.served().borrow().is_empty()
            }),
            "ready" => member.is_some_and(|m| m.is_ready()),
            SERVICE_NAME => member.is_some(),
            other => match other.strip_prefix("gateway/") {
                Some(name) => member.is_some_and(|m| m.attracts(name)),
                None => return ServingStatus::ServiceUnknown,
            },
        };
        match is_serving {
            true => ServingStatus::Serving,
            false => ServingStatus::NotServing,
        }
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    let status = status.into();
    HealthCheckResponse { status }
}

#[tonic::async_trait]
impl Health for HealthChecks {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match self.status(&request.get_ref().service) {
            ServingStatus::ServiceUnknown => Err(Status::not_found(
                "unknown service, expected live, ready or gateway/NAME",
            )),
            status => Ok(Response::new(response(status))),
        }
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let watched = (self.clone(), request.into_inner().service, None);
        let changes = stream::unfold(watched, |(checks, service, told)| async move {
            loop {
                let status = checks.status(&service);
                if told != Some(status) {
                    return Some((Ok(response(status)), (checks, service, Some(status))));
                }
                tokio::time::sleep(WATCH_INTERVAL).await;
            }
        });
        Ok(Response::new(changes.boxed()))
    }
}
