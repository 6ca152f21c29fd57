//! Cleanup of kernel state left by an earlier process.
//!
//! A killed process leaves its states and policies, and the kernel keeps using them. The next
//! process removes them first, because their reservations belong to a past epoch. Their replay
//! edges are more accurate than any report, so they are kept for the states that replace them.

use super::{
    Tag, Xfrm, interface,
    kernel::{DeletionListener, XfrmSocket},
    states::StateId,
};
use crate::ChildSa;
use evergate_catalog::log;
use evergate_host::{HostError, ProtectionConfig, refused};
use std::{collections::HashMap, io};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

impl Xfrm {
    /// Removes the states, the policies and the device that a killed process has left, without
    /// starting a plane.
    ///
    /// # Errors
    /// If the kernel refuses. A kernel without XFRM has nothing to remove.
    pub fn remove_leftovers(config: &ProtectionConfig) -> Result<(), HostError> {
        let tag = Tag::of(config);
        let mut kernel = match XfrmSocket::open(tag) {
            Err(e) if e.raw_os_error() == Some(libc::EPROTONOSUPPORT) => return Ok(()),
            opened => opened.map_err(|e| refused("open an XFRM socket", e))?,
        };
        let cleared = Leftovers::clear(&mut kernel, tag);
        cleared.map_err(|e| refused("remove XFRM states and policies", e))?;
        interface::remove(&config.tun_name, tag.if_id)
    }
}

/// The replay edges of an earlier process's states, by SPI. The keys are kept to confirm that an
/// edge belongs to the same Child SA.
#[derive(Default)]
pub(super) struct Leftovers(HashMap<StateId, (u64, Zeroizing<Vec<u8>>)>);

impl Leftovers {
    /// Removes all our states and policies from the kernel.
    pub(super) fn clear(kernel: &mut XfrmSocket, tag: Tag) -> io::Result<Self> {
        let policies = kernel.remove_policies()?;
        let mut edges = HashMap::new();
        let mut states = 0;
        let deletions = DeletionListener::open();
        for (id, _) in kernel.states()? {
            if id.spi == 0 {
                continue;
            }
            states += 1;
            if let Some(last) = kernel.end_state_with(&deletions, id)?
                && last.edge > 0
            {
                edges.insert(id, (last.edge, last.key));
            }
        }
        if policies + states > 0 {
            log!(
                XfrmLeftoversRemoved,
                if_id = tag.if_id,
                policies,
                states,
                "removed XFRM leftovers of a previous process"
            );
        }
        Ok(Self(edges))
    }

    /// Takes the replay edge left for a Child SA.
    pub(super) fn edge(&mut self, sa: &ChildSa) -> Option<u64> {
        let (edge, key) = self.0.remove(&StateId::inbound(sa))?;
        bool::from(key.ct_eq(&sa.key_in)).then_some(edge)
    }
}
