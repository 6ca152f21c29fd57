//! API handlers for operations on locally served SAs.

use crate::lookup::{self, connection, gateway_of_sa, not_served, owner};
use evergate_api::AdminError;
use evergate_gateway::{
    operations::{self, RekeyKind, is_usable},
    service::GatewayService,
};
use evergate_member::cluster::MemberContext;
use evergate_model::{GatewayId, SaId};
use evergate_proto::{
    admin::{InitiateRequest, InitiateResponse, RekeyRequest, RekeyResponse, rekey_request},
    forward::RedirectPeer,
};
use std::sync::Arc;

/// Sets up a Child SA, and an IKE SA if there is none.
pub(super) async fn initiate(
    node: &Arc<MemberContext>,
    request: InitiateRequest,
) -> Result<InitiateResponse, AdminError> {
    let service = serving(node, gateway_of_initiation(node, &request)?)?;
    let connection = &request.connection;
    let child = request.child.as_deref();
    let up = operations::initiate(&service, connection, child).await;
    let (ike, child) = up?;
    Ok(InitiateResponse { ike: ike.0, child })
}

/// Returns the gateway in which [`initiate`] creates the Child SA: that of the existing IKE SA, or
/// else the one with an address of the connection.
pub(super) fn gateway_of_initiation(
    node: &MemberContext,
    request: &InitiateRequest,
) -> Result<GatewayId, AdminError> {
    let policy = node.gateways.parts.policy.load();
    let connection = connection(&policy, &request.connection)?;
    match established(node, &connection.name) {
        Some(sa) => gateway_of_sa(node, sa),
        None => Ok(policy.gateway_of(connection)),
    }
}

/// An IKE SA of a connection in which a Child SA can be made.
fn established(node: &MemberContext, connection: &str) -> Option<SaId> {
    node.replica.read(|state| {
        let mut all = state.sas_for(connection);
        let served = state.policy().gateway_ids();
        all.find(|r| is_usable(r) && served.contains(&r.gateway))
            .map(|r| r.id)
    })
}

/// Rekeys an SA, and waits for the new one.
pub(super) async fn rekey(
    node: &Arc<MemberContext>,
    request: RekeyRequest,
) -> Result<RekeyResponse, AdminError> {
    let target = request
        .target
        .ok_or_else(|| AdminError::Invalid("specify what to rekey".into()))?;
    let (sa, renewal) = match target {
        rekey_request::Target::Ike(id) if request.reauth => (SaId(id), RekeyKind::Reauthenticate),
        rekey_request::Target::Ike(id) => (SaId(id), RekeyKind::Rekey),
        rekey_request::Target::Child(spi) => (owner(node, spi)?, RekeyKind::Child(spi)),
    };
    let service = serving(node, gateway_of_sa(node, sa)?)?;
    let renewed = operations::renew(&service, sa, renewal).await;
    let spi = renewed?;
    Ok(RekeyResponse { spi })
}

/// Asks a peer to go to another gateway, and waits until the request is committed.
pub(super) async fn redirect(
    node: &MemberContext,
    request: RedirectPeer,
) -> Result<(), AdminError> {
    let sa = SaId(request.ike);
    let to = lookup::redirect_target(node, request.to.as_deref())?;
    let service = serving(node, gateway_of_sa(node, sa)?)?;
    Ok(operations::redirect(&service, sa, &to).await?)
}

/// Returns the local service of a gateway.
fn serving(node: &MemberContext, gateway: GatewayId) -> Result<Arc<GatewayService>, AdminError> {
    let service = node.gateways.get(gateway);
    service.ok_or_else(|| not_served(node, gateway))
}
