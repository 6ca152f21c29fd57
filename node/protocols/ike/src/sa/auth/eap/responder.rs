//! The exchanges of a login as responder, for both local and relayed methods.
//!
//! The connection is not selected until the method has authenticated a user: only then do `eap_id`
//! and `groups` select one. The peer's claimed identity selects only the EAP server.

use super::{
    MAX_EAP_EXCHANGES, claimed_name, is_same_auth, latin1, local::LocalWait, login_failure,
    msk_auth, packet_in,
};
use crate::{
    eap::{EapAnswer, LoginFailure},
    identity::Identity,
    policy::{
        Connection, EapServer, RemoteEap, is_device_name, local_user, user_identity, without_domain,
    },
    record::{
        CloseReason, Evidence, HalfOpen, Login, LoginProgress, LoginStage, Negotiated, Phase,
        ProvenUser,
    },
    sa::{
        Failure, Question,
        auth::{
            AuthInput, AuthRequest, AuthenticatedPeer, PendingAuth, VerifiedRequest, allows,
            deferred, octets_of_initiator, octets_of_responder, ppk, rounds, transcript,
        },
        context::{Refused, StepContext, find_error, find_notify, only},
    },
    wire::{self, ExchangeType, NotifyType, Payload},
};
use evergate_eap::{EapError, Packet, Server, ServerEvent};
use evergate_model::Secret;
use std::{net::SocketAddr, time::Duration};

evergate_catalog::limits! {
    /// Wait for each request of a login. A person may be typing a password, or a server be waiting
    /// for a second factor.
    const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(90);

    /// Duration of a login. A login holds a half-open IKE SA.
    const LOGIN_TIMEOUT: Duration = Duration::from_secs(300);

    /// Restarts of EAP in one login. Each time may ask a person to confirm it.
    const MAX_RESTARTS: u8 = 3;
}

/// A request of a login, with the progress that its response will commit.
#[derive(Debug)]
pub(super) struct LoginExchange {
    pub(super) id: u32,
    ends: (SocketAddr, SocketAddr),
    pub(super) progress: LoginProgress,
}

/// A request of a login that waits for the caller.
#[derive(Debug)]
pub(in crate::sa) struct PendingLogin(LoginExchange, Wait);

/// The input that the request waits for.
#[derive(Debug)]
pub(super) enum Wait {
    Local(LocalWait),
    Relay,
    /// The server's answer to a Nak that we have sent on the peer's behalf.
    OwnNak,
}

/// The next thing to do for a request.
pub(super) enum Next {
    /// Respond with this EAP packet.
    Send(Vec<u8>),
    Ask(Box<(Question, Wait)>),
}

impl Next {
    pub(super) fn ask(question: Question, wait: Wait) -> Self {
        Self::Ask(Box::new((question, wait)))
    }
}

/// A connection that the login may end up with.
pub(super) type Candidate<'e> = (&'e Connection, &'e RemoteEap);

impl LoginStage {
    /// The name that the peer claims, if it has sent one.
    fn name(&self) -> Option<&str> {
        match self {
            Self::Identifying(_) => None,
            Self::Local { name, .. } => Some(name),
            Self::Relayed(relayed) => Some(&relayed.name),
            Self::Succeeded { proven, .. } => Some(&proven.login.user),
        }
    }

    /// The identifier of our last request.
    fn request_id(&self) -> u8 {
        match self {
            Self::Identifying(server) | Self::Local { server, .. } => server.id(),
            Self::Relayed(relayed) => relayed.request.0,
            Self::Succeeded { .. } => 0,
        }
    }
}

impl LoginExchange {
    /// Ends the conversation with EAP-Success.
    pub(super) fn succeed(&mut self, msk: Secret, proven: Box<ProvenUser>) -> Next {
        let success = Packet::Success(self.progress.stage.request_id());
        self.progress.stage = LoginStage::Succeeded { msk, proven };
        Next::Send(success.to_bytes())
    }
}

impl Connection {
    /// Whether an initiator may begin EAP with a first request of these payloads. Without its
    /// consent we may not omit our AUTH payload (RFC 5998 §3).
    pub(in crate::sa) fn takes_login(&self, negotiated: &Negotiated, payloads: &[Payload]) -> bool {
        let consents = || find_notify(payloads, NotifyType::EAP_ONLY_AUTHENTICATION).is_some();
        self.auth.remote.eap().is_some()
            && (self.auth.local.eap().is_none() || consents())
            && ppk::may_suffice(self, negotiated)
    }
}

