//! The firewall that enforces [`Rights`] for the kernel's data plane. It matches on the client's
//! address in packets that come from or go to a tunnel device.
//!
//! Clients share their lists of rules. A packet costs at most two lookups for each list of its
//! client, and a login a few elements, however many clients there are.

mod chains;

use crate::{
    HostError,
    nftables::{LastingTable, NftFamily, TablePurpose, Transaction, octets},
    refused,
};
use chains::{BY_DESTINATION, BY_SOURCE, CLIENTS, HOSTS, POSITIONS, RATES, lists_at, policer_name};
use evergate_model::rights::{Policer, Rights, RuleList, Service, Services};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io,
    net::IpAddr,
    sync::Arc,
};

/// The number of changes at which a transaction is closed. The kernel runs one transaction at a
/// time, and the dead-man switch must not wait long for its own.
const TRANSACTION_SIZE: usize = 2048;

/// The table, in the network namespace of the thread that first commits it. The table outlives a
/// killed process, whose kernel may still forward.
pub struct AccessTable {
    table: LastingTable,
    /// The rights of each address that has any.
    wanted: BTreeMap<IpAddr, Arc<Rights>>,
    /// The addresses for which the table may differ from `wanted`.
    due: BTreeSet<IpAddr>,
    /// What the table has; `None` if there is no table, or its contents are unknown.
    installed: Option<Installed>,
}

impl AccessTable {
    /// Describes the table of the member with this tunnel device. Changes nothing yet.
    pub fn new(tun: &str) -> Self {
        Self {
            table: LastingTable::new(TablePurpose::Access, tun),
            wanted: BTreeMap::new(),
            due: BTreeSet::new(),
            installed: None,
        }
    }

    /// Notes the rights of a client's address for the next [`Self::commit`]. With `None` its
    /// packets are not checked.
    pub fn set(&mut self, address: IpAddr, rights: Option<Arc<Rights>>) {
        let now = rights.as_ref().map(Arc::as_ptr);
        let before = match rights {
            Some(rights) => self.wanted.insert(address, rights),
            None => self.wanted.remove(&address),
        };
        if before.as_ref().map(Arc::as_ptr) != now {
            self.due.insert(address);
        }
    }

    /// Whether no address has rights.
    pub fn is_empty(&self) -> bool {
        self.wanted.is_empty()
    }

    /// Makes the table if there is none, and sends the kernel what has changed. Each address
    /// changes atomically.
    ///
    /// # Errors
    /// If the kernel refuses the changes, and then also a new table.
    pub fn commit(&mut self) -> Result<(), HostError> {
        let is_change = self.installed.is_some();
        let mut done = self.update();
        if done.is_err() && is_change {
            done = self.update();
        }
        done.map_err(|e| refused("set up the access rules", e))
    }

    /// Removes the table, also that of an earlier process.
    pub fn remove(&mut self) {
        self.installed = None;
        self.table.remove();
    }

    /// Whether another program has removed the table. If so, the next [`Self::commit`] makes it
    /// again.
    pub fn notice_loss(&mut self) -> bool {
        self.installed.take_if(|_| self.table.is_gone()).is_some()
    }

    fn update(&mut self) -> io::Result<()> {
        let mut installed = match self.installed.take() {
            Some(installed) => installed,
            None => self.begin()?,
        };
        while !self.due.is_empty() {
            self.table.change(|all, table| {
                while all.size() < TRANSACTION_SIZE
                    && let Some(address) = self.due.pop_first()
                {
                    installed.change(all, table, address, self.wanted.get(&address));
                }
            })?;
        }
        self.installed = Some(installed);
        Ok(())
    }

    /// Replaces the table by one in which all clients are closed.
    fn begin(&mut self) -> io::Result<Installed> {
        self.table.replace(|all, table| {
            chains::add_frame(all, table);
            for address in self.wanted.keys() {
                let clients = CLIENTS[usize::from(address.is_ipv6())];
                all.add_element(NftFamily::Inet, table, clients, &octets(*address), None);
            }
        })?;
        self.due = self.wanted.keys().copied().collect();
        Ok(Installed::default())
    }
}

/// Kernel objects that exist for as long as a client uses them: for the address of each `Arc`, the
/// number in the object's name and the count of its users. The clients keep the `Arc`s alive.
#[derive(Default)]
struct Shared {
    objects: HashMap<usize, (u32, usize)>,
    made: u32,
}

impl Shared {
    /// Adds a user. Returns the object's number, and whether the object must be made.
    fn acquire<T>(&mut self, object: &Arc<T>) -> (u32, bool) {
        let entry = self.objects.entry(Arc::as_ptr(object).addr());
        let (id, users) = entry.or_insert_with(|| {
            self.made = self.made.wrapping_add(1);
            (self.made, 0)
        });
        *users += 1;
        (*id, *users == 1)
    }

