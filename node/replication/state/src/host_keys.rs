//! The keys of hosts that are joining, and of CAs that hosts have taken with them. The keys of the
//! members themselves are in Raft's membership.

use crate::{
    command::{Outcome, Refusal},
    state::State,
};
use evergate_model::{KeyDigest, MemberKey};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A host's use of a join token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenClaim {
    /// The new member's name.
    pub member: String,
    /// The new member's `host:port`.
    pub address: String,
    /// SHA-256 of the token.
    pub digest: [u8; 32],
    /// The key that the host has proved to have.
    pub key: MemberKey,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostKeys {
    /// The key to which the token of each enrolment is bound.
    pub(crate) bound: BTreeMap<String, MemberKey>,
    /// See [`State::distrusts`].
    distrusted: BTreeSet<KeyDigest>,
}

impl HostKeys {
    /// What a new generation keeps. It has no enrolments.
    pub(crate) fn inherited(&self) -> Self {
        Self {
            bound: BTreeMap::new(),
            distrusted: self.distrusted.clone(),
        }
    }
}

impl State {
    /// The key of the host that has first used the token for this name, while that host joins.
    pub fn bound_key(&self, name: &str) -> Option<MemberKey> {
        self.enrolment(name)?;
        self.body.host_keys.bound.get(name).copied()
    }

    /// Whether a host that is no member has the private key of the CA with this key.
    pub fn distrusts(&self, authority: KeyDigest) -> bool {
        self.body.host_keys.distrusted.contains(&authority)
    }

    pub(crate) fn claim_token_with_key(&mut self, claim: &TokenClaim) -> Result<Outcome, Refusal> {
        let (holder, _) = self.claimable(&claim.member, &claim.digest, self.clock())?;
        if self.bound_key(holder).is_some_and(|key| key != claim.key) {
            return Err(Refusal::TokenOfOtherKey);
        }
        self.claim_token(&claim.member, &claim.address, &claim.digest)?;
        let mut bound = std::mem::take(&mut self.body.host_keys.bound);
        bound.retain(|name, _| self.enrolment(name).is_some());
        bound.insert(claim.member.clone(), claim.key);
        self.body.host_keys.bound = bound;
        Ok(Outcome::Applied)
    }

    pub(crate) fn distrust_authority(&mut self, authority: KeyDigest) -> Outcome {
        self.body.host_keys.distrusted.insert(authority);
        self.end_orphans(None);
        Outcome::Applied
    }
}
