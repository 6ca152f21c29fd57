//! Peer identification and connection selection (RFC 7296 §2.15, §3.5, §3.8).

use super::{
    allows, octets_of_initiator,
    ppk::{PpkKeys, suffices},
    rounds::{follows, wants_another},
    transcript,
};
use crate::{
    certificate::{PeerCredentials, Verification},
    crypto,
    identity::Identity,
    policy::{Connection, RemoteAuth},
    record::Negotiated,
    sa::{
        Failure,
        context::{Refused, StepContext, at_most_one, only},
    },
    signature::PeerSignature,
    wire::{self, Auth, AuthMethod, NotifyType, Payload},
};
use std::net::IpAddr;
use subtle::ConstantTimeEq;

/// A peer whose AUTH payload verified, or that has proved nothing yet and may begin EAP.
#[derive(Debug)]
pub(in crate::sa) struct AuthenticatedPeer {
    /// The selected connection.
    pub(in crate::sa) connection: String,
    /// Our identity.
    pub(in crate::sa) local_id: Identity,
    /// The peer's identity.
    pub(in crate::sa) remote_id: Identity,
}

/// The immediate result of identifying a peer.
pub(in crate::sa) enum Identified {
    /// The peer is verified.
    Peer(AuthenticatedPeer),
    /// The caller must verify the claimed identity.
    Question(Box<Verification>),
    /// The caller must find out which of these connections has the peer's address.
    OneOf(Vec<String>),
}

/// What is known of the host names in connections.
pub(super) enum HostNames {
    /// Nothing yet.
    Unresolved,
    /// This connection has the peer's address, or none has.
    Resolved(Option<String>),
}

/// The first of the connections that take a peer, and those to which its host names may leave the
/// peer. A connection that takes the peer wherever it is ends the list.
fn contenders(taking: &[&Connection], remote: IpAddr) -> Vec<String> {
    let named = taking.iter().take_while(|c| c.depends_on_names(remote));
    let next = taking
        .get(named.clone().count())
        .filter(|c| c.lists(remote));
    named.chain(next).map(|c| c.name.clone()).collect()
}

/// The initiator's claimed identity.
pub(super) fn claimed(payloads: &[Payload]) -> Result<Identity, &'static str> {
    only!(payloads, IdI).map(Identity::from_wire)
}

/// Collects the peer's CERT payloads.
pub(in crate::sa) fn peer_credentials(
    payloads: &[Payload],
) -> Result<PeerCredentials, crate::certificate::CertificateError> {
    PeerCredentials::collect(payloads.iter().filter_map(|p| match p {
        Payload::Cert { encoding, data } => Some((*encoding, &data[..])),
        _ => None,
    }))
}

/// Builds the request to verify that the peer claiming `id` signed `octets`.
pub(in crate::sa) fn verification(
    id: &Identity,
    auth: &Auth,
    octets: Vec<u8>,
    payloads: &[Payload],
    (candidates, round): (Vec<String>, usize),
) -> Result<Box<Verification>, Failure> {
    let failed = |error| Failure::Certificate {
        id: id.clone(),
        error: Box::new(error),
        presented: None,
    };
    let signed =
        PeerSignature::parse(auth.method, &auth.data).map_err(|error| Failure::BadSignature {
            id: id.clone(),
            error,
        })?;
    Ok(Box::new(Verification {
        id: id.clone(),
        credentials: peer_credentials(payloads).map_err(failed)?,
        signed,
        octets,
        candidates,
        round,
    }))
}

/// Whether a peer may authenticate by this method.
pub(in crate::sa) fn accepts(wanted: &RemoteAuth, method: AuthMethod) -> bool {
    match wanted {
        RemoteAuth::Psk => method == AuthMethod::PSK,
        RemoteAuth::Pubkey { .. } => PeerSignature::is_method(method),
        RemoteAuth::Eap(_) => false,
    }
}

