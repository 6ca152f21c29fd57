//! This process's role in the cluster: the virtual gateways it owns, and how long it may act for
//! them.
//!
//! - `lease`: continuously renews leases on a dedicated thread, opens gates and keeps the dead-man
//!   switch alive.
//! - `leader`: grants leases and assigns unowned virtual gateways.
//! - `supervisor`: starts and stops serving virtual gateways according to the replicated state.
//! - `mailbox`: carries the messages between these tasks.
//! - `realtime`: protects the threads that keep leases from other load.
//! - `deaths`: receives the fence proofs from other members' fencers.
//! - `quorum`: tracks whether a majority is reachable.
//! - `handover`: holds the packets of a gateway that is being taken or handed over.
//! - `timeline`: times the phases of takeovers and handovers.

mod deaths;
mod handover;
mod leader;
mod lease;
mod mailbox;
pub(crate) mod message;
mod quorum;
mod realtime;
mod supervisor;
pub(crate) mod tasks;
mod timeline;

use crate::{
    certificate_periods::CertificatePeriods,
    error::CoordinationError,
    gateways::Gateways,
    health::Health,
    machine::Machine,
    uplinks::{Surveys, Uplinks},
};
use arc_swap::ArcSwap;
use deaths::Deaths;
use evergate_catalog::log;
use evergate_cluster::{
    Owners, Replica,
    raft::{Cluster, JoinConfig, RaftConfig},
};
use evergate_config::{ClusterConfig, MemberTable};
use evergate_gateway::{clock::ClusterClock, service::GatewayService};
use evergate_handle::MemberHandle;
use evergate_host::{boot_time, drift::DriftTracker};
use evergate_ike::policy::GatewayConfig;
use evergate_interconnect::{TokenError, enrolment::Invitation};
use evergate_model::GatewayId;
use evergate_ownership::lease::{BootTime, LeaseTiming};
use evergate_state::{Owner, State};
use evergate_store::KeyRing;
use leader::Leader;
use lease::Leases;
use mailbox::Mailbox;
use message::{LeaderRequest, encode};
pub use quorum::{ADVICE, Quorum};
pub use realtime::Realtime;
use std::{
    io,
    ops::Deref,
    sync::Arc,
    time::{Duration, Instant},
};
use supervisor::SupervisorMessage;
pub use timeline::{TakeoverCause, TakeoverPhase, Timeline, TimelineEntry};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Timeout for an operator's request to the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The gateways of a member and its place in the cluster. Code that needs only the replicated state
/// takes the [`MemberHandle`].
#[derive(Clone)]
pub struct MemberContext {
    /// The replicated state, the time and the tasks.
    pub handle: Arc<MemberHandle>,
    /// Membership in the cluster, which may have a single member.
    pub coordinator: Arc<Coordinator>,
    /// The served gateways.
    pub gateways: Arc<Gateways>,
    /// Tracks outside changes to our kernel configuration.
    pub drift: Arc<DriftTracker>,
    /// Whether anything may be served.
    pub health: Health,
}

evergate_sync::send_and_sync!(MemberContext {
    handle,
    coordinator,
    gateways,
    drift,
    health
});

impl Deref for MemberContext {
    type Target = MemberHandle;

    fn deref(&self) -> &MemberHandle {
        &self.handle
    }
}

impl MemberContext {
    pub(crate) fn new(
        replica: Replica,
        coordinator: Arc<Coordinator>,
        gateways: Gateways,
        health: Health,
    ) -> Self {
        let parts = &gateways.parts;
        let is_healthy = {
            let coordinator = Arc::clone(&coordinator);
            let health = health.clone();
            move || coordinator.quorum.lost_for().is_none() && !health.has_failed()
        };
        let handle = MemberHandle {
            name: coordinator.me.member.clone(),
            me: coordinator.me.clone(),
            replica,
            log: parts.log.clone(),
            clock: Arc::clone(&parts.local.clock),
            served: gateways.served(),
            is_healthy: Box::new(is_healthy),
            shared_addresses: parts.admission.shared_addresses().to_vec(),
            stopping: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        Self {
            handle: Arc::new(handle),
            coordinator,
            gateways: Arc::new(gateways),
            drift: Arc::default(),
            health,
        }
    }
}

/// A process's membership in its cluster.
pub struct Coordinator {
    /// This process.
    pub me: Owner,
    /// Raft.
    pub cluster: Cluster,
    timing: LeaseTiming,
    /// The handles of the three tasks. Each task's state is private to its module.
    leases: Leases,
    leader: Leader,
    supervisor: Mailbox<SupervisorMessage>,
    /// For renewing and granting leases, which must not wait for the lock of the state.
    owners: Owners,
    /// Whether the threads that keep leases have real-time priority.
    pub realtime: Realtime,
    /// The processes that are proven dead by their fencers.
    deaths: Deaths,
    /// The validity periods of this member's certificates.
    pub certificates: ArcSwap<CertificatePeriods>,
    /// Tracks whether a majority is reachable.
    pub quorum: Quorum,
    /// The state of this member's links.
    pub uplinks: Uplinks,
    /// Whether this member could serve the gateways that are contested.
    pub surveys: Surveys,
    /// Times the phases of takeovers and handovers.
    pub timeline: Timeline,
    /// The number of IKE SA changes that the firewall rules for pools reflect.
    pub(crate) ruled: watch::Sender<u64>,
    /// Serializes membership changes.
    pub changing: tokio::sync::Mutex<()>,
}

impl Coordinator {
    /// Creates the membership of a process that has joined a cluster.
    pub(crate) fn new(
        replica: &Replica,
        me: Owner,
        timing: LeaseTiming,
        holdover: Duration,
        realtime: Realtime,
    ) -> Self {
        if !replica.cluster().is_alone() {
            log!(Joined, member = me.member, "joined the cluster");
        }
        Self {
            leases: Leases::new(timing, holdover, me.clone()),
            leader: Leader::default(),
            supervisor: Mailbox::new(),
            me,
            cluster: replica.cluster().clone(),
            timing,
            owners: replica.owners(),
            realtime,
            deaths: Deaths::default(),
            certificates: ArcSwap::default(),
            quorum: Quorum::default(),
            uplinks: Uplinks::default(),
            surveys: Surveys::default(),
            timeline: Timeline::new(replica.cluster().clone()),
            ruled: watch::Sender::new(0),
            changing: tokio::sync::Mutex::default(),
        }
    }

