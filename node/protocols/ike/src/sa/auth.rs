//! IKE_AUTH as responder (RFC 7296 §1.2, §2.15, §2.21.2), and code shared by both roles.
//!
//! A request may take several steps. Peer verification, signing and virtual address allocation are
//! delegated to the caller ([`super::Question`]) while the request waits in the SA's runtime state.
//! Nothing is committed meanwhile, so a successor starts over from the peer's retransmission.

mod barred;
mod contact;
mod deferred;
mod eap;
mod established;
pub(super) mod methods;
mod own;
pub(super) mod own_id;
mod payloads;
mod peer;
mod pending;
pub(super) mod ppk;
pub(super) mod ppk_intermediate;
pub(super) mod rounds;
pub(super) mod transcript;

pub(super) use established::Authenticated;
pub(super) use own::{OwnAuth, announced_hashes};
pub(super) use payloads::{CertRequests, certificate_requests};
pub(super) use peer::{AuthenticatedPeer, Identified, accepts, peer_credentials, verification};
pub(super) use pending::{AuthInput, AuthRequest, PendingAuth, UnsignedRequest, VerifiedRequest};

use self::{peer::HostNames, pending::AuthRedirect};
use super::{
    Assignment, Failure, NoAddress, Question, configuration,
    context::{Refused, StepContext, at_most_one},
};
use crate::{
    crypto::{self, IkeSuite},
    env::Entropy,
    identity::Identity,
    policy::{Connection, PoolClient},
    record::{Negotiated, Phase, Role},
    wire::{self, ExchangeType, Identification, NotifyType, Payload},
};
use std::{net::SocketAddr, time::Duration};

/// The body of an ID payload, which AUTH covers.
fn id_body(id: &Identification) -> Vec<u8> {
    let mut body = vec![id.kind.0];
    body.extend(id.reserved);
    body.extend(&id.data);
    body
}

/// The octets signed by the initiator (RFC 7296 §2.15).
pub(super) fn octets_of_initiator(n: &Negotiated, id: &Identification) -> Vec<u8> {
    let message = &transcript::signed_by(Role::Initiator, n);
    let nonce = &n.nonce_r;
    crypto::signed_octets(
        n.suite.prf,
        message,
        nonce,
        &n.keys.pi,
        &id_body(id),
        &n.int_auth(),
    )
}

/// The octets signed by the responder.
pub(super) fn octets_of_responder(n: &Negotiated, id: &Identification) -> Vec<u8> {
    let message = &transcript::signed_by(Role::Responder, n);
    let nonce = &n.nonce_i;
    crypto::signed_octets(
        n.suite.prf,
        message,
        nonce,
        &n.keys.pr,
        &id_body(id),
        &n.int_auth(),
    )
}

