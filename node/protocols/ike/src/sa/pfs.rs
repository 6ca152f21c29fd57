//! Perfect forward secrecy (PFS): a Child SA's own key exchange (RFC 7296 §1.3.1).
//!
//! IKE_AUTH has no such key exchange, so a PFS mismatch would only break the tunnel at its first
//! rekey. PFS and its group are therefore preferences: each end tries its own policy first, then
//! what the other may support. If the policy lists groups and the peer does no PFS, the IKE SA is
//! rekeyed instead, which always includes a key exchange.

use super::{context::EstablishedContext, init::named_group};
use crate::{
    crypto::{EspSuite, Group, KeyPair},
    policy::{ChildConfig, Connection},
    proposal::{self, AlgorithmProfile, Chosen, EspProposal},
    record::ChildOffer,
    wire::{self, KeyExchange, Notify, NotifyType},
};
use evergate_model::UnixMillis;
use std::time::Duration;

/// The group number that means no key exchange (RFC 7296 §3.3.2).
const NONE: u16 = 0;

/// Delay before the IKE rekey that compensates for a Child SA without PFS. By then the old Child SA
/// is deleted, so the two exchanges do not collide.
const AFTER_CHILD: Duration = Duration::from_secs(5);

impl EstablishedContext<'_, '_> {
    // ---- as responder ----

    /// Selects from the peer's Child SA proposals: per policy if possible, otherwise with the
    /// peer's choice of key exchange, or none.
    pub(super) fn choose_esp(
        &self,
        config: &ChildConfig,
        offered: &[wire::Proposal],
        ke: Option<&KeyExchange>,
        in_auth: bool,
    ) -> Option<Chosen<EspSuite>> {
        let ours = &*proposal::applicable(&config.esp_proposals, self.record.phase.initiated);
        let group = ke.map(|k| k.group);
        if in_auth {
            return proposal::choose_esp(ours, offered, group, false);
        }
        let policy = self.env.policy;
        let connection = policy.connection(&self.record.connection)?;
        let choose = |ours: &[EspProposal]| {
            let with =
                || proposal::with_key_exchange(ours, &connection.proposals, policy.algorithms);
            group
                .and_then(|_| proposal::choose_esp(&with(), offered, group, true))
                .or_else(|| proposal::choose_esp(ours, offered, group, true))
        };
        choose(ours).or_else(|| choose(&proposal::without_key_exchange(ours)))
    }

    // ---- as initiator ----

    /// The PFS group to request; `None` for no key exchange.
    pub(super) fn group_to_ask(
        &mut self,
        connection: &Connection,
        config: &ChildConfig,
        replaces: Option<u32>,
    ) -> Option<Group> {
        let profile = self.env.policy.algorithms;
        match self.runtime.rekey.group_hint.take() {
            Some(NONE) => None,
            Some(hint) => named_group(&hint.to_be_bytes(), all_groups(connection, config, profile)),
            None => self.group_in_use(connection, config, replaces),
        }
    }

    /// The group of the Child SA being rekeyed or of a sibling; otherwise, if the policy lists
    /// groups, that of the IKE SA. The peer has already accepted these, and some peers reject
    /// others without suggesting an alternative.
    fn group_in_use(
        &mut self,
        connection: &Connection,
        config: &ChildConfig,
        replaces: Option<u32>,
    ) -> Option<Group> {
        let profile = self.env.policy.algorithms;
        let est = self.established();
        let old = est.children.iter().filter(|c| Some(c.spi_in) == replaces);
        let of_children = old.chain(est.children.iter().rev());
        let of_children = of_children.filter_map(|c| c.suite.group);
        let of_ike = names_any(config).then_some(est.suite.group);
        let ours: Vec<Group> = match names_any(config) {
            true => named(config).collect(),
            false => proposal::groups_for_child(&connection.proposals, profile),
        };
        let mut in_use = of_children.chain(of_ike);
        let in_use = in_use.find(|group| ours.contains(group));
        in_use.or_else(|| ours.first().copied().filter(|_| names_any(config)))
    }

