//! The guard: firewall rules that keep decrypted traffic from reaching the members' own ports,
//! link-local addresses and cloud metadata addresses. Those services trust a member's address, and
//! with masquerading a peer's packets have that address.
//!
//! The rules match on a packet's input device, so they apply to both data planes and to any source
//! address. The table outlives a killed process, whose kernel may still decrypt.

mod table;

use crate::{
    interfaces::InterfaceSpec,
    nftables::{NftFamily, Nftables, ROOM, Transaction},
    protection::Restored,
    refused,
};
use evergate_catalog::log;
use ipnet::IpNet;
use std::{collections::BTreeSet, io, net::IpAddr};
use table::{CLOSED_NETWORKS, GuardTable, LINK_LOCAL, MEMBER_PORT};

/// The destinations that decrypted packets must not reach, and the exceptions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuardRules {
    /// The members' ports.
    pub ports: Vec<GuardedPort>,
    /// The sources that may reach the management ports.
    pub management_from: Vec<IpNet>,
    /// The link-local and metadata addresses that may be reached.
    pub link_local: Vec<IpNet>,
    /// The name servers that are assigned to peers. Their port 53 may be reached even at a
    /// link-local or metadata address.
    pub name_servers: Vec<IpNet>,
}

impl GuardRules {
    /// The destinations other than this host to which the guard may drop packets.
    pub fn destinations(&self) -> Vec<IpNet> {
        let members = self.ports.iter().flat_map(|port| &port.addresses);
        let mut all: BTreeSet<IpNet> = members.map(|address| IpNet::from(*address)).collect();
        all.extend(
            CLOSED_NETWORKS
                .iter()
                .filter_map(|net| net.parse::<IpNet>().ok()),
        );
        all.into_iter().collect()
    }
}

/// A TCP port of one or more members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuardedPort {
    /// The port number.
    pub port: u16,
    /// Whether [`GuardRules::management_from`] opens the port.
    pub is_management: bool,
    /// Whether the port is guarded at all addresses of this host.
    pub is_own: bool,
    /// Further addresses at which the port is guarded.
    pub addresses: BTreeSet<IpAddr>,
}

/// The packets that the guard has dropped in this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GuardDrops {
    /// Packets to a member's port.
    pub member_port: u64,
    /// Packets to a link-local or metadata address.
    pub link_local: u64,
}

/// The table, in the network namespace in which the guard was made.
pub struct Guard {
    table: String,
    tun: String,
    /// `None` if the kernel has no nf_tables, and after [`Self::remove`].
    socket: Option<Nftables>,
    /// `None` until the rules are set. An earlier process's table stays until then.
    rules: Option<GuardRules>,
    interfaces: Vec<InterfaceSpec>,
    /// Whether this process has ever created the table, so that another attempt can succeed.
    was_made: bool,
    /// The reason why the table is not in the desired state.
    failure: Option<String>,
    /// The counters as last read. A new table continues from these values.
    drops: GuardDrops,
}

impl Guard {
    /// Prepares the guard of the member with this tunnel device. Changes nothing yet.
    pub fn new(tun: &str) -> Self {
        let socket = Nftables::open();
        Self {
            table: format!("evergate-guard-{tun}"),
            tun: tun.to_owned(),
            failure: socket.as_ref().err().map(ToString::to_string),
            socket: socket.ok(),
            rules: None,
            interfaces: Vec::new(),
            was_made: false,
            drops: GuardDrops::default(),
        }
    }

    /// Replaces the rules in one transaction, unless they are unchanged.
    pub fn set(&mut self, rules: &GuardRules) {
        if self.rules.as_ref() != Some(rules) {
            self.rules = Some(rules.clone());
            self.update();
        }
    }

    /// Sets the devices of route-based tunnels. Call it before they carry packets.
    pub fn set_interfaces(&mut self, interfaces: &[InterfaceSpec]) {
        if self.interfaces != interfaces {
            self.interfaces = interfaces.to_vec();
            self.update();
        }
    }

    /// Returns the reason if the rules are not in force.
    pub fn failure(&self) -> Option<String> {
        self.failure.clone()
    }

    /// Whether a change has failed, so that [`Self::restore`] is due.
    pub fn is_incomplete(&self) -> bool {
        self.was_made && self.failure.is_some()
    }

