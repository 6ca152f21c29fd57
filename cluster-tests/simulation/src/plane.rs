//! A data plane that follows the contract without encrypting: each packet names the key and
//! sequence number that it would use.

use crate::{
    conductor::{self, Pid, Random},
    network::HostId,
    packet::{Esp, Inner},
    relaying, secrecy,
    world::{Datagram, world},
};
use evergate_dataplane::{
    Activation, ActivityMarker, Capabilities, ChildSa, ChildStats, DataPlane, DatagramKind,
    Directory, HeldPacket, Hold, HoldScope, Holds, OuterDatagram, OuterEndpoints, PlaneError,
    PlaneEvent, StandbyPlane, Totals, Via,
};
use evergate_host::protection::ProtectedPrefix;
use evergate_model::{Endpoints, Lane, TcpEnd, selector::TrafficSelector};
use evergate_sync::{Mutex, MutexGuard};
use ipnet::IpNet;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    ops::Range,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::sync::mpsc;

/// Low-water mark below which more sequence numbers are requested.
const LOW: u64 = 1 << 20;

/// Maximum sequence numbers that one packet consumes, to simulate a burst.
const BURST: u64 = 200_000;

/// The packet rate that is reported. It is low, so that extensions are small and frequent.
const RATE: u64 = 20_000;

