//! NAT in tunnels: our networks appear to a peer under other addresses.
//!
//! The source is translated before a packet enters the tunnel device, and the destination after a
//! packet has left it. Both data planes, their selectors and their traps therefore see only the
//! translated addresses. The peer's addresses stay, so the routes and the leak filter apply as they
//! do without NAT. The translation is stateful, and part of a flow's entry in connection tracking.

use crate::{
    HostError,
    masquerade::sparing_ipsec,
    nftables::{
        Expression as E, LastingTable, NftFamily::Inet, PortRange, TablePurpose, Transaction,
    },
    refused,
};
use ipnet::IpNet;
use std::net::IpAddr;

/// The chains, with their hooks and priorities. `arrive` runs between the guard's two chains, and
/// `leave` before masquerading and before a firewall's usual source NAT.
const ARRIVE: (&str, (u32, i32)) = ("arrive", (0, -105));
const PASS: (&str, (u32, i32)) = ("pass", (2, 0));
const LEAVE: (&str, (u32, i32)) = ("leave", (4, 80));
/// The chain for packets out of tunnels that no translation has applied to.
const UNTRANSLATED: &str = "untranslated";

/// How a network of ours appears to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appearance {
    /// As one address, to which the peer cannot start flows. Flows get ports of this range.
    Address(IpAddr, PortRange),
    /// As another prefix of the same length, in both directions.
    Prefix(IpNet),
}

/// The translation of one network of ours for one network of a peer. All addresses are of one
/// family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TunnelTranslation {
    /// The tunnel's device.
    pub device: String,
    /// The peer's network.
    pub remote: IpNet,
    /// Our network, as its hosts know it.
    pub real: IpNet,
    /// Our network, as the peer knows it.
    pub appearance: Appearance,
}

/// The table, in the network namespace of the thread that first sets it. The table outlives a
/// killed process, whose kernel may still forward, and this value.
pub struct TunnelNat {
    table: LastingTable,
    /// What the table translates; `None` if that is unknown.
    installed: Option<Vec<TunnelTranslation>>,
}

impl TunnelNat {
    /// Describes the table of the member with this tunnel device. Changes nothing yet.
    pub fn new(tun: &str) -> Self {
        Self {
            table: LastingTable::new(TablePurpose::TunnelNat, tun),
            installed: None,
        }
    }

    /// Replaces the translations, including those of an earlier process. The first that fits a flow
    /// applies. Does nothing if they are unchanged; existing flows keep their translation.
    ///
    /// # Errors
    /// If the kernel refuses. Prefixes need Linux 5.8.
    pub fn set(&mut self, wanted: &[TunnelTranslation]) -> Result<(), HostError> {
        if self.installed.as_deref() == Some(wanted) {
            return Ok(());
        }
        self.installed = None;
        if wanted.is_empty() {
            self.table.remove();
        } else {
            let made = self.table.replace(|all, table| fill(all, table, wanted));
            made.map_err(|e| refused("set up NAT in tunnels", e))?;
        }
        self.installed = Some(wanted.to_vec());
        Ok(())
    }

    /// Whether another program has removed the table. If so, the next [`Self::set`] makes it again.
    pub fn notice_loss(&mut self) -> bool {
        self.installed.take_if(|_| self.table.is_gone()).is_some()
    }
}

fn fill(all: &mut Transaction, table: &str, wanted: &[TunnelTranslation]) {
    for (chain, hook) in [ARRIVE, LEAVE] {
        all.add_nat_chain(table, chain, hook);
    }
    all.add_chain(Inet, table, PASS.0, PASS.1, &[]);
    for translated in [E::Translated, E::SourceTranslated] {
        all.add_rule(Inet, table, PASS.0, &[translated, E::Accept]);
    }
    // TUN devices and XFRM interfaces have no link layer. Other packets skip the many rules.
    all.add_regular_chain(Inet, table, UNTRANSLATED);
    let may_be_tunnelled = [E::FromType(libc::ARPHRD_NONE), E::Jump(UNTRANSLATED)];
    all.add_rule(Inet, table, PASS.0, &may_be_tunnelled);
    for (chain, rule) in wanted.iter().flat_map(rules) {
        all.add_rule(Inet, table, chain, &rule);
    }
}

