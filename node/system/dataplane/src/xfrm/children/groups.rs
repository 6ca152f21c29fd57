//! The outbound states of groups of per-CPU Child SAs; see [`per_cpu`].

use super::Children;
use crate::{
    PlaneError,
    xfrm::{
        child::XfrmChild,
        kernel::DeletionListener,
        per_cpu::{self, GroupSlot},
    },
};

impl Children {
    /// Adds a Child SA to its group, if it has one. It has no outbound state before
    /// [`Self::bind_group`].
    pub(super) fn join_group(&mut self, child: &mut XfrmChild) {
        if let Some(reqid) = self.reqids.enter_group(&child.sa) {
            self.groups.entry(reqid).or_default().push(child.sa.spi_in);
            child.group = Some(GroupSlot {
                reqid,
                binding: None,
            });
        }
    }

    pub(super) fn leave_group(&mut self, child: &XfrmChild) {
        let Some(GroupSlot { reqid, .. }) = child.group else {
            return;
        };
        self.reqids.leave_group(&child.sa);
        let members = self.groups.entry(reqid).or_default();
        members.retain(|spi| *spi != child.sa.spi_in);
        if members.is_empty() {
            self.groups.remove(&reqid);
        }
    }

    /// Gives outbound states to those SAs in this SA's group that send now, and removes the
    /// outbound states of the others. Then updates the policies, also for an SA without a group.
    pub(super) fn bind_group(&mut self, spi_in: u32) -> Result<(), PlaneError> {
        let group = self.all.get(&spi_in).and_then(|child| child.group);
        let spis = group.and_then(|group| self.groups.get(&group.reqid));
        let members = spis
            .into_iter()
            .flatten()
            .filter_map(|spi| self.all.get(spi));
        let members: Vec<&XfrmChild> = members.filter(|c| c.leaving.is_none()).collect();
        let bindings = per_cpu::bindings(&members, self.cpus);
        let changed = members.iter().zip(bindings).filter_map(|(child, binding)| {
            let group = child.group.filter(|group| group.binding != binding)?;
            Some((child.sa.spi_in, GroupSlot { binding, ..group }))
        });
        let mut changed: Vec<(u32, GroupSlot)> = changed.collect();
        // New states come first, so that no CPU is without one.
        changed.sort_by_key(|(_, group)| group.binding.is_none());
        let mut result = Ok(());
        for (spi_in, group) in changed {
            result = result.and(self.rebind(spi_in, group));
        }
        result.and(self.sync_policies())
    }

    fn rebind(&mut self, spi_in: u32, group: GroupSlot) -> Result<(), PlaneError> {
        if self.child(spi_in)?.outbound.installed {
            self.end_outbound(spi_in, &DeletionListener::open())?;
        }
        let child = self.child(spi_in)?;
        child.group = Some(group);
        let flows = child.flows.sent.clone();
        self.spd.refresh(&flows);
        self.make_outbound(spi_in)
    }
}
