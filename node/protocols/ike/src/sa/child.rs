//! Child SAs: creation in IKE_AUTH and CREATE_CHILD_SA, rekeying, and rekey collisions (RFC
//! 7296 §1.3.1, §1.3.3, §2.8, §2.9, §2.17, §2.25.1).

use super::{
    Effect, Failure, IkeEvent, Mismatch, aggfrag,
    auth::randomised,
    authorization::are_usable,
    context::{EstablishedContext, Refused, at_most_one, find_notify, only},
    diagnosis::configured_selectors,
    ending::inbound_grace,
    init::nonce,
    labels, per_cpu,
    transport_mode::{self, SelectorSets},
    wesp,
};
use crate::{
    crypto::{ChildKeys, EspSuite},
    policy::ChildConfig,
    proposal::{self, Chosen},
    record::{
        AgreedChild, AgreedSa, ChildRecord, ChildState, CloseReason, Established, FollowUp,
        RequestKind,
    },
    wire::{self, ExchangeType, KeyExchange, Notify, NotifyType, Payload, Protocol},
};
use evergate_model::{
    Mode, Secret,
    alias::Aliases,
    selector::{TrafficSelector, covers, narrow},
};
use std::time::Duration;

evergate_catalog::limits! {
    /// Child SAs that a peer may request per IKE SA. Some peers need one for each pair of networks.
    pub(super) const MAX_CHILDREN: usize = 256;

    /// Selectors in all Child SAs of an IKE SA at which the peer gets no further one. Each change
    /// commits the whole record.
    const MAX_ALL_SELECTORS: usize = 8192;
}

/// The peer's request for a Child SA.
pub(super) struct ChildRequest<'a> {
    pub(super) payloads: &'a [Payload],
    pub(super) nonce_i: &'a [u8],
    pub(super) nonce_r: &'a [u8],
    /// Whether the request is part of IKE_AUTH, which carries no nonces or key exchange.
    pub(super) in_auth: bool,
    /// Our inbound SPI of the Child SA that it replaces.
    pub(super) replaces: Option<u32>,
}

/// The payloads of a [`ChildRequest`] that each configuration is compared with.
struct ParsedOffer<'a> {
    proposals: &'a [wire::Proposal],
    ke: Option<&'a KeyExchange>,
    /// Our selectors, and the peer's.
    selectors: (&'a [TrafficSelector], &'a [TrafficSelector]),
    /// Whether the peer's selectors were replaced by its virtual address.
    is_readdressed: bool,
}

/// The part of an offer that a configuration accepts.
struct ChildTerms {
    mode: Mode,
    chosen: Chosen<EspSuite>,
    local_ts: Vec<TrafficSelector>,
    remote_ts: Vec<TrafficSelector>,
}

/// The negotiated parameters of a Child SA.
pub(super) struct ChildParams {
    pub(super) suite: EspSuite,
    pub(super) spi_in: u32,
    pub(super) spi_out: u32,
    pub(super) mode: Mode,
    pub(super) local_ts: Vec<TrafficSelector>,
    pub(super) remote_ts: Vec<TrafficSelector>,
    pub(super) aliases: Aliases,
    /// Whether both ends sent SA_RESOURCE_INFO.
    pub(super) per_cpu: bool,
}

/// Details of the exchange that created a Child SA.
pub(super) struct ChildOrigin<'a> {
    pub(super) initiated: bool,
    pub(super) nonce_i: &'a [u8],
    pub(super) nonce_r: &'a [u8],
    /// The secrets of its own key exchanges.
    pub(super) shared: &'a [&'a Secret],
    pub(super) replaces: Option<u32>,
    pub(super) state: ChildState,
}

