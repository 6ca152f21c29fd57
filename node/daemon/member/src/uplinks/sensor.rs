//! A member's interface to the links of its host.

use super::{MemberPaths, UplinkFault};
use evergate_ike::policy::Policy;
use evergate_model::GatewayId;
use evergate_ownership::{
    placement::Impairment,
    survey::{LinkView, Role},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

/// Examines the links that gateways use on a host. No method waits for an answer.
pub trait LinkSensor: Send {
    /// Checks the links, routes and next hops of each gateway.
    fn check(
        &mut self,
        policy: Arc<Policy>,
        members: &MemberPaths,
    ) -> BTreeMap<GatewayId, LinkReport>;

    /// Begins a round of a [survey](evergate_ownership::survey): asks for neighbours on each of a
    /// gateway's links, and if `for_rival` for the gateway's addresses.
    fn ask(&mut self, gateway: GatewayId, surveyor: &Surveyor, for_rival: bool);

    /// Ends the round, and returns what each link has shown.
    fn answers(&mut self, gateway: GatewayId, surveyor: &Surveyor) -> Vec<LinkView>;

    /// Stops listening for a gateway.
    fn end_survey(&mut self, gateway: GatewayId);
}

/// The result of one check for one gateway.
#[derive(Clone, Debug, Default)]
pub struct LinkReport {
    /// The faults, as the leader compares them.
    pub impairment: Impairment,
    /// The faults that an operator should know of.
    pub faults: Vec<UplinkFault>,
    /// Whether no peer could be heard, for a fault of a link, a route or a router.
    pub is_deaf: bool,
}

/// What the member that makes a survey knows of its cluster.
#[derive(Clone, Debug)]
pub struct Surveyor {
    /// The member's part.
    pub role: Role,
    /// The addresses of all members and gateways, which are no neighbours.
    pub cluster: BTreeSet<IpAddr>,
    /// The addresses of the gateway's former owners. One that asks for the gateway's address is the
    /// rival, whoever answers for that address.
    pub former_owners: BTreeSet<IpAddr>,
    /// The remote addresses of some of the gateway's IKE SAs. The policy does not name every peer,
    /// and one that is on the link needs no router.
    pub peers: BTreeSet<IpAddr>,
}
