//! The dead-man switch: the kernel blocks traffic from a virtual gateway's addresses unless the
//! process keeps confirming its lease in time.
//!
//! Checking the lease before sending does not provide fencing: a process suspended between check
//! and send will send when it resumes, and its kernel keeps answering ARP meanwhile. So nothing
//! leaves from a *guarded* address (IKE, ESP, ARP, neighbour advertisements or anything else)
//! unless it is also in the *live* set, whose elements expire. The rules deliberately outlive the
//! process, because a killed process leaves its addresses behind with nothing else to block them.
//! The rules are removed only on a clean exit with none of the addresses left on any interface
//! ([`DeadMan::remove_after`]).
//!
//! There are three tables; creating or refreshing them takes one transaction. `inet` and `arp` see
//! IP and ARP output on any interface, including raw sockets. `netdev` uses the `egress` hook of
//! the named interfaces and also sees packet sockets (our own announcements). The `netdev` table
//! needs Linux 5.16; the other two tables work without it.
//!
//! Other programs flush rules: most nftables files start with `flush ruleset`. Since Linux 6.9 no
//! other program can change the tables while this process exists, even if it is suspended. On older
//! kernels the tables are recreated as soon as a change is noticed ([`DeadMan::restore`]).
//!
//! A refresh sends about 200 bytes per address and table directly to the kernel. That takes tens of
//! microseconds, whereas starting `nft` takes milliseconds.

mod trigger;

pub use trigger::DeadManTrigger;

use crate::{
    Addresses, HostError, boot_time,
    nftables::{
        Base, Expression, ForeignChange, NftFamily, NftKeyType, NftMonitor, Nftables, Transaction,
    },
    refused,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    time::Duration,
};

/// Configuration of the dead-man switch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadManConfig {
    /// The name of the switch's tables: unique per process in a network namespace, and stable
    /// across restarts of a member.
    pub table: String,
    /// Interfaces on which guarded addresses are announced.
    pub devices: Vec<String>,
}

/// The dead-man switch of one process, in the network namespace in which it was created.
pub struct DeadMan {
    nftables: Nftables,
    changes: NftMonitor,
    config: DeadManConfig,
    families: Vec<NftFamily>,
    /// Whether the tables are protected from other programs.
    owned: bool,
    guarded: BTreeSet<IpAddr>,
    /// The deadline until which each address may send, on the boot-time clock.
    live: BTreeMap<IpAddr, Duration>,
    /// Another program removed the tables, and this has not been reported yet.
    lost: bool,
}

const CHAIN: &str = "out";
const GUARDED: [&str; 2] = ["guarded4", "guarded6"];
const LIVE: [&str; 2] = ["live4", "live6"];

/// Offsets of the IPv4 source address, the ARP sender address (Ethernet and IPv4), the IPv6 source
/// address and the neighbour advertisement target.
const V4_SOURCE: u32 = 12;
const ARP_SENDER: u32 = 14;
const V6_SOURCE: u32 = 8;
const ND_TARGET: u32 = 8;

/// Offset of the destination of the packet that an ICMPv6 error quotes.
const QUOTED_DESTINATION: u32 = 32;

/// The ICMPv6 types and codes for a packet without a socket: port unreachable and unknown next
/// header (RFC 4443 §3.1, §3.4).
const NO_SOCKET: [(u8, u8); 2] = [(1, 4), (4, 1)];