/// Returns a hash that identifies a key.
fn name_of(key: &[u8]) -> u64 {
    key.iter().fold(0xcbf2_9ce4_8422_2325, |digest, byte| {
        (digest ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

struct Installed {
    sa: ChildSa,
    /// Position in the order of installation or activation.
    order: u64,
    since: u64,
    numbers: VecDeque<Range<u64>>,
    told_low: bool,
    edge: u64,
    activity: ActivityMarker,
    seen: BTreeSet<u64>,
    received: bool,
    /// Whether it was installed as the standby SA of a rekey by the other end.
    was_standby: bool,
    /// The start of a hold that has begun after the installation. Only a move resumes such a hold.
    held_since: Option<u64>,
    /// The member that has relayed the last authentic packet.
    via: Option<Via>,
    stats: ChildStats,
    /// End of the grace period after removal, during which the SA only receives.
    removed: Option<u64>,
}

impl Installed {
    fn left(&self) -> u64 {
        self.numbers.iter().map(|r| r.end - r.start).sum()
    }

    /// Takes a sequence number, skipping up to `skip` others.
    fn take(&mut self, skip: u64) -> Option<u64> {
        let range = self.numbers.front_mut()?;
        let skip = skip.min(range.end - range.start - 1);
        let number = range.start + skip;
        range.start = number + 1;
        if range.is_empty() {
            self.numbers.pop_front();
        }
        Some(number)
    }

    /// Whether a packet is new (RFC 4303 §3.4.3).
    fn admits(&mut self, sequence: u64) -> bool {
        let window = u64::from(self.sa.replay_window);
        if sequence + window <= self.edge || self.sa.replay_edge.is_some_and(|e| sequence <= e) {
            return false;
        }
        if !self.seen.insert(sequence) {
            return false;
        }
        self.edge = self.edge.max(sequence);
        self.activity.mark();
        let floor = self.edge.saturating_sub(window);
        self.seen = self.seen.split_off(&floor);
        true
    }

    fn covers(&self, from: Ipv4Addr, to: Ipv4Addr) -> bool {
        let within = |all: &[TrafficSelector], address: Ipv4Addr| {
            all.iter().any(|s| s.matches(address.into(), 17, Some(9)))
        };
        within(&self.sa.local_ts, from) && within(&self.sa.remote_ts, to)
    }
}

#[derive(Default)]
struct Content {
    children: BTreeMap<u32, Installed>,
    preinstalled: BTreeMap<u32, ChildSa>,
    order: u64,
    holds: Holds,
}

impl Content {
    /// The inbound SPI of the Child SA that sends a packet.
    fn sender_of(&self, packet: &Inner) -> Option<u32> {
        let now = conductor::now();
        let sends = |c: &&Installed| {
            c.sa.outbound_active && c.removed.is_none() && c.covers(packet.from, packet.to)
        };
        let best = self.children.values().filter(sends).min_by_key(|c| {
            let gives_way = u64::try_from(c.sa.defer_for.as_nanos()).unwrap_or(u64::MAX);
            let yields = !c.received && now < c.since.saturating_add(gives_way);
            (yields, Reverse((c.sa.created_at, c.order)))
        });
        best.map(|c| c.sa.spi_in)
    }
}

/// The data plane of one process.
pub(crate) struct Plane {
    host: HostId,
    process: Pid,
    events: mpsc::Sender<PlaneEvent>,
    content: Mutex<Content>,
    directory: Directory,
}

impl Plane {
    pub(crate) fn new(host: HostId, process: Pid, events: mpsc::Sender<PlaneEvent>) -> Self {
        Self {
            host,
            process,
            events,
            content: Mutex::default(),
            directory: Directory::default(),
        }
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.content.lock()
    }

    fn wall_clock(&self) -> SystemTime {
        let (_, wall) = conductor::clocks_of(self.process);
        SystemTime::UNIX_EPOCH + Duration::from_nanos(wall)
    }

    fn boot_time(&self) -> Duration {
        Duration::from_nanos(conductor::clocks_of(self.process).0)
    }

    /// The inbound keys of the Child SAs that come from a rekey by the other end, and send now.
    pub(crate) fn promoted_keys(&self) -> Vec<u64> {
        let content = self.content();
        let children = content.children.values();
        let promoted = children.filter(|c| c.was_standby && c.sa.outbound_active);
        promoted.map(|c| name_of(&c.sa.key_in)).collect()
    }

    /// Handles an inner packet from the protected network, or one that `is_fed`. Returns the
    /// datagram to send, if any.
    pub(crate) fn outbound(
        &self,
        mut packet: Inner,
        is_fed: bool,
        random: &mut Random,
    ) -> Option<Datagram> {
        relaying::visit(&mut packet.visits, self.host);
        let skip = if world().scene().has_bursts {
            random.below(BURST)
        } else {
            0
        };
        let boot = self.boot_time();
        let wall = self.wall_clock();
        let mut content = self.content();
        let holds = content.holds.clone();
        let local = content.sender_of(&packet);
        let lane = Lane::default();
        let selectors = packet.selectors();
        if let Some(queue) = self
            .directory
            .queue_for(lane, &selectors, local, &holds, is_fed, boot)
        {
            drop(content);
            queue.push(HeldPacket::Clear(packet.to_bytes()));
            return None;
        }
        let child = content.children.get_mut(&local?)?;
        let hold = holds.of(child.sa.outer.local.ip());
        if let Some(hold) = hold.or_else(|| holds.of_child(child.sa.spi_in)) {
            drop(content);
            hold.push(HeldPacket::Clear(packet.to_bytes()));
            return None;
        }
        if !child.sa.gate.is_open(boot) {
            return None;
        }
        let sequence = child.take(skip)?;
        child.stats.packets_out += 1;
        child.stats.last_outbound = Some(wall);
        let low = (child.left() < LOW && !child.told_low).then_some(child.sa.spi_in);
        child.told_low |= low.is_some();
        let remaining = child.left();
        let esp = Esp {
            spi: child.sa.spi_out,
            key: name_of(&child.sa.key_out),
            sequence,
            id: packet.id,
            from: packet.from,
            to: packet.to,
        };
        let local = child.sa.outer.local;
        let remote = child.sa.outer.remote;
        drop(content);
        if let Some(spi_in) = low {
            self.tell(PlaneEvent::LowReservation {
                spi_in,
                remaining,
                rate: RATE,
            });
        }
        Some(Datagram {
            host: self.host,
            local,
            remote,
            esp: Some(esp),
            bytes: esp.to_bytes(),
        })
    }

    /// Handles a datagram for the address of any gateway, whether or not this host holds it.
    pub(crate) fn receive(&self, datagram: Datagram) {
        let datagram = OuterDatagram {
            kind: datagram
                .esp
                .map_or(DatagramKind::Ike, |_| DatagramKind::Esp),
            // Swap the ends to get the receiver's view.
            local: datagram.remote,
            remote: datagram.local,
            traffic_class: 0,
            bytes: datagram.bytes,
            via: None,
        };
        self.inbound(datagram, false);
    }

    fn inbound(&self, mut datagram: OuterDatagram, is_fed: bool) {
        let visits = (datagram.kind != DatagramKind::Ike)
            .then(|| relaying::visit(&mut datagram.bytes, self.host));
        let holds = self.content().holds.clone();
        match (holds.of(datagram.local.ip()), visits) {
            (Some(hold), _) => hold.push(HeldPacket::Outer(datagram)),
            (None, Some(visits)) => self.esp(datagram, &holds, is_fed, visits),
            (None, None) => self.tell(PlaneEvent::Ike {
                ends: Endpoints::udp(datagram.local, datagram.remote),
                bytes: datagram.bytes,
            }),
        }
    }

    fn tell(&self, event: PlaneEvent) {
        // As the contract specifies, events are dropped when the queue is full.
        let _ = self.events.try_send(event);
    }

    fn esp(&self, datagram: OuterDatagram, holds: &Holds, is_fed: bool, visits: u8) {
        let Some(esp) = Esp::parse(&datagram.bytes) else {
            return;
        };
        if let Some(hold) = holds.of_child(esp.spi) {
            return hold.push(HeldPacket::Outer(datagram));
        }
        let wall = self.wall_clock();
        let now = conductor::now();
        let mut content = self.content();
        content
            .children
            .retain(|_, c| c.removed.is_none_or(|until| now < until));
        let Some(child) = content.children.get_mut(&esp.spi) else {
            drop(content);
            let spi = esp.spi;
            let local = datagram.local;
            let remote = datagram.remote;
            if is_fed || !self.directory.relay_esp(spi, holds, || datagram) {
                self.tell(PlaneEvent::UnknownSpi { spi, local, remote });
            }
            return;
        };
        if !child.sa.gate.is_open(evergate_host::boot_time()) {
            return;
        }
        let authentic = name_of(&child.sa.key_in) == esp.key;
        if !authentic || !child.admits(esp.sequence) || !child.covers(esp.to, esp.from) {
            return;
        }
        child.sa.outbound_active |= !child.received && !child.sa.defer_for.is_zero();
        child.received = true;
        child.stats.packets_in += 1;
        child.stats.last_inbound = Some(wall);
        let has_turned = child.removed.is_none() && child.via != datagram.via;
        child.via = datagram.via;
        drop(content);
        if has_turned {
            self.directory.note_arrival(esp.spi, datagram.via);
        }
        world().delivered(self.host, esp, visits);
    }

    /// Notes that a hold begins at a time, or that it ends, and tells the ledger its duration.
    fn time_hold(&self, scope: &HoldScope, begins: Option<u64>) {
        for spi_in in &scope.children {
            let note = |child: &mut Installed, _| {
                let since = std::mem::replace(&mut child.held_since, begins);
                let span = begins.or(since).map_or(0, |at| conductor::now() - at);
                (name_of(&child.sa.key_out), span)
            };
            if let Ok((key, span)) = self.with(*spi_in, note) {
                world().scene().ledger.held(key, self.host, span);
            }
        }
    }

    fn with<T>(
        &self,
        spi_in: u32,
        work: impl FnOnce(&mut Installed, u64) -> T,
    ) -> Result<T, PlaneError> {
        let mut content = self.content();
        content.order += 1;
        let order = content.order;
        let child = content
            .children
            .get_mut(&spi_in)
            .filter(|c| c.removed.is_none());
        let child = child.ok_or(PlaneError::NoSuchChild(spi_in))?;
        Ok(work(child, order))
    }
}

impl StandbyPlane for Plane {
    fn preinstall(&self, child: ChildSa) -> Result<(), PlaneError> {
        let spi_in = child.spi_in;
        if self.stats(spi_in).is_some() || self.content().preinstalled.contains_key(&spi_in) {
            return Err(PlaneError::SpiInUse(spi_in));
        }
        self.content().preinstalled.insert(spi_in, child);
        Ok(())
    }

    fn activate(&self, spi_in: u32, activation: Activation) -> Result<(), PlaneError> {
        let child = self.content().preinstalled.get(&spi_in).cloned();
        let child = child.ok_or(PlaneError::NoSuchChild(spi_in))?;
        self.install(child.with(activation))
    }

    fn set_source_hint(&self, _: u32, _: IpAddr) {}

    fn discard(&self, spi_in: u32) {
        self.content().preinstalled.remove(&spi_in);
    }
}

impl DataPlane for Plane {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            name: "simulation",
            encryption: &[],
            esn: true,
            max_replay_window: 4096,
            udp_encapsulation: true,
            plain_esp: true,
            wesp: false,
            aliases: false,
            transport_mode: true,
            iptfs: true,
            tcp: false,
            marks: false,
            offload: false,
            holds_esp: true,
        }
    }

    fn install(&self, sa: ChildSa) -> Result<(), PlaneError> {
        conductor::point();
        let spi_in = sa.spi_in;
        secrecy::learn(&sa.key_out);
        secrecy::learn(&sa.key_in);
        world().reserved(self.host, name_of(&sa.key_out), &sa.reservation);
        (world().scene().ledger).held(name_of(&sa.key_out), self.host, 0);
        let now = conductor::now();
        let mut content = self.content();
        let free = |c: &Installed| c.removed.is_some_and(|until| until <= now);
        if content.children.get(&spi_in).is_some_and(|c| !free(c)) {
            return Err(PlaneError::SpiInUse(spi_in));
        }
        content.preinstalled.remove(&spi_in);
        content.order += 1;
        let numbers = match sa.reservation.is_empty() {
            true => VecDeque::new(),
            false => VecDeque::from([sa.reservation.clone()]),
        };
        let child = Installed {
            order: content.order,
            since: now,
            numbers,
            told_low: false,
            edge: sa.replay_edge.unwrap_or(0),
            activity: sa.activity.marker(spi_in),
            seen: BTreeSet::new(),
            received: false,
            was_standby: !sa.outbound_active && !sa.defer_for.is_zero(),
            held_since: None,
            via: None,
            stats: ChildStats::default(),
            removed: None,
            sa,
        };
        content.children.insert(spi_in, child);
        Ok(())
    }

    fn standby(&self) -> Option<&dyn StandbyPlane> {
        Some(self)
    }

    fn set_outbound(&self, spi_in: u32, active: bool) -> Result<(), PlaneError> {
        self.with(spi_in, |child, order| {
            if active && !child.sa.outbound_active {
                child.order = order;
            }
            child.sa.outbound_active = active;
            child.sa.defer_for = Duration::ZERO;
        })
    }

    fn move_child(&self, spi_in: u32, outer: OuterEndpoints) -> Result<(), PlaneError> {
        self.with(spi_in, |child, _| child.sa.outer = outer)
    }

    fn remove(&self, spi_in: u32, grace: Duration) -> Result<(), PlaneError> {
        let grace = u64::try_from(grace.as_nanos()).unwrap_or(u64::MAX);
        let until = conductor::now().saturating_add(grace);
        self.with(spi_in, |child, _| {
            child.removed = Some(until);
            child.sa.outbound_active = false;
        })?;
        self.directory.note_arrival(spi_in, None);
        Ok(())
    }

    fn extend(&self, spi_in: u32, range: Range<u64>) -> Result<(), PlaneError> {
        let key = self.with(spi_in, |child, _| {
            child.told_low = false;
            child.numbers.push_back(range.clone());
            name_of(&child.sa.key_out)
        })?;
        world().reserved(self.host, key, &range);
        Ok(())
    }

    fn skip(&self, spi_in: u32, count: u64) -> Result<(), PlaneError> {
        self.with(spi_in, |child, _| {
            let target = child.numbers.front().map_or(0, |r| r.start + count);
            child.numbers.retain_mut(|range| {
                range.start = range.start.max(target);
                range.start < range.end
            });
            child.numbers.is_empty()
        })
        .map(|exhausted| {
            if exhausted {
                self.tell(PlaneEvent::LowReservation {
                    spi_in,
                    remaining: 0,
                    rate: RATE,
                });
            }
        })
    }

    fn raise_replay_edge(&self, spi_in: u32, edge: u64) -> Result<(), PlaneError> {
        self.with(spi_in, |child, _| {
            child.sa.replay_edge = child.sa.replay_edge.max(Some(edge));
            child.edge = child.edge.max(edge);
            child.activity.mark();
        })
    }

    fn stats(&self, spi_in: u32) -> Option<ChildStats> {
        let content = self.content();
        let child = content
            .children
            .get(&spi_in)
            .filter(|c| c.removed.is_none())?;
        Some(ChildStats {
            remaining: child.left(),
            next_sequence: child.numbers.front().map(|r| r.start),
            replay_edge: child.edge,
            outbound_active: child.sa.outbound_active,
            ..child.stats.clone()
        })
    }

    fn replay_edges(&self, spis: &[u32]) -> Vec<(u32, u64)> {
        let content = self.content();
        let received = content
            .children
            .iter()
            .filter(|(spi, c)| c.edge > 0 && spis.contains(spi));
        received.map(|(spi, c)| (*spi, c.edge)).collect()
    }

    fn totals(&self) -> Totals {
        Totals::default()
    }

    fn protect(&self, _: Vec<ProtectedPrefix>) -> Result<(), PlaneError> {
        Ok(())
    }

    fn protect_more(&self, _: &[ProtectedPrefix]) -> Result<(), PlaneError> {
        Ok(())
    }

    fn unprotect(&self, _: &[IpNet]) -> Result<(), PlaneError> {
        Ok(())
    }

    fn assign_address(&self, address: IpAddr) -> Result<(), PlaneError> {
        world().assigned(self.host, address, true);
        Ok(())
    }

    fn release_address(&self, address: IpAddr) -> Result<(), PlaneError> {
        world().assigned(self.host, address, false);
        Ok(())
    }

    fn send_ike(&self, ends: Endpoints, message: &[u8]) -> Result<(), PlaneError> {
        conductor::point();
        world().send(Datagram {
            host: self.host,
            local: ends.local,
            remote: ends.remote,
            esp: None,
            bytes: message.to_vec(),
        });
        Ok(())
    }

    fn claim(&self, _: u64, _: SocketAddr, _: SocketAddr, _: TcpEnd) {}

    fn release_claim(&self, _: u64) {}

    fn keepalive(&self, _: SocketAddr, _: SocketAddr) -> Result<(), PlaneError> {
        Ok(())
    }

    fn queue(&self) -> Arc<Hold> {
        Arc::default()
    }

    fn directory(&self) -> Option<&Directory> {
        Some(&self.directory)
    }

    fn hold(&self, scope: &HoldScope, hold: &Arc<Hold>) {
        self.content().holds.insert(scope, hold);
        self.time_hold(scope, Some(conductor::now()));
    }

    fn unhold(&self, scope: &HoldScope, hold: &Arc<Hold>) {
        self.content().holds.remove(scope, hold);
    }

    fn resume(&self, scope: &HoldScope, hold: &Arc<Hold>) {
        self.unhold(scope, hold);
        self.time_hold(scope, None);
        self.feed(hold.take(usize::MAX));
    }

    fn feed(&self, packets: Vec<HeldPacket>) {
        for packet in packets {
            match packet {
                HeldPacket::Outer(datagram) => self.inbound(datagram, true),
                HeldPacket::Clear(bytes) => {
                    let packet = Inner::parse(&bytes).expect("a packet of a simulated plane");
                    let mut random = Random::new(packet.id);
                    if let Some(datagram) = self.outbound(packet, true, &mut random) {
                        world().leave(datagram, false);
                    }
                }
                // There are no lanes, and no return paths without TCP and forwarded addresses.
                HeldPacket::InLane(..) | HeldPacket::Reply(_) | HeldPacket::Event(_) => {}
            }
        }
        self.directory.note_drained();
    }

    fn lost_in_handover(&self, _: usize) {}

    fn source_to(&self, from: Option<IpAddr>, _: IpAddr) -> Option<IpAddr> {
        from.or_else(|| world().address_of(self.host))
    }

    fn shutdown(&self) {}
}
