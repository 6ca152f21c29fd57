//! The service of one virtual gateway in one epoch: state shared by its workers and other tasks.

pub mod authenticator;
mod changes;
mod contacts;
mod hearing;
pub mod local;
pub mod mailbox;
pub(crate) mod outer;
pub(crate) mod peer_names;
pub(crate) mod unknown_spi;

use crate::{
    accounting::{meter::Meter, record::Accounting},
    admission::{
        AdmissionControl, counters::IkeDrop, exchanges::KeyExchangePool, half_open::EvictFn,
        inits::InitTable,
    },
    children::protection::PrefixTracker,
    dhcp::query::{DhcpError, DhcpGrant, DhcpQuery},
    events::EventBus,
    initiator::{acquire::TriggerPacket, down::Target, state::InitiatorState},
    lifetimes::volume::users::MeteredUser,
    log::ReplicatedLog,
    moves::Arrivals,
    redirect::destinations::Destinations,
    rights::RightsTracker,
    service::{
        authenticator::Authenticator,
        local::LocalContext,
        mailbox::{Mailboxes, WorkerMessage},
        peer_names::PeerNames,
        unknown_spi::UnknownSpiQueue,
    },
    takeover::{RecentEdge, replay_state::ReplayState},
};
use arc_swap::ArcSwap;
use evergate_catalog::log;
use evergate_dataplane::{DataPlane, Gate, InboundActivity, PlaneError};
use evergate_host::boot_time;
use evergate_ike::{
    identity::Identity,
    policy::{AddressTerms, Policy},
    record::Phase,
    sa::{self, IvCounter},
};
use evergate_model::{Endpoints, GatewayId, SaId, Secret, Transport};
use evergate_state::{Command, Outcome, SecretPurpose, State, Topic};
use futures::future::BoxFuture;
use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, atomic::AtomicBool},
    time::Instant,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// A gateway service's interface to the process that hosts it.
pub trait Process: Send + Sync {
    /// Whether a member of the cluster has this address.
    fn is_member(&self, address: IpAddr) -> bool;

    /// Resolves once the host's rules for pools cover the records as they were at this count of
    /// [changes](State::changes).
    fn rules_cover(&self, changes: u64) -> BoxFuture<'static, ()>;

    /// Changes after each entry that may have changed a topic.
    fn follow(&self, topic: Topic) -> watch::Receiver<u64>;

    /// False while the process forwards although it can commit nothing.
    fn can_commit(&self) -> watch::Receiver<bool>;

    /// Passes a gateway's replay edges, by inbound SPI, to this member's next process and to the
    /// other members. `None` withdraws an edge that was committed. The edges are on their way when
    /// the call returns; the future tells whether all have them, and may never complete.
    fn share_edges(
        &self,
        gateway: GatewayId,
        edges: Vec<(u32, Option<RecentEdge>)>,
    ) -> BoxFuture<'static, bool>;

    /// The latest replay edge for an inbound SPI that any process has shared with this one.
    fn recent_edge(&self, spi_in: u32) -> Option<RecentEdge>;

    /// Resolves a host name.
    fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>>;

    /// Asks DHCP servers for a lease, or for its extension. Resolves within a few seconds.
    fn ask_dhcp(&self, query: DhcpQuery) -> BoxFuture<'static, Result<DhcpGrant, DhcpError>>;

    /// Queues an IKE message for the gateway's successor, or returns it if there is none.
    fn hold_back(&self, gateway: GatewayId, ends: Endpoints, message: Vec<u8>) -> Option<Vec<u8>>;
}

/// Decides whether an address belongs to someone else, so that a peer may not claim it in a
/// selector.
pub type TakenRule = fn(&GatewayService, &Policy, IpAddr) -> bool;

/// Process-wide components, shared by all gateway services.
pub struct ServiceParts {
    /// The replicated log.
    pub log: ReplicatedLog,
    /// The data plane.
    pub plane: Arc<dyn DataPlane>,
    /// The protected prefixes.
    pub protection: Arc<PrefixTracker>,
    /// The rights of Child SAs.
    pub rights: Arc<RightsTracker>,
    /// The policy that is in force.
    pub policy: Arc<ArcSwap<Policy>>,
    /// Ports, addresses and time.
    pub local: Arc<LocalContext>,
    /// Admission control for unauthenticated peers.
    pub admission: Arc<AdmissionControl>,
    /// Threads for key exchanges with unauthenticated peers.
    pub exchanges: Arc<KeyExchangePool>,
    /// Creates signatures and verifies peers.
    pub authenticator: Arc<dyn Authenticator>,
    /// Sends accounting records to RADIUS servers.
    pub accounting: Arc<dyn Accounting>,
    /// Chooses where peers are redirected to.
    pub destinations: Arc<dyn Destinations>,
    /// The event bus.
    pub events: Arc<EventBus>,
    /// The process.
    pub process: Arc<dyn Process>,
    /// Creates the IV counter of an epoch: [`IvCounter::with_random_start`].
    pub ivs: fn(u32) -> IvCounter,
    /// Decides which addresses peers may not claim: [`GatewayService::is_taken`].
    pub taken: TakenRule,
    /// Cancelled when the process must stop serving altogether.
    pub failed: CancellationToken,
    /// Number of workers per gateway.
    pub workers: usize,
}