impl<'e> EstablishedContext<'_, 'e> {
    /// Handles a CREATE_CHILD_SA request: a new Child SA, a Child SA rekey or an IKE SA rekey.
    pub(super) fn create_child_request(&mut self, id: u32, payloads: &[Payload]) {
        let for_ike = payloads
            .iter()
            .any(|p| matches!(p, Payload::Sa(s) if s.iter().any(|p| p.protocol == Protocol::IKE)));
        self.note_window_size(payloads);
        self.delete_predecessor_first(payloads);
        // A peer that rekeys this SA a second time does not have the result of the first rekey.
        let replaced_by = self.record.phase.replaced_by;
        self.answer(ExchangeType::CREATE_CHILD_SA, id, |ctx| {
            if ctx.record.phase.is_ending(ctx.env.now) && ctx.record.phase.replaced_by.is_none() {
                let failure = Failure::Busy("the IKE SA is being deleted");
                Err(Refused::new(NotifyType::TEMPORARY_FAILURE, failure))
            } else if for_ike {
                ctx.ike_rekey_request(payloads)
            } else {
                ctx.child_request(payloads)
            }
        });
        if for_ike && let Some(by) = replaced_by {
            self.ask(super::Question::Replacement(by));
        }
        if !for_ike && self.record.phase.follow_ups.is_empty() && !self.is_closed() {
            self.expect_child();
        }
    }

    fn child_request(&mut self, payloads: &[Payload]) -> Result<Vec<Payload>, Refused> {
        let busy = Refused::new(
            NotifyType::TEMPORARY_FAILURE,
            Failure::Busy("the IKE SA is being replaced or deleted"),
        );
        let ends = |task: &RequestKind| task.is_ike_rekey() || *task == RequestKind::DeleteIke;
        let ending = self.record.outbound.tasks().any(ends);
        let est = self.established();
        if ending || est.replaced_by.is_some() || est.collision.is_some() {
            return Err(busy);
        }
        let children = est.children.iter();
        let selectors: usize = children.map(|c| c.local_ts.len() + c.remote_ts.len()).sum();
        // Granted Child SAs must remain rekeyable, and during a rekey both Child SAs exist for a
        // while.
        let room = find_notify(payloads, NotifyType::REKEY_SA).map_or(1, |_| 2);
        if est.children.len() >= room * MAX_CHILDREN || selectors >= room * MAX_ALL_SELECTORS {
            return Err(Refused::new(
                NotifyType::NO_ADDITIONAL_SAS,
                Failure::Invalid("the peer has too many Child SAs"),
            ));
        }
        let replaced = find_notify(payloads, NotifyType::REKEY_SA)
            .map(|n| self.child_to_replace(n))
            .transpose()?;
        let policy = self.env.policy;
        let Some(connection) = policy.connection(&self.record.connection) else {
            let gone = Failure::Unconfigured(self.record.connection.clone());
            return Err(Refused::new(NotifyType::NO_ADDITIONAL_SAS, gone));
        };
        self.needs_address()?;
        let nonce_i = only!(payloads, Nonce).map_err(Refused::syntax)?;
        let nonce_r = nonce(self.env.rng);
        let (replaces, name) = replaced.unzip();
        if let Some(old) = replaces {
            self.remove_unconfirmed(old);
        }
        let request = ChildRequest {
            payloads,
            nonce_i,
            nonce_r: &nonce_r,
            in_auth: false,
            replaces,
        };
        let configs = connection
            .children
            .iter()
            .filter(|c| name.as_ref().is_none_or(|n| *n == c.name));
        let accepted = self.accept_child(&request, configs);
        accepted.map_err(|refused| self.until_checked(refused))
    }

    /// The Child SA that a REKEY_SA notify names, if it can be replaced now.
    fn child_to_replace(&mut self, rekey: &Notify) -> Result<(u32, String), Refused> {
        let named = <[u8; 4]>::try_from(&rekey.spi[..])
            .map(u32::from_be_bytes)
            .ok();
        let deleting = self.record.outbound.deleting();
        let child = self
            .established()
            .children
            .iter()
            .find(|c| Some(c.spi_out) == named);
        let Some(child) = child else {
            // A response still in flight may create this SA, and "not found" would make the peer
            // drop it.
            if self.record.outbound.tasks().any(RequestKind::makes_child) {
                let failure =
                    Failure::Busy("the peer wants to rekey a Child SA that we may not know yet");
                return Err(Refused::new(NotifyType::TEMPORARY_FAILURE, failure));
            }
            let failure = Failure::UNKNOWN_CHILD;
            let mut refused = Refused::new(NotifyType::CHILD_SA_NOT_FOUND, failure);
            refused.notify.protocol = rekey.protocol;
            refused.notify.spi = rekey.spi.clone();
            return Err(refused);
        };
        let is_ending = child.state == ChildState::Replaced || child.deadline.is_some();
        if is_ending || deleting.contains(&child.spi_in) {
            let failure = Failure::Busy("the peer wants to rekey a Child SA that is being deleted");
            return Err(Refused::new(NotifyType::TEMPORARY_FAILURE, failure));
        }
        Ok((child.spi_in, child.name.clone()))
    }

    /// Accepts the peer's Child SA request with the first matching entry of `configs`, and returns
    /// the response payloads.
    pub(super) fn accept_child(
        &mut self,
        request: &ChildRequest<'_>,
        configs: impl Iterator<Item = &'e ChildConfig>,
    ) -> Result<Vec<Payload>, Refused> {
        labels::check_none(request.payloads)
            .map_err(|failure| Refused::new(NotifyType::TS_UNACCEPTABLE, failure))?;
        let offered = only!(request.payloads, Sa).map_err(Refused::syntax)?;
        let ts_i = only!(request.payloads, TsI).map_err(Refused::syntax)?;
        let readdressed = self.readdressed(ts_i, request.replaces);
        let ts_i = readdressed.as_ref().unwrap_or(ts_i);
        let ts_r = only!(request.payloads, TsR).map_err(Refused::syntax)?;
        let ke = at_most_one!(request.payloads, Ke).map_err(Refused::syntax)?;
        let configs = self.exact_first(request, (ts_r, ts_i), configs.collect());
        let configs = self.first_for_packet(request, (ts_r, ts_i), configs);
        let offer = ParsedOffer {
            proposals: offered,
            ke,
            selectors: (ts_r, ts_i),
            is_readdressed: readdressed.is_some(),
        };
        let mut refusal = None;
        for &config in &configs {
            if let Some(terms) = self.match_child(config, request, &offer, &mut refusal) {
                return self.grant_child(config, request, &offer, terms);
            }
        }
        Err(refusal.unwrap_or_else(|| {
            let mismatch = Mismatch::selectors((ts_r, ts_i), configured_selectors(configs));
            Refused::new(NotifyType::TS_UNACCEPTABLE, Failure::NoSelectors(mismatch))
        }))
    }

    /// Returns the terms on which a configuration accepts an offer. If the configuration declines
    /// for a more specific reason than selectors that do not match, that is stored in `refusal`.
    fn match_child(
        &mut self,
        config: &ChildConfig,
        request: &ChildRequest<'_>,
        offer: &ParsedOffer<'_>,
        refusal: &mut Option<Refused>,
    ) -> Option<ChildTerms> {
        let (ts_r, ts_i) = offer.selectors;
        let transport = self.grants_transport(config, request.payloads, offer.selectors);
        let (mode, (local_ts, remote_ts)) = match transport {
            Some((seen, sides)) => (Mode::Transport(seen), sides),
            None => {
                let (local, remote) = self.negotiable(config, request.replaces);
                let remote = config.aliases.translate_selectors(&narrow(ts_i, &remote));
                (Mode::Tunnel, (narrow(ts_r, &local), remote))
            }
        };
        let (remote_ts, others) = self.without_foreign(remote_ts);
        if let Some(address) = others {
            let failure = Failure::NotItsOwn(address);
            *refusal = Some(Refused::new(NotifyType::TS_UNACCEPTABLE, failure));
        }
        if !are_usable(config, &local_ts, &remote_ts) {
            return None;
        }
        match self.choose_transforms(config, request, offer, mode) {
            Ok((mode, chosen)) => Some(ChildTerms {
                mode,
                chosen,
                local_ts,
                remote_ts,
            }),
            Err(failure) => {
                *refusal = Some(Refused::new(NotifyType::NO_PROPOSAL_CHOSEN, failure));
                None
            }
        }
    }

    /// The selectors that a child allows, as the peer would write them.
    fn negotiable(&mut self, config: &ChildConfig, replaced: Option<u32>) -> SelectorSets {
        let (local, remote) = self.allowed_in_place_of(config, replaced);
        (local, config.aliases.translate_selectors(&remote))
    }

    /// Negotiates IP-TFS, the ESP proposal and WESP.
    fn choose_transforms(
        &self,
        config: &ChildConfig,
        request: &ChildRequest<'_>,
        offer: &ParsedOffer<'_>,
        mode: Mode,
    ) -> Result<(Mode, Chosen<EspSuite>), Failure> {
        let mode = aggfrag::mode_with(config, request.payloads, mode).or(Err(Failure::NoIptfs))?;
        let chosen = self.choose_esp(config, offer.proposals, offer.ke, request.in_auth);
        let mut chosen = chosen.ok_or_else(|| {
            Failure::NoChildProposal(Mismatch::proposals(offer.proposals, &config.esp_proposals))
        })?;
        chosen.suite.wesp = wesp::granted(config, request.payloads)?;
        Ok((mode, chosen))
    }

    /// Creates the Child SA, or awaits its further key exchanges. Returns the response payloads.
    fn grant_child(
        &mut self,
        config: &'e ChildConfig,
        request: &ChildRequest<'_>,
        offer: &ParsedOffer<'_>,
        terms: ChildTerms,
    ) -> Result<Vec<Payload>, Refused> {
        let ChildTerms {
            mode,
            chosen,
            local_ts,
            remote_ts,
        } = terms;
        let Some(spi_out) = child_spi(&chosen.peer_spi) else {
            return Err(Refused::syntax("invalid Child SA SPI"));
        };
        let per_cpu = self.grants_per_cpu(config, request, (&local_ts, &remote_ts))?;
        let pair = self.answer_key_exchange(chosen.suite, offer.ke)?;
        let spi_in = self.env.spis.child(self.env.rng);
        self.note_accepted(spi_in, offer.is_readdressed, (&local_ts, &remote_ts));
        let (ke, secret) = pair.unzip();
        let goal = AgreedChild {
            name: config.name.clone(),
            suite: chosen.suite,
            spi_in,
            spi_out,
            mode,
            local_ts: local_ts.clone(),
            remote_ts: remote_ts.clone(),
            aliases: config.aliases.clone(),
            nonce_i: request.nonce_i.to_vec(),
            nonce_r: request.nonce_r.to_vec(),
            replaces: request.replaces,
            per_cpu,
        };
        let more = self.make_or_await(config, goal, secret);
        let mut answer = vec![Payload::Sa(vec![proposal::answer_esp(&chosen, spi_in)])];
        answer.extend(mode.is_transport().then(transport_mode::payload));
        answer.extend(mode.is_iptfs().then(aggfrag::payload));
        answer.extend(per_cpu.then(per_cpu::payload));
        answer.extend((!request.in_auth).then(|| Payload::Nonce(request.nonce_r.to_vec())));
        answer.extend(wesp::response(chosen.suite.wesp));
        answer.extend(ke.map(Payload::Ke));
        let remote_ts = config.aliases.translate_selectors(&remote_ts);
        answer.extend([Payload::TsI(remote_ts), Payload::TsR(local_ts)]);
        answer.extend(more);
        if !request.in_auth {
            self.compensate_missing_pfs(config, chosen.suite, true);
            answer.extend(self.widen_window());
        }
        Ok(answer)
    }

    /// Moves to the front the configurations with just the selectors that the peer asks for. A
    /// child for one protocol and a child for the rest would otherwise get each other's requests.
    fn exact_first(
        &mut self,
        request: &ChildRequest<'_>,
        (ours, theirs): (&[TrafficSelector], &[TrafficSelector]),
        mut configs: Vec<&'e ChildConfig>,
    ) -> Vec<&'e ChildConfig> {
        let are_same = |a: &[TrafficSelector], b: &[TrafficSelector]| covers(a, b) && covers(b, a);
        configs.sort_by_cached_key(|config| {
            let (local, remote) = self.negotiable(config, request.replaces);
            !(are_same(&local, ours) && are_same(&remote, theirs))
        });
        configs
    }

    /// Moves to the front the configurations that cover the triggering packet, whose selectors the
    /// peer may list first (RFC 7296 §2.9).
    fn first_for_packet(
        &mut self,
        request: &ChildRequest<'_>,
        (ours, theirs): (&[TrafficSelector], &[TrafficSelector]),
        mut configs: Vec<&'e ChildConfig>,
    ) -> Vec<&'e ChildConfig> {
        let is_single = |ts: &&TrafficSelector| ts.start == ts.end;
        let first = |all: &[TrafficSelector]| all.first().filter(is_single).copied();
        if ours.len().max(theirs.len()) > 1
            && let (Some(our), Some(their)) = (first(ours), first(theirs))
        {
            let has = |all: &[TrafficSelector], one| all.iter().any(|ts| ts.contains(one));
            configs.sort_by_cached_key(|config| {
                let (local, remote) = self.negotiable(config, request.replaces);
                !(has(&local, &our) && has(&remote, &their))
            });
        }
        configs
    }

    /// Adds the requested Child SA, or returns the notify that asks for its additional key
    /// exchanges.
    fn make_or_await(
        &mut self,
        config: &ChildConfig,
        goal: AgreedChild,
        secret: Option<Secret>,
    ) -> Option<Payload> {
        let secret = match secret {
            Some(secret) if !goal.suite.additional.is_empty() => {
                return Some(self.await_follow_up(FollowUp::new(AgreedSa::Child(goal), secret)));
            }
            other => other,
        };
        let terms = ChildParams {
            suite: goal.suite,
            spi_in: goal.spi_in,
            spi_out: goal.spi_out,
            mode: goal.mode,
            local_ts: goal.local_ts,
            remote_ts: goal.remote_ts,
            aliases: goal.aliases,
            per_cpu: goal.per_cpu,
        };
        let shared = secret.as_ref();
        let origin = ChildOrigin {
            initiated: false,
            nonce_i: &goal.nonce_i,
            nonce_r: &goal.nonce_r,
            shared: shared.as_slice(),
            replaces: goal.replaces,
            state: if goal.replaces.is_some() {
                ChildState::Standby
            } else {
                ChildState::Live
            },
        };
        self.add_child(config, terms, &origin);
        None
    }

    /// Performs our side of the PFS key exchange, if one was selected.
    fn answer_key_exchange(
        &mut self,
        suite: EspSuite,
        ke: Option<&KeyExchange>,
    ) -> Result<Option<(KeyExchange, Secret)>, Refused> {
        let Some(group) = suite.group else {
            return Ok(None);
        };
        let Some(ke) = ke.filter(|k| k.group == group.id()) else {
            let wanted = group.id().to_be_bytes().to_vec();
            return Err(Refused::with_data(
                NotifyType::INVALID_KE_PAYLOAD,
                wanted,
                Failure::Invalid("the KE payload uses a different group"),
            ));
        };
        let (data, shared) = group
            .answer(&ke.data, self.env.rng)
            .map_err(|e| Refused::new(NotifyType::INVALID_SYNTAX, e.into()))?;
        Ok(Some((
            KeyExchange {
                group: group.id(),
                data,
            },
            shared,
        )))
    }

    // ---- both ends ----

    /// Derives the keys, adds the Child SA to the record, and has it installed.
    pub(super) fn add_child(
        &mut self,
        config: &ChildConfig,
        terms: ChildParams,
        origin: &ChildOrigin<'_>,
    ) {
        let Established { suite, keys, .. } = self.established();
        let derived = ChildKeys::derive(
            terms.suite,
            suite.prf,
            &keys.d,
            origin.shared,
            origin.nonce_i,
            origin.nonce_r,
        );
        let ChildKeys {
            initiator_to_responder,
            responder_to_initiator,
        } = derived;
        let (key_out, key_in) = match origin.initiated {
            true => (initiator_to_responder, responder_to_initiator),
            false => (responder_to_initiator, initiator_to_responder),
        };
        let now = self.env.now;
        let after = |time: Duration| (!time.is_zero()).then(|| now + time);
        let rekey_in = randomised(config.rekey_time, config.rand_time, self.env.rng);
        let lowest_nonce = match origin.replaces {
            Some(_) => origin.nonce_i.min(origin.nonce_r).to_vec(),
            None => Vec::new(),
        };
        let per_cpu = self.place_per_cpu(&config.name, &terms, origin.replaces);
        let child = ChildRecord {
            name: config.name.clone(),
            spi_in: terms.spi_in,
            spi_out: terms.spi_out,
            suite: terms.suite,
            key_in,
            key_out,
            mode: terms.mode,
            interface: config.interface_id(),
            local_ts: terms.local_ts.into(),
            remote_ts: terms.remote_ts.into(),
            aliases: terms.aliases,
            created: now,
            rekey_at: after(rekey_in),
            expires_at: after(config.life_time),
            deadline: self.inherited_deadline(origin.replaces),
            initiated: origin.initiated,
            lowest_nonce,
            replaces: origin.replaces,
            per_cpu,
            state: origin.state,
        };
        let name = child.name.clone();
        let spi_in = child.spi_in;
        let spi_out = child.spi_out;
        let replaces = child.replaces;
        // IKE SAs are numerous and most have only one child, so do not over-allocate.
        self.established().children.reserve_exact(1);
        self.established().children.push(child);
        self.established().child_due = None;
        self.put_in_plane(spi_in, true);
        // A peer that asks for only some of our networks may not want the others.
        let is_ours = match replaces {
            Some(_) => self.record.phase.initiated,
            None => origin.initiated,
        };
        if is_ours {
            self.ask_for_new_pairs(&name);
        }
        self.report(IkeEvent::ChildEstablished {
            name,
            spi_in,
            spi_out,
            replaces,
        });
    }

    /// Updates an installed Child SA from the record.
    pub(super) fn update_plane(&mut self, spi_in: u32) {
        self.put_in_plane(spi_in, false);
    }

    /// Installs or updates a Child SA in the data plane from the record, unless the IKE SA closes
    /// in this step.
    fn put_in_plane(&mut self, spi_in: u32, is_new: bool) {
        if self.is_closed() {
            return;
        }
        let mut children = self.record.children().iter();
        if let Some(child) = children.find(|c| c.spi_in == spi_in) {
            self.install_in_plane(child.clone(), is_new);
        }
    }

    /// Installs or updates a Child SA in the data plane, whatever the record says of it.
    pub(super) fn install_in_plane(&mut self, child: ChildRecord, is_new: bool) {
        self.effects.push(Effect::InstallChild {
            ike: self.record.id,
            child: Box::new(child),
            path: self.record.children_path(),
            connection: self.record.connection.clone(),
            is_new,
        });
    }

    /// Removes a Child SA from the record and the data plane. A replacement created by the peer
    /// starts sending.
    pub(super) fn remove_child(&mut self, spi_in: u32, reason: CloseReason) {
        let est = self.established();
        let Some(at) = est.children.iter().position(|c| c.spi_in == spi_in) else {
            return;
        };
        let gone = est.children.remove(at);
        let last_packet = est.last_packet_of(&gone);
        let mut successor = None;
        for child in est
            .children
            .iter_mut()
            .filter(|c| c.replaces == Some(spi_in))
        {
            child.replaces = None;
            if child.state == ChildState::Standby {
                child.state = ChildState::Live;
                successor = Some(child.spi_in);
            }
        }
        self.left_group(gone.per_cpu);
        // Activate the new SA first, so that there is always one to send on.
        if let Some(spi) = successor {
            self.update_plane(spi);
        }
        self.effects.push(Effect::RemoveChild {
            spi_in,
            grace: inbound_grace(last_packet, self.env.now),
        });
        if reason == CloseReason::DeletedByPeer {
            self.offer_if_rejected(&gone);
            if gone.state == ChildState::Live && successor.is_none() {
                self.pair_deleted(&gone);
            }
        } else if reason == CloseReason::Withdrawn {
            self.expect_child();
        }
        // A peer ends its rekey by deleting the old SA.
        let is_replaced = successor.is_some() || gone.state == ChildState::Replaced;
        self.report(IkeEvent::ChildClosed {
            name: gone.name,
            spi_in,
            reason: match reason {
                CloseReason::DeletedByPeer if is_replaced => CloseReason::Rekeyed,
                other => other,
            },
        });
    }
}

/// Parses a peer's Child SA SPI: four bytes, outside the reserved range (RFC 4303 §2.1).
pub(super) fn child_spi(bytes: &[u8]) -> Option<u32> {
    <[u8; 4]>::try_from(bytes)
        .ok()
        .map(u32::from_be_bytes)
        .filter(|spi| *spi > 255)
}
