//! Our own login, as initiator.

use super::{
    MAX_EAP_EXCHANGES, is_same_auth, login_failure, msk_auth, packet_in, tls_verification,
};
use crate::{
    eap::{EapAnswer, LoginFailure},
    identity::Identity,
    policy::{Connection, LocalEap},
    record::{AuthSent, OwnLogin, Phase, RequestKind},
    sa::{
        Failure, Question,
        auth::{AuthInput, Authenticated, PendingAuth, octets_of_initiator, octets_of_responder},
        context::{StepContext, find_error, only},
    },
    wire::{self, ExchangeType, Payload},
};
use evergate_eap::{EapError, Peer, PeerEvent, PeerSettings, TlsRole, TlsTurn};
use evergate_model::Secret;

/// A response that waits for the caller, with the state that our next request will commit.
#[derive(Debug)]
pub(in crate::sa) struct PendingOwnLogin {
    state: AuthSent,
    peer: Peer,
    /// The TLS output to send once the server's certificate is accepted.
    turn: Option<TlsTurn>,
}

/// The next thing to do for a response.
enum Next {
    /// Send this EAP packet.
    Send(Vec<u8>),
    Ask(Question),
    /// Send AUTH with this MSK.
    Finish(Secret),
}

impl AuthSent {
    /// Our EAP settings, if we log in by EAP in the current round.
    pub(in crate::sa) fn eap<'c>(&self, config: &'c Connection) -> Option<&'c LocalEap> {
        let applies = self.rounds.ours() && self.negotiated.resumes.is_none();
        config
            .local_auth(self.rounds.current())
            .eap()
            .filter(|_| applies)
    }

    /// Whether EAP has to authenticate the responder too (RFC 5998).
    pub(in crate::sa) fn is_eap_only(&self, config: &Connection) -> bool {
        self.eap(config).is_some() && config.auth.remote.eap().is_some()
    }

    /// Whether our AUTH payload, which names the PPK, is yet to be sent (RFC 8784 §3).
    pub(in crate::sa) fn awaits_msk(&self, config: &Connection) -> bool {
        let has_msk = matches!(
            self.rounds.own_login.as_deref(),
            Some(OwnLogin::Succeeded(_))
        );
        self.eap(config).is_some() && !has_msk
    }
}