impl ServiceParts {
    /// The name of a gateway, for logs and errors. For a gateway that was removed this reads the
    /// replicated state, so the caller must not be reading it.
    pub fn gateway_name(&self, id: GatewayId) -> String {
        let policy = self.policy.load();
        match policy.gateway_ids().contains(&id) {
            true => policy.gateway_name(id).to_owned(),
            false => self.log.read(|state| state.gateway_name(id).to_owned()),
        }
    }
}

/// Serves one virtual gateway in one epoch.
pub struct GatewayService {
    /// The virtual gateway.
    pub gateway: GatewayId,
    /// The epoch under which this process serves it.
    pub epoch: u32,
    /// The components that all services of the process share.
    pub parts: Arc<ServiceParts>,
    /// Nothing is sent while the gate is closed.
    pub gate: Arc<Gate>,
    /// Cancelled when another process owns the gateway or the log has failed. Nothing may be sent
    /// afterwards.
    pub passive: CancellationToken,
    /// Whether this member's uplink for the gateway has failed.
    is_deaf: AtomicBool,
    /// The IVs of the epoch.
    pub(crate) ivs: IvCounter,
    /// The secret of new QCD tokens, which lasts as long as the generation.
    pub(crate) qcd_secret: Option<Secret>,
    /// The queues of the gateway's workers.
    pub(crate) workers: Mailboxes,
    /// The IKE_SA_INIT requests that have an SA.
    pub(crate) inits: Arc<InitTable>,
    /// Packets with unknown SPIs that have not been answered yet.
    unknown_spis: UnknownSpiQueue,
    /// The addresses that the host names of peers had last.
    peer_names: PeerNames,
    /// The Child SAs that are wanted and not up.
    pub initiator: InitiatorState,
    /// The state of replay protection across takeovers.
    pub(crate) replay: ReplayState,
    /// The traffic of the gateway's accounting sessions.
    pub(crate) meter: Meter,
    /// The traffic of users that their monthly volumes do not have yet.
    pub(crate) volumes: Meter<Arc<MeteredUser>>,
    /// The SAs that move here from siblings.
    pub(crate) arrivals: Arrivals,
}

impl GatewayService {
    /// Creates the service for a gateway and epoch, without starting it. `gate` and `activity` are
    /// shared with the Child SAs that are preinstalled for it.
    pub(crate) fn new(
        parts: &Arc<ServiceParts>,
        gateway: GatewayId,
        epoch: u32,
        gate: Arc<Gate>,
        activity: Arc<InboundActivity>,
    ) -> Arc<Self> {
        // No record of the gateway is newer than the entry that assigned it.
        parts.local.clock.follow(parts.log.read(State::clock));
        Arc::new(Self {
            gateway,
            epoch,
            parts: Arc::clone(parts),
            gate,
            passive: parts.failed.child_token(),
            is_deaf: AtomicBool::new(false),
            ivs: (parts.ivs)(epoch),
            qcd_secret: parts.log.read(|state| {
                let secrets = state.secrets().of(SecretPurpose::QcdTokens);
                secrets.current().cloned()
            }),
            workers: Mailboxes::new(parts.workers),
            inits: Arc::default(),
            unknown_spis: UnknownSpiQueue::default(),
            peer_names: PeerNames::default(),
            initiator: InitiatorState::default(),
            replay: ReplayState::new(activity),
            meter: Meter::default(),
            volumes: Meter::default(),
            arrivals: Arrivals::new(),
        })
    }

    /// The name of the gateway, for logs and errors.
    pub fn name(&self) -> String {
        self.parts.gateway_name(self.gateway)
    }

    /// Changes after each entry that may have changed a topic.
    pub(crate) fn follow(&self, topic: Topic) -> watch::Receiver<u64> {
        self.parts.process.follow(topic)
    }

    /// Commits a report whose outcome needs no action. Returns false if the log has failed, and the
    /// service is now passive.
    pub(crate) async fn report(&self, command: Command) -> bool {
        match self.parts.log.propose(command).await {
            Ok(Outcome::Refused(refusal)) => {
                log!(
                    ReportRefused,
                    "the replicated state refused a report: {refusal}"
                );
                true
            }
            Ok(_) => true,
            Err(failed) => {
                self.go_passive(&failed);
                false
            }
        }
    }

