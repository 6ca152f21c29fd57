//! IKE_AUTH of a resumed session, in both roles (RFC 5723 §4.3.3).

use super::TicketError;
use crate::{
    certificate::{CertificateError, Revalidation},
    identity::Identity,
    record::{AuthSent, Login, Negotiated, Phase, Role, SavedSession},
    sa::{
        Failure, Question,
        auth::{
            AuthRequest, Authenticated, AuthenticatedPeer, PendingAuth, VerifiedRequest,
            octets_of_initiator, octets_of_responder,
        },
        context::{Refused, StepContext, at_most_one, find_error, only},
    },
    wire::{self, Auth, AuthMethod, ExchangeType, Identification, NotifyType, Payload},
};
use subtle::ConstantTimeEq;

/// The data that the AUTH payload of a resumed session covers.
#[derive(Clone, Copy, Debug)]
pub(in crate::sa) enum AuthForm {
    /// The signed octets of RFC 7296 §2.15.
    Standard,
    /// Only the sender's first message, as in Libreswan 5.2 to 5.4. This is still safe: both nonces
    /// are in the key, and the identities must be those of the ticket.
    MessageOnly,
}

impl AuthForm {
    /// The AUTH payload of one end.
    pub(in crate::sa) fn auth(self, n: &Negotiated, sender: Role, id: &Identification) -> Auth {
        let (key, octets) = match (sender, self) {
            (Role::Initiator, Self::Standard) => (&n.keys.pi, octets_of_initiator(n, id)),
            (Role::Responder, Self::Standard) => (&n.keys.pr, octets_of_responder(n, id)),
            (Role::Initiator, Self::MessageOnly) => (&n.keys.pi, n.init_request.clone()),
            (Role::Responder, Self::MessageOnly) => (&n.keys.pr, n.init_response.clone()),
        };
        let data = n.suite.prf.compute(key.expose(), &[&octets]);
        Auth {
            method: AuthMethod::PSK,
            data: data.expose().to_vec(),
        }
    }
}

impl SavedSession {
    /// Verifies the peer's identity and AUTH payload, and returns the form of the latter.
    fn verify(
        &self,
        negotiated: &Negotiated,
        peer: Role,
        payloads: &[Payload],
    ) -> Result<AuthForm, Failure> {
        let auth = only!(payloads, Auth).map_err(Failure::Invalid)?;
        let id = match peer {
            Role::Initiator => only!(payloads, IdI),
            Role::Responder => only!(payloads, IdR),
        };
        let id = id.map_err(Failure::Invalid)?;
        let device = self.login.as_ref().map(|login| &login.device);
        // The IKE identity of a device of the portal is not kept, and decides nothing.
        let is_enrolled = device.and_then(Login::enrolled_in).is_some();
        if !is_enrolled && Identity::from_wire(id) != *device.unwrap_or(&self.remote_id) {
            return Err(TicketError::Identity.into());
        }
        let matches = |form: &AuthForm| {
            form.auth(negotiated, peer, id)
                .data
                .ct_eq(&auth.data)
                .into()
        };
        let short = (!self.full_transcript).then_some(AuthForm::MessageOnly);
        let form = std::iter::once(AuthForm::Standard)
            .chain(short)
            .find(matches);
        form.ok_or_else(|| Failure::BadAuth(self.remote_id.clone()))
    }

    /// The question whether the peer's certificates were revoked, if there is a way to tell.
    fn revalidation(&self) -> Option<Question> {
        let revocable = self.proof.chains().filter(|(_, chain)| chain.is_revocable);
        let paths: Vec<_> = revocable.map(|(round, c)| (round, c.clone())).collect();
        (!paths.is_empty()).then(|| {
            Question::Revalidate(Revalidation {
                connection: self.connection.clone(),
                paths,
            })
        })
    }
}

impl StepContext<'_, '_> {
    // ---- as gateway ----

    /// Handles the IKE_AUTH request that resumes `session`.
    pub(in crate::sa) fn resumed_auth_request(
        &mut self,
        mut request: Box<AuthRequest>,
        mut session: Box<SavedSession>,
    ) {
        request.own_auth = match self.verify_client(&request, &mut session) {
            Ok(own) => Some(own),
            Err(failure) => {
                return self.refuse(ExchangeType::IKE_AUTH, request.id, denied(failure));
            }
        };
        request.login.clone_from(&session.login);
        let question = session.revalidation();
        let peer = AuthenticatedPeer {
            connection: session.connection.clone(),
            local_id: session.local_id.clone(),
            remote_id: session.remote_id.clone(),
        };
        request.ppk_keys.negotiated.resumes = Some(session);
        let verified = VerifiedRequest { request, peer };
        match question {
            Some(question) => {
                self.ask(question);
                self.suspend(PendingAuth::Revalidating(verified));
            }
            None => self.revalidated_client(verified, Ok(())),
        }
    }

