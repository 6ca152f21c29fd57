//! Session resumption (RFC 5723): a ticket stands in for the key exchange and the signatures.
//!
//! IKE_SESSION_RESUME takes the place of IKE_SA_INIT and leads through the same phases, so
//! takeovers need nothing special. A ticket travels in the clear, so presenting it changes nothing.
//! It is used up when the record of the established SA is applied.

mod auth;
mod client;
mod gateway;
mod seal;
mod store;

pub(super) use auth::AuthForm;
pub(super) use client::{renewal_time, ticket_request, usable_ticket};
pub(super) use gateway::{accept_ticket, defer_ticket};
pub use store::{MemoryTickets, TicketStore};

use super::{
    Env,
    context::{EstablishedContext, StepContext, find_notify},
    nat,
};
use crate::{
    crypto::{IkeKeys, NoncesAndSpis},
    encoding::digest_of,
    identity::Identity,
    policy::{Connection, LocalAuth, Policy, RemoteAuth, User},
    record::{
        AuthBasis, Intermediates, Login, Negotiated, Proof, Resumable, Role, SavedSession,
        TicketState,
    },
    wire::{NotifyType, Payload},
};
use evergate_model::{Endpoints, Secret, UnixMillis};
use std::{sync::Arc, time::Duration};

evergate_catalog::limits! {
    /// Lifetime of a ticket. The cluster keeps a replaced ticket key for this long.
    const MAX_TICKET_LIFETIME: Duration = Duration::from_secs(86400);
}

/// The reason why a ticket cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// None of our ticket keys decrypts the ticket.
    #[error("the ticket is damaged, or from another cluster or generation")]
    Invalid,
    /// The ticket, or a certificate that it is based on, has expired.
    #[error("the ticket has expired")]
    Expired,
    /// The ticket was used or withdrawn.
    #[error("the ticket was used, or its IKE SA was rekeyed or deleted")]
    Spent,
    /// The settings that the peer authenticated under have changed.
    #[error("the ticket's connection, secrets, CAs or user have changed")]
    Outdated,
    /// The ticket's connection is for other addresses, or another one comes first for this peer.
    #[error("the ticket's connection is not the one for this peer at these addresses")]
    OtherConnection,
    /// ESP might be sent without the encapsulation that it needs.
    #[error("there may be a NAT, and the peer omits NAT detection")]
    NatUnknown,
    /// IKE_AUTH names other identities than the ticket.
    #[error("the ticket was issued for other identities")]
    Identity,
}

impl SavedSession {
    fn check_expiry(&self, env: &Env<'_>) -> Result<(), TicketError> {
        let not_after = self.basis.not_after;
        if self.expires_at <= env.now || not_after.is_some_and(|t| t < env.tickets.calendar()) {
            return Err(TicketError::Expired);
        }
        Ok(())
    }

    /// The session's connection, if the session may still be resumed.
    fn connection<'p>(&self, env: &Env<'p>) -> Result<&'p Connection, TicketError> {
        self.check_expiry(env)?;
        let has_changed = |login: &Login| {
            login.account != env.tickets.user(&login.user).as_ref().map(User::digest)
        };
        // For a ticket that we issued, the proof is stored in the replicated state instead of the
        // ticket.
        let login = self.login.as_deref();
        let issued = env.tickets.issued(self.sa);
        let proof = issued.as_ref().unwrap_or(&self.proof);
        let admitted = env.check_user(&self.remote_id, login, proof);
        if admitted.is_err() || login.is_some_and(has_changed) {
            return Err(TicketError::Outdated);
        }
        let identities = (&self.local_id, &self.remote_id);
        env.policy
            .connection(&self.connection)
            .filter(|c| !c.refuses_device(login))
            .filter(|c| env.policy.algorithms.of(c).check_suite(self.suite).is_ok())
            .filter(|c| settings_digest(env.policy, c, identities) == self.basis.settings)
            .ok_or(TicketError::Outdated)
    }

    /// Requires NAT detection (RFC 5723 §4.3.2), unless the peer is still at an address that had no
    /// NAT. Libreswan omits it, and behind a NAT would get a tunnel that carries nothing.
    fn check_nat(&self, payloads: &[Payload], ends: Endpoints) -> Result<(), TicketError> {
        let is_known = nat::supported(payloads)
            || ends.transport.is_tcp()
            || self.direct_peer == Some(ends.remote.ip());
        is_known.ok_or(TicketError::NatUnknown)
    }

    /// The result of an IKE_SESSION_RESUME exchange that consisted of these messages.
    pub(super) fn negotiate(
        self,
        exchanged: NoncesAndSpis<'_>,
        request: Vec<u8>,
        response: Vec<u8>,
    ) -> Negotiated {
        Negotiated {
            suite: self.suite,
            keys: IkeKeys::resumed(self.suite, &self.key, exchanged),
            nonce_i: exchanged.nonce_i.to_vec(),
            nonce_r: exchanged.nonce_r.to_vec(),
            init_request: request,
            init_response: response,
            full_transcript: self.full_transcript,
            intermediates: Intermediates::default(),
            ppk: None,
            resumes: Some(Box::new(self)),
        }
    }
}

