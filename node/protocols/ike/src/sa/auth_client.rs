//! IKE_AUTH as initiator (RFC 7296 §1.2, §2.15, §2.21.2).

use super::{
    Failure, Question, aggfrag,
    auth::{
        Authenticated, CertRequests, OwnAuth, PendingAuth, UnsignedRequest, accepts,
        announced_hashes, certificate_requests, methods, octets_of_initiator, octets_of_responder,
        ppk, rounds, verification,
    },
    child_client::offered_selectors,
    configuration,
    context::{StepContext, at_most_one, find_error, find_notify, notify, only},
    diagnosis::presented,
    per_cpu,
    request_window::window_size,
    resumption::{AuthForm, ticket_request},
    transport_mode, wesp,
};
use crate::{
    certificate::{CertificateError, Verification, VerifiedIdentity},
    crypto,
    identity::{IdPattern, Identity},
    policy::{ChildConfig, Connection, LocalAuth},
    proposal,
    record::{AuthParams, AuthRounds, AuthSent, ChildOffer, Negotiated, Phase, RequestKind, Role},
    wire::{self, Auth, AuthMethod, ExchangeType, Message, NotifyType, Payload},
};
use std::net::IpAddr;
use subtle::ConstantTimeEq;

/// The immediate result of identifying a responder.
enum ResponderAuth {
    /// The responder is verified.
    Verified(Identity),
    /// The caller must verify the claimed identity.
    Question(Box<Verification>),
}

