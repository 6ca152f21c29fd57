//! The firewall rules that pools ask for: masquerading, no traffic between peers, and no broadcasts
//! but DHCP. The rules match on addresses, so they apply to both data planes and to any tunnel
//! device.

use crate::{
    HostError,
    leak_filter::{ADDRESS_OFFSETS, ROOM, octets, ranges},
    nftables::{Base, Expression, NftFamily, NftKeyType, Nftables, Transaction},
    refused,
};
use evergate_model::prefix::PrefixMap;
use ipnet::IpNet;
use std::{
    io,
    net::{IpAddr, Ipv4Addr},
};

/// The chains, with their hooks and priorities.
const INPUT: (&str, (u32, i32)) = ("input", (1, 0));
const FORWARD: (&str, (u32, i32)) = ("forward", (2, 0));
const LEAVE: (&str, (u32, i32)) = ("leave", (4, 90));

/// The names of the sets, for IPv4 and IPv6.
const POOLS: [&str; 2] = ["pools4", "pools6"];
const ISOLATED: [&str; 2] = ["isolated4", "isolated6"];
const MASQUERADED: [&str; 2] = ["masqueraded4", "masqueraded6"];
const KEYS: [NftKeyType; 2] = [NftKeyType::V4, NftKeyType::V6];

const UDP: u8 = 17;

/// The port of DHCP servers (RFC 2131 §4.1).
pub const DHCP_SERVER_PORT: u16 = 67;

/// The packet treatment that the pools require.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolTreatment {
    /// The addresses of all pools.
    pub pools: Vec<IpNet>,
    /// The addresses that must not exchange packets with any pool address.
    pub isolated: Vec<IpNet>,
    /// The addresses whose packets are masqueraded, and so leave with this host's address.
    pub masqueraded: Vec<IpNet>,
    /// The devices of route-based tunnels.
    pub interfaces: Vec<String>,
    /// Whether peers may send to the broadcast address for the sake of DHCP. That must not open
    /// this host's other ports to them.
    pub dhcp: bool,
}

impl PoolTreatment {
    fn needs_rules(&self) -> bool {
        self.dhcp || !self.isolated.is_empty() || !self.masqueraded.is_empty()
    }
}

/// The table, in the network namespace of the thread that first sets it. The table outlives a
/// killed process, whose kernel may still forward, and is removed on drop.
pub struct PoolRules {
    table: String,
    tun: String,
    /// The socket that owns the table, and what the table does.
    installed: Option<(Nftables, PoolTreatment)>,
}

impl PoolRules {
    /// Describes the rules of the member with this tunnel device. Changes nothing yet.
    pub fn new(tun: &str) -> Self {
        Self {
            table: format!("evergate-pools-{tun}"),
            tun: tun.to_owned(),
            installed: None,
        }
    }

    /// Replaces the rules, including those of an earlier process, with rules for this treatment.
    /// Existing flows keep their translation.
    ///
    /// # Errors
    /// If rules are needed, and the kernel refuses.
    pub fn set(&mut self, wanted: PoolTreatment) -> Result<(), HostError> {
        let socket = self.installed.take().map(|(nftables, _)| nftables);
        let socket = socket.map_or_else(Nftables::open, Ok);
        if !wanted.needs_rules() {
            // Without nf_tables there is nothing to remove.
            socket
                .into_iter()
                .for_each(|mut socket| self.remove(&mut socket));
            return Ok(());
        }
        let made = socket.and_then(|mut socket| self.make(&mut socket, &wanted).map(|()| socket));
        let socket = made.map_err(|e| refused("set up the rules for pools", e))?;
        self.installed = Some((socket, wanted));
        Ok(())
    }

    /// Whether another program has removed the table. That is impossible since Linux 6.9.
    pub fn is_gone(&mut self) -> bool {
        let installed = self.installed.as_mut();
        let is_there = installed.map(|(socket, _)| socket.has_table(NftFamily::Inet, &self.table));
        matches!(is_there, Some(Ok(false)))
    }

    /// Replaces the table in one transaction. If the kernel supports it, only this process can
    /// change the new table.
    fn make(&self, socket: &mut Nftables, wanted: &PoolTreatment) -> io::Result<()> {
        // Only thousands of fixed addresses need a buffer this large, and the commit fails if it is
        // too small.
        let _ = socket.set_send_buffer(ROOM);
        let owned = socket.commit(self.transaction(wanted, true));
        owned.or_else(|_| socket.commit(self.transaction(wanted, false)))
    }

    fn transaction(&self, wanted: &PoolTreatment, owned: bool) -> Transaction {
        let (family, table) = (NftFamily::Inet, self.table.as_str());
        let mut transaction = Transaction::default();
        transaction.replace_table(family, table, owned);
        add_sets(&mut transaction, table, POOLS, &wanted.pools);
        if !wanted.isolated.is_empty() {
            add_sets(&mut transaction, table, ISOLATED, &wanted.isolated);
            transaction.add_chain(family, table, FORWARD.0, FORWARD.1, &[]);
        }
        // A chain for NAT makes the kernel track all connections, so it is there only if needed.
        if !wanted.masqueraded.is_empty() {
            add_sets(&mut transaction, table, MASQUERADED, &wanted.masqueraded);
            transaction.add_nat_chain(table, LEAVE.0, LEAVE.1);
        }
        if wanted.dhcp {
            transaction.add_chain(family, table, INPUT.0, INPUT.1, &[]);
        }
        for (chain, rule) in rules(&self.tun, wanted) {
            transaction.add_rule(family, table, chain, &rule);
        }
        transaction
    }

