//! Address translation for a member that is reached only at its own address, as a pod is.
//!
//! A load balancer delivers the datagrams of a *forwarded* gateway to ports of that address. The
//! datagrams are translated back to the gateway's outer address and the usual ports, so neither
//! data plane knows about the balancer. Replies are translated only after the `output` hook, so the
//! dead-man switch and the leak filter see the outer address.
//!
//! The balancer can only carry replies. A datagram that we sent first would make the balancer
//! create a mapping of its own, which the peer's flow then collides with. So each flow is marked
//! with the epoch in which the peer last sent on it, and nothing leaves on a flow without the
//! current mark. The flows of a shared address belong to no epoch: each member may send on those
//! that it has heard, also for the owner.
//!
//! All members translate, not only the owner. The kernel decides at a flow's first packet, and a
//! flow that arrived just before its gateway would stay untranslated for as long as it is busy.

use crate::{
    HostError,
    nftables::{Expression, LastingTable, NftFamily, TablePurpose, Transaction},
    refused,
};
use std::net::{IpAddr, SocketAddr};

/// The chains, with their hooks and priorities. `heard` runs after the translation in `arrive`.
const ARRIVE: (&str, (u32, i32)) = ("arrive", (0, -110));
const HEARD: (&str, (u32, i32)) = ("heard", (0, 0));
const PASS: (&str, (u32, i32)) = ("pass", (2, 0));
const REPLY: (&str, (u32, i32)) = ("reply", (3, 0));

/// The upper byte of flow marks, which keeps them from being zero. Epochs have 24 bits.
const MARK: u32 = 0xe600_0000;
const UDP: u8 = 17;

/// One port of a forwarded gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forwarding {
    /// The port of this host's own addresses that the balancer delivers to.
    pub port: u16,
    /// The gateway's outer address, and the port at which the data plane receives.
    pub to: SocketAddr,
    /// The epoch in which this process last took the gateway. Zero if it never did, or if the
    /// gateway is shared.
    pub epoch: u32,
}

/// The translation table, in the network namespace of the thread that first sets it. The table
/// outlives a killed process, whose kernel may still send, and this value.
pub struct Nat {
    table: LastingTable,
    /// What the table forwards; `None` if that is unknown.
    installed: Option<Vec<Forwarding>>,
}

impl Nat {
    /// Describes the translation of the member with this tunnel device. Changes nothing yet.
    pub fn new(tun: &str) -> Self {
        Self {
            table: LastingTable::new(TablePurpose::Nat, tun),
            installed: None,
        }
    }

    /// Forwards exactly these ports, in place of those of an earlier process. Does nothing if they
    /// are unchanged; existing flows keep their translation.
    ///
    /// # Errors
    /// If the kernel lacks NAT for inet tables (Linux 5.2), or refuses.
    pub fn set(&mut self, forwardings: &[Forwarding]) -> Result<(), HostError> {
        if self.installed.as_deref() == Some(forwardings) {
            return Ok(());
        }
        self.installed = None;
        if forwardings.is_empty() {
            self.table.remove();
        } else {
            let made = self
                .table
                .replace(|all, table| fill(all, table, forwardings));
            made.map_err(|e| refused("set up address translation", e))?;
        }
        self.installed = Some(forwardings.to_vec());
        Ok(())
    }

    /// Whether another program has removed the table. If so, the next [`Self::set`] makes it again.
    pub fn notice_loss(&mut self) -> bool {
        self.installed.take_if(|_| self.table.is_gone()).is_some()
    }
}

fn fill(all: &mut Transaction, table: &str, forwardings: &[Forwarding]) {
    all.add_nat_chain(table, ARRIVE.0, ARRIVE.1);
    for (chain, hook) in [HEARD, PASS, REPLY] {
        all.add_chain(NftFamily::Inet, table, chain, hook, &[]);
    }
    for (chain, rule) in forwardings.iter().flat_map(rules) {
        all.add_rule(NftFamily::Inet, table, chain, &rule);
    }
}

/// The rules for one port, each with its chain.
fn rules(forwarding: &Forwarding) -> [(&'static str, Vec<Expression<'static>>); 5] {
    use Expression as E;
    let Forwarding { port, to, epoch } = *forwarding;
    let family = match to.ip() {
        IpAddr::V4(_) => 2,
        IpAddr::V6(_) => 10,
    };
    let udp = |matches: [E<'static>; 2], then: &[E<'static>]| {
        [&[E::NfProto(family), E::L4Proto(UDP)], &matches, then].concat()
    };
    let delivered = [E::DestinationPort(port), E::Local];
    let inbound = [E::Destination(to.ip()), E::DestinationPort(to.port())];
    let outbound = [E::Source(to.ip()), E::SourcePort(to.port())];
    [
        (ARRIVE.0, udp(delivered, &[E::DestinationNat(to)])),
        (HEARD.0, udp(inbound, &[E::SetFlowMark(MARK | epoch)])),
        // A member without the outer address would route the datagram back to the balancer.
        (PASS.0, udp(inbound, &[E::Translated, E::Count, E::Drop])),
        (
            REPLY.0,
            udp(outbound, &[E::FlowMark(MARK | epoch), E::Accept]),
        ),
        (REPLY.0, udp(outbound, &[E::Count, E::Drop])),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_netns::in_namespace;

    #[test]
    fn the_table_is_there_while_it_is_needed() {
        in_namespace(|| {
            let mut nat = Nat::new("t0");
            let is_there = || crate::nftables::has_table("evergate-nat-t0");
            let both = ["192.0.2.2:500", "[2001:db8::2]:500"].map(|to| Forwarding {
                port: 10_500,
                to: to.parse().unwrap(),
                epoch: 1,
            });
            nat.set(&both).unwrap();
            assert!(is_there() && !nat.notice_loss());
            nat.table.lose();
            assert!(!is_there() && nat.notice_loss());
            nat.set(&both).unwrap();
            assert!(is_there());
            nat.set(&[]).unwrap();
            assert!(!is_there());
        });
    }
}
