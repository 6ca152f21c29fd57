//! The leak filter: a second line of defence against leaks of protected packets. Routes are the
//! first, but any program can remove routes and rules, and packets take other routes until they are
//! restored. nf_tables therefore drops packets to protected prefixes unless they leave through the
//! tunnel device. Outer packets are recognised by their mark.
//!
//! Like the routes, the rules disregard the source. The source need not be within a local selector
//! yet: the route chooses the source of the host's own packets, and source NAT comes later.

use crate::{
    ProtectionConfig,
    nftables::{
        ADDRESS_OFFSETS, Base, Expression, FAMILIES, NftFamily, NftKeyType, Nftables, ROOM,
        Transaction, octets, within,
    },
    routes::PrefixPolicy,
};
use evergate_catalog::log;
use evergate_model::prefix::PrefixMap;
use ipnet::IpNet;
use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The chain and its hook. Only after routing is the output device final.
const CHAIN: (&str, u32) = ("postrouting", 4);
/// The chains for the MSS, and their hooks.
const MSS_FORWARD: (&str, u32) = ("mss_forward", 2);
const MSS_POSTROUTING: (&str, u32) = ("mss_postrouting", 4);
/// Hook priority, ahead of most other rules.
pub(crate) const PRIORITY: i32 = -10;
/// Set names per family: protected networks, and protected hosts, which change individually.
const NETS: [&str; 2] = ["nets4", "nets6"];
const HOSTS: [&str; 2] = ["hosts4", "hosts6"];
/// Elements per transaction, sized to fit the socket buffer.
const AT_ONCE: usize = 500;
/// Destinations that are always exempt: multicast, broadcast and link-local.
const NEIGHBOURS: [&str; 3] = ["224.0.0.0/3", "ff00::/8", "fe80::/10"];
/// Neighbour discovery message types (RFC 4861 §4).
const DISCOVERY: std::ops::RangeInclusive<u8> = 133..=137;

/// The rules, in the network namespace in which they were made.
pub(crate) struct LeakFilter {
    nftables: Nftables,
    table: String,
    config: ProtectionConfig,
    /// Whether the table is protected from other programs.
    owned: bool,
    /// Whether the table was recreated but not completely refilled.
    incomplete: bool,
    /// The bypassed hosts that the kernel's network sets leave out.
    bypassed_hosts: BTreeSet<IpNet>,
}

impl LeakFilter {
    /// Creates the rules, replacing those of an earlier process. Nothing is dropped yet.
    pub(crate) fn make(config: &ProtectionConfig) -> io::Result<Self> {
        let mut leak_filter = Self {
            nftables: Nftables::open()?,
            table: table(&config.tun_name),
            config: config.clone(),
            owned: true,
            incomplete: false,
            bypassed_hosts: BTreeSet::new(),
        };
        // This is not permitted in a user namespace, which limits the number of prefixes there.
        if let Err(error) = leak_filter.nftables.set_send_buffer(ROOM) {
            tracing::debug!(%error, "cannot enlarge the buffer for nf_tables transactions");
        }
        // Since Linux 6.9 no other program can change the table while this process lives.
        if leak_filter.make_table().is_err() {
            leak_filter.owned = false;
            leak_filter.make_table()?;
        }
        Ok(leak_filter)
    }

