//! An established IKE SA while nothing can be committed, or a commit takes too long (invariant 12).
//!
//! A peer deletes an IKE SA whose request stays unanswered (RFC 7296 §2.4). So liveness checks are
//! answered, and a request that the peer can do without is refused with TEMPORARY_FAILURE (§2.25).
//! These responses are the exception to invariants 3 and 5: they are committed afterwards. Their
//! IVs come from the epoch's counter, so invariant 1 holds.

use super::{
    Effect, IkeEvent, Input, Question, Step,
    context::{EstablishedContext, notify},
    ike_rekey::REPLACED_TIMEOUT,
    mobike,
    runtime::SaRuntime,
};
use crate::{
    record::{AnyPhase, ChildRecord, ChildState, Record},
    wire::{Delete, ExchangeType, NotifyType, Payload},
};
use evergate_model::{Endpoints, UnixMillis};
use std::{collections::BTreeSet, time::Duration};

evergate_catalog::limits! {
    /// Wait before a request is refused in holdover. It outlasts an election and a takeover, after
    /// which the request is carried out.
    const PATIENCE: Duration = Duration::from_secs(2);
}

/// The work that an SA has deferred since commits became impossible.
#[derive(Debug)]
pub(super) struct Postponed {
    /// The time of the first request that needed a commit.
    since: UnixMillis,
    /// The outbound SPIs of our Child SAs that the peer has deleted, or was refused.
    deleted: BTreeSet<u32>,
}

/// Whether a payload belongs to a liveness check that also tests the NAT (RFC 4555 §3.8).
fn is_nat_check(payload: &Payload) -> bool {
    matches!(payload, Payload::Notify(n) if matches!(
        n.kind,
        NotifyType::NAT_DETECTION_SOURCE_IP | NotifyType::NAT_DETECTION_DESTINATION_IP | NotifyType::COOKIE2
    ))
}

/// Whether an INFORMATIONAL request with this payload may be refused. Peers take any response to
/// such a request for success, so an address update, for example, must stay unanswered.
fn may_be_refused(payload: &Payload) -> bool {
    match payload {
        Payload::Delete(Delete::Child { .. }) => true,
        Payload::Notify(n) => matches!(
            n.kind,
            NotifyType::ADDITIONAL_IP4_ADDRESS
                | NotifyType::ADDITIONAL_IP6_ADDRESS
                | NotifyType::NO_ADDITIONAL_ADDRESSES
        ),
        _ => false,
    }
}

/// See [`IkeSa::reconcile`](super::IkeSa::reconcile).
pub(super) fn reconcile(
    runtime: &mut SaRuntime,
    (before, current): (&Record, &Record),
    committed: &mut Record,
    effects: &mut Vec<Effect>,
) {
    let has_answered =
        |record: &Record, id| id < record.inbound.next || record.inbound.response(id).is_some();
    let proposed = std::mem::replace(&mut committed.inbound, current.inbound.clone());
    committed.inbound.size = proposed.size;
    for answer in proposed
        .answered
        .into_iter()
        .filter(|a| !has_answered(before, a.id))
    {
        if !has_answered(current, answer.id) {
            committed.inbound.answer(answer.id, answer.response);
            continue;
        }
        effects.retain(
            |e| !matches!(e, Effect::Send { datagram, .. } if answer.response.contains(datagram)),
        );
        if let Some(postponed) = &mut runtime.postponed {
            let spis = committed.children().iter().map(|child| child.spi_out);
            let is_new = |spi: &u32| before.children().iter().all(|old| old.spi_out != *spi);
            postponed.deleted.extend(spis.filter(is_new));
            // No packet may leave on a Child SA that the peer does not have.
            effects.retain(|e| !matches!(e, Effect::InstallChild { is_new: true, .. }));
        }
        if let Some(e) = committed.phase.established_mut()
            && let Some(by) = e.replaced_by.filter(|_| before.replaced_by().is_none())
        {
            // The time for the Delete of this SA was set before the outage.
            e.expires_at = Some(runtime.heard + REPLACED_TIMEOUT);
            effects.push(Effect::Ask(Question::Replacement(by)));
        }
    }
}