impl DeadMan {
    /// Creates or replaces the tables, with all these addresses guarded and none live.
    ///
    /// # Errors
    /// If the kernel has no nf_tables, the process lacks `CAP_NET_ADMIN`, or an interface does not
    /// exist.
    pub fn install(config: DeadManConfig, guarded: &[IpAddr]) -> Result<Self, HostError> {
        for name in &config.devices {
            // Some kernels accept the names of interfaces that do not exist yet.
            nix::net::if_::if_nametoindex(name.as_str())
                .map_err(|e| refused(&format!("find interface {name}"), e.into()))?;
        }
        let opened = Nftables::open().and_then(|n| Ok((n, NftMonitor::open()?)));
        let (nftables, changes) = opened.map_err(|e| refused("open nf_tables socket", e))?;
        let mut switch = Self {
            nftables,
            changes,
            config,
            families: vec![NftFamily::Inet, NftFamily::Arp, NftFamily::Netdev],
            owned: true,
            guarded: guarded.iter().copied().collect(),
            live: BTreeMap::new(),
            lost: false,
        };
        if switch.config.devices.is_empty() {
            switch.families.pop();
        }
        let made = switch.make_with_fallback();
        made.map_err(|e| refused("create the dead-man switch", e))?;
        Ok(switch)
    }

    /// Creates the tables, with fallbacks for older kernels that lack persistent owned tables or
    /// the egress hook.
    fn make_with_fallback(&mut self) -> io::Result<()> {
        loop {
            match self.make() {
                Err(e) if is_unsupported(&e) && self.owned => self.owned = false,
                Err(e) if is_unsupported(&e) && self.families.len() == 3 => {
                    self.families.pop();
                    self.owned = true;
                }
                other => return other,
            }
        }
    }

    /// Whether packet sockets are blocked too. If not, announcements are protected only by the
    /// clock check before them.
    pub fn guards_packet_sockets(&self) -> bool {
        self.families.contains(&NftFamily::Netdev)
    }

    /// Allows each address to send for the given time from now, replacing its previous deadline, in
    /// one transaction. A time of zero blocks the address.
    ///
    /// # Errors
    /// If the kernel refuses. The previous deadlines then still apply.
    pub fn refresh(&mut self, live: &[(IpAddr, Duration)]) -> Result<(), HostError> {
        let mut transaction = Transaction::default();
        let before = self.live.clone();
        let now = boot_time();
        for (address, lease) in live {
            let bytes = octets(*address);
            let set = LIVE[kind(*address)];
            let timeout = timeout(*lease);
            for &family in families_of(&self.families, *address) {
                let table = &self.config.table;
                transaction.remove_element(family, table, set, &bytes);
                if timeout.is_some() {
                    transaction.add_element(family, table, set, &bytes, timeout);
                }
            }
            match timeout {
                Some(lease) => self.live.insert(*address, now.saturating_add(lease)),
                None => self.live.remove(address),
            };
        }
        self.commit(transaction).map_err(|e| {
            self.live = before;
            refused("refresh the dead-man switch", e)
        })
    }

