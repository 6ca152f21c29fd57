//! A peer that resists the end of its SAs, the operator who ends them, and the check of
//! invariant 11.
//!
//! The peer is a real standalone member. The world adds what that would never do, with the keys
//! that the cluster has for it: it withholds Deletes, and asks for Message ID synchronisations.

use crate::{
    checks::{self, violated},
    conductor::{self, MILLI, Pid, Random, SECOND},
    host::Order,
    network::HostId,
    script::{self, Act},
    world::{Datagram, Event, World},
};
use evergate_ike::{
    crypto,
    record::{AnyPhase, CloseReason, Phase, Record, Role},
    wire::{ExchangeType, Header, Message, Notify, NotifyType, Payload, Protocol},
};
use evergate_model::{SaId, UnixMillis};
use evergate_state::{SaKey, State};
use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

/// The time for which a process may carry packets of an SA after it has applied its termination.
const BOUND: u64 = 2 * SECOND;

/// The time that a process gets after a pause, to notice what has become due meanwhile.
const WAKING: u64 = 50 * MILLI;

/// The interval between the steps of a resistance.
const STEP: u64 = 100 * MILLI;

/// The steps at which the operator terminates. The first attempt may find no majority.
const TERMINATIONS: [u32; 2] = [5, 25];

/// The step at which the peer gives up. It is set up anew then, and so must get a new tunnel.
const LAST_STEP: u32 = 65;

/// Names an IKE SA together with all that rekeys make of it: by the time of its authentication.
type Session = UnixMillis;

/// What is known of the SAs of the peer that resists.
#[derive(Default)]
pub(crate) struct Resistance {
    /// Its host, while it resists.
    host: Option<HostId>,
    /// The cluster's records of its IKE SAs, as they were last seen open.
    records: BTreeMap<SaId, Arc<Record>>,
    /// The session of each Child SA, by both of its SPIs.
    children: BTreeMap<u32, Session>,
    /// The IKE SAs whose termination some member has applied.
    terminated: BTreeMap<SaId, Session>,
    /// When each process was first seen to have applied the termination of a session.
    known: BTreeMap<(Pid, Session), u64>,
    /// When an operator was told that a Child SA has ended, by both of its SPIs.
    confirmed: BTreeMap<u32, u64>,
}

impl Resistance {
    /// Checks invariant 11 for an ESP packet that a process sends or accepts.
    pub(crate) fn carried(&self, process: Pid, spi: u32) {
        let known = |session: &Session| self.known.get(&(process, *session));
        let applied = self.children.get(&spi).and_then(known);
        let Some(since) = applied.into_iter().chain(self.confirmed.get(&spi)).min() else {
            return;
        };
        let after = conductor::now() - since;
        if after > BOUND && conductor::since_pause(process).is_none_or(|awake| awake > WAKING) {
            let what = format!(
                "process {process} carries SPI {spi:08x}, {} ms after its termination",
                after / MILLI
            );
            violated("11, what is taken away is gone", &what);
        }
    }

    /// Notes that a termination of the Child SAs with these SPIs has reported success. It binds
    /// every process from then on, whatever that process knows.
    pub(crate) fn confirm(&mut self, spis: Vec<u32>) {
        self.confirmed
            .extend(spis.into_iter().map(|spi| (spi, conductor::now())));
    }

    /// Whether a datagram for `host` is a Delete that the peer ignores.
    pub(crate) fn ignores(&self, host: HostId, datagram: &Datagram) -> bool {
        let is_ike = self.host == Some(host) && datagram.esp.is_none();
        let payloads = is_ike.then(|| self.request_in(&datagram.bytes)).flatten();
        payloads.is_some_and(|all| all.iter().any(|p| matches!(p, Payload::Delete(_))))
    }

    /// The payloads of a request of the cluster.
    fn request_in(&self, bytes: &[u8]) -> Option<Vec<Payload>> {
        let message = Message::parse(bytes)
            .ok()
            .filter(|m| !m.header.is_response)?;
        checks::open(
            self.records.get(&checks::sender_of(&message.header))?,
            &message,
        )
    }

    /// Takes note of what a member's state says about the peer. Returns the peer's open records.
    fn observe(&mut self, state: &State, process: Pid, peer: &str) -> Vec<Arc<Record>> {
        let is_terminated = |sa| {
            let ending = state.ending(SaKey::Ike(sa));
            ending.is_some_and(|deadline| deadline.reason == CloseReason::DeletedByUs)
        };
        let mut open = Vec::new();
        for record in state.sas() {
            let established = record.phase.established();
            let Some(e) = established.filter(|e| e.remote_id.to_string() == peer) else {
                continue;
            };
            let spis = e.children.iter().flat_map(|c| [c.spi_in, c.spi_out]);
            self.children.extend(spis.map(|spi| (spi, e.authenticated)));
            self.records.insert(record.id, Arc::clone(record));
            if is_terminated(record.id) {
                self.terminated.insert(record.id, e.authenticated);
            }
            open.push(Arc::clone(record));
        }
        for (sa, session) in &self.terminated {
            let is_closed = state
                .sa(*sa)
                .is_some_and(|r| matches!(r.phase, Phase::Closed(_)));
            if is_closed || is_terminated(*sa) {
                let known = self.known.entry((process, *session));
                known.or_insert(conductor::now());
            }
        }
        open
    }
}