    /// Whether [`Self::restore`] is due: another program has removed the table, which is impossible
    /// since Linux 6.9, or a change has failed.
    pub fn is_gone(&mut self) -> bool {
        let Some(socket) = self.socket.as_mut().filter(|_| self.was_made) else {
            return false;
        };
        self.failure.is_some()
            || matches!(socket.has_table(NftFamily::Inet, &self.table), Ok(false))
    }

    /// Recreates the table if it is gone.
    pub fn restore(&mut self) -> Restored {
        let mut restored = Restored::default();
        if self.is_gone() {
            let what = "the rules for packets out of tunnels";
            let made = self.make().map_err(|e| refused(&format!("set {what}"), e));
            restored.note(made.map(|()| true), what);
        }
        restored
    }

    /// Reads the counters.
    pub fn drops(&mut self) -> GuardDrops {
        if let Some(socket) = self.socket.as_mut().filter(|_| self.was_made) {
            let drops = &mut self.drops;
            for (name, count) in [
                (MEMBER_PORT, &mut drops.member_port),
                (LINK_LOCAL, &mut drops.link_local),
            ] {
                let now = socket.count(NftFamily::Inet, &self.table, name);
                *count = now.unwrap_or(0).max(*count);
            }
        }
        self.drops
    }

    /// Removes the table permanently. Call it once no tunnel delivers packets.
    pub fn remove(&mut self) {
        let Some(mut socket) = self.socket.take().filter(|_| self.was_made) else {
            return;
        };
        let mut transaction = Transaction::default();
        transaction.remove_table(NftFamily::Inet, &self.table);
        if let Err(error) = socket.commit(transaction) {
            tracing::debug!(%error, "cannot remove the rules for packets out of tunnels");
        }
    }

    fn update(&mut self) {
        let had_failed = self.failure.is_some();
        if let Err(error) = self.make()
            && !had_failed
        {
            log!(
                ManagementFilterFailed,
                "nf_tables refused the rules that keep peers from the members' ports and from link-local addresses: {error}"
            );
        }
    }

    /// Replaces the table. If the kernel supports it, only this process can change the new table.
    fn make(&mut self) -> io::Result<()> {
        let drops = self.drops();
        let (Some(socket), Some(rules)) = (&mut self.socket, &self.rules) else {
            return Ok(());
        };
        let table = GuardTable {
            name: &self.table,
            tun: &self.tun,
            interfaces: &self.interfaces,
            rules,
        };
        // Only hundreds of interfaces need a buffer this large, and the commit fails if it is too
        // small.
        let _ = socket.set_send_buffer(ROOM);
        let owned = socket.commit(table.transaction(true, drops));
        let made = owned.or_else(|_| socket.commit(table.transaction(false, drops)));
        self.was_made |= made.is_ok();
        self.failure = made.as_ref().err().map(ToString::to_string);
        made
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_netns::in_namespace;

    #[test]
    fn a_removed_table_is_made_again_and_its_counts_go_on() {
        in_namespace(|| {
            let mut guard = Guard::new("t0");
            assert!(!guard.is_gone(), "it was never made");
            guard.set(&GuardRules::default());
            assert_eq!(guard.failure(), None);
            guard.drops.link_local = 7;
            // As a firewall reload does on a kernel that lets it.
            let mut flush = Transaction::default();
            flush.remove_table(NftFamily::Inet, &guard.table);
            guard.socket.as_mut().unwrap().commit(flush).unwrap();
            assert!(guard.is_gone());
            assert_eq!(guard.restore().back.len(), 1);
            assert!(!guard.is_gone());
            guard.drops = GuardDrops::default();
            assert_eq!(guard.drops().link_local, 7);
            guard.remove();
            let mut socket = Nftables::open().unwrap();
            assert!(!socket.has_table(NftFamily::Inet, &guard.table).unwrap());
        });
    }

    #[test]
    fn what_the_kernel_never_took_is_reported_and_not_tried_without_end() {
        in_namespace(|| {
            let mut guard = Guard::new("t0");
            guard.table = "x".repeat(999);
            guard.set(&GuardRules::default());
            assert!(guard.failure().is_some() && !guard.is_gone());
            assert_eq!(guard.drops(), GuardDrops::default());
        });
    }
}
