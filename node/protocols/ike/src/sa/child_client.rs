//! Child SAs that we ask for, as initiator of CREATE_CHILD_SA or IKE_AUTH (RFC 7296 §1.3.1, §1.3.3,
//! §2.8.1, §2.9).

use super::{
    Failure, Mismatch, SaCommand, SelectorPair, aggfrag,
    authorization::are_usable,
    child::{ChildOrigin, ChildParams, child_spi},
    context::{EstablishedContext, at_most_one, find_error, only},
    diagnosis::sides,
    init::nonce,
    per_cpu, pfs,
    transport_mode::{self, SelectorSets},
    wesp,
};
use crate::{
    crypto::{Group, KeyPair},
    proposal,
    record::{AgreedChild, AgreedSa, ChildOffer, ChildState, CloseReason, FollowUp, RequestKind},
    wire::{self, ExchangeType, KeyExchange, Notify, NotifyType, Payload, Protocol},
};
use evergate_model::{
    Secret,
    alias::Aliases,
    selector::{SelectorTemplate, TrafficSelector},
};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

evergate_catalog::limits! {
    /// Retry delay after a rejected Child SA. An immediate retry would fail again.
    const RETRY_REFUSED: Duration = Duration::from_secs(10);
}

impl EstablishedContext<'_, '_> {
    /// Asks for a Child SA: a new one, or one that replaces `replaces`.
    pub(super) fn start_child(&mut self, name: &str, replaces: Option<u32>) {
        self.start_child_for(name, replaces, None);
    }

    /// The same, offering only one `pair` of the child's selectors if there is one.
    pub(super) fn start_child_for(
        &mut self,
        name: &str,
        replaces: Option<u32>,
        pair: Option<SelectorPair>,
    ) {
        let only = pair.map(|pair| (vec![pair.local], vec![pair.remote]));
        self.offer_child(name, replaces, only);
    }

    /// The same, offering `only` these selectors if there are any.
    pub(super) fn offer_child(
        &mut self,
        name: &str,
        replaces: Option<u32>,
        only: Option<SelectorSets>,
    ) {
        let policy = self.env.policy;
        let connection = policy.connection(&self.record.connection);
        let config = connection.and_then(|c| Some((c, c.child(name)?)));
        let Some((connection, config)) = config else {
            self.runtime.pacing.not_before = Some(self.env.now + RETRY_REFUSED);
            return self.fail(Failure::Command("the connection has no such child"));
        };
        if let Err(refused) = self.needs_address() {
            self.runtime.pacing.not_before = Some(self.env.now + RETRY_REFUSED);
            return self.fail(refused.failure);
        }
        let old = self
            .established()
            .children
            .iter()
            .find(|c| Some(c.spi_in) == replaces)
            .cloned();
        let is_given = only.is_some();
        let (local_ts, remote_ts) = match (&old, only) {
            (Some(old), _) => self.offered_again(config, old),
            (None, Some(only)) => only,
            (None, None) => self.allowed_selectors(config),
        };
        let transport = self.asks_for_transport(config, old.as_ref(), (&local_ts, &remote_ts));
        let (local_ts, remote_ts) = match transport || old.is_some() || is_given {
            true => (local_ts, remote_ts),
            false => self.runtime.with_trigger_first(name, (local_ts, remote_ts)),
        };
        let group = self.group_to_ask(connection, config, replaces);
        let key = group.map(|g| KeyPair::generate(g, self.env.rng));
        let proposals = pfs::offered(
            connection,
            config,
            group,
            self.record.phase.initiated,
            self.env.policy.algorithms,
        );
        let spi_in = self.env.spis.child(self.env.rng);
        let nonce = nonce(self.env.rng);
        let mut payloads = Vec::new();
        if let Some(old) = &old {
            let spi = old.spi_in.to_be_bytes().to_vec();
            payloads.push(Payload::Notify(Notify {
                protocol: Protocol::ESP,
                spi,
                kind: NotifyType::REKEY_SA,
                data: Vec::new(),
            }));
        }
        payloads.extend(transport.then(transport_mode::payload));
        payloads.extend((config.per_cpu_sas && old.is_none()).then(per_cpu::payload));
        let aggfrag = self.asks_for_aggfrag(config, old.as_ref());
        payloads.extend(aggfrag.then(aggfrag::payload));
        payloads.push(Payload::Sa(proposal::offer_esp(&proposals, spi_in, true)));
        payloads.push(Payload::Nonce(nonce.clone()));
        if let Some(key) = &key {
            payloads.push(Payload::Ke(KeyExchange {
                group: key.group().id(),
                data: key.public().to_vec(),
            }));
        }
        payloads.push(Payload::TsI(local_ts.clone()));
        payloads.push(Payload::TsR(config.aliases.translate_selectors(&remote_ts)));
        payloads.extend(wesp::request(config));
        payloads.extend(self.widen_window());
        let offer = ChildOffer {
            name: name.to_owned(),
            spi_in,
            nonce,
            key,
            local_ts,
            remote_ts,
            transport,
            aggfrag,
            replaces,
        };
        self.request(
            ExchangeType::CREATE_CHILD_SA,
            &payloads,
            RequestKind::CreateChild(offer),
        );
        self.commit();
    }

