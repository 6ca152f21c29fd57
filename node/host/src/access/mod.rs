//! The firewall for access rules and rate limits. It is stateless, and matches on the addresses of
//! packets that come from or go to a tunnel device, so it applies to both data planes.
//!
//! Clients share their lists of destinations. A packet costs at most two lookups for each list of
//! its client, and a login a few elements, however many clients there are.

mod chains;
mod services;
#[cfg(test)]
mod tests;

use crate::{
    HostError,
    leak_filter::octets,
    nftables::{LastingTable, NftFamily, TablePurpose, Transaction},
    pool_rules::refill_sets,
    refused,
};
use chains::{CLIENTS, CONFINED, EXEMPT, POOLS, POSITIONS, RATES, lists_at, policer_name};
use evergate_model::selector::TrafficSelector;
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, HashMap},
    hash::Hash,
    io,
    net::IpAddr,
    sync::Arc,
};

/// The number of changes at which a transaction is closed. The kernel runs one transaction at a
/// time, and the dead-man switch must not wait long for its own.
const TRANSACTION_SIZE: usize = 2048;

/// Bytes that a policer holds beyond those of one second, so that the largest GSO packets pass.
const BURST: u32 = 128 << 10;

/// The highest rate in bytes per second. The kernel multiplies it by 10⁹ in 64 bits.
const MAX_RATE: u64 = 10_000_000_000;

/// Addresses, protocols and ports on our side of a tunnel.
pub type DestinationList = Arc<Vec<TrafficSelector>>;

/// What a client may exchange packets with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Rights {
    /// The destinations. Lists that several clients have are kept once in the kernel.
    pub lists: Vec<DestinationList>,
    /// Whether the rights of another client give this one nothing.
    pub is_confined: bool,
}

/// A rate limit, which all clients with an equal one share.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Policer {
    /// The party whose traffic is counted together.
    pub party: Arc<str>,
    /// Bytes per second in each direction.
    pub rate: u64,
}

/// The treatment of a peer's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// No access rules apply, although the address is of a closed pool.
    Exempt,
    /// The peer has these rights, at this rate.
    Ruled(Arc<Rights>, Option<Policer>),
}

/// The table, in the network namespace of the thread that first sets it. The table outlives a
/// killed process whose kernel may still forward. Before Linux 6.9, the table of the user-space
/// plane ends with this value, which must therefore live as long as packets pass.
pub struct AccessTable {
    table: LastingTable,
    /// The link type of tunnel devices.
    link: u16,
    /// What the table has; `None` if there is no table, or its contents are unknown.
    installed: Option<Installed>,
}

impl AccessTable {
    /// Describes the table of the member with this tunnel device. Changes nothing yet.
    /// `in_kernel` says that the kernel's data plane is used, which a killed process leaves at
    /// work.
    pub fn new(tun: &str, in_kernel: bool) -> Self {
        let mut table = LastingTable::new(TablePurpose::Access, tun);
        if !in_kernel {
            table.prefer_safety();
        }
        Self {
            table,
            // TUN devices and XFRM interfaces have no link layer.
            link: libc::ARPHRD_NONE,
            installed: None,
        }
    }

    /// Closes `pools` to all but `peers`. Only differences are sent to the kernel, and each address
    /// changes atomically.
    ///
    /// # Errors
    /// If the kernel refuses the changes, and then also a new table.
    pub fn set(
        &mut self,
        pools: &[IpNet],
        peers: &BTreeMap<IpAddr, Treatment>,
    ) -> Result<(), HostError> {
        let is_change = self.installed.is_some();
        let mut done = self.update(pools, peers);
        if done.is_err() && is_change {
            done = self.update(pools, peers);
        }
        done.map_err(|e| refused("set up the access rules", e))
    }

    /// Removes the table, also that of an earlier process.
    pub fn remove(&mut self) {
        self.installed = None;
        self.table.remove();
    }

    /// Whether another program has removed the table. If so, the next [`Self::set`] makes it again.
    pub fn notice_loss(&mut self) -> bool {
        self.installed.take_if(|_| self.table.is_gone()).is_some()
    }

    fn update(&mut self, pools: &[IpNet], peers: &BTreeMap<IpAddr, Treatment>) -> io::Result<()> {
        let mut installed = match self.installed.take() {
            Some(installed) => installed,
            None => self.begin(pools, peers)?,
        };
        let gone = installed.peers.keys().filter(|a| !peers.contains_key(*a));
        let mut due: Vec<IpAddr> = gone.copied().collect();
        for (address, wanted) in peers {
            match installed.peers.get_mut(address) {
                // The next comparison is then one of pointers.
                Some(present) if *present == *wanted => present.clone_from(wanted),
                _ => due.push(*address),
            }
        }
        while !due.is_empty() || installed.pools != pools {
            self.table.change(|all, table| {
                while all.size() < TRANSACTION_SIZE
                    && let Some(address) = due.pop()
                {
                    installed.change(all, table, address, peers.get(&address));
                }
                // The pools change last, so that no peer is opened or closed by mistake meanwhile.
                if due.is_empty() && installed.pools != pools {
                    installed.pools = pools.to_vec();
                    refill_sets(all, table, POOLS, pools);
                }
            })?;
        }
        self.installed = Some(installed);
        Ok(())
    }

    /// Replaces the table by one in which the pools and all ruled peers are closed.
    fn begin(
        &mut self,
        pools: &[IpNet],
        peers: &BTreeMap<IpAddr, Treatment>,
    ) -> io::Result<Installed> {
        let outside = peers
            .keys()
            .filter(|a| !pools.iter().any(|p| p.contains(*a)));
        let mut closed = pools.to_vec();
        closed.extend(outside.map(|address| IpNet::from(*address)));
        let link = self.link;
        self.table.replace(|all, table| {
            chains::add_frame(all, table, link);
            refill_sets(all, table, POOLS, &closed);
        })?;
        Ok(Installed {
            pools: closed,
            ..Installed::default()
        })
    }
}

