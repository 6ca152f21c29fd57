//! A running member: its components and its shutdown.

use crate::{
    cluster::MemberContext, hooks::MemberHooks, key_file::KeyFile, resolver::ResolverStatus,
    streamed::Streams,
};
use evergate_aaa::{credentials::MemberAuthenticator, radius::Radius};
use evergate_catalog::log;
use evergate_host::remove_lasting_tables;
use evergate_people::enforcement::Enforcement;
use evergate_tasks::Task;
use std::{collections::BTreeMap, ops::Deref, path::PathBuf, sync::Arc, time::Duration};
use tokio::time::timeout;

/// Time that shutdown waits for running tasks.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A running member. Only code that starts, stops or examines the whole member gets this type. All
/// other code gets one of its parts: the [`MemberContext`], or the handle within that.
pub struct RunningMember {
    /// The gateways, the cluster and the state.
    pub context: Arc<MemberContext>,
    /// Creates signatures and verifies peers.
    pub credentials: Arc<MemberAuthenticator>,
    /// The member's RADIUS clients.
    pub radius: Arc<Radius>,
    /// Whether the host uses the DNS servers of our peers.
    pub resolver: ResolverStatus,
    /// The state that is replicated outside the log.
    pub streams: Streams,
    /// The directory of the member's log.
    pub state_dir: PathBuf,
    /// The file with the cluster keys.
    pub key_file: KeyFile,
    /// Programs notified of Child SAs and gateways.
    pub(crate) hooks: MemberHooks,
    /// Whether protected packets stay blocked after shutdown.
    pub(crate) keep_closed: bool,
    /// The file that overrides that, if it exists then.
    pub(crate) opening_permit: PathBuf,
    /// On a machine with nftables: the task for access rules, and the tunnel device after which the
    /// member's tables are named.
    pub(crate) filters: Option<(Enforcement, String)>,
}

evergate_sync::send_and_sync!(RunningMember {
    context,
    credentials,
    radius,
    resolver,
    streams,
    state_dir,
    key_file,
    hooks,
    keep_closed,
    opening_permit,
    filters
});

impl Deref for RunningMember {
    type Target = MemberContext;

    fn deref(&self) -> &MemberContext {
        &self.context
    }
}

impl RunningMember {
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
        if (!self.keep_closed || self.opening_permit.exists())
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
