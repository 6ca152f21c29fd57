//! Wait states of IKE_AUTH and IKE_INTERMEDIATE. Each holds the data known so far and is consumed
//! by the caller's answer. They live only in the session, so the exchange restarts after a
//! takeover.

use super::{
    Peer,
    own::{Own, Signer},
    peer,
    ppk::Mixed,
    rounds,
};
use crate::{
    certificate::{CertificateError, Verified},
    crypto::BadPublicValue,
    record::{HalfOpen, Phase, Record, Rounds},
    sa::{
        Failure, NoAddress,
        intermediate::{Exchange, Waiting},
        turn::{Refused, Turn},
    },
    wire::{ExchangeType, NotifyType, Payload},
};
use std::net::{IpAddr, SocketAddr};

/// An exchange waiting for an answer from the caller.
#[derive(Debug)]
pub(in crate::sa) enum Parked {
    /// The peer's IKE_INTERMEDIATE awaits our side of the key exchange.
    Exchanging(Waiting),
    /// The peer's IKE_AUTH awaits peer verification.
    Verifying(Box<Request>),
    /// A verified IKE_AUTH awaits our signature and the peer's virtual addresses.
    SigningAndLeasing(VerifiedRequest, Signer),
    /// A verified IKE_AUTH awaits only our signature.
    Signing(VerifiedRequest, Signer, Option<Leased>),
    /// A verified IKE_AUTH awaits only the peer's virtual addresses.
    Leasing(VerifiedRequest, Option<Vec<Payload>>),
    /// Our IKE_AUTH awaits our signature. The octets, if present, need a second signature for AUTH
    /// without the PPK (RFC 8784 §3).
    SigningOwn(Unsent, Option<Vec<u8>>),
    /// Our IKE_AUTH awaits the second signature, without the PPK.
    SigningWithoutPpk(Unsent, Vec<u8>),
    /// The response to our IKE_AUTH awaits verification of the responder.
    VerifyingResponse(Vec<Payload>),
}

/// The caller's answer to a waiting exchange.
#[derive(Debug)]
pub(in crate::sa) enum Answer {
    /// Answers [`Question::KeyExchange`].
    Exchanged(Option<Result<Exchange, BadPublicValue>>),
    /// Answers [`Question::Verify`].
    Verified(Result<Box<Verified>, CertificateError>),
    /// Answers [`Question::Sign`].
    Signed(Option<Vec<u8>>),
    /// Answers [`Question::Addresses`].
    Leased(Leased),
}

/// Virtual addresses for a peer.
type Leased = Result<Vec<IpAddr>, NoAddress>;

/// An IKE_AUTH request of the peer.
#[derive(Debug)]
pub(in crate::sa) struct Request {
    /// Its Message ID.
    pub(in crate::sa) id: u32,
    /// Authentication progress when the request arrived.
    pub(in crate::sa) rounds: Rounds,
    /// The first request's payloads, in later rounds.
    pub(in crate::sa) first: Option<Vec<Payload>>,
    pub(in crate::sa) payloads: Vec<Payload>,
    pub(in crate::sa) local: SocketAddr,
    pub(in crate::sa) remote: SocketAddr,
    /// The keys used for authentication.
    pub(in crate::sa) mixed: Mixed,
}

/// An IKE_AUTH request from a verified peer.
#[derive(Debug)]
pub(in crate::sa) struct VerifiedRequest {
    pub(super) request: Box<Request>,
    pub(super) peer: Peer,
}

/// Our IKE_AUTH request, waiting for a signature.
#[derive(Debug)]
pub(in crate::sa) struct Unsent {
    /// The record to apply when the request is sent.
    pub(in crate::sa) record: Box<Record>,
    /// Builds AUTH payloads from signatures.
    pub(in crate::sa) signer: Signer,
}

impl Request {
    pub(in crate::sa) fn new(
        payloads: Vec<Payload>,
        half: &HalfOpen,
        mixed: Mixed,
        local: SocketAddr,
        remote: SocketAddr,
    ) -> Box<Self> {
        let (rounds, first) = rounds::of_request(half);
        Box::new(Self {
            id: rounds.message_id(&half.negotiated),
            rounds,
            first,
            payloads,
            mixed,
            local,
            remote,
        })
    }
}

impl Turn<'_, '_> {
    /// Suspends an exchange. The step's changes to the record are not kept, since the exchange has
    /// not completed.
    pub(in crate::sa) fn park(&mut self, parked: Parked) {
        self.session.setup.parked = Some(Box::new(parked));
    }

