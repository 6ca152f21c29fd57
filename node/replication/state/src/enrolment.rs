//! Joining and removal of members, and their placement settings. Raft tracks the voters; this
//! records the intent, so that any leader can continue.

use crate::{
    calendar::TokenExpiries,
    command::{Outcome, Refusal},
    events::EventKind,
    limits::{MAX_DISMISSED, MAX_INVITATIONS, MAX_NAME, MAX_WEIGHT},
    state::State,
};
use evergate_model::{GatewayId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A pending join, removed once the member has its intended role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolment {
    /// The `host:port` at which other members reach the joining member.
    pub address: String,
    /// Whether the member stays a learner. Otherwise it is promoted once nearly caught up.
    pub learner: bool,
    /// The member that the joining member replaces.
    pub replaces: Option<String>,
    /// The current stage.
    pub stage: EnrolmentStage,
}

impl Enrolment {
    /// Whether this is a token that any host may [claim](crate::Command::ClaimToken). Until then
    /// the enrolment has no address, and a placeholder as its name.
    pub fn is_open(&self) -> bool {
        self.address.is_empty()
    }

    /// Whether this is a token that has expired.
    pub fn has_expired(&self, now: UnixMillis) -> bool {
        matches!(self.stage, EnrolmentStage::Invited { until, .. } if until <= now)
    }

    /// Whether this node of the member has yet to get its role.
    pub fn is_pending_for(&self, node: u64) -> bool {
        self.stage == EnrolmentStage::Admitted { node }
            || matches!(self.stage, EnrolmentStage::Stopped { .. })
    }
}

/// The stage of an enrolment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnrolmentStage {
    /// A token has been issued.
    Invited {
        /// SHA-256 of the token.
        digest: [u8; 32],
        /// Expiry time of the token, by the clock of the log.
        until: UnixMillis,
    },
    /// The member may join as this Raft node.
    Admitted {
        /// The node.
        node: u64,
    },
    /// One of two voters gives up its vote for a planned stop. The member is promoted again once a
    /// later process has registered.
    Stopped {
        /// The process that stops.
        incarnation: u128,
    },
}

/// A member's zone and weight, for the placement of virtual gateways.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberPlacement {
    /// Failure domain; empty if not configured.
    pub zone: String,
    /// The member's share of the gateways, relative to the weights of the other members.
    pub weight: u32,
}

impl MemberPlacement {
    /// The default weight.
    pub const DEFAULT_WEIGHT: u32 = 100;
}

impl Default for MemberPlacement {
    fn default() -> Self {
        Self {
            zone: String::new(),
            weight: Self::DEFAULT_WEIGHT,
        }
    }
}

/// The replicated enrolment data.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Enrolments {
    pub(crate) pending: BTreeMap<String, Enrolment>,
    /// Nodes that were removed, with the names of their members, the latest last.
    dismissed: Vec<(u64, String)>,
    placements: BTreeMap<String, MemberPlacement>,
}

impl Enrolments {
    /// The expiry times of the join tokens.
    pub(crate) fn token_expiries(&mut self) -> impl Iterator<Item = TokenExpiries<'_>> {
        self.pending
            .values_mut()
            .filter_map(|enrolment| match &mut enrolment.stage {
                EnrolmentStage::Invited { digest, until } => Some((*digest, vec![until])),
                _ => None,
            })
    }
}

impl State {
    /// Pending enrolments, ordered by name.
    pub fn enrolments(&self) -> impl Iterator<Item = (&str, &Enrolment)> {
        let all = self.body.enrolments.pending.iter();
        all.map(|(name, e)| (name.as_str(), e))
    }

    /// A member's pending enrolment.
    pub fn enrolment(&self, name: &str) -> Option<&Enrolment> {
        self.body.enrolments.pending.get(name)
    }

    /// Whether the latest process of a member has announced a [stop](EnrolmentStage::Stopped).
    pub fn has_stopped(&self, name: &str) -> bool {
        let both = self.member(name).zip(self.enrolment(name));
        both.is_some_and(|(member, enrolment)| {
            let incarnation = member.incarnation;
            enrolment.stage == EnrolmentStage::Stopped { incarnation }
        })
    }

    /// Whether a member of this name was removed, and is among those that are remembered.
    pub fn has_dismissed(&self, name: &str) -> bool {
        let mut all = self.body.enrolments.dismissed.iter();
        all.any(|(_, known)| known == name)
    }

