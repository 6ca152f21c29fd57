//! The [surveys](evergate_ownership::survey) that the lease keeper asks for, and their verdicts.

use evergate_host::boot_time;
use evergate_model::GatewayId;
use evergate_ownership::{
    lease::BootTime,
    survey::{LinkView, Neighbours, Role, Survey, Verdict, Verdicts},
};
use evergate_sync::Mutex;
use std::{collections::BTreeMap, sync::OnceLock, thread::Thread};

/// This member's surveys of contested gateways.
#[derive(Default)]
pub struct Surveys {
    pub(super) all: Mutex<BTreeMap<GatewayId, (Role, Survey)>>,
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

    /// Names the thread that makes the rounds.
    pub(super) fn run_on(&self, thread: Thread) {
        self.thread.get_or_init(|| thread);
    }

    /// Ends a round, unless the role has changed meanwhile. Returns the survey as it is then.
    pub(super) fn end_round(
        &self,
        gateway: GatewayId,
        role: Role,
        links: Vec<LinkView>,
    ) -> Option<Survey> {
        let mut all = self.all.lock();
        let (_, survey) = all.get_mut(&gateway).filter(|(own, _)| *own == role)?;
        survey.end_round(BootTime(boot_time()), role, links);
        Some(survey.clone())
    }
}

/// The reason why a member with a majority does not serve a gateway, if its survey says so.
pub(super) fn abstention(role: Role, survey: &Survey) -> Option<&'static str> {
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