    /// Whether the kernel has only a part of the rules.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.incomplete
    }

    /// Whether the rules were removed, as by a firewall reload that flushes everything, or were
    /// only partly restored.
    pub(crate) fn is_gone(&mut self) -> bool {
        if self.owned || self.incomplete {
            return self.incomplete;
        }
        let there = self.nftables.has_table(NftFamily::Inet, &self.table);
        there.is_ok_and(|is_there| !is_there)
    }

    /// Recreates the rules.
    pub(crate) fn restore(&mut self, all: &PrefixMap<PrefixPolicy>) -> io::Result<()> {
        self.incomplete = true;
        self.make_table()?;
        self.set(all)?;
        self.incomplete = false;
        Ok(())
    }

    fn make_table(&mut self) -> io::Result<()> {
        // Only the kernel data plane needs XFRM.
        self.make_table_for(true)
            .or_else(|_| self.make_table_for(false))?;
        if self.config.clamps_mss
            && let Err(error) = self.clamp_mss()
        {
            log!(
                MssClampFailed,
                "the TCP MSS in tunnels is not clamped: {error}"
            );
        }
        Ok(())
    }

    /// Adds the chains that clamp the TCP MSS of packets that the kernel encrypts or has decrypted.
    ///
    /// A packet that is routed into an XFRM interface gets the route of its SA, and with it the MTU
    /// of the path, only after the forward hook.
    fn clamp_mss(&mut self) -> io::Result<()> {
        let family = NftFamily::Inet;
        let table = &self.table;
        let mut transaction = Transaction::default();
        for ((chain, hook), way) in [
            (MSS_FORWARD, Expression::FromXfrm),
            (MSS_POSTROUTING, Expression::ToXfrm),
        ] {
            transaction.add_chain(family, table, chain, (hook, PRIORITY), &[]);
            let rule = [Expression::L4Proto(6), way, Expression::ClampMss];
            transaction.add_rule(family, table, chain, &rule);
        }
        self.nftables.commit(transaction)
    }

    fn make_table_for(&mut self, has_xfrm: bool) -> io::Result<()> {
        let family = NftFamily::Inet;
        let table = &self.table;
        let mut transaction = Transaction::default();
        transaction.replace_table(family, table, self.owned);
        for (i, key) in [NftKeyType::V4, NftKeyType::V6].into_iter().enumerate() {
            transaction.add_interval_set(family, table, NETS[i], key);
            transaction.add_set(family, table, HOSTS[i], key, false);
        }
        let (chain, hook) = CHAIN;
        transaction.add_chain(family, table, chain, (hook, PRIORITY), &[]);
        for rule in rules(&self.config, has_xfrm) {
            transaction.add_rule(family, table, chain, &rule);
        }
        self.nftables.commit(transaction)
    }

    /// Replaces the set of protected destinations.
    pub(crate) fn set(&mut self, all: &PrefixMap<PrefixPolicy>) -> io::Result<()> {
        self.set_nets(all)?;
        let mut transaction = Transaction::default();
        for set in HOSTS {
            transaction.empty_set(NftFamily::Inet, &self.table, set);
        }
        self.nftables.commit(transaction)?;
        let hosts: Vec<IpAddr> = all
            .iter()
            .filter_map(|(net, policy)| host(net, *policy))
            .collect();
        for some in hosts.chunks(AT_ONCE) {
            let mut transaction = Transaction::default();
            for host in some {
                let set = HOSTS[usize::from(host.is_ipv6())];
                transaction.add_element(NftFamily::Inet, &self.table, set, &octets(*host), None);
            }
            self.nftables.commit(transaction)?;
        }
        Ok(())
    }

    /// Applies changes to these prefixes. Hosts are updated individually; the network sets are
    /// rebuilt.
    pub(crate) fn change(
        &mut self,
        changed: &[IpNet],
        all: &PrefixMap<PrefixPolicy>,
    ) -> io::Result<()> {
        let mut transaction = Transaction::default();
        for net in changed.iter().filter(|net| is_host(net)) {
            let set = HOSTS[usize::from(net.addr().is_ipv6())];
            let bytes = octets(net.addr());
            transaction.remove_element(NftFamily::Inet, &self.table, set, &bytes);
            if all
                .get(*net)
                .is_some_and(|policy| host(*net, *policy).is_some())
            {
                transaction.add_element(NftFamily::Inet, &self.table, set, &bytes, None);
            }
        }
        self.nftables.commit(transaction)?;
        let is_exception = |net: &IpNet| {
            self.bypassed_hosts.contains(net) || all.get(*net) == Some(&PrefixPolicy::Bypass)
        };
        match changed.iter().all(|net| is_host(net) && !is_exception(net)) {
            true => Ok(()),
            false => self.set_nets(all),
        }
    }

    fn set_nets(&mut self, all: &PrefixMap<PrefixPolicy>) -> io::Result<()> {
        let wide = all
            .iter()
            .filter(|(net, policy)| host(*net, **policy).is_none());
        let mut wide: PrefixMap<bool> = wide
            .map(|(net, policy)| (net, *policy != PrefixPolicy::Bypass))
            .collect();
        for net in NEIGHBOURS.iter().filter_map(|net| net.parse().ok()) {
            wide.insert(net, false);
        }
        self.fill_nets(&ranges(&wide))?;
        self.bypassed_hosts = wide.iter().map(|(net, _)| net).filter(is_host).collect();
        Ok(())
    }

    fn fill_nets(&mut self, ranges: &[(IpAddr, Option<IpAddr>)]) -> io::Result<()> {
        let mut transaction = Transaction::default();
        for set in NETS {
            transaction.empty_set(NftFamily::Inet, &self.table, set);
        }
        // Use one transaction, since a partly filled set would leave gaps.
        for (first, end) in ranges {
            let set = NETS[usize::from(first.is_ipv6())];
            let end = end.map(octets);
            let table = &self.table;
            let first = octets(*first);
            transaction.add_interval(NftFamily::Inet, table, set, &first, end.as_deref());
        }
        self.nftables.commit(transaction)
    }

    /// Removes the rules.
    pub(crate) fn remove(&mut self) -> io::Result<()> {
        let mut transaction = Transaction::default();
        transaction.remove_table(NftFamily::Inet, &self.table);
        self.nftables.commit(transaction)
    }
}