    /// Recreates the tables if another program has removed or changed them since the last call, and
    /// returns whether that was the case. Live addresses stay live.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn restore(&mut self) -> Result<bool, HostError> {
        let others = self.changes.of(&self.config.table, self.nftables.port());
        if others != ForeignChange::Nothing {
            let made = self.make();
            made.map_err(|e| refused("recreate the dead-man switch", e))?;
        }
        Ok(std::mem::take(&mut self.lost) || others == ForeignChange::Changed)
    }

    /// Commits a transaction. If the tables are gone, recreates them in the desired state.
    fn commit(&mut self, transaction: Transaction) -> io::Result<()> {
        match self.nftables.commit(transaction) {
            Err(e) if e.raw_os_error() == Some(libc::ENOENT) => {
                self.make()?;
                self.lost = true;
                Ok(())
            }
            other => other,
        }
    }

    /// Blocks traffic from these addresses at once.
    ///
    /// # Errors
    /// If the kernel refuses. The addresses are then blocked at their deadlines.
    pub fn silence(&mut self, addresses: &[IpAddr]) -> Result<(), HostError> {
        let ended: Vec<_> = addresses.iter().map(|a| (*a, Duration::ZERO)).collect();
        self.refresh(&ended)
    }

    /// Guards more addresses.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn guard(&mut self, addresses: &[IpAddr]) -> Result<(), HostError> {
        if addresses.is_empty() {
            return Ok(());
        }
        let mut transaction = Transaction::default();
        let before = self.guarded.clone();
        self.add_guarded(&mut transaction, addresses);
        self.guarded.extend(addresses);
        self.commit(transaction).map_err(|e| {
            self.guarded = before;
            refused("guard addresses", e)
        })
    }

    /// Stops guarding addresses that no longer belong to any virtual gateway.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn release(&mut self, addresses: &[IpAddr]) -> Result<(), HostError> {
        let mut transaction = Transaction::default();
        for address in addresses {
            for &family in families_of(&self.families, *address) {
                let set = GUARDED[kind(*address)];
                let table = &self.config.table;
                transaction.remove_element(family, table, set, &octets(*address));
            }
        }
        let before = self.guarded.clone();
        self.guarded.retain(|guarded| !addresses.contains(guarded));
        self.commit(transaction).map_err(|e| {
            self.guarded = before;
            refused("release addresses", e)
        })
    }

    /// Removes the tables once the process has stopped sending. If a guarded address is still on an
    /// interface, whichever program added it, the tables stay to block that address, and the
    /// address is returned.
    ///
    /// # Errors
    /// If addresses cannot be listed or the kernel refuses. The tables then stay.
    pub fn remove_after(self, addresses: &mut Addresses) -> Result<Vec<IpAddr>, HostError> {
        let guarded: Vec<IpAddr> = self.guarded.iter().copied().collect();
        let left = addresses.found(&guarded)?;
        if left.is_empty() {
            self.remove()?;
        }
        Ok(left)
    }

    /// Removes the tables. Only for a process that has removed all its addresses.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn remove(mut self) -> Result<(), HostError> {
        let mut transaction = Transaction::default();
        for &family in &self.families {
            transaction.remove_table(family, &self.config.table);
        }
        self.nftables
            .commit(transaction)
            .map_err(|e| refused("remove the dead-man switch", e))
    }

    /// Creates the tables, replacing existing ones.
    fn make(&mut self) -> io::Result<()> {
        let table = &self.config.table;
        let mut transaction = Transaction::default();
        for &family in &self.families {
            transaction.replace_table(family, table, self.owned);
            let (hook, devices) = match family {
                NftFamily::Inet => (3, &[][..]),
                NftFamily::Arp => (1, &[][..]),
                NftFamily::Netdev => (1, &self.config.devices[..]),
            };
            transaction.add_chain(family, table, CHAIN, (hook, 0), devices);
            for (i, key) in [NftKeyType::V4, NftKeyType::V6].into_iter().enumerate() {
                if family != NftFamily::Arp || key == NftKeyType::V4 {
                    transaction.add_set(family, table, GUARDED[i], key, false);
                    transaction.add_set(family, table, LIVE[i], key, true);
                }
            }
            for rule in rules(family) {
                transaction.add_rule(family, table, CHAIN, &rule);
            }
        }
        let guarded: Vec<IpAddr> = self.guarded.iter().copied().collect();
        self.add_guarded(&mut transaction, &guarded);
        let now = boot_time();
        for (address, until) in &self.live {
            let Some(left) = timeout(until.saturating_sub(now)) else {
                continue;
            };
            for &family in families_of(&self.families, *address) {
                let set = LIVE[kind(*address)];
                let bytes = octets(*address);
                transaction.add_element(family, table, set, &bytes, Some(left));
            }
        }
        self.nftables.commit(transaction)
    }

    fn add_guarded(&self, transaction: &mut Transaction, addresses: &[IpAddr]) {
        for address in addresses {
            for &family in families_of(&self.families, *address) {
                let set = GUARDED[kind(*address)];
                let table = &self.config.table;
                transaction.add_element(family, table, set, &octets(*address), None);
            }
        }
    }
}

