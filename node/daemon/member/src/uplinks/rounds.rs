//! Carries out the [surveys](evergate_ownership::survey) that the lease keeper asks for.

use super::{LinkSensor, Surveyor, surveys::abstention};
use crate::{cluster::MemberContext, reach::known_members};
use evergate_catalog::log;
use evergate_model::GatewayId;
use evergate_ownership::survey::{Role, Survey};
use std::{collections::BTreeMap, time::Instant};

/// The number of IKE SAs among which a round looks for peers on the link.
const SAMPLED_SAS: usize = 32;

/// The role and the end of each round that waits for its answers.
#[derive(Default)]
pub(super) struct Rounds(BTreeMap<GatewayId, (Role, Instant)>);

impl Rounds {
    /// Ends the rounds that are due and begins the next. Returns the time of the next call.
    pub(super) fn advance(
        &mut self,
        context: &MemberContext,
        sensor: &mut dyn LinkSensor,
    ) -> Option<Instant> {
        let wanted = context.coordinator.surveys.all.lock().clone();
        for (gateway, (role, _)) in self.0.extract_if(.., |id, _| !wanted.contains_key(id)) {
            sensor.end_survey(gateway);
            if role == Role::Successor {
                // Neighbours beyond a split have used the former owner until now.
                context.coordinator.announce(gateway);
            }
        }
        for (gateway, (role, mut survey)) in wanted {
            let end = self.0.get(&gateway).map(|(_, end)| *end);
            if end.is_some_and(|end| Instant::now() < end) {
                continue;
            }
            let surveyor = surveyor(context, gateway, role);
            if end.is_some() {
                let links = sensor.answers(gateway, &surveyor);
                if let Some(after) = context.coordinator.surveys.end_round(gateway, role, links) {
                    act_on_change(context, gateway, role, [&survey, &after]);
                    survey = after;
                }
            }
            sensor.ask(gateway, &surveyor, survey.asks_for_rival(role));
            self.0
                .insert(gateway, (role, Instant::now() + survey.pause()));
        }
        self.0.values().map(|(_, end)| *end).min()
    }
}

fn surveyor(context: &MemberContext, gateway: GatewayId, role: Role) -> Surveyor {
    let mut cluster = known_members(&context.coordinator.cluster);
    context.replica.read(|state| {
        cluster.extend(state.member_addresses().map(|(_, address)| address));
        cluster.extend(state.policy().gateway_addresses());
        let tenures = state.former_owners(state.clock()).map(|(tenure, _)| tenure);
        let members = tenures
            .filter(|t| t.gateway == gateway)
            .filter_map(|t| state.member(&t.owner.member));
        let former_owners = members
            .flat_map(|member| &member.addresses)
            .copied()
            .collect();
        let sas = state.sas_of(gateway).take(SAMPLED_SAS);
        Surveyor {
            peers: sas.map(|sa| sa.path.remote.ip()).collect(),
            role,
            cluster,
            former_owners,
        }
    })
}

fn act_on_change(
    context: &MemberContext,
    id: GatewayId,
    role: Role,
    [before, after]: [&Survey; 2],
) {
    let mut links = before.views().iter().zip(after.views());
    if role == Role::Successor && links.any(|(was, is)| is.has_rival && !was.has_rival) {
        // A link is whole again, and the neighbours on its other part know only the former owner.
        context.coordinator.announce(id);
    }
    if before.verdict() == after.verdict() {
        return;
    }
    context.coordinator.look_at_surveys();
    if let Some(why) = abstention(role, after) {
        let gateway = context.gateways.parts.gateway_name(id);
        log!(
            GatewayDeclined,
            gateway,
            "this member leaves gateway {gateway} to a member that may be in holdover: {why}"
        );
    }
}