    /// Whether this member leads, as far as it knows.
    pub fn leads(&self) -> bool {
        self.cluster.led_term().is_some()
    }

    /// Signals that this host's addresses changed, so gateway addresses may need restoring.
    pub(crate) fn look_at_addresses(&self) {
        self.supervisor.send(SupervisorMessage::AddressesChanged);
    }

    /// Signals that the tables for translation and pools may need restoring.
    pub(crate) fn look_at_tables(&self) {
        self.supervisor.send(SupervisorMessage::TablesChanged);
    }

    /// Signals that a condition of [`Self::volunteers`] has changed, other than the replicated
    /// state.
    pub(crate) fn look_at_fitness(&self) {
        self.supervisor.send(SupervisorMessage::FitnessChanged);
    }

    /// Signals that a survey has a new verdict, which the leader and the gates wait for.
    pub(crate) fn look_at_surveys(&self) {
        self.leases.renew();
    }

    /// Announces a gateway's addresses again, if this process serves it.
    pub(crate) fn announce(&self, gateway: GatewayId) {
        self.supervisor.send(SupervisorMessage::Announce(gateway));
    }

    /// Whether there is no other member that could own a gateway.
    pub fn is_alone(&self) -> bool {
        self.cluster.was_alone()
    }

    /// Asks the leader to move this process's gateways away. The process gets no gateway again,
    /// unless no other member can take it.
    pub fn leave(&self) {
        self.leases.leave();
        self.look_at_fitness();
    }

    /// Whether [`Self::leave`] was called.
    pub fn is_leaving(&self) -> bool {
        self.leases.is_leaving()
    }

    /// Whether a member that has not failed should attract the packets for a shared gateway
    /// although it owns no sibling. Only links count among the faults of the uplink: relaying needs
    /// no route to the peers.
    pub(crate) fn volunteers(&self, replica: &Replica, gateway: &GatewayConfig) -> bool {
        let faults = self.uplinks.condition(gateway.id).lasting;
        let is_drained = |state: &State| state.member(&self.me.member).is_none_or(|m| m.draining);
        faults.links == 0
            && !faults.is_stalled
            && !self.is_leaving()
            && self.quorum.is_confirmed()
            && !replica.read(is_drained)
    }

    /// Asks the leader to move a gateway to a member.
    ///
    /// # Errors
    /// If there is no leader, or it refuses or does not answer.
    pub async fn ask_to_move(
        &self,
        gateway: GatewayId,
        member: &str,
    ) -> Result<(), CoordinationError> {
        let member = member.to_owned();
        self.ask(&LeaderRequest::Move { gateway, member }).await
    }

    /// Asks the leader for something that is not a lease.
    async fn ask(&self, ask: &LeaderRequest) -> Result<(), CoordinationError> {
        let leader = self.cluster.leader().borrow().clone();
        let leader = leader.ok_or(CoordinationError::NoLeader)?;
        let ask = encode(ask)?;
        let asked = self
            .cluster
            .renew_leases(&leader, ask, LEADER_TIMEOUT)
            .await;
        asked.map(drop).map_err(CoordinationError::from)
    }

    /// Whether this member leads and a majority has acknowledged it recently.
    pub fn has_majority(&self) -> bool {
        self.leads() && self.quorum_until().is_some_and(|until| until > now())
    }

