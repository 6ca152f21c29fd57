//! Steps of an IKE SA that is not established: either being set up, or closed and kept for
//! retransmissions.

use super::{Effect, Failure, Input, SaCommand, Step, auth::AuthInput, context::StepContext};
use crate::{
    crypto,
    record::{CloseReason, Phase},
    wire::{ExchangeType, Message},
};
use std::{net::SocketAddr, time::Duration};

/// Upper bound on a peer's retransmission interval; strongSwan's is 42 s.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

impl StepContext<'_, '_> {
    /// Handles an input.
    pub(super) fn step(mut self, input: Input<'_>) -> Step {
        match input {
            Input::Datagram { bytes, ends } => {
                self.transport = ends.transport;
                self.datagram(bytes, ends.local, ends.remote);
            }
            Input::Timeout => self.timeout(),
            Input::TicketSpent => self.reject_duplicate(super::TicketError::Spent.into()),
            Input::NotUnique(kept) => self.not_unique(kept),
            Input::Addresses(leased) => self.resume_exchange(AuthInput::Leased(leased)),
            Input::Verified(answer) => self.resume_exchange(AuthInput::Verified(answer)),
            Input::Revalidated(status) => self.resume_exchange(AuthInput::Revalidated(status)),
            Input::Signed(signature) => self.resume_exchange(AuthInput::Signed(signature)),
            Input::Eap(answer) => self.resume_exchange(AuthInput::Eap(*answer)),
            Input::Exchanged(answer) => self.resume_exchange(AuthInput::Exchanged(answer)),
            Input::Placed(to) => self.resume_exchange(AuthInput::Placed(to)),
            Input::Located(pairs) => self.resume_exchange(AuthInput::Located(pairs)),
            Input::Recognized(own) => self.resume_exchange(AuthInput::Recognized(own)),
            Input::Command(command) => self.command(command),
            Input::Connected { local, remote } => {
                if self.uses_connection(local, remote) {
                    self.make_retransmits_due();
                    self.retransmit();
                }
            }
            // These apply only to established SAs.
            Input::Exists(..) | Input::Replacement(_) | Input::Roam(_) | Input::EspFrom(..) => {}
        }
        match self.authenticated.take() {
            Some(authenticated) => self.establish(authenticated).conclude(),
            None => self.finish(),
        }
    }

    fn datagram(&mut self, bytes: &[u8], local: SocketAddr, remote: SocketAddr) {
        let Some(message) = self.parse(bytes) else {
            return;
        };
        if matches!(self.record.phase, Phase::InitSent(_)) {
            return self.init_response(&message, bytes, local, remote);
        }
        if !self.has_spis_of(&message) {
            return;
        }
        if message.header.is_response {
            self.response(&message);
        } else {
            self.arrived = Some((local, remote));
            self.request_from_peer(&message, local, remote);
        }
    }

    fn response(&mut self, message: &Message<'_>) {
        let id = message.header.message_id;
        if matches!(self.record.phase, Phase::Intermediate(_)) {
            if self.record.outbound.get(id).is_some() {
                self.intermediate_response(message);
            }
            return;
        }
        let Some(payloads) = self.open_response(message) else {
            return;
        };
        if matches!(self.record.phase, Phase::Closed(_)) {
            return self.farewell_answered(id);
        }
        // A duplicate may arrive while the response is still being verified.
        if self.runtime.setup.pending_auth.is_none() && self.complete(id).is_some() {
            self.auth_response(payloads);
        }
    }

    fn request_from_peer(&mut self, message: &Message<'_>, local: SocketAddr, remote: SocketAddr) {
        let id = message.header.message_id;
        let exchange = message.header.exchange;
        if self.record.inbound.is_retransmission(id) {
            return self.repeated_while_set_up(message, local, remote);
        }
        let Some(ahead) = self.steps_ahead(id) else {
            return;
        };
        let is_half_open = matches!(self.record.phase, Phase::HalfOpen(_));
        if is_half_open && self.transport != self.record.path.transport {
            // An SA keeps its initial transport until MOBIKE changes it (RFC 9329 §5).
            return self.ignore(Failure::Invalid("the transport changed"));
        }
        if is_half_open && exchange == ExchangeType::IKE_INTERMEDIATE {
            return self.intermediate_request(message, local, remote);
        }
        match (self.open_request(message, ahead), is_half_open, exchange) {
            (None, ..) => {}
            (Some(Ok(payloads)), true, ExchangeType::IKE_AUTH) => {
                self.auth_request(payloads, local, remote);
            }
            (Some(Ok(payloads)), true, ExchangeType::INFORMATIONAL) if self.login().is_some() => {
                self.login_abandoned(id, &payloads);
            }
            (Some(Ok(_)), ..) if self.withholds_token() => {
                self.ignore(Failure::Invalid("we have given up on this SA"));
                self.effects.push(Effect::Forget);
            }
            (Some(Ok(_)), ..) => {
                self.ignore(Failure::Invalid(
                    "this exchange is not allowed in the current state",
                ));
            }
            (Some(Err(_)), ..) if matches!(self.record.phase, Phase::Closed(_)) => {}
            (Some(Err(error)), ..) => {
                self.malformed_request(exchange, id, error);
                // Each refusal is committed, so a peer that has not authenticated gets only one.
                if !self.is_closed() {
                    self.close(CloseReason::SetupFailed);
                }
            }
        }
    }