impl<'e> StepContext<'_, 'e> {
    /// Responds to the request that omits AUTH: with our own authentication and an EAP identity
    /// request. IDi does not identify the user, since Windows puts its address there.
    pub(in crate::sa) fn begin_login(
        &mut self,
        request: &AuthRequest,
        peer: &AuthenticatedPeer,
        own: Vec<Payload>,
    ) -> Result<(), Refused> {
        let (Ok(id_i), Phase::HalfOpen(half)) =
            (only!(request.payloads, IdI), &mut self.record.phase)
        else {
            return Ok(());
        };
        if request.rounds.done == 0 {
            half.rounds.request = deferred::encode(&request.payloads, false)?;
        }
        self.record.connection.clone_from(&peer.connection);
        let local_id = request.spelling_of(&peer.local_id);
        let mut answer = Vec::new();
        if request.rounds.ours() {
            answer.push(Payload::IdR(local_id.to_wire()));
            answer.extend(own);
        }
        let (server, packet) = Server::start(0);
        answer.push(Payload::Eap(packet));
        let progress = LoginProgress {
            id_i: id_i.clone(),
            local_id,
            stage: LoginStage::Identifying(server),
            restarts: 0,
        };
        self.respond_in_login(request.id, progress, &answer);
        Ok(())
    }

    fn respond_in_login(&mut self, id: u32, progress: LoginProgress, payloads: &[Payload]) {
        let until = (self.env.now + EXCHANGE_TIMEOUT).min(self.record.created + LOGIN_TIMEOUT);
        if matches!(progress.stage, LoginStage::Succeeded { .. }) {
            self.runtime.setup.tls = None;
        }
        if let Phase::HalfOpen(half) = &mut self.record.phase {
            half.expires_at = half.expires_at.max(until);
            half.rounds.eap_exchanges += 1;
            half.rounds.login = Some(Box::new(progress));
        }
        self.commit();
        self.respond(ExchangeType::IKE_AUTH, id, payloads);
    }

    /// The half-open SA and its login, if one has begun.
    pub(in crate::sa) fn login(&self) -> Option<(&HalfOpen, &LoginProgress)> {
        match &self.record.phase {
            Phase::HalfOpen(half) => Some((half, half.rounds.login.as_deref()?)),
            _ => None,
        }
    }

    /// Handles a request after the one that began the login.
    pub(in crate::sa) fn login_request(
        &mut self,
        payloads: Vec<Payload>,
        ends: (SocketAddr, SocketAddr),
    ) {
        let Some((half, progress)) = self.login() else {
            return;
        };
        let id = half.rounds.message_id(&half.negotiated);
        if let LoginStage::Succeeded { msk, proven } = &progress.stage {
            return match self.verify_final_auth((half, progress), (msk, proven), payloads, ends) {
                Ok(verified) => self.proceed(verified),
                Err(refused) => self.refuse(ExchangeType::IKE_AUTH, id, refused),
            };
        }
        let is_endless =
            half.rounds.eap_exchanges >= MAX_EAP_EXCHANGES || half.has_written_enough();
        let progress = progress.clone();
        let mut exchange = LoginExchange { id, ends, progress };
        let next = match is_endless {
            true => Err(LoginFailure::Endless),
            false => self.eap_response(&mut exchange, &payloads),
        };
        self.continue_login(exchange, next);
    }

    fn eap_response(
        &mut self,
        exchange: &mut LoginExchange,
        payloads: &[Payload],
    ) -> Result<Next, LoginFailure> {
        let packet = packet_in(payloads)?;
        let mut server = match &mut exchange.progress.stage {
            LoginStage::Identifying(server) => server.clone(),
            LoginStage::Relayed(relayed) => return self.relay_response(relayed, packet),
            _ => return self.local_response(exchange, packet),
        };
        let ServerEvent::Identity(claimed) = server.receive(packet, Default::default())? else {
            return Err(EapError::OutOfOrder("expected an identity").into());
        };
        if Login::enrolled_in(&Identity::from_wire(&exchange.progress.id_i)).is_some() {
            return Err(EapError::Malformed("the IKE identity is in a reserved domain").into());
        }
        let name = claimed_name(claimed, &exchange.progress.id_i)?;
        let candidates = self.candidates_for(&name);
        match candidates.first().map(|(_, eap)| &eap.server) {
            Some(EapServer::Radius(group)) => {
                let is_latin1 = !name.is_ascii() && claimed.starts_with(&latin1(&name));
                Ok(self.begin_relay(exchange, &server, group, (name, is_latin1)))
            }
            _ => self.begin_method(exchange, server, &candidates, name),
        }
    }

    /// Continues processing a request once the caller has answered its question.
    pub(in crate::sa) fn login_answered(&mut self, pending: PendingLogin, answer: AuthInput) {
        let PendingLogin(mut exchange, wait) = pending;
        let next = match (wait, answer) {
            (_, AuthInput::Eap(EapAnswer::Failed(why))) => Err(why),
            (Wait::Local(wait), answer) => self.local_answered(&mut exchange, wait, answer),
            (Wait::Relay, answer) => self.relay_answered(&mut exchange, answer, false),
            (Wait::OwnNak, answer) => self.relay_answered(&mut exchange, answer, true),
        };
        self.continue_login(exchange, next);
    }

    fn continue_login(&mut self, mut exchange: LoginExchange, next: Result<Next, LoginFailure>) {
        let id = exchange.id;
        let stage = &mut exchange.progress.stage;
        let restarts = &mut exchange.progress.restarts;
        let next = next.map_err(|why| match why {
            LoginFailure::Interrupted if *restarts == MAX_RESTARTS => LoginFailure::Endless,
            why => why,
        });
        self.arrived = Some(exchange.ends);
        let packet = match next {
            Ok(Next::Send(packet)) => packet,
            Ok(Next::Ask(asked)) => {
                let (question, wait) = *asked;
                self.ask(question);
                return self.suspend(PendingAuth::Login(Box::new(PendingLogin(exchange, wait))));
            }
            Err(why) if why.is_temporary() => {
                return self.stay_silent(login_failure(stage.name(), why));
            }
            // An error notify would end the attempt permanently. A new identity request makes the
            // peer restart the method immediately.
            Err(why @ LoginFailure::Interrupted) => {
                self.fail(login_failure(stage.name(), why));
                let (server, packet) = Server::start(stage.request_id().wrapping_add(1));
                *stage = LoginStage::Identifying(server);
                *restarts += 1;
                packet
            }
            Err(why) => {
                let failure = Packet::Failure(stage.request_id()).to_bytes();
                self.fail(login_failure(stage.name(), why));
                self.respond(ExchangeType::IKE_AUTH, id, &[Payload::Eap(failure)]);
                return self.close(CloseReason::SetupFailed);
            }
        };
        self.heard_before_auth(exchange.ends.0, exchange.ends.1);
        self.respond_in_login(id, exchange.progress, &[Payload::Eap(packet)]);
    }

    /// Handles an INFORMATIONAL request, by which an initiator gives up (RFC 7296 §2.21.2).
    pub(in crate::sa) fn login_abandoned(&mut self, id: u32, payloads: &[Payload]) {
        let unexplained = Failure::PeerRefused(NotifyType::AUTHENTICATION_FAILED);
        self.fail(find_error(payloads).map_or(unexplained, Failure::refusal));
        self.respond(ExchangeType::INFORMATIONAL, id, &[]);
        self.close(CloseReason::SetupFailed);
    }

    /// Reports the end of a login, if any, whose client has given up without saying so.
    pub(in crate::sa) fn login_expired(&mut self) {
        let Some((_, progress)) = self
            .login()
            .filter(|_| self.runtime.setup.unanswered.is_none())
        else {
            return;
        };
        let user = progress.stage.name();
        let why = user.map_or(LoginFailure::NotBegun, |_| LoginFailure::Unfinished);
        self.fail(login_failure(user, why));
    }

    /// The connections that fit all that has happened before EAP.
    pub(super) fn candidates(&self) -> Vec<Candidate<'e>> {
        let policy = self.env.policy;
        let path = self.record.path;
        let (Some((half, progress)), Some(first)) =
            (self.login(), policy.connection(&self.record.connection))
        else {
            return Vec::new();
        };
        let device = Identity::from_wire(&progress.id_i);
        let negotiated = &half.negotiated;
        let round = half.rounds.current();
        let fits = |(c, _): &Candidate<'_>| {
            c.rounds().1 == round + 1
                && c.begins_like(first)
                && c.remote_id_in(round).matches(&device)
                && allows(c, negotiated.suite)
                && transcript::suffices(c, negotiated.full_transcript)
                && ppk::may_suffice(c, negotiated)
        };
        let first_id = match round {
            0 => Some(&device),
            _ => first.remote_id.exact(),
        };
        let all = policy.connections.for_peer(path.remote.ip(), first_id);
        let all = all.filter(|c| c.covers(path.local.ip(), path.remote.ip()));
        let all = all.filter_map(|c| Some((c, c.remote_eap()?)));
        all.filter(fits).collect()
    }

    /// The candidates for a claimed name. The conversation continues even if no candidate accepts
    /// the name, so that the peer cannot learn which names exist.
    fn candidates_for(&self, name: &str) -> Vec<Candidate<'e>> {
        let mut all = self.candidates();
        // `eap_id` is about the owner of a device, who is not known yet.
        let admits_devices = |(c, _): &Candidate<'_>| c.admits_devices();
        if is_device_name(&local_user(name)) && all.iter().any(admits_devices) {
            all.retain(admits_devices);
            return all;
        }
        let accepts = |(_, eap): &Candidate<'_>| {
            eap.id.matches_user(&user_identity(match eap.server {
                EapServer::Local { .. } => without_domain(name),
                EapServer::Radius(_) => name,
            }))
        };
        if all.len() > 1 && all.iter().any(accepts) {
            all.retain(accepts);
        }
        all
    }

    /// Chooses the first connection that admits a user, among those whose server has proved it.
    pub(super) fn admit(
        &self,
        (id, login): (Identity, Login),
        has_proved: impl Fn(&EapServer) -> bool,
    ) -> Result<Box<ProvenUser>, LoginFailure> {
        let candidates = self.candidates().into_iter();
        let (connection, _) = candidates
            .filter(|(c, _)| !c.refuses_device(Some(&login)))
            .find(|(_, eap)| has_proved(&eap.server) && eap.admits(&id, &login.grant.groups))
            .ok_or(LoginFailure::NotAdmitted)?;
        Ok(Box::new(ProvenUser {
            connection: connection.name.clone(),
            id,
            login,
        }))
    }

    /// Records how the user was authenticated.
    pub(super) fn note_eap(&mut self, evidence: Evidence) {
        if let Phase::HalfOpen(half) = &mut self.record.phase {
            half.rounds.proof.note_eap(half.rounds.current(), evidence);
        }
    }

    /// Verifies the AUTH payload that follows EAP-Success. A PPK is named only now (RFC 8784 §3).
    fn verify_final_auth(
        &self,
        (half, progress): (&HalfOpen, &LoginProgress),
        (msk, proven): (&Secret, &ProvenUser),
        payloads: Vec<Payload>,
        (local, remote): (SocketAddr, SocketAddr),
    ) -> Result<VerifiedRequest, Refused> {
        let denied = |failure| Refused::new(NotifyType::AUTHENTICATION_FAILED, failure);
        let connection = self.connection_named(&proven.connection)?;
        let auth = only!(payloads, Auth).map_err(Refused::syntax)?;
        let (keys, auth) = match half.rounds.done {
            0 => ppk::of_request(&half.negotiated, self.env.policy, &payloads, Some(auth))?,
            _ => (
                ppk::PpkKeys::plain(half.negotiated.clone()),
                Some(auth.clone()),
            ),
        };
        if half.rounds.done == 0 && !ppk::suffices(connection, &keys) {
            return Err(denied(Failure::UnknownPpk));
        }
        if rounds::follows(&payloads) {
            return Err(denied(Failure::Rounds));
        }
        let n = &keys.negotiated;
        let expected = msk_auth(n, msk, &octets_of_initiator(n, &progress.id_i));
        if !auth.is_some_and(|auth| is_same_auth(&auth, &expected)) {
            return Err(denied(Failure::BadAuth(proven.id.clone())));
        }
        let own = msk_auth(
            n,
            msk,
            &octets_of_responder(n, &progress.local_id.to_wire()),
        );
        // A QCD token comes with the AUTH payload (RFC 6290 §4.2).
        let token = find_notify(&payloads, NotifyType::QCD_TOKEN)
            .cloned()
            .map(Payload::Notify);
        let mut request = AuthRequest::new(payloads, half, keys, local, remote);
        request.first.get_or_insert_default().extend(token);
        request.own_auth = Some(own);
        request.login = Some(Box::new(proven.login.clone()));
        let peer = AuthenticatedPeer {
            connection: proven.connection.clone(),
            local_id: progress.local_id.normalised(),
            remote_id: proven.id.clone(),
        };
        Ok(VerifiedRequest { request, peer })
    }
}