/// Kernel objects that exist for as long as something uses them: the number in the name of each,
/// and the count of its users.
struct Shared<K> {
    objects: HashMap<K, (u32, usize)>,
    made: u32,
}

impl<K> Default for Shared<K> {
    fn default() -> Self {
        Self {
            objects: HashMap::new(),
            made: 0,
        }
    }
}

impl<K: Eq + Hash> Shared<K> {
    /// Adds a user. Returns the object's number, and whether the object must be made.
    fn acquire(&mut self, key: K) -> (u32, bool) {
        let (id, users) = self.objects.entry(key).or_insert_with(|| {
            self.made = self.made.wrapping_add(1);
            (self.made, 0)
        });
        *users += 1;
        (*id, *users == 1)
    }

    /// Removes a user. Returns the object's number if that user was the last.
    fn release(&mut self, key: &K) -> Option<u32> {
        let (_, users) = self.objects.get_mut(key)?;
        *users -= 1;
        if *users > 0 {
            return None;
        }
        self.objects.remove(key).map(|(id, _)| id)
    }
}

/// The contents of the table. Lists are for the family with the index in their key.
#[derive(Default)]
struct Installed {
    pools: Vec<IpNet>,
    peers: BTreeMap<IpAddr, Treatment>,
    lists: Shared<(usize, DestinationList)>,
    policers: Shared<Policer>,
}

impl Installed {
    fn change(&mut self, all: &mut Transaction, table: &str, at: IpAddr, to: Option<&Treatment>) {
        let (i, key) = (usize::from(at.is_ipv6()), octets(at));
        let before = self.peers.remove(&at);
        if let Some(before) = &before {
            let maps = maps_with(before, i);
            let maps = maps.iter().map(String::as_str);
            for set in sets_with(before, i).into_iter().chain(maps) {
                all.remove_key(table, set, &key);
            }
        }
        for set in to.iter().flat_map(|to| sets_with(to, i)) {
            all.add_element(NftFamily::Inet, table, set, &key, None);
        }
        if let Some(Treatment::Ruled(rights, policer)) = to {
            self.acquire_lists(all, table, at, rights);
            if let Some(policer) = policer {
                let (id, is_new) = self.policers.acquire(policer.clone());
                for (way, maps) in RATES.into_iter().enumerate() {
                    let name = policer_name(id, way);
                    if is_new {
                        all.add_policer(table, &name, policer.rate.clamp(1, MAX_RATE), BURST);
                    }
                    all.map_to_policer(table, maps[i], &key, &name);
                }
            }
        }
        self.peers.extend(to.map(|to| (at, to.clone())));
        if let Some(Treatment::Ruled(rights, policer)) = before {
            self.release_lists(all, table, i, &rights);
            if let Some(id) = policer.and_then(|policer| self.policers.release(&policer)) {
                for way in 0..2 {
                    all.remove_policer(table, &policer_name(id, way));
                }
            }
        }
    }

    fn acquire_lists(&mut self, all: &mut Transaction, table: &str, at: IpAddr, rights: &Rights) {
        let i = usize::from(at.is_ipv6());
        for (position, list) in lists_for(rights, i).into_iter().enumerate() {
            let (id, is_new) = self.lists.acquire((i, Arc::clone(&list)));
            if is_new {
                for (set, element) in services::of_list(id, i, &list) {
                    all.add_range(table, set, &element);
                }
            }
            all.map_to_list(table, &lists_at(position, i), &octets(at), id);
        }
    }

    fn release_lists(&mut self, all: &mut Transaction, table: &str, i: usize, rights: &Rights) {
        for list in lists_for(rights, i) {
            if let Some(id) = self.lists.release(&(i, Arc::clone(&list))) {
                for (set, element) in services::of_list(id, i, &list) {
                    all.remove_range(table, set, &element);
                }
            }
        }
    }
}

/// The sets that have an address with this treatment.
fn sets_with(treatment: &Treatment, i: usize) -> Vec<&'static str> {
    match treatment {
        Treatment::Exempt => vec![EXEMPT[i]],
        Treatment::Ruled(rights, _) if !rights.is_confined => vec![CLIENTS[i]],
        Treatment::Ruled(rights, _) if rights.lists.is_empty() => vec![CONFINED[i]],
        Treatment::Ruled(..) => vec![CLIENTS[i], CONFINED[i]],
    }
}

/// The maps that have such an address.
fn maps_with(treatment: &Treatment, i: usize) -> Vec<String> {
    let Treatment::Ruled(rights, policer) = treatment else {
        return Vec::new();
    };
    let lists = (0..lists_for(rights, i).len()).map(|position| lists_at(position, i));
    let rates = policer
        .iter()
        .flat_map(|_| RATES.map(|maps| maps[i].to_owned()));
    lists.chain(rates).collect()
}

/// A client's lists that have a destination of the family with index `i`, by their positions.
fn lists_for(rights: &Rights, i: usize) -> Vec<DestinationList> {
    let is_own = |selector: &TrafficSelector| usize::from(selector.start.is_ipv6()) == i;
    let own = rights.lists.iter().filter(|list| list.iter().any(is_own));
    let mut lists: Vec<DestinationList> = own.cloned().collect();
    if lists.len() > POSITIONS {
        let rest = lists.split_off(POSITIONS - 1);
        lists.push(Arc::new(
            rest.iter().flat_map(|list| list.iter().copied()).collect(),
        ));
    }
    lists
}
