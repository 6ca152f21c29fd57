//! The state machine's part of TCP encapsulation (RFC 9329): selecting an SA's transport and
//! connection.
//!
//! TCP connections are not part of the record, so they, and only they, are lost with their member.
//! The originator reconnects to the same address and sends a message; the first authentic one makes
//! the new connection the path.

use super::{
    Effect, Failure, IkeEvent,
    context::{EstablishedContext, StepContext},
    init_client::first_record,
};
use crate::{
    env::Entropy,
    policy::{Connection, EnableTcp},
    record::{CloseReason, Phase},
};
use evergate_model::{TcpEnd, Transport};
use std::net::{IpAddr, SocketAddr};

/// The start and size of the ephemeral port range (RFC 6335 §6).
const FIRST_PORT: u16 = 49_152;
const PORTS: u16 = 16_384;

/// The endpoints of an outgoing connection. Each IKE SA has its own, identified by the local port
/// (RFC 9329 §6.1).
pub(super) fn ends(
    config: &Connection,
    local: IpAddr,
    remote: IpAddr,
    rng: &mut dyn Entropy,
) -> (SocketAddr, SocketAddr) {
    let mut random = [0; 2];
    rng.fill(&mut random);
    let port = FIRST_PORT + u16::from_be_bytes(random) % PORTS;
    (
        SocketAddr::new(local, port),
        SocketAddr::new(remote, config.tcp_remote_port),
    )
}

impl StepContext<'_, '_> {
    /// Retries all addresses over TCP after none responded, if the connection allows it. This
    /// creates a new IKE SA, since the first message and our SPI must change (RFC 9329 §5.1).
    pub(super) fn fall_back_to_tcp(&mut self, failed: Failure) -> Result<(), Failure> {
        let policy = self.env.policy;
        let config = policy.connection(&self.record.connection);
        let (Some(config), Phase::InitSent(init)) = (config, &self.record.phase) else {
            return Err(failed);
        };
        let path = self.record.path;
        if failed != Failure::Silent
            || config.enable_tcp != EnableTcp::Fallback
            || path.transport.is_tcp()
            || self.record.is_trying_other_gateway()
        {
            return Err(failed);
        }
        let last = (path.local.ip(), path.remote.ip());
        let mut pairs = init.silent.iter().copied().chain([last]);
        let (local, remote) = pairs.next().unwrap_or(last);
        let others: Vec<_> = pairs.collect();
        let child = init.child.clone();
        let alone = init.initial_contact;
        let way = (
            Transport::Tcp(TcpEnd::Originator),
            ends(config, local, remote, self.env.rng),
        );
        let gateway = self.record.gateway;
        let mut other = first_record(config, (&child, alone), way, &others, gateway, self.env)?;
        other.redirect.trail = self.record.redirect.trail.clone();
        other.set_keeps_ticket(self.record.keeps_ticket());
        self.report(IkeEvent::OverTcp { by: other.id });
        self.forward_commands(other.id);
        self.created.push(other);
        self.close(CloseReason::SetupFailed);
        self.effects.push(Effect::Forget);
        Ok(())
    }
}

impl<P> StepContext<'_, '_, P> {
    /// Whether the SA uses this outgoing connection.
    pub(super) fn uses_connection(&self, local: SocketAddr, remote: SocketAddr) -> bool {
        let path = self.record.path;
        let ours = Transport::Tcp(TcpEnd::Originator);
        (path.transport, path.local, path.remote) == (ours, local, remote)
    }

    /// Makes all pending requests due for retransmission.
    pub(super) fn make_retransmits_due(&mut self) {
        let now = self.env.now;
        let repeats = self.runtime.requests.retransmits.values_mut();
        repeats.for_each(|repeat| repeat.at = now);
    }
}

impl EstablishedContext<'_, '_> {
    /// Handles a (re)established outgoing connection. Retransmits pending requests on it (RFC
    /// 9329 §6.2), or else sends a new request, since the peer has no other way to learn of it.
    pub(super) fn connected(&mut self, local: SocketAddr, remote: SocketAddr) {
        if !self.uses_connection(local, remote) {
            return;
        }
        if !self.record.outbound.pending.is_empty() {
            self.make_retransmits_due();
            return self.retransmit();
        }
        match &mut self.record.phase.mobike {
            Some(mobike) if mobike.initiator => {
                mobike.pending_update = true;
                self.commit();
            }
            _ => self.runtime.probe_due = true,
        }
    }

    /// Switches to the connection that carried the peer's fresh, authentic message (RFC 9329 §6.1).
    /// Only the TCP responder does this.
    pub(super) fn follow_connection(&mut self, local: SocketAddr, remote: SocketAddr) {
        let path = self.record.path;
        let led = path.transport == Transport::Tcp(TcpEnd::Responder);
        if !led || (path.local, path.remote) == (local, remote) {
            return;
        }
        self.record.path.local = local;
        self.record.path.remote = remote;
        self.commit();
        self.move_children();
        self.retransmit_now();
        self.report(IkeEvent::PeerMoved { to: remote });
    }
}
