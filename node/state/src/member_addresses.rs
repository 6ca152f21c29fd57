//! The addresses of the members' hosts. No peer may get one (invariant 9), whichever member serves
//! it.

use crate::{
    command::{Outcome, Refusal},
    limits::MAX_MEMBER_ADDRESSES,
    state::State,
};
use std::{collections::BTreeSet, net::IpAddr};

impl State {
    /// The addresses that members last reported, each with its member. Those of a member that is
    /// down stay, since its host may still have them.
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
    ) -> Result<Outcome, Refusal> {
        if addresses.len() > MAX_MEMBER_ADDRESSES {
            return Err(Refusal::Limit("addresses of a member"));
        }
        let member = self.current(member, incarnation)?;
        member.addresses.clone_from(addresses);
        Ok(Outcome::Applied)
    }
}