    /// Handles the response to our CREATE_CHILD_SA for a Child SA.
    pub(super) fn child_response(&mut self, offer: ChildOffer, payloads: &[Payload]) {
        let enlarged = per_cpu::enlarged_by(&self.record.phase, &offer);
        if let Some(error) = find_error(payloads) {
            return match enlarged {
                Some(group) => self.cpu_refused(group, &offer, error),
                None => self.child_refused(&offer, error),
            };
        }
        let spi_in = offer.spi_in;
        let name = offer.name.clone();
        let replaces = offer.replaces;
        let completed = match only!(payloads, Nonce) {
            Ok(nonce_r) => self.complete_child(offer, payloads, nonce_r, false),
            Err(what) => Err(Failure::Invalid(what)),
        };
        if let Err(failure) = completed {
            if matches!(failure, Failure::NoSelectors(_)) {
                self.runtime.setup.not_rekeyed = replaces;
            }
            self.fail(failure);
            self.expect_child();
            self.cannot_take_over(&name);
            if let Some(old) = replaces {
                self.child_not_replaced(old);
            } else if let Some(group) = enlarged {
                self.decline(group);
            }
            // The peer has created a Child SA that we cannot accept.
            self.delete_children(vec![spi_in]);
        } else if replaces.is_none() {
            self.check_trigger_flow(spi_in);
        }
    }

    fn child_refused(&mut self, offer: &ChildOffer, error: &Notify) {
        let pair = self.runtime.coverage.pair_of(offer);
        match error.kind {
            // The peer no longer has the SA, so remove it too (RFC 7296 §2.25.1).
            NotifyType::CHILD_SA_NOT_FOUND => {
                if let Some(old) = offer.replaces {
                    self.remove_child(old, CloseReason::DeletedByPeer);
                }
            }
            _ if !self.may_retry() => {}
            NotifyType::TEMPORARY_FAILURE if pair.is_none() => {
                let wait = self.child_backoff();
                return self.ask_again(&offer.name, offer.replaces, wait);
            }
            _ => {
                if let Some(group) = self.fallback_group(offer, error) {
                    self.runtime.rekey.group_hint = Some(group);
                    return self.start_child_for(&offer.name, offer.replaces, pair);
                }
                if self.gives_up_aggfrag(offer, error.kind) {
                    return self.start_child_for(&offer.name, None, pair);
                }
            }
        }
        // A final refusal ends the series of retries, unless the refusal comes from the retry limit
        // itself.
        if self.may_retry() && error.kind != NotifyType::TEMPORARY_FAILURE {
            self.runtime.rekey.refusals = 0;
        }
        if pair.is_some() {
            return self.pair_refused(&offer.name, error.kind);
        }
        if offer.replaces.is_none() {
            self.runtime.forget_flow(&offer.name);
        }
        self.fail(Failure::refusal(error));
        self.expect_child();
        match offer.replaces {
            Some(old) => self.child_not_replaced(old),
            None if self.record.succeeds.is_some() => self.cannot_take_over(&offer.name),
            None => self.child_not_created(&offer.name, error.kind),
        }
    }

    /// Schedules a retry after a temporary failure. Due rekeys and children needed for
    /// reauthentication are retried automatically; commands are requeued.
    pub(super) fn ask_again(&mut self, name: &str, replaces: Option<u32>, wait: Duration) {
        let now = self.env.now;
        let at = now + wait;
        self.runtime.pacing.not_before = Some(at);
        let due = |spi| {
            let mut children = self.record.children().iter();
            children.any(|c| c.spi_in == spi && c.rekey_at.is_some_and(|at| at <= now))
        };
        let command = match replaces {
            Some(spi) if due(spi) => return,
            // If the SA is gone by then, the requester is notified.
            Some(spi) => SaCommand::RekeyChild(spi),
            None if self.record.succeeds.is_some() => return,
            None => SaCommand::CreateChild(name.to_owned()),
        };
        self.runtime.commands.requeue(command, at);
    }

