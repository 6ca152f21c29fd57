//! IKE_INTERMEDIATE (RFC 9242): one exchange before IKE_AUTH for each additional key exchange (RFC
//! 9370 §2.2.2). The last also carries a PPK (RFC 9867) and a long list of authentication methods
//! (RFC 9593), which get an exchange of their own if there is none.
//!
//! IKE_SA_INIT bounds the number of exchanges, so a peer cannot force more. Each is committed with
//! its keys before it is answered, so a successor can continue with the next.
//!
//! As responder, we delegate the computation to the caller ([`Question::KeyExchange`]): the peer is
//! unauthenticated, and it can take milliseconds.

use super::{
    Failure, Question,
    auth::{PendingAuth, methods, ppk_intermediate},
    context::{Refused, StepContext, at_most_one, find_error, find_notify, header, notify, only},
};
use crate::{
    crypto::{self, BadPublicValue, Group, KeyPair, NoncesAndSpis},
    policy::Connection,
    record::{
        AuthParams, Intermediate, IntermediatePpk, Intermediates, Negotiated, Phase, RequestKind,
        UsedPpk,
    },
    wire::{self, ExchangeType, KeyExchange, Message, NotifyType, ParseError, Payload},
};
use evergate_model::Secret;
use std::net::SocketAddr;

evergate_catalog::limits! {
    /// IKE_INTERMEDIATE exchanges without a key exchange. One for authentication methods and one
    /// for a PPK; each costs a commit.
    const MAX_EXTRA_EXCHANGES: usize = 2;
}

/// The payloads of an authentic message, if they are well-formed.
type Opened = Result<Vec<Payload>, ParseError>;

/// A request, which may have to wait for our part of its key exchange.
#[derive(Debug)]
pub(super) struct PendingIntermediate {
    /// The request's Message ID.
    id: u32,
    /// The request's octets covered by AUTH.
    octets: Vec<u8>,
    payloads: Vec<Payload>,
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

fn is_announced(payloads: &[Payload]) -> bool {
    find_notify(payloads, NotifyType::INTERMEDIATE_EXCHANGE_SUPPORTED).is_some()
}

impl Intermediates {
    /// The state before the first exchange, given the payloads of the IKE_SA_INIT response.
    pub(super) fn planned_by(response: &[Payload]) -> Self {
        if !is_announced(response) {
            return Self::default();
        }
        Self {
            ppk: ppk_intermediate::agreed(response),
            methods_follow: methods::is_deferred(response),
            ..Self::default()
        }
    }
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

    /// Whether no key exchange is left after the next IKE_INTERMEDIATE.
    fn next_is_last(&self) -> bool {
        self.intermediates.done as usize + 1 >= self.suite.additional.methods().count()
    }

    /// Whether the initiator may have another exchange without a key exchange.
    fn allows_extra_exchange(&self) -> bool {
        let all = self.suite.additional.methods().count() + MAX_EXTRA_EXCHANGES;
        (self.intermediates.done as usize) < all
            && Message::parse(&self.init_response).is_ok_and(|m| is_announced(&m.payloads))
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
        let i = done.auth_i.expose();
        let r = done.auth_r.expose();
        [i, r, &self.auth_id().to_be_bytes()].concat()
    }

