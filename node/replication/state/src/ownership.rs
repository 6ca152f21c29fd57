//! Member registration and ownership of virtual gateways.

use crate::{
    capabilities::MemberCapabilities,
    command::{Outcome, Refusal},
    events::{Event, EventKind},
    format_version::FormatVersion,
    lease_terms::LeaseTerms,
    limits::{MAX_EPOCH, MAX_FORMER_INCARNATIONS, MAX_GATEWAYS, MAX_MEMBERS},
    load::MemberLoad,
    state::{GatewayOwnership, Owner, RegisteredMember, State},
};
use evergate_model::GatewayId;

impl State {
    pub(crate) fn register(&mut self, name: &str, incarnation: u128) -> Result<Outcome, Refusal> {
        let full = self.body.members.len() >= MAX_MEMBERS;
        let Some(member) = self.body.members.get_mut(name) else {
            if full {
                return Err(Refusal::Limit("members"));
            }
            let member = RegisteredMember {
                incarnation,
                former: Vec::new(),
                draining: false,
                capabilities: MemberCapabilities::ALL,
                format_version: FormatVersion::UNANNOUNCED,
                load: MemberLoad::default(),
                silent_servers: Vec::new(),
                ports: crate::MemberPorts::default(),
                addresses: Default::default(),
                terms: LeaseTerms::default(),
            };
            self.body.members.insert(name.to_owned(), member);
            self.note_member(EventKind::MemberJoined, name, "has joined the cluster");
            return Ok(Outcome::Applied);
        };
        if member.incarnation == incarnation {
            return Ok(Outcome::Applied);
        }
        if member.former.contains(&incarnation) {
            return Err(Refusal::Superseded(name.to_owned()));
        }
        if member.former.len() >= MAX_FORMER_INCARNATIONS {
            member.former.remove(0);
        }
        member.former.push(member.incarnation);
        member.incarnation = incarnation;
        member.load = MemberLoad::default();
        member.terms = LeaseTerms::default();
        // Another version of the program may run now.
        member.format_version = FormatVersion::UNANNOUNCED;
        self.note_member(EventKind::MemberRestarted, name, "runs in a new process");
        Ok(Outcome::Applied)
    }

    pub(crate) fn remove_member(
        &mut self,
        name: &str,
        incarnation: u128,
    ) -> Result<Outcome, Refusal> {
        self.current(name, incarnation)?;
        let has = |g: &GatewayOwnership| g.owner.as_ref().is_some_and(|o| o.member == name);
        if self.body.gateways.values().any(has) {
            return Err(Refusal::HasGateways(name.to_owned()));
        }
        self.body.members.remove(name);
        self.note_member(EventKind::MemberRemoved, name, "was removed");
        self.body.keys.forget(name);
        self.choose_key();
        Ok(Outcome::Applied)
    }

    pub(crate) fn set_draining(&mut self, name: &str, draining: bool) -> Result<Outcome, Refusal> {
        if std::mem::replace(&mut self.known(name)?.draining, draining) != draining {
            let (reason, text) = match draining {
                true => ("drain", format!("{name} gives up its gateways")),
                false => ("undo", format!("{name} may own gateways again")),
            };
            self.note(
                Event::new(self.clock(), EventKind::MemberDrained, name, text).because(reason),
            );
        }
        Ok(Outcome::Applied)
    }

    /// Starts an epoch. The leader assigns the gateways of unresponsive owners; otherwise an owner
    /// hands over, or a restarted process succeeds its predecessor.
    pub(crate) fn assign(
        &mut self,
        gateway: GatewayId,
        member: &str,
        incarnation: u128,
        expected: u32,
        by_leader: bool,
    ) -> Result<Outcome, Refusal> {
        let terms = self.current(member, incarnation)?.terms;
        let current = self.epoch(gateway);
        if current != expected {
            return Err(Refusal::StaleEpoch {
                gateway,
                given: expected,
                current,
            });
        }
        if current >= MAX_EPOCH {
            return Err(Refusal::Limit("epochs of a gateway"));
        }
        if current == 0 && self.body.gateways.len() >= MAX_GATEWAYS {
            return Err(Refusal::Limit("gateways"));
        }
        self.body.moves.begin_epoch(gateway)?;
        let epoch = current + 1;
        let before = self.gateway(gateway);
        let (reason, text, taken_over) = match before.and_then(|g| g.owner.as_ref()) {
            Some(owner) if by_leader || !self.is_current(owner) => {
                let text = format!("{member} takes over from {}", owner.member);
                ("takeover", text, Some(self.clock()))
            }
            Some(owner) => (
                "handover",
                format!("{} hands over to {member}", owner.member),
                None,
            ),
            None => (
                "unowned",
                format!("{member} gets a gateway that had no owner"),
                None,
            ),
        };
        let by_takeover = taken_over.is_some();
        let taken_over = taken_over.or(before.and_then(|g| g.taken_over));
        let event = Event::new(self.clock(), EventKind::GatewayAssigned, member, text);
        self.note(event.of_gateway(gateway, epoch).because(reason));
        let owner = Some(Owner {
            member: member.to_owned(),
            incarnation,
        });
        self.body.gateways.insert(
            gateway,
            GatewayOwnership {
                epoch,
                owner,
                taken_over,
                by_takeover,
                terms,
            },
        );
        let reservations = self.body.reservations.values_mut();
        for reservation in reservations.filter(|r| r.gateway() == gateway) {
            reservation.take(epoch);
        }
        Ok(Outcome::Epoch { epoch })
    }

    pub(crate) fn release(&mut self, gateway: GatewayId, epoch: u32) -> Result<Outcome, Refusal> {
        self.check_epoch(gateway, epoch)?;
        if let Some(gateway) = self.body.gateways.get_mut(&gateway) {
            (gateway.owner, gateway.terms) = (None, LeaseTerms::default());
        }
        Ok(Outcome::Applied)
    }

    /// A member, if this is its registered process.
    pub(crate) fn current(
        &mut self,
        name: &str,
        incarnation: u128,
    ) -> Result<&mut RegisteredMember, Refusal> {
        let member = self.known(name)?;
        if member.incarnation == incarnation {
            return Ok(member);
        }
        Err(Refusal::Superseded(name.to_owned()))
    }

    fn known(&mut self, name: &str) -> Result<&mut RegisteredMember, Refusal> {
        self.body
            .members
            .get_mut(name)
            .ok_or_else(|| Refusal::UnknownMember(name.to_owned()))
    }
}
