//! Decides which peers are redirected (RFC 5685).

pub mod destinations;

use crate::{redirect::destinations::RedirectCandidate, service::GatewayService};
use evergate_ike::{
    policy::{Connection, RedirectPolicy},
    record::Record,
    sa::{RedirectPlace, redirect_init},
    wire::GatewayIdentity,
};
use evergate_model::Endpoints;
use std::net::IpAddr;

impl<'a> RedirectCandidate<'a> {
    /// The peer of an SA.
    pub fn of(record: &Record, connection: &'a Connection) -> Self {
        Self {
            gateway: record.gateway,
            address: record.path.remote.ip(),
            spi: record.remote_spi,
            connection,
        }
    }
}

impl GatewayService {
    /// Returns the redirect that answers a first message, if the message's addresses show that the
    /// peer belongs at another gateway. The message is parsed only if redirects are in use.
    pub(crate) fn redirect_new_peer(
        &self,
        request: &[u8],
        ends: Endpoints,
        spi: u64,
    ) -> Option<Vec<u8>> {
        let policy = self.parts.policy.load();
        let connection = policy.candidates(ends.local, ends.remote).next()?;
        let evacuation = self.evacuation();
        if evacuation.is_none()
            && (connection.redirect == RedirectPolicy::No || policy.redirects_by_identity(ends))
        {
            return None;
        }
        let peer = RedirectCandidate {
            gateway: self.gateway,
            address: ends.remote.ip(),
            spi,
            connection,
        };
        let to = evacuation.as_ref().unwrap_or(&connection.redirect);
        if !matches!(to, RedirectPolicy::Outside(_)) && policy.serves_by_identity(ends) {
            return None;
        }
        let response = redirect_init(request, || self.place(&peer, ends))?;
        self.parts
            .admission
            .redirects
            .sent
            .count(RedirectPlace::Init);
        Some(response)
    }

    /// Returns the gateway that a new peer belongs at; `None` if the peer stays. `ends` are the
    /// endpoints of its first message.
    pub(crate) fn place(
        &self,
        peer: &RedirectCandidate<'_>,
        ends: Endpoints,
    ) -> Option<GatewayIdentity> {
        if let Some(to) = self.evacuation() {
            return self.destination(&to, peer);
        }
        match &peer.connection.redirect {
            RedirectPolicy::Load if self.is_reauthentication(ends) => None,
            RedirectPolicy::Load => self
                .parts
                .destinations
                .for_new_peer(peer)
                .map(GatewayIdentity::Address),
            pinned => self.destination(pinned, peer),
        }
    }

    fn evacuation(&self) -> Option<RedirectPolicy> {
        self.parts.log.read(|s| s.evacuation(self.gateway).cloned())
    }

    /// Whether a first message arrives on the path of an established SA, so that a redirect would
    /// move a tunnel in use. Arrival on the IKE port is no evidence: a host's new connections start
    /// there too.
    fn is_reauthentication(&self, ends: Endpoints) -> bool {
        ends.local.port() != self.parts.local.ports.ike
            && self.parts.log.read(|s| s.has_sa_on(ends))
    }

    /// The gateway to redirect a peer to; `None` if there is no gateway that the peer can use.
    pub(crate) fn destination(
        &self,
        to: &RedirectPolicy,
        peer: &RedirectCandidate<'_>,
    ) -> Option<GatewayIdentity> {
        let address = match to {
            RedirectPolicy::No => None,
            RedirectPolicy::Load => self.parts.destinations.for_evacuee(peer),
            RedirectPolicy::Gateway(gateway) => self.parts.destinations.address_of(*gateway, peer),
            RedirectPolicy::Outside(GatewayIdentity::Address(address)) => {
                self.check_address(*address, peer)
            }
            RedirectPolicy::Outside(name) => return Some(name.clone()),
        };
        address.map(GatewayIdentity::Address)
    }

    /// Checks an address that an operator gave, which may belong to this cluster.
    fn check_address(&self, address: IpAddr, peer: &RedirectCandidate<'_>) -> Option<IpAddr> {
        let policy = self.parts.policy.load();
        let mut ours = policy.gateways_at(address).peekable();
        if ours.peek().is_some() {
            return ours.find_map(|g| self.parts.destinations.address_of(g.id, peer));
        }
        let is_here = self.parts.local.addresses.load().contains(&address);
        (!is_here && address.is_ipv4() == peer.address.is_ipv4()).then_some(address)
    }
}