    /// Verifies the client, restores its proof to `session`, and returns our AUTH payload.
    fn verify_client(
        &self,
        request: &AuthRequest,
        session: &mut SavedSession,
    ) -> Result<Auth, Failure> {
        let negotiated = &request.ppk_keys.negotiated;
        let payloads = &request.payloads;
        let form = session.verify(negotiated, Role::Initiator, payloads)?;
        let wanted = at_most_one!(payloads, IdR).map_err(Failure::Invalid)?;
        if wanted.is_some_and(|id| !Identity::from_wire(id).is_equivalent(&session.local_id)) {
            return Err(TicketError::Identity.into());
        }
        // The ticket may have become invalid since IKE_SESSION_RESUME.
        session.connection(self.env)?;
        let proof = self.env.tickets.issued(session.sa);
        session.proof = proof.ok_or(TicketError::Spent)?;
        Ok(form.auth(negotiated, Role::Responder, &session.local_id.to_wire()))
    }

    /// Continues as for any verified peer, unless one of its certificates is no longer accepted.
    pub(in crate::sa) fn revalidated_client(
        &mut self,
        verified: VerifiedRequest,
        status: Result<(), CertificateError>,
    ) {
        let VerifiedRequest { request, peer } = &verified;
        self.arrived = Some((request.local, request.remote));
        let accepted = status
            .map_err(|error| denied(not_accepted(&peer.remote_id, error)))
            .and_then(|()| self.unexpected_nat(&request.payloads));
        match accepted {
            Ok(()) => self.proceed(verified),
            Err(refused) => self.refuse(ExchangeType::IKE_AUTH, request.id, refused),
        }
    }

    // ---- as client ----

    /// Handles the response to the IKE_AUTH request of a resumed session.
    pub(in crate::sa) fn resumed_auth_response(&mut self, payloads: Vec<Payload>) {
        let Some((sent, session)) = self.resumed_auth_sent() else {
            return;
        };
        let verified = match (only!(payloads, Auth), find_error(&payloads)) {
            (Err(_), Some(error)) => Err(Failure::PeerRefused(error.kind)),
            _ => session.verify(&sent.negotiated, Role::Responder, &payloads),
        };
        match verified.map(|_| session.revalidation()) {
            Ok(Some(question)) => {
                self.ask(question);
                // Our request stays pending until the answer arrives.
                self.restart_retransmit_timer();
                self.suspend(PendingAuth::RevalidatingResponse(payloads));
            }
            Ok(None) => self.revalidated_gateway(payloads, Ok(())),
            Err(failure) => self.reject_responder(failure),
        }
    }

    /// Establishes the SA, unless one of the gateway's certificates is no longer accepted.
    pub(in crate::sa) fn revalidated_gateway(
        &mut self,
        payloads: Vec<Payload>,
        status: Result<(), CertificateError>,
    ) {
        self.complete(self.record.outbound.last_id());
        let Some((sent, session)) = self.resumed_auth_sent() else {
            return;
        };
        let status = status.map_err(|error| not_accepted(&session.remote_id, error));
        let asked = Box::new(sent.clone());
        let remote_id = session.remote_id.clone();
        match status.and_then(|()| Ok(session.connection(self.env)?)) {
            Ok(_) if self.redirected_in_auth(&payloads) => {}
            Ok(connection) => {
                self.authenticated = Some(Authenticated::AsInitiator {
                    connection,
                    asked,
                    remote_id,
                    payloads,
                });
            }
            Err(failure) => self.reject_responder(failure),
        }
    }

    fn resumed_auth_sent(&self) -> Option<(&AuthSent, &SavedSession)> {
        match &self.record.phase {
            Phase::AuthSent(sent) => Some((sent, sent.negotiated.resumes.as_deref()?)),
            _ => None,
        }
    }
}

fn denied(failure: Failure) -> Refused {
    Refused::new(NotifyType::AUTHENTICATION_FAILED, failure)
}

fn not_accepted(id: &Identity, error: CertificateError) -> Failure {
    Failure::Certificate {
        id: id.clone(),
        error: Box::new(error),
        presented: None,
    }
}
