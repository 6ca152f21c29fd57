//! Finds the connections, SAs and gateways that a request names.

use evergate_api::{AdminError, search::Search, walk};
use evergate_ike::{
    policy::{Connection, Policy, RedirectPolicy},
    wire::GatewayIdentity,
};
use evergate_member::cluster::MemberContext;
use evergate_model::{GatewayId, SaId};
use evergate_proto::admin::{ListConnectionsRequest, TunnelState};

/// The connection of this name.
pub(crate) fn connection<'a>(policy: &'a Policy, name: &str) -> Result<&'a Connection, AdminError> {
    let found = policy.connection(name);
    found.ok_or_else(|| AdminError::NotFound(format!("there is no connection {name:?}")))
}

/// The gateway of an IKE SA.
pub(crate) fn gateway_of_sa(node: &MemberContext, sa: SaId) -> Result<GatewayId, AdminError> {
    let gateway = node
        .replica
        .read(|state| state.sa(sa).map(|record| record.gateway));
    gateway.ok_or_else(|| AdminError::NotFound(format!("there is no IKE SA 0x{sa}")))
}

/// The IKE SA that a Child SA belongs to.
pub(crate) fn owner(node: &MemberContext, spi: u32) -> Result<SaId, AdminError> {
    node.replica
        .read(|state| state.spi_owner(spi))
        .ok_or_else(|| AdminError::NotFound(format!("there is no Child SA 0x{spi:08x}")))
}

/// Builds the error for a gateway that is not served, or has just moved away.
pub(crate) fn not_served(node: &MemberContext, gateway: GatewayId) -> AdminError {
    let name = name_of(node, gateway);
    let owner = node
        .replica
        .read(|s| Some(s.gateway(gateway)?.owner.as_ref()?.member.clone()));
    AdminError::Unavailable(match owner {
        Some(member) if member != node.name => {
            format!("gateway {name:?} was just taken over by {member}: try again")
        }
        _ => format!("gateway {name:?} is not served by any member at the moment"),
    })
}

/// Returns a gateway's display name.
pub(crate) fn name_of(node: &MemberContext, gateway: GatewayId) -> String {
    let policy = node.gateways.parts.policy.load();
    policy.gateway_name(gateway).to_owned()
}

/// Reads a destination. A host name needs a dot, so that a mistyped gateway is not taken for one.
pub(crate) fn redirect_target(
    node: &MemberContext,
    to: Option<&str>,
) -> Result<RedirectPolicy, AdminError> {
    let Some(text) = to else {
        return Ok(RedirectPolicy::Load);
    };
    let outside = GatewayIdentity::from_text(text).filter(|_| text.contains(['.', ':']));
    match gateway_named(node, text) {
        Ok(gateway) => Ok(RedirectPolicy::Gateway(gateway)),
        Err(unknown) => outside.map(RedirectPolicy::Outside).ok_or(unknown),
    }
}

pub(crate) fn gateway_named(node: &MemberContext, name: &str) -> Result<GatewayId, AdminError> {
    let mut all = all_gateways(node).into_iter();
    let found = all.find(|gateway| name_of(node, *gateway) == name);
    found.ok_or_else(|| AdminError::NotFound(format!("there is no gateway {name:?}")))
}

pub(crate) fn all_gateways(node: &MemberContext) -> Vec<GatewayId> {
    node.gateways.parts.policy.load().gateway_ids()
}

/// The positions of the connections that a request's page can have, as far as the policy decides.
pub(crate) fn candidates(
    policy: &Policy,
    request: &ListConnectionsRequest,
) -> Result<Vec<usize>, AdminError> {
    let all = Vec::from_iter(&policy.connections);
    let names = Vec::from_iter(all.iter().map(|c| c.name.as_str()));
    let search = Search::new(&request.search)?;
    let mut positions = search.positions(&names, request.after.as_deref())?;
    if let Some(name) = &request.name {
        connection(policy, name)?;
        positions.retain(|at| names[*at] == name.as_str());
    }
    if let Some(wanted) = request.remote_access {
        positions.retain(|at| all[*at].is_remote_access() == wanted);
    }
    if request.not_working {
        positions.retain(|at| !all[*at].disabled);
    } else if request.state() == TunnelState::Unspecified {
        positions.truncate(walk::page(request.page_size));
    }
    Ok(positions)
}
