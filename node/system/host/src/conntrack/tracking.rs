//! Makes the kernel track connections and count their traffic, whatever other rules there are.

use crate::nftables::{Expression, LastingTable, NftFamily::Inet, TablePurpose};
use std::{fs, io};

const CHAIN: &str = "track";

/// A table whose rule refers to connection tracking. That is enough to turn tracking on, so no
/// packet passes the rule.
pub struct Tracking(LastingTable);

impl Tracking {
    /// Names the table of the member with this tunnel device. Changes nothing yet.
    pub fn new(tun: &str) -> Self {
        Self(LastingTable::new(TablePurpose::FlowLog, tun))
    }

    /// Turns tracking on.
    ///
    /// # Errors
    /// If the kernel has no connection tracking for nf_tables.
    pub fn start(&mut self) -> io::Result<()> {
        self.0.replace(|all, table| {
            all.add_regular_chain(Inet, table, CHAIN);
            all.add_rule(Inet, table, CHAIN, &[Expression::Translated]);
        })?;
        // A container may not be allowed to. Flows then have no counters.
        let _ = fs::write("/proc/sys/net/netfilter/nf_conntrack_acct", "1");
        Ok(())
    }

    /// Whether another program has removed the table.
    pub fn is_gone(&mut self) -> bool {
        self.0.is_gone()
    }
}