    /// The next [`group_hint`](super::runtime::RekeyState::group_hint) to try after a refusal, if
    /// any: the group that the peer suggests, or else toggling PFS. If the policy lists groups, an
    /// unlisted one is tried before dropping PFS.
    pub(super) fn fallback_group(&mut self, offer: &ChildOffer, error: &Notify) -> Option<u16> {
        let policy = self.env.policy;
        let connection = policy.connection(&self.record.connection)?;
        let config = connection.child(&offer.name)?;
        let tried = offer.key.as_ref().map(KeyPair::group);
        // Unlisted groups are tried only after the listed ones were refused. A peer that then asks
        // for a listed group objects to the rest of that proposal, and would refuse it again
        // forever.
        let is_named = |group: Group| named(config).any(|n| n == group);
        let is_refused = |group| is_named(group) && tried.is_some_and(|t| !is_named(t));
        if error.kind == NotifyType::INVALID_KE_PAYLOAD {
            let wanted = named_group(
                &error.data,
                all_groups(connection, config, policy.algorithms),
            );
            if let Some(wanted) = wanted.filter(|w| Some(*w) != tried && !is_refused(*w)) {
                return Some(wanted.id());
            }
        }
        if !is_about_exchange(error.kind, tried.is_some()) {
            return None;
        }
        let of_ike = self.established().suite.group;
        let others = proposal::groups_for_child(&connection.proposals, policy.algorithms);
        let mut others = others.iter().filter(|g| named(config).all(|n| n != **g));
        let first_other = others.clone().find(|g| **g == of_ike).or(others.next());
        let first_other = first_other.map_or(NONE, |g| g.id());
        if names_any(config) {
            let tried = tried?;
            return Some(if is_named(tried) { first_other } else { NONE });
        }
        let first = self.group_in_use(connection, config, offer.replaces);
        match (first.is_some(), tried.is_some()) {
            (true, true) => Some(NONE),
            (false, false) => Some(first_other),
            _ => None,
        }
    }

    // ---- both ends ----

    /// Schedules an early IKE rekey if the policy wants PFS but the Child SA just created by
    /// CREATE_CHILD_SA has none and shares its key source with another. If the peer initiated it,
    /// the peer may still accept PFS, so we then rekey the Child SA too.
    pub(super) fn compensate_missing_pfs(
        &mut self,
        config: &ChildConfig,
        suite: EspSuite,
        by_peer: bool,
    ) {
        let is_wanted = config.esp_proposals.iter().all(|p| !p.groups.is_empty());
        let at = self.env.now + AFTER_CHILD;
        let keys_since = self.record.created;
        let est = self.established();
        let Some((newest, others)) = est.children.split_last_mut() else {
            return;
        };
        let has_keys_of_its_own = others.iter().all(|c| c.created < keys_since);
        if suite.group.is_some() || !is_wanted || has_keys_of_its_own {
            return;
        }
        let sooner = |due: Option<UnixMillis>| Some(due.map_or(at, |due| due.min(at)));
        est.rekey_at = sooner(est.rekey_at);
        if by_peer {
            newest.rekey_at = sooner(newest.rekey_at);
        }
    }
}

/// Whether an error response to a Child SA request may concern PFS. `with` tells whether the
/// request had a key exchange.
fn is_about_exchange(kind: NotifyType, with: bool) -> bool {
    match kind {
        NotifyType::NO_PROPOSAL_CHOSEN | NotifyType::INVALID_KE_PAYLOAD => true,
        // Libreswan 4 reports an unwanted group as a syntax error.
        NotifyType::INVALID_SYNTAX => with,
        // Windows uses private error types for this, and others may too (RFC 7296 §3.10.1).
        NotifyType(8192..=16383) => with,
        _ => false,
    }
}

/// The proposals to offer with this PFS group, or without PFS. `initiated` tells whether we set up
/// the IKE SA.
pub(super) fn offered(
    connection: &Connection,
    config: &ChildConfig,
    group: Option<Group>,
    initiated: bool,
    profile: AlgorithmProfile,
) -> Vec<EspProposal> {
    let ours = &*proposal::applicable(&config.esp_proposals, initiated);
    let plain = || proposal::without_key_exchange(ours);
    match group {
        None => plain(),
        Some(group) if named(config).any(|g| g == group) => {
            proposal::with_group_first(ours.to_vec(), group)
        }
        Some(group) => {
            let with = proposal::with_key_exchange(&plain(), &connection.proposals, profile);
            proposal::with_group_first(with, group)
        }
    }
}

/// The PFS groups listed in the policy.
fn named(config: &ChildConfig) -> impl Iterator<Item = Group> {
    let proposals = config.esp_proposals.iter();
    proposals.flat_map(|p| p.groups.iter().copied())
}

/// Whether the policy lists any PFS group.
fn names_any(config: &ChildConfig) -> bool {
    named(config).next().is_some()
}

/// All PFS groups that we accept at the peer's request.
fn all_groups(
    connection: &Connection,
    config: &ChildConfig,
    profile: AlgorithmProfile,
) -> Vec<Group> {
    let others = proposal::groups_for_child(&connection.proposals, profile);
    named(config).chain(others).collect()
}
