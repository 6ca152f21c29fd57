//! The leak filter: a second line of defence against leaks of protected packets. Routes are the
//! first, but any program can remove routes and rules, and packets take other routes until they are
//! restored. nf_tables therefore drops packets to protected prefixes unless they leave through the
//! tunnel device. Outer packets are recognised by their mark.
//!
//! Like the routes, the rules disregard the source. The source need not be within a local selector
//! yet: the route chooses the source of the host's own packets, and source NAT comes later.

mod layout;

use crate::{
    ProtectionConfig,
    nftables::{
        ADDRESS_OFFSETS, Base, Expression, FAMILIES, NftFamily, Nftables, ROOM, Transaction,
        octets, within,
    },
    routes::PrefixPolicy,
};
use evergate_catalog::log;
use evergate_model::prefix::PrefixMap;
use ipnet::IpNet;
use layout::{Layout, Steps, length_of};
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
/// The names of the interval sets, for IPv4 and IPv6.
const NETS: [&str; 2] = ["nets4", "nets6"];
/// Elements per transaction, sized to fit the socket buffer.
const AT_ONCE: usize = 500;
/// Neighbour discovery message types (RFC 4861 §4).
const DISCOVERY: std::ops::RangeInclusive<u8> = 133..=137;

/// The rules, in the network namespace in which they were made.
pub(crate) struct LeakFilter {
    nftables: Nftables,
    table: String,
    config: ProtectionConfig,
    /// Whether the table is protected from other programs.
    owned: bool,
    /// Whether the kernel has XFRM, without which it refuses the rules for that.
    has_xfrm: bool,
    /// Whether a change has failed, so that the kernel's sets may differ from `layout`.
    incomplete: bool,
    layout: Layout,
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
            has_xfrm: true,
            layout: Layout::new(),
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
        (self.has_xfrm, self.layout) = (has_xfrm, Layout::new());
        let family = NftFamily::Inet;
        let table = &self.table;
        let mut transaction = Transaction::default();
        transaction.replace_table(family, table, self.owned);
        for (set, (_, key)) in NETS.into_iter().zip(FAMILIES) {
            transaction.add_interval_set(family, table, set, key);
        }
        let (chain, hook) = CHAIN;
        transaction.add_chain(family, table, chain, (hook, PRIORITY), &[]);
        self.add_hash_sets(&mut transaction, self.layout.lengths.iter().copied());
        self.nftables.commit(transaction)
    }

    /// Adds the hash sets of these prefix lengths, and replaces the rules.
    fn add_hash_sets(&self, transaction: &mut Transaction, new: impl Iterator<Item = IpNet>) {
        let (family, table, (chain, _)) = (NftFamily::Inet, &self.table, CHAIN);
        for length in new {
            let (_, key) = FAMILIES[family_of(length)];
            transaction.add_set(family, table, &hash_set(length), key, false);
        }
        let lengths = self.layout.lengths.iter();
        let sets = Vec::from_iter(lengths.map(|length| (*length, hash_set(*length))));
        transaction.empty_chain(family, table, chain);
        for rule in rules(&self.config, self.has_xfrm, &sets) {
            transaction.add_rule(family, table, chain, &rule);
        }
    }

    /// Replaces the set of protected destinations.
    pub(crate) fn set(&mut self, all: &PrefixMap<PrefixPolicy>) -> io::Result<()> {
        let steps = self.layout.set(all);
        self.take(&steps).inspect_err(|_| self.incomplete = true)
    }

    /// Applies changes to these prefixes.
    pub(crate) fn change(
        &mut self,
        changed: &[IpNet],
        all: &PrefixMap<PrefixPolicy>,
    ) -> io::Result<()> {
        let steps = self.layout.change(changed, all);
        self.take(&steps).inspect_err(|_| self.incomplete = true)
    }

    fn take(&mut self, steps: &Steps) -> io::Result<()> {
        if !steps.new_lengths.is_empty() {
            let mut transaction = Transaction::default();
            self.add_hash_sets(&mut transaction, steps.new_lengths.iter().copied());
            self.nftables.commit(transaction)?;
        }
        self.change_elements(&steps.added, |transaction, table, set, key| {
            transaction.add_element(NftFamily::Inet, table, set, key, None);
        })?;
        if steps.has_new_intervals {
            self.fill_nets(&ranges(&self.layout.intervals))?;
        }
        self.change_elements(&steps.removed, |transaction, table, set, key| {
            transaction.remove_element(NftFamily::Inet, table, set, key);
        })
    }

    /// Calls `change` with the table, the hash set and the key of each prefix.
    fn change_elements(
        &mut self,
        prefixes: &[IpNet],
        change: impl Fn(&mut Transaction, &str, &str, &[u8]),
    ) -> io::Result<()> {
        for some in prefixes.chunks(AT_ONCE) {
            let mut transaction = Transaction::default();
            for net in some {
                let set = hash_set(length_of(*net));
                change(&mut transaction, &self.table, &set, &octets(net.addr()));
            }
            self.nftables.commit(transaction)?;
        }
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

fn family_of(net: IpNet) -> usize {
    usize::from(net.addr().is_ipv6())
}

/// The name of the hash set for the prefixes of a length.
fn hash_set(length: IpNet) -> String {
    format!("{}_{}", NETS[family_of(length)], length.prefix_len())
}

/// `sets` are the hash sets, each with its prefix length.
fn rules<'a>(
    config: &'a ProtectionConfig,
    has_xfrm: bool,
    sets: &'a [(IpNet, String)],
) -> Vec<Vec<Expression<'a>>> {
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
    rules.extend(drops(0, sets));
    rules.push(vec![Expression::NfProto(FAMILIES[0].0), Expression::Accept]);
    for message in DISCOVERY {
        let is_it = Expression::Byte(Base::Transport, 0, message);
        rules.push(vec![Expression::L4Proto(58), is_it, Expression::Accept]);
    }
    rules.extend(drops(1, sets));
    rules
}

