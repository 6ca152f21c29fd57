//! Additional key exchanges before IKE_AUTH: one IKE_INTERMEDIATE for each (RFC 9242, RFC 9370
//! §2.2.2).
//!
//! IKE_SA_INIT fixes the number of exchanges, so a peer cannot force more. Each is committed with
//! its keys before it is answered, so a successor can continue with the next.
//!
//! As responder, we delegate the computation to the caller ([`Question::KeyExchange`]): the peer is
//! unauthenticated, and it can take milliseconds.

use super::{
    Failure, Question,
    auth::PendingAuth,
    context::{Refused, StepContext, find_error, header, only},
};
use crate::{
    crypto::{self, BadPublicValue, Group, KeyPair, NoncesAndSpis},
    policy::Connection,
    record::{AuthParams, Intermediate, Negotiated, Phase, RequestKind},
    wire::{self, ExchangeType, KeyExchange, Message, ParseError, Payload},
};
use evergate_model::Secret;
use std::net::SocketAddr;

/// The payloads of an authentic message, if they are well-formed.
type Opened = Result<Vec<Payload>, ParseError>;

/// A request that waits for our part of its key exchange.
#[derive(Debug)]
pub(super) struct PendingIntermediate {
    /// Its Message ID.
    id: u32,
    /// The request's octets covered by AUTH.
    octets: Vec<u8>,
    local: SocketAddr,
    remote: SocketAddr,
}

/// Our public value and the shared secret.
pub(super) type KeOutput = (Vec<u8>, Secret);

/// The octets of an exchange's two messages covered by AUTH.
struct IntAuthOctets {
    request: Vec<u8>,
    response: Vec<u8>,
}

impl Negotiated {
    /// The method of the next additional key exchange, if any remains.
    pub(super) fn next_exchange(&self) -> Option<Group> {
        if self.resumes.is_some() {
            return None;
        }
        let done = usize::try_from(self.intermediates.done).ok()?;
        self.suite.additional.methods().nth(done)
    }

    /// The Message ID of the first IKE_AUTH (RFC 9242 §3.2).
    pub(super) fn auth_id(&self) -> u32 {
        1 + self.intermediates.done
    }

    /// The IntAuth suffix of the signed octets (RFC 9242 §3.3.2); empty without IKE_INTERMEDIATE.
    pub(super) fn int_auth(&self) -> Vec<u8> {
        let done = &self.intermediates;
        if done.done == 0 {
            return Vec::new();
        }
        let (i, r) = (done.auth_i.expose(), done.auth_r.expose());
        [i, r, &self.auth_id().to_be_bytes()].concat()
    }

    /// Completes an exchange: adds both messages to IntAuth under the current keys, then derives
    /// new keys.
    fn advance(&mut self, octets: &IntAuthOctets, shared: &Secret, (spi_i, spi_r): (u64, u64)) {
        let prf = self.suite.prf;
        let done = &mut self.intermediates;
        let chain = |key: &Secret, before: &Secret, octets: &[u8]| {
            prf.compute(key.expose(), &[before.expose(), octets])
        };
        done.auth_i = chain(&self.keys.pi, &done.auth_i, &octets.request);
        done.auth_r = chain(&self.keys.pr, &done.auth_r, &octets.response);
        done.done += 1;
        let exchanged = NoncesAndSpis {
            nonce_i: &self.nonce_i,
            nonce_r: &self.nonce_r,
            spi_i,
            spi_r,
        };
        let keys = self.keys.updated(self.suite, shared, exchanged);
        done.previous = Some(std::mem::replace(&mut self.keys, keys));
    }
}

/// The KE payload of an additional key exchange.
fn ke(group: Group, data: Vec<u8>) -> Payload {
    Payload::Ke(KeyExchange {
        group: group.id(),
        data,
    })
}

impl StepContext<'_, '_> {
    /// The octets of our message covered by AUTH.
    fn own_octets(&self, is_response: bool, id: u32, payloads: &[Payload]) -> Vec<u8> {
        let header = header(
            &self.record,
            ExchangeType::IKE_INTERMEDIATE,
            is_response,
            id,
        );
        let (first, chain) = wire::emit_chain(payloads);
        crypto::intermediate_octets(&crypto::associated_data(&header, first), &chain)
    }

    /// Opens the peer's message, returning the octets covered by AUTH and the payloads.
    fn open_intermediate(&mut self, message: &Message<'_>) -> Option<(Vec<u8>, Opened)> {
        let (first, content) = self.open_whole(message)?;
        let payloads = crypto::parse_content(first, &content);
        let octets = match &message.protected {
            Some(p) if p.fragment.is_none() => crypto::intermediate_octets(p.associated, &content),
            // Treat it as unfragmented (RFC 9242 §3.3.2).
            _ => {
                let associated = crypto::associated_data(&message.header, first);
                crypto::intermediate_octets(&associated, &content)
            }
        };
        Some((octets, payloads))
    }

    fn spis(&self) -> (u64, u64) {
        let h = header(&self.record, ExchangeType::IKE_INTERMEDIATE, false, 0);
        (h.initiator_spi, h.responder_spi)
    }

    // ---- as responder ----

    /// Handles the peer's IKE_INTERMEDIATE request.
    pub(super) fn intermediate_request(
        &mut self,
        message: &Message<'_>,
        local: SocketAddr,
        remote: SocketAddr,
    ) {
        if self.session.setup.pending_auth.is_some() {
            return; // the same request again, while the answer to it is being computed
        }
        let id = message.header.message_id;
        let Some((octets, payloads)) = self.open_intermediate(message) else {
            return;
        };
        self.session.heard = self.now();
        let payloads = match payloads {
            Ok(payloads) => payloads,
            Err(error) => {
                return self.malformed_request(ExchangeType::IKE_INTERMEDIATE, id, error);
            }
        };
        match self.agreed_exchange(&payloads) {
            Ok(question) => {
                self.ask(question);
                self.suspend(PendingAuth::Exchanging(PendingIntermediate {
                    id,
                    octets,
                    local,
                    remote,
                }));
            }
            Err(refused) => {
                self.heard_before_auth(local, remote);
                self.refuse(ExchangeType::IKE_INTERMEDIATE, id, refused);
            }
        }
    }

