//! Masquerading of packets out of tunnels.
//!
//! A flow gets an address of the peer's virtual gateway where it can, because that address moves
//! with the gateway, and the flow then survives a takeover. Otherwise it gets the host's own.
//!
//! The source of a packet tells its gateway. Every member knows the peers of all gateways in
//! advance, so a takeover only adds a few rules that lead to the gateway's chain.

mod table;
#[cfg(test)]
mod tests;

use crate::{
    AddressSide, HostError,
    nftables::{Expression, LastingTable, PortRange, TablePurpose},
    refused,
};
use evergate_model::GatewayId;
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet},
    io, mem,
    net::IpAddr,
};

/// Single addresses per transaction, sized to fit the socket buffer.
const AT_ONCE: usize = 400;
const ESP: u8 = 50;
const WESP: u8 = 141;
const UDP: u8 = 17;

/// An address of a virtual gateway that flows can get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewaySource {
    /// The address.
    pub address: IpAddr,
    /// Whether it is an outer or an inner address.
    pub side: AddressSide,
    /// The device that has the address while this member serves the gateway.
    pub device: String,
}

/// The settings that change only with the policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasqueradeSettings {
    /// Whether all packets out of the member's tunnel device are masqueraded, whatever their
    /// source.
    pub all: bool,
    /// The devices of route-based tunnels.
    pub interfaces: Vec<String>,
    /// The networks that the gateways protect.
    pub protected: Vec<IpNet>,
    /// The gateways that have addresses to give.
    pub gateways: BTreeMap<GatewayId, Vec<GatewaySource>>,
    /// The ports that flows may get: see [`free_ports`].
    pub ports: PortRange,
}

/// The longest range of unprivileged ports without any of `own`, at which peers reach the gateway.
/// A flow that had one of those would get the packets that its destination sends to the gateway.
pub fn free_ports(own: impl IntoIterator<Item = u16>) -> PortRange {
    let own = own.into_iter().map(u32::from).filter(|port| *port > 1023);
    let bounds: BTreeSet<u32> = own.chain([1023, 1 << 16]).collect();
    let gaps = bounds.iter().zip(bounds.iter().skip(1));
    let widest = gaps.max_by_key(|(below, above)| *above - *below);
    let port = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
    widest.map_or((1024, u16::MAX), |(below, above)| {
        (port(below + 1), port(above - 1))
    })
}