/// One table for each device: a host may have several members.
fn table(device: &str) -> String {
    format!("evergate-clear-{device}")
}

fn rules(config: &ProtectionConfig, has_xfrm: bool) -> Vec<Vec<Expression<'_>>> {
    let mark = config.mark;
    let mask = config.mark_mask;
    // The mark comes first: each ESP packet passes here, whereas inner packets pass in large GSO
    // buffers.
    let mut rules = vec![
        vec![Expression::Mark(mark, mask), Expression::Accept],
        vec![Expression::To(&config.tun_name), Expression::Accept],
        vec![Expression::To("lo"), Expression::Accept],
    ];
    // An XFRM interface passes each inner packet through the hook again, for the outer device.
    rules.extend(has_xfrm.then(|| vec![Expression::ToXfrm, Expression::Accept]));
    // Each decrypted packet passes here too, and one of IPv4 need not try the rules for IPv6.
    rules.extend(drops(0));
    rules.push(vec![Expression::NfProto(FAMILIES[0].0), Expression::Accept]);
    for message in DISCOVERY {
        let is_it = Expression::Byte(Base::Transport, 0, message);
        rules.push(vec![Expression::L4Proto(58), is_it, Expression::Accept]);
    }
    rules.extend(drops(1));
    rules
}

/// The rules that drop packets to the protected destinations of the family with index `i`.
fn drops(i: usize) -> [Vec<Expression<'static>>; 2] {
    [HOSTS[i], NETS[i]].map(|protected| {
        vec![
            Expression::NfProto(FAMILIES[i].0),
            within(i, ADDRESS_OFFSETS[i].1, protected, false),
            Expression::Count,
            Expression::Drop,
        ]
    })
}

fn is_host(net: &IpNet) -> bool {
    net.prefix_len() == net.max_prefix_len()
}

/// Returns the address if the prefix is a single protected host.
fn host(net: IpNet, policy: PrefixPolicy) -> Option<IpAddr> {
    (is_host(&net) && policy != PrefixPolicy::Bypass).then(|| net.addr())
}

/// Returns the addresses whose narrowest enclosing prefix maps to true, as non-adjacent ranges:
/// each with its start and its exclusive end, if any.
pub(crate) fn ranges(policy: &PrefixMap<bool>) -> Vec<(IpAddr, Option<IpAddr>)> {
    // The value can change only at the start of a prefix and just past its end.
    let begins = policy.iter().map(|(net, _)| net.network());
    let ends = policy.iter().filter_map(|(net, _)| next(net.broadcast()));
    let turns: BTreeSet<IpAddr> = begins.chain(ends).collect();
    let mut ranges: Vec<(IpAddr, Option<IpAddr>)> = Vec::new();
    let mut open = false;
    for turn in turns {
        let yes = policy
            .around(turn.into())
            .next()
            .is_some_and(|(_, yes)| *yes);
        // IPv6 addresses sort after the last IPv4 address.
        let other = ranges
            .last()
            .is_some_and(|(first, _)| first.is_ipv4() != turn.is_ipv4());
        if open && (other || !yes) {
            if let Some(last) = ranges.last_mut().filter(|_| !other) {
                last.1 = Some(turn);
            }
            open = false;
        }
        if yes && !open {
            ranges.push((turn, None));
            open = true;
        }
    }
    ranges
}

