//! IKE SA rekeying and rekey collisions (RFC 7296 §1.3.2, §2.8.2, §2.18, §2.25.2).

use super::{
    Failure, IkeEvent, Mismatch, SaCommand,
    auth::allows,
    context::{EstablishedContext, Refused, find_error, only},
    follow_up::new_ike_of,
    init::{named_group, nonce},
    resumption::defer_ticket,
};
use crate::{
    crypto::{IkeKeys, IkeSuite, KeyPair, NoncesAndSpis},
    proposal,
    record::{
        AgreedIke, AgreedSa, ChildRecord, CollidingRekey, Established, FollowUp, IkeOffer,
        InboundWindow, OutboundWindow, Phase, QcdState, Record, RequestKind, Resumable, Role,
    },
    wire::{self, ExchangeType, KeyExchange, Notify, NotifyType, Payload},
};
use evergate_model::{SaId, Secret, UnixMillis};
use std::time::Duration;

evergate_catalog::limits! {
    /// How long a replaced IKE SA waits for its deletion by the peer. Then we delete it.
    pub(super) const REPLACED_TIMEOUT: Duration = Duration::from_secs(60);

    /// Retry delay for a rekey whose policy was removed. The policy may be restored.
    const RETRY_REFUSED: Duration = Duration::from_secs(10);

    /// IKE rekeys by a peer in quick succession. Each leaves a record for minutes; more get
    /// TEMPORARY_FAILURE.
    const REKEY_BURST: u32 = 16;

    /// Time in which a peer earns another IKE rekey. Far below any useful lifetime.
    const REKEY_COST: Duration = Duration::from_secs(2);
}

/// The negotiated parameters of a rekeyed IKE SA.
pub(super) struct NewIke<'a> {
    pub(super) id: SaId,
    pub(super) role: Role,
    pub(super) remote_spi: u64,
    pub(super) suite: IkeSuite,
    pub(super) qcd: &'a QcdState,
    /// The secrets of its key exchanges.
    pub(super) shared: &'a [&'a Secret],
    pub(super) nonce_i: &'a [u8],
    pub(super) nonce_r: &'a [u8],
}

impl EstablishedContext<'_, '_> {
    // ---- as responder ----

    /// Handles the peer's request to rekey this IKE SA.
    pub(super) fn ike_rekey_request(
        &mut self,
        payloads: &[Payload],
    ) -> Result<Vec<Payload>, Refused> {
        let busy = self
            .record
            .outbound
            .tasks()
            .any(RequestKind::forbids_ike_rekey);
        let est = self.established();
        let ending = est.replaced_by.is_some() || est.successor.is_some();
        if busy || ending || est.collision.is_some() {
            let failure =
                Failure::Busy("the peer rekeys the IKE SA while another exchange is in progress");
            return Err(Refused::new(NotifyType::TEMPORARY_FAILURE, failure));
        }
        if self.record.phase.rekeys_paid_at.since(self.env.now) > REKEY_COST * (REKEY_BURST - 1) {
            let failure = Failure::Invalid("the peer rekeys the IKE SA too often");
            return Err(Refused::new(NotifyType::TEMPORARY_FAILURE, failure));
        }
        let offered = only!(payloads, Sa).map_err(Refused::syntax)?;
        let nonce_i = only!(payloads, Nonce).map_err(Refused::syntax)?;
        let ke = only!(payloads, Ke).map_err(Refused::syntax)?;
        let policy = self.env.policy;
        let Some(connection) = policy.connection(&self.record.connection) else {
            let gone = Failure::Unconfigured(self.record.connection.clone());
            return Err(Refused::new(NotifyType::NO_PROPOSAL_CHOSEN, gone));
        };
        let suite = self.established().suite;
        let chosen = proposal::choose_ike_rekey(&connection.proposals, suite, offered, ke.group)
            .ok_or_else(|| {
                let mismatch = Mismatch::proposals(offered, &connection.proposals);
                Refused::new(
                    NotifyType::NO_PROPOSAL_CHOSEN,
                    Failure::NoIkeProposal(mismatch),
                )
            })?;
        let group = chosen.suite.group;
        if group.id() != ke.group {
            let failure = Failure::Invalid("the KE payload uses a different group");
            return Err(Refused::with_data(
                NotifyType::INVALID_KE_PAYLOAD,
                group.id().to_be_bytes().to_vec(),
                failure,
            ));
        }
        let remote_spi =
            ike_spi(&chosen.peer_spi).ok_or_else(|| Refused::syntax("invalid IKE SA SPI"))?;
        let (public, shared) = group
            .answer(&ke.data, self.env.rng)
            .map_err(|e| Refused::new(NotifyType::INVALID_SYNTAX, e.into()))?;
        let id = self.env.spis.ike(self.env.rng);
        let nonce_r = nonce(self.env.rng);
        let goal = AgreedIke {
            id,
            remote_spi,
            suite: chosen.suite,
            qcd: self.qcd_as_rekey_responder(),
            nonce_i: nonce_i.clone(),
            nonce_r: nonce_r.clone(),
        };
        let more = if goal.suite.additional.is_empty() {
            self.accept_ike(&goal, &[&shared]);
            None
        } else {
            Some(self.await_follow_up(FollowUp::new(AgreedSa::Ike(goal), shared)))
        };
        let mut answer = vec![
            Payload::Sa(vec![proposal::answer_ike(&chosen, &id.0.to_be_bytes())]),
            Payload::Nonce(nonce_r),
            Payload::Ke(KeyExchange {
                group: group.id(),
                data: public,
            }),
        ];
        answer.extend(more);
        answer.extend(defer_ticket(payloads));
        answer.extend(self.token_for(id, remote_spi));
        Ok(answer)
    }

