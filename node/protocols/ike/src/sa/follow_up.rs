//! Additional key exchanges of CREATE_CHILD_SA: one IKE_FOLLOWUP_KE for each (RFC 9370 §2.2.4).
//!
//! Both ends keep the result of CREATE_CHILD_SA in the record, with the secrets so far; only the
//! last exchange creates the Child SA or IKE SA. For each IKE SA, a responder keeps the newest such
//! entries, up to its window size.

use super::{
    Failure,
    child::{ChildOrigin, ChildParams},
    context::{EstablishedContext, Refused, find_error, find_notify, notify, only},
    ike_rekey::NewIke,
    per_cpu,
};
use crate::{
    crypto::{Group, KeyPair},
    record::{AgreedChild, AgreedIke, AgreedSa, ChildState, FollowUp, RequestKind, Role},
    wire::{self, ExchangeType, KeyExchange, NotifyType, Payload},
};
use evergate_model::{Secret, UnixMillis};
use std::time::Duration;

evergate_catalog::limits! {
    /// How long an unfinished CREATE_CHILD_SA waits for IKE_FOLLOWUP_KE. Longer than a peer
    /// retransmits a request; one per IKE SA.
    const FOLLOW_UP_TIMEOUT: Duration = Duration::from_secs(180);
}

/// Length in bytes of the value that links follow-up exchanges.
const LINK_LEN: usize = 8;

evergate_catalog::limits! {
    /// Retry delay after a failed IKE_FOLLOWUP_KE. An immediate retry would fail again.
    const RETRY: Duration = Duration::from_secs(10);
}

impl FollowUp {
    /// The state after the first key exchange, whose secret is `shared`.
    pub(super) fn new(goal: AgreedSa, shared: Secret) -> Box<Self> {
        Box::new(Self {
            link: Vec::new(),
            goal,
            secrets: vec![shared],
            expires_at: UnixMillis::default(),
        })
    }

    /// The method of the next key exchange, if any remains.
    pub(super) fn next_exchange(&self) -> Option<Group> {
        let additional = match &self.goal {
            AgreedSa::Child(goal) => goal.suite.additional,
            AgreedSa::Ike(goal) => goal.suite.additional,
        };
        additional.methods().nth(self.secrets.len() - 1)
    }

    fn secrets(&self) -> Vec<&Secret> {
        self.secrets.iter().collect()
    }
}

impl EstablishedContext<'_, '_> {
    // ---- as responder ----

    /// Stores the unfinished exchange and returns its ADDITIONAL_KEY_EXCHANGE notify.
    pub(super) fn await_follow_up(&mut self, mut follow_up: Box<FollowUp>) -> Payload {
        let mut link = vec![0; LINK_LEN];
        self.env.rng.fill(&mut link);
        follow_up.link.clone_from(&link);
        let now = self.env.now;
        follow_up.expires_at = now + FOLLOW_UP_TIMEOUT;
        let most = usize::from(self.record.inbound.size);
        let waiting = &mut self.established().follow_ups;
        waiting.retain(|f| f.expires_at > now);
        waiting.drain(..(waiting.len() + 1).saturating_sub(most));
        waiting.push(*follow_up);
        notify(NotifyType::ADDITIONAL_KEY_EXCHANGE, link)
    }

    /// Handles the peer's IKE_FOLLOWUP_KE request.
    pub(super) fn follow_up_request(&mut self, id: u32, payloads: &[Payload]) {
        self.answer(ExchangeType::IKE_FOLLOWUP_KE, id, |ctx| {
            ctx.answer_follow_up(payloads)
        });
    }

    fn answer_follow_up(&mut self, payloads: &[Payload]) -> Result<Vec<Payload>, Refused> {
        let named = find_notify(payloads, NotifyType::ADDITIONAL_KEY_EXCHANGE)
            .ok_or_else(|| Refused::syntax("no ADDITIONAL_KEY_EXCHANGE notify"))?;
        let theirs = only!(payloads, Ke).map_err(Refused::syntax)?;
        let now = self.env.now;
        let waiting = &mut self.established().follow_ups;
        let known = |f: &FollowUp| f.link == named.data && f.expires_at > now;
        let known = waiting.iter().position(known);
        let known = known.map(|at| Box::new(waiting.remove(at)));
        let Some((mut follow_up, group)) = known.and_then(|f| f.next_exchange().map(|g| (f, g)))
        else {
            let failure = Failure::Busy("IKE_FOLLOWUP_KE continues an unknown key exchange");
            return Err(Refused::new(NotifyType::STATE_NOT_FOUND, failure));
        };
        self.refuse_if_busy(&follow_up.goal)?;
        if theirs.group != group.id() {
            return Err(Refused::syntax("a key exchange with the wrong method"));
        }
        let (data, shared) = group
            .answer(&theirs.data, self.env.rng)
            .map_err(|e| Refused::syntax_because(e.into()))?;
        follow_up.secrets.push(shared);
        let mut answer = vec![Payload::Ke(KeyExchange {
            group: group.id(),
            data,
        })];
        if follow_up.next_exchange().is_some() {
            answer.push(self.await_follow_up(follow_up));
        } else {
            self.finish_as_responder(&follow_up)?;
        }
        Ok(answer)
    }

