//! The gateways that a process may be serving in holdover, and the members' verdicts on them.

use crate::{
    lease::{BootTime, Grantor, RenewalRequest},
    placement::{Condition, Impairment, UplinkHealth},
    survey::{Verdict, Verdicts},
};
use evergate_model::GatewayId;
use evergate_state::{Owner, State};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

evergate_catalog::limits! {
    /// Time after the end of an owner's lease for which a takeover waits for the successor's
    /// survey. A survey that hangs must not prevent the takeover.
    const SURVEY: Duration = Duration::from_secs(3);
}

/// What a leader knows of contested gateways.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Contests {
    /// The owners that would go on in holdover, each with the end of its lease, as of the last
    /// decision.
    owners: BTreeMap<GatewayId, (Owner, BootTime)>,
    /// The gateways that have a former owner.
    taken_over: BTreeSet<GatewayId>,
    /// The time at which half of each process's lease is over.
    overdue: BTreeMap<Owner, BootTime>,
    /// The last report of each process that makes surveys.
    verdicts: BTreeMap<Owner, Verdicts>,
    /// The processes whose verdict has become [`Verdict::Serve`] since the gateway's owner was last
    /// heard.
    fresh: BTreeSet<(GatewayId, Owner)>,
}

impl Contests {
    /// Follows the state. `holdover` is the time for which owners go on without a lease.
    pub(super) fn update(
        &mut self,
        state: &State,
        grantor: &Grantor,
        holdover: Duration,
        now: BootTime,
    ) {
        let may_run =
            |owner: &Owner| state.is_current(owner) && grantor.fenced().all(|f| f != owner);
        // The owner of any other gateway goes on only by promises, which rule out a successor.
        let watched = state.policy().gateways.iter();
        let watched = watched.filter(|gateway| gateway.is_on_link() && !holdover.is_zero());
        let owners = watched.filter_map(|gateway| {
            let owner = state.gateway(gateway.id)?.owner.as_ref()?;
            let lease_end = grantor.silent_from(owner);
            (may_run(owner) && now < lease_end.after(holdover))
                .then(|| (gateway.id, (owner.clone(), lease_end)))
        });
        self.owners = owners.collect();
        let former = state.former_owners(state.clock()).map(|(tenure, _)| tenure);
        self.taken_over = former
            .filter(|t| may_run(&t.owner))
            .map(|t| t.gateway)
            .collect();
        self.overdue.retain(|owner, _| state.is_current(owner));
        self.verdicts.retain(|owner, _| state.is_current(owner));
        self.fresh
            .retain(|(id, member)| self.owners.contains_key(id) && state.is_current(member));
    }

    /// Notes that the sender of a request has a lease until `end`.
    pub(super) fn renewed(&mut self, request: &RenewalRequest, end: BootTime) {
        let overdue = BootTime(end.0.saturating_sub(request.lease / 2));
        self.overdue.insert(request.owner.clone(), overdue);
        let is_theirs = |id| matches!(self.owners.get(&id), Some((o, _)) if *o == request.owner);
        self.fresh.retain(|(id, _)| !is_theirs(*id));
    }

    /// Notes a report, and returns whether it differs from the last.
    pub(super) fn report(&mut self, member: &Owner, verdicts: Verdicts) -> bool {
        let last = self.verdicts.get(member);
        if last == Some(&verdicts) {
            return false;
        }
        // The verdicts of a first report may have any age.
        if let Some(last) = last {
            let is_fresh = |id: &&GatewayId| serves(&verdicts, **id) && !serves(last, **id);
            let fresh = verdicts.keys().filter(is_fresh);
            self.fresh.extend(fresh.map(|id| (*id, member.clone())));
        }
        self.verdicts.insert(member.clone(), verdicts);
        true
    }

    /// The gateways that a member is to survey. A survey begins before the owner's lease has ended,
    /// so that it does not delay the takeover. An outdated survey is left out until the member has
    /// ended it, and so begins anew.
    pub(super) fn contested(&self, member: &Owner, now: BootTime) -> BTreeSet<GatewayId> {
        let is_overdue = |owner| self.overdue.get(owner).is_none_or(|at| now >= *at);
        let overdue = self
            .owners
            .iter()
            .filter(|(_, (owner, _))| is_overdue(owner));
        let mut contested = self.taken_over.clone();
        for (&gateway, _) in overdue {
            match self.is_outdated(member, gateway) {
                true => contested.remove(&gateway),
                false => contested.insert(gateway),
            };
        }
        contested
    }

    /// Whether a standby says that it can serve a gateway, but may have said so before the fault
    /// that has made the owner late. A survey that has gone on since an earlier fault has slow
    /// rounds, and would show the new one only after the takeover.
    fn is_outdated(&self, member: &Owner, gateway: GatewayId) -> bool {
        let verdicts = self.verdicts.get(member);
        verdicts.is_some_and(|all| serves(all, gateway))
            && self.rival(gateway).is_some_and(|owner| owner != member)
            && !self.fresh.contains(&(gateway, member.clone()))
    }

    /// The owner of a gateway, if it would go on in holdover after a takeover.
    pub(super) fn rival(&self, gateway: GatewayId) -> Option<&Owner> {
        self.owners.get(&gateway).map(|(owner, _)| owner)
    }

    /// Whether a member has said that it cannot serve a gateway that is still contested.
    pub(super) fn abstains(&self, member: &Owner, gateway: GatewayId) -> bool {
        let verdict = self.verdicts.get(member).and_then(|all| all.get(&gateway));
        verdict == Some(&Verdict::Abstain)
            && (self.owners.contains_key(&gateway) || self.taken_over.contains(&gateway))
    }

    /// Whether a gateway may be assigned to a member now.
    pub(super) fn admits(&self, member: &Owner, gateway: GatewayId, now: BootTime) -> bool {
        let is_pending = self
            .verdicts
            .get(member)
            .is_some_and(|all| !all.contains_key(&gateway) || self.is_outdated(member, gateway));
        let is_awaited = self
            .owners
            .get(&gateway)
            .is_some_and(|(_, end)| now < end.after(SURVEY));
        !(self.abstains(member, gateway) || (is_pending && is_awaited))
    }

    /// Gives a member the worst health for the gateways from which it abstains, so that every rule
    /// of placement prefers the other members.
    pub(super) fn impair(&self, member: &Owner, mut health: UplinkHealth) -> UplinkHealth {
        let worst = Impairment {
            links: u8::MAX,
            ..Impairment::default()
        };
        let condition = Condition {
            lasting: worst,
            recent: worst,
        };
        let surveyed = self
            .verdicts
            .get(member)
            .into_iter()
            .flat_map(Verdicts::keys);
        let refused = surveyed.filter(|gateway| self.abstains(member, **gateway));
        health
            .gateways
            .extend(refused.map(|gateway| (*gateway, condition)));
        health
    }
}

fn serves(verdicts: &Verdicts, gateway: GatewayId) -> bool {
    verdicts.get(&gateway) == Some(&Verdict::Serve)
}
