//! A running member: its components and its shutdown.

use crate::{
    access::Enforcement,
    cluster::{Coordinator, MemberContext},
    credentials::MemberAuthenticator,
    gateways::Gateways,
    health::Health,
    hooks::MemberHooks,
    radius::Radius,
    resolver::ResolverStatus,
    streamed::Streams,
};
use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_handle::MemberHandle;
use evergate_host::{drift::DriftTracker, remove_lasting_tables};
use evergate_ike::policy::Policy;
use evergate_model::UnixMillis;
use evergate_tasks::Task;
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};
use tokio::time::timeout;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Time that shutdown waits for running tasks.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A running member. Its tasks get only the components they need; the full set is for code that
/// reports on the whole member.
pub struct RunningMember {
    /// The member's name.
    pub name: String,
    /// The replicated state.
    pub replica: Replica,
    /// Membership in the cluster, which may have a single member.
    pub coordinator: Arc<Coordinator>,
    /// The virtual gateways that the member serves.
    pub gateways: Arc<Gateways>,
    /// Creates signatures and verifies peers.
    pub credentials: Arc<MemberAuthenticator>,
    /// The member's RADIUS clients.
    pub radius: Arc<Radius>,
    /// Tracks outside changes to our kernel configuration.
    pub drift: Arc<DriftTracker>,
    /// Whether the host uses the DNS servers of our peers.
    pub resolver: ResolverStatus,
    /// The state that is replicated outside the log.
    pub streams: Streams,
    /// Whether the member may still serve gateways.
    pub health: Health,
    /// The directory of the member's log.
    pub state_dir: PathBuf,
    /// Cancelled to stop the member's tasks.
    pub stopping: CancellationToken,
    /// Tasks that shutdown waits for.
    pub tasks: TaskTracker,
    /// Programs notified of Child SAs and gateways.
    pub(crate) hooks: MemberHooks,
    /// Whether protected packets stay blocked after shutdown.
    pub(crate) keep_closed: bool,
    /// On a machine with nftables: the task for access rules, and the tunnel device after which the
    /// member's tables are named.
    pub(crate) filters: Option<(Enforcement, String)>,
}

// These explicit impls spare the compiler a walk through nearly all types of the program. The
// compiler would repeat that walk for each method of the API, which made `admin` by far the slowest
// crate to check. SAFETY: every field is `Send` and `Sync`, or the constant below would not
// compile.
#[allow(unsafe_code)]
unsafe impl Send for RunningMember {}
#[allow(unsafe_code)]
unsafe impl Sync for RunningMember {}

const _: fn(RunningMember) -> Box<dyn Send + Sync> = |member| {
    let RunningMember {
        name,
        replica,
        coordinator,
        gateways,
        credentials,
        radius,
        resolver,
        drift,
        streams,
        health,
        state_dir,
        stopping,
        tasks,
        hooks,
        keep_closed,
        filters,
    } = member;
    Box::new((
        (name, replica, coordinator, gateways, credentials, radius),
        (
            resolver,
            drift,
            streams,
            health,
            state_dir,
            stopping,
            tasks,
            hooks,
            keep_closed,
            filters,
        ),
    ))
};

impl RunningMember {
    /// The policy in the replicated state. The gateways may not have it yet.
    pub fn policy(&self) -> Arc<Policy> {
        self.replica.read(|state| Arc::clone(state.policy()))
    }

    /// The view of this member for a service such as ACME.
    pub fn handle(&self) -> Arc<MemberHandle> {
        let parts = &self.gateways.parts;
        let coordinator = Arc::clone(&self.coordinator);
        let health = self.health.clone();
        Arc::new(MemberHandle {
            me: coordinator.me.clone(),
            replica: self.replica.clone(),
            log: parts.log.clone(),
            clock: Arc::clone(&parts.local.clock),
            served: self.gateways.served(),
            is_healthy: Box::new(move || {
                coordinator.quorum.lost_for().is_none() && !health.has_failed()
            }),
            stopping: self.stopping.clone(),
            tasks: self.tasks.clone(),
        })
    }

    /// The date of a past time of the cluster's clock, in Unix milliseconds. Later outages do not
    /// shift it. This reads the state.
    pub fn date_of(&self, at: UnixMillis) -> u64 {
        match self.replica.read(|state| state.former_calendar_time(at)) {
            Some(date) => date.0,
            None => self.gateways.parts.local.clock.shown(at),
        }
    }

    /// Returns the components needed to serve gateways.
    pub(crate) fn context(&self) -> MemberContext {
        MemberContext {
            coordinator: Arc::clone(&self.coordinator),
            gateways: Arc::clone(&self.gateways),
            replica: self.replica.clone(),
            drift: Arc::clone(&self.drift),
            health: self.health.clone(),
        }
    }

    /// Describes the last failure of each route hook that is failing, by the gateway's name.
    pub fn route_hook_failures(&self) -> BTreeMap<String, String> {
        self.hooks.routes.failures()
    }

    /// Shuts down gracefully. Peers are not notified: their SAs stay in the log for the next start,
    /// or another member serves them.
    pub async fn stop(&self) {
        self.replica.await_partner().await;
        if self.health.has_failed() {
            self.health.halted().cancel();
        }
        self.stopping.cancel();
        self.tasks.close();
        if timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await.is_err() {
            log!(StopIncomplete, "some tasks did not end in time");
        }
        // A member that has failed cannot give up its vote. The call then returns at once, and logs
        // the consequence.
        if self.coordinator.quorum.lost_for().is_none() || self.replica.failed().borrow().is_some()
        {
            self.replica.give_up_vote(&self.coordinator.me).await;
        }
        self.hooks.finish().await;
        let plane = &self.gateways.parts.plane;
        if !self.keep_closed
            && let Err(e) = plane.unprotect_all()
        {
            log!(RoutesKept, "cannot remove routes and rules: {e}");
        }
        let plane = Arc::clone(plane);
        let _ = Task::essential("plane-shutdown")
            .spawn_blocking(move || plane.shutdown())
            .await;
        if let Some((enforcement, tun)) = &self.filters {
            let _ = timeout(SHUTDOWN_TIMEOUT, enforcement.end()).await;
            let tun = tun.clone();
            let _ = Task::essential("table-removal")
                .spawn_blocking(move || remove_lasting_tables(&tun))
                .await;
        }
        self.replica.close().await;
        log!(Stopped, "stopped; tunnels resume at the next start");
    }
}