    /// Refuses to continue if a conflicting exchange has started since (RFC 7296 §2.25).
    fn refuse_if_busy(&mut self, goal: &AgreedSa) -> Result<(), Refused> {
        let forbids: fn(&RequestKind) -> bool = match goal {
            AgreedSa::Child(_) => |task| task.is_ike_rekey() || *task == RequestKind::DeleteIke,
            AgreedSa::Ike(_) => RequestKind::forbids_ike_rekey,
        };
        let busy = self.record.outbound.tasks().any(forbids);
        let est = self.established();
        if busy || est.replaced_by.is_some() || est.collision.is_some() {
            let failure = Failure::Busy("the IKE SA is being replaced or deleted");
            return Err(Refused::new(NotifyType::TEMPORARY_FAILURE, failure));
        }
        Ok(())
    }

    fn finish_as_responder(&mut self, follow_up: &FollowUp) -> Result<(), Refused> {
        let secrets = follow_up.secrets();
        match &follow_up.goal {
            AgreedSa::Child(goal) => {
                let est = self.established();
                // The SA to be replaced may have been deleted since.
                let replaces = goal
                    .replaces
                    .filter(|old| est.children.iter().any(|c| c.spi_in == *old));
                let state = match replaces {
                    Some(_) => ChildState::Standby,
                    None => ChildState::Live,
                };
                self.make_child(goal, &secrets, false, replaces, state)
                    .map_err(|failure| Refused::new(NotifyType::NO_ADDITIONAL_SAS, failure))
            }
            AgreedSa::Ike(goal) => {
                self.accept_ike(goal, &secrets);
                Ok(())
            }
        }
    }

    // ---- as initiator ----

    /// Sends the next IKE_FOLLOWUP_KE for our CREATE_CHILD_SA.
    pub(super) fn start_follow_up(&mut self, follow_up: Box<FollowUp>, group: Group, link: &[u8]) {
        let key = KeyPair::generate(group, self.env.rng);
        let payloads = [
            Payload::Ke(KeyExchange {
                group: group.id(),
                data: key.public().to_vec(),
            }),
            notify(NotifyType::ADDITIONAL_KEY_EXCHANGE, link.to_vec()),
        ];
        let task = RequestKind::FollowUp(follow_up, key);
        self.request(ExchangeType::IKE_FOLLOWUP_KE, &payloads, task);
        self.commit();
    }

    /// Starts the next key exchange if `payloads` show that the peer expects one; otherwise creates
    /// the SA.
    pub(super) fn continue_follow_up(
        &mut self,
        follow_up: Box<FollowUp>,
        payloads: &[Payload],
    ) -> Result<(), (Box<FollowUp>, Failure)> {
        let link = find_notify(payloads, NotifyType::ADDITIONAL_KEY_EXCHANGE);
        match (follow_up.next_exchange(), link) {
            (Some(group), Some(link)) => {
                self.start_follow_up(follow_up, group, &link.data);
                Ok(())
            }
            (None, None) => self
                .finish_as_initiator(&follow_up)
                .map_err(|failure| (follow_up, failure)),
            _ => {
                let failure = Failure::Invalid("the key exchanges differ from the negotiated ones");
                Err((follow_up, failure))
            }
        }
    }