    /// Validates the peer's selection for our Child SA and adds the SA.
    pub(super) fn complete_child(
        &mut self,
        offer: ChildOffer,
        payloads: &[Payload],
        nonce_r: &[u8],
        in_auth: bool,
    ) -> Result<(), Failure> {
        let policy = self.env.policy;
        let connection = policy.connection(&self.record.connection);
        let (connection, config) = connection
            .and_then(|c| Some((c, c.child(&offer.name)?)))
            .ok_or(Failure::Command("the connection has no such child"))?;
        if let Some(error) = find_error(payloads) {
            return Err(Failure::PeerRefused(error.kind));
        }
        super::labels::check_none(payloads)?;
        let answer = only!(payloads, Sa).map_err(Failure::Invalid)?;
        let ts_i = only!(payloads, TsI).map_err(Failure::Invalid)?;
        let ts_r = only!(payloads, TsR).map_err(Failure::Invalid)?;
        let ke = at_most_one!(payloads, Ke).map_err(Failure::Invalid)?;
        let tried = offer.key.as_ref().map(KeyPair::group);
        let offered = pfs::offered(
            connection,
            config,
            tried,
            self.record.phase.initiated,
            self.env.policy.algorithms,
        );
        let mut chosen = proposal::accepted_esp(&offered, answer, !in_auth)
            .ok_or_else(|| Failure::NoChildProposal(Mismatch::proposals(answer, offered.iter())))?;
        chosen.suite.wesp = wesp::agreed(config, payloads)?;
        let spi_out =
            child_spi(&chosen.peer_spi).ok_or(Failure::Invalid("invalid Child SA SPI"))?;
        let (mode, (local_ts, remote_ts)) = self.agreed_mode(&offer, payloads, (ts_i, ts_r))?;
        let mode = aggfrag::agreed(config, &offer, payloads, mode)?;
        let remote_ts = self.accept_selectors(&offer, &config.aliases, (&local_ts, &remote_ts))?;
        if !are_usable(config, &local_ts, &remote_ts) {
            return Err(Failure::Invalid(
                "the selectors name message types that the child does not allow",
            ));
        }
        let per_cpu = offer.replaces.is_none() && per_cpu::is_agreed(config, payloads);
        self.check_joins(&offer, per_cpu, (&local_ts, &remote_ts))?;
        let shared = Self::child_secret(chosen.suite.group, offer.key.as_ref(), ke)?;
        if let Some(secret) = shared
            .clone()
            .filter(|_| !chosen.suite.additional.is_empty())
        {
            let goal = AgreedChild {
                name: offer.name,
                suite: chosen.suite,
                spi_in: offer.spi_in,
                spi_out,
                mode,
                local_ts,
                remote_ts,
                aliases: config.aliases.clone(),
                nonce_i: offer.nonce,
                nonce_r: nonce_r.to_vec(),
                replaces: offer.replaces,
                per_cpu,
            };
            let follow_up = FollowUp::new(AgreedSa::Child(goal), secret);
            return self
                .continue_follow_up(follow_up, payloads)
                .map_err(|(_, failure)| failure);
        }
        let terms = ChildParams {
            suite: chosen.suite,
            spi_in: offer.spi_in,
            spi_out,
            mode,
            local_ts,
            remote_ts,
            aliases: config.aliases.clone(),
            per_cpu,
        };
        let shared = shared.as_ref();
        let origin = ChildOrigin {
            initiated: true,
            nonce_i: &offer.nonce,
            nonce_r,
            shared: shared.as_slice(),
            replaces: offer.replaces,
            state: self.state_of_replacement(offer.replaces, offer.nonce.as_slice().min(nonce_r)),
        };
        self.add_child(config, terms, &origin);
        if !in_auth {
            self.compensate_missing_pfs(config, chosen.suite, false);
        }
        if origin.state == ChildState::Live {
            self.supersede(offer.replaces);
        }
        Ok(())
    }

    /// Checks the responder's selectors against the offer, and returns the usable remote ones.
    fn accept_selectors(
        &mut self,
        offer: &ChildOffer,
        aliases: &Aliases,
        (local_ts, answered): (&[TrafficSelector], &[TrafficSelector]),
    ) -> Result<Vec<TrafficSelector>, Failure> {
        let remote_ts = aliases.translate_selectors(answered);
        let within = |ts: &[TrafficSelector], offered: &[TrafficSelector]| {
            !ts.is_empty() && ts.iter().all(|t| offered.iter().any(|o| o.contains(t)))
        };
        if !within(local_ts, &offer.local_ts) || !within(&remote_ts, &offer.remote_ts) {
            let ours = sides(
                &offer.local_ts,
                &aliases.translate_selectors(&offer.remote_ts),
            );
            return Err(Failure::NoSelectors(Mismatch::selectors(
                (local_ts, answered),
                ours,
            )));
        }
        // Never send the peer traffic that it is not entitled to, whatever it agreed to.
        let (remote_ts, others) = self.without_foreign(remote_ts);
        match others {
            Some(address) if remote_ts.is_empty() => return Err(Failure::NotItsOwn(address)),
            Some(address) => self.fail(Failure::NotItsOwn(address)),
            None => {}
        }
        Ok(remote_ts)
    }

