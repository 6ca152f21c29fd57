//! Serves the API on the Unix socket and, if configured, over TCP.

use crate::{
    HostEnvironment,
    access::{self, Access, ApiStream, ApiTls, Guarded, console},
    doctor::{self, Doctor},
    events, forwarded,
    health::HealthChecks,
    portal_marker,
    portal_socket::PortalSocket,
    reload::{ReloadSignals, Reloader},
    service::AdminService,
    socket::{listen, remove},
};
use anyhow::Context;
use evergate_api::background;
use evergate_catalog::log;
use evergate_config::AdminConfig;
use evergate_http::grpc::{self, Connection};
use evergate_member::running::RunningMember;
use evergate_proto::admin::admin_server::AdminServer;
use evergate_tasks::Task;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::UnixListener,
    runtime::Handle,
    sync::{mpsc, watch},
};
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tonic::{service::Routes, transport::Server};

evergate_catalog::limits! {
    /// Size of a policy document, in bytes. This bounds the memory for a request.
    const MAX_DOCUMENT: usize = 32 << 20;
}

/// Idle time after which a client over TCP is pinged, and the time that it has to answer. A client
/// that has vanished gives its slots back after both.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// The listeners on which the API is served.
pub struct Listeners<'a> {
    /// The Unix socket.
    pub socket: &'a Path,
    /// The Unix socket for the web console, on which a caller has no role without a token.
    pub console: Option<&'a Path>,
    /// The Unix socket for the portal, on which only the portal's calls are served.
    pub portal: Option<&'a Path>,
    /// TCP with TLS.
    pub tcp: Option<&'a AdminConfig>,
}

/// Serves the API until the member stops, then removes the socket. A simulated member has no
/// `host_environment`.
///
/// # Errors
/// If the socket or the port cannot be opened, or the TLS files are unusable.
pub async fn serve(
    node: Arc<RunningMember>,
    host_environment: impl Into<Option<HostEnvironment>>,
    listeners: Listeners<'_>,
    signals: ReloadSignals,
) -> anyhow::Result<()> {
    let socket = listeners.socket;
    let tcp = listeners.tcp;
    let stop = node.stopping.clone();
    let tasks = node.tasks.clone();
    let tls = tcp.map(ApiTls::new).transpose();
    let tls = tls
        .context("the TLS files of [admin] are unusable")?
        .map(Arc::new);
    let doctor = new_doctor(host_environment.into(), tls.clone());
    forwarded::answer_others(&node, &doctor);
    let access = Access::new(Arc::clone(&node.context), tls.clone());
    start_tasks(&node, &doctor, &access);
    let portal_slots = doctor.portal.clone();
    let reloader = Arc::new(Reloader::new(
        Arc::clone(&node),
        Arc::clone(&doctor),
        signals,
    ));
    let hangups = Arc::clone(&reloader).on_hangup();
    Task::essential("reloads").spawn_until(&tasks, &stop, hangups);
    let service = AdminService {
        node: Arc::clone(&node),
        access: Arc::clone(&access),
        doctor,
        reloader,
        edits: Default::default(),
    };
    let guarded = Guarded {
        routes: routes(service)?,
        access: Arc::clone(&access),
        member: Handle::current(),
    };
    let background = background::start().await;
    let background = background.context("cannot start the API's thread")?;
    let serve_on = |server: Server, incoming: stream::BoxStream<'static, io::Result<ApiStream>>| {
        let service = grpc::Service::new(guarded.clone());
        let incoming = incoming.map_ok(Connection::from).boxed();
        let served = grpc::serve(server, service, incoming, Some(stop.clone()));
        // Calls in flight do not delay shutdown: a peer can stall them arbitrarily.
        let served = stop.clone().run_until_cancelled_owned(served);
        async move {
            if let Some(Err(e)) = served.await {
                log!(ApiFailed, "the administration API ended: {e}");
            }
        }
    };
    if let Some((config, tls)) = tcp.zip(tls) {
        let incoming = accept_over_tcp(&node, config, tls, &access)?;

        Task::essential("api-over-tcp")
            .on(&background)
            .spawn_tracked(&tasks, serve_on(tcp_server(), incoming));
    }
    let listener = listen(socket)
        .await
        .with_context(|| format!("cannot listen on {}", socket.display()))?;
    let incoming = UnixListenerStream::new(listener).map_ok(ApiStream::local);
    let served = serve_on(Server::builder(), incoming.boxed());
    Task::essential("api-socket")
        .on(&background)
        .spawn_tracked(&tasks, then_remove(served, socket.to_owned()));
    if let Some((listener, path)) = listen_for_pages(listeners.portal).await {
        Task::essential("portal-marker").spawn_until(
            &tasks,
            &stop,
            portal_marker::keep(Arc::clone(&node.handle), path.clone()),
        );
        let served = PortalSocket::serve(Arc::clone(&access), listener, portal_slots);
        Task::essential("portal-socket")
            .on(&background)
            .spawn_tracked(&tasks, then_remove(served, path));
    }
    if let Some((listener, path)) = listen_for_pages(listeners.console).await {
        let incoming = console::connections(listener, access, Default::default()).boxed();
        let served = serve_on(console::server(), incoming);
        Task::essential("console-socket")
            .on(&background)
            .spawn_tracked(&tasks, then_remove(served, path));
    }
    Ok(())
}

