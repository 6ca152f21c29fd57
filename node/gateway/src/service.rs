//! What serves one virtual gateway in one epoch: the parts that its workers and all others work
//! with.

use crate::{
    admission::Admission,
    authenticator::Authenticator,
    counters::IkeDrop,
    events::Events,
    exchanges::Exchanges,
    half_open::GiveWay,
    inits::Inits,
    lacking::{Lacking, Target},
    local::Local,
    log::Log,
    mailbox::{Mailboxes, Message},
    protection::Protection,
    trap::{Packet, Trapped},
};
use arc_swap::ArcSwap;
use evergate_dataplane::{DataPlane, Gate, InboundActivity, PlaneError};
use evergate_host::boot_time;
use evergate_ike::{
    config::{GatewayConfig, Policy, Pool},
    record::Phase,
    sa::{self, IvCounter},
};
use evergate_model::{Endpoints, GatewayId, SaId, Transport};
use evergate_state::State;
use futures::future::BoxFuture;
use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tracing::error;

/// The process that serves a virtual gateway, as the gateway's service sees it.
pub trait Process: Send + Sync {
    /// Whether a member of the cluster has this address.
    fn is_member(&self, address: IpAddr) -> bool;

    /// The addresses of a host.
    fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>>;

    /// Holds an IKE message back for whoever serves the gateway next. Yields it if there is no such
    /// successor.
    fn hold_back(&self, gateway: GatewayId, ends: Endpoints, message: Vec<u8>) -> Option<Vec<u8>>;
}

/// Decides whether an address is somebody else's, so that a peer may not claim it in a selector.
pub type TakenRule = fn(&Service, &Policy, IpAddr) -> bool;

/// What the services of a process have in common.
#[derive(Clone)]
pub struct Parts {
    /// The replicated log.
    pub log: Log,
    /// What carries packets.
    pub plane: Arc<dyn DataPlane>,
    /// Which prefixes the plane protects.
    pub protection: Arc<Protection>,
    /// The policy that is in force.
    pub policy: Arc<ArcSwap<Policy>>,
    /// Ports, addresses and time.
    pub local: Arc<Local>,
    /// Bounds what strangers can cause.
    pub admission: Arc<Admission>,
    /// Threads for key exchanges with strangers.
    pub exchanges: Arc<Exchanges>,
    /// Signs, and finds out who peers are.
    pub authenticator: Arc<dyn Authenticator>,
    /// Where events are published.
    pub events: Arc<Events>,
    /// The process.
    pub process: Arc<dyn Process>,
    /// Creates the IV counter of an epoch: [`IvCounter::new`].
    pub ivs: fn(u32) -> IvCounter,
    /// Decides which addresses peers may not claim: [`Service::is_taken`].
    pub taken: TakenRule,
    /// The process may serve nothing any more.
    pub failed: CancellationToken,
    /// Workers of each gateway.
    pub workers: usize,
}

/// Serves one virtual gateway in one epoch.
pub struct Service {
    /// The virtual gateway.
    pub gateway: GatewayId,
    /// The epoch under which this process serves it.
    pub epoch: u32,
    /// The IVs of that epoch.
    pub(crate) ivs: IvCounter,
    /// Decides which addresses peers may not claim.
    pub(crate) taken: TakenRule,
    /// Nothing is sent while it is closed.
    pub gate: Arc<Gate>,
    /// The Child SAs that have received packets since their replay edges were last reported.
    pub(crate) activity: Arc<InboundActivity>,
    /// Another process has the gateway, or the log failed: nothing may be sent any more.
    pub passive: CancellationToken,
    /// The queues of its workers.
    pub(crate) workers: Mailboxes,
    /// The first messages that have an SA.
    pub(crate) inits: Arc<Inits>,
    /// Packets that want Child SAs up.
    pub(crate) trapped: Trapped,
    /// Child SAs that are wanted, and not up.
    pub lacking: Lacking,
    /// The replicated log.
    pub log: Log,
    /// What carries packets.
    pub plane: Arc<dyn DataPlane>,
    /// Which prefixes the plane protects.
    pub(crate) protection: Arc<Protection>,
    /// The policy that is in force.
    pub policy: Arc<ArcSwap<Policy>>,
    /// Ports, addresses and time.
    pub(crate) local: Arc<Local>,
    /// Bounds what strangers can cause.
    pub(crate) admission: Arc<Admission>,
    /// Threads for key exchanges with strangers.
    pub(crate) exchanges: Arc<Exchanges>,
    /// Signs, and finds out who peers are.
    pub(crate) authenticator: Arc<dyn Authenticator>,
    /// Where events are published.
    pub(crate) events: Arc<Events>,
    process: Arc<dyn Process>,
}

