//! An inet table that a member keeps while it needs it.

use super::{NftFamily, Nftables, Transaction};
use crate::nftables::ROOM;
use std::io;

/// What a [`LastingTable`] is for. It is a part of the table's name.
#[derive(Clone, Copy)]
pub(crate) enum TablePurpose {
    Access,
    FlowLog,
    Masquerade,
    Nat,
    OuterSources,
    PacketPath,
    Pools,
    /// That of exclusive interfaces in 0.2.0, which an upgraded member removes.
    Routed,
    TunnelNat,
}

impl TablePurpose {
    const ALL: [Self; 9] = [
        Self::Access,
        Self::FlowLog,
        Self::Masquerade,
        Self::Nat,
        Self::OuterSources,
        Self::PacketPath,
        Self::Pools,
        Self::Routed,
        Self::TunnelNat,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Access => "access",
            Self::FlowLog => "flowlog",
            Self::Masquerade => "masquerade",
            Self::Nat => "nat",
            Self::OuterSources => "outer",
            Self::PacketPath => "path",
            Self::Pools => "pools",
            Self::Routed => "routed",
            Self::TunnelNat => "tunnelnat",
        }
    }
}

/// Removes the tables for access rules, pools, address translation, samples and flows of the member
/// with this tunnel device. Call it once no packet passes any more, and the values that made the
/// tables are dropped: until then the kernel may refuse.
pub fn remove_lasting_tables(tun: &str) {
    for purpose in TablePurpose::ALL {
        LastingTable::new(purpose, tun).remove();
    }
}

/// A table in the network namespace of the thread that first makes it. The table outlives a killed
/// process, whose kernel may still forward. It also outlives this value, so that a panic opens no
/// filter; a clean stop calls [`remove_lasting_tables`].
pub(crate) struct LastingTable {
    name: String,
    /// The socket that owns the table, once this process has tried to make it.
    socket: Option<Nftables>,
}

impl LastingTable {
    /// Names the table of the member with this tunnel device. Changes nothing yet.
    pub(crate) fn new(purpose: TablePurpose, tun: &str) -> Self {
        Self {
            name: format!("evergate-{}-{tun}", purpose.name()),
            socket: None,
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Replaces the table, also that of an earlier process, in one transaction. `fill` gets the
    /// table's name. If the kernel supports it, only this process can change the new table.
    pub(crate) fn replace(&mut self, fill: impl Fn(&mut Transaction, &str)) -> io::Result<()> {
        let socket = self.socket.take().map_or_else(Nftables::open, Ok)?;
        let socket = self.socket.insert(socket);
        // Only thousands of networks need a buffer this large, and the commit fails if it is too
        // small.
        let _ = socket.set_send_buffer(ROOM);
        let name = self.name.as_str();
        let mut commit = |add: &dyn Fn(&mut Transaction)| {
            let mut transaction = Transaction::default();
            add(&mut transaction);
            fill(&mut transaction, name);
            socket.commit(transaction)
        };
        let done = commit(&|all| all.replace_table(NftFamily::Inet, name, true));
        done.or_else(|_| commit(&|all| all.replace_table(NftFamily::Inet, name, false)))
    }

    /// Changes the table in one transaction. `fill` gets the table's name.
    pub(crate) fn change(&mut self, fill: impl FnOnce(&mut Transaction, &str)) -> io::Result<()> {
        let socket = self.socket.as_mut().ok_or(io::ErrorKind::NotFound)?;
        let mut transaction = Transaction::default();
        fill(&mut transaction, &self.name);
        socket.commit(transaction)
    }

    /// Whether another program has removed the table. That is impossible since Linux 6.9.
    pub(crate) fn is_gone(&mut self) -> bool {
        let socket = self.socket.as_mut();
        let is_there = socket.map(|socket| socket.has_table(NftFamily::Inet, &self.name));
        matches!(is_there, Some(Ok(false)))
    }

    /// Removes the table, also that of an earlier process.
    pub(crate) fn remove(&mut self) {
        // Without nf_tables there is nothing to remove.
        if let Ok(mut socket) = self.socket.take().map_or_else(Nftables::open, Ok)
            && matches!(socket.has_table(NftFamily::Inet, &self.name), Ok(true))
        {
            let mut transaction = Transaction::default();
            transaction.remove_table(NftFamily::Inet, &self.name);
            if let Err(error) = socket.commit(transaction) {
                tracing::debug!(%error, table = %self.name, "cannot remove a table of nf_tables");
            }
        }
    }

    /// Removes the table as a firewall reload does on a kernel that lets it.
    #[cfg(test)]
    pub(crate) fn lose(&mut self) {
        self.change(|all, name| all.remove_table(NftFamily::Inet, name))
            .unwrap();
    }
}

/// Whether the kernel has an inet table of this name.
#[cfg(test)]
pub(crate) fn has_table(name: &str) -> bool {
    let mut socket = Nftables::open().unwrap();
    socket.has_table(NftFamily::Inet, name).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_outlives_a_panic_of_its_owner_and_ends_with_a_clean_stop() {
        evergate_netns::in_namespace(|| {
            let owner = std::thread::spawn(|| {
                let mut tables = TablePurpose::ALL.map(|purpose| LastingTable::new(purpose, "t0"));
                for table in &mut tables {
                    table.replace(|_, _| {}).unwrap();
                }
                std::panic::resume_unwind(Box::new(()));
            });
            assert!(owner.join().is_err());
            let names = TablePurpose::ALL.map(|purpose| LastingTable::new(purpose, "t0").name);
            assert!(names.iter().all(|name| has_table(name)));
            remove_lasting_tables("t0");
            assert!(!names.iter().any(|name| has_table(name)));
        });
    }

    /// Before Linux 6.9, every message of the first attempt at a table is refused.
    #[test]
    fn a_transaction_succeeds_after_one_with_thousands_of_errors() {
        evergate_netns::in_namespace(|| {
            let mut table = LastingTable::new(TablePurpose::Access, "t0");
            table.replace(|_, _| {}).unwrap();
            let refused = table.change(|all, _| {
                for _ in 0..2000 {
                    all.add_regular_chain(NftFamily::Inet, "missing", "chain");
                }
            });
            assert!(refused.is_err());
            let added = table.change(|all, name| all.add_regular_chain(NftFamily::Inet, name, "c"));
            added.unwrap();
        });
    }
}
