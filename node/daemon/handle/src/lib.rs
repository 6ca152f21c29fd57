//! What a service that runs beside the gateways needs of its member: the replicated state, the
//! time, and connections to other servers. Such a service cannot reach the data plane or a worker.

pub mod https;

use evergate_cluster::Replica;
use evergate_gateway::{clock::ClusterClock, log::ReplicatedLog};
use evergate_ike::policy::{GatewayConfig, Policy};
use evergate_model::{GatewayId, UnixMillis};
use evergate_state::{Acme, Owner};
use ipnet::IpNet;
use std::{io, sync::Arc};
use tokio::{
    net::{TcpSocket, TcpStream},
    sync::watch,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// A service's view of the member that runs it.
pub struct MemberHandle {
    /// The member's name.
    pub name: String,
    /// The member's name, and the incarnation of its process.
    pub me: Owner,
    /// The replicated state.
    pub replica: Replica,
    /// The log, as the gateways write to it.
    pub log: ReplicatedLog,
    /// The cluster's clock.
    pub clock: Arc<ClusterClock>,
    /// The gateways that the member serves.
    pub served: watch::Receiver<Vec<ServedGateway>>,
    /// Whether the member is in touch with a majority, and has not failed.
    pub is_healthy: Box<dyn Fn() -> bool + Send + Sync>,
    /// The networks whose addresses many people share, so that no limit for one source applies.
    pub shared_addresses: Vec<IpNet>,
    /// Cancelled when the member stops.
    pub stopping: CancellationToken,
    /// Tasks that the stop waits for.
    pub tasks: TaskTracker,
}

evergate_sync::send_and_sync!(MemberHandle {
    name,
    me,
    replica,
    log,
    clock,
    served,
    is_healthy,
    shared_addresses,
    stopping,
    tasks
});

impl MemberHandle {
    /// The policy in the replicated state. The gateways may not have it yet.
    pub fn policy(&self) -> Arc<Policy> {
        self.replica.read(|state| Arc::clone(state.policy()))
    }

    /// The same with its version.
    pub fn versioned_policy(&self) -> (u64, Arc<Policy>) {
        self.replica
            .read(|state| (state.policy_version(), Arc::clone(state.policy())))
    }

    /// The same with the state of its ACME certificates.
    pub fn policy_and_orders(&self) -> (Arc<Policy>, Arc<Acme>) {
        self.replica
            .read(|state| (Arc::clone(state.policy()), Arc::clone(state.acme())))
    }

    /// The date of a past time of the cluster's clock, in Unix milliseconds. Later outages do not
    /// shift it. This reads the state.
    pub fn date_of(&self, at: UnixMillis) -> u64 {
        // The state's calendar still dates what came before an outage that it has not learned of.
        let is_dated = at <= self.clock.calendar_agreed();
        let date = self.replica.read(|state| {
            let present = is_dated.then(|| state.calendar_time(at));
            state.former_calendar_time(at).or(present)
        });
        date.map_or_else(|| self.clock.shown(at), |date| date.0)
    }
}

/// A virtual gateway that this process serves with a valid lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServedGateway {
    /// The gateway's ID.
    pub id: GatewayId,
    /// The epoch that the gateway is served in.
    pub epoch: u32,
    /// The gateway's name and addresses; `None` for the one gateway of a standalone member.
    pub config: Option<GatewayConfig>,
}

/// Connects to a host by the routes that the policy gives: through a tunnel if the host is behind
/// one.
///
/// # Errors
/// If the host has no address, or none of its addresses answers.
pub async fn connect_by_policy(host: (&str, u16)) -> io::Result<TcpStream> {
    evergate_interconnect::connect(host, 0, |_: &TcpSocket| Ok(())).await
}