    fn remove(&self, socket: &mut Nftables) {
        if matches!(socket.has_table(NftFamily::Inet, &self.table), Ok(true)) {
            let mut transaction = Transaction::default();
            transaction.remove_table(NftFamily::Inet, &self.table);
            if let Err(error) = socket.commit(transaction) {
                tracing::debug!(%error, "cannot remove the rules for pools");
            }
        }
    }
}

impl Drop for PoolRules {
    fn drop(&mut self) {
        if let Some((mut socket, _)) = self.installed.take() {
            self.remove(&mut socket);
        }
    }
}

/// Adds a set for each family, with these networks in them.
pub(crate) fn add_sets(
    transaction: &mut Transaction,
    table: &str,
    sets: [&str; 2],
    networks: &[IpNet],
) {
    for (set, key) in sets.into_iter().zip(KEYS) {
        transaction.add_interval_set(NftFamily::Inet, table, set, key);
    }
    let all: PrefixMap<bool> = networks.iter().map(|net| (*net, true)).collect();
    for (first, end) in ranges(&all) {
        let (set, end) = (sets[usize::from(first.is_ipv6())], end.map(octets));
        transaction.add_interval(NftFamily::Inet, table, set, &octets(first), end.as_deref());
    }
}

/// The rules, each with its chain.
fn rules<'a>(tun: &'a str, wanted: &'a PoolTreatment) -> Vec<(&'static str, Vec<Expression<'a>>)> {
    use Expression as E;
    let mut rules = Vec::new();
    if !wanted.masqueraded.is_empty() {
        // Packets from one tunnel into another keep their source, which selectors depend on.
        let devices = wanted.interfaces.iter().map(String::as_str).chain([tun]);
        rules.extend(devices.map(|device| (LEAVE.0, vec![E::To(device), E::Accept])));
    }
    for (i, family) in [2, 10].into_iter().enumerate() {
        let (source, destination) = ADDRESS_OFFSETS[i];
        let within = |offset, sets: [&'static str; 2]| E::In {
            base: Base::Network,
            offset,
            key: KEYS[i],
            set: sets[i],
            inverted: false,
        };
        let of_family = |rest: &[E<'a>]| [&[E::NfProto(family)], rest].concat();
        if !wanted.masqueraded.is_empty() {
            rules.push((
                LEAVE.0,
                of_family(&[within(source, MASQUERADED), E::Masquerade]),
            ));
        }
        if !wanted.isolated.is_empty() {
            for (from, to) in [(ISOLATED, POOLS), (POOLS, ISOLATED)] {
                let between = [
                    within(source, from),
                    within(destination, to),
                    E::Count,
                    E::Drop,
                ];
                rules.push((FORWARD.0, of_family(&between)));
            }
        }
    }
    if wanted.dhcp {
        let all = E::Destination(IpAddr::V4(Ipv4Addr::BROADCAST));
        let of_pool = E::In {
            base: Base::Network,
            offset: ADDRESS_OFFSETS[0].0,
            key: NftKeyType::V4,
            set: POOLS[0],
            inverted: false,
        };
        let broadcast = |rest: &[E<'a>]| [&[E::NfProto(2), all], rest].concat();
        let dhcp = [
            E::L4Proto(UDP),
            E::DestinationPort(DHCP_SERVER_PORT),
            E::Accept,
        ];
        rules.push((INPUT.0, broadcast(&dhcp)));
        for peer in [E::FromName(tun), of_pool] {
            rules.push((INPUT.0, broadcast(&[peer, E::Count, E::Drop])));
        }
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_netns::in_namespace;

    #[test]
    fn the_table_is_there_while_it_is_needed_and_its_loss_is_noticed() {
        in_namespace(|| {
            let mut rules = PoolRules::new("t0");
            let table = rules.table.clone();
            let is_there = || {
                Nftables::open()
                    .unwrap()
                    .has_table(NftFamily::Inet, &table)
                    .unwrap()
            };
            let pools = ["10.9.0.0/25", "10.9.0.128/25", "fd09::/64"].map(|n| n.parse().unwrap());
            let wanted = PoolTreatment {
                pools: pools.into(),
                isolated: pools[1..].into(),
                masqueraded: pools.into(),
                interfaces: vec!["vpn0".into()],
                dhcp: true,
            };
            rules.set(wanted.clone()).unwrap();
            assert!(is_there() && !rules.is_gone());
            // As a firewall reload does on a kernel that lets it.
            let (mut socket, installed) = rules.installed.take().unwrap();
            rules.remove(&mut socket);
            rules.installed = Some((socket, installed));
            assert!(rules.is_gone());
            rules.set(wanted.clone()).unwrap();
            assert!(is_there());
            rules.set(PoolTreatment::default()).unwrap();
            assert!(!is_there());
            rules.set(wanted).unwrap();
            drop(rules);
            assert!(!is_there());
        });
    }
}
