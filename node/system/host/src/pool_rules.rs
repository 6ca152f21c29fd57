//! The firewall rules that pools ask for: no traffic between peers, and no broadcasts but DHCP. The
//! rules match on addresses, so they apply to both data planes and to any tunnel device.

use crate::{
    HostError,
    nftables::{
        ADDRESS_OFFSETS, Base, Expression, LastingTable, NftFamily, NftKeyType, TablePurpose,
        Transaction, octets, ranges,
    },
    refused,
};
use evergate_model::{prefix::PrefixMap, rights::DHCP_SERVER_PORT};
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr};

/// The chains, with their hooks and priorities.
const INPUT: (&str, (u32, i32)) = ("input", (1, 0));
const FORWARD: (&str, (u32, i32)) = ("forward", (2, 0));

/// The names of the sets, for IPv4 and IPv6.
const POOLS: [&str; 2] = ["pools4", "pools6"];
const ISOLATED: [&str; 2] = ["isolated4", "isolated6"];
const KEYS: [NftKeyType; 2] = [NftKeyType::V4, NftKeyType::V6];

const UDP: u8 = 17;

/// The packet treatment that the pools require.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolTreatment {
    /// The addresses of all pools.
    pub pools: Vec<IpNet>,
    /// The addresses that must not exchange packets with any pool address.
    pub isolated: Vec<IpNet>,
    /// Whether peers may send to the broadcast address for the sake of DHCP. That must not open
    /// this host's other ports to them.
    pub dhcp: bool,
}

impl PoolTreatment {
    /// Whether this treatment needs a table.
    pub fn needs_rules(&self) -> bool {
        self.dhcp || !self.isolated.is_empty()
    }
}

/// The table, in the network namespace of the thread that first sets it. The table outlives a
/// killed process, whose kernel may still forward, and this value.
pub struct PoolRules {
    table: LastingTable,
    tun: String,
    /// What the table does; `None` if that is unknown.
    installed: Option<PoolTreatment>,
}

impl PoolRules {
    /// Describes the rules of the member with this tunnel device. Changes nothing yet.
    pub fn new(tun: &str) -> Self {
        Self {
            table: LastingTable::new(TablePurpose::Pools, tun),
            tun: tun.to_owned(),
            installed: None,
        }
    }

    /// Replaces the rules, including those of an earlier process, with rules for this treatment.
    /// Does nothing if it is unchanged.
    ///
    /// # Errors
    /// If rules are needed, and the kernel refuses.
    pub fn set(&mut self, wanted: &PoolTreatment) -> Result<(), HostError> {
        if self.installed.as_ref() == Some(wanted) {
            return Ok(());
        }
        self.installed = None;
        if wanted.needs_rules() {
            let made = self
                .table
                .replace(|all, table| fill(all, table, &self.tun, wanted));
            made.map_err(|e| refused("set up the rules for pools", e))?;
        } else {
            self.table.remove();
        }
        self.installed = Some(wanted.clone());
        Ok(())
    }

    /// Whether another program has removed the table. If so, the next [`Self::set`] makes it again.
    pub fn notice_loss(&mut self) -> bool {
        self.installed.take_if(|_| self.table.is_gone()).is_some()
    }
}

fn fill(all: &mut Transaction, table: &str, tun: &str, wanted: &PoolTreatment) {
    add_sets(all, table, POOLS, &wanted.pools);
    if !wanted.isolated.is_empty() {
        add_sets(all, table, ISOLATED, &wanted.isolated);
        all.add_chain(NftFamily::Inet, table, FORWARD.0, FORWARD.1, &[]);
    }
    if wanted.dhcp {
        all.add_chain(NftFamily::Inet, table, INPUT.0, INPUT.1, &[]);
    }
    for (chain, rule) in rules(tun, wanted) {
        all.add_rule(NftFamily::Inet, table, chain, &rule);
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
    fill_sets(transaction, table, sets, networks);
}

/// Replaces the networks in the sets that [`add_sets`] has added.
pub(crate) fn refill_sets(
    transaction: &mut Transaction,
    table: &str,
    sets: [&str; 2],
    networks: &[IpNet],
) {
    for set in sets {
        transaction.empty_set(NftFamily::Inet, table, set);
    }
    fill_sets(transaction, table, sets, networks);
}

pub(crate) fn fill_sets(
    transaction: &mut Transaction,
    table: &str,
    sets: [&str; 2],
    networks: &[IpNet],
) {
    let all: PrefixMap<bool> = networks.iter().map(|net| (*net, true)).collect();
    for (first, end) in ranges(&all) {
        let set = sets[usize::from(first.is_ipv6())];
        let end = end.map(octets);
        transaction.add_interval(NftFamily::Inet, table, set, &octets(first), end.as_deref());
    }
}

/// The rules, each with its chain.
fn rules<'a>(tun: &'a str, wanted: &PoolTreatment) -> Vec<(&'static str, Vec<Expression<'a>>)> {
    use Expression as E;
    let mut rules = Vec::new();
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
            let is_there = || crate::nftables::has_table("evergate-pools-t0");
            let pools = ["10.9.0.0/25", "10.9.0.128/25", "fd09::/64"].map(|n| n.parse().unwrap());
            let wanted = PoolTreatment {
                pools: pools.into(),
                isolated: pools[1..].into(),
                dhcp: true,
            };
            rules.set(&wanted).unwrap();
            assert!(is_there() && !rules.notice_loss());
            rules.table.lose();
            assert!(rules.notice_loss());
            rules.set(&wanted).unwrap();
            assert!(is_there());
            rules.set(&PoolTreatment::default()).unwrap();
            assert!(!is_there());
        });
    }
}
