//! Checks of relaying (`docs/internals/relay.md`): a packet that arrives at a wrong member is
//! delivered, once and without a loop, and SAs end up where their packets arrive.

use crate::{
    checks::violated,
    conductor::{self, MILLI, SECOND},
    network::HostId,
    packet::Esp,
    routing::{self, Kind, Misdelivery},
    traffic,
    world::World,
};
use evergate_member::running::RunningMember;
use evergate_state::State;
use std::collections::{BTreeMap, HashMap, HashSet};

const TWICE: &str = "no packet twice";

/// The members that one packet may visit: the first, the owner, and a few later owners.
const MAX_VISITS: u8 = 6;

/// The end of a packet that has visited no host: the number of visits, and the last host.
pub(crate) const NO_VISITS: [u8; 2] = [0, u8::MAX];

/// The time for which a move must hold the packets of its SAs, less the error of a host's clock.
const HOLD: u64 = 490 * MILLI;

/// The time for which a quiet cluster must lose no misdelivered packet.
const WINDOW: u64 = SECOND;

/// The time after the faults within which there must be such a window.
const RECOVERY: u64 = 45 * SECOND;

/// The time within which SAs must follow their packets. An SA that has moved repeatedly waits for
/// minutes.
const SETTLING: u64 = 300 * SECOND;

/// Notes in a packet that a host's data plane has it, and returns the number of its visits.
pub(crate) fn visit(packet: &mut [u8], host: HostId) -> u8 {
    let Some([visits, last]) = packet.last_chunk_mut::<2>() else {
        return 0;
    };
    let host = u8::try_from(host).expect("there are few hosts");
    if *last != host {
        (*visits, *last) = (*visits + 1, host);
    }
    if *visits > MAX_VISITS {
        violated("no relay loop", &format!("visit {visits} at host {host}"));
    }
    *visits
}

/// What has become of the inner packets, by their numbers.
#[derive(Default)]
pub(crate) struct Ledger {
    encrypted: HashSet<u32>,
    duplicated: HashSet<u32>,
    accepted: HashSet<u32>,
    /// A packet that the network has duplicated, and that members have accepted twice.
    replayed: Option<u32>,
    /// The highest sequence number of each key at a shared address, and its sender.
    senders: HashMap<u64, (u64, HostId)>,
    /// The keys whose last hold on a host has ended with the time limit of a move.
    timed_out: HashSet<(u64, HostId)>,
    spis: HashSet<u32>,
    /// The time of the last packet that was the first of its SA.
    newest_sa: u64,
    /// Whether the last delivered packet of each flow was relayed.
    is_relayed: BTreeMap<u32, bool>,
}

impl Ledger {
    /// Records an ESP packet that leaves, and the number of copies that will arrive.
    pub(crate) fn sent(&mut self, esp: &Esp, copies: usize) {
        if !self.encrypted.insert(esp.number()) {
            violated(TWICE, &format!("{esp:x?} was encrypted before"));
        }
        if copies > 1 {
            self.duplicated.insert(esp.number());
        }
    }

    /// Records the time for which a host has held the packets of a key. That time is zero when a
    /// hold begins, and when the key is installed.
    pub(crate) fn held(&mut self, key: u64, host: HostId, span: u64) {
        match span >= HOLD {
            true => self.timed_out.insert((key, host)),
            false => self.timed_out.remove(&(key, host)),
        };
    }

    /// Records the sender of a packet, and returns another host that has already used a higher
    /// sequence number. Only a later owner has such numbers.
    fn later_sender(&mut self, esp: &Esp, host: HostId) -> Option<HostId> {
        let (highest, sender) = self.senders.entry(esp.key).or_insert((0, host));
        if esp.sequence >= *highest {
            (*highest, *sender) = (esp.sequence, host);
        }
        Some(*sender).filter(|sender| *sender != host)
    }

    /// Records a packet that a data plane has accepted after this many visits. If it `is_checked`,
    /// no data plane may have accepted it before.
    pub(crate) fn accepted(&mut self, esp: &Esp, visits: u8, is_checked: bool) {
        if self.spis.insert(esp.spi) {
            self.newest_sa = conductor::now();
        }
        self.is_relayed.insert(esp.flow(), visits > 1);
        if !self.accepted.insert(esp.number()) && is_checked {
            if !self.duplicated.contains(&esp.number()) {
                violated(TWICE, &format!("{esp:x?} was accepted before"));
            }
            self.replayed = Some(esp.number());
        }
    }
}

/// Reads a host's member, if it runs.
pub(crate) fn read<T>(
    world: &World,
    host: HostId,
    read: impl FnOnce(&RunningMember) -> T,
) -> Option<T> {
    let member = world.scene().hosts[host].member.clone()?;
    let value = read(&member);
    conductor::leak_foreign(member);
    Some(value)
}

/// Sums a counter over the running members.
pub(crate) fn sum(world: &World, counter: impl Fn(&RunningMember) -> u64) -> u64 {
    let members = world.scene().members;
    (0..members)
        .filter_map(|host| read(world, host, &counter))
        .sum()
}