impl<'e> StepContext<'_, 'e> {
    /// Prepares the IKE_AUTH request after IKE_SA_INIT.
    pub(super) fn prepare_auth(&mut self, negotiated: Negotiated, intent: AuthParams) {
        let AuthParams {
            child,
            initial_contact,
            childless,
        } = intent;
        let policy = self.env.policy;
        let Some(config) = policy.connection(&self.record.connection) else {
            return;
        };
        let path = self.record.path;
        let peer = self.record.path.remote.ip();
        let (local_ts, remote_ts) = match config.child(&child) {
            Some(c) => (
                offered_selectors(&c.local_ts, &config.vips, path.local.ip()),
                offered_selectors(&self.remote_templates(c, &[peer]), &[], peer),
            ),
            None => (Vec::new(), Vec::new()),
        };
        let transport = config
            .child(&child)
            .is_some_and(|c| self.asks_for_transport(c, None, (&local_ts, &remote_ts)));
        // The triggering packet cannot have used a virtual address that we have yet to receive.
        let (local_ts, remote_ts) = match transport || !config.vips.is_empty() {
            true => (local_ts, remote_ts),
            false => self
                .runtime
                .with_trigger_first(&child, (local_ts, remote_ts)),
        };
        let aggfrag = config
            .child(&child)
            .is_some_and(|c| self.asks_for_aggfrag(c, None));
        let child = ChildOffer {
            name: child,
            spi_in: self.env.spis.child(self.env.rng),
            nonce: negotiated.nonce_i.clone(),
            key: None,
            local_ts,
            remote_ts,
            transport,
            aggfrag,
            replaces: None,
        };
        let local_id = match &negotiated.resumes {
            Some(session) => session.local_id.clone(),
            None => config.own_identity(0, path.local.ip()),
        };
        self.record.phase = Phase::AuthSent(Box::new(AuthSent {
            negotiated,
            local_id,
            rounds: AuthRounds::default(),
            initial_contact,
            childless,
            child,
        }));
    }

    /// Builds our AUTH payload and sends IKE_AUTH, requesting a signature first if needed.
    pub(super) fn auth_start(&mut self, config: &Connection) {
        if self.runtime.setup.pending_auth.is_some() {
            // A duplicate response, while the next request waits for its signature.
            return self.restart_retransmit_timer();
        }
        match self.own_auth_as_initiator(config) {
            Ok(OwnAuth::Ready(payloads)) => self.auth_send(Some(payloads), None),
            Ok(OwnAuth::Unsigned(signer)) => {
                let record = Box::new(self.record.clone());
                let without_ppk = self.octets_without_ppk(config);
                // The previous request stays pending until the signature arrives.
                self.restart_retransmit_timer();
                self.suspend(PendingAuth::SigningOwn(
                    UnsignedRequest { record, signer },
                    without_ppk,
                ));
            }
            Err(failure) => self.give_up(failure),
        }
    }

    fn own_auth_as_initiator(&mut self, config: &Connection) -> Result<OwnAuth, Failure> {
        let Phase::AuthSent(state) = &self.record.phase else {
            return Err(Failure::Invalid("the IKE SA is not ready to send IKE_AUTH"));
        };
        if !state.rounds.ours() {
            return Ok(OwnAuth::Ready(Vec::new()));
        }
        if state.negotiated.resumes.is_some() {
            let id = state.local_id.to_wire();
            let auth = AuthForm::Standard.auth(&state.negotiated, Role::Initiator, &id);
            return Ok(OwnAuth::Ready(vec![Payload::Auth(auth)]));
        }
        let mixed = self.ppk_keys(config, state)?;
        let negotiated = mixed
            .as_ref()
            .map_or(&state.negotiated, |(m, _)| &m.negotiated);
        let octets = octets_of_initiator(negotiated, &state.local_id.to_wire());
        match config.local_auth(state.rounds.current()) {
            local @ LocalAuth::Pubkey { .. } => {
                let init = &negotiated.init_response;
                let payloads = Message::parse(init).map(|m| m.payloads).unwrap_or_default();
                let hashes = announced_hashes(init);
                let asked = CertRequests::of(&payloads);
                let announced = methods::of_peer(negotiated, &payloads);
                let send = config.auth.send_cert;
                self.ask_for_signature(
                    (local, send),
                    octets,
                    hashes.as_deref(),
                    (&asked, &announced),
                )
                .map(OwnAuth::Unsigned)
            }
            LocalAuth::Eap(_) => Ok(OwnAuth::Ready(Vec::new())),
            LocalAuth::Psk => self
                .psk_auth_as_initiator(config, negotiated)
                .map(|auth| OwnAuth::Ready(vec![Payload::Auth(auth)])),
        }
    }

    /// The octets that AUTH would cover without the PPK, if an optional PPK is in use (RFC
    /// 8784 §3).
    fn octets_without_ppk(&self, config: &Connection) -> Option<Vec<u8>> {
        let Phase::AuthSent(state) = &self.record.phase else {
            return None;
        };
        let is_optional = config.auth.ppk.as_ref().is_some_and(|p| !p.required);
        let is_mixed = is_optional && matches!(self.ppk_keys(config, state), Ok(Some(_)));
        is_mixed.then(|| octets_of_initiator(&state.negotiated, &state.local_id.to_wire()))
    }

    /// Computes our PSK AUTH payload with these keys.
    fn psk_auth_as_initiator(
        &self,
        config: &Connection,
        negotiated: &Negotiated,
    ) -> Result<Auth, Failure> {
        let Phase::AuthSent(state) = &self.record.phase else {
            return Err(Failure::Invalid("the IKE SA is not ready to send IKE_AUTH"));
        };
        let pattern = config.remote_id_in(state.rounds.current());
        let expected = expected_identity(pattern, self.record.configured_remote(config));
        let secret = self.env.policy.secret(&state.local_id, &expected);
        let psk = secret.ok_or_else(|| Failure::NoSecret {
            local: state.local_id.clone(),
            remote: expected,
        })?;
        let octets = octets_of_initiator(negotiated, &state.local_id.to_wire());
        let auth = crypto::psk_auth(negotiated.suite.prf, psk, &octets);
        Ok(Auth {
            method: AuthMethod::PSK,
            data: auth.expose().to_vec(),
        })
    }

    /// The PPK notifies (RFC 8784 §3): PPK_IDENTITY and, if the PPK is optional, NO_PPK_AUTH.
    /// `signed` is the latter's data when we use signatures.
    pub(super) fn ppk_notifies(
        &self,
        config: &Connection,
        signed: Option<Vec<u8>>,
    ) -> Vec<Payload> {
        let Phase::AuthSent(state) = &self.record.phase else {
            return Vec::new();
        };
        let Ok(Some((_, named))) = self.ppk_keys(config, state) else {
            return Vec::new();
        };
        let optional = config.auth.ppk.as_ref().is_some_and(|p| !p.required);
        let without = (optional && config.auth.local == LocalAuth::Psk)
            .then(|| self.psk_auth_as_initiator(config, &state.negotiated).ok())
            .flatten();
        let without = without.map(|auth| auth.data).or(signed);
        let without = without.map(|data| notify(NotifyType::NO_PPK_AUTH, data));
        std::iter::once(named).chain(without).collect()
    }

    /// The keys with the PPK mixed in, and the PPK_IDENTITY notify (RFC 8784 §3). First round only;
    /// later rounds and resumed sessions inherit it.
    pub(super) fn ppk_keys(
        &self,
        config: &Connection,
        state: &AuthSent,
    ) -> Result<Option<(ppk::PpkKeys, Payload)>, Failure> {
        if state.rounds.done > 0 || state.negotiated.resumes.is_some() {
            return Ok(None);
        }
        ppk::of_initiator(&state.negotiated, self.env.policy, config)
    }

    /// The IKE_AUTH state, with the keys selected by the response (RFC 8784 §3).
    fn state_after(&self, config: &Connection, payloads: &[Payload]) -> Result<AuthSent, Failure> {
        let Phase::AuthSent(state) = &self.record.phase else {
            return Err(Failure::Invalid("not waiting for IKE_AUTH"));
        };
        let mut state = (**state).clone();
        if state.rounds.done > 0 || state.awaits_msk(config) || state.negotiated.has_ppk() {
            return Ok(state);
        }
        let used = find_notify(payloads, NotifyType::PPK_IDENTITY).is_some();
        let ours = ppk::of_initiator(&state.negotiated, self.env.policy, config)?;
        let required = config.auth.ppk.as_ref().is_some_and(|p| p.required);
        match ours {
            Some((mixed, _)) if used => state.negotiated = mixed.negotiated,
            _ if required && find_error(payloads).is_none() => return Err(Failure::UnknownPpk),
            _ => {}
        }
        Ok(state)
    }

    /// Sends IKE_AUTH. `own` holds our authentication payloads, or `None` if our key is unusable.
    /// `without_ppk` is the signed AUTH data without the PPK, if any.
    pub(super) fn auth_send(&mut self, own: Option<Vec<Payload>>, without_ppk: Option<Vec<u8>>) {
        let policy = self.env.policy;
        let Some(config) = policy.connection(&self.record.connection) else {
            return self.give_up(Failure::Unconfigured(self.record.connection.clone()));
        };
        let Phase::AuthSent(state) = &self.record.phase else {
            return;
        };
        let Some(child) = config.child(&state.child.name) else {
            return self.give_up(Failure::Command("the connection has no such child"));
        };
        let Some(own) = own else {
            return self.give_up(Failure::Signing);
        };
        let state = (**state).clone();
        let round = state.rounds.current();
        let first = state.rounds.done == 0;
        let is_full = state.negotiated.resumes.is_none();
        let several = is_full && rounds::announced(&state.negotiated.init_response);
        let ours_follow = !own.is_empty() && several && round + 1 < config.rounds().0;
        // The order is that of RFC 7296 §1.2: ID, CERT, INITIAL_CONTACT, CERTREQ, ID of the
        // responder, AUTH.
        let mut payloads = Vec::new();
        let (auth, certificates): (Vec<_>, Vec<_>) =
            own.into_iter().partition(|p| matches!(p, Payload::Auth(_)));
        let logs_in = state.eap(config).is_some();
        if !auth.is_empty() || logs_in {
            payloads.push(Payload::IdI(state.local_id.to_wire()));
            payloads.extend(certificates);
        }
        if first && state.initial_contact && !self.runtime.setup.has_other_sa {
            payloads.push(notify(NotifyType::INITIAL_CONTACT, Vec::new()));
        }
        if first && is_full {
            payloads.extend(certificate_requests(policy, std::iter::once(config)));
        }
        if let IdPattern::Exact(id) = config.remote_id_in(round)
            && is_full
            && state.rounds.theirs()
        {
            payloads.push(Payload::IdR(id.to_wire()));
        }
        payloads.extend(auth);
        if ours_follow {
            payloads.push(rounds::another());
        }
        if state.is_eap_only(config) {
            payloads.push(notify(NotifyType::EAP_ONLY_AUTHENTICATION, Vec::new()));
        }
        if first && is_full {
            payloads.extend(methods::announcement(std::iter::once(config)));
        }
        if first && !logs_in {
            payloads.extend(self.ppk_notifies(config, without_ppk));
            payloads.extend(self.own_token());
        }
        if first {
            payloads.extend(self.first_round_payloads(config, child, &state, several));
        }
        if let Phase::AuthSent(sent) = &mut self.record.phase {
            // During a login, our round lasts until its last exchange.
            sent.rounds.ours_follow = ours_follow || logs_in;
        }
        let id = state.rounds.message_id(&state.negotiated);
        self.runtime.requests.forget();
        self.record.outbound.restart(id);
        self.request(ExchangeType::IKE_AUTH, &payloads, RequestKind::Connect);
        self.commit();
    }

    /// The non-authentication payloads of the first IKE_AUTH request.
    fn first_round_payloads(
        &self,
        config: &Connection,
        child: &ChildConfig,
        state: &AuthSent,
        several: bool,
    ) -> Vec<Payload> {
        let mut payloads = Vec::new();
        if several && config.has_rounds() {
            payloads.push(notify(NotifyType::MULTIPLE_AUTH_SUPPORTED, Vec::new()));
        }
        if !config.vips.is_empty() {
            let wished = self.requested_addresses(config);
            payloads.push(Payload::Cp(configuration::request(&wished)));
        }
        if !state.childless {
            payloads.extend(state.child.transport.then(transport_mode::payload));
            payloads.extend(child.per_cpu_sas.then(per_cpu::payload));
            payloads.extend(state.child.aggfrag.then(aggfrag::payload));
            payloads.push(Payload::Sa(proposal::offer_esp(
                &proposal::applicable(&child.esp_proposals, true),
                state.child.spi_in,
                false,
            )));
            payloads.push(Payload::TsI(state.child.local_ts.clone()));
            let remote_ts = child.aliases.translate_selectors(&state.child.remote_ts);
            payloads.push(Payload::TsR(remote_ts));
            payloads.extend(wesp::request(child));
        }
        payloads.extend(self.offer_mobike(config));
        payloads.extend(window_size(config));
        payloads.extend(config.session_resumption.then(ticket_request));
        if config.message_id_sync {
            payloads.extend(super::message_id_sync::announce(true, true));
        }
        payloads
    }

    /// Handles the response to our IKE_AUTH.
    pub(super) fn auth_response(&mut self, payloads: Vec<Payload>) {
        if self.record.resumes().is_some() {
            return self.resumed_auth_response(payloads);
        }
        let policy = self.env.policy;
        let Some(config) = policy.connection(&self.record.connection) else {
            return self.give_up(Failure::Unconfigured(self.record.connection.clone()));
        };
        let mut state = match self.state_after(config, &payloads) {
            Ok(state) => state,
            Err(failure) => return self.reject_responder(failure),
        };
        if state.rounds.own_login.is_some() {
            return self.own_login_response(config, state, payloads);
        }
        match self.identify_responder(config, &state, &payloads) {
            Ok(ResponderAuth::Verified(remote_id)) => {
                if state.rounds.theirs() && only!(payloads, Auth).is_ok() {
                    let round = state.rounds.current();
                    let ids = (&state.local_id, &remote_id);
                    state.rounds.proof.note_psk(round, ids, policy);
                }
                self.authenticated_responder(config, state, remote_id, payloads);
            }
            Ok(ResponderAuth::Question(question)) => {
                self.ask(Question::Verify(question));
                // Our request stays pending until verification completes.
                self.restart_retransmit_timer();
                self.suspend(PendingAuth::VerifyingResponse(payloads));
            }
            Err(failure) => self.reject_responder(failure),
        }
    }

    /// Aborts because the responder failed authentication or refused us.
    pub(super) fn reject_responder(&mut self, failure: Failure) {
        if !matches!(failure, Failure::PeerRefused(_)) {
            // The peer considers the SA established, so notify it (RFC 7296 §2.21.2).
            let told = [notify(NotifyType::AUTHENTICATION_FAILED, Vec::new())];
            self.request(ExchangeType::INFORMATIONAL, &told, RequestKind::DeleteIke);
        }
        self.give_up(failure);
    }

    /// Handles the result of verifying the responder.
    pub(super) fn verified_responder(
        &mut self,
        payloads: Vec<Payload>,
        answer: Result<Box<VerifiedIdentity>, CertificateError>,
    ) {
        let policy = self.env.policy;
        let Some(config) = policy.connection(&self.record.connection) else {
            return self.give_up(Failure::Unconfigured(self.record.connection.clone()));
        };
        let mut state = match self.state_after(config, &payloads) {
            Ok(state) => state,
            Err(failure) => return self.reject_responder(failure),
        };
        self.complete(self.record.outbound.last_id());
        let Ok(id_r) = only!(payloads, IdR) else {
            return self.reject_responder(Failure::Invalid("no IdR payload"));
        };
        let id = Identity::from_wire(id_r);
        match answer {
            Ok(verified) => {
                let round = state.rounds.current();
                let ids = (&state.local_id, &id);
                state.rounds.proof.note_signature(round, ids, &verified);
                self.authenticated_responder(config, state, id, payloads);
            }
            Err(error) => {
                let error = Box::new(error);
                let presented = presented(&payloads);
                self.reject_responder(Failure::Certificate {
                    id,
                    error,
                    presented,
                });
            }
        }
    }

    /// Completes a verified round: establishes the IKE SA or starts the next round (RFC 4739).
    fn authenticated_responder(
        &mut self,
        config: &'e Connection,
        mut state: AuthSent,
        remote_id: Identity,
        payloads: Vec<Payload>,
    ) {
        let round = state.rounds.current();
        let theirs_follow = state.rounds.theirs() && rounds::follows(&payloads);
        if state.rounds.theirs() && theirs_follow != rounds::wants_another(config, round) {
            return self.reject_responder(Failure::Rounds);
        }
        if let Err(failure) = self.env.check_user(&remote_id, None, &state.rounds.proof) {
            return self.reject_responder(failure);
        }
        if let (true, Ok(id_r)) = (state.rounds.theirs(), only!(payloads, IdR)) {
            state.rounds.id_r = Some(id_r.clone());
        }
        if state.eap(config).is_some() {
            state.rounds.remote_id = Some(remote_id);
            return self.own_login_response(config, state, payloads);
        }
        if !theirs_follow && !state.rounds.ours_follow {
            if self.redirected_in_auth(&payloads) {
                return;
            }
            self.authenticated = Some(Authenticated::AsInitiator {
                connection: config,
                asked: Box::new(state),
                remote_id,
                payloads,
            });
            return;
        }
        state.rounds.done += 1;
        state.rounds.theirs_follow = theirs_follow;
        state.rounds.remote_id = Some(remote_id);
        state.local_id = config.own_identity(round + 1, self.record.path.local.ip());
        self.record.phase = Phase::AuthSent(Box::new(state));
        self.auth_start(config);
    }

    fn identify_responder(
        &self,
        config: &Connection,
        state: &AuthSent,
        payloads: &[Payload],
    ) -> Result<ResponderAuth, Failure> {
        let auth = at_most_one!(payloads, Auth).map_err(Failure::Invalid)?;
        if let (false, Some(id)) = (state.rounds.theirs(), &state.rounds.remote_id) {
            // Other errors concern the Child SA, which is handled in the last round.
            let fatal = [
                NotifyType::AUTHENTICATION_FAILED,
                NotifyType::INVALID_SYNTAX,
                NotifyType::UNSUPPORTED_CRITICAL_PAYLOAD,
            ];
            return match find_error(payloads) {
                Some(n) if fatal.contains(&n.kind) => Err(Failure::PeerRefused(n.kind)),
                _ => Ok(ResponderAuth::Verified(id.clone())),
            };
        }
        if let (None, Some(error)) = (auth, find_error(payloads)) {
            return Err(Failure::PeerRefused(error.kind));
        }
        if auth.is_none() && !state.is_eap_only(config) {
            return Err(Failure::Invalid("no AUTH payload"));
        }
        let round = state.rounds.current();
        let id_r = only!(payloads, IdR).map_err(Failure::Invalid)?;
        let remote_id = Identity::from_wire(id_r);
        if !config.remote_id_in(round).matches(&remote_id) {
            return Err(Failure::UnknownIdentity {
                remote: self.record.path.remote.ip(),
                id: Box::new(remote_id),
                asked: None,
            });
        }
        let Some(auth) = auth else {
            // EAP-TLS is going to prove it (RFC 5998 §3).
            return Ok(ResponderAuth::Verified(remote_id));
        };
        if !accepts(config.remote_auth(round).certificates(), auth.method) {
            return Err(Failure::BadAuthMethod(remote_id));
        }
        let negotiated = &state.negotiated;
        let octets = octets_of_responder(negotiated, id_r);
        if auth.method != AuthMethod::PSK {
            let only = (vec![config.name.clone()], round);
            return verification(&remote_id, auth, octets, payloads, only)
                .map(ResponderAuth::Question);
        }
        let Some(psk) = self.env.policy.shared_secret(&state.local_id, &remote_id) else {
            return Err(Failure::NoSecret {
                local: state.local_id.clone(),
                remote: remote_id,
            });
        };
        let expected = crypto::psk_auth(negotiated.suite.prf, &psk.secret, &octets);
        if !bool::from(expected.expose().ct_eq(&auth.data)) {
            return Err(Failure::KeysDiffer {
                id: remote_id,
                secret: psk.name.clone(),
            });
        }
        Ok(ResponderAuth::Verified(remote_id))
    }
}

/// The peer's expected identity, before it has sent one.
fn expected_identity(pattern: &IdPattern, remote: IpAddr) -> Identity {
    match pattern {
        IdPattern::Exact(id) => id.clone(),
        _ => Identity::Address(remote),
    }
}
