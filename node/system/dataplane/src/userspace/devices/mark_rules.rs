//! Firewall marks in user space.
//!
//! A TUN device passes no mark in either direction, so each mark gets a device of its own, and
//! nf_tables translates. A packet with a `mark_out` is diverted to that device as it leaves by the
//! device that it was routed to, so routes and their protection stay as they are. A packet that we
//! write to the device of a `set_mark_in` is marked before any other rule sees it.

use crate::userspace::steering::DeviceRole;
use evergate_host::{
    HostError,
    nftables::{Expression, NftFamily, Nftables, Transaction},
    refused,
};
use std::io;

/// Hooks with their priorities: after other rules on egress, and before them in `prerouting`.
const EGRESS: (u32, i32) = (1, 500);
const PREROUTING: (u32, i32) = (0, -450);
/// The chains that check `mark_in`, once other rules had their chance to set it.
const CHECKS: [(&str, (u32, i32)); 2] = [("input", (1, -100)), ("forward", (2, -100))];

/// A device for a mark, and the one that its packets are routed by.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Diversion {
    pub(super) role: DeviceRole,
    pub(super) name: String,
    pub(super) index: u32,
    pub(super) parent: String,
    /// Changes when the parent device is recreated, and so has lost its chain.
    pub(super) parent_index: u32,
}

/// The nf_tables tables. They are removed when the process ends, like the devices, and no other
/// program can change them.
pub(super) struct MarkRules {
    table: String,
    /// Opened with the first mark, so that nothing else needs nf_tables.
    nftables: Option<Nftables>,
    installed: Vec<Diversion>,
}

impl MarkRules {
    pub(super) fn new(device: &str) -> Self {
        Self {
            table: format!("{device}-marks"),
            nftables: None,
            installed: Vec::new(),
        }
    }

    /// Replaces all rules at once.
    pub(super) fn set(&mut self, diversions: Vec<Diversion>) -> Result<(), HostError> {
        if diversions != self.installed {
            let done = self.commit(transaction(&self.table, &diversions));
            done.map_err(|e| refused("set the rules for marks (needs Linux 5.17)", e))?;
            self.installed = diversions;
        }
        Ok(())
    }

    fn commit(&mut self, transaction: Transaction) -> io::Result<()> {
        let nftables = self.nftables.take().map_or_else(Nftables::open, Ok)?;
        self.nftables.insert(nftables).commit(transaction)
    }
}

fn transaction(table: &str, diversions: &[Diversion]) -> Transaction {
    use Expression::{Accept, Drop, Forward, FromName, Mark, SetMark};
    use NftFamily::{Inet, Netdev};
    let mut all = Transaction::default();
    for family in [Inet, Netdev] {
        all.remove_table(family, table);
        all.add_own_table(family, table);
    }
    for (chain, hook) in CHECKS.into_iter().chain([("prerouting", PREROUTING)]) {
        all.add_chain(Inet, table, chain, hook, &[]);
    }
    let mut hooked = Vec::new();
    for diversion in diversions {
        let parent = &diversion.parent;
        let from = FromName(&diversion.name);
        match diversion.role {
            DeviceRole::Interface(_) => {}
            DeviceRole::Marked(lane) => {
                if !hooked.contains(&parent) {
                    hooked.push(parent);
                    all.add_chain(Netdev, table, parent, EGRESS, std::slice::from_ref(parent));
                }
                let matches = Mark(lane.mark.value, lane.mark.mask);
                all.add_rule(Netdev, table, parent, &[matches, Forward(diversion.index)]);
            }
            DeviceRole::Marking { set, required, .. } => {
                let sets = SetMark(set.value, set.mask);
                all.add_rule(Inet, table, "prerouting", &[from, sets]);
                for (chain, _) in CHECKS.into_iter().filter(|_| !required.is_none()) {
                    let matches = Mark(required.value, required.mask);
                    all.add_rule(Inet, table, chain, &[from, matches, Accept]);
                    all.add_rule(Inet, table, chain, &[from, Drop]);
                }
            }
        }
    }
    all
}
