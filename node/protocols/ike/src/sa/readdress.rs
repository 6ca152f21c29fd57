//! Peers that ask for a virtual address, and propose another one as their traffic selector.
//!
//! strongSwan 6 and Libreswan 5 propose the address that they had before a redirect or a restart,
//! and OpenIKED the unspecified one. Where that is not the address that the peer gets, narrowing
//! (RFC 7296 §2.9) leaves nothing, and the peer stays without a tunnel. So the new address takes
//! the place of the old. Libreswan and OpenIKED accept that. strongSwan deletes such a Child SA at
//! once, but accepts the same selectors in a request of ours. Libreswan answers our rekeys with its
//! old address again, and asks for a new Child SA when we refuse that.

use super::{SaCommand, authorization::hosts_of, context::EstablishedContext};
use crate::{
    record::{ChildRecord, CloseReason, Deadline},
    wire::Payload,
};
use evergate_model::selector::TrafficSelector;
use std::{net::IpAddr, time::Duration};

/// The time within which a Delete counts as the peer's rejection of a Child SA's selectors.
const REJECTED_WITHIN: Duration = Duration::from_secs(10);

/// The address of one family that a request proposes for the peer's side, if there is exactly one.
pub(super) fn proposed_address(payloads: &[Payload], v4: bool) -> Option<IpAddr> {
    payloads.iter().find_map(|payload| match payload {
        Payload::TsI(selectors) => only_host(selectors, v4),
        _ => None,
    })
}

fn only_host(selectors: &[TrafficSelector], v4: bool) -> Option<IpAddr> {
    let of_family = selectors.iter().filter(|ts| ts.start.is_ipv4() == v4);
    let of_family: Vec<_> = of_family.copied().collect();
    let hosts = hosts_of(&of_family);
    let are_alike = hosts.len() == of_family.len() && hosts.iter().all(|h| *h == hosts[0]);
    hosts.first().copied().filter(|_| are_alike)
}

impl EstablishedContext<'_, '_> {
    /// The peer's proposed selectors with its virtual addresses in place of the addresses that it
    /// may not use; `None` if there are no such addresses, or the request is a rekey.
    pub(super) fn readdressed(
        &mut self,
        proposed: &[TrafficSelector],
        replaces: Option<u32>,
    ) -> Option<Vec<TrafficSelector>> {
        let connection = self.env.policy.connection(&self.record.connection);
        let connection = connection.filter(|_| replaces.is_none())?;
        let mut changed: Option<Vec<TrafficSelector>> = None;
        for own in self.record.peer_vips().to_vec() {
            let Some(old) = only_host(proposed, own.is_ipv4()).filter(|old| *old != own) else {
                continue;
            };
            let mut allowed = connection
                .children
                .iter()
                .flat_map(|c| self.allowed_selectors(c).1);
            if allowed.any(|ts| (ts.start..=ts.end).contains(&old)) {
                continue;
            }
            let all = changed.get_or_insert_with(|| proposed.to_vec());
            for selector in all.iter_mut().filter(|ts| ts.start == old) {
                (selector.start, selector.end) = (own, own);
            }
        }
        changed
    }

    /// Records a Child SA that the peer has requested. The new SA replaces a Child SA with the same
    /// selectors whose rekey the peer answered with different selectors.
    pub(super) fn note_accepted(
        &mut self,
        spi_in: u32,
        is_readdressed: bool,
        (local, remote): (&[TrafficSelector], &[TrafficSelector]),
    ) {
        let setup = &mut self.runtime.setup;
        if is_readdressed {
            setup.readdressed = Some(spi_in);
        }
        let children = &self.record.phase.children;
        let is_like = |old: &mut u32| {
            let mut found = children.iter().filter(|c| c.spi_in == *old);
            found.any(|c| c.local_ts == local && c.remote_ts == remote)
        };
        if let Some(old) = setup.not_rekeyed.take_if(is_like) {
            self.end_child(
                old,
                Deadline::after_delete(self.env.now, CloseReason::DeletedByUs),
            );
        }
    }

    /// Requests a Child SA like one that the peer has just deleted, if we had substituted the
    /// peer's virtual address in its selectors.
    pub(super) fn offer_if_rejected(&mut self, deleted: &ChildRecord) {
        let marked = &mut self.runtime.setup.readdressed;
        if marked.take_if(|spi| *spi == deleted.spi_in).is_some()
            && self.env.now < deleted.created + REJECTED_WITHIN
        {
            let command = SaCommand::CreateChild(deleted.name.clone());
            self.runtime.commands.enqueue(command);
            self.expect_child();
        }
    }
}