    /// Builds the key exchange request for the caller, if the peer used the expected method.
    fn agreed_exchange(&self, payloads: &[Payload]) -> Result<Question, Refused> {
        let Phase::HalfOpen(half) = &self.record.phase else {
            return Err(Refused::syntax("IKE_INTERMEDIATE after IKE_AUTH"));
        };
        let next = half.negotiated.next_exchange();
        let group = next.ok_or_else(|| Refused::syntax("a key exchange that was not agreed on"))?;
        let theirs = only!(payloads, Ke).map_err(Refused::syntax)?;
        if theirs.group != group.id() {
            return Err(Refused::syntax("a key exchange with the wrong method"));
        }
        let theirs = theirs.data.clone();
        Ok(Question::KeyExchange { group, theirs })
    }

    /// Handles the key exchange result. If the caller was too busy, the request is dropped and the
    /// peer retransmits it.
    pub(super) fn exchanged(
        &mut self,
        waiting: PendingIntermediate,
        answer: Option<Result<KeOutput, BadPublicValue>>,
    ) {
        let Some(answer) = answer else {
            return;
        };
        self.arrived = Some((waiting.local, waiting.remote));
        self.heard_before_auth(waiting.local, waiting.remote);
        if let Err(refused) = self.answer_intermediate(waiting.id, waiting.octets, answer) {
            self.refuse(ExchangeType::IKE_INTERMEDIATE, waiting.id, refused);
        }
    }

    fn answer_intermediate(
        &mut self,
        id: u32,
        request: Vec<u8>,
        answer: Result<KeOutput, BadPublicValue>,
    ) -> Result<(), Refused> {
        let (public, shared) = answer.map_err(|e| Refused::syntax_because(e.into()))?;
        let Phase::HalfOpen(half) = &self.record.phase else {
            return Ok(());
        };
        let mut negotiated = half.negotiated.clone();
        let Some(group) = negotiated.next_exchange() else {
            return Ok(());
        };
        let answer = [ke(group, public)];
        let octets = IntAuthOctets {
            request,
            response: self.own_octets(true, id, &answer),
        };
        negotiated.advance(&octets, &shared, self.spis());
        self.commit();
        // Still under the keys that protected the request.
        self.respond(ExchangeType::IKE_INTERMEDIATE, id, &answer);
        if let Phase::HalfOpen(half) = &mut self.record.phase {
            half.negotiated = negotiated;
        }
        Ok(())
    }

    // ---- as initiator ----

    /// Continues with the next additional key exchange, or with IKE_AUTH.
    pub(super) fn proceed_to_auth(
        &mut self,
        config: &Connection,
        negotiated: Negotiated,
        intent: AuthParams,
    ) {
        let Some(group) = negotiated.next_exchange() else {
            self.prepare_auth(negotiated, intent);
            return self.auth_start(config);
        };
        let key = KeyPair::generate(group, self.env.rng);
        let payloads = [ke(group, key.public().to_vec())];
        self.session.requests.forget();
        self.record.outbound.restart(negotiated.auth_id());
        self.record.phase = Phase::Intermediate(Box::new(Intermediate {
            negotiated,
            intent,
            key,
        }));
        self.request(
            ExchangeType::IKE_INTERMEDIATE,
            &payloads,
            RequestKind::Connect,
        );
        self.commit();
    }

    /// Handles the response to our IKE_INTERMEDIATE.
    pub(super) fn intermediate_response(&mut self, message: &Message<'_>) {
        let Phase::Intermediate(state) = &self.record.phase else {
            return;
        };
        let state = (**state).clone();
        let Some((octets, payloads)) = self.open_intermediate(message) else {
            return;
        };
        self.session.heard = self.now();
        let Some(pending) = self.complete(message.header.message_id) else {
            return;
        };
        let policy = self.env.policy;
        let Some(config) = policy.connection(&self.record.connection) else {
            return self.give_up(Failure::Unconfigured(self.record.connection.clone()));
        };
        let payloads = match payloads {
            Ok(payloads) => payloads,
            Err(error) => return self.give_up(Failure::Malformed(error)),
        };
        match self.complete_intermediate(pending.id, &state, octets, &payloads) {
            Ok(negotiated) => self.proceed_to_auth(config, negotiated, state.intent),
            Err(failure) => self.give_up(failure),
        }
    }

    fn complete_intermediate(
        &self,
        id: u32,
        state: &Intermediate,
        response: Vec<u8>,
        payloads: &[Payload],
    ) -> Result<Negotiated, Failure> {
        if let Some(error) = find_error(payloads) {
            return Err(Failure::PeerRefused(error.kind));
        }
        let theirs = only!(payloads, Ke).map_err(Failure::Invalid)?;
        let group = state.key.group();
        if theirs.group != group.id() {
            return Err(Failure::Invalid("a key exchange with the wrong method"));
        }
        let shared = state.key.agree(&theirs.data)?;
        let ours = [ke(group, state.key.public().to_vec())];
        let octets = IntAuthOctets {
            request: self.own_octets(false, id, &ours),
            response,
        };
        let mut negotiated = state.negotiated.clone();
        negotiated.advance(&octets, &shared, self.spis());
        Ok(negotiated)
    }
}
