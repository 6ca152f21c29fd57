//! Initiator fallback across the peer's addresses (RFC 7296 §2.1, RFC 4555 §3.1).

use super::{Failure, IkeEvent, context::StepContext, init_client::make_request, tcp};
use crate::record::Phase;
use std::net::SocketAddr;

/// Number of unanswered transmissions before trying the next address. The last address gets the
/// full retransmission schedule.
pub(super) const TRIES_PER_ADDRESS: u32 = 3;

impl StepContext<'_, '_> {
    /// Moves to the next address, if any, while IKE_SA_INIT is pending. The request is rebuilt,
    /// since it depends on the addresses.
    pub(super) fn try_next_address(&mut self, failed: Failure) -> Result<(), Failure> {
        let policy = self.env.policy;
        let config = policy.connection(&self.record.connection);
        let (Some(config), Phase::InitSent(init)) = (config, &mut self.record.phase) else {
            return Err(failed);
        };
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
        if path.transport.is_tcp() {
            (path.local, path.remote) = tcp::ends(config, local, remote, self.env.rng);
        } else {
            path.local.set_ip(local);
            path.remote = SocketAddr::new(remote, config.remote_port);
        }
        make_request(&mut self.record, config, self.env.rng);
        self.commit();
        self.restart_retransmit_timer();
        self.report(IkeEvent::NextAddress {
            from,
            to: remote,
            why: failed,
        });
        if let Some(pending) = self.record.outbound.get(0) {
            let datagrams = pending.datagrams.clone();
            self.send(&datagrams);
        }
        Ok(())
    }
}
