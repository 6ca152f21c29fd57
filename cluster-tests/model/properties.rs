//! The properties for Stateright: the invariants, and the situations that a search must reach.

use crate::{
    invariants::is_overdue,
    log::GATEWAY,
    member::Member,
    search::Search,
    world::{START, World},
};
use evergate_ownership::{
    lease::Permission,
    survey::{Role, Verdict},
};
use stateright::Property;

pub(crate) const INVARIANTS: &str = "the invariants";

pub(crate) fn all() -> Vec<Property<Search>> {
    let sometimes = Property::<Search>::sometimes;
    vec![
        Property::always(INVARIANTS, |_, w: &World| w.observer.broken.is_none()),
        sometimes("election", |_, w| w.carrier(|m| m.applied.term > 1)),
        sometimes("takeover", |_, w| w.carrier(|m| succeeded(m, true))),
        sometimes("handover", |_, w| w.carrier(|m| succeeded(m, false))),
        // A takeover before any lease can have expired.
        sometimes("fencing", |_, w| {
            w.now.since(START) < 4 && w.carrier(|m| succeeded(m, true) && !m.fenced.is_empty())
        }),
        sometimes("deadline", |_, w| {
            w.members()
                .any(|m| m.host.uses_address(w.now) && is_overdue(m, w.now))
        }),
        sometimes("holdover", |s, w| !s.setup.is_routed && w.is_leaseless()),
        sometimes("promises", |s, w| s.setup.is_routed && w.is_leaseless()),
        sometimes("abstention", |_, w| {
            let abstains = |m: &Member| {
                m.role() == Some(Role::Standby) && m.verdict() == Some(Verdict::Abstain)
            };
            w.members().any(abstains) && w.is_leaseless()
        }),
        sometimes("withdrawal", |_, w| {
            let mut services = w.members().flat_map(|m| &m.service);
            services.any(|s| s.permission == Permission::Withdrawn)
        }),
        sometimes("resumption", |_, w| {
            w.observer.outage > 0
                && w.member(0).carries_traffic(w.now)
                && w.member(0).host.switch.epoch == 1
                && w.members().any(|m| m.host.switch.epoch > 1)
        }),
    ]
}

fn succeeded(member: &Member, by_takeover: bool) -> bool {
    let gateway = member.applied.state.gateway(GATEWAY);
    gateway.is_some_and(|g| g.epoch > 1 && g.by_takeover == by_takeover)
}

impl World {
    /// Whether a member of this kind carries the traffic.
    fn carrier(&self, is: impl Fn(&Member) -> bool) -> bool {
        self.members().any(|m| m.carries_traffic(self.now) && is(m))
    }

    fn is_leaseless(&self) -> bool {
        self.carrier(|m| {
            !m.holder
                .may_act(GATEWAY, m.host.switch.epoch, self.now.boot())
        })
    }
}