    /// Returns the lease duration and the shortest remaining lease of the served gateways. A sole
    /// member's lease never expires.
    pub fn headroom(&self, gateways: &Gateways) -> (Duration, Option<Duration>) {
        let own = gateways.all().into_iter().map(|s| (s.gateway, s.epoch));
        let left = own.map(|(gateway, epoch)| self.leases.remaining(gateway, epoch));
        (self.timing.grant, left.min().filter(|_| !self.is_alone()))
    }

    /// On the leader, returns the limit that its quorum lease sets to its own leases.
    pub fn own_lease_limit(&self) -> Option<Duration> {
        self.leads()
            .then(|| self.timing.election_timeout_max + self.timing.overlap())
    }

    /// Returns the longest recent delay of a renewal, and for how long renewals were observed.
    pub fn renewal_delay(&self) -> (Duration, Duration) {
        self.leases.renewal_delay()
    }

    /// Returns the time left of this process's lease for a gateway in an epoch.
    pub fn lease_left(&self, gateway: GatewayId, epoch: u32) -> Duration {
        self.leases.remaining(gateway, epoch)
    }

    /// Whether this member is configured to go on forwarding without a majority.
    pub fn holds_over(&self) -> bool {
        self.leases.holds_over()
    }

    /// Whether the configuration lets a gateway go on without a majority and without promises: the
    /// gateway is neither forwarded nor routed. The gateway's links must resolve addresses too.
    pub fn watches_for_successor(&self, gateway: &GatewayConfig) -> bool {
        self.holds_over() && gateway.is_on_link()
    }

    /// Whether a gateway forwards although it has no lease.
    pub fn is_in_holdover(&self, service: &GatewayService) -> bool {
        service.may_send() && self.lease_left(service.gateway, service.epoch).is_zero()
    }

    /// False while this process forwards although it can commit nothing.
    pub fn can_commit(&self) -> watch::Receiver<bool> {
        self.leases.can_commit()
    }

    /// Returns the boot time until which no other process can become leader, or `None` if this one
    /// may no longer lead.
    fn quorum_until(&self) -> Option<BootTime> {
        if self.is_alone() {
            return self.leads().then_some(BootTime::FOREVER);
        }
        let acked = self.cluster.quorum_vote_hold()?;
        // The boot-time clock is read first, so a stall between the readings shortens the lease.
        let boot = boot_time();
        let ago = Instant::now().saturating_duration_since(acked);
        let sent = boot.checked_sub(ago)?;
        Some(self.timing.quorum_until(BootTime(sent)))
    }

    /// Returns the gateways assigned to this process, with their epochs.
    fn own(&self, state: &State) -> Vec<(GatewayId, u32)> {
        let configured = state.policy().gateway_ids();
        let own = configured.into_iter().filter_map(|id| {
            let epoch = state.epoch_of(id, &self.me)?;
            Some((id, epoch))
        });
        own.collect()
    }
}

fn now() -> BootTime {
    BootTime(boot_time())
}

/// Builds the Raft configuration, for a cluster or a single voter.
///
/// # Errors
/// If credentials cannot be read, or the address cannot be listened on.
pub(crate) fn raft_config(
    member: &MemberTable,
    config: Option<&ClusterConfig>,
    keys: KeyRing,
    clock: &Arc<ClusterClock>,
    machine: &dyn Machine,
) -> anyhow::Result<RaftConfig> {
    let clock = Arc::clone(clock);
    let replica = evergate_cluster::ReplicaConfig::new(keys, move || clock.now());
    let storage = machine.storage();
    let (Some(config), Some((interconnect, credentials))) = (config, machine.interconnect()?)
    else {
        return Ok(RaftConfig::single(replica, storage, &member.name));
    };
    log!(
        Joining,
        member = member.name,
        members = config.members.len(),
        "joining the cluster"
    );
    Ok(RaftConfig {
        replica,
        storage,
        name: member.name.clone(),
        interconnect: Some(interconnect),
        members: config.members.clone(),
        arbiters: config.arbiters.clone(),
        may_found: crate::founding::is_permitted(member, config),
        join: entrance(config)?,
        credentials: Some(credentials),
        timing: config.election,
    })
}

/// Returns the settings for joining an existing cluster. The token file may be gone once the member
/// has joined.
pub(crate) fn entrance(config: &ClusterConfig) -> anyhow::Result<Option<JoinConfig>> {
    if config.join.is_empty() {
        return Ok(None);
    }
    let file = config.join_token_file.as_deref();
    let invitation = match file.map(Invitation::from_file).transpose() {
        Err(TokenError::Io { path, source }) if source.kind() == io::ErrorKind::NotFound => {
            log!(JoinTokenAbsent, "there is no {}", path.display());
            None
        }
        read => read?,
    };
    let (token, pins) = invitation.map(|i| (i.token, i.pins)).unzip();
    Ok(Some(JoinConfig {
        addresses: config.join.clone(),
        token,
        pins: pins.unwrap_or_default(),
    }))
}