impl std::fmt::Debug for DeadMan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeadMan")
            .field("config", &self.config)
            .field("families", &self.families)
            .finish_non_exhaustive()
    }
}

/// Returns the drop rules for a family's chain.
fn rules(family: NftFamily) -> Vec<Vec<Expression<'static>>> {
    let v4 = |base, offset| silent(NftKeyType::V4, base, offset);
    let v6 = |base, offset| silent(NftKeyType::V6, base, offset);
    let advertisement = [
        Expression::L4Proto(58),
        Expression::Byte(Base::Transport, 0, 136),
    ];
    let with = |first: &[Expression<'static>], rest: Vec<Expression<'static>>| {
        [first.to_vec(), rest].concat()
    };
    let is_v6 = match family {
        NftFamily::Inet => Expression::NfProto(10),
        NftFamily::Arp | NftFamily::Netdev => Expression::EtherType(0x86dd),
    };
    let ip = |is_v4: Expression<'static>| {
        vec![
            with(&[is_v4], v4(Base::Network, V4_SOURCE)),
            with(&[is_v6], v6(Base::Network, V6_SOURCE)),
            with(
                &[&[is_v6], &advertisement[..]].concat(),
                v6(Base::Transport, ND_TARGET),
            ),
        ]
    };
    match family {
        NftFamily::Inet => {
            let mut rules = ip(Expression::NfProto(2));
            // If the address is received but on no interface (see `reception`), the kernel of a
            // dead member sends these errors from another address. For IPv4 it sends none.
            for (kind, code) in NO_SOCKET {
                let error = [
                    is_v6,
                    Expression::L4Proto(58),
                    Expression::Byte(Base::Transport, 0, kind),
                    Expression::Byte(Base::Transport, 1, code),
                ];
                rules.push(with(&error, v6(Base::Transport, QUOTED_DESTINATION)));
            }
            rules
        }
        NftFamily::Arp => vec![v4(Base::Network, ARP_SENDER)],
        NftFamily::Netdev => {
            let mut rules = ip(Expression::EtherType(0x0800));
            let arp = Expression::EtherType(0x0806);
            rules.push(with(&[arp], v4(Base::Network, ARP_SENDER)));
            // A proxy ARP packet contains no guarded address, so its mark names one (see `proxy`).
            rules.push(vec![
                arp,
                Expression::MarkIn(GUARDED[0], false),
                Expression::MarkIn(LIVE[0], true),
                Expression::Count,
                Expression::Drop,
            ]);
            rules
        }
    }
}

/// Builds a rule that drops packets whose address is guarded and not live.
fn silent(key: NftKeyType, base: Base, offset: u32) -> Vec<Expression<'static>> {
    let i = usize::from(key == NftKeyType::V6);
    let member = |set, inverted| Expression::In {
        base,
        offset,
        key,
        set,
        inverted,
    };
    vec![
        member(GUARDED[i], false),
        member(LIVE[i], true),
        Expression::Count,
        Expression::Drop,
    ]
}

/// The kernel counts in jiffies and rounds down, so less than a millisecond counts as zero.
fn timeout(lease: Duration) -> Option<Duration> {
    (lease.as_millis() > 0).then_some(lease)
}

fn kind(address: IpAddr) -> usize {
    usize::from(address.is_ipv6())
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(a) => a.octets().to_vec(),
        IpAddr::V6(a) => a.octets().to_vec(),
    }
}

/// The tables that have sets for an address: no ARP for IPv6.
fn families_of(families: &[NftFamily], address: IpAddr) -> impl Iterator<Item = &NftFamily> {
    let arp = address.is_ipv4();
    families
        .iter()
        .filter(move |f| arp || **f != NftFamily::Arp)
}

/// A kernel without the `egress` hook has no such hook number.
fn is_unsupported(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EOPNOTSUPP | libc::ENOENT | libc::EAFNOSUPPORT | libc::EINVAL)
    )
}

#[cfg(test)]
mod tests;
