//! The peer's MOBIKE requests (RFC 4555 §3.5 to §3.9), and implicit address updates (RFC
//! 7296 §2.23).

use super::{
    super::{
        Failure, IkeEvent,
        context::{EstablishedContext, Refused, StepContext, find_notify, header, notify},
        nat,
    },
    notifies,
};
use crate::{
    policy::Connection,
    record::Path,
    wire::{ExchangeType, NotifyType, Payload},
};
use evergate_model::Transport;
use std::net::SocketAddr;

impl StepContext<'_, '_> {
    /// Refuses an IKE_AUTH request that forbids NATs but passed through one (RFC 4555 §3.9).
    pub(in crate::sa) fn unexpected_nat(&self, payloads: &[Payload]) -> Result<(), Refused> {
        let path = self.record.path;
        let (local, remote) = self.arrived.unwrap_or((path.local, path.remote));
        // This does not apply over TCP (RFC 9329 §7.1).
        if !path.transport.is_tcp() && notifies::unexpected_nat(payloads, local, remote) {
            let kind = NotifyType::UNEXPECTED_NAT_DETECTED;
            return Err(Refused::new(kind, Failure::UnexpectedNat));
        }
        Ok(())
    }
}

impl EstablishedContext<'_, '_> {
    /// Applies the MOBIKE notifies of INFORMATIONAL request `id` and returns the response payloads.
    pub(in crate::sa) fn mobike_request(&mut self, id: u32, payloads: &[Payload]) -> Vec<Payload> {
        let (Some((local, remote)), true) = (self.arrived, self.mobike().is_some()) else {
            return notifies::cookie(payloads).into_iter().collect();
        };
        let mut answer = match self.addresses_from_peer(id, payloads, (local, remote)) {
            Ok(()) if nat::supported(payloads) => self.nat_answer(local, remote),
            Ok(()) => Vec::new(),
            Err((kind, failure)) => {
                self.fail(failure);
                vec![notify(kind, Vec::new())]
            }
        };
        answer.extend(notifies::cookie(payloads));
        answer
    }

    fn addresses_from_peer(
        &mut self,
        id: u32,
        payloads: &[Payload],
        (local, remote): (SocketAddr, SocketAddr),
    ) -> Result<(), (NotifyType, Failure)> {
        let updates = find_notify(payloads, NotifyType::UPDATE_SA_ADDRESSES).is_some();
        let list = notifies::addresses(payloads);
        if (!updates && list.is_none()) || self.is_outdated(id) {
            return Ok(());
        }
        if !self.transport.is_tcp() && notifies::unexpected_nat(payloads, local, remote) {
            return Err((NotifyType::UNEXPECTED_NAT_DETECTED, Failure::UnexpectedNat));
        }
        let decides = self.mobike().is_some_and(|m| !m.initiator);
        if updates && decides {
            self.update_from_peer(payloads, local, remote)?;
        }
        if let Some(list) = list {
            self.list_from_peer(list, local, remote);
        }
        Ok(())
    }

    /// Whether a newer address update has been processed. If not, records this one as the newest.
    fn is_outdated(&mut self, id: u32) -> bool {
        let Some(mobike) = self.mobike() else {
            return false;
        };
        let outdated = mobike.newest.is_some_and(|newest| newest > id);
        if !outdated {
            mobike.newest = Some(id);
        }
        outdated
    }

    /// Switches to the addresses of the peer's update message (RFC 4555 §3.5).
    fn update_from_peer(
        &mut self,
        payloads: &[Payload],
        local: SocketAddr,
        remote: SocketAddr,
    ) -> Result<(), (NotifyType, Failure)> {
        let connection = self.env.policy.connection(&self.record.connection);
        if connection.is_some_and(|c| !c.covers(local.ip(), remote.ip())) {
            let failure = Failure::UnacceptableAddresses {
                local: local.ip(),
                remote: remote.ip(),
            };
            return Err((NotifyType::UNACCEPTABLE_ADDRESSES, failure));
        }
        let before = self.record.path;
        let mut nat_local = before.nat_local;
        let mut nat_remote = before.nat_remote;
        if nat::supported(payloads) {
            let header = header(&self.record, ExchangeType::INFORMATIONAL, false, 0);
            (nat_local, nat_remote) = nat::detect(&header, payloads, local, remote);
            nat_local |= self.forces_encapsulation();
            nat_remote |= self.is_forwarded();
        }
        let path = Path {
            transport: self.transport,
            local,
            remote,
            nat_local,
            nat_remote,
        };
        if path == before {
            return Ok(());
        }
        let children = self.record.children_path();
        self.runtime.roaming().leave(&children, self.env.now);
        self.record.path = path;
        self.invalidate_mobike_requests();
        // TCP has already proved return routability (RFC 9329 §7.1).
        let check = !path.transport.is_tcp() && connection.is_none_or(|c| c.return_routability);
        if check && (path.transport, remote) != (children.transport, children.remote) {
            // The Child SAs move after the return routability check.
            if let Some(mobike) = self.mobike() {
                mobike.children_path = Some(children);
            }
        } else {
            self.move_children();
        }
        if (path.transport, local, remote) != (before.transport, before.local, before.remote) {
            self.retransmit_now();
            self.report(IkeEvent::PeerMoved { to: remote });
        }
        Ok(())
    }

    /// Stores the peer's additional addresses. As initiator, moves to the message's source if the
    /// peer no longer has the current address (RFC 4555 §3.5, §3.6).
    fn list_from_peer(
        &mut self,
        list: Vec<std::net::IpAddr>,
        local: SocketAddr,
        remote: SocketAddr,
    ) {
        let used = self.record.path.remote.ip();
        let gone = used != remote.ip() && !list.contains(&used) && self.may_move_to(remote.ip());
        let Some(mobike) = self.mobike() else {
            return;
        };
        mobike.peer_addresses = list;
        if gone && mobike.initiator {
            self.move_to(local, remote, self.transport);
        }
    }