impl StepContext<'_, '_> {
    /// Finds the matching connections, and verifies the peer if that is cheap.
    pub(super) fn identify(
        &self,
        mixed: &PpkKeys,
        payloads: &[Payload],
        auth: Option<&Auth>,
        names: &HostNames,
    ) -> Result<Identified, Refused> {
        let negotiated = &mixed.negotiated;
        let denied = |failure| Refused::new(NotifyType::AUTHENTICATION_FAILED, failure);
        let id_i = only!(payloads, IdI).map_err(Refused::syntax)?;
        let remote_id = Identity::from_wire(id_i);
        let path = self.record.path;
        let policy = self.env.policy;
        let accepting = policy.candidates_for(path.local.ip(), path.remote.ip(), &remote_id);
        let mut fitting = Vec::from_iter(accepting.filter(|c| allows(c, negotiated.suite)));
        let id_r = at_most_one!(payloads, IdR).map_err(Refused::syntax)?;
        let asked = id_r.map(Identity::from_wire);
        let takes_method = |c: &&Connection| match auth {
            Some(auth) => accepts(c.remote_auth(0), auth.method),
            None => c.auth.remote.eap().is_some(),
        };
        // If any connection takes the peer's method, the peer has meant one of those.
        let is_method_known = fitting.iter().any(takes_method);
        fitting.retain(|c| {
            let own = || self.own_identity_for(c, payloads);
            asked
                .as_ref()
                .is_none_or(|asked| asked.is_equivalent(&own()))
        });
        if fitting.is_empty() || (is_method_known && !fitting.iter().any(takes_method)) {
            return Err(denied(Failure::UnknownIdentity {
                remote: self.record.path.remote.ip(),
                id: Box::new(remote_id),
                asked: asked.map(Box::new),
            }));
        }
        // With EAP the PPK is named later.
        fitting.retain(|c| auth.is_none() || suffices(c, mixed));
        if fitting.is_empty() {
            return Err(denied(Failure::UnknownPpk));
        }
        fitting.retain(|c| transcript::suffices(c, negotiated.full_transcript));
        if fitting.is_empty() {
            return Err(denied(Failure::NoDowngradePrevention));
        }
        let another = follows(payloads);
        fitting.retain(|c| wants_another(c, 0) == another);
        if fitting.is_empty() {
            return Err(denied(Failure::Rounds));
        }
        // Without AUTH the peer wants EAP (RFC 7296 §2.16).
        let takes_login = |c: &&&Connection| auth.is_none() && c.takes_login(negotiated, payloads);
        if let Some(connection) = fitting.iter().find(takes_login) {
            return Ok(Identified::Peer(AuthenticatedPeer {
                connection: connection.name.clone(),
                local_id: self.own_identity_for(connection, payloads),
                remote_id,
            }));
        }
        fitting.retain(|c| auth.is_some_and(|a| accepts(c.remote_auth(0), a.method)));
        match names {
            HostNames::Unresolved => {
                let contenders = contenders(&fitting, path.remote.ip());
                if contenders.len() > 1 {
                    return Ok(Identified::OneOf(contenders));
                }
            }
            HostNames::Resolved(own) => fitting.sort_by_key(|c| Some(&c.name) != own.as_ref()),
        }
        let (Some(auth), Some(connection)) = (auth, fitting.first()) else {
            return Err(denied(Failure::BadAuthMethod(remote_id)));
        };
        let octets = octets_of_initiator(negotiated, id_i);
        if auth.method == AuthMethod::PSK {
            let local_id = self.own_identity_for(connection, payloads);
            self.verify_psk(negotiated, (&local_id, &remote_id), &octets, auth)
                .map_err(denied)?;
            return Ok(Identified::Peer(AuthenticatedPeer {
                connection: connection.name.clone(),
                local_id,
                remote_id,
            }));
        }
        let candidates = fitting.iter().map(|c| c.name.clone());
        let candidates = (candidates.collect(), 0);
        let question = verification(&remote_id, auth, octets, payloads, candidates);
        question.map(Identified::Question).map_err(denied)
    }

    /// Verifies AUTH with the pre-shared key for the local and remote identities.
    pub(super) fn verify_psk(
        &self,
        negotiated: &Negotiated,
        (local, remote): (&Identity, &Identity),
        octets: &[u8],
        auth: &Auth,
    ) -> Result<(), Failure> {
        let psk = self.env.policy.shared_secret(local, remote);
        let psk = psk.ok_or_else(|| Failure::NoSecret {
            local: local.clone(),
            remote: remote.clone(),
        })?;
        let expected = crypto::psk_auth(negotiated.suite.prf, &psk.secret, octets);
        match bool::from(expected.expose().ct_eq(&auth.data)) {
            true => Ok(()),
            false => Err(Failure::KeysDiffer {
                id: remote.clone(),
                secret: psk.name.clone(),
            }),
        }
    }
}
