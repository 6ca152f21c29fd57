//! Initiator fallback across the peer's addresses (RFC 7296 §2.1, RFC 4555 §3.1).

use super::{Failure, IkeEvent, context::StepContext, init_client::make_request, tcp};
use crate::{
    env::Entropy,
    policy::Connection,
    record::{Path, Phase},
};
use std::net::IpAddr;

evergate_catalog::limits! {
    /// Transmissions to one address before trying the next. Three take 12 s with the defaults; the
    /// last address gets the full retransmission schedule.
    const TRIES_PER_ADDRESS: u32 = 3;
}

/// The same for a ticket, which a gateway may ignore, and which gets a second round.
const TRIES_WITH_TICKET: u32 = 2;

impl StepContext<'_, '_> {
    /// Number of unanswered transmissions before trying something else.
    pub(super) fn tries_per_address(&self) -> u32 {
        match self.record.resumes() {
            // However short the schedule, an ignored ticket must lead to a full handshake.
            Some(_) => TRIES_WITH_TICKET.min(self.env.policy.retransmit.tries + 1),
            None => TRIES_PER_ADDRESS,
        }
    }

    /// Moves to the next address, if any, while IKE_SA_INIT is pending. The request is rebuilt,
    /// since it depends on the addresses.
    pub(super) fn try_next_address(&mut self, failed: Failure) -> Result<(), Failure> {
        let policy = self.env.policy;
        let config = policy.connection(&self.record.connection);
        let (Some(config), Phase::InitSent(init)) = (config, &mut self.record.phase) else {
            return Err(failed);
        };
        if init.others.is_empty() && init.opening.ticket().is_some() {
            return self.fall_back_to_handshake(failed);
        }
        if init.others.is_empty() {
            return self.fall_back_to_tcp(failed);
        }
        let (local, remote) = init.others.remove(0);
        init.cookie = None;
        init.restarts = 0;
        let path = &mut self.record.path;
        let from = path.remote.ip();
        if failed == Failure::Silent {
            init.silent.push((path.local.ip(), from));
        }
        readdress(path, (local, remote), config, self.env.rng);
        make_request(&mut self.record, config, self.env.rng);
        self.report(IkeEvent::NextAddress {
            from,
            to: remote,
            why: failed,
        });
        self.send_first_message();
        Ok(())
    }
}

/// Moves the path of a first message to other addresses.
pub(super) fn readdress(
    path: &mut Path,
    (local, remote): (IpAddr, IpAddr),
    config: &Connection,
    rng: &mut dyn Entropy,
) {
    if path.transport.is_tcp() {
        (path.local, path.remote) = tcp::ends(config, local, remote, rng);
    } else {
        path.local.set_ip(local);
        path.remote.set_ip(remote);
    }
}