impl<'e> StepContext<'_, 'e> {
    pub(super) fn auth_request(
        &mut self,
        payloads: Vec<Payload>,
        local: SocketAddr,
        remote: SocketAddr,
    ) {
        if self.runtime.setup.pending_auth.is_some() {
            // A retransmission of the request that is waiting for the caller.
            return;
        }
        if self.login().is_some() {
            return self.login_request(payloads, (local, remote));
        }
        self.identify_request(payloads, (local, remote), &HostNames::Unresolved);
    }

    /// Finds the connection for a request that is not part of a login, and begins to verify it.
    fn identify_request(
        &mut self,
        payloads: Vec<Payload>,
        (local, remote): (SocketAddr, SocketAddr),
        names: &HostNames,
    ) {
        let Phase::HalfOpen(half) = &self.record.phase else {
            return;
        };
        let half = (**half).clone();
        let negotiated = &half.negotiated;
        let id = half.rounds.message_id(negotiated);
        if negotiated.next_exchange().is_some() {
            let early = Refused::syntax("IKE_AUTH before the additional key exchanges");
            return self.refuse(ExchangeType::IKE_AUTH, id, early);
        }
        self.heard_before_auth(local, remote);
        if let Some(session) = negotiated.resumes.clone() {
            let keys = ppk::PpkKeys::plain(negotiated.clone());
            let request = AuthRequest::new(payloads, &half, keys, local, remote);
            return self.resumed_auth_request(request, session);
        }
        let auth = at_most_one!(payloads, Auth).map_err(Refused::syntax);
        let identified = self.unexpected_nat(&payloads).and_then(|()| {
            let auth = auth?;
            if half.rounds.done > 0 {
                // Any PPK was mixed in during the first round.
                let identified = self.identify_again(&half, &payloads, auth)?;
                return Ok((identified, ppk::PpkKeys::plain(negotiated.clone())));
            }
            let policy = self.env.policy;
            let (mixed, auth) = ppk::of_request(negotiated, policy, &payloads, auth)?;
            Ok((
                self.identify(&mixed, &payloads, auth.as_ref(), names)?,
                mixed,
            ))
        });
        let (identified, mixed) = match identified {
            Ok(identified) => identified,
            Err(refused) => return self.refuse(ExchangeType::IKE_AUTH, id, refused),
        };
        let mut request = AuthRequest::new(payloads, &half, mixed, local, remote);
        request.note_proof(&identified, self.env.policy);
        match identified {
            Identified::Peer(peer) => self.proceed(VerifiedRequest { request, peer }),
            Identified::Question(verification) => {
                self.ask(Question::Verify(verification));
                self.suspend(PendingAuth::Verifying(request));
            }
            Identified::OneOf(connections) => {
                let address = self.record.path.remote.ip();
                self.ask(Question::Recognize {
                    remote: address,
                    connections,
                });
                self.suspend(PendingAuth::Recognizing(request.payloads, (local, remote)));
            }
        }
    }

    /// Continues with a verified peer. After its last round, asks the caller whether to redirect
    /// the peer, if that is undecided.
    pub(super) fn proceed(&mut self, verified: VerifiedRequest) {
        let VerifiedRequest { request, peer } = &verified;
        let login = request.login.as_deref();
        let proof = &request.rounds.proof;
        // A peer that asks for EAP has proved nothing, and must not learn who is barred.
        if !request.asks_for_eap()
            && let Err(failure) = self.env.check_user(&peer.remote_id, login, proof)
        {
            let refused = Refused::new(NotifyType::AUTHENTICATION_FAILED, failure);
            return self.refuse(ExchangeType::IKE_AUTH, request.id, refused);
        }
        let connection = self.env.policy.connection(&verified.peer.connection);
        if connection.is_some_and(|c| self.may_belong_elsewhere(c) && verified.request.is_last(c)) {
            self.ask(Question::Place(verified.peer.connection.clone()));
            return self.suspend(PendingAuth::Placing(verified));
        }
        self.prepare_answer(verified);
    }

    /// Requests any remaining inputs, or responds.
    fn prepare_answer(&mut self, verified: VerifiedRequest) {
        match self.request_inputs(&verified) {
            Ok((own, leases)) => self.answer_or_suspend(verified, own, leases),
            Err(refused) => self.refuse(ExchangeType::IKE_AUTH, verified.request.id, refused),
        }
    }

    /// Requests our signature and the peer's virtual addresses, as needed.
    fn request_inputs(&mut self, verified: &VerifiedRequest) -> Result<(OwnAuth, bool), Refused> {
        let VerifiedRequest { request, peer } = verified;
        let connection = self.connection_named(&peer.connection)?;
        let own = self.own_auth_as_responder(connection, request, peer)?;
        let leases = request.is_last(connection)
            && !matches!(request.redirect, Some(AuthRedirect::InResponse(_)))
            && self.ask_for_addresses(connection, &peer.remote_id, request)?;
        Ok((own, leases))
    }

    /// Responds once all inputs are available. `own` holds our authentication payloads, or `None`
    /// if our key is unusable.
    fn answer_request(
        &mut self,
        verified: VerifiedRequest,
        own: Option<Vec<Payload>>,
        leased: Option<Result<Assignment, NoAddress>>,
    ) {
        let id = verified.request.id;
        self.arrived = Some((verified.request.local, verified.request.remote));
        if let Err(refused) = self.grant(verified, own, leased) {
            self.refuse(ExchangeType::IKE_AUTH, id, refused);
        }
    }

    fn grant(
        &mut self,
        VerifiedRequest { request, peer }: VerifiedRequest,
        own: Option<Vec<Payload>>,
        leased: Option<Result<Assignment, NoAddress>>,
    ) -> Result<(), Refused> {
        let Phase::HalfOpen(_) = &self.record.phase else {
            return Err(Refused::syntax("not waiting for IKE_AUTH"));
        };
        let connection = self.connection_named(&peer.connection)?;
        let own =
            own.ok_or_else(|| Refused::new(NotifyType::AUTHENTICATION_FAILED, Failure::Signing))?;
        let Ok(leased) = leased.transpose() else {
            let client = self.pool_client(connection, &peer.remote_id, &request);
            let in_use = configuration::displacement(&client, &[]);
            let failure = in_use.unwrap_or(Failure::NoAddress(peer.remote_id));
            self.keep_waiting();
            return Err(Refused::new(NotifyType::INTERNAL_ADDRESS_FAILURE, failure));
        };
        self.heard_before_auth(request.local, request.remote);
        self.runtime.setup.answering = Some(Box::new((request.local, request.remote)));
        self.commit();
        if request.asks_for_eap() {
            return self.begin_login(&request, &peer, own);
        }
        if !request.is_last(connection) {
            return self.next_round(connection, &request, &peer, own);
        }
        self.authenticated = Some(Authenticated::AsResponder {
            connection,
            verified: VerifiedRequest { request, peer },
            own,
            leased,
        });
        Ok(())
    }

    /// Updates the path from a request received before authentication. The peer keeps its
    /// IKE_SA_INIT address, which it proved by reading our response. A NAT may change its port, and
    /// TCP proves an address by itself.
    pub(super) fn heard_before_auth(&mut self, local: SocketAddr, remote: SocketAddr) {
        let path = &mut self.record.path;
        path.local = local;
        if path.transport.is_tcp() || path.remote.ip() == remote.ip() {
            path.remote = remote;
        }
    }

    fn pool_client<'a>(
        &self,
        connection: &'a Connection,
        identity: &'a Identity,
        request: &'a AuthRequest,
    ) -> PoolClient<'a>
    where
        'e: 'a,
    {
        PoolClient {
            policy: self.env.policy,
            connection,
            gateway: self.record.gateway,
            identity,
            login: request.login.as_deref(),
        }
    }

    /// Requests virtual addresses if the peer wants some and a suitable pool exists. Returns
    /// whether the exchange must wait for them.
    fn ask_for_addresses(
        &mut self,
        connection: &Connection,
        identity: &Identity,
        request: &AuthRequest,
    ) -> Result<bool, Refused> {
        let payloads = request.first();
        at_most_one!(payloads, Cp).map_err(Refused::syntax)?;
        let client = self.pool_client(connection, identity, request);
        let Some(question) =
            configuration::question(&client, payloads, request.is_initial_contact())
        else {
            return Ok(false);
        };
        self.ask(question);
        Ok(true)
    }
}

/// `time` minus a random jitter of up to `spread`, capped at half of `time`, so that SAs do not all
/// rekey at once.
pub(super) fn randomised(time: Duration, spread: Duration, rng: &mut dyn Entropy) -> Duration {
    subtract_jitter(time, spread, rng.next_u32())
}

/// Subtracts jitter using the given random number.
pub(super) fn subtract_jitter(time: Duration, spread: Duration, random: u32) -> Duration {
    let spread = spread.min(time / 2);
    let part = f64::from(random) / f64::from(u32::MAX);
    time - spread.mul_f64(part)
}

/// Whether this connection allows the suite, which was selected when only the addresses were known.
pub(super) fn allows(connection: &Connection, suite: IkeSuite) -> bool {
    connection.proposals.iter().any(|p| p.permits(suite))
}