    /// The member name of a removed Raft node.
    pub fn dismissed(&self, node: u64) -> Option<&str> {
        let mut all = self.body.enrolments.dismissed.iter();
        all.find(|(n, _)| *n == node).map(|(_, name)| name.as_str())
    }

    /// A member's zone and weight.
    pub fn placement(&self, name: &str) -> MemberPlacement {
        let known = self.body.enrolments.placements.get(name);
        known.cloned().unwrap_or_default()
    }

    /// The virtual gateways of the policy that any process of a member owns. A deleted gateway
    /// keeps its last owner in the state, and is not among them.
    pub fn owned_by(&self, name: &str) -> Vec<GatewayId> {
        let mut all = self.policy().gateway_ids();
        all.retain(|id| {
            let owner = self.gateway(*id).and_then(|gateway| gateway.owner.as_ref());
            owner.is_some_and(|owner| owner.member == name)
        });
        all
    }

    /// The number of [those](Self::owned_by).
    pub fn gateways_of(&self, name: &str) -> usize {
        self.owned_by(name).len()
    }

    /// Validates a join token.
    ///
    /// # Errors
    /// If the token is unknown, wrong, expired or already used.
    pub fn check_token(
        &self,
        name: &str,
        digest: &[u8; 32],
        now: UnixMillis,
    ) -> Result<(), Refusal> {
        let enrolment = self.enrolment(name);
        match enrolment.map(|e| &e.stage) {
            Some(EnrolmentStage::Invited {
                digest: right,
                until,
            }) => {
                if !equal(right, digest) {
                    return Err(Refusal::WrongToken(name.to_owned()));
                }
                if now >= *until {
                    return Err(Refusal::TokenExpired(name.to_owned()));
                }
                Ok(())
            }
            Some(EnrolmentStage::Admitted { .. }) => Err(Refusal::TokenUsed(name.to_owned())),
            Some(EnrolmentStage::Stopped { .. }) | None => {
                Err(Refusal::NotInvited(name.to_owned()))
            }
        }
    }

    /// The enrolment whose token has this SHA-256, if a member of this name may claim it.
    ///
    /// # Errors
    /// If the token is unknown, has expired or belongs to another name, or if the name has another
    /// token.
    pub fn claimable(
        &self,
        name: &str,
        digest: &[u8; 32],
        now: UnixMillis,
    ) -> Result<(&str, &Enrolment), Refusal> {
        let found = self.enrolments().find(|(_, enrolment)| {
            matches!(&enrolment.stage, EnrolmentStage::Invited { digest: own, .. } if equal(own, digest))
        });
        let (holder, enrolment) = found.ok_or(Refusal::UnknownToken)?;
        if enrolment.has_expired(now) {
            return Err(Refusal::TokenExpired(name.to_owned()));
        }
        if !enrolment.is_open() && holder != name {
            return Err(Refusal::TokenOfOther(holder.to_owned()));
        }
        let is_taken = self.enrolment(name).is_some_and(|e| !e.has_expired(now));
        if holder != name && is_taken {
            return Err(Refusal::ChangeUnderWay(name.to_owned()));
        }
        Ok((holder, enrolment))
    }

    /// Binds a token to a name and an address. Repeating this changes only the address.
    pub(crate) fn claim_token(
        &mut self,
        name: &str,
        address: &str,
        digest: &[u8; 32],
    ) -> Result<Outcome, Refusal> {
        let (holder, enrolment) = self.claimable(name, digest, self.body.clock)?;
        let holder = holder.to_owned();
        let mut claimed = enrolment.clone();
        address.clone_into(&mut claimed.address);
        // The token makes room for its successor, and stays if that is refused.
        let former = self.body.enrolments.pending.remove_entry(&holder);
        self.invite(name, &claimed)
            .inspect_err(|_| self.body.enrolments.pending.extend(former))
    }

    /// Registers a token, replacing any earlier one for the same member.
    pub(crate) fn invite(&mut self, name: &str, wanted: &Enrolment) -> Result<Outcome, Refusal> {
        let now = self.body.clock;
        let EnrolmentStage::Invited { .. } = wanted.stage else {
            return Err(Refusal::NotInvited(name.to_owned()));
        };
        let long = [
            name,
            &wanted.address,
            wanted.replaces.as_deref().unwrap_or(""),
        ];
        if long.iter().any(|text| text.len() > MAX_NAME) {
            return Err(Refusal::Limit("length of a name"));
        }
        let all = &mut self.body.enrolments.pending;
        // Drop expired tokens to make room.
        let is_live = |e: &Enrolment| !e.has_expired(now);
        let live = all.values().filter(|e| is_live(e)).count();
        match all.get(name).filter(|e| is_live(e)) {
            Some(Enrolment {
                stage: EnrolmentStage::Admitted { .. },
                ..
            }) => return Err(Refusal::ChangeUnderWay(name.to_owned())),
            None if live >= MAX_INVITATIONS => return Err(Refusal::Limit("open tokens")),
            _ => {}
        }
        all.retain(|_, e| is_live(e));
        all.insert(name.to_owned(), wanted.clone());
        self.body.host_keys.bound.remove(name);
        Ok(Outcome::Applied)
    }