/// The rules for one translation, each with its chain.
fn rules(translation: &TunnelTranslation) -> Vec<(&'static str, Vec<E<'_>>)> {
    let device = &translation.device;
    let remote = translation.remote;
    let real = translation.real;
    let family = E::NfProto(if real.addr().is_ipv4() { 2 } else { 10 });
    let outbound = [
        family,
        E::To(device),
        E::DestinationWithin(remote),
        E::SourceWithin(real),
    ];
    let inbound = |to: IpNet| {
        vec![
            family,
            E::FromName(device),
            E::SourceWithin(remote),
            E::DestinationWithin(to),
        ]
    };
    let mut rules = Vec::new();
    let apparent = match translation.appearance {
        Appearance::Address(address, ports) => {
            let all = sparing_ipsec(&outbound, ports, |ports| E::SourceNat(address, ports));
            rules.extend(all.map(|rule| (LEAVE.0, rule)));
            IpNet::from(address)
        }
        Appearance::Prefix(prefix) => {
            rules.push((
                LEAVE.0,
                [&outbound[..], &[E::SourcePrefix(prefix)]].concat(),
            ));
            rules.push((
                ARRIVE.0,
                [inbound(prefix), vec![E::DestinationPrefix(real)]].concat(),
            ));
            prefix
        }
    };
    // No host has the apparent address, so a packet that keeps it would follow the default route in
    // the clear: one that belongs to no flow, or that connection tracking finds invalid.
    rules.push((
        UNTRANSLATED,
        [inbound(apparent), vec![E::Count, E::Drop]].concat(),
    ));
    rules
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_netns::in_namespace;
    use std::{net::UdpSocket, process::Command, time::Duration};

    /// The source with which a datagram from this host to itself arrives.
    fn source(from: &str, to: &str) -> String {
        let receiver = UdpSocket::bind((to, 0)).unwrap();
        receiver
            .set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        let sender = UdpSocket::bind((from, 0)).unwrap();
        sender
            .send_to(b"x", receiver.local_addr().unwrap())
            .unwrap();
        receiver.recv_from(&mut [0]).unwrap().1.ip().to_string()
    }

    #[test]
    fn only_the_named_networks_are_translated_and_only_for_the_peer() {
        in_namespace(|| {
            for command in ["link set lo up", "route add local 10.0.0.0/8 dev lo"] {
                let done = Command::new("ip").args(command.split(' ')).status();
                assert!(done.unwrap().success());
            }
            let translation = |real: &str, appearance| TunnelTranslation {
                device: "lo".into(),
                remote: "10.1.0.0/24".parse().unwrap(),
                real: real.parse().unwrap(),
                appearance,
            };
            let hidden = Appearance::Address("10.200.0.1".parse().unwrap(), (4501, 65_535));
            let mapped = Appearance::Prefix("10.202.4.0/23".parse().unwrap());
            let wanted = [
                translation("10.2.0.0/23", mapped),
                translation("10.2.0.0/16", hidden),
            ];
            let mut nat = TunnelNat::new("t0");
            nat.set(&wanted).unwrap();
            nat.table.lose();
            assert!(nat.notice_loss());
            nat.set(&wanted).unwrap();
            assert_eq!(source("10.2.1.7", "10.1.0.1"), "10.202.5.7");
            assert_eq!(source("10.2.2.7", "10.1.0.1"), "10.200.0.1");
            assert_eq!(source("10.3.0.7", "10.1.0.1"), "10.3.0.7");
            assert_eq!(source("10.2.1.7", "10.1.1.1"), "10.2.1.7");
            nat.set(&[]).unwrap();
            assert!(!crate::nftables::has_table("evergate-tunnelnat-t0"));
        });
    }
}
