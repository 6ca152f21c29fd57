//! The service of one virtual gateway in one epoch: state shared by its workers and other tasks.

use crate::{
    acquire::{AcquireQueue, TriggerPacket},
    admission::AdmissionControl,
    authenticator::Authenticator,
    counters::IkeDrop,
    destinations::Destinations,
    dhcp::{DhcpError, DhcpGrant, DhcpQuery},
    events::EventBus,
    exchanges::KeyExchangePool,
    half_open::EvictFn,
    inits::InitTable,
    local::LocalContext,
    log::Log,
    mailbox::{Mailboxes, WorkerMessage},
    missing::{MissingChildren, Target},
    protection::PrefixTracker,
    replay_sync::Turnstile,
    sessions::{Accounting, Meter},
    standby::Preinstalled,
    strays::StrayQueue,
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
use evergate_state::{SecretPurpose, State};
use futures::future::BoxFuture;
use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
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

    /// Changes whenever the log has applied an entry.
    fn applied(&self) -> watch::Receiver<u64>;

    /// False while the process forwards although it can commit nothing.
    fn can_commit(&self) -> watch::Receiver<bool>;

    /// Resolves a host name.
    fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>>;

    /// Asks DHCP servers for a lease, or for its extension. Resolves within a few seconds.
    fn ask_dhcp(&self, query: DhcpQuery) -> BoxFuture<'static, Result<DhcpGrant, DhcpError>>;

    /// Queues an IKE message for the gateway's successor, or returns it if there is none.
    fn hold_back(&self, gateway: GatewayId, ends: Endpoints, message: Vec<u8>) -> Option<Vec<u8>>;
}

/// Decides whether an address is somebody else's, so that a peer may not claim it in a selector.
pub type TakenRule = fn(&GatewayService, &Policy, IpAddr) -> bool;

/// Process-wide components, shared by all gateway services.
#[derive(Clone)]
pub struct ServiceParts {
    /// The replicated log.
    pub log: Log,
    /// The data plane.
    pub plane: Arc<dyn DataPlane>,
    /// The protected prefixes.
    pub protection: Arc<PrefixTracker>,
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
    /// Takes accounting records to RADIUS servers.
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

/// Serves one virtual gateway in one epoch.
pub struct GatewayService {
    /// The virtual gateway.
    pub gateway: GatewayId,
    /// The epoch under which this process serves it.
    pub epoch: u32,
    /// The IVs of that epoch.
    pub(crate) ivs: IvCounter,
    /// The secret of new QCD tokens, which lasts as long as the generation.
    pub(crate) qcd_secret: Option<Secret>,
    /// Packets without an SA that wait for their answers.
    pub(crate) strays: StrayQueue,
    /// Paces the looks at replay windows that were closed after a takeover.
    pub(crate) window_looks: Turnstile,
    /// Decides which addresses peers may not claim.
    pub(crate) taken: TakenRule,
    /// Nothing is sent while it is closed.
    pub gate: Arc<Gate>,
    /// The Child SAs that have received packets since their replay edges were last reported.
    pub(crate) activity: Arc<InboundActivity>,
    /// Cancelled when another process owns the gateway or the log has failed. Nothing may be sent
    /// afterwards.
    pub passive: CancellationToken,
    /// The queues of its workers.
    pub(crate) workers: Mailboxes,
    /// The IKE_SA_INIT requests that have an SA.
    pub(crate) inits: Arc<InitTable>,
    /// Pending acquires: packets that need a Child SA.
    pub(crate) acquires: AcquireQueue,
    /// Child SAs that should be up but are down.
    pub missing: MissingChildren,
    /// The children that should be up, and are only in part.
    pub uncovered: crate::uncovered::UncoveredChildren,
    /// The replicated log.
    pub log: Log,
    /// The data plane.
    pub plane: Arc<dyn DataPlane>,
    /// The protected prefixes.
    pub(crate) protection: Arc<PrefixTracker>,
    /// The policy that is in force.
    pub policy: Arc<ArcSwap<Policy>>,
    /// Ports, addresses and time.
    pub(crate) local: Arc<LocalContext>,
    /// Admission control for unauthenticated peers.
    pub(crate) admission: Arc<AdmissionControl>,
    /// Threads for key exchanges with unauthenticated peers.
    pub(crate) exchanges: Arc<KeyExchangePool>,
    /// Creates signatures and verifies peers.
    pub(crate) authenticator: Arc<dyn Authenticator>,
    /// Takes accounting records to RADIUS servers.
    pub(crate) accounting: Arc<dyn Accounting>,
    /// The traffic of its sessions.
    pub(crate) meter: Meter,
    /// Chooses where peers are redirected to.
    pub(crate) destinations: Arc<dyn Destinations>,
    /// The event bus.
    pub(crate) events: Arc<EventBus>,
    pub(crate) process: Arc<dyn Process>,
}

impl GatewayService {
    /// Creates the service for a gateway and epoch, without starting it. It gets its gate from
    /// the Child SAs that are `preinstalled` for it.
    pub fn new(
        parts: &ServiceParts,
        gateway: GatewayId,
        epoch: u32,
        preinstalled: &Preinstalled,
    ) -> Arc<Self> {
        let parts = parts.clone();
        // No record of the gateway is newer than the entry that assigned it.
        parts.local.clock.follow(parts.log.read(State::clock));
        Arc::new(Self {
            gateway,
            epoch,
            ivs: (parts.ivs)(epoch),
            qcd_secret: parts.log.read(|state| {
                let secrets = state.secrets().of(SecretPurpose::QcdTokens);
                secrets.current().cloned()
            }),
            strays: StrayQueue::default(),
            window_looks: Turnstile::default(),
            taken: parts.taken,
            gate: Arc::clone(&preinstalled.gate),
            activity: Arc::clone(&preinstalled.activity),
            passive: parts.failed.child_token(),
            workers: Mailboxes::new(parts.workers),
            inits: Arc::default(),
            acquires: AcquireQueue::default(),
            missing: MissingChildren::default(),
            uncovered: crate::uncovered::UncoveredChildren::default(),
            log: parts.log,
            plane: parts.plane,
            protection: parts.protection,
            policy: parts.policy,
            local: parts.local,
            admission: parts.admission,
            exchanges: parts.exchanges,
            authenticator: parts.authenticator,
            accounting: parts.accounting,
            meter: Meter::default(),
            destinations: parts.destinations,
            events: parts.events,
            process: parts.process,
        })
    }