/// The rules that drop packets to the protected destinations of the family with index `i`.
fn drops(i: usize, sets: &[(IpNet, String)]) -> impl Iterator<Item = Vec<Expression<'_>>> {
    let hashed = sets
        .iter()
        .filter(move |(length, _)| family_of(*length) == i);
    hashed
        .map(|(length, set)| Expression::DestinationPrefixIn(*length, set))
        .chain([within(i, ADDRESS_OFFSETS[i].1, NETS[i], false)])
        .map(move |is_protected| {
            let family = Expression::NfProto(FAMILIES[i].0);
            vec![family, is_protected, Expression::Count, Expression::Drop]
        })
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
    use std::{net::UdpSocket, process::Command};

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

    /// No route leads into a tunnel here, as if another program had removed all of them.
    #[test]
    fn packets_are_dropped_by_the_narrowest_prefix_among_few_and_many() {
        in_namespace(|| {
            for line in [
                "link add out up type veth peer name far",
                "link set far up",
                "address add 192.0.2.1/24 dev out",
                "address add 2001:db8::1/64 dev out nodad",
                "route add default dev out",
                "-6 route add default dev out",
            ] {
                assert!(
                    Command::new("ip")
                        .args(line.split(' '))
                        .status()
                        .unwrap()
                        .success()
                );
            }
            let sockets = ["0.0.0.0:0", "[::]:0"].map(|any| UdpSocket::bind(any).unwrap());
            let leaves = |to: &str| {
                let to: IpAddr = to.parse().unwrap();
                sockets[usize::from(to.is_ipv6())]
                    .send_to(b"?", (to, 9))
                    .is_ok()
            };
            let protect = |net: String| (net.parse().unwrap(), PrefixPolicy::Protect(None));
            for count in [3, 100] {
                let mut leak_filter = LeakFilter::make(&ProtectionConfig::default()).unwrap();
                let sites =
                    (0..count).flat_map(|n| [format!("10.0.{n}.0/25"), format!("fd00:{n}::/48")]);
                let mut all = PrefixMap::from_iter(sites.map(protect));
                leak_filter.set(&all).unwrap();
                for [inside, beside, outside, site] in [
                    ["10.0.2.9", "10.0.2.127", "10.0.2.128", "10.0.2.0/25"],
                    [
                        "fd00:2::9",
                        "fd00:2:0:ffff::1",
                        "fd00:2:1::1",
                        "fd00:2::/48",
                    ],
                ] {
                    let host = IpNet::from(inside.parse::<IpAddr>().unwrap());
                    let mut change = |net: IpNet, policy: Option<PrefixPolicy>| {
                        all.remove(net);
                        policy.map(|policy| all.insert(net, policy));
                        leak_filter.change(&[net], &all).unwrap();
                        [inside, beside, outside].map(leaves)
                    };
                    let bypass = Some(PrefixPolicy::Bypass);
                    assert_eq!(change(host, None), [false, false, true]);
                    assert_eq!(change(host, bypass), [true, false, true]);
                    assert_eq!(change(host, None), [false, false, true]);
                    assert_eq!(change(site.parse().unwrap(), None), [true; 3]);
                    let protected = Some(PrefixPolicy::Protect(None));
                    assert_eq!(change(host, protected), [false, true, true]);
                }
                let listed = Command::new("nft")
                    .args(["list", "ruleset"])
                    .output()
                    .unwrap();
                assert!(
                    listed.status.success() && listed.stderr.is_empty(),
                    "{listed:?}"
                );
                leak_filter.remove().unwrap();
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