/// Returns the next address.
fn next(address: IpAddr) -> Option<IpAddr> {
    match address {
        IpAddr::V4(a) => u32::from(a)
            .checked_add(1)
            .map(|n| Ipv4Addr::from(n).into()),
        IpAddr::V6(a) => u128::from(a)
            .checked_add(1)
            .map(|n| Ipv6Addr::from(n).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nftables::{ForeignChange, NftMonitor};
    use evergate_netns::in_namespace;

    fn map<T>(of: &[&str], yes: impl Fn(bool) -> T) -> PrefixMap<T> {
        let policy = |text: &&str| match text.strip_prefix('!') {
            Some(text) => (text.parse().unwrap(), yes(false)),
            None => (text.parse().unwrap(), yes(true)),
        };
        of.iter().map(policy).collect()
    }

    fn shown(of: &[&str]) -> Vec<String> {
        let end = |end: Option<IpAddr>| end.map_or_else(String::new, |e| e.to_string());
        let all = ranges(&map(of, |yes| yes)).into_iter();
        all.map(|(first, behind)| format!("{first}-{}", end(behind)))
            .collect()
    }

    #[test]
    fn the_narrowest_prefix_decides() {
        assert_eq!(shown(&[]), [""; 0]);
        assert_eq!(shown(&["10.0.0.0/8"]), ["10.0.0.0-11.0.0.0"]);
        assert_eq!(
            shown(&["10.0.0.0/8", "!10.1.0.0/16", "10.1.2.0/24", "11.0.0.0/8"]),
            [
                "10.0.0.0-10.1.0.0",
                "10.1.2.0-10.1.3.0",
                "10.2.0.0-12.0.0.0"
            ]
        );
        assert_eq!(
            shown(&["0.0.0.0/0", "!224.0.0.0/3", "::/0", "!ff00::/8"]),
            ["0.0.0.0-224.0.0.0", "::-ff00::"]
        );
        assert_eq!(
            shown(&["255.0.0.0/8", "::1/128"]),
            ["255.0.0.0-", "::1-::2"]
        );
    }

    #[test]
    fn what_others_take_away_is_noticed_and_made_again() {
        in_namespace(|| {
            let mut leak_filter = LeakFilter::make(&ProtectionConfig::default()).unwrap();
            // Simulate a kernel on which anyone can change the table.
            leak_filter.owned = false;
            leak_filter.make_table().unwrap();
            let changes = NftMonitor::open().unwrap();
            assert!(!leak_filter.is_gone());
            let heard = changes.of(&leak_filter.table, 0);
            assert_eq!(heard, ForeignChange::Nothing, "to look is no change");
            let mut transaction = Transaction::default();
            transaction.remove_table(NftFamily::Inet, &leak_filter.table);
            Nftables::open().unwrap().commit(transaction).unwrap();
            assert!(leak_filter.is_gone() && leak_filter.is_gone());
            let all = map(&["10.2.0.0/16"], |_| PrefixPolicy::Protect(None));
            leak_filter.restore(&all).unwrap();
            assert!(!leak_filter.is_gone());
            // Make the restore fail with a name that the kernel rejects.
            let name = std::mem::replace(&mut leak_filter.table, "x".repeat(999));
            assert!(leak_filter.restore(&all).is_err());
            leak_filter.table = name;
            assert!(leak_filter.is_gone(), "it may be empty");
            leak_filter.restore(&all).unwrap();
            assert!(!leak_filter.is_gone());
        });
    }

    #[test]
    fn removing_a_host_bypass_rebuilds_the_network_sets() {
        in_namespace(|| {
            let mut leak_filter = LeakFilter::make(&ProtectionConfig::default()).unwrap();
            let mut all = map(&["10.2.0.0/16", "fd00::/64"], |_| {
                PrefixPolicy::Protect(None)
            });
            leak_filter.set(&all).unwrap();
            for host in ["10.2.0.9/32", "fd00::9/128"] {
                let host: IpNet = host.parse().unwrap();
                all.insert(host, PrefixPolicy::Bypass);
                leak_filter.change(&[host], &all).unwrap();
                assert!(leak_filter.bypassed_hosts.contains(&host));
                all.remove(host);
                leak_filter.change(&[host], &all).unwrap();
                assert!(leak_filter.bypassed_hosts.is_empty());
            }
        });
    }

    #[test]
    fn the_kernel_takes_what_is_to_be_dropped() {
        in_namespace(|| {
            let mut leak_filter = LeakFilter::make(&ProtectionConfig::default()).unwrap();
            let policy = |yes| {
                if yes {
                    PrefixPolicy::Protect(None)
                } else {
                    PrefixPolicy::Bypass
                }
            };
            let many =
                (0..=255_u8).flat_map(|a| (0..=20).map(move |b| format!("10.{a}.{}.0/24", b * 2)));
            let many = many.map(|net| (net.parse().unwrap(), policy(true)));
            leak_filter.set(&many.collect()).unwrap();
            let mut all = map(
                &[
                    "0.0.0.0/0",
                    "!10.1.0.0/16",
                    "10.1.0.9/32",
                    "::/0",
                    "fd00::1/128",
                ],
                policy,
            );
            leak_filter.set(&all).unwrap();
            leak_filter.set(&all).unwrap();
            let host: IpNet = "192.0.2.9/32".parse().unwrap();
            all.insert(host, PrefixPolicy::Protect(None));
            leak_filter.change(&[host], &all).unwrap();
            all.remove(host);
            leak_filter
                .change(&[host, "10.1.0.0/16".parse().unwrap()], &all)
                .unwrap();
            leak_filter.remove().unwrap();
            leak_filter.remove().unwrap();
        });
    }
}
