//! The addresses of the members' hosts. No peer may get one (invariant 9), whichever member serves
//! it. With them go the ports at which the members listen, which no peer may reach.

use crate::{
    command::{Outcome, Refusal},
    limits::{MAX_MEMBER_ADDRESSES, MAX_MEMBER_PORTS},
    state::State,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, net::IpAddr};

/// The TCP ports at which a member listens for clients other than IKE peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberPorts {
    /// The ports whose answers bypass the tunnels, and that therefore no tunnel may reach.
    pub closed: BTreeSet<u16>,
    /// The ports that a setting can open to sources within tunnels.
    pub management: BTreeSet<u16>,
}

impl State {
    /// The addresses that members last reported, each with its member. The addresses of a member
    /// that is down stay, since its host may still have them.
    pub fn member_addresses(&self) -> impl Iterator<Item = (&str, IpAddr)> {
        let members = self.members();
        members.flat_map(|(name, member)| member.addresses.iter().map(move |a| (name, *a)))
    }

    /// Whether a member has reported this address.
    pub fn is_member_address(&self, address: IpAddr) -> bool {
        self.members().any(|(_, m)| m.addresses.contains(&address))
    }

    pub(crate) fn record_addresses(
        &mut self,
        member: &str,
        incarnation: u128,
        addresses: &BTreeSet<IpAddr>,
        ports: &MemberPorts,
    ) -> Result<Outcome, Refusal> {
        if addresses.len() > MAX_MEMBER_ADDRESSES {
            return Err(Refusal::Limit("addresses of a member"));
        }
        if ports.closed.len() + ports.management.len() > MAX_MEMBER_PORTS {
            return Err(Refusal::Limit("ports of a member"));
        }
        let member = self.current(member, incarnation)?;
        member.addresses.clone_from(addresses);
        member.ports.clone_from(ports);
        Ok(Outcome::Applied)
    }
}
