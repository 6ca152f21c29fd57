//! The leak filter: the policy for packets as an nf_tables table, in both directions.
//!
//! Outwards it is the second line of defence. Routes are the first, but any program can remove
//! routes and rules. So packets that the policy protects are dropped unless they leave through a
//! tunnel's device; outer packets are recognised by their mark. For a prefix that is protected as a
//! whole, the source does not matter: the route chooses that of the host's own packets, and source
//! NAT comes later.
//!
//! Inwards it drops the packets that should have come out of a tunnel. The table outlives the
//! process, and the next one replaces it without a gap.

mod chains;
mod layout;
mod matches;
mod names;
#[cfg(test)]
mod tests;
mod tuples;

use crate::{
    ProtectionConfig,
    forwarders::Forwarder,
    interfaces::InterfaceSpec,
    nftables::{
        Expression, FAMILIES, NftFamily::Inet, Nftables, Origin, ROOM, Transaction, octets, ranges,
    },
    pool_rules::{add_sets, refill_sets},
    routes::PrefixPolicy,
    rule_set::{RuleChange, RuleSet},
};
use chains::{Chains, Features};
use evergate_catalog::log;
use evergate_model::{
    packet_rule::{Local, LocalSide},
    prefix::PrefixMap,
};
use ipnet::IpNet;
use layout::{Layout, Steps, family_of, is_default_route, length_of};
use names::{
    DESTINATIONS, EXCEPTIONS, GATEWAYS, NARROW, NETS, ROUTED, TABLE_PREFIX, UNPROTECTED, hash_set,
    label,
};
use std::{collections::BTreeSet, io, net::IpAddr};
use tuples::{Key, Tuples};

/// Elements per step, sized to fit the socket buffer of a user namespace.
const AT_ONCE: usize = 500;

/// The packets from a peer's address that need no tunnel, apart from ESP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exemptions {
    /// The ports of IKE.
    pub udp_ports: BTreeSet<u16>,
    /// The ports of this member whose answers bypass the tunnels.
    pub tcp_ports: BTreeSet<u16>,
    /// The addresses of the virtual gateways, which count as this host's.
    pub gateways: BTreeSet<IpAddr>,
    /// The addresses of the members, which forward what they have decrypted.
    pub members: BTreeSet<IpAddr>,
}

/// What the chains depend on, beside the prefixes and the rules.
#[derive(Clone, Default, PartialEq, Eq)]
struct Surroundings {
    local_side: LocalSide,
    exemptions: Exemptions,
    forwarders: BTreeSet<Forwarder>,
    /// The names of all tunnel interfaces.
    interfaces: Vec<String>,
    /// The networks of the exclusive ones.
    routed: Vec<IpNet>,
}

