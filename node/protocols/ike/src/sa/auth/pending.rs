//! Wait states of IKE_AUTH and IKE_INTERMEDIATE. Each holds the data known so far and is consumed
//! by the caller's answer. Wait states are not replicated, so the exchange restarts after a
//! takeover.

use super::{
    AuthenticatedPeer,
    eap::{PendingLogin, PendingOwnLogin},
    own::{AuthBuilder, OwnAuth},
    peer,
    ppk::PpkKeys,
    rounds,
};
use crate::{
    certificate::{CertificateError, VerifiedIdentity},
    crypto::BadPublicValue,
    eap::EapAnswer,
    record::{AuthRounds, HalfOpen, Login, Phase, Record},
    sa::{
        Failure, NoAddress,
        context::{Refused, StepContext},
        diagnosis::presented,
        intermediate::{KeOutput, PendingIntermediate},
    },
    wire::{Auth, ExchangeType, GatewayIdentity, NotifyType, Payload},
};
use std::net::{IpAddr, SocketAddr};

/// An exchange waiting for an answer from the caller.
#[derive(Debug)]
pub(in crate::sa) enum PendingAuth {
    /// The peer's IKE_INTERMEDIATE awaits our side of the key exchange.
    Exchanging(PendingIntermediate),
    /// The IKE_AUTH of a resumed session awaits the status of the peer's certificates.
    Revalidating(VerifiedRequest),
    /// The response to our IKE_AUTH awaits the status of the peer's certificates.
    RevalidatingResponse(Vec<Payload>),
    /// The peer's IKE_AUTH, with its local and remote address, awaits the lookup of host names.
    Recognizing(Vec<Payload>, (SocketAddr, SocketAddr)),
    /// The peer's IKE_AUTH awaits peer verification.
    Verifying(Box<AuthRequest>),
    /// A verified IKE_AUTH awaits the decision whether to redirect the peer.
    Placing(VerifiedRequest),
    /// A verified IKE_AUTH awaits our signature and the peer's virtual addresses.
    SigningAndLeasing(VerifiedRequest, AuthBuilder),
    /// A verified IKE_AUTH awaits only our signature.
    Signing(VerifiedRequest, AuthBuilder, Option<LeaseResult>),
    /// A verified IKE_AUTH awaits only the peer's virtual addresses.
    Leasing(VerifiedRequest, Option<Vec<Payload>>),
    /// Our IKE_AUTH awaits our signature. The octets, if present, need a second signature for AUTH
    /// without the PPK (RFC 8784 §3).
    SigningOwn(UnsignedRequest, Option<Vec<u8>>),
    /// Our IKE_AUTH awaits the second signature, without the PPK.
    SigningWithoutPpk(UnsignedRequest, Vec<u8>),
    /// The response to our IKE_AUTH awaits verification of the responder.
    VerifyingResponse(Vec<Payload>),
    /// The peer's EAP response awaits a user, TLS or RADIUS.
    Login(Box<PendingLogin>),
    /// An EAP request to us awaits TLS.
    OwnLogin(Box<PendingOwnLogin>),
    /// A response that redirects us awaits the addresses of the other gateway.
    Locating(GatewayIdentity),
}

/// The caller's answer to a waiting exchange.
#[derive(Debug)]
pub(in crate::sa) enum AuthInput {
    /// Answers [`Question::KeyExchange`](crate::sa::Question::KeyExchange).
    Exchanged(Option<Result<KeOutput, BadPublicValue>>),
    /// Answers [`Question::Verify`](crate::sa::Question::Verify).
    Verified(Result<Box<VerifiedIdentity>, CertificateError>),
    /// Answers [`Question::Revalidate`](crate::sa::Question::Revalidate).
    Revalidated(Result<(), CertificateError>),
    /// Answers [`Question::Eap`](crate::sa::Question::Eap).
    Eap(EapAnswer),
    /// Answers [`Question::Sign`](crate::sa::Question::Sign).
    Signed(Option<Vec<u8>>),
    /// Answers [`Question::Addresses`](crate::sa::Question::Addresses).
    Leased(LeaseResult),
    /// Answers [`Question::Place`](crate::sa::Question::Place).
    Placed(Option<GatewayIdentity>),
    /// Answers [`Question::Locate`](crate::sa::Question::Locate).
    Located(Vec<(IpAddr, IpAddr)>),
    /// Answers [`Question::Recognize`](crate::sa::Question::Recognize).
    Recognized(Option<String>),
}

/// Virtual addresses for a peer.
type LeaseResult = Result<crate::sa::Assignment, NoAddress>;

