//! An owner: the calls that the supervisor and the lease keeper make.

use crate::{
    host::Switch,
    log::{Change, GATEWAY, Log, SPI},
    member::Member,
    message::{Body, Context},
    setup::{MemberId, Plant},
    time::{HOLDOVER_TIME, TIMING, Tick},
};
use evergate_model::UnixMillis;
use evergate_ownership::{
    Promise,
    leadership::HandOver,
    lease::{Grant, Holdover, HoldoverFacts, Permission},
    survey::Role,
};
use evergate_state::{Owner, SaKey};
use std::{collections::BTreeMap, ops::Range, time::Duration};

/// The gateway in one epoch, with its installed Child SA.
#[derive(Clone, Hash)]
pub(crate) struct Service {
    pub(crate) epoch: u32,
    pub(crate) holdover: Holdover,
    pub(crate) permission: Permission,
    reservation: Range<u64>,
    deadline: Option<UnixMillis>,
    /// The process that the gateway is being handed over to.
    pub(crate) heir: Option<Owner>,
    /// The answers to the latest request for promises that has any.
    given: (Tick, BTreeMap<u64, Promise>),
}

impl Service {
    fn new(epoch: u32) -> Self {
        Self {
            epoch,
            holdover: Holdover::new(TIMING, HOLDOVER_TIME),
            permission: Permission::Silent,
            reservation: 0..0,
            deadline: None,
            heir: None,
            given: Default::default(),
        }
    }

    fn install(&mut self, log: &Log, cx: &Context) {
        self.reservation = log.state.reservation_in(SPI, self.epoch).unwrap_or(0..0);
        self.deadline = log.state.ending(SaKey::Child(SPI)).map(|end| end.at);
        match cx.setup.plant {
            Some(Plant::Reservation) => self.reservation.start = 1,
            Some(Plant::Deadline) => {
                self.deadline = self.deadline.map(|at| at + Duration::from_secs(60))
            }
            _ => {}
        }
    }
}

impl Member {
    /// The sequence numbers with which this member can send now.
    pub(crate) fn sends(&self, now: Tick) -> Option<Range<u64>> {
        let service = self.service.as_ref()?;
        let is_open = service.deadline.is_none_or(|at| now.unix() < at);
        let sends = is_open && self.host.uses_address(now) && !service.reservation.is_empty();
        sends.then(|| service.reservation.clone())
    }

    /// Applies committed entries, and starts or ends the service as they say.
    pub(crate) fn apply(&mut self, log: &Log, cx: &mut Context) {
        if !log.is_after(&self.applied) || cx.setup.is_arbiter(cx.id) {
            return;
        }
        let is_new_term = log.term != self.applied.term;
        self.applied = log.clone();
        let epoch = log.state.epoch_of(GATEWAY, &self.me);
        if let Some(ended) = self.service.take_if(|s| Some(s.epoch) != epoch) {
            if log.state.has_former_owner(GATEWAY, cx.now.unix()) {
                self.propose(Change::Stopped(ended.epoch, self.me.clone()), cx);
            }
            self.holder.drop_gateway(GATEWAY);
            self.host.switch = Switch::default();
        }
        let is_new_owner = epoch.is_some() && self.service.is_none();
        if let Some(epoch) = epoch {
            let service = self.service.get_or_insert_with(|| Service::new(epoch));
            service.install(log, cx);
        }
        if is_new_term || is_new_owner {
            self.request(cx);
        }
    }

    /// The work of each renewal interval.
    pub(crate) fn keep_leases(&mut self, cx: &mut Context) -> Option<()> {
        self.request(cx);
        let service = self.service.as_ref()?;
        if let Some(heir) = &service.heir {
            self.propose(Change::HandOver(service.epoch, heir.clone()), cx);
        } else if cx.setup.is_routed && cx.now.since(self.answered) > 1 {
            let own = self.promise(cx.id, cx);
            cx.broadcast(&Body::AskPromise(cx.now, own));
        }
        self.enforce(cx)
    }

    pub(crate) fn request(&mut self, cx: &mut Context) {
        if let Some(leader) = self.leader {
            let owned = self.service.iter().map(|s| (GATEWAY, s.epoch)).collect();
            let request = self.holder.request(cx.now.boot(), owned);
            let verdict = self
                .verdict()
                .filter(|_| self.role() != Some(Role::FormerOwner));
            let verdicts = verdict.into_iter().map(|v| (GATEWAY, v)).collect();
            cx.send(
                leader,
                Body::Request(request, self.host.health(cx.now), verdicts),
            );
        }
    }

    pub(crate) fn renewed(&mut self, grant: &Grant, order: Option<HandOver>, cx: &mut Context) {
        let was_overdue = cx.now.since(self.answered) > 2;
        self.answered = cx.now;
        self.holder.granted(grant);
        if was_overdue && grant.gateways.is_empty() && self.service.is_some() {
            // The leader took this process for deaf.
            self.request(cx);
        }
        if let (Some(order), Some(service)) = (order, &mut self.service)
            && order.epoch == service.epoch
            && service.heir.is_none()
        {
            service.heir = Some(order.to.clone());
            self.host.switch = Switch::default();
            self.propose(Change::HandOver(order.epoch, order.to), cx);
        }
        self.enforce(cx);
    }

    pub(crate) fn promised(
        &mut self,
        asked: Tick,
        own: Option<Promise>,
        (voter, promise): (MemberId, Promise),
        cx: &Context,
    ) -> Option<()> {
        let (latest, given) = &mut self.service.as_mut()?.given;
        if std::mem::replace(latest, asked) != asked {
            given.clear();
        }
        given.extend(own.map(|own| (cx.id as u64, own)));
        given.insert(voter as u64, promise);
        let enough = Promise::of_enough(given, &[[0, 1, 2].into()])?;
        given.clear();
        self.holder.promised(enough, asked.boot(), cx.now.boot());
        self.enforce(cx)
    }

    /// Sets the dead-man switch to what the real rules permit.
    pub(crate) fn enforce(&mut self, cx: &Context) -> Option<()> {
        let verdict = match (cx.setup.plant, self.role()) {
            (Some(Plant::Withdrawal), Some(Role::Successor))
            | (Some(Plant::Resumption), Some(Role::FormerOwner)) => None,
            _ => self.verdict(),
        };
        let service = self.service.as_mut().filter(|s| s.heir.is_none())?;
        let now = cx.now.boot();
        let lease = self.holder.remaining(GATEWAY, service.epoch, now);
        let promised = self.holder.promised_for(GATEWAY, service.epoch, now);
        let facts = HoldoverFacts {
            lease,
            promised,
            verdict,
        };
        let can_watch = !cx.setup.is_routed && !cx.setup.has(Plant::Holdover);
        service.permission = service.holdover.permission(now, facts, || can_watch);
        let span = service.permission.span().unwrap_or_default();
        let exclusive = match service.permission {
            Permission::Watched(_) => lease,
            _ => span,
        };
        let mut switch = Switch {
            until: now.after(span),
            exclusive_until: now.after(exclusive),
            epoch: service.epoch,
        };
        if cx.setup.has(Plant::Lease) {
            switch.until = now.after(span * 10);
            switch.exclusive_until = now.after(exclusive * 10);
        }
        self.host.switch = switch;
        Some(())
    }
}