    /// Handles the response to our IKE_FOLLOWUP_KE.
    pub(super) fn follow_up_response(
        &mut self,
        mut follow_up: Box<FollowUp>,
        key: &KeyPair,
        payloads: &[Payload],
    ) {
        if let Some(error) = find_error(payloads) {
            let temporary = self.may_retry()
                && matches!(
                    error.kind,
                    NotifyType::TEMPORARY_FAILURE | NotifyType::STATE_NOT_FOUND
                );
            if matches!(follow_up.goal, AgreedSa::Ike(_)) && self.adopt_colliding_rekey() {
                return; // ours is not needed any more
            }
            let wait = match (temporary, &follow_up.goal) {
                (true, AgreedSa::Child(_)) => self.child_backoff(),
                (true, AgreedSa::Ike(_)) => self.ike_backoff(),
                (false, _) => RETRY,
            };
            if let (true, AgreedSa::Child(goal)) = (temporary, &follow_up.goal)
                && per_cpu::joined_by(&self.record.phase, goal).is_none()
            {
                self.ask_again(&goal.name, goal.replaces, wait);
                // A collision is not a failure (RFC 7296 §2.25).
                if error.kind == NotifyType::TEMPORARY_FAILURE {
                    return;
                }
            }
            self.runtime.pacing.not_before = Some(self.env.now + wait);
            self.fail(Failure::PeerRefused(error.kind));
            if !temporary {
                self.not_replaced(&follow_up.goal);
            }
            return;
        }
        let agreed = only!(payloads, Ke)
            .map_err(Failure::Invalid)
            .and_then(|theirs| match theirs.group == key.group().id() {
                true => Ok(key.agree(&theirs.data)?),
                false => Err(Failure::Invalid("a key exchange with the wrong method")),
            });
        let outcome = match agreed {
            Ok(shared) => {
                follow_up.secrets.push(shared);
                self.continue_follow_up(follow_up, payloads)
            }
            Err(failure) => Err((follow_up, failure)),
        };
        if let Err((follow_up, failure)) = outcome {
            self.follow_up_failed(&follow_up.goal, failure);
        }
    }

    /// Cleans up after a failure; the peer may have created an SA that we cannot accept.
    pub(super) fn follow_up_failed(&mut self, goal: &AgreedSa, failure: Failure) {
        self.fail(failure);
        self.runtime.pacing.not_before = Some(self.env.now + RETRY);
        match goal {
            AgreedSa::Ike(_) if self.adopt_colliding_rekey() => return,
            AgreedSa::Child(goal) => self.delete_children(vec![goal.spi_in]),
            AgreedSa::Ike(_) => {}
        }
        self.not_replaced(goal);
    }

    fn not_replaced(&mut self, goal: &AgreedSa) {
        match goal {
            AgreedSa::Child(goal) => {
                if let Some(old) = goal.replaces {
                    self.child_not_replaced(old);
                } else if let Some(group) = per_cpu::joined_by(&self.record.phase, goal) {
                    self.decline(group);
                }
            }
            AgreedSa::Ike(_) => self.ike_not_replaced(),
        }
    }

    fn finish_as_initiator(&mut self, follow_up: &FollowUp) -> Result<(), Failure> {
        let secrets = follow_up.secrets();
        match &follow_up.goal {
            AgreedSa::Child(goal) => {
                let lowest = (&goal.nonce_i).min(&goal.nonce_r).clone();
                let state = self.state_of_replacement(goal.replaces, &lowest);
                let made = self.make_child(goal, &secrets, true, goal.replaces, state);
                if made.is_ok() && state == ChildState::Live {
                    self.supersede(goal.replaces);
                    if goal.replaces.is_none() {
                        self.check_trigger_flow(goal.spi_in);
                    }
                }
                made
            }
            AgreedSa::Ike(goal) => {
                let record = self.new_ike(&new_ike_of(goal, Role::Initiator, &secrets));
                let lowest = (&goal.nonce_i).min(&goal.nonce_r).clone();
                self.resolve_ike_collision(record, &lowest);
                Ok(())
            }
        }
    }

    // ---- both ends ----

    /// Adds the Child SA that both ends agreed on.
    fn make_child(
        &mut self,
        goal: &AgreedChild,
        secrets: &[&Secret],
        initiated: bool,
        replaces: Option<u32>,
        state: ChildState,
    ) -> Result<(), Failure> {
        let policy = self.env.policy;
        let connection = policy.connection(&self.record.connection);
        let config = connection
            .and_then(|c| c.child(&goal.name))
            .ok_or(Failure::Command("the connection has no such child"))?;
        let terms = ChildParams {
            suite: goal.suite,
            spi_in: goal.spi_in,
            spi_out: goal.spi_out,
            mode: goal.mode,
            local_ts: goal.local_ts.clone(),
            remote_ts: goal.remote_ts.clone(),
            aliases: goal.aliases.clone(),
            per_cpu: goal.per_cpu,
        };
        let origin = ChildOrigin {
            initiated,
            nonce_i: &goal.nonce_i,
            nonce_r: &goal.nonce_r,
            shared: secrets,
            replaces,
            state,
        };
        self.add_child(config, terms, &origin);
        Ok(())
    }
}

/// The parameters of a negotiated IKE SA for the given role.
pub(super) fn new_ike_of<'a>(
    goal: &'a AgreedIke,
    role: Role,
    secrets: &'a [&'a Secret],
) -> NewIke<'a> {
    NewIke {
        id: goal.id,
        role,
        remote_spi: goal.remote_spi,
        qcd: &goal.qcd,
        suite: goal.suite,
        shared: secrets,
        nonce_i: &goal.nonce_i,
        nonce_r: &goal.nonce_r,
    }
}