    /// Replaces this IKE SA with the peer's new one, unless our own rekey is pending.
    pub(super) fn accept_ike(&mut self, goal: &AgreedIke, secrets: &[&Secret]) {
        let record = self.new_ike(&new_ike_of(goal, Role::Responder, secrets));
        if self.record.outbound.tasks().any(RequestKind::is_ike_rekey) {
            let lowest_nonce = (&goal.nonce_i).min(&goal.nonce_r).clone();
            self.established().collision = Some(Box::new(CollidingRekey {
                record,
                lowest_nonce,
            }));
        } else {
            let deadline = self.env.now + REPLACED_TIMEOUT;
            self.hand_over(record, deadline);
        }
    }

    // ---- as initiator ----

    /// Starts an IKE rekey, offering the current suite or, if the peer refused that, others with
    /// the same PRF.
    pub(super) fn start_ike_rekey(&mut self) {
        let policy = self.env.policy;
        let Some(connection) = policy.connection(&self.record.connection) else {
            self.runtime.pacing.not_before = Some(self.env.now + RETRY_REFUSED);
            return self.fail(Failure::Unconfigured(self.record.connection.clone()));
        };
        let suite = self.established().suite;
        let others = proposal::with_prf(&connection.proposals, suite.prf);
        if others.is_empty() {
            // The policy requires a different PRF, which takes a reauthentication.
            self.established().rekey_at = None;
            self.commit();
            return self.start_reauthentication();
        }
        let groups = || others.iter().flat_map(|p| p.groups.iter().copied());
        let hinted = self
            .runtime
            .rekey
            .group_hint
            .take()
            .and_then(|id| named_group(&id.to_be_bytes(), groups()));
        let Some(group) = hinted
            .or_else(|| groups().find(|g| *g == suite.group))
            .or_else(|| groups().next())
        else {
            return;
        };
        let same = hinted.is_none() && !self.runtime.rekey.other_suite && allows(connection, suite);
        let offered = if same { vec![suite.into()] } else { others };
        let key = KeyPair::generate(group, self.env.rng);
        let id = self.env.spis.ike(self.env.rng);
        let nonce = nonce(self.env.rng);
        let payloads = [
            Payload::Sa(proposal::offer_ike(
                &offered,
                &id.0.to_be_bytes(),
                Some(group),
            )),
            Payload::Nonce(nonce.clone()),
            Payload::Ke(KeyExchange {
                group: group.id(),
                data: key.public().to_vec(),
            }),
        ];
        self.request(
            ExchangeType::CREATE_CHILD_SA,
            &payloads,
            RequestKind::RekeyIke(IkeOffer { id, nonce, key }),
        );
        self.commit();
    }

    /// Handles the response to our IKE rekey.
    pub(super) fn ike_rekey_response(&mut self, offer: IkeOffer, payloads: &[Payload]) {
        if let Some(error) = find_error(payloads) {
            return self.ike_rekey_refused(&offer, error);
        }
        match self.complete_ike_rekey(&offer, payloads) {
            Ok(follow_up) => {
                if let Err((follow_up, failure)) = self.continue_follow_up(follow_up, payloads) {
                    self.follow_up_failed(&follow_up.goal, failure);
                }
            }
            Err(failure) => {
                self.fail(failure);
                if !self.adopt_colliding_rekey() {
                    self.ike_not_replaced();
                }
            }
        }
    }