    /// Handles a retransmitted request, which may be IKE_SA_INIT or protected with the previous
    /// keys.
    fn repeated_while_set_up(
        &mut self,
        message: &Message<'_>,
        local: SocketAddr,
        remote: SocketAddr,
    ) {
        let id = message.header.message_id;
        let is_init = message.header.exchange.is_first();
        if is_init && matches!(self.record.phase, Phase::HalfOpen(_)) {
            return self.retransmit_response(id, local, remote);
        }
        if self.is_repeated_intermediate(message) {
            let fragment = message.protected.and_then(|p| p.fragment);
            if fragment.is_none_or(|(number, _)| number == 1) {
                self.retransmit_response(id, local, remote);
            }
            return;
        }
        self.retransmitted_request(message, local, remote);
    }

    /// Whether this is a retransmission of the last IKE_INTERMEDIATE request, which uses the
    /// previous keys.
    fn is_repeated_intermediate(&self, message: &Message<'_>) -> bool {
        let Phase::HalfOpen(half) = &self.record.phase else {
            return false;
        };
        let (Some(keys), Some(protected)) =
            (&half.negotiated.intermediates.previous, &message.protected)
        else {
            return false;
        };
        let cipher = half.negotiated.suite.cipher();
        message.header.exchange == ExchangeType::IKE_INTERMEDIATE
            && crypto::open_content(cipher, self.opening_key(keys), protected).is_ok()
    }

    /// Extends the half-open SA of a verified peer that is waiting on us, for as long as it
    /// retransmits.
    pub(super) fn keep_waiting(&mut self) {
        let until = self.env.now + LONGEST_PAUSE;
        if let Phase::HalfOpen(half) = &mut self.record.phase {
            half.expires_at = half.expires_at.max(until);
            self.commit_lazily();
        }
    }

    fn timeout(&mut self) {
        let now = self.env.now;
        self.runtime.reassembly.expire(now);
        self.retransmit();
        // Setup messages keep the NAT mapping open, so only reschedule the keepalive.
        self.is_keepalive_due();
        let is_over = match &self.record.phase {
            Phase::HalfOpen(half) => half.expires_at <= now,
            Phase::Closed(closed) => closed.expires_at <= now,
            _ => false,
        };
        if is_over {
            self.login_expired();
            self.effects.push(Effect::Forget);
        }
    }

    /// Retransmits due requests, tries the peer's next address, or gives up.
    fn retransmit(&mut self) {
        if matches!(self.record.phase, Phase::Closed(_)) {
            return self.retransmit_farewell();
        }
        for (id, repeat) in self.due_retransmits() {
            if repeat.sent >= self.tries_per_address() {
                if self.record.is_trying_other_gateway() {
                    // Give up early, because the old SA cannot be rekeyed meanwhile.
                    return self.give_up(Failure::Silent);
                }
                if self.try_next_address(Failure::Silent).is_ok() {
                    return;
                }
            }
            if !self.retransmit_request(id, repeat) {
                return self.effects.push(Effect::Forget);
            }
        }
    }

    /// Handles a command.
    fn command(&mut self, command: SaCommand) {
        match (command, &self.record.phase) {
            (SaCommand::NotUnique, _) => self.reject_duplicate(Failure::NotUnique),
            (SaCommand::CreateChildFor(name, flow), _) => self.runtime.want_flow(name, flow),
            (
                SaCommand::EndChild(..)
                | SaCommand::Retire
                | SaCommand::InvalidSpiHint
                | SaCommand::VolumeLimit(_)
                | SaCommand::ProveAlive
                | SaCommand::ConfirmChild
                | SaCommand::CheckUniqueness(_),
                _,
            ) => {}
            (SaCommand::End(_), Phase::Closed(_)) => {}
            (_, Phase::Closed(_)) => self.fail(Failure::SA_CLOSED),
            (SaCommand::Delete, _) => self.abort(CloseReason::DeletedByUs),
            (SaCommand::End(deadline), _) => self.abort(deadline.reason),
            (SaCommand::CreateChild(name), phase) if phase.first_child().is_some() => {
                self.join_attempt(name);
            }
            _ => self.fail(Failure::Command("the SA is not established yet")),
        }
    }

    /// Ends an SA that is not established, and so needs no Delete.
    fn abort(&mut self, reason: CloseReason) {
        self.close(reason);
        self.effects.push(Effect::Forget);
    }

    /// Adds a child to our attempt. The requester expects the peer to be reachable now, so an
    /// unanswered first message gets its full retransmission schedule again.
    fn join_attempt(&mut self, name: String) {
        if matches!(self.record.phase, Phase::InitSent(_)) {
            self.make_retransmits_due();
            let repeats = self.runtime.requests.retransmits.values_mut();
            repeats.for_each(|repeat| repeat.sent = 0);
        }
        if self.record.phase.first_child() != Some(name.as_str()) {
            self.runtime.commands.enqueue(SaCommand::CreateChild(name));
        }
    }
}