/// The rules that translate the source of the flows that meet `condition`, without taking the
/// gateway's IKE or ESP. ESP has no ports, so it is dropped; IKE finds the NAT and uses UDP.
pub(crate) fn sparing_ipsec<'a>(
    condition: &[Expression<'a>],
    ports: PortRange,
    translate: impl Fn(Option<PortRange>) -> Expression<'a>,
) -> [Vec<Expression<'a>>; 4] {
    use Expression as E;
    let rule = |rest: &[E<'a>]| [condition, rest].concat();
    [
        rule(&[E::L4Proto(ESP), E::Count, E::Drop]),
        rule(&[E::L4Proto(WESP), E::Count, E::Drop]),
        rule(&[E::L4Proto(UDP), translate(Some(ports))]),
        rule(&[translate(None)]),
    ]
}

/// The table, in the network namespace of the thread that first applies it. The setters only note
/// what is wanted, and [`Self::apply`] tells the kernel what has changed.
pub struct Masquerade {
    table: LastingTable,
    tun: String,
    settings: Option<MasqueradeSettings>,
    sources: Vec<IpNet>,
    served: BTreeSet<GatewayId>,
    /// The peers' networks, each with the number of IKE SAs that have it.
    peers: BTreeMap<GatewayId, PeerNetworks>,
    pending: Pending,
}

/// Single addresses change one by one in the kernel, and wider networks all at once.
#[derive(Default)]
struct PeerNetworks {
    hosts: BTreeMap<IpNet, usize>,
    wider: BTreeMap<IpNet, usize>,
}

/// The parts that the kernel does not have yet.
#[derive(Default)]
struct Pending {
    everything: bool,
    sources: bool,
    served: bool,
    hosts: BTreeSet<(GatewayId, IpNet)>,
    wider: BTreeSet<GatewayId>,
}

impl Masquerade {
    /// Describes the table of the member with this tunnel device. Changes nothing yet.
    pub fn new(tun: &str) -> Self {
        Self {
            table: LastingTable::new(TablePurpose::Masquerade, tun),
            tun: tun.to_owned(),
            settings: None,
            sources: Vec::new(),
            served: BTreeSet::new(),
            peers: BTreeMap::new(),
            pending: Pending {
                everything: true,
                ..Pending::default()
            },
        }
    }

    /// Without settings there is no table, because NAT makes the kernel track all connections.
    pub fn set_settings(&mut self, settings: Option<MasqueradeSettings>) {
        self.pending.everything |= self.settings != settings;
        self.settings = settings;
    }

    /// Sets the addresses whose packets are masqueraded, from whichever device they come.
    pub fn set_sources(&mut self, sources: Vec<IpNet>) {
        self.pending.sources |= self.sources != sources;
        self.sources = sources;
    }

    /// Sets the gateways that this member serves, or is about to. Only their addresses are given.
    pub fn set_served(&mut self, served: BTreeSet<GatewayId>) {
        self.pending.served |= self.served != served;
        self.served = served;
    }

    /// Notes that an IKE SA of this gateway has got this remote network, or has lost it. That
    /// matters only while the member serves several gateways.
    pub fn note_peer(&mut self, gateway: GatewayId, network: IpNet, has: bool) {
        let peers = self.peers.entry(gateway).or_default();
        let is_host = network.prefix_len() == network.max_prefix_len();
        let counts = match is_host {
            true => &mut peers.hosts,
            false => &mut peers.wider,
        };
        let before = counts.remove(&network).unwrap_or(0);
        let after = if has {
            before + 1
        } else {
            before.saturating_sub(1)
        };
        if after > 0 {
            counts.insert(network, after);
        }
        if (before == 0) == (after == 0) {
            return;
        }
        match is_host {
            true => self.pending.hosts.insert((gateway, network)),
            false => self.pending.wider.insert(gateway),
        };
    }

    /// Whether another program has removed the table. If so, [`Self::apply`] makes it again.
    pub fn notice_loss(&mut self) -> bool {
        let is_lost = !self.pending.everything && self.table.is_gone();
        self.pending.everything |= is_lost;
        is_lost
    }

    /// Brings the kernel up to date. Existing flows keep their translation.
    ///
    /// # Errors
    /// If the kernel refuses. The next call then replaces the whole table.
    pub fn apply(&mut self) -> Result<(), HostError> {
        let pending = mem::take(&mut self.pending);
        let done = self.write(pending);
        self.pending.everything = done.is_err();
        done.map_err(|e| refused("set up masquerading", e))
    }

    fn write(&mut self, mut pending: Pending) -> io::Result<()> {
        let Some(settings) = &self.settings else {
            if pending.everything {
                self.table.remove();
            }
            return Ok(());
        };
        if pending.everything {
            self.table.replace(|all, name| {
                table::fill(all, name, &self.tun, settings, &self.sources);
                table::lead_to_served(all, name, settings, &self.served);
            })?;
            pending = Pending::default();
            for (gateway, peers) in &self.peers {
                let hosts = peers.hosts.keys().map(|host| (*gateway, *host));
                pending.hosts.extend(hosts);
                pending.wider.insert(*gateway);
            }
        }
        self.table.change(|all, name| {
            if pending.sources {
                table::set_sources(all, name, &self.sources);
            }
            if pending.served {
                table::lead_to_served(all, name, settings, &self.served);
            }
        })?;
        let peers_of = |gateway: &GatewayId| {
            let has_sets = settings.gateways.contains_key(gateway);
            self.peers.get(gateway).filter(|_| has_sets)
        };
        for gateway in pending.wider {
            if let Some(peers) = peers_of(&gateway) {
                let wider: Vec<IpNet> = peers.wider.keys().copied().collect();
                self.table
                    .change(|all, name| table::set_wider(all, name, gateway, &wider))?;
            }
        }
        for some in Vec::from_iter(pending.hosts).chunks(AT_ONCE) {
            self.table.change(|all, name| {
                for (gateway, host) in some {
                    if let Some(peers) = peers_of(gateway) {
                        let is_peer = peers.hosts.contains_key(host);
                        table::set_host(all, name, *gateway, host.addr(), is_peer);
                    }
                }
            })?;
        }
        Ok(())
    }
}