    fn ike_rekey_refused(&mut self, offer: &IkeOffer, error: &Notify) {
        if self.adopt_colliding_rekey() {
            return; // ours is not needed any more
        }
        if error.kind == NotifyType::INVALID_KE_PAYLOAD && self.may_retry() {
            let policy = self.env.policy;
            let connection = policy.connection(&self.record.connection);
            let ours = connection.map_or(&[][..], |c| &c.proposals);
            let wanted = named_group(&error.data, ours.iter().flat_map(|p| p.groups.clone()));
            if let Some(wanted) = wanted.filter(|w| *w != offer.key.group()) {
                self.runtime.rekey.group_hint = Some(wanted.id());
                return self.start_ike_rekey();
            }
        }
        if error.kind == NotifyType::NO_PROPOSAL_CHOSEN && !self.runtime.rekey.other_suite {
            self.runtime.rekey.other_suite = true;
            return self.start_ike_rekey();
        }
        if error.kind != NotifyType::TEMPORARY_FAILURE || !self.may_retry() {
            self.fail(Failure::refusal(error));
            return self.ike_not_replaced();
        }
        let now = self.env.now;
        let at = now + self.ike_backoff();
        self.runtime.rekey.ike_not_before = at;
        // A due rekey is retried automatically; a commanded one is requeued.
        if self.established().rekey_at.is_none_or(|due| due > now) {
            self.runtime.commands.requeue(SaCommand::RekeyIke, at);
        }
    }

    fn complete_ike_rekey(
        &mut self,
        offer: &IkeOffer,
        payloads: &[Payload],
    ) -> Result<Box<FollowUp>, Failure> {
        let policy = self.env.policy;
        let connection = policy
            .connection(&self.record.connection)
            .ok_or_else(|| Failure::Unconfigured(self.record.connection.clone()))?;
        let answer = only!(payloads, Sa).map_err(Failure::Invalid)?;
        let nonce_r = only!(payloads, Nonce).map_err(Failure::Invalid)?;
        let ke = only!(payloads, Ke).map_err(Failure::Invalid)?;
        let suite = self.established().suite;
        let others = proposal::with_prf(&connection.proposals, suite.prf);
        let chosen = proposal::accepted_ike(&[suite.into()], answer)
            .or_else(|| proposal::accepted_ike(&others, answer))
            .ok_or_else(|| {
                Failure::NoIkeProposal(Mismatch::proposals(answer, &connection.proposals))
            })?;
        let remote_spi = ike_spi(&chosen.peer_spi).ok_or(Failure::Invalid("invalid IKE SA SPI"))?;
        if chosen.suite.group != offer.key.group() || ke.group != chosen.suite.group.id() {
            return Err(Failure::Invalid(
                "the KE payload does not match the negotiated group",
            ));
        }
        let shared = offer.key.agree(&ke.data)?;
        let goal = AgreedIke {
            id: offer.id,
            remote_spi,
            suite: chosen.suite,
            qcd: self.qcd_as_rekey_initiator(payloads),
            nonce_i: offer.nonce.clone(),
            nonce_r: nonce_r.clone(),
        };
        Ok(FollowUp::new(AgreedSa::Ike(goal), shared))
    }

    /// Resolves any rekey collision: the new IKE SA with the lowest nonce is deleted by its creator
    /// (RFC 7296 §2.8.2).
    pub(super) fn resolve_ike_collision(&mut self, ours: Record, lowest_nonce: &[u8]) {
        let now = self.env.now;
        match self.established().collision.take() {
            Some(collision) if lowest_nonce < &collision.lowest_nonce[..] => {
                // Ours loses. The peer deletes the old SA.
                self.hand_over(collision.record, now + REPLACED_TIMEOUT);
                let mut redundant = ours;
                if let Phase::Established(e) = &mut redundant.phase {
                    e.expires_at = Some(now);
                    e.rekey_at = None;
                    e.replaced_by = self.established().replaced_by;
                }
                self.created.push(redundant);
            }
            Some(collision) => {
                // Ours wins. Keep the peer's new SA so that the peer can delete it.
                let mut redundant = collision.record;
                if let Phase::Established(e) = &mut redundant.phase {
                    e.expires_at = Some(now + REPLACED_TIMEOUT);
                    e.rekey_at = None;
                    e.replaced_by = Some(ours.id);
                }
                self.created.push(redundant);
                self.hand_over(ours, now);
            }
            None => self.hand_over(ours, now),
        }
    }

