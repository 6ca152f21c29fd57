//! Carries out the [surveys](evergate_ownership::survey) that the lease keeper asks for.

use super::{LinkSensor, Surveyor};
use crate::{cluster::MemberContext, reach::known_members};
use evergate_catalog::log;
use evergate_host::boot_time;
use evergate_model::GatewayId;
use evergate_ownership::{
    lease::BootTime,
    survey::{LinkView, Neighbours, Role, Survey, Verdict, Verdicts},
};
use evergate_sync::Mutex;
use std::{collections::BTreeMap, sync::OnceLock, thread::Thread, time::Instant};

/// The number of IKE SAs among which a round looks for peers on the link.
const SAMPLED_SAS: usize = 32;

/// This member's surveys of contested gateways.
#[derive(Default)]
pub struct Surveys {
    all: Mutex<BTreeMap<GatewayId, (Role, Survey)>>,
    thread: OnceLock<Thread>,
}

impl Surveys {
    /// The gateways that this member does not take or has withdrawn from, each with the reason.
    pub fn abstentions(&self) -> Vec<(GatewayId, &'static str)> {
        let all = self.all.lock();
        let each = all
            .iter()
            .filter_map(|(id, (role, survey))| Some((*id, abstention(*role, survey)?)));
        each.collect()
    }

    /// Makes exactly these surveys from now on. A survey begins anew when its role changes.
    pub(crate) fn set_roles(&self, roles: BTreeMap<GatewayId, Role>) {
        let mut all = self.all.lock();
        if all.iter().map(|(id, (role, _))| (id, role)).eq(&roles) {
            return;
        }
        all.retain(|id, (role, _)| roles.get(id) == Some(role));
        for (id, role) in roles {
            all.entry(id).or_insert((role, Survey::default()));
        }
        drop(all);
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }

    /// The verdict on a gateway, if its survey was made in this role.
    pub(crate) fn verdict(&self, gateway: GatewayId, role: Role) -> Option<Verdict> {
        let all = self.all.lock();
        let (_, survey) = all.get(&gateway).filter(|(own, _)| *own == role)?;
        survey.verdict()
    }

    /// The verdicts for the leader; `None` if this member makes no surveys.
    pub(crate) fn report(&self) -> Option<Verdicts> {
        self.thread.get()?;
        let all = self.all.lock();
        let own = all
            .iter()
            .filter(|(_, (role, _))| *role != Role::FormerOwner);
        Some(
            own.filter_map(|(id, (_, survey))| Some((*id, survey.verdict()?)))
                .collect(),
        )
    }

    /// Names the thread that calls [`Rounds::advance`].
    pub(super) fn run_on(&self, thread: Thread) {
        self.thread.get_or_init(|| thread);
    }

    /// Ends a round, unless the role has changed meanwhile. Returns the survey as it is then.
    fn end_round(&self, gateway: GatewayId, role: Role, links: Vec<LinkView>) -> Option<Survey> {
        let mut all = self.all.lock();
        let (_, survey) = all.get_mut(&gateway).filter(|(own, _)| *own == role)?;
        survey.end_round(BootTime(boot_time()), role, links);
        Some(survey.clone())
    }
}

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

/// The reason why a member with a majority does not serve a gateway, if its survey says so.
fn abstention(role: Role, survey: &Survey) -> Option<&'static str> {
    if role == Role::FormerOwner || survey.verdict()? == Verdict::Serve {
        return None;
    }
    let failing = survey.views().iter().filter(|link| match link.neighbours {
        Neighbours::Present => false,
        Neighbours::Lost if link.is_outer => true,
        _ => !link.has_rival,
    });
    let worst = failing.min_by_key(|link| link.neighbours);
    Some(match worst.map(|link| (link.is_outer, link.neighbours)) {
        Some((true, Neighbours::NoLink)) => "the outer link is down",
        Some((false, Neighbours::NoLink)) => "the inner link is down",
        Some((true, _)) => "no router or peer is reached on the outer link",
        Some((false, _)) => "no host answers on the inner link (see inner_probes)",
        None => "the links have only just been repaired",
    })
}