impl<'e> StepContext<'_, 'e> {
    /// Handles a response in our EAP round, once the responder's own AUTH is dealt with.
    pub(in crate::sa) fn own_login_response(
        &mut self,
        config: &'e Connection,
        state: AuthSent,
        payloads: Vec<Payload>,
    ) {
        let has_more = |p: &Payload| matches!(p, Payload::Eap(_) | Payload::Auth(_));
        if let Some(error) = find_error(&payloads).filter(|_| !payloads.iter().any(has_more)) {
            return self.give_up(Failure::PeerRefused(error.kind));
        }
        let peer = match state.rounds.own_login.as_deref().cloned() {
            Some(OwnLogin::Succeeded(msk)) => {
                return self.final_response(config, state, &msk, payloads);
            }
            Some(OwnLogin::Running(peer)) => peer,
            None => Peer::default(),
        };
        let turn = None;
        let mut login = PendingOwnLogin { state, peer, turn };
        let next = self.eap_request(config, &mut login, &payloads);
        self.continue_own_login(config, login, next);
    }

    fn eap_request(
        &mut self,
        config: &Connection,
        PendingOwnLogin { state, peer, .. }: &mut PendingOwnLogin,
        payloads: &[Payload],
    ) -> Result<Next, LoginFailure> {
        if state.rounds.eap_exchanges >= MAX_EAP_EXCHANGES {
            return Err(LoginFailure::Endless);
        }
        let eap = state.eap(config).ok_or(LoginFailure::Interrupted)?;
        let mut methods = eap.methods.clone();
        methods.retain(|method| !state.is_eap_only(config) || method.kind().is_safe_alone());
        let own_id = state.local_id.to_wire().data;
        let settings = PeerSettings {
            identity: eap.id.as_ref().map_or(&own_id[..], String::as_bytes),
            methods: &methods,
            nt_hash: eap.nt_hash.as_ref(),
        };
        match peer.receive(packet_in(payloads)?, settings, self.challenge())? {
            PeerEvent::Send(response) => Ok(Next::Send(response)),
            PeerEvent::Success(msk) => Ok(Next::Finish(msk)),
            PeerEvent::Tls { data, is_first } => {
                if is_first {
                    self.begin_tls(config.local_auth(state.rounds.current()), TlsRole::Peer)?;
                }
                let exchange = state.rounds.message_id(&state.negotiated);
                self.tls_step(exchange, data).map(Next::Ask)
            }
        }
    }

    /// Continues processing a response once the caller has answered its question.
    pub(in crate::sa) fn own_login_answered(
        &mut self,
        mut login: PendingOwnLogin,
        answer: AuthInput,
    ) {
        let Some(config) = self.env.policy.connection(&self.record.connection) else {
            return self.give_up(Failure::Unconfigured(self.record.connection.clone()));
        };
        self.complete(self.record.outbound.last_id());
        let next = self.tls_answered(config, &mut login, answer);
        self.continue_own_login(config, login, next);
    }

    fn tls_answered(
        &self,
        config: &Connection,
        login: &mut PendingOwnLogin,
        answer: AuthInput,
    ) -> Result<Next, LoginFailure> {
        let mut turn = match (login.turn.take(), answer) {
            (_, AuthInput::Eap(EapAnswer::Failed(why))) => return Err(why),
            (None, AuthInput::Eap(EapAnswer::Tls(turn))) => turn,
            (Some(turn), AuthInput::Verified(verified)) => {
                let rounds = &mut login.state.rounds;
                rounds.proof.note_tls(rounds.current(), &*verified?);
                turn
            }
            _ => return Err(LoginFailure::Interrupted),
        };
        let Some(evidence) = turn.evidence.take() else {
            return Ok(Next::Send(login.peer.send_tls(turn)));
        };
        login.turn = Some(turn);
        let state = &login.state;
        let aaa_id = state.eap(config).and_then(|eap| eap.aaa_id.clone());
        let server = aaa_id.or_else(|| state.rounds.remote_id.clone());
        let server = server.ok_or(LoginFailure::Interrupted)?;
        let only = (vec![config.name.clone()], state.rounds.current());
        Ok(Next::Ask(tls_verification(server, evidence, only)?))
    }

    fn continue_own_login(
        &mut self,
        config: &Connection,
        login: PendingOwnLogin,
        next: Result<Next, LoginFailure>,
    ) {
        let user = login.state.eap(config).and_then(|eap| eap.id.as_deref());
        let payloads = match next {
            Ok(Next::Ask(question)) => {
                self.ask(question);
                // Our request stays pending until the answer arrives.
                self.restart_retransmit_timer();
                return self.suspend(PendingAuth::OwnLogin(Box::new(login)));
            }
            Ok(Next::Send(packet)) => {
                self.note_own_login(login.state, OwnLogin::Running(login.peer));
                Ok(vec![Payload::Eap(packet)])
            }
            Ok(Next::Finish(msk)) => self.final_request(config, login.state, &msk),
            Err(why @ LoginFailure::Eap(EapError::Refused)) => {
                return self.give_up(login_failure(user, why));
            }
            Err(why) => Err(login_failure(user, why)),
        };
        match payloads {
            Ok(payloads) => self.request(ExchangeType::IKE_AUTH, &payloads, RequestKind::Connect),
            Err(failure) => return self.reject_responder(failure),
        }
        self.commit();
    }

    /// Prepares the record for our next request.
    fn note_own_login(&mut self, mut state: AuthSent, login: OwnLogin) {
        state.rounds.eap_exchanges += 1;
        state.rounds.own_login = Some(Box::new(login));
        self.runtime.requests.forget();
        self.record
            .outbound
            .restart(state.rounds.message_id(&state.negotiated));
        self.record.phase = Phase::AuthSent(Box::new(state));
    }

    /// The payloads of the request that follows EAP-Success.
    fn final_request(
        &mut self,
        config: &Connection,
        state: AuthSent,
        msk: &Secret,
    ) -> Result<Vec<Payload>, Failure> {
        let mixed = self.ppk_keys(config, &state)?;
        let n = mixed
            .as_ref()
            .map_or(&state.negotiated, |(m, _)| &m.negotiated);
        let id = state.local_id.to_wire();
        let auth = msk_auth(n, msk, &octets_of_initiator(n, &id));
        let is_optional = mixed.is_some() && config.auth.ppk.as_ref().is_some_and(|p| !p.required);
        let plain = &state.negotiated;
        let without_ppk =
            is_optional.then(|| msk_auth(plain, msk, &octets_of_initiator(plain, &id)));
        let token = self.own_token().filter(|_| state.rounds.done == 0);
        self.runtime.setup.tls = None;
        self.note_own_login(state, OwnLogin::Succeeded(msk.clone()));
        let mut payloads = vec![Payload::Auth(auth)];
        payloads.extend(self.ppk_notifies(config, without_ppk.map(|auth| auth.data)));
        payloads.extend(token);
        Ok(payloads)
    }

    /// Verifies the responder's AUTH payload, which proves that it has the MSK.
    fn final_response(
        &mut self,
        connection: &'e Connection,
        state: AuthSent,
        msk: &Secret,
        payloads: Vec<Payload>,
    ) {
        let (Ok(auth), Some(id_r)) = (only!(payloads, Auth), &state.rounds.id_r) else {
            return self.reject_responder(Failure::Invalid("no AUTH payload"));
        };
        let n = &state.negotiated;
        let remote_id = Identity::from_wire(id_r);
        if !is_same_auth(auth, &msk_auth(n, msk, &octets_of_responder(n, id_r))) {
            return self.reject_responder(Failure::BadAuth(remote_id));
        }
        if !self.redirected_in_auth(&payloads) {
            self.authenticated = Some(Authenticated::AsInitiator {
                connection,
                asked: Box::new(state),
                remote_id,
                payloads,
            });
        }
    }
}
