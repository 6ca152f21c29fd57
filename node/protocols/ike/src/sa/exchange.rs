//! Message dispatch: separates new, retransmitted and foreign messages (RFC 7296 §2.1 to §2.3).

use super::{
    Failure, IkeEvent,
    context::{EstablishedContext, Refused, StepContext, header},
    runtime::RetransmitState,
};
use crate::{
    record::{AnyPhase, CloseReason, RequestKind, Role},
    wire::{ExchangeType, Header, Message, NotifyType, ParseError, Payload},
};
use evergate_model::Endpoints;
use std::net::SocketAddr;

/// An optional request is repeated after this many retransmission timeouts, and not counted.
const OPTIONAL_TIMEOUTS: u32 = 3;

impl EstablishedContext<'_, '_> {
    /// Handles a datagram for this SA.
    pub(super) fn datagram(&mut self, bytes: &[u8], local: SocketAddr, remote: SocketAddr) {
        let Some(message) = self.parse(bytes).filter(|m| self.has_spis_of(m)) else {
            return;
        };
        if message.protected.is_none() {
            self.unprotected(&message.payloads);
        } else if message.header.is_response {
            self.response(&message, remote);
        } else {
            self.arrived = Some((local, remote));
            self.request_from_peer(&message, local, remote);
        }
    }

    fn response(&mut self, message: &Message<'_>, source: SocketAddr) {
        let id = message.header.message_id;
        if self.record.phase.sync_request.is_some() && id == 0 {
            if let Some(Ok(payloads)) = self.open(message) {
                self.sync_response(&payloads);
            }
            return;
        }
        let Some(payloads) = self.open_response(message) else {
            return;
        };
        self.response_came_from(source);
        self.use_answer(id, message.header, payloads);
        while let Some(id) = self.next_waiting() {
            if let Some((header, payloads)) = self.runtime.requests.answers.remove(&id) {
                self.use_answer(id, header, payloads);
            }
        }
    }

    /// Processes the response to request `id`. If that triggers another request for which the
    /// window has no room, the response is deferred and treated as not received, so a successor
    /// retransmits its request.
    fn use_answer(&mut self, id: u32, header: Header, payloads: Vec<Payload>) {
        if self.record.outbound.has_room_without(Some(id)) {
            return self.answered(id, &header, &payloads);
        }
        let before = self.savepoint();
        self.answered(id, &header, &payloads);
        if std::mem::take(&mut self.window_full) {
            self.undo(before);
            self.runtime.requests.answers.insert(id, (header, payloads));
        }
    }

    /// The Message ID of a deferred response that can now be processed.
    fn next_waiting(&self) -> Option<u32> {
        let mut waiting = self.runtime.requests.answers.keys().copied();
        waiting.find(|id| self.record.outbound.has_room_without(Some(*id)))
    }

    /// Completes request `id` with its response.
    fn answered(&mut self, id: u32, header: &Header, payloads: &[Payload]) {
        let Some(pending) = self.complete(id) else {
            return;
        };
        if let Some(roaming) = &mut self.runtime.roaming {
            roaming.answered();
            if !matches!(pending.task, RequestKind::Mobike(_)) {
                roaming.settled();
            }
        }
        self.count_retry(&pending.task, payloads);
        // An empty exchange replicates only its Message ID, so it must change nothing else.
        if pending.task != RequestKind::Liveness {
            self.note_window_size(payloads);
        }
        if !pending.task.is_ike_rekey() {
            self.note_token(payloads);
        }
        let deleted = pending.deleted;
        match pending.task {
            RequestKind::Connect => {} // it was, or there would be no established SA
            RequestKind::Liveness => {
                self.runtime.message_ids.uncertain = false;
                self.commit_lazily();
                if std::mem::take(&mut self.runtime.confirms_child)
                    && let [only] = self.record.children()
                {
                    self.update_plane(only.spi_in);
                }
            }
            RequestKind::CreateChild(offer) => {
                self.commit();
                self.child_response(offer, payloads);
            }
            RequestKind::RekeyIke(offer) => {
                self.commit();
                self.ike_rekey_response(offer, payloads);
            }
            RequestKind::FollowUp(follow_up, key) => {
                self.commit();
                self.follow_up_response(follow_up, &key, payloads);
            }
            RequestKind::Ticket => self.note_ticket(payloads),
            RequestKind::DeleteChildren(spis) => {
                self.commit();
                self.children_deleted(&spis);
            }
            RequestKind::SyncReplayCounters(edges) => self.replay_sync_response(&edges, payloads),
            RequestKind::QcdToken | RequestKind::AskToReauthenticate => self.commit(),
            RequestKind::Redirect => self.redirect_acknowledged(),
            RequestKind::DeleteIke => {
                let reason = self.delete_reason();
                self.close(reason);
            }
            RequestKind::Mobike(asked) => {
                self.commit();
                self.mobike_response(&asked, header, payloads);
            }
        }
        self.deleted_meanwhile(&deleted);
    }