impl EstablishedContext<'_, '_> {
    /// See [`IkeSa::step_without_commit`](super::IkeSa::step_without_commit).
    pub(super) fn step_without_commit(
        mut self,
        input: &Input<'_>,
        is_overdue: bool,
    ) -> Option<Step> {
        match input {
            Input::Datagram { bytes, ends } => {
                self.answer_without_commit(bytes, *ends, is_overdue)?
            }
            Input::Timeout => self.send_keepalive_if_due(),
            _ => return None,
        }
        Some(self.finish())
    }

    fn answer_without_commit(
        &mut self,
        bytes: &[u8],
        ends: Endpoints,
        is_overdue: bool,
    ) -> Option<()> {
        let message = self.parse(bytes).filter(|m| self.has_spis_of(m))?;
        let is_over = self
            .record
            .phase
            .end()
            .is_some_and(|end| end.at <= self.env.now);
        if is_over || message.protected.is_none() || message.header.is_response {
            return None;
        }
        (self.transport, self.arrived) = (ends.transport, Some((ends.local, ends.remote)));
        let id = message.header.message_id;
        let exchange = message.header.exchange;
        if self.record.inbound.is_retransmission(id) {
            self.retransmitted_request(&message, ends.local, ends.remote);
            return Some(());
        }
        let ahead = self.steps_ahead(id)?;
        let request = self.open(&message)?.ok()?;
        let response = self.uncommitted_response(exchange, id, &request, is_overdue)?;
        self.runtime.heard = self.now();
        self.runtime.message_ids.ahead -= ahead;
        self.respond(exchange, id, &response);
        self.commit_lazily();
        Some(())
    }

    fn uncommitted_response(
        &mut self,
        exchange: ExchangeType,
        id: u32,
        request: &[Payload],
        is_overdue: bool,
    ) -> Option<Vec<Payload>> {
        let is_informational = exchange == ExchangeType::INFORMATIONAL;
        if is_informational && let Some(response) = mobike::harmless(request) {
            return Some(response);
        }
        if self.postponed().since + PATIENCE > self.env.now && !is_overdue {
            return None;
        }
        match exchange {
            ExchangeType::INFORMATIONAL if request.iter().all(is_nat_check) => {
                return Some(self.mobike_request(id, request));
            }
            ExchangeType::INFORMATIONAL if request.iter().all(may_be_refused) => {
                self.note_deletions(request)
            }
            ExchangeType::CREATE_CHILD_SA | ExchangeType::IKE_FOLLOWUP_KE => {}
            _ => return None,
        }
        let why = "the cluster cannot commit changes";
        self.report(IkeEvent::Postponed { why });
        Some(vec![notify(NotifyType::TEMPORARY_FAILURE, Vec::new())])
    }

    /// The peer drops these Child SAs on any response. So their replacements send from now on,
    /// although the record changes only later.
    fn note_deletions(&mut self, request: &[Payload]) {
        let named = super::informational::deleted_children(request);
        let children = self.record.children().to_vec();
        for old in children.iter().filter(|c| named.contains(&c.spi_out)) {
            self.postponed().deleted.insert(old.spi_out);
            let replacement = children
                .iter()
                .find(|c| c.replaces == Some(old.spi_in) && c.state == ChildState::Standby);
            if let Some(new) = replacement {
                self.set_state_in_plane(new, ChildState::Live);
            }
            self.set_state_in_plane(old, ChildState::Replaced);
        }
    }

    fn set_state_in_plane(&mut self, child: &ChildRecord, state: ChildState) {
        let child = ChildRecord {
            state,
            ..child.clone()
        };
        self.install_in_plane(child, false);
    }

    fn postponed(&mut self) -> &mut Postponed {
        let since = self.env.now;
        let deleted = BTreeSet::new();
        self.runtime
            .postponed
            .get_or_insert_with(|| Box::new(Postponed { since, deleted }))
    }

    /// Commits the responses that were sent without a commit, so that a successor repeats them,
    /// and removes the Child SAs that the peer has deleted meanwhile.
    pub(super) fn commit_postponed(&mut self) {
        if let Some(postponed) = self.runtime.postponed.take() {
            self.deleted_meanwhile(&Vec::from_iter(postponed.deleted));
            self.commit();
        }
    }
}