    /// The name of the gateway, for logs and errors.
    pub fn name(&self) -> String {
        self.policy.load().gateway_name(self.gateway).to_owned()
    }

    /// Changes whenever the log has applied an entry.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.process.applied()
    }

    /// Resolves a host name.
    pub(crate) fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        self.process.resolve(name)
    }

    /// Waits until the host's rules for pools cover all records that are applied.
    pub(crate) async fn rules_are_current(&self) {
        let changes = self.log.read(State::changes);
        self.process.rules_cover(changes).await;
    }

    /// Our outer addresses: those of the virtual gateway, or, where none is configured, those of
    /// this host.
    pub(crate) fn outer_addresses(&self, policy: &Policy) -> Vec<IpAddr> {
        match policy.gateway(self.gateway) {
            Some(config) => config.outer.iter().map(ipnet::IpNet::addr).collect(),
            None => {
                let inner = || policy.interfaces.iter().flat_map(|i| &i.addresses);
                let mut own = self.local.addresses.load().to_vec();
                own.retain(|address| inner().all(|net| net.addr() != *address));
                own
            }
        }
    }

    /// Whether an address belongs to a virtual gateway, a known member or a pool, or is leased to a
    /// peer or kept for one.
    pub fn is_taken(&self, policy: &Policy, address: IpAddr) -> bool {
        policy.pool_of(address).is_some()
            || self.log.read(|state| state.is_assigned(address))
            || self.is_of_cluster(policy, address)
    }

    fn is_of_cluster(&self, policy: &Policy, address: IpAddr) -> bool {
        policy.gateway_addresses().any(|own| own == address)
            || self.local.addresses.load().contains(&address)
            || self.process.is_member(address)
            || self.log.read(|state| state.is_member_address(address))
    }

    /// Keeps a peer from leasing what is the cluster's (invariant 9). Members may have addresses
    /// that they have not reported yet, so the state alone does not tell.
    pub(crate) fn restrict(&self, policy: &Policy, peer: &Identity, terms: &mut AddressTerms) {
        for own in [&mut terms.granted, &mut terms.fixed] {
            own.retain(|address| self.may_assign(policy, peer, *address));
        }
        let mut members = self.protection.members();
        members.extend(self.local.addresses.load().iter());
        (self.log).read(|state| members.extend(state.member_addresses().map(|(_, a)| a)));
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
                "{peer} does not get the address {address} that is assigned to it: the address is no host address, or belongs to a member or a gateway"
            );
        }
        may
    }

    /// Notifies the service that the policy changed.
    pub async fn policy_changed(&self) {
        for worker in self.workers.all() {
            let _ = worker.send(WorkerMessage::PolicyChanged).await;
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
            self.acquires.put(target, packet);
        }
    }

    /// Whether this epoch took the gateway from a process that had not given it up.
    pub fn began_by_takeover(&self) -> bool {
        let ownership = self.log.read(|state| state.gateway(self.gateway).cloned());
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
            self.admission.drops.count(IkeDrop::NoLease);
            return Err(PlaneError::Io {
                what: format!("send IKE from {} to {}", ends.local, ends.remote),
                source: io::Error::new(io::ErrorKind::PermissionDenied, "there is no lease"),
            });
        }
        self.plane.send_ike(ends, message)
    }

    /// Sends an IKE message and returns whether it left. If the kernel rejects it, retransmission
    /// recovers the loss.
    pub(crate) fn send_message(&self, ends: Endpoints, datagram: &[u8]) -> bool {
        let sent = self.send_ike(ends, datagram);
        if let Err(e) = &sent {
            let admission = &self.admission;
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
        self.plane.keepalive(local, remote)
    }

    /// Responds to a request of another major version, at most a few times per second.
    pub(crate) fn answer_other_version(&self, bytes: &[u8], ends: Endpoints) {
        if !self.may_send()
            || self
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
        let left = self.process.hold_back(self.gateway, ends, bytes);
        if left.is_some() {
            let why = "its worker has ended";
            let admission = &self.admission;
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