    /// Removes a user. Returns the object's number if that user was the last.
    fn release<T>(&mut self, object: &Arc<T>) -> Option<u32> {
        let key = Arc::as_ptr(object).addr();
        let (_, users) = self.objects.get_mut(&key)?;
        *users -= 1;
        if *users > 0 {
            return None;
        }
        self.objects.remove(&key).map(|(id, _)| id)
    }
}

/// What the table has for an address.
struct Client {
    /// The lists that have entries of the address's family, by their positions.
    lists: Vec<Arc<RuleList>>,
    policer: Option<Arc<Policer>>,
}

impl Client {
    fn new(rights: &Rights, i: usize) -> Self {
        let own = rights.lists.iter().filter(|l| !l.hosts.0[i].is_empty());
        let mut lists: Vec<Arc<RuleList>> = own.cloned().collect();
        if lists.len() > POSITIONS {
            let rest = lists.split_off(POSITIONS - 1);
            lists.push(Arc::new(RuleList::union(&rest)));
        }
        let policer = rights.policer.clone();
        Self { lists, policer }
    }
}

/// The contents of the table.
#[derive(Default)]
struct Installed {
    clients: BTreeMap<IpAddr, Client>,
    /// For IPv4 and for IPv6.
    lists: [Shared; 2],
    policers: Shared,
}

impl Installed {
    fn change(&mut self, all: &mut Transaction, table: &str, at: IpAddr, to: Option<&Arc<Rights>>) {
        let i = usize::from(at.is_ipv6());
        let key = octets(at);
        let before = self.clients.remove(&at);
        if let Some(before) = &before {
            for position in 0..before.lists.len() {
                all.remove_key(table, &lists_at(position, i), &key);
            }
            for maps in RATES.iter().filter(|_| before.policer.is_some()) {
                all.remove_key(table, maps[i], &key);
            }
            all.remove_key(table, CLIENTS[i], &key);
        }
        if let Some(rights) = to {
            let client = Client::new(rights, i);
            self.add(all, table, (i, &key), &client);
            self.clients.insert(at, client);
        }
        // This comes last, so that an object which the client keeps is not made again.
        if let Some(before) = before {
            self.release(all, table, i, &before);
        }
    }

    fn add(&mut self, all: &mut Transaction, table: &str, at: (usize, &[u8]), client: &Client) {
        let (i, key) = at;
        all.add_element(NftFamily::Inet, table, CLIENTS[i], key, None);
        for (position, list) in client.lists.iter().enumerate() {
            let (id, is_new) = self.lists[i].acquire(list);
            if is_new {
                elements(id, i, list).for_each(|(set, range)| all.add_range(table, set, &range));
            }
            all.map_to_list(table, &lists_at(position, i), key, id);
        }
        let Some(policer) = &client.policer else {
            return;
        };
        let (id, is_new) = self.policers.acquire(policer);
        for (way, maps) in RATES.into_iter().enumerate() {
            let name = policer_name(id, way);
            if is_new {
                all.add_policer(table, &name, policer.rate(), Policer::BURST);
            }
            all.map_to_policer(table, maps[i], key, &name);
        }
    }

    fn release(&mut self, all: &mut Transaction, table: &str, i: usize, client: &Client) {
        for list in &client.lists {
            if let Some(id) = self.lists[i].release(list) {
                elements(id, i, list).for_each(|(set, range)| all.remove_range(table, set, &range));
            }
        }
        if let Some(id) = client
            .policer
            .as_ref()
            .and_then(|p| self.policers.release(p))
        {
            (0..2).for_each(|way| all.remove_policer(table, &policer_name(id, way)));
        }
    }
}

/// The elements of the list with this number, for the family with index `i`: for each its set, and
/// its first and its last key.
fn elements(
    id: u32,
    i: usize,
    list: &RuleList,
) -> impl Iterator<Item = (&'static str, [Vec<u8>; 2])> {
    let key = move |address: u128, port: u32, has_ports: bool| {
        let [_, protocol, high, low] = port.to_be_bytes();
        let mut key = [&id.to_ne_bytes(), &address.to_be_bytes()[[12, 0][i]..]].concat();
        if has_ports {
            key.extend([protocol, 0, 0, 0, high, low, 0, 0]);
        }
        key
    };
    let sets: [(&str, &Services, bool); 5] = [
        (BY_DESTINATION[0][i], &list.by_destination_port[0], true),
        (BY_DESTINATION[1][i], &list.by_destination_port[1], true),
        (BY_SOURCE[0][i], &list.by_source_port[0], true),
        (BY_SOURCE[1][i], &list.by_source_port[1], true),
        (HOSTS[i], &list.hosts, false),
    ];
    sets.into_iter().flat_map(move |(set, all, has_ports)| {
        all.0[i].iter().map(move |&Service { addresses, ports }| {
            let first = key(addresses.0, ports.0, has_ports);
            (set, [first, key(addresses.1, ports.1, has_ports)])
        })
    })
}