    /// Completes the key exchange of a Child SA, if one was agreed.
    fn child_secret(
        group: Option<Group>,
        key: Option<&KeyPair>,
        ke: Option<&KeyExchange>,
    ) -> Result<Option<Secret>, Failure> {
        let shared = match (group, key, ke) {
            (None, _, None) => None,
            (Some(group), Some(key), Some(ke))
                if key.group() == group && ke.group == group.id() =>
            {
                Some(key.agree(&ke.data)?)
            }
            _ => {
                return Err(Failure::Invalid(
                    "the KE payload does not match the negotiated group",
                ));
            }
        };
        Ok(shared)
    }

    /// The initial state of a Child SA created by our rekey, given its lower nonce. In a collision,
    /// the new SA with the lowest nonce is deleted by its creator (RFC 7296 §2.8.1).
    pub(super) fn state_of_replacement(
        &mut self,
        replaces: Option<u32>,
        lowest_nonce: &[u8],
    ) -> ChildState {
        let Some(old) = replaces else {
            return ChildState::Live;
        };
        let now = self.env.now;
        let est = self.established();
        let made = est
            .children
            .iter()
            .find(|c| c.replaces == Some(old) && !c.initiated)
            .map(|c| &c.lowest_nonce);
        // The peer's rekey counts even if an additional key exchange is still outstanding.
        let unfinished = || {
            let mut goals = est.follow_ups.iter().filter(|f| f.expires_at > now);
            goals.find_map(|f| match &f.goal {
                AgreedSa::Child(goal) if goal.replaces == Some(old) => {
                    Some((&goal.nonce_i).min(&goal.nonce_r))
                }
                _ => None,
            })
        };
        let rival = made.or_else(unfinished);
        let old_is_there = est.children.iter().any(|c| c.spi_in == old);
        match rival {
            Some(rival) if lowest_nonce < &rival[..] => ChildState::Replaced,
            _ if !old_is_there => ChildState::Replaced,
            _ => ChildState::Live,
        }
    }

    /// Marks the Child SA that we rekeyed for deletion by us. The peer deletes any replacement that
    /// it created.
    pub(super) fn supersede(&mut self, replaced: Option<u32>) {
        let Some(old) = replaced else { return };
        for child in &mut self.established().children {
            if child.spi_in == old {
                child.state = ChildState::Replaced;
            } else if child.replaces == Some(old) {
                child.replaces = None;
            }
        }
        self.update_plane(old);
    }

    /// Handles the response to our deletion of Child SAs.
    pub(super) fn children_deleted(&mut self, spis: &[u32]) {
        let owed = &mut self.record.phase.owed_deletes;
        owed.retain(|spi| !spis.contains(spi));
        for spi in spis {
            self.child_deleted(*spi);
        }
    }

    /// Removes a Child SA that we have ended.
    pub(super) fn child_deleted(&mut self, spi_in: u32) {
        let now = self.env.now;
        let Some(child) = self.record.children().iter().find(|c| c.spi_in == spi_in) else {
            return;
        };
        let reason = match child.deadline {
            // This includes an unusable SA, which has no replacement.
            _ if child.expires_at.is_some_and(|at| at <= now) => CloseReason::Expired,
            _ if child.state == ChildState::Replaced => CloseReason::Rekeyed,
            Some(deadline) => deadline.reason,
            None => CloseReason::Expired,
        };
        self.remove_child(spi_in, reason);
    }
}

/// The selectors that we offer for one end: its virtual addresses (the full range if any address is
/// requested), or its outer address.
pub(super) fn offered_selectors(
    templates: &[SelectorTemplate],
    vips: &[IpAddr],
    outer: IpAddr,
) -> Vec<TrafficSelector> {
    let addresses = if vips.is_empty() {
        vec![outer]
    } else {
        vips.to_vec()
    };
    let mut offered: Vec<_> = templates
        .iter()
        .flat_map(|t| t.resolve(&addresses))
        .collect();
    for ts in &mut offered {
        if ts.start == ts.end && ts.start.is_unspecified() {
            ts.end = match ts.start {
                IpAddr::V4(_) => Ipv4Addr::BROADCAST.into(),
                IpAddr::V6(_) => Ipv6Addr::from(u128::MAX).into(),
            };
        }
    }
    offered
}