    /// Resolves a host name.
    pub(crate) fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        self.parts.process.resolve(name)
    }

    /// Waits until the host's rules for pools cover all records that are applied.
    pub(crate) async fn rules_are_current(&self) {
        let changes = self.parts.log.read(State::changes);
        self.parts.process.rules_cover(changes).await;
    }

    /// Our outer addresses: those of the virtual gateway, or, where none is configured, those of
    /// this host.
    pub(crate) fn outer_addresses(&self, policy: &Policy) -> Vec<IpAddr> {
        match policy.gateway(self.gateway) {
            Some(config) => config.outer.iter().map(ipnet::IpNet::addr).collect(),
            None => {
                let inner = || policy.interfaces.iter().flat_map(|i| &i.addresses);
                let mut own = self.parts.local.addresses.load().to_vec();
                own.retain(|address| inner().all(|net| net.addr() != *address));
                own
            }
        }
    }

    /// Whether an address belongs to a virtual gateway, a known member or a pool, or is leased to a
    /// peer or kept for one.
    pub fn is_taken(&self, policy: &Policy, address: IpAddr) -> bool {
        policy.pool_of(address).is_some()
            || self.parts.log.read(|state| state.is_assigned(address))
            || self.is_of_cluster(policy, address)
    }

    fn is_of_cluster(&self, policy: &Policy, address: IpAddr) -> bool {
        policy.gateway_addresses().any(|own| own == address)
            || self.parts.local.addresses.load().contains(&address)
            || self.parts.process.is_member(address)
            || self
                .parts
                .log
                .read(|state| state.is_member_address(address))
    }

    /// Keeps a peer from leasing an address that belongs to the cluster (invariant 9). Members may
    /// have addresses that they have not reported yet, so the replicated state alone is not enough.
    pub(crate) fn restrict(&self, policy: &Policy, peer: &Identity, terms: &mut AddressTerms) {
        for own in [&mut terms.granted, &mut terms.fixed] {
            own.retain(|address| self.may_assign(policy, peer, *address));
        }
        let mut members = self.parts.protection.members();
        members.extend(self.parts.local.addresses.load().iter());
        self.parts
            .log
            .read(|state| members.extend(state.member_addresses().map(|(_, a)| a)));
        let is_in_pool = |address: &IpAddr| policy.pool_of(*address).is_some();
        terms.excluded = members.into_iter().filter(is_in_pool).collect();
    }

    /// Whether a peer may have an address that its entry or a RADIUS server assigns to it. Logs if
    /// not.
    pub(crate) fn may_assign(&self, policy: &Policy, peer: &Identity, address: IpAddr) -> bool {
        let is_broadcast = matches!(address, IpAddr::V4(a) if a.is_broadcast());
        let is_special =
            address.is_unspecified() || address.is_loopback() || address.is_multicast();
        let may = !(is_broadcast || is_special || self.is_of_cluster(policy, address));
        if !may {
            log!(
                AddressUnusable,
                %address,
                "{peer} does not get the address {address} that is assigned to it: the address is not a host address, or belongs to a member or a gateway"
            );
        }
        may
    }

    /// Notifies the service that the policy changed: only in these connections, or else in any way.
    pub async fn policy_changed(&self, connections: Option<Arc<BTreeSet<String>>>) {
        self.initiator.changed.notify_one();
        for worker in self.workers.all() {
            let message = WorkerMessage::PolicyChanged(connections.clone());
            let _ = worker.send(message).await;
        }
    }

    /// Checks the workers, and returns the number of checks for which one of them has been unable
    /// to take an input. A wait for a commit does not count: the worker takes inputs meanwhile.
    pub fn check_progress(&self) -> u32 {
        match self.passive.is_cancelled() {
            true => 0,
            false => self.workers.check_progress(),
        }
    }

    /// Notifies the service that this host's addresses or routes changed.
    pub async fn network_changed(&self) {
        for worker in self.workers.all() {
            let _ = worker.send(WorkerMessage::NetworkChanged).await;
        }
    }

    /// Notifies all workers that an outgoing TCP connection was established or re-established, as
    /// any of them may own its SA. Incoming connections are not reported, so unauthenticated peers
    /// cannot trigger this.
    pub fn connected(&self, local: SocketAddr, remote: SocketAddr) {
        for worker in self.workers.all() {
            // If the queue is full, the next retransmission uses the connection.
            let _ = worker.try_send(WorkerMessage::Connected { local, remote });
        }
    }

    /// Notifies the service that a peer's authentic ESP packets come from a new address. The SA's
    /// worker decides whether to follow the peer.
    pub fn esp_from(&self, sa: SaId, remote: SocketAddr, transport: Transport) {
        if let Some(worker) = self.workers.of(sa) {
            // If the queue is full, the next IKE message or address change reports it again.
            let _ = worker.try_send(WorkerMessage::EspFrom {
                sa,
                remote,
                transport,
            });
        }
    }

    /// Requests the matching Child SA for a packet that had none.
    pub fn acquire(&self, target: Target, packet: &TriggerPacket) {
        if self.may_send() {
            self.initiator.acquires.put(target, packet);
        }
    }

    /// Whether this epoch began with a failover, that is, the previous process had not given up the
    /// gateway.
    pub fn began_by_takeover(&self) -> bool {
        let ownership = self
            .parts
            .log
            .read(|state| state.gateway(self.gateway).cloned());
        ownership.is_some_and(|g| g.epoch == self.epoch && g.by_takeover)
    }

    /// Whether sending is allowed: this process owns the gateway, with a lease or in holdover.
    pub fn may_send(&self) -> bool {
        !self.passive.is_cancelled() && self.gate.is_open(boot_time())
    }

    /// Sends an IKE message, if sending is allowed.
    ///
    /// # Errors
    /// If the data plane fails or there is no lease.
    pub(crate) fn send_ike(&self, ends: Endpoints, message: &[u8]) -> Result<(), PlaneError> {
        if !self.may_send() {
            self.parts.admission.drops.count(IkeDrop::NoLease);
            return Err(PlaneError::Io {
                what: format!("send IKE from {} to {}", ends.local, ends.remote),
                source: io::Error::new(io::ErrorKind::PermissionDenied, "the gateway has no lease"),
            });
        }
        self.parts.plane.send_ike(ends, message)
    }

    /// Sends an IKE message and returns whether it was sent. If the kernel rejects it,
    /// retransmission recovers the loss.
    pub(crate) fn send_message(&self, ends: Endpoints, datagram: &[u8]) -> bool {
        let sent = self.send_ike(ends, datagram);
        if let Err(e) = &sent {
            let admission = &self.parts.admission;
            admission.dropped(IkeDrop::SendFailed, ends.local, ends.remote, e);
        }
        sent.is_ok()
    }

    /// Sends a NAT keepalive, if sending is allowed.
    ///
    /// # Errors
    /// If the data plane fails.
    pub(crate) fn keepalive(
        &self,
        local: SocketAddr,
        remote: SocketAddr,
    ) -> Result<(), PlaneError> {
        if !self.may_send() {
            return Ok(());
        }
        self.parts.plane.keepalive(local, remote)
    }

    /// Responds to a request of another major version, at most a few times per second.
    pub(crate) fn answer_other_version(&self, bytes: &[u8], ends: Endpoints) {
        if !self.may_send()
            || self
                .parts
                .admission
                .version_answers
                .pass(Instant::now())
                .is_none()
        {
            return;
        }
        if let Some(answer) = sa::answer_other_version(bytes) {
            let _ = self.send_ike(ends, &answer);
        }
    }

    /// Returns a callback that evicts a half-open IKE SA. If the worker's queue is full, the SA
    /// times out instead.
    pub(crate) fn evictor(&self, sa: SaId) -> EvictFn {
        let worker = self.workers.of(sa).cloned();
        Box::new(move || {
            if let Some(worker) = &worker {
                let _ = worker.try_send(WorkerMessage::Evict(sa));
            }
        })
    }

    /// Handles a message whose worker has exited. During a handover, the original IKE message goes
    /// to the successor.
    pub(crate) fn pass_on(&self, message: WorkerMessage) {
        match message {
            WorkerMessage::Datagram { bytes, ends, .. } => self.pass_on_message(ends, bytes),
            WorkerMessage::NewSa(new_sa) => {
                let ends = new_sa.record.path.ends();
                if let Phase::HalfOpen(half) = new_sa.record.phase {
                    self.pass_on_message(ends, half.negotiated.init_request);
                }
            }
            _ => {}
        }
    }

    /// Passes a raw IKE message to the successor, if there is one.
    pub(crate) fn pass_on_message(&self, ends: Endpoints, bytes: Vec<u8>) {
        let left = self.parts.process.hold_back(self.gateway, ends, bytes);
        if left.is_some() {
            let why = "the SA's worker has ended";
            let admission = &self.parts.admission;
            admission.dropped(IkeDrop::NotServed, ends.local, ends.remote, &why);
        }
    }

    /// Permanently stops serving the gateway, as another process may own it.
    pub(crate) fn go_passive(&self, why: &dyn std::fmt::Display) {
        if !self.passive.is_cancelled() {
            log!(
                GatewayHalted,
                gateway = self.name(),
                epoch = self.epoch,
                "no longer serving this gateway: {why}"
            );
            self.stop_sending();
        }
    }

    /// Stops all sending in this epoch and shuts the service down.
    pub fn stop_sending(&self) {
        self.gate.shut();
        self.passive.cancel();
    }
}
