//! The other gateways of the cluster, as far as redirects (RFC 5685) need to know them.

use evergate_ike::policy::Connection;
use evergate_model::GatewayId;
use std::net::IpAddr;

/// A peer that could be redirected.
#[derive(Clone, Copy, Debug)]
pub struct RedirectCandidate<'a> {
    /// The gateway that the peer is connected to.
    pub gateway: GatewayId,
    /// The peer's address. In IKE_SA_INIT, the address may be spoofed.
    pub address: IpAddr,
    /// The peer's SPI, which is the same in a retransmitted request.
    pub spi: u64,
    /// The peer's connection.
    pub connection: &'a Connection,
}

/// Chooses the gateway that a peer is redirected to.
///
/// Every answer is an outer address of an eligible gateway: one that has a lease, is not draining,
/// and is neither the peer's present one nor a sibling of it. The address is of the peer's family,
/// and a connection for the peer covers it. Unauthenticated peers cause calls at any rate, so calls
/// must be cheap and not block.
pub trait Destinations: Send + Sync {
    /// Returns the address that a new peer should go to, to even out the load; `None` if the peer
    /// should stay. Called once per setup, and never for a peer that was just redirected.
    fn for_new_peer(&self, peer: &RedirectCandidate<'_>) -> Option<IpAddr>;

    /// The address of this gateway, if it is eligible.
    fn address_of(&self, gateway: GatewayId, peer: &RedirectCandidate<'_>) -> Option<IpAddr>;

    /// The best gateway for a peer that an operator redirects, regardless of how the load is
    /// spread.
    fn for_evacuee(&self, peer: &RedirectCandidate<'_>) -> Option<IpAddr>;
}