impl Service {
    /// What serves a gateway in an epoch of this process, before any part of it runs.
    pub fn new(parts: &Parts, gateway: GatewayId, epoch: u32, gate: Gate) -> Arc<Self> {
        let parts = parts.clone();
        // The records of its SAs are not younger than the entry by which it was assigned.
        parts.local.clock.follow(parts.log.read(State::clock));
        Arc::new(Self {
            gateway,
            epoch,
            ivs: (parts.ivs)(epoch),
            taken: parts.taken,
            gate: Arc::new(gate),
            activity: Arc::default(),
            passive: parts.failed.child_token(),
            workers: Mailboxes::new(parts.workers),
            inits: Arc::default(),
            trapped: Trapped::default(),
            lacking: Lacking::default(),
            log: parts.log,
            plane: parts.plane,
            protection: parts.protection,
            policy: parts.policy,
            local: parts.local,
            admission: parts.admission,
            exchanges: parts.exchanges,
            authenticator: parts.authenticator,
            events: parts.events,
            process: parts.process,
        })
    }

    /// The addresses of a host.
    pub(crate) fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        self.process.resolve(name)
    }

    /// Our outer addresses: those of the virtual gateway, or, where none is configured, those of
    /// this host.
    pub(crate) fn outer_addresses(&self, policy: &Policy) -> Vec<IpAddr> {
        match policy.gateway(self.gateway) {
            Some(config) => config.outer.iter().map(ipnet::IpNet::addr).collect(),
            None => self.local.addresses.load().to_vec(),
        }
    }

    /// Whether an address is a virtual gateway's or a member's, as far as it is known here, one of
    /// a pool, or leased to a peer.
    pub fn is_taken(&self, policy: &Policy, address: IpAddr) -> bool {
        let of_gateway = |g: &GatewayConfig| {
            let mut nets = g.outer.iter().chain(&g.inner);
            nets.any(|n| n.addr() == address)
        };
        let in_pool = |p: &Pool| {
            let same = p.first.is_ipv4() == address.is_ipv4();
            same && p.first <= address && address <= p.last
        };
        policy.gateways.iter().any(of_gateway)
            || policy.pools.iter().any(in_pool)
            || self.local.addresses.load().contains(&address)
            || self.log.read(|state| state.lease_of(address).is_some())
            || self.process.is_member(address)
    }

    /// Tells the service that the policy in force is another.
    pub async fn policy_changed(&self) {
        for worker in self.workers.all() {
            let _ = worker.send(Message::PolicyChanged).await;
        }
    }

    /// Tells the service that addresses or routes of this host are others.
    pub async fn network_changed(&self) {
        for worker in self.workers.all() {
            let _ = worker.send(Message::NetworkChanged).await;
        }
    }

    /// Tells the service that there is a TCP connection of our own (again). Any worker may have the
    /// SA whose connection it is. Only connections of our own are told of, so no stranger can cause
    /// this.
    pub fn connected(&self, local: SocketAddr, remote: SocketAddr) {
        for worker in self.workers.all() {
            // If there is no room, the next repetition goes by the connection.
            let _ = worker.try_send(Message::Connected { local, remote });
        }
    }

    /// Tells the service that authentic ESP packets of an IKE SA's peer come from elsewhere. The
    /// worker of the SA decides whether the peer is followed.
    pub fn esp_from(&self, sa: SaId, remote: SocketAddr, transport: Transport) {
        if let Some(worker) = self.workers.of(sa) {
            // If there is no room, the next IKE message or another address tells it again.
            let _ = worker.try_send(Message::EspFrom {
                sa,
                remote,
                transport,
            });
        }
    }

    /// Tells the service that a packet had no Child SA: the one that would have been for it is
    /// wanted now.
    pub fn trapped(&self, target: Target, packet: &Packet) {
        if self.may_send() {
            self.trapped.put(target, packet);
        }
    }

    /// Whether anything may be sent: the gateway is this process's, and its lease runs.
    pub fn may_send(&self) -> bool {
        !self.passive.is_cancelled() && self.gate.is_open(boot_time())
    }

    /// Sends an IKE message, if anything may be sent.
    ///
    /// # Errors
    /// What the plane says, or that there is no lease.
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

    /// Sends an IKE message. One that the kernel does not take is repeated by whoever waits for it.
    pub(crate) fn send_message(&self, ends: Endpoints, datagram: &[u8]) {
        if let Err(e) = self.send_ike(ends, datagram) {
            let admission = &self.admission;
            admission.dropped(IkeDrop::SendFailed, ends.local, ends.remote, &e);
        }
    }

    /// Sends a NAT keepalive, if anything may be sent.
    ///
    /// # Errors
    /// What the plane says.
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

    /// Tells the sender of a request that belongs to no SA (RFC 7296 §2.21.4), a few times a
    /// second. Only a process that holds the gateway's epoch may say so, and this one has had all
    /// SAs of the gateway since it took it.
    pub(crate) fn answer_stray(&self, bytes: &[u8], ends: Endpoints) {
        if !self.may_send() || self.admission.stray_answers.pass(Instant::now()).is_none() {
            return;
        }
        if let Some(answer) = sa::answer_stray(bytes) {
            let _ = self.send_ike(ends, &answer);
        }
    }

    /// Has a half-open IKE SA make room for others, when it is called. If its worker has no time
    /// for that, the SA goes when its peer has waited for too long.
    pub(crate) fn give_way(&self, sa: SaId) -> GiveWay {
        let worker = self.workers.of(sa).cloned();
        Box::new(move || {
            if let Some(worker) = &worker {
                let _ = worker.try_send(Message::GiveWay(sa));
            }
        })
    }

    /// What no worker takes any more: if the gateway is being handed over, its successor gets the
    /// message that it was.
    pub(crate) fn pass_on(&self, message: Message) {
        match message {
            Message::Datagram { bytes, ends, .. } => self.pass_on_message(ends, bytes),
            Message::Newcomer(newcomer) => {
                let ends = newcomer.record.path.ends();
                if let Phase::HalfOpen(half) = newcomer.record.phase {
                    self.pass_on_message(ends, half.negotiated.init_request);
                }
            }
            _ => {}
        }
    }

    /// The same for a message that no worker has seen.
    pub(crate) fn pass_on_message(&self, ends: Endpoints, bytes: Vec<u8>) {
        let left = self.process.hold_back(self.gateway, ends, bytes);
        if left.is_some() {
            let why = "its worker has ended";
            let admission = &self.admission;
            admission.dropped(IkeDrop::NotServed, ends.local, ends.remote, &why);
        }
    }

    /// Stops serving the gateway, for good: somebody else may have it.
    pub(crate) fn go_passive(&self, why: &dyn std::fmt::Display) {
        if !self.passive.is_cancelled() {
            error!(
                event = "passive",
                gateway = self.gateway.0,
                epoch = self.epoch,
                "no longer serving: {why}"
            );
            self.stop_sending();
        }
    }

    /// Sends nothing more under this epoch, and ends.
    pub fn stop_sending(&self) {
        self.gate.shut();
        self.passive.cancel();
    }
}