    /// Adopts the IKE SA from the peer's colliding rekey, if any, after ours failed.
    pub(super) fn adopt_colliding_rekey(&mut self) -> bool {
        let Some(collision) = self.established().collision.take() else {
            return false;
        };
        let deadline = self.env.now + REPLACED_TIMEOUT;
        self.hand_over(collision.record, deadline);
        true
    }

    // ---- both ends ----

    /// The record of the new IKE SA, without Child SAs.
    pub(super) fn new_ike(&mut self, new: &NewIke<'_>) -> Record {
        let connection = self.env.policy.connection(&self.record.connection);
        let authenticated = self.established().authenticated;
        let (rekey_at, expires_at) =
            connection.map_or((None, None), |c| self.ike_times(c, authenticated));
        let old_id = self.record.id;
        let (spi_i, spi_r) = match new.role {
            Role::Initiator => (new.id.0, new.remote_spi),
            Role::Responder => (new.remote_spi, new.id.0),
        };
        let old = self.established().clone();
        debug_assert_ne!(old_id, new.id);
        let exchanged = NoncesAndSpis {
            nonce_i: new.nonce_i,
            nonce_r: new.nonce_r,
            spi_i,
            spi_r,
        };
        let keys = IkeKeys::rekeyed(new.suite, old.suite.prf, &old.keys.d, new.shared, exchanged);
        let rekeys_paid_at = match new.role {
            Role::Initiator => old.rekeys_paid_at,
            Role::Responder => old.rekeys_paid_at.max(self.env.now) + REKEY_COST,
        };
        Record {
            id: new.id,
            gateway: self.record.gateway,
            revision: 1,
            role: new.role,
            remote_spi: new.remote_spi,
            connection: self.record.connection.clone(),
            path: self.record.path,
            fragmentation: self.record.fragmentation,
            created: self.env.now,
            inbound: InboundWindow::default(),
            outbound: OutboundWindow::default(),
            succeeds: None,
            redirect: self.record.redirect.clone(),
            phase: Phase::Established(Box::new(Established {
                suite: new.suite,
                keys: keys.of_established(),
                rekey_at,
                rekeys_paid_at,
                expires_at,
                sync_request: None,
                sync_answer: None,
                qcd: new.qcd.clone(),
                children: Vec::new(),
                owed_deletes: Vec::new(),
                follow_ups: Vec::new(),
                collision: None,
                replaced_by: None,
                resumption: old.resumption.map(|r| Resumable::new(r.basis)),
                ..old
            })),
        }
    }

    /// Moves Child SAs and addresses to the new IKE SA. The old one is deleted at `delete_at`
    /// unless the peer deletes it first.
    fn hand_over(&mut self, mut new: Record, delete_at: UnixMillis) {
        let est = self.established();
        let children: Vec<ChildRecord> = std::mem::take(&mut est.children);
        est.our_vips = Vec::new();
        est.follow_ups.clear();
        est.replaced_by = Some(new.id);
        est.rekey_at = None;
        est.expires_at = Some(delete_at);
        let mobike = est.mobike.clone().map(|m| Box::new(m.with_new_spis()));
        if let Phase::Established(e) = &mut new.phase {
            e.children = children;
            e.mobike = mobike;
            // The new record may have waited for a collision since before these were decided.
            e.deadline = est.deadline;
            e.owed_deletes = std::mem::take(&mut est.owed_deletes);
            if est.deadline.is_some() {
                e.resumption = None;
            }
        }
        let by = new.id;
        new.path = self.record.path;
        new.succeeds = self.record.succeeds.take();
        new.redirect = self.record.redirect.clone();
        self.record.redirect.stage = None;
        self.created.push(new);
        self.report(IkeEvent::IkeRekeyed { by });
        if let Some(edges) = self.take_replay_sync() {
            let again = SaCommand::SyncReplayCounters(edges);
            self.runtime.commands.enqueue(again);
        }
        self.forward_commands(by);
    }
}

/// Parses a peer's IKE SPI: eight bytes, not zero (RFC 7296 §3.1).
fn ike_spi(bytes: &[u8]) -> Option<u64> {
    <[u8; 8]>::try_from(bytes)
        .ok()
        .map(u64::from_be_bytes)
        .filter(|spi| *spi != 0)
}