    /// The NAT detection notifies for a response.
    fn nat_answer(&mut self, local: SocketAddr, remote: SocketAddr) -> Vec<Payload> {
        let encap = self.forces_encapsulation();
        let header = header(&self.record, ExchangeType::INFORMATIONAL, true, 0);
        nat::notifies(&header, local, remote, encap, self.env.rng).into()
    }

    /// Follows a NATed peer to the source of its fresh, authentic requests (RFC 7296 §2.23). With
    /// MOBIKE, the peer announces address changes, and other requests do not change the path (RFC
    /// 4555 §3.8), unless the peer [owes a change of ports](Self::owes_port_change).
    pub(in crate::sa) fn follow(&mut self, id: u32, local: SocketAddr, remote: SocketAddr) {
        // A reordered request may come from the peer's old address.
        let newest = id >= self.record.inbound.end();
        let same = self.transport == self.record.path.transport;
        if newest && same && self.transport.is_tcp() {
            return self.follow_connection(local, remote);
        }
        let changes_ports = local == self.nat_endpoint() && self.owes_port_change(remote);
        if newest && same && (changes_ports || self.is_remapped(local, remote)) {
            self.record.path.local = local;
            self.follow_to(remote);
            return self.retransmit_now();
        }
        if self.mobike().is_some() {
            let path = self.record.path;
            if (self.transport, local, remote) != (path.transport, path.local, path.remote) {
                self.commit();
            }
            return;
        }
        let path = self.record.path;
        if newest && same && path.nat_remote && path.remote != remote {
            self.follow_nat(remote);
        }
    }

    /// Our address on the path, with the port for NAT traversal.
    fn nat_endpoint(&self) -> SocketAddr {
        SocketAddr::new(self.record.path.local.ip(), self.env.nat_port)
    }

    /// Whether the peer's last update has come from this address, through a NAT, to port 500, at
    /// which ESP cannot be received. Android does that when it roams from IPv6 to IPv4, and then
    /// changes to port 4500 without a second update.
    fn owes_port_change(&self, remote: SocketAddr) -> bool {
        let path = self.record.path;
        self.record
            .phase
            .mobike
            .as_ref()
            .is_some_and(|m| !m.initiator)
            && path.encapsulated()
            && path.local.port() == 500
            && path.remote.ip() == remote.ip()
    }

    /// Handles a NAT mapping change, seen in the source of the newest authentic ESP packet (RFC
    /// 7296 §2.23, RFC 4555 §3.8).
    pub(in crate::sa) fn esp_from(&mut self, remote: SocketAddr, transport: Transport) {
        if transport == self.record.path.transport {
            self.runtime.roaming().esp_came_from(remote);
            self.follow_esp();
        }
    }

    /// Follows the ESP source address. Rate-limited, because an on-path attacker could otherwise
    /// force a commit to the log for every packet.
    pub(in crate::sa) fn follow_esp(&mut self) {
        let now = self.env.now;
        let Some(remote) = self.runtime.roaming.as_mut().and_then(|r| r.follow(now)) else {
            return;
        };
        let path = self.record.path;
        if path.transport.is_tcp() {
            return self.follow_connection(path.local, remote);
        }
        if path.remote == remote {
            self.runtime.roaming().rebinding = None;
            return;
        }
        if path.nat_remote {
            self.follow_nat(remote);
        }
    }

    /// Follows the peer's NAT to a new port at once, and to a new address after a check.
    fn follow_nat(&mut self, remote: SocketAddr) {
        let path = self.record.path;
        if path.remote.is_ipv4() != remote.is_ipv4() {
            return;
        }
        let chooses_path = self.mobike().is_some_and(|m| m.initiator);
        let is_new_port = !chooses_path && remote.ip() == path.remote.ip();
        if !is_new_port && !self.is_remapped(path.local, remote) {
            if !self.may_move_to(remote.ip()) {
                return self.refuse_rebinding(remote.ip());
            }
            let connection = self.env.policy.connection(&self.record.connection);
            if self.runtime.roaming().is_late(remote.ip(), self.env.now) {
                return;
            }
            if connection.is_none_or(|c| c.return_routability) {
                return self.begin_rebinding(remote);
            }
        }
        if self.owes_port_change(remote) {
            self.record.path.local = self.nat_endpoint();
        }
        self.follow_to(remote);
        self.retransmit_now();
    }

    /// Handles an IKE_AUTH from a different address than IKE_SA_INIT. The path moves only with
    /// MOBIKE (RFC 4555 §3.3) or if the peer is behind a NAT.
    pub(in crate::sa) fn follow_authenticated(
        &mut self,
        connection: &Connection,
        local: SocketAddr,
        remote: SocketAddr,
    ) {
        let path = self.record.path;
        let moves = path.nat_remote || self.mobike().is_some();
        if moves && path.remote != remote && connection.covers(local.ip(), remote.ip()) {
            self.follow_to(remote);
        }
    }

    /// Moves to a new peer address. With MOBIKE, return routability is checked as for an explicit
    /// update.
    fn follow_to(&mut self, remote: SocketAddr) {
        let before = self.record.children_path();
        let connection = self.env.policy.connection(&self.record.connection);
        let check = before.remote != remote && connection.is_none_or(|c| c.return_routability);
        self.record.path.remote = remote;
        self.invalidate_mobike_requests();
        self.commit();
        match self.mobike().filter(|_| check) {
            Some(mobike) => mobike.children_path = Some(before),
            None => self.move_children(),
        }
        self.report(IkeEvent::PeerMoved { to: remote });
    }
}
