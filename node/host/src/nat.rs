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
//! current mark.
//!
//! All members translate, not only the owner. The kernel decides at a flow's first packet, and a
//! flow that arrived just before its gateway would stay untranslated for as long as it is busy.

use crate::{
    HostError,
    nftables::{Expression, NftFamily, Nftables, Transaction},
    refused,
};
use std::{
    io,
    net::{IpAddr, SocketAddr},
};

/// The chains, with their hooks and priorities. `heard` runs after the translation in `arrive`.
const ARRIVE: (&str, (u32, i32)) = ("arrive", (0, -110));
const HEARD: (&str, (u32, i32)) = ("heard", (0, 0));
const PASS: (&str, (u32, i32)) = ("pass", (2, 0));
const REPLY: (&str, (u32, i32)) = ("reply", (3, 0));
const LEAVE: (&str, (u32, i32)) = ("leave", (4, 90));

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
    /// The epoch in which this process last took the gateway, or zero.
    pub epoch: u32,
}

/// The translation table, in the network namespace of the thread that first sets it. The table
/// outlives a killed process, whose kernel may still send, and is removed on drop.
pub struct Nat {
    table: String,
    /// The tunnel device, if packets from it are masqueraded.
    masqueraded: Option<String>,
    /// The socket that owns the table, and what the table forwards.
    installed: Option<(Nftables, Vec<Forwarding>)>,
}

impl Nat {
    /// Describes the translation of the member with this tunnel device. Changes nothing yet.
    pub fn new(tun: &str, masquerade: bool) -> Self {
        Self {
            table: format!("evergate-nat-{tun}"),
            masqueraded: masquerade.then(|| tun.to_owned()),
            installed: None,
        }
    }

    /// Removes the table of an earlier process, if there is one.
    pub fn remove_leftover(&self) {
        if let Ok(mut nftables) = Nftables::open()
            && matches!(nftables.has_table(NftFamily::Inet, &self.table), Ok(true))
        {
            self.remove(&mut nftables);
        }
    }

    /// Whether there is nothing to translate: no forwarded ports and no masquerading.
    pub fn is_idle(&self, forwardings: &[Forwarding]) -> bool {
        forwardings.is_empty() && self.masqueraded.is_none()
    }

    /// Forwards exactly these ports. Does nothing if they are unchanged; existing flows keep their
    /// translation.
    ///
    /// # Errors
    /// If the kernel lacks NAT for inet tables (Linux 5.2), or refuses.
    pub fn set(&mut self, forwardings: &[Forwarding]) -> Result<(), HostError> {
        if matches!(&self.installed, Some((_, present)) if present == forwardings) {
            return Ok(());
        }
        let socket = self.installed.take().map(|(nftables, _)| nftables);
        if self.is_idle(forwardings) {
            if let Some(mut nftables) = socket {
                self.remove(&mut nftables);
            }
            return Ok(());
        }
        let made = socket
            .map_or_else(Nftables::open, Ok)
            .and_then(|mut nftables| {
                self.make(&mut nftables, forwardings)?;
                Ok((nftables, forwardings.to_vec()))
            });
        self.installed = Some(made.map_err(|e| refused("set up address translation", e))?);
        Ok(())
    }

    /// Recreates the table if another program removed it, and returns whether that was the case.
    /// Since Linux 6.9 no other program can remove the table.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn restore(&mut self) -> Result<bool, HostError> {
        let is_gone = |(nftables, _): &mut (Nftables, Vec<Forwarding>)| {
            matches!(nftables.has_table(NftFamily::Inet, &self.table), Ok(false))
        };
        match self.installed.take_if(is_gone) {
            Some((_, forwardings)) => self.set(&forwardings).map(|()| true),
            None => Ok(false),
        }
    }

    /// Replaces the table in one transaction. If the kernel supports it, only this process can
    /// change the new table.
    fn make(&self, nftables: &mut Nftables, forwardings: &[Forwarding]) -> io::Result<()> {
        let owned = nftables.commit(self.transaction(forwardings, true));
        owned.or_else(|_| nftables.commit(self.transaction(forwardings, false)))
    }

    fn transaction(&self, forwardings: &[Forwarding], owned: bool) -> Transaction {
        let (family, table) = (NftFamily::Inet, self.table.as_str());
        let mut transaction = Transaction::default();
        transaction.replace_table(family, table, owned);
        for (chain, hook) in [ARRIVE, LEAVE] {
            transaction.add_nat_chain(table, chain, hook);
        }
        for (chain, hook) in [HEARD, PASS, REPLY] {
            transaction.add_chain(family, table, chain, hook, &[]);
        }
        for (chain, rule) in forwardings.iter().flat_map(rules) {
            transaction.add_rule(family, table, chain, &rule);
        }
        if let Some(tun) = &self.masqueraded {
            // Packets from one tunnel into another keep their source, which selectors depend on.
            let between_tunnels = [Expression::To(tun), Expression::Accept];
            let out_of_tunnel = [Expression::FromName(tun), Expression::Masquerade];
            transaction.add_rule(family, table, LEAVE.0, &between_tunnels);
            transaction.add_rule(family, table, LEAVE.0, &out_of_tunnel);
        }
        transaction
    }

    fn remove(&self, nftables: &mut Nftables) {
        let mut transaction = Transaction::default();
        transaction.remove_table(NftFamily::Inet, &self.table);
        if let Err(error) = nftables.commit(transaction) {
            tracing::debug!(%error, "cannot remove the table for address translation");
        }
    }
}

impl Drop for Nat {
    fn drop(&mut self) {
        if let Some((mut nftables, _)) = self.installed.take() {
            self.remove(&mut nftables);
        }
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
            let mut nat = Nat::new("t0", false);
            let table = nat.table.clone();
            let is_there = || {
                Nftables::open()
                    .unwrap()
                    .has_table(NftFamily::Inet, &table)
                    .unwrap()
            };
            let both = ["192.0.2.2:500", "[2001:db8::2]:500"].map(|to| Forwarding {
                port: 10_500,
                to: to.parse().unwrap(),
                epoch: 1,
            });
            nat.set(&both).unwrap();
            assert!(is_there() && !nat.restore().unwrap());
            // As a firewall reload does on a kernel that lets it.
            let (mut nftables, forwardings) = nat.installed.take().unwrap();
            nat.remove(&mut nftables);
            nat.installed = Some((nftables, forwardings));
            assert!(!is_there() && nat.restore().unwrap() && is_there());
            nat.set(&[]).unwrap();
            assert!(!is_there());
            let mut masquerading = Nat::new("t0", true);
            masquerading.set(&[]).unwrap();
            assert!(is_there());
            drop(masquerading);
            assert!(!is_there());
        });
    }
}
