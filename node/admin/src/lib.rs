//! A member's administration API: gRPC on a Unix socket, packet captures and diagnostics
//! ([`check`], `ctl doctor`).

mod backup;
mod capture;
pub mod check;
mod cluster;
mod doctor;
mod error;
mod forward;
pub mod health;
mod host;
mod listing;
mod log_filter;
mod members;
mod operations;
mod redirect;
mod served;
mod subject;

pub use doctor::HostEnvironment;
pub use error::AdminError;
pub use log_filter::LogFilter;

use anyhow::Context;
use doctor::Doctor;
use evergate_config::{
    changes::{self, TableChange},
    review,
};
use evergate_gateway::clock::calendar;
use evergate_member::{
    policy::{self, ApplyError, ApplyOptions},
    reach,
    running::RunningMember,
};
use evergate_proto::admin::{
    AddMemberRequest, AddMemberResponse, ApplyConfigRequest, ApplyConfigResponse, BackupChunk,
    BackupRequest, CaptureChunk, CaptureRequest, ChangeKind, DiagnoseRequest, DiagnoseResponse,
    DrainGatewaysRequest, DrainGatewaysResponse, DrainMemberRequest, DrainMemberResponse,
    GetStatusRequest, GetStatusResponse, IkeSa, InitiateRequest, InitiateResponse,
    ListGatewaysRequest, ListGatewaysResponse, ListKeysRequest, ListKeysResponse,
    ListMembersRequest, ListMembersResponse, ListSasRequest, MoveGatewayRequest,
    MoveGatewayResponse, PolicyChange, PromoteMemberRequest, PromoteMemberResponse,
    RedirectRequest, RedirectedPeer, RekeyRequest, RekeyResponse, RemoveMemberRequest,
    RemoveMemberResponse, SetLogFilterRequest, SetLogFilterResponse, TerminateRequest,
    TerminateResponse, WatchGatewaysRequest, WatchGatewaysResponse,
    admin_server::{Admin, AdminServer},
};
use evergate_state::Refusal;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use std::{
    collections::HashMap,
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::net::{UnixListener, UnixStream};
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tonic::{Request, Response, Status, transport::Server};
use tracing::{error, warn};

/// Maximum size of a policy document, in bytes.
const MAX_DOCUMENT: usize = 16 << 20;

/// Handles operator requests forwarded by other members. [`serve`] does this too.
pub fn answer_others(node: &Arc<RunningMember>) {
    forward::answer_others(node, &Arc::default());
}

/// Invites a member, optionally as a replacement for another. Returns its join token.
///
/// # Errors
/// If the leader refuses or does not answer.
pub async fn add_member(
    node: &Arc<RunningMember>,
    name: &str,
    address: &str,
    replaces: Option<&str>,
) -> Result<String, AdminError> {
    let request = AddMemberRequest {
        name: name.to_owned(),
        address: address.to_owned(),
        replaces: replaces.unwrap_or_default().to_owned(),
        ..AddMemberRequest::default()
    };
    let added = members::add(node, request).await;
    added.map(|a| a.token)
}

/// Removes a member.
///
/// # Errors
/// If the leader refuses or does not answer; it may still happen.
pub async fn remove_member(node: &Arc<RunningMember>, name: &str) -> Result<(), AdminError> {
    let request = RemoveMemberRequest {
        name: name.to_owned(),
        ..RemoveMemberRequest::default()
    };
    let removed = members::remove(node, request).await;
    removed.map(drop)
}

/// Serves the API until the member stops, then removes the socket.
///
/// # Errors
/// If the socket cannot be made, or another process listens on it.
pub async fn serve(
    node: Arc<RunningMember>,
    surroundings: HostEnvironment,
    socket: &Path,
) -> anyhow::Result<()> {
    let (stop, tasks) = (node.stopping.clone(), node.tasks.clone());
    let doctor = Arc::new(Doctor {
        environment: Some(surroundings),
        ..Doctor::default()
    });
    forward::answer_others(&node, &doctor);
    let plane = Arc::clone(&node.gateways.parts.plane);
    tasks.spawn(doctor::remember(Arc::clone(&doctor), plane, stop.clone()));
    let listener = listen(socket)
        .await
        .with_context(|| format!("cannot listen on {}", socket.display()))?;
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(evergate_proto::DESCRIPTORS)
        .build_v1()
        .context("cannot serve gRPC reflection")?;
    let health = health::HealthChecks::of(&node).service();
    let service =
        AdminServer::new(AdminService { node, doctor }).max_decoding_message_size(MAX_DOCUMENT);
    let server = Server::builder()
        .add_service(health)
        .add_service(reflection)
        .add_service(service);
    let path = socket.to_owned();
    tasks.spawn(async move {
        let served = server.serve_with_incoming_shutdown(
            UnixListenerStream::new(listener),
            stop.clone().cancelled_owned(),
        );
        // Calls in flight do not delay shutdown: a peer can stall them arbitrarily.
        tokio::select! {
            served = served => if let Err(e) = served {
                error!(event = "admin-failed", "the administration API ended: {e}");
            },
            () = stop.cancelled() => {}
        }
        remove(&path);
    });
    Ok(())
}

/// Creates the socket with owner-only access, replacing a stale one.
async fn listen(path: &Path) -> io::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    if path.exists() {
        if UnixStream::connect(path).await.is_ok() {
            return Err(io::Error::new(
                io::ErrorKind::AddrInUse,
                "another process listens there",
            ));
        }
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    // Until now the umask has kept other users out.
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

fn remove(path: &PathBuf) {
    if let Err(e) = fs::remove_file(path) {
        warn!(
            event = "admin-socket",
            "cannot remove {}: {e}",
            path.display()
        );
    }
}

/// The gRPC service.
struct AdminService {
    node: Arc<RunningMember>,
    doctor: Arc<Doctor>,
}

impl AdminService {
    /// Fails if the member's log or data plane has failed: it then only answers queries.
    fn active(&self) -> Result<&Arc<RunningMember>, Status> {
        if self.node.health.has_failed() {
            return Err(Status::unavailable("this member no longer serves anything"));
        }
        Ok(&self.node)
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn get_status(
        &self,
        _: Request<GetStatusRequest>,
    ) -> Result<Response<GetStatusResponse>, Status> {
        Ok(Response::new(listing::status(&self.node)))
    }

    type ListSasStream = BoxStream<'static, Result<IkeSa, Status>>;

    async fn list_sas(
        &self,
        request: Request<ListSasRequest>,
    ) -> Result<Response<Self::ListSasStream>, Status> {
        let node = Arc::clone(&self.node);
        let request = request.into_inner();
        let records = listing::select(&node, &request);
        let mut counters = if request.count_everywhere {
            forward::counters(&node, &request, &records).await
        } else {
            HashMap::new()
        };
        // Convert lazily, at the reader's pace.
        let all = futures::stream::iter(records).map(move |record| {
            let mut sa = listing::ike_sa(&node, &record);
            for child in &mut sa.children {
                child.stats = child
                    .stats
                    .take()
                    .or_else(|| counters.remove(&child.spi_in));
            }
            Ok(sa)
        });
        Ok(Response::new(all.boxed()))
    }

    async fn initiate(
        &self,
        request: Request<InitiateRequest>,
    ) -> Result<Response<InitiateResponse>, Status> {
        forward::initiate(self.active()?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(Status::from)
    }

    async fn terminate(
        &self,
        request: Request<TerminateRequest>,
    ) -> Result<Response<TerminateResponse>, Status> {
        forward::terminate(self.active()?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(Status::from)
    }

    async fn rekey(
        &self,
        request: Request<RekeyRequest>,
    ) -> Result<Response<RekeyResponse>, Status> {
        forward::rekey(self.active()?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(Status::from)
    }

    async fn list_members(
        &self,
        _: Request<ListMembersRequest>,
    ) -> Result<Response<ListMembersResponse>, Status> {
        Ok(Response::new(cluster::members(&self.node)))
    }

    async fn diagnose(
        &self,
        _: Request<DiagnoseRequest>,
    ) -> Result<Response<DiagnoseResponse>, Status> {
        Ok(Response::new(
            doctor::diagnose(&self.node, &self.doctor).await,
        ))
    }

    async fn set_log_filter(
        &self,
        request: Request<SetLogFilterRequest>,
    ) -> Result<Response<SetLogFilterResponse>, Status> {
        log_filter::set(&self.doctor, request.get_ref()).map(Response::new)
    }

    async fn list_keys(
        &self,
        _: Request<ListKeysRequest>,
    ) -> Result<Response<ListKeysResponse>, Status> {
        Ok(Response::new(cluster::keys(&self.node)))
    }

    async fn list_gateways(
        &self,
        _: Request<ListGatewaysRequest>,
    ) -> Result<Response<ListGatewaysResponse>, Status> {
        Ok(Response::new(cluster::gateways(&self.node)))
    }

    type WatchGatewaysStream = BoxStream<'static, Result<WatchGatewaysResponse, Status>>;

    async fn watch_gateways(
        &self,
        _: Request<WatchGatewaysRequest>,
    ) -> Result<Response<Self::WatchGatewaysStream>, Status> {
        Ok(Response::new(served::watch(&self.node).map(Ok).boxed()))
    }

    async fn move_gateway(
        &self,
        request: Request<MoveGatewayRequest>,
    ) -> Result<Response<MoveGatewayResponse>, Status> {
        cluster::move_gateway(self.active()?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(Status::from)
    }

    async fn drain_member(
        &self,
        request: Request<DrainMemberRequest>,
    ) -> Result<Response<DrainMemberResponse>, Status> {
        cluster::drain(self.active()?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(Status::from)
    }

    type RedirectStream = BoxStream<'static, Result<RedirectedPeer, Status>>;

    async fn redirect(
        &self,
        request: Request<RedirectRequest>,
    ) -> Result<Response<Self::RedirectStream>, Status> {
        let peers = redirect::peers(self.active()?, request.into_inner())?;
        Ok(Response::new(peers.map(Ok).boxed()))
    }

    async fn drain_gateways(
        &self,
        request: Request<DrainGatewaysRequest>,
    ) -> Result<Response<DrainGatewaysResponse>, Status> {
        redirect::drain(self.active()?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(Status::from)
    }

    async fn add_member(
        &self,
        request: Request<AddMemberRequest>,
    ) -> Result<Response<AddMemberResponse>, Status> {
        members::add(self.active()?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(Status::from)
    }

    async fn promote_member(
        &self,
        request: Request<PromoteMemberRequest>,
    ) -> Result<Response<PromoteMemberResponse>, Status> {
        members::promote(self.active()?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(Status::from)
    }

    async fn remove_member(
        &self,
        request: Request<RemoveMemberRequest>,
    ) -> Result<Response<RemoveMemberResponse>, Status> {
        members::remove(self.active()?, request.into_inner())
            .await
            .map(Response::new)
            .map_err(Status::from)
    }

    type BackupStream = BoxStream<'static, Result<BackupChunk, Status>>;

    async fn backup(
        &self,
        _: Request<BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let chunks = backup::take(self.active()?).await?;
        Ok(Response::new(chunks.err_into().boxed()))
    }

    type CaptureStream = BoxStream<'static, Result<CaptureChunk, Status>>;

    async fn capture(
        &self,
        request: Request<CaptureRequest>,
    ) -> Result<Response<Self::CaptureStream>, Status> {
        let chunks = capture::begin(self.active()?, &request.into_inner())?;
        Ok(Response::new(
            ReceiverStream::new(chunks).err_into().boxed(),
        ))
    }

    async fn apply_config(
        &self,
        request: Request<ApplyConfigRequest>,
    ) -> Result<Response<ApplyConfigResponse>, Status> {
        let node = self.active()?;
        let request = request.into_inner();
        let directory = Path::new(&request.directory);
        let config = evergate_config::parse(&request.toml, directory).map_err(|problems| {
            let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
            Status::invalid_argument(lines.join("\n"))
        })?;
        // The document may be partial, so derive warnings from the whole resulting policy.
        let whole = node
            .replica
            .read(|state| config.present_tables.merge(&config.policy, state.policy()));
        let found = review::warnings(&config, &whole, calendar());
        let mut warnings: Vec<String> = found.iter().map(ToString::to_string).collect();
        if let Some(here) = &self.doctor.environment {
            warnings.extend(
                here.reached_otherwise(&whole, &reach::known_members(&node.coordinator.cluster)),
            );
        }
        let terms = ApplyOptions {
            expected: request.expected_version,
            dry_run: request.dry_run,
            force: request.force,
        };
        let applied = policy::apply(
            &node.gateways,
            (config.present_tables, &config.policy),
            terms,
        )
        .await;
        let applied = applied.map_err(|e| match e {
            ApplyError::Refused(refusal @ Refusal::StalePolicy { .. }) => {
                Status::aborted(refusal.to_string())
            }
            ApplyError::Refused(_) | ApplyError::InUse(_) => {
                Status::failed_precondition(e.to_string())
            }
            ApplyError::Log(failed) => Status::unavailable(failed),
        })?;
        Ok(Response::new(ApplyConfigResponse {
            version: applied.version,
            warnings,
            changed: !applied.changes.is_empty(),
            changes: applied.changes.into_iter().map(change_to_proto).collect(),
        }))
    }
}

/// Converts a policy change to its API type.
fn change_to_proto(change: TableChange) -> PolicyChange {
    let kind = match change.kind {
        changes::ChangeKind::Added => ChangeKind::Added,
        changes::ChangeKind::Changed => ChangeKind::Changed,
        changes::ChangeKind::Removed => ChangeKind::Removed,
    };
    PolicyChange {
        kind: kind.into(),
        table: change.table,
        name: change.name,
        ike_sas: change.ike_sas,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[tokio::test]
    async fn a_socket_is_private_and_only_a_dead_one_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sub/admin.sock");
        let first = listen(&path).await.unwrap();
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(
            listen(&path).await.unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
        drop(first);
        assert!(path.exists());
        // Child processes of other tests hold the socket too, until they exec.
        let end = Instant::now() + Duration::from_secs(20);
        while let Err(error) = listen(&path).await {
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
            assert!(Instant::now() < end, "it is dead");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