impl Resumable {
    /// The state of an IKE SA with new keys, for which there is no ticket yet.
    pub(super) fn new(basis: AuthBasis) -> Box<Self> {
        let ticket = TicketState::Missing;
        Box::new(Self { basis, ticket })
    }
}

impl StepContext<'_, '_> {
    /// Whether the SA that is being established may have a ticket, given the peer's payloads.
    pub(super) fn uses_tickets(&self, connection: &Connection, payloads: &[Payload]) -> bool {
        connection.session_resumption
            && (self.record.role == Role::Initiator
                || find_notify(payloads, NotifyType::TICKET_REQUEST).is_some())
    }

    /// The resumption state of that SA.
    pub(super) fn resumable(
        &self,
        connection: &Connection,
        negotiated: &Negotiated,
        identities: (&Identity, &Identity),
        proof: &Proof,
    ) -> Box<Resumable> {
        Resumable::new(match &negotiated.resumes {
            Some(session) => session.basis.clone(),
            None => AuthBasis {
                settings: settings_digest(self.env.policy, connection, identities),
                not_after: proof.chains().map(|(_, chain)| chain.not_after).min(),
            },
        })
    }
}

impl EstablishedContext<'_, '_> {
    /// Invalidates the SA's ticket, and rules out further ones (RFC 5723 §6.2).
    pub(super) fn end_resumption(&mut self) {
        if self.established().resumption.take().is_some() {
            self.commit();
        }
    }

    /// The session as a ticket would resume it. It expires no later than the IKE SA, the
    /// authentication or the peer's certificates (RFC 5723 §6.2).
    fn save_session(&self) -> Option<SavedSession> {
        let e = &self.record.phase;
        let path = self.record.path;
        let basis = e.resumable()?.basis.clone();
        let addresses = if e.initiated {
            &e.our_vips
        } else {
            &e.peer_vips
        };
        Some(SavedSession {
            sa: self.record.id,
            connection: self.record.connection.clone(),
            local_id: e.local_id.clone(),
            remote_id: e.remote_id.clone(),
            login: e.login.clone(),
            suite: e.suite,
            key: e.keys.d.clone(),
            authenticated: e.authenticated,
            full_transcript: e.full_transcript,
            proof: Arc::clone(&e.proof),
            addresses: addresses.clone(),
            direct_peer: (!path.nat_local && !path.nat_remote).then(|| path.remote.ip()),
            expires_at: self.session_deadline(&basis)?,
            basis,
        })
    }

    fn session_deadline(&self, basis: &AuthBasis) -> Option<UnixMillis> {
        let e = &self.record.phase;
        let now = self.env.now;
        let connection = self.env.policy.connection(&self.record.connection)?;
        let reauth_time = Some(connection.reauth_time).filter(|time| !time.is_zero());
        let not_after = basis.not_after;
        let deadlines = [
            Some(now + MAX_TICKET_LIFETIME),
            e.expires_at,
            e.reauth_at,
            reauth_time.map(|time| e.authenticated + time),
            not_after.map(|at| now + at.since(self.env.tickets.calendar())),
        ];
        deadlines.into_iter().flatten().min().filter(|at| *at > now)
    }
}

/// A digest of the settings that decide whether this peer is accepted.
fn settings_digest(
    policy: &Policy,
    connection: &Connection,
    (local, remote): (&Identity, &Identity),
) -> Secret {
    let auth = &connection.auth;
    let uses_psk = auth.local == LocalAuth::Psk || auth.remote == RemoteAuth::Psk;
    let settings = (
        connection,
        uses_psk.then(|| policy.secret(local, remote)),
        // The identities of earlier rounds are not kept, so any secret may have been used.
        connection.has_rounds().then_some(&policy.secrets),
        auth.has_signatures().then_some(&policy.authorities),
        auth.ppk.is_some().then_some(&policy.ppks),
    );
    digest_of(&settings)
}