    /// Consumes a token, admitting its bearer as this node only.
    pub(crate) fn admit(
        &mut self,
        name: &str,
        digest: &[u8; 32],
        node: u64,
    ) -> Result<Outcome, Refusal> {
        if self.enrolment(name).map(|e| &e.stage) == Some(&EnrolmentStage::Admitted { node }) {
            return Ok(Outcome::Applied);
        }
        self.check_token(name, digest, self.body.clock)?;
        self.check_no_other(name)?;
        if let Some(enrolment) = self.body.enrolments.pending.get_mut(name) {
            enrolment.stage = EnrolmentStage::Admitted { node };
        }
        Ok(Outcome::Applied)
    }

    /// Enrols an existing member under a new node ID or in a new role.
    pub(crate) fn enrol(&mut self, name: &str, wanted: &Enrolment) -> Result<Outcome, Refusal> {
        self.check_no_other(name)?;
        let all = &mut self.body.enrolments.pending;
        all.insert(name.to_owned(), wanted.clone());
        Ok(Outcome::Applied)
    }

    /// Ends an enrolment that is complete or whose token is withdrawn.
    pub(crate) fn end_enrolment(
        &mut self,
        name: &str,
        node: Option<u64>,
    ) -> Result<Outcome, Refusal> {
        let of = |e: &Enrolment| match e.stage {
            EnrolmentStage::Invited { .. } | EnrolmentStage::Stopped { .. } => None,
            EnrolmentStage::Admitted { node } => Some(node),
        };
        if self.enrolment(name).map(of) != Some(node) {
            return Err(Refusal::NotInvited(name.to_owned()));
        }
        self.body.enrolments.pending.remove(name);
        self.body.host_keys.bound.remove(name);
        Ok(Outcome::Applied)
    }

    /// Marks a node for removal and forgets its member. Its process, now unregistered, loses any
    /// remaining gateways; reassignment still waits for its lease.
    pub(crate) fn dismiss(&mut self, name: &str, node: u64) -> Outcome {
        if self.body.members.remove(name).is_some() {
            self.note_member(EventKind::MemberRemoved, name, "was removed");
        }
        self.body.keys.forget(name);
        self.body.host_keys.bound.remove(name);
        self.choose_key();
        let enrolments = &mut self.body.enrolments;
        enrolments.placements.remove(name);
        enrolments.pending.remove(name);
        if !enrolments.dismissed.iter().any(|(n, _)| *n == node) {
            if enrolments.dismissed.len() >= MAX_DISMISSED {
                enrolments.dismissed.remove(0);
            }
            enrolments.dismissed.push((node, name.to_owned()));
        }
        Outcome::Applied
    }

    pub(crate) fn set_placement(
        &mut self,
        name: &str,
        incarnation: u128,
        placement: &MemberPlacement,
    ) -> Result<Outcome, Refusal> {
        self.current(name, incarnation)?;
        if placement.zone.len() > MAX_NAME || !(1..=MAX_WEIGHT).contains(&placement.weight) {
            return Err(Refusal::Limit("zone or weight"));
        }
        let places = &mut self.body.enrolments.placements;
        places.insert(name.to_owned(), placement.clone());
        Ok(Outcome::Applied)
    }

    /// Ensures that only one member joins at a time.
    fn check_no_other(&self, name: &str) -> Result<(), Refusal> {
        let other = self.enrolments().find(|(other, e)| {
            *other != name && matches!(e.stage, EnrolmentStage::Admitted { .. })
        });
        match other {
            Some((other, _)) => Err(Refusal::ChangeUnderWay(other.to_owned())),
            None => Ok(()),
        }
    }
}

/// Compares in constant time.
fn equal(a: &[u8; 32], b: &[u8; 32]) -> bool {
    a.iter().zip(b).fold(0, |diff, (x, y)| diff | (x ^ y)) == 0
}
