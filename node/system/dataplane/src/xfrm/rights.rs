//! Enforces the rights of Child SAs with nftables, since the kernel's IPsec has no place for them.
//!
//! The table knows a client by its addresses. An address enters the table before the first state of
//! a Child SA is made, and leaves it after the last is gone, so no packet passes unchecked.

use super::children::Children;
use crate::{ChildSa, PlaneError};
use evergate_catalog::log;
use evergate_host::{HostError, access::AccessTable};
use evergate_model::rights::Rights;
use std::{collections::HashMap, net::IpAddr, sync::Arc, time::Instant};

/// The table, and the Child SAs that it is for.
pub(super) struct RightsFilter {
    table: AccessTable,
    /// The inbound SPIs of the Child SAs that have each address and rights, with those rights. The
    /// latest change comes last.
    holders: HashMap<IpAddr, Vec<(u32, Arc<Rights>)>>,
    /// Whether there may be a table.
    exists: bool,
    /// Whether the table stays while it is empty.
    is_needed: bool,
    /// A refusal that has cost Child SAs, until it is reported.
    refusal: Option<HostError>,
    /// Whether another program has removed the table, until that is reported.
    was_gone: bool,
}

impl RightsFilter {
    /// Removes the table of an earlier process, whose states must be gone.
    pub(super) fn new(tun: &str) -> Self {
        let mut table = AccessTable::new(tun);
        table.remove();
        Self {
            table,
            holders: HashMap::new(),
            exists: false,
            is_needed: false,
            refusal: None,
            was_gone: false,
        }
    }

    /// Notes the rights of a Child SA for the next commit. An address that Child SAs of different
    /// principals have, as while one of them is in grace, gets no rights.
    pub(super) fn set(&mut self, sa: &ChildSa, rights: Option<&Arc<Rights>>) {
        if rights.is_none() && self.holders.is_empty() {
            return;
        }
        for address in sa.remote_ts.iter().map(|selector| selector.start) {
            let all = self.holders.entry(address).or_default();
            all.retain(|(spi_in, _)| *spi_in != sa.spi_in);
            all.extend(rights.map(|rights| (sa.spi_in, Arc::clone(rights))));
            let common = all.last().map(|(_, latest)| {
                match all.iter().all(|(_, r)| r.principal == latest.principal) {
                    true => Arc::clone(latest),
                    false => Arc::default(),
                }
            });
            if common.is_none() {
                self.holders.remove(&address);
            }
            self.table.set(address, common);
        }
    }

    /// Brings the table in line, or removes it if it has no use.
    pub(super) fn commit(&mut self) -> Result<(), HostError> {
        if self.is_needed || !self.table.is_empty() {
            self.exists = true;
            return self.table.commit();
        }
        if std::mem::take(&mut self.exists) {
            self.table.remove();
        }
        Ok(())
    }

    /// Follows the removal of a Child SA's states. While the table is needed, the change waits for
    /// the next commit, which comes before any other Child SA is installed.
    pub(super) fn release(&mut self, sa: &ChildSa) {
        self.set(sa, None);
        if !self.is_needed && self.table.is_empty() {
            // Removing the table has no error.
            let _ = self.commit();
        }
    }

    /// Removes the table, once the kernel has no state.
    pub(super) fn remove(&mut self) {
        self.table.remove();
    }
}

impl Children {
    /// Puts the rights of a Child SA in force before its states are made.
    pub(super) fn admit(&mut self, sa: &ChildSa) -> Result<(), PlaneError> {
        self.filter.set(sa, sa.rights.as_ref());
        match self.commit_rights() {
            Err(error) if sa.rights.is_some() => {
                self.filter.release(sa);
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// See [`DataPlane::set_rights`](crate::DataPlane::set_rights).
    pub(super) fn set_rights(&mut self, changes: &[(u32, Option<Arc<Rights>>)]) {
        for (spi_in, rights) in changes {
            if let Some(child) = self.all.get_mut(spi_in) {
                child.sa.rights.clone_from(rights);
                self.filter.set(&child.sa, rights.as_ref());
            }
        }
        // `check_rights` reports a refusal.
        let _ = self.commit_rights();
    }

    /// Puts the table back if another program has removed it.
    pub(super) fn restore_rights(&mut self) {
        if self.filter.table.notice_loss() {
            self.filter.was_gone = true;
            // `check_rights` reports a refusal.
            let _ = self.commit_rights();
        }
    }

    /// See [`DataPlane::check_rights`](crate::DataPlane::check_rights).
    pub(super) fn check_rights(&mut self, is_needed: bool) -> Result<bool, PlaneError> {
        self.filter.is_needed = is_needed;
        let was_gone = std::mem::take(&mut self.filter.was_gone);
        let committed = self.commit_rights();
        match self.filter.refusal.take() {
            Some(refusal) => Err(refusal.into()),
            None => committed.map(|()| was_gone),
        }
    }

    /// If the kernel refuses the table, removes all Child SAs that have rights (invariant 8).
    fn commit_rights(&mut self) -> Result<(), PlaneError> {
        let Err(refusal) = self.filter.commit() else {
            return Ok(());
        };
        self.filter.refusal = Some(refusal);
        let ruled = self.iter().filter(|(_, child)| child.sa.rights.is_some());
        let ruled = Vec::from_iter(ruled.map(|(spi, _)| spi));
        let now = Instant::now();
        for spi_in in ruled {
            if let Err(error) = self.remove(spi_in, now, now) {
                log!(XfrmUpdateFailed, spi_in = format_args!("{spi_in:08x}"), %error, "cannot remove a Child SA whose rights are not enforced");
            }
        }
        Err(PlaneError::Unsupported(
            "the kernel refuses the firewall for access rules",
        ))
    }
}