    /// Completes an exchange: adds both messages to IntAuth under the current keys, then derives
    /// new keys from its shared secret, and after that from its PPK (RFC 9867 §3.1.1).
    fn advance(
        &mut self,
        octets: &IntAuthOctets,
        (shared, ppk): (Option<&Secret>, Option<&Secret>),
        (spi_i, spi_r): (u64, u64),
    ) {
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
        done.previous = Some(self.keys.clone());
        if let Some(shared) = shared {
            self.keys = self.keys.updated(self.suite, shared, exchanged);
        }
        if let Some(ppk) = ppk {
            self.keys = self.keys.renewed_with_ppk(self.suite, ppk, exchanged);
            done.ppk = IntermediatePpk::Mixed;
            self.ppk = Some(UsedPpk::new(ppk, true));
        }
    }
}

/// The KE payload of an additional key exchange.
fn ke(group: Group, data: Vec<u8>) -> Payload {
    Payload::Ke(KeyExchange {
        group: group.id(),
        data,
    })
}

impl Intermediate {
    /// The payloads of our request.
    fn payloads(&self) -> Vec<Payload> {
        let key = self.key.iter();
        let mut payloads: Vec<_> = key
            .map(|key| ke(key.group(), key.public().to_vec()))
            .collect();
        if let IntermediatePpk::Agreed(kind) = self.negotiated.intermediates.ppk {
            payloads.extend(self.ppk_offer.clone().map(|offer| notify(kind, offer)));
        }
        payloads
    }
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

    /// The SPIs of initiator and responder.
    pub(super) fn spis(&self) -> (u64, u64) {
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
        if self.runtime.setup.pending_auth.is_some() {
            return; // the same request again, while the answer to it is being computed
        }
        let id = message.header.message_id;
        let Some((octets, payloads)) = self.open_intermediate(message) else {
            return;
        };
        self.runtime.heard = self.now();
        let payloads = match payloads {
            Ok(payloads) => payloads,
            Err(error) => {
                return self.malformed_request(ExchangeType::IKE_INTERMEDIATE, id, error);
            }
        };
        let agreed = self.agreed_exchange(&payloads);
        let request = PendingIntermediate {
            id,
            octets,
            payloads,
            local,
            remote,
        };
        match agreed {
            Ok(Some(question)) => {
                self.ask(question);
                self.suspend(PendingAuth::Exchanging(request));
            }
            Ok(None) => self.conclude_intermediate(request, Ok(None)),
            Err(refused) => self.conclude_intermediate(request, Err(refused)),
        }
    }

    /// Checks that this exchange is due, and builds the request for its key exchange, if any.
    fn agreed_exchange(&self, payloads: &[Payload]) -> Result<Option<Question>, Refused> {
        let negotiated = match &self.record.phase {
            Phase::HalfOpen(half) if half.rounds.done == 0 && half.rounds.login.is_none() => {
                &half.negotiated
            }
            _ => return Err(Refused::syntax("IKE_INTERMEDIATE after IKE_AUTH")),
        };
        let theirs = at_most_one!(payloads, Ke).map_err(Refused::syntax)?;
        match (negotiated.next_exchange(), theirs) {
            (Some(group), Some(theirs)) if theirs.group == group.id() => {
                let theirs = theirs.data.clone();
                Ok(Some(Question::KeyExchange { group, theirs }))
            }
            (Some(_), Some(_)) => Err(Refused::syntax("a key exchange with the wrong method")),
            (Some(_), None) => Err(Refused::syntax("no Ke payload")),
            (None, Some(_)) => Err(Refused::syntax("a key exchange that was not agreed on")),
            (None, None) if negotiated.allows_extra_exchange() => Ok(None),
            (None, None) => Err(Refused::syntax(
                "an IKE_INTERMEDIATE that was not agreed on",
            )),
        }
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
        let answer = answer.map_err(|e| Refused::syntax_because(e.into()));
        self.conclude_intermediate(waiting, answer.map(Some));
    }

    /// Answers or refuses a request, given the result of its key exchange if it has one.
    fn conclude_intermediate(
        &mut self,
        request: PendingIntermediate,
        exchanged: Result<Option<KeOutput>, Refused>,
    ) {
        let id = request.id;
        self.heard_before_auth(request.local, request.remote);
        if let Err(refused) = exchanged.and_then(|ke| self.answer_intermediate(request, ke)) {
            self.refuse(ExchangeType::IKE_INTERMEDIATE, id, refused);
        }
    }