/// An IKE_AUTH request of the peer.
#[derive(Debug)]
pub(in crate::sa) struct AuthRequest {
    /// The request's Message ID.
    pub(in crate::sa) id: u32,
    /// Authentication progress when the request arrived.
    pub(in crate::sa) rounds: AuthRounds,
    /// The first request's payloads, in later rounds.
    pub(in crate::sa) first: Option<Vec<Payload>>,
    pub(in crate::sa) payloads: Vec<Payload>,
    pub(in crate::sa) local: SocketAddr,
    pub(in crate::sa) remote: SocketAddr,
    /// The keys used for authentication.
    pub(in crate::sa) ppk_keys: PpkKeys,
    /// Our AUTH payload, if the request resumes a session or ends a login.
    pub(in crate::sa) own_auth: Option<Auth>,
    /// The peer's login, if EAP has proved it, now or before a resumption.
    pub(in crate::sa) login: Option<Box<Login>>,
    /// The redirect, if the peer belongs elsewhere.
    pub(in crate::sa) redirect: Option<AuthRedirect>,
}

/// The way to redirect a peer based on its identity.
#[derive(Debug)]
pub(in crate::sa) enum AuthRedirect {
    /// In the IKE_AUTH response, in place of addresses and Child SA (RFC 5685 §6).
    InResponse(GatewayIdentity),
    /// In a request that is committed with the usual response (RFC 5685 §5).
    Afterwards(GatewayIdentity),
}

/// An IKE_AUTH request from a verified peer.
#[derive(Debug)]
pub(in crate::sa) struct VerifiedRequest {
    pub(in crate::sa) request: Box<AuthRequest>,
    pub(in crate::sa) peer: AuthenticatedPeer,
}

/// Our IKE_AUTH request, waiting for a signature.
#[derive(Debug)]
pub(in crate::sa) struct UnsignedRequest {
    /// The record to apply when the request is sent.
    pub(in crate::sa) record: Box<Record>,
    /// Builds AUTH payloads from signatures.
    pub(in crate::sa) signer: AuthBuilder,
}

impl AuthRequest {
    pub(in crate::sa) fn new(
        payloads: Vec<Payload>,
        half: &HalfOpen,
        mixed: PpkKeys,
        local: SocketAddr,
        remote: SocketAddr,
    ) -> Box<Self> {
        let (rounds, first) = rounds::of_request(half);
        Box::new(Self {
            id: rounds.message_id(&half.negotiated),
            rounds,
            first,
            payloads,
            ppk_keys: mixed,
            own_auth: None,
            login: None,
            redirect: None,
            local,
            remote,
        })
    }
}

impl StepContext<'_, '_> {
    /// Suspends an exchange. The step's changes to the record are not kept, since the exchange has
    /// not completed.
    pub(in crate::sa) fn suspend(&mut self, pending: PendingAuth) {
        self.runtime.setup.pending_auth = Some(Box::new(pending));
    }

    /// Resumes the suspended exchange. An unexpected answer is stale and ignored.
    pub(in crate::sa) fn resume_exchange(&mut self, answer: AuthInput) {
        let Some(pending) = self.runtime.setup.pending_auth.take() else {
            return;
        };
        match (*pending, answer) {
            (PendingAuth::Exchanging(waiting), AuthInput::Exchanged(exchanged)) => {
                self.exchanged(waiting, exchanged);
            }
            (PendingAuth::Revalidating(verified), AuthInput::Revalidated(status)) => {
                self.revalidated_client(verified, status);
            }
            (PendingAuth::RevalidatingResponse(payloads), AuthInput::Revalidated(status)) => {
                self.revalidated_gateway(payloads, status);
            }
            (PendingAuth::Recognizing(payloads, ends), AuthInput::Recognized(own)) => {
                self.arrived = Some(ends);
                self.identify_request(payloads, ends, &peer::HostNames::Resolved(own));
            }
            (PendingAuth::Verifying(request), AuthInput::Verified(answer)) => {
                self.verified_initiator(request, answer);
            }
            (PendingAuth::SigningAndLeasing(request, signer), AuthInput::Signed(signature)) => {
                self.suspend(PendingAuth::Leasing(request, signer.payloads(signature)));
            }
            (PendingAuth::SigningAndLeasing(request, signer), AuthInput::Leased(leased)) => {
                self.suspend(PendingAuth::Signing(request, signer, Some(leased)));
            }
            (PendingAuth::Signing(request, signer, leased), AuthInput::Signed(signature)) => {
                self.answer_request(request, signer.payloads(signature), leased);
            }
            (PendingAuth::Leasing(request, own), AuthInput::Leased(leased)) => {
                self.answer_request(request, own, Some(leased));
            }
            (PendingAuth::SigningOwn(unsent, without_ppk), AuthInput::Signed(signature)) => {
                self.signed_own(unsent, without_ppk, signature);
            }
            (PendingAuth::SigningWithoutPpk(unsent, signature), AuthInput::Signed(second)) => {
                let without_ppk = second.and_then(|second| unsent.signer.auth_data(&second));
                self.record = *unsent.record;
                self.auth_send(unsent.signer.payloads(Some(signature)), without_ppk);
            }
            (PendingAuth::VerifyingResponse(payloads), AuthInput::Verified(answer)) => {
                self.verified_responder(payloads, answer);
            }
            (PendingAuth::Placing(verified), AuthInput::Placed(to)) => self.placed(verified, to),
            (PendingAuth::Locating(to), AuthInput::Located(pairs)) => self.start_over(to, pairs),
            (PendingAuth::Login(login), answer @ (AuthInput::Eap(_) | AuthInput::Verified(_))) => {
                self.login_answered(*login, answer);
            }
            (PendingAuth::OwnLogin(own), answer @ (AuthInput::Eap(_) | AuthInput::Verified(_))) => {
                self.own_login_answered(*own, answer);
            }
            (waiting, _) => self.suspend(waiting),
        }
    }