fn new_doctor(environment: Option<HostEnvironment>, tls: Option<Arc<ApiTls>>) -> Arc<Doctor> {
    let monitor = environment.as_ref().map(|host| Arc::clone(&host.monitor));
    Arc::new(Doctor {
        monitor: monitor.unwrap_or_default(),
        tls,
        environment,
        ..Doctor::default()
    })
}

/// Listens for callers over TLS, and returns their connections.
fn accept_over_tcp(
    node: &Arc<RunningMember>,
    config: &AdminConfig,
    tls: Arc<ApiTls>,
    access: &Arc<Access>,
) -> anyhow::Result<stream::BoxStream<'static, io::Result<ApiStream>>> {
    let listener = access::listen(config.listen);
    let listener = listener.with_context(|| format!("cannot listen on {}", config.listen))?;
    let (accepted, incoming) = mpsc::channel(1);
    let follow = Arc::clone(&tls).follow(Arc::clone(&node.context));
    Task::essential("api-tls-files").spawn_until(&node.tasks, &node.stopping, follow);
    let accept = access::accept(listener, tls, Arc::clone(access), accepted);
    Task::essential("api-listener").spawn_until(&node.tasks, &node.stopping, accept);
    Ok(ReceiverStream::new(incoming).map(Ok).boxed())
}

/// Starts the tasks that work without a call.
fn start_tasks(node: &Arc<RunningMember>, doctor: &Arc<Doctor>, access: &Access) {
    let member = || Arc::clone(&node.context);
    let providers = || Arc::clone(&access.providers);
    let monitor = || Arc::clone(&doctor.monitor);
    let (publisher, published) = watch::channel(None);
    for (task, work) in [
        (
            Task::essential("policy-trials"),
            crate::config::trial::enforce_deadlines(Arc::clone(&node.handle)).boxed(),
        ),
        (
            Task::contained("history"),
            doctor::remember(Arc::clone(doctor), member()).boxed(),
        ),
        (
            Task::essential("alerts"),
            events::alerts::keep(Arc::clone(node), Arc::clone(doctor), providers(), publisher)
                .boxed(),
        ),
        (
            Task::essential("webhook"),
            events::webhook::keep(Arc::clone(&node.handle), monitor(), published).boxed(),
        ),
    ] {
        task.spawn_until(&node.tasks, &node.stopping, work);
    }
    // Certificates are dated by the host's clock, which a simulated member does not go by. Nor has
    // it a state directory.
    if doctor.environment.is_some() {
        Task::essential("renewals").spawn_until(
            &node.tasks,
            &node.stopping,
            crate::pki::upkeep::keep(member()),
        );
        let kept = crate::history::file::keep(Arc::clone(node), Arc::clone(doctor));
        Task::contained("history-file").spawn_tracked(&node.tasks, kept);
    }
    // These tasks have work to do when the member stops.
    Task::essential("monitor")
        .until(&node.stopping)
        .spawn_tracked(&node.tasks, monitor().run(Arc::clone(node)));
    Task::essential("event-reports").spawn_tracked(&node.tasks, events::report::start(member()));
    let own = member();
    let known = providers();
    let follow = move || evergate_oidc::follow(Arc::clone(&own.handle), Arc::clone(&known));
    Task::essential("provider-checks").spawn_tracked(
        &node.tasks,
        evergate_tasks::restarting("provider-checks", follow),
    );
}

/// Creates the socket of the console or the portal, if one is wanted. No tunnel depends on it, so a
/// failure is only logged.
async fn listen_for_pages(path: Option<&Path>) -> Option<(UnixListener, PathBuf)> {
    let path = path?;
    match console::listen(path).await {
        Ok(listener) => Some((listener, path.to_owned())),
        Err(e) => {
            log!(
                ConsoleSocketFailed,
                "cannot listen on {}: {e}",
                path.display()
            );
            None
        }
    }
}

fn tcp_server() -> Server {
    Server::builder()
        .max_concurrent_streams(access::MAX_STREAMS)
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
}

async fn then_remove(served: impl Future<Output = ()>, socket: PathBuf) {
    served.await;
    remove(&socket);
}

/// The API with health and reflection.
fn routes(service: AdminService) -> anyhow::Result<Routes> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(evergate_proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let health = HealthChecks::of(&service.node).service();
    let routes = Routes::new(AdminServer::new(service).max_decoding_message_size(MAX_DOCUMENT))
        .add_service(health)
        .add_service(reflection().build_v1()?)
        // Many clients, Python's among them, know only the older name.
        .add_service(reflection().build_v1alpha()?);
    Ok(routes.prepare())
}