    fn answer_intermediate(
        &mut self,
        request: PendingIntermediate,
        exchanged: Option<KeOutput>,
    ) -> Result<(), Refused> {
        let Phase::HalfOpen(half) = &self.record.phase else {
            return Ok(());
        };
        let mut negotiated = half.negotiated.clone();
        let (public, shared) = exchanged.unzip();
        let ours = negotiated.next_exchange().zip(public);
        let mut answer = Vec::from_iter(ours.map(|(group, public)| ke(group, public)));
        let mut ppk = None;
        if negotiated.next_is_last() {
            if let Some((secret, named)) = self.select_ppk(&negotiated, &request.payloads)? {
                ppk = Some(secret);
                answer.push(named);
            }
            if std::mem::take(&mut negotiated.intermediates.methods_follow) {
                let policy = self.env.policy;
                let path = self.record.path;
                let candidates = policy.distinct_candidates(path.local, path.remote);
                answer.extend(methods::announcement(candidates));
            }
        }
        negotiated.intermediates.peer_methods = methods::of_peer(&negotiated, &request.payloads);
        let octets = IntAuthOctets {
            request: request.octets,
            response: self.own_octets(true, request.id, &answer),
        };
        negotiated.advance(&octets, (shared.as_ref(), ppk), self.spis());
        self.commit();
        // Still under the keys that protected the request.
        self.respond(ExchangeType::IKE_INTERMEDIATE, request.id, &answer);
        if let Phase::HalfOpen(half) = &mut self.record.phase {
            half.negotiated = negotiated;
        }
        Ok(())
    }

    // ---- as initiator ----

    /// Continues with the next IKE_INTERMEDIATE, or with IKE_AUTH.
    pub(super) fn proceed_to_auth(
        &mut self,
        config: &Connection,
        negotiated: Negotiated,
        intent: AuthParams,
    ) {
        let group = negotiated.next_exchange();
        let left = &negotiated.intermediates;
        let offers_ppk = matches!(left.ppk, IntermediatePpk::Agreed(_));
        // Libreswan computes AUTH as if an exchange that it has announced had taken place.
        let is_expected = left.done == 0 && negotiated.allows_extra_exchange();
        if group.is_none() && !offers_ppk && !left.methods_follow && !is_expected {
            self.prepare_auth(negotiated, intent);
            return self.auth_start(config);
        }
        let ppk_offer = match offers_ppk && negotiated.next_is_last() {
            true => self.ppk_offer(config, &negotiated),
            false => None,
        };
        self.runtime.requests.forget();
        self.record.outbound.restart(negotiated.auth_id());
        let state = Intermediate {
            negotiated,
            intent,
            key: group.map(|group| KeyPair::generate(group, self.env.rng)),
            ppk_offer,
        };
        let payloads = state.payloads();
        self.record.phase = Phase::Intermediate(Box::new(state));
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
        self.runtime.heard = self.now();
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
        let shared = state.key.as_ref().map(|key| shared_secret(key, payloads));
        let shared = shared.transpose()?;
        let ppk = match &state.ppk_offer {
            Some(offer) => self.selected_ppk(&state.negotiated, offer, payloads)?,
            None => None,
        };
        let octets = IntAuthOctets {
            request: self.own_octets(false, id, &state.payloads()),
            response,
        };
        let mut negotiated = state.negotiated.clone();
        negotiated.intermediates.peer_methods = methods::of_peer(&negotiated, payloads);
        if negotiated.next_is_last() {
            // Neither is requested twice, regardless of the response.
            negotiated.intermediates.ppk = IntermediatePpk::Unused;
            negotiated.intermediates.methods_follow = false;
        }
        negotiated.advance(&octets, (shared.as_ref(), ppk), self.spis());
        Ok(negotiated)
    }
}

/// The secret of our key exchange, from the payloads of the response.
fn shared_secret(key: &KeyPair, payloads: &[Payload]) -> Result<Secret, Failure> {
    let theirs = only!(payloads, Ke).map_err(Failure::Invalid)?;
    if theirs.group != key.group().id() {
        return Err(Failure::Invalid("a key exchange with the wrong method"));
    }
    Ok(key.agree(&theirs.data)?)
}