/// Draws a resistance that begins before `to`, for a third of the seeds. Only a peer that initiates
/// resists, because the cluster does not bring back a tunnel that its operator has terminated.
pub(crate) fn draw(world: &World, to: u64, random: &mut Random) -> Option<(u64, Act)> {
    let peer = world.peers().iter().position(|peer| !peer.called)?;
    let at = random.below(to - 2 * SECOND);
    random
        .one_in(3)
        .then_some((at, Act::Resist { peer, step: 0 }))
}

/// Performs one step of a peer's resistance, and schedules the next.
pub(crate) fn step(world: &World, peer: usize, step: u32) {
    let host = world.scene().members + peer;
    if step == LAST_STEP {
        return give_up(world, host);
    }
    let next = Act::Resist {
        peer,
        step: step + 1,
    };
    world.schedule(conductor::now() + STEP, Event::Act(next));
    let (name, owner) = {
        let mut scene = world.scene();
        scene.resistance.host = Some(host);
        let gateway = IpAddr::from(world.peers()[peer].gateway);
        (
            scene.hosts[host].name.clone(),
            scene.taken.get(&gateway).copied(),
        )
    };
    let records = observe_members(world, &name, owner);
    match step % 6 {
        1 => script::order(world, host, Order::RekeyChild),
        4 => script::order(world, host, Order::RekeyIke),
        _ => records
            .iter()
            .for_each(|record| synchronise(world, host, record)),
    }
    if TERMINATIONS.contains(&step) && world.scene().resistance.terminated.is_empty() {
        script::ask_any(world, || Order::Terminate(name.clone()));
        if let Some(owner) = owner {
            perhaps_kill(world, owner);
        }
    }
}

/// Observes all members that are awake. Returns the peer's open records at `owner`.
fn observe_members(world: &World, peer: &str, owner: Option<HostId>) -> Vec<Arc<Record>> {
    let (mut resistance, owner) = {
        let mut scene = world.scene();
        let owner = owner.and_then(|host| scene.hosts[host].process);
        (std::mem::take(&mut scene.resistance), owner)
    };
    let mut records = Vec::new();
    for (member, process) in world.running() {
        if conductor::paused_until(process).is_none() {
            let open = member
                .replica
                .read(|state| resistance.observe(state, process, peer));
            records.extend(open.into_iter().filter(|_| owner == Some(process)));
        }
        conductor::leak_foreign(member);
    }
    world.scene().resistance = resistance;
    records
}

/// In half of the cases, kills the owner before the deadline or soon after it.
fn perhaps_kill(world: &World, host: HostId) {
    let mut random = Random::new(world.scene().random.next());
    if random.one_in(2) {
        let at = random.below(1200 * MILLI);
        let machine = random.one_in(3);
        world.schedule(
            conductor::now() + at,
            Event::Act(Act::Kill { host, machine }),
        );
    }
}

/// Asks the cluster to synchronise Message IDs (RFC 6311 §5.1), in the peer's name. The peer's next
/// Message ID stays as it is, so that its rekeys go on.
fn synchronise(world: &World, host: HostId, record: &Record) {
    let Some(e) = record.phase.established().filter(|e| e.message_id_sync) else {
        return;
    };
    let (initiator_spi, responder_spi, key) = match record.role {
        Role::Initiator => (record.id.0, record.remote_spi, &e.keys.er),
        Role::Responder => (record.remote_spi, record.id.0, &e.keys.ei),
    };
    let header = Header {
        initiator_spi,
        responder_spi,
        minor_version: 0,
        exchange: ExchangeType::INFORMATIONAL,
        from_initiator: record.role == Role::Responder,
        is_response: false,
        higher_version: false,
        message_id: 0,
    };
    let iv = world.scene().random.next().to_be_bytes();
    let request = Payload::Notify(Notify {
        protocol: Protocol::NONE,
        spi: Vec::new(),
        kind: NotifyType::IKEV2_MESSAGE_ID_SYNC,
        data: [&iv[..4], &record.inbound.end().to_be_bytes(), &[0; 4]].concat(),
    });
    let datagram = Datagram {
        host,
        local: record.path.remote,
        remote: record.path.local,
        esp: None,
        bytes: crypto::seal(e.suite.cipher(), key, iv, &header, &[request]),
    };
    world.schedule(conductor::now() + MILLI, Event::Arrival(datagram));
}

/// Replaces the peer by a new device, which knows no SA.
pub(crate) fn give_up(world: &World, host: HostId) {
    Act::Kill {
        host,
        machine: true,
    }
    .perform(world);
    let mut scene = world.scene();
    scene.hosts[host].disk.wipe();
    scene.resistance.host = None;
}
