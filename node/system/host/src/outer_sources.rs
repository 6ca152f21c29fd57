//! Keeps the source NAT of other programs from rewriting our IKE and ESP.
//!
//! A rule such as `oifname wan masquerade` would replace a gateway's address by the member's own.
//! The first NAT rule that matches a flow decides, so an earlier rule translates each address to
//! itself. Such a rule turns connection tracking on, so it exists only where that is in use.

use crate::{
    conntrack::{self, Conntrack, FlowChange, FlowDump},
    nftables::{Expression as E, FAMILIES, LastingTable, NftFamily, TablePurpose},
};
use std::{collections::BTreeSet, io, net::IpAddr};

/// The chain, with its hook and the first priority that a NAT chain may have.
const CHAIN: (&str, (u32, i32)) = ("keep", (4, -199));

/// The table, in the network namespace of the thread that first sets it.
pub struct OuterSources {
    table: LastingTable,
    mark: (u32, u32),
    installed: BTreeSet<IpAddr>,
}

impl OuterSources {
    /// Describes the table of the member with this tunnel device, and this value and mask of the
    /// mark on outer packets. Changes nothing yet.
    pub fn new(tun: &str, mark: (u32, u32)) -> Self {
        Self {
            table: LastingTable::new(TablePurpose::OuterSources, tun),
            mark,
            installed: BTreeSet::new(),
        }
    }

    /// Keeps these source addresses. Call it regularly: a firewall may be loaded at any time.
    ///
    /// # Errors
    /// If the kernel lacks NAT for inet tables, or refuses.
    pub fn keep(&mut self, addresses: &BTreeSet<IpAddr>) -> io::Result<()> {
        let is_current = *addresses == self.installed && !self.table.is_gone();
        if is_current || conntrack::setting("count").unwrap_or(0) == 0 {
            return Ok(());
        }
        let is_ours = E::Mark(self.mark.0, self.mark.1);
        self.table.replace(|all, table| {
            all.add_nat_chain(table, CHAIN.0, CHAIN.1);
            for &address in addresses {
                let family = E::NfProto(FAMILIES[usize::from(address.is_ipv6())].0);
                let rule = [
                    is_ours,
                    family,
                    E::Source(address),
                    E::SourceNat(address, None),
                ];
                all.add_rule(NftFamily::Inet, table, CHAIN.0, &rule);
            }
        })?;
        self.installed.clone_from(addresses);
        self.forget_translations()
    }

    /// Removes the flows that were translated before the table existed.
    fn forget_translations(&self) -> io::Result<()> {
        let mut dump = FlowDump::begin()?;
        let mut translated = Vec::new();
        loop {
            let mut flows = Vec::new();
            let is_last = dump.read(&mut flows)?;
            translated.extend(flows.into_iter().filter_map(|(key, state): FlowChange| {
                let source = key.original.source.0;
                let is_ours = i32::from(key.protocol) != libc::IPPROTO_TCP
                    && self.installed.contains(&source);
                (is_ours && state?.reply.destination.0 != source).then_some(key)
            }));
            if is_last {
                return Conntrack::open()?.remove(&translated);
            }
        }
    }
}