    fn request_from_peer(&mut self, message: &Message<'_>, local: SocketAddr, remote: SocketAddr) {
        if self.sync_request(message) {
            return;
        }
        let id = message.header.message_id;
        let exchange = message.header.exchange;
        if self.record.inbound.is_retransmission(id) {
            return self.retransmitted_request(message, local, remote);
        }
        let Some(ahead) = self.steps_ahead(id) else {
            return;
        };
        if exchange != ExchangeType::INFORMATIONAL && self.is_synchronising() {
            return self.ignore(Failure::Invalid("Message IDs are being synchronised"));
        }
        let payloads = match self.open_request(message, ahead) {
            Some(Ok(payloads)) => payloads,
            Some(Err(error)) => return self.malformed_request(exchange, id, error),
            None => return,
        };
        let handler = match exchange {
            ExchangeType::INFORMATIONAL => Self::informational,
            ExchangeType::CREATE_CHILD_SA if self.record.redirect.is_turned_away() => {
                let failure = Failure::Invalid("the peer uses an IKE SA that was redirected");
                let refused = Refused::new(NotifyType::NO_ADDITIONAL_SAS, failure);
                return self.refuse(exchange, id, refused);
            }
            ExchangeType::CREATE_CHILD_SA => Self::create_child_request,
            ExchangeType::IKE_FOLLOWUP_KE => Self::follow_up_request,
            _ => {
                return self.ignore(Failure::Invalid(
                    "this exchange is not allowed in the current state",
                ));
            }
        };
        self.follow(id, local, remote);
        handler(self, id, &payloads);
        self.probe_beside_answer(id);
    }

    /// Responds with the handler's result. If the handler refuses the request, its changes are
    /// rolled back first.
    pub(super) fn answer(
        &mut self,
        exchange: ExchangeType,
        id: u32,
        handler: impl FnOnce(&mut Self) -> Result<Vec<Payload>, Refused>,
    ) {
        let before = self.savepoint();
        self.commit();
        match handler(self) {
            Ok(payloads) => self.respond(exchange, id, &payloads),
            Err(refused) => {
                self.undo(before);
                self.refuse(exchange, id, refused);
            }
        }
    }

    /// Retransmits due requests, or gives up on the peer.
    pub(super) fn retransmit(&mut self) {
        let due = self.due_retransmits();
        if due.iter().any(|(_, r)| r.sent >= super::mobike::UNANSWERED) {
            self.find_paths();
        }
        for (id, repeat) in due {
            if !self.retransmit_request(id, repeat) {
                return;
            }
            if self.is_optional(id) || self.waits_for_peer() {
                let at = self.env.now + self.env.policy.retransmit.timeout * OPTIONAL_TIMEOUTS;
                let uncounted = RetransmitState { sent: 0, at };
                self.runtime.requests.retransmits.insert(id, uncounted);
                self.runtime
                    .roaming
                    .iter_mut()
                    .for_each(|roaming| roaming.answered());
            }
        }
    }
}