    /// Resumes the suspended exchange. An unexpected answer is stale and ignored.
    pub(in crate::sa) fn unpark(&mut self, answer: Answer) {
        let Some(parked) = self.session.setup.parked.take() else {
            return;
        };
        match (*parked, answer) {
            (Parked::Exchanging(waiting), Answer::Exchanged(exchanged)) => {
                self.exchanged(waiting, exchanged);
            }
            (Parked::Verifying(request), Answer::Verified(answer)) => {
                self.verified_initiator(request, answer);
            }
            (Parked::SigningAndLeasing(request, signer), Answer::Signed(signature)) => {
                self.park(Parked::Leasing(request, signer.payloads(signature)));
            }
            (Parked::SigningAndLeasing(request, signer), Answer::Leased(leased)) => {
                self.park(Parked::Signing(request, signer, Some(leased)));
            }
            (Parked::Signing(request, signer, leased), Answer::Signed(signature)) => {
                self.answer_request(request, signer.payloads(signature), leased);
            }
            (Parked::Leasing(request, own), Answer::Leased(leased)) => {
                self.answer_request(request, own, Some(leased));
            }
            (Parked::SigningOwn(unsent, without_ppk), Answer::Signed(signature)) => {
                self.signed_own(unsent, without_ppk, signature);
            }
            (Parked::SigningWithoutPpk(unsent, signature), Answer::Signed(second)) => {
                let without_ppk = second.and_then(|second| unsent.signer.auth_data(&second));
                self.record = *unsent.record;
                self.auth_send(unsent.signer.payloads(Some(signature)), without_ppk);
            }
            (Parked::VerifyingResponse(payloads), Answer::Verified(answer)) => {
                self.verified_responder(payloads, answer);
            }
            (waiting, _) => self.park(waiting),
        }
    }

    /// Responds to a verified request, or suspends it until the missing inputs arrive.
    pub(super) fn answer_or_park(&mut self, request: VerifiedRequest, own: Own, leases: bool) {
        match (own, leases) {
            (Own::Ready(own), false) => self.answer_request(request, Some(own), None),
            (Own::Ready(own), true) => self.park(Parked::Leasing(request, Some(own))),
            (Own::Unsigned(signer), false) => self.park(Parked::Signing(request, signer, None)),
            (Own::Unsigned(signer), true) => {
                self.park(Parked::SigningAndLeasing(request, signer));
            }
        }
    }

    /// Handles the signing result: sends IKE_AUTH, unless a second signature is needed.
    fn signed_own(
        &mut self,
        unsent: Unsent,
        without_ppk: Option<Vec<u8>>,
        signature: Option<Vec<u8>>,
    ) {
        match (signature, without_ppk) {
            (Some(signature), Some(octets)) => {
                self.ask(unsent.signer.question(octets));
                self.park(Parked::SigningWithoutPpk(unsent, signature));
            }
            (signature, _) => {
                self.record = *unsent.record;
                self.auth_send(unsent.signer.payloads(signature), None);
            }
        }
    }

    fn verified_initiator(
        &mut self,
        request: Box<Request>,
        answer: Result<Box<Verified>, CertificateError>,
    ) {
        self.arrived = Some((request.local, request.remote));
        match self.identity_of(&request, answer) {
            Ok(peer) => self.proceed(VerifiedRequest { request, peer }),
            Err(refused) => self.refuse(ExchangeType::IKE_AUTH, request.id, refused),
        }
    }

    fn identity_of(
        &self,
        request: &Request,
        answer: Result<Box<Verified>, CertificateError>,
    ) -> Result<Peer, Refused> {
        let denied = |failure| Refused::new(NotifyType::AUTHENTICATION_FAILED, failure);
        let claimed = peer::claimed(&request.payloads).map_err(Refused::syntax)?;
        let verified = answer.map_err(|error| {
            denied(Failure::Certificate {
                id: claimed.clone(),
                error: Box::new(error),
            })
        })?;
        let Phase::HalfOpen(_) = &self.record.phase else {
            return Err(Refused::syntax("not waiting for IKE_AUTH"));
        };
        let connection = self.connection_named(&verified.connection)?;
        let round = request.rounds.current();
        Ok(Peer {
            connection: verified.connection,
            local_id: connection.own_identity(round, request.local.ip()),
            remote_id: claimed,
        })
    }
}
