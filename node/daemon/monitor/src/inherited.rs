//! Keeps the outages that were raised before this member began to serve a gateway. The new owner
//! has seen nothing yet, and what was not observed is not good (invariant 16).

use crate::{AlertKind, PERIOD, tunnel::Tunnel};
use evergate_gateway::service::GatewayService;
use evergate_ike::record::AnyPhase;
use evergate_member::cluster::MemberContext;
use evergate_model::{GatewayId, SaId};
use evergate_proto::admin::TrafficState;
use evergate_state::Alert;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The time after which packets in both directions end an outage. Our own checks need it to find
/// that some are still lost.
const FOUND_WITHIN: Duration = PERIOD.saturating_mul(6);

/// The outages of tunnels that no evidence has confirmed or ended yet.
#[derive(Default)]
pub(crate) struct Inherited {
    /// The epochs of the gateways that this member has served in the last round.
    epochs: BTreeMap<GatewayId, u32>,
    /// By connection, each with the time since which this member looks for evidence.
    outages: BTreeMap<String, (Alert, Instant)>,
}

impl Inherited {
    /// The raised outages of the gateways that this member has got since the last round.
    pub(crate) fn pending(&self, node: &MemberContext) -> Vec<(AlertKind, Alert)> {
        let mut new = node.gateways.all();
        new.retain(|service| self.epochs.get(&service.gateway) != Some(&service.epoch));
        node.replica.read(|state| {
            let policy = state.policy();
            let is_new = |name: &str| {
                let gateway = policy.connection(name).map(|c| policy.gateway_of(c));
                let serves =
                    |s: &GatewayService| gateway.is_some_and(|g| policy.are_siblings(g, s.gateway));
                new.iter().any(|service| serves(service))
            };
            let alerts = state.alerts().iter().filter(|alert| is_new(&alert.subject));
            alerts
                .filter_map(|alert| Some((AlertKind::inherited(alert)?, alert.clone())))
                .collect()
        })
    }

    /// Takes the pending outages over, and drops those that the `tunnels` have disproved.
    pub(crate) fn update(&mut self, node: &MemberContext, tunnels: &BTreeMap<SaId, Tunnel>) {
        let services = node.gateways.all();
        for (kind, alert) in self.pending(node) {
            let name = alert.subject.clone();
            if kind == AlertKind::LoginsFailing {
                let logins = &node.gateways.parts.events.failures.logins;
                logins.inherit(&name, alert.text);
            } else {
                self.outages.insert(name, (alert, Instant::now()));
            }
        }
        self.epochs = services.iter().map(|s| (s.gateway, s.epoch)).collect();
        self.outages.retain(|name, (alert, since)| {
            node.replica.read(|state| {
                let mut own = state
                    .sas_for(name)
                    .filter(|record| self.epochs.contains_key(&record.gateway))
                    .filter_map(|record| Some((record.id, record.phase.established()?)))
                    .peekable();
                // The outage was not that of a tunnel which has come up since.
                own.peek().is_some()
                    && !own.any(|(id, sa)| {
                        sa.authenticated > alert.since
                            || tunnels.get(&id).is_some_and(|t| works(t, since.elapsed()))
                    })
            })
        });
    }

    /// Drops the outages that this member has found itself, and returns the others.
    pub(crate) fn unconfirmed(
        &mut self,
        is_found: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = &Alert> {
        self.outages.retain(|name, _| !is_found(name));
        self.outages.values().map(|(alert, _)| alert)
    }
}

/// Whether a tunnel that has been watched for this time is known to work.
fn works(tunnel: &Tunnel, watched: Duration) -> bool {
    (tunnel.evidence.is_proven() && tunnel.evidence.missing.is_none())
        || (watched >= FOUND_WITHIN && tunnel.verdict().state == TrafficState::Carrying)
}