impl Surroundings {
    /// The interval sets, each with its networks.
    fn sets(&self) -> [([&'static str; 2], Vec<IpNet>); 4] {
        let side = &self.local_side;
        let destinations = side.destinations.iter().filter_map(|local| match local {
            Local::Network(net) => Some(*net),
            Local::Host => None,
        });
        let gateways = self.exemptions.gateways.iter().copied().map(IpNet::from);
        [
            (DESTINATIONS, destinations.collect()),
            (EXCEPTIONS, side.exceptions.iter().copied().collect()),
            (GATEWAYS, gateways.collect()),
            (ROUTED, self.routed.clone()),
        ]
    }
}

/// What the kernel's table holds.
struct Installed {
    layout: Layout,
    tuples: Tuples,
    /// `None` before the table is filled.
    around: Option<Surroundings>,
    chains: Vec<&'static str>,
}

/// The table, in the network namespace in which this value was made.
pub(crate) struct LeakFilter {
    nftables: Nftables,
    table: String,
    config: ProtectionConfig,
    /// Whether the table is protected from other programs, as it is since Linux 6.9.
    owned: bool,
    features: Features,
    around: Surroundings,
    /// `None` until the first policy. The table of an earlier process stays until then.
    installed: Option<Installed>,
    /// Whether a change has failed, so that the kernel's table may differ from `installed`.
    incomplete: bool,
    /// The counter of dropped inbound packets as last read. A new table continues from it.
    drops: u64,
}

impl LeakFilter {
    /// Finds out what the kernel supports. Changes nothing yet.
    pub(crate) fn open(config: &ProtectionConfig) -> io::Result<Self> {
        let mut nftables = Nftables::open()?;
        // This is not permitted in a user namespace, which limits the number of prefixes there.
        if let Err(error) = nftables.set_send_buffer(ROOM) {
            tracing::debug!(%error, "cannot enlarge the buffer for nf_tables transactions");
        }
        nftables.probe(false, &[Expression::Accept])?;
        let owned = nftables.probe(true, &[Expression::Accept]).is_ok();
        let mut has = |rule: &[Expression<'_>]| nftables.probe(false, rule);
        let clamping = [Expression::FromXfrm, Expression::ClampMss];
        let clamps_mss = config.clamps_mss.then(|| has(&clamping));
        if let Some(Err(error)) = &clamps_mss {
            log!(
                MssClampFailed,
                "the TCP MSS in tunnels is not clamped: {error}"
            );
        }
        let features = Features {
            xfrm: has(&[Expression::ToXfrm]).is_ok(),
            sockets: has(&[Expression::From(Origin::PeerOfSocket(0, 0))]).is_ok(),
            clamps_mss: matches!(clamps_mss, Some(Ok(()))),
        };
        Ok(Self {
            nftables,
            table: format!("{TABLE_PREFIX}{}", config.tun_name),
            config: config.clone(),
            owned,
            features,
            around: Surroundings::default(),
            installed: None,
            incomplete: false,
            drops: 0,
        })
    }

    /// Whether the kernel has only a part of the rules.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.incomplete
    }

    /// Whether the rules were removed, as by a firewall reload that flushes everything, or were
    /// only partly restored.
    pub(crate) fn is_gone(&mut self) -> bool {
        if self.owned || self.incomplete || self.installed.is_none() {
            return self.incomplete;
        }
        let there = self.nftables.has_table(Inet, &self.table);
        there.is_ok_and(|is_there| !is_there)
    }

    /// The packets that have arrived outside their tunnel, in this process.
    pub(crate) fn drops(&mut self) -> u64 {
        if self.installed.is_some() {
            let now = self.nftables.count(Inet, &self.table, UNPROTECTED);
            self.drops = now.unwrap_or(0).max(self.drops);
        }
        self.drops
    }

    /// Replaces the table, also that of an earlier process.
    pub(crate) fn replace(
        &mut self,
        prefixes: &PrefixMap<PrefixPolicy>,
        rules: &RuleSet,
    ) -> io::Result<()> {
        let (drops, table) = (self.drops(), &self.table);
        let mut installed = Installed {
            layout: Layout::new(),
            tuples: Tuples::new(),
            around: None,
            chains: Vec::new(),
        };
        let mut first = Transaction::default();
        first.replace_table(Inet, table, self.owned);
        first.add_counter(Inet, table, UNPROTECTED, drops);
        first.add_counter(Inet, table, &label(self.config.route_table), 0);
        add_sets(&mut first, table, NETS, &[]);
        add_sets(&mut first, table, NARROW, &[]);
        for (sets, _) in self.around.sets() {
            add_sets(&mut first, table, sets, &[]);
        }
        rules.iter().for_each(|rule| installed.tuples.add(rule));
        let mut steps = installed.follow(None, prefixes);
        steps.new_lengths = installed.layout.lengths.iter().copied().collect();
        (self.installed, self.incomplete) = (Some(installed), false);
        self.commit(first, &steps)
    }

    /// Follows a change of these prefixes, or of any.
    pub(crate) fn change_prefixes(
        &mut self,
        changed: Option<&[IpNet]>,
        (prefixes, rules): (&PrefixMap<PrefixPolicy>, &RuleSet),
    ) -> io::Result<()> {
        match &mut self.installed {
            Some(installed) => {
                let steps = installed.follow(changed, prefixes);
                self.commit(Transaction::default(), &steps)
            }
            None if changed.is_none() => self.replace(prefixes, rules),
            None => Ok(()),
        }
    }

    /// Follows a change of the rules.
    pub(crate) fn change_rules(&mut self, change: &RuleChange) -> io::Result<()> {
        if let Some(Installed { tuples, .. }) = &mut self.installed {
            change.added.iter().for_each(|rule| tuples.add(rule));
            change.removed.iter().for_each(|rule| tuples.remove(rule));
        }
        if let Some(side) = &change.local_side {
            self.around.local_side.clone_from(side);
        }
        self.commit(Transaction::default(), &Steps::default())
    }

    pub(crate) fn set_exemptions(
        &mut self,
        exemptions: &Exemptions,
        forwarders: BTreeSet<Forwarder>,
    ) -> io::Result<()> {
        self.around.exemptions.clone_from(exemptions);
        self.around.forwarders = forwarders;
        self.commit(Transaction::default(), &Steps::default())
    }

    pub(crate) fn set_interfaces(&mut self, all: &[InterfaceSpec]) -> io::Result<()> {
        let exclusive = all.iter().filter(|spec| spec.exclusive);
        let networks = exclusive.flat_map(|spec| spec.routes.iter().chain(&spec.blackholes));
        self.around.routed = networks.copied().collect();
        self.around.interfaces = all.iter().map(|spec| spec.name.clone()).collect();
        self.commit(Transaction::default(), &Steps::default())
    }

    /// Brings the kernel's table up to date, after `first`. If that takes several transactions,
    /// elements come before the rules change, and go afterwards.
    fn commit(&mut self, mut first: Transaction, steps: &Steps) -> io::Result<()> {
        let Some(installed) = &mut self.installed else {
            return Ok(());
        };
        let table = &self.table[..];
        let mut of_tuples = installed.tuples.steps();
        for &length in &steps.new_lengths {
            let (_, key) = FAMILIES[family_of(length)];
            first.add_set(Inet, table, &hash_set(length), key, false);
        }
        for (name, tuple) in &of_tuples.new_sets {
            let i = family_of(tuple.remote.0);
            match tuple.local {
                Some(Local::Network(_)) => first.add_pair_set(table, name, i),
                _ => first.add_set(Inet, table, name, FAMILIES[i].1, false),
            }
        }
        let element = |net: &IpNet| (hash_set(length_of(*net)), octets(net.addr()));
        of_tuples.added.extend(steps.added.iter().map(element));
        of_tuples.removed.extend(steps.removed.iter().map(element));
        let mut all = vec![first];
        all.extend(in_pieces(&of_tuples.added, |piece, set, key| {
            piece.add_element(Inet, table, set, key, None);
        }));
        let mut whole = Transaction::default();
        if steps.has_new_intervals {
            installed.refill_nets(&mut whole, table);
        }
        let has_other_sets = !(steps.new_lengths.is_empty()
            && of_tuples.new_sets.is_empty()
            && of_tuples.former_sets.is_empty());
        if has_other_sets
            || steps.concerns_default_route
            || installed.around.as_ref() != Some(&self.around)
        {
            let settings = (&self.config, self.features);
            installed.rewrite(&mut whole, table, settings, &self.around);
        }
        all.push(whole);
        all.extend(in_pieces(&of_tuples.removed, |piece, set, key| {
            piece.remove_element(Inet, table, set, key);
        }));
        let mut last = Transaction::default();
        for set in &of_tuples.former_sets {
            last.remove_set(Inet, table, set);
        }
        all.push(last);
        let done = self.nftables.commit_together(&all);
        done.inspect_err(|_| self.incomplete = true)
    }

    /// The names that this member's tunnel device had in earlier processes whose tables remain.
    pub(crate) fn former_devices(&mut self) -> Vec<String> {
        let label = label(self.config.route_table);
        let mut tables = self.nftables.tables(Inet).unwrap_or_default();
        tables.retain(|table| {
            *table != self.table && self.nftables.count(Inet, table, &label).is_ok()
        });
        let devices = tables.iter().filter_map(|t| t.strip_prefix(TABLE_PREFIX));
        devices.map(str::to_owned).collect()
    }

    /// Removes the rules.
    pub(crate) fn remove(&mut self) -> io::Result<()> {
        let mut transaction = Transaction::default();
        transaction.remove_table(Inet, &self.table);
        self.nftables.commit(transaction)
    }
}

impl Installed {
    /// Follows a change of these prefixes, or of any.
    fn follow(&mut self, changed: Option<&[IpNet]>, all: &PrefixMap<PrefixPolicy>) -> Steps {
        let every = || {
            let present = all.iter().map(|(net, _)| net);
            Vec::from_iter(present.chain(self.tuples.exceptions()))
        };
        for net in changed.map_or_else(every, <[IpNet]>::to_vec) {
            let is_exception = all.get(net) == Some(&PrefixPolicy::Bypass);
            self.tuples.set_exception(net, is_exception);
        }
        match changed {
            Some(changed) => self.layout.change(changed, all),
            None => self.layout.set(all),
        }
    }

    fn refill_nets(&self, transaction: &mut Transaction, table: &str) {
        let all = &self.layout.intervals;
        let narrow = all.iter().filter(|(net, _)| !is_default_route(*net));
        let narrow = PrefixMap::from_iter(narrow.map(|(net, is_protected)| (net, *is_protected)));
        for (sets, prefixes) in [(NETS, all), (NARROW, &narrow)] {
            for set in sets {
                transaction.empty_set(Inet, table, set);
            }
            for (first, end) in ranges(prefixes) {
                let set = sets[usize::from(first.is_ipv6())];
                let end = end.map(octets);
                transaction.add_interval(Inet, table, set, &octets(first), end.as_deref());
            }
        }
    }

    /// Replaces all rules, and the sets of the surroundings that have changed.
    fn rewrite(
        &mut self,
        transaction: &mut Transaction,
        table: &str,
        settings: (&ProtectionConfig, Features),
        around: &Surroundings,
    ) {
        let former = self.around.replace(around.clone()).unwrap_or_default();
        for (old, (sets, networks)) in former.sets().into_iter().zip(around.sets()) {
            if old.1 != networks {
                refill_sets(transaction, table, sets, &networks);
            }
        }
        for chain in &self.chains {
            transaction.empty_chain(Inet, table, chain);
        }
        let chains = Chains::new(settings, around, &self.layout, &self.tuples);
        let mut names = Vec::new();
        for (name, hook, rules) in chains.all() {
            match hook {
                _ if self.chains.contains(&name) => {}
                Some(hook) => transaction.add_base_chain(table, name, hook),
                None => transaction.add_regular_chain(Inet, table, name),
            }
            for rule in rules {
                transaction.add_rule(Inet, table, name, &rule);
            }
            names.push(name);
        }
        for gone in self.chains.iter().filter(|name| !names.contains(name)) {
            transaction.remove_chain(Inet, table, gone);
        }
        self.chains = names;
    }
}

/// Transactions in which `change` is called with the set and the key of each element.
fn in_pieces(
    elements: &[(String, Key)],
    change: impl Fn(&mut Transaction, &str, &[u8]),
) -> Vec<Transaction> {
    let piece = |some: &[(String, Key)]| {
        let mut transaction = Transaction::default();
        for (set, key) in some {
            change(&mut transaction, set, key);
        }
        transaction
    };
    elements.chunks(AT_ONCE).map(piece).collect()
}