    /// Continues with a verified request, once the redirect decision is known.
    fn placed(&mut self, mut verified: VerifiedRequest, to: Option<GatewayIdentity>) {
        let connection = self.env.policy.connection(&verified.peer.connection);
        verified.request.redirect = to.map(match connection.is_some_and(|c| c.redirect_in_auth) {
            true => AuthRedirect::InResponse,
            false => AuthRedirect::Afterwards,
        });
        self.arrived = Some((verified.request.local, verified.request.remote));
        self.prepare_answer(verified);
    }

    /// Responds to a verified request, or suspends it until the missing inputs arrive.
    pub(super) fn answer_or_suspend(
        &mut self,
        request: VerifiedRequest,
        own: OwnAuth,
        leases: bool,
    ) {
        match (own, leases) {
            (OwnAuth::Ready(own), false) => self.answer_request(request, Some(own), None),
            (OwnAuth::Ready(own), true) => self.suspend(PendingAuth::Leasing(request, Some(own))),
            (OwnAuth::Unsigned(signer), false) => {
                self.suspend(PendingAuth::Signing(request, signer, None))
            }
            (OwnAuth::Unsigned(signer), true) => {
                self.suspend(PendingAuth::SigningAndLeasing(request, signer));
            }
        }
    }

    /// Handles the signing result: sends IKE_AUTH, unless a second signature is needed.
    fn signed_own(
        &mut self,
        unsent: UnsignedRequest,
        without_ppk: Option<Vec<u8>>,
        signature: Option<Vec<u8>>,
    ) {
        match (signature, without_ppk) {
            (Some(signature), Some(octets)) => {
                self.ask(unsent.signer.question(octets));
                self.suspend(PendingAuth::SigningWithoutPpk(unsent, signature));
            }
            (signature, _) => {
                self.record = *unsent.record;
                self.auth_send(unsent.signer.payloads(signature), None);
            }
        }
    }

    fn verified_initiator(
        &mut self,
        mut request: Box<AuthRequest>,
        answer: Result<Box<VerifiedIdentity>, CertificateError>,
    ) {
        self.arrived = Some((request.local, request.remote));
        match self.identity_of(&mut request, answer) {
            Ok(peer) => self.proceed(VerifiedRequest { request, peer }),
            Err(refused) => self.refuse(ExchangeType::IKE_AUTH, request.id, refused),
        }
    }

    fn identity_of(
        &self,
        request: &mut AuthRequest,
        answer: Result<Box<VerifiedIdentity>, CertificateError>,
    ) -> Result<AuthenticatedPeer, Refused> {
        let denied = |failure| Refused::new(NotifyType::AUTHENTICATION_FAILED, failure);
        let claimed = peer::claimed(&request.payloads).map_err(Refused::syntax)?;
        let verified = answer.map_err(|error| {
            denied(Failure::Certificate {
                id: claimed.clone(),
                error: Box::new(error),
                presented: presented(&request.payloads),
            })
        })?;
        let Phase::HalfOpen(_) = &self.record.phase else {
            return Err(Refused::syntax("not waiting for IKE_AUTH"));
        };
        let connection = self.connection_named(&verified.connection)?;
        let local_id = match request.rounds.current() {
            0 => self.own_identity_for(connection, &request.payloads),
            round => connection.own_identity(round, request.local.ip()),
        };
        let round = request.rounds.current();
        let ids = (&local_id, &claimed);
        request.rounds.proof.note_signature(round, ids, &verified);
        Ok(AuthenticatedPeer {
            connection: verified.connection,
            local_id,
            remote_id: claimed,
        })
    }
}
