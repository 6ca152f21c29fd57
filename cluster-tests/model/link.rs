//! Watches and surveys on the gateway's links. Packets on a link take no time, and are not lost.

use crate::{
    host::Links,
    member::Member,
    message::Context,
    setup::{MEMBERS, MemberId, Plant, Setup, others},
    time::TIMING,
    world::World,
};
use evergate_ownership::{
    lease::{BootTime, Watch},
    survey::{LinkView, Neighbours, Role, Survey, Verdict},
};

/// A survey, with the round that is under way.
#[derive(Clone, Hash)]
pub(crate) struct Inquiry {
    role: Role,
    survey: Survey,
    answers: Option<[LinkView; 2]>,
    round_ends: BootTime,
}

impl World {
    /// Lets each running member learn what its links show now.
    pub(crate) fn use_links(&mut self, setup: Setup) {
        for pass in [Self::survey, Self::watch] {
            for id in MEMBERS {
                if self.member(id).host.runs(self.now) {
                    pass(self, setup, id);
                }
            }
        }
    }

    fn watch(&mut self, setup: Setup, id: MemberId) {
        let host = &self.member(id).host;
        if self.member(id).watch() != Some(Watch::On) {
            return;
        }
        let is_blind = host.links() == Links::OuterDown;
        let hears = others(id).any(|other| host.hears(&self.member(other).host, self.now));
        if is_blind || (hears && !setup.has(Plant::Deaf)) {
            self.step(setup, id, |member, cx| {
                let holdover = &mut member.service.as_mut()?.holdover;
                match is_blind {
                    true => holdover.went_blind(cx.now.boot()),
                    false => holdover.saw_successor(),
                }
                member.enforce(cx)
            });
        }
    }

    fn survey(&mut self, setup: Setup, id: MemberId) {
        let role = self.member(id).role();
        let now = self.now.boot();
        if role != self.member(id).inquiry.as_ref().map(|i| i.role) {
            self.member_mut(id).inquiry = role.map(|role| Inquiry {
                role,
                survey: Survey::default(),
                answers: None,
                round_ends: now,
            });
        }
        // A round that is far shorter than a tick takes no time.
        let is_due = |inquiry: &Inquiry| now.until(inquiry.round_ends) < TIMING.renew / 10;
        while self.member(id).inquiry.as_ref().is_some_and(is_due) {
            let views = [true, false].map(|is_outer| self.view(id, is_outer));
            self.step(setup, id, |member, cx| member.next_round(views, cx));
        }
    }

    /// The answers that a member's questions would get on one link.
    fn view(&self, id: MemberId, is_outer: bool) -> LinkView {
        let Member { host, applied, .. } = self.member(id);
        let neighbours = match host.links() {
            links if links.reach_others(is_outer) => Neighbours::Present,
            Links::OuterDown => Neighbours::NoLink,
            _ if is_outer => Neighbours::Lost,
            _ => Neighbours::Unknown,
        };
        let asks_as_former_owner = |other: &Member| {
            let mut former = applied.state.former_owners(applied.state.clock());
            other.host.runs(self.now)
                && other.inquiry.as_ref().is_some_and(Inquiry::asks_for_rival)
                && former.any(|(tenure, _)| tenure.owner == other.me)
        };
        let has_rival = others(id).map(|other| self.member(other)).any(|other| {
            host.shares_link(&other.host, is_outer)
                && (other.host.uses_address(self.now) || asks_as_former_owner(other))
        });
        LinkView {
            is_outer,
            neighbours,
            has_rival,
        }
    }
}

impl Inquiry {
    fn asks_for_rival(&self) -> bool {
        self.survey.asks_for_rival(self.role)
    }
}

impl Member {
    /// The role in which this member must survey its links, if it must.
    pub(crate) fn role(&self) -> Option<Role> {
        match self.watch() {
            Some(Watch::Yielded) => Some(Role::FormerOwner),
            Some(_) => self.is_contested.then_some(Role::Successor),
            None => self.is_contested.then_some(Role::Standby),
        }
    }

    pub(crate) fn verdict(&self) -> Option<Verdict> {
        let inquiry = self.inquiry.as_ref();
        inquiry
            .filter(|i| Some(i.role) == self.role())?
            .survey
            .verdict()
    }

    fn watch(&self) -> Option<Watch> {
        Some(self.service.as_ref()?.holdover.watch())
    }

    /// Ends a round, and begins one that gets these answers.
    fn next_round(&mut self, mut views: [LinkView; 2], cx: &mut Context) -> Option<()> {
        let inquiry = self.inquiry.as_mut()?;
        let before = inquiry.survey.verdict();
        let now = cx.now.boot();
        if let Some(answers) = inquiry.answers {
            inquiry.survey.end_round(now, inquiry.role, answers.into());
        }
        for view in &mut views {
            view.has_rival &= inquiry.asks_for_rival();
        }
        inquiry.answers = Some(views);
        inquiry.round_ends = now.after(inquiry.survey.pause());
        if inquiry.survey.verdict() != before {
            self.request(cx);
            self.enforce(cx);
        }
        Some(())
    }
}