/// Invariant 2 at a shared address: no member sends on an SA after a later owner has. The exception
/// is an owner whose move of the SA has timed out, for as long as that owner keeps its gateway.
pub(crate) fn check_sender(world: &World, esp: &Esp, host: HostId) {
    let Some(later) = world.scene().ledger.later_sender(esp, host) else {
        return;
    };
    let has_timed_out = world.scene().ledger.timed_out.contains(&(esp.key, host));
    if !has_timed_out || has_lost_gateway(world, esp, host) {
        let what = format!("host {host} sends on SPI {:08x} after {later}", esp.spi);
        violated("2, one active member", &what);
    }
}

/// Whether any member knows a later epoch of the gateway to which a host ascribes a packet's SA.
fn has_lost_gateway(world: &World, esp: &Esp, host: HostId) -> bool {
    let own_view = |state: &State| {
        let mut sas = state.sas();
        let record = sas.find(|sa| sa.children().iter().any(|c| c.spi_out == esp.spi))?;
        Some((record.gateway, state.epoch(record.gateway)))
    };
    let Some((gateway, epoch)) = read(world, host, |m| m.replica.read(own_view)).flatten() else {
        return false;
    };
    let knows_later = |m: &RunningMember| m.replica.read(|state| state.epoch(gateway) > epoch);
    sum(world, |member| u64::from(knows_later(member))) > 0
}

/// Checks that a replay has succeeded only if a takeover has lost a replay window. A handover and a
/// move pass the window on.
pub(crate) fn check_replays(world: &World) {
    let Some(number) = world.scene().ledger.replayed else {
        return;
    };
    let takeovers = sum(world, |member| {
        let any = member
            .replica
            .read(|s| s.gateways().any(|(_, g)| g.taken_over.is_some()));
        u64::from(any)
    });
    if takeovers == 0 {
        violated(TWICE, &format!("packet {number}, without a takeover"));
    }
}

/// Whether a peer's packets are relayed, although they arrive at a member that has a gateway.
fn is_misplaced(world: &World, at: usize) -> bool {
    let peer = &world.peers()[at];
    let (host, is_relayed) = {
        let scene = world.scene();
        let host = routing::proper(&scene, Kind::Esp, peer.gateway.into(), peer.address.into());
        let is_relayed = scene.ledger.is_relayed.get(&traffic::flow_from(at));
        (host, is_relayed != Some(&false))
    };
    let has_none = |host| read(world, host, |m| m.gateways.all().is_empty()) == Some(true);
    is_relayed && !host.is_some_and(has_none)
}

/// Waits until every SA is where its packets arrive.
pub(crate) fn expect_settling(world: &World) {
    let end = conductor::now() + SETTLING;
    while let Some(at) = (0..world.peers().len()).find(|at| is_misplaced(world, *at)) {
        if conductor::now() > end {
            let what = format!("the packets of peer{} are still relayed", at + 1);
            violated("SAs follow their packets", &what);
        }
        world.run_until(conductor::now() + 200 * MILLI);
    }
}

/// Misdelivers every packet of a cluster without other faults. There must be a window in which no
/// packet is lost or relayed twice, and a rekey must succeed.
pub(crate) fn expect_relaying(world: &World) {
    world.count("total misdelivery");
    world.scene().has_bursts = false;
    world.scene().routing.misdelivery = Some(Misdelivery::TOTAL);
    let began = conductor::now();
    let mut flaw = window(world);
    // A new SA at the very beginning may come from a rekey that was not misdelivered.
    while flaw.is_some() || world.scene().ledger.newest_sa < began + WINDOW {
        if conductor::now() > began + RECOVERY {
            let what = flaw.as_deref().unwrap_or("no rekey succeeds");
            violated("misdelivered packets arrive", what);
        }
        match flaw {
            Some(_) => flaw = window(world),
            None => world.run_until(conductor::now() + 100 * MILLI),
        }
    }
    world.scene().routing.misdelivery = None;
}

/// Runs for a window, and describes what was wrong with its packets.
fn window(world: &World) -> Option<String> {
    let counts = || {
        let relayed = sum(world, |member| {
            let sent = member.gateways.relay_counts().sent;
            sent.esp + sent.ike + sent.protected
        });
        (relayed, world.scene().routing.routed.iter().sum::<u64>())
    };
    let before = counts();
    let first = world.scene().ids + 1;
    world.run_until(conductor::now() + WINDOW);
    let last = world.scene().ids;
    world.run_until(conductor::now() + 250 * MILLI + world.layout.round_trip);
    let after = counts();
    let relayed = after.0.saturating_sub(before.0);
    let routed = after.1 - before.1;
    let scene = world.scene();
    let lost = (first..=last).filter(|number| !scene.ledger.accepted.contains(number));
    match lost.count() {
        // The margin is for the packets that were queued when the window began.
        0 if relayed <= routed + routed / 10 => None,
        0 => Some(format!("{routed} packets were relayed {relayed} times")),
        lost => Some(format!("{lost} of {} are lost", last + 1 - first)),
    }
}