impl<P: AnyPhase> StepContext<'_, '_, P> {
    /// Parses a datagram, ignoring messages that this SA's peer cannot have sent.
    pub(super) fn parse<'m>(&mut self, bytes: &'m [u8]) -> Option<Message<'m>> {
        let message = match Message::parse(bytes) {
            Ok(message) => message,
            Err(error) => {
                self.ignore(Failure::Malformed(error));
                return None;
            }
        };
        if message.header.from_initiator != (self.record.role == Role::Responder) {
            self.ignore(Failure::Invalid("the Initiator flag is wrong"));
            return None;
        }
        Some(message)
    }

    /// Whether a message has both SPIs of this SA.
    pub(super) fn has_spis_of(&mut self, message: &Message<'_>) -> bool {
        let theirs = message.header;
        let ours = header(&self.record, theirs.exchange, false, 0);
        let is_same = (theirs.initiator_spi, theirs.responder_spi)
            == (ours.initiator_spi, ours.responder_spi);
        if !is_same {
            self.ignore(Failure::Invalid("the peer's SPI does not match"));
        }
        is_same
    }

    /// Decrypts a response to a pending request, ignoring late or duplicate ones.
    pub(super) fn open_response(&mut self, message: &Message<'_>) -> Option<Vec<Payload>> {
        self.record.outbound.get(message.header.message_id)?;
        match self.open(message)? {
            Ok(payloads) => {
                self.runtime.heard = self.now();
                Some(payloads)
            }
            // Only a tombstone has pending Deletes outside an established SA.
            Err(_) if self.record.phase.established().is_none() && self.is_deleting() => None,
            // An authentic but malformed response is fatal (RFC 7296 §2.21.3).
            Err(error) => {
                self.fail(Failure::Malformed(error));
                self.close(CloseReason::SetupFailed);
                None
            }
        }
    }

    fn is_deleting(&self) -> bool {
        self.record
            .outbound
            .tasks()
            .any(|task| *task == RequestKind::DeleteIke)
    }

    /// The distance of a new request beyond the known window; `None` if the peer cannot have sent
    /// it.
    pub(super) fn steps_ahead(&mut self, id: u32) -> Option<u32> {
        let ahead = self.record.inbound.ahead(id);
        let ahead = ahead.filter(|ahead| *ahead <= self.runtime.message_ids.ahead);
        if ahead.is_none() {
            self.ignore(Failure::MessageId {
                given: id,
                expected: self.record.inbound.next,
            });
        }
        ahead
    }

    /// The payloads of a new request, if it is authentic.
    pub(super) fn open_request(
        &mut self,
        message: &Message<'_>,
        ahead: u32,
    ) -> Option<Result<Vec<Payload>, ParseError>> {
        let payloads = self.open(message)?;
        self.runtime.heard = self.now();
        self.runtime.message_ids.ahead -= ahead;
        Some(payloads)
    }

    /// Answers a retransmitted request with the same bytes, whichever member serves the SA.
    pub(super) fn retransmitted_request(
        &mut self,
        message: &Message<'_>,
        local: SocketAddr,
        remote: SocketAddr,
    ) {
        let id = message.header.message_id;
        // Only the first fragment triggers the response, so that it is sent once (RFC 7383 §2.6.1).
        if let Some((number, _)) = message.protected.and_then(|p| p.fragment) {
            if number == 1 && message.protected.is_some_and(|p| self.is_authentic(&p)) {
                self.note_repetition(message.header.exchange);
                self.retransmit_response(id, local, remote);
            }
            return;
        }
        let Some(opened) = self.open(message) else {
            return;
        };
        if self.record.inbound.response(id).is_some() {
            self.note_repetition(message.header.exchange);
            return self.retransmit_response(id, local, remote);
        }
        // The response belonged to a side-effect-free exchange in an earlier epoch. Rebuild it: the
        // result is equivalent, and byte-identical if empty.
        let harmless = match (message.header.exchange, opened) {
            (ExchangeType::INFORMATIONAL, Ok(payloads)) => super::mobike::harmless(&payloads),
            _ => None,
        };
        if let Some(answer) = harmless {
            self.runtime.heard = self.now();
            self.respond(ExchangeType::INFORMATIONAL, id, &answer);
            self.commit_lazily();
        }
    }

    /// Notes that the peer has missed a response, if that response may have made a Child SA.
    fn note_repetition(&mut self, exchange: ExchangeType) {
        if exchange != ExchangeType::INFORMATIONAL {
            self.runtime.pacing.repeated_at = self.now();
        }
    }

    pub(super) fn retransmit_response(&mut self, id: u32, local: SocketAddr, remote: SocketAddr) {
        if let Some(datagrams) = self.record.inbound.response(id).cloned() {
            let ends = Endpoints {
                local,
                remote,
                transport: self.transport,
            };
            self.send_to(&datagrams, ends);
        }
    }

    /// Handles an authentic but unparsable request. An unknown critical payload fails only the
    /// exchange (RFC 7296 §2.5); anything else closes the SA (§2.21.2, §2.21.3).
    pub(super) fn malformed_request(&mut self, exchange: ExchangeType, id: u32, error: ParseError) {
        let refused = match error {
            ParseError::UnknownCritical(kind) => Refused::with_data(
                NotifyType::UNSUPPORTED_CRITICAL_PAYLOAD,
                vec![kind],
                Failure::Malformed(error),
            ),
            _ => Refused::new(NotifyType::INVALID_SYNTAX, Failure::Malformed(error)),
        };
        self.refuse(exchange, id, refused);
    }

    /// Responds with an error notify. Refusals are committed too, so that a successor cannot carry
    /// out a refused request.
    pub(super) fn refuse(&mut self, exchange: ExchangeType, id: u32, refused: Refused) {
        if exchange == ExchangeType::IKE_AUTH && refused.failure.is_local() {
            return self.stay_silent(refused.failure);
        }
        let fatal = refused.notify.kind == NotifyType::INVALID_SYNTAX
            || matches!(
                exchange,
                ExchangeType::IKE_AUTH | ExchangeType::IKE_INTERMEDIATE
            );
        self.commit();
        match refused.failure {
            Failure::Busy(why) => self.report(IkeEvent::Postponed { why }),
            failure => self.fail(failure),
        }
        self.respond(exchange, id, &[Payload::Notify(refused.notify)]);
        if fatal {
            self.close(CloseReason::SetupFailed);
        }
    }

    /// Drops an IKE_AUTH request without responding. A rejected peer may give up permanently
    /// regardless of the cause, as strongSwan does; an unanswered one retransmits and is served
    /// once the problem clears.
    pub(super) fn stay_silent(&mut self, failure: Failure) {
        let said = self.runtime.setup.unanswered.as_deref() == Some(&failure);
        if !said {
            self.runtime.setup.unanswered = Some(Box::new(failure.clone()));
            self.fail(failure);
        }
    }

    /// The requests due for retransmission.
    pub(super) fn due_retransmits(&self) -> Vec<(u32, RetransmitState)> {
        let now = self.env.now;
        let due = self
            .runtime
            .requests
            .retransmits
            .iter()
            .filter(|(_, r)| r.at <= now);
        due.map(|(id, r)| (*id, *r)).collect()
    }

    /// Retransmits a request. Returns `false` if we gave up on the peer instead.
    pub(super) fn retransmit_request(&mut self, id: u32, repeat: RetransmitState) -> bool {
        let Some(pending) = self.record.outbound.get(id) else {
            self.runtime.requests.retransmits.remove(&id);
            return true;
        };
        let datagrams = pending.datagrams.clone();
        let next = self.next_retransmit(repeat.sent + 1, &pending.task);
        let Some(next) = next.or_else(|| self.spare(repeat)) else {
            self.fail(Failure::Silent);
            self.close(CloseReason::PeerSilent);
            return false;
        };
        self.runtime.requests.retransmits.insert(id, next);
        self.send(&datagrams);
        true
    }

    /// A further retransmission after the `last`, if this member may have missed the answers.
    fn spare(&mut self, last: RetransmitState) -> Option<RetransmitState> {
        let e = self.record.phase.established()?;
        let is_over = e.has_expired(self.env.now) || e.replaced_by.is_some();
        if is_over || self.runtime.silence.tries_owed == 0 {
            return None;
        }
        self.runtime.silence.was_spared = true;
        let at = self.env.now + self.env.policy.retransmit.timeout * OPTIONAL_TIMEOUTS;
        Some(RetransmitState { at, ..last })
    }

    /// The retransmission state after transmission number `sent`; `None` if we should give up on
    /// the peer.
    fn next_retransmit(&self, sent: u32, task: &RequestKind) -> Option<RetransmitState> {
        let now = self.env.now;
        let times = self.env.policy.retransmit;
        let last = times.tries + 2;
        // Each path of a search restarts the retransmission schedule, so the search has its own
        // time limit.
        let limit = self
            .runtime
            .roaming
            .as_ref()
            .and_then(|r| r.search_ends_at());
        let sent = match limit {
            Some(limit) if limit <= now => last + 1,
            _ => sent,
        };
        let after = |sent, wait| {
            let limit = limit.filter(|limit| *limit > now);
            let at = limit.map_or(now + wait, |limit| limit.min(now + wait));
            Some(RetransmitState { sent, at })
        };
        if let Some(wait) = times.wait(sent) {
            return after(sent, wait);
        }
        let e = self.record.phase.established()?;
        // The peer may have come back during the last and longest timeout, so try once more.
        if sent <= last {
            return after(sent, times.timeout);
        }
        // A peer that we hear from is alive, and an unanswered liveness check or redirect must not
        // close a working SA (RFC 7296 §2.4). This never extends key lifetimes, though.
        let longest = times.wait(times.tries + 1)?;
        let is_optional = task.is_probe() || *task == RequestKind::Redirect;
        let lives = is_optional && self.runtime.heard + longest > now;
        if lives && !e.has_expired(now) {
            return after(last - 1, longest);
        }
        None
    }
}
