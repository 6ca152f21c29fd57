//! Our own AUTH payload (RFC 7296 §2.15, RFC 7427), and the certificates that go with it.

use super::{
    methods, octets_of_responder, payloads::CertRequests, peer::AuthenticatedPeer,
    pending::AuthRequest,
};
use crate::{
    certificate::encoding,
    crypto,
    policy::{Connection, Credential, LocalAuth, PublicCredential, SendCert},
    sa::{
        Failure, Question,
        context::{Refused, StepContext, find_notify},
    },
    signature::{AuthMethods, Constraint, Hash, SigningMethod},
    wire::{Auth, AuthMethod, Message, NotifyType, Payload},
};

/// Our authentication payloads for one message.
#[derive(Debug)]
pub(in crate::sa) enum OwnAuth {
    /// The payloads; empty if we have finished our rounds (RFC 4739).
    Ready(Vec<Payload>),
    /// Waiting for a signature.
    Unsigned(AuthBuilder),
}

/// Builds our AUTH payload from a signature.
#[derive(Debug)]
pub(in crate::sa) struct AuthBuilder {
    choice: SigningMethod,
    credential: Box<Credential>,
    /// Whether to send the certificate too.
    send: bool,
}

impl AuthBuilder {
    /// The request to sign these octets.
    pub(super) fn question(&self, octets: Vec<u8>) -> Question {
        Question::Sign {
            key: self.credential.private_key.clone(),
            scheme: self.choice.scheme,
            octets,
        }
    }

    /// Encodes a signature as AUTH data; `None` if it does not fit the key.
    pub(super) fn auth_data(&self, signature: &[u8]) -> Option<Vec<u8>> {
        self.choice.auth_data(self.credential.key, signature)
    }

    /// CERT and AUTH payloads; `None` if there is no signature.
    pub(super) fn payloads(self, signature: Option<Vec<u8>>) -> Option<Vec<Payload>> {
        let auth = Payload::Auth(Auth {
            method: self.choice.method,
            data: self.auth_data(&signature?)?,
        });
        let mut payloads = Vec::new();
        if self.send {
            let cert = |encoding, data| Payload::Cert { encoding, data };
            match self.credential.shown {
                PublicCredential::Chain(chain) => {
                    payloads.extend(chain.into_iter().map(|der| cert(encoding::X509, der)));
                }
                PublicCredential::RawKey(key) => payloads.push(cert(encoding::RAW_KEY, key)),
            }
        }
        payloads.push(auth);
        Some(payloads)
    }
}

/// The hashes that an IKE_SA_INIT message announces for signatures; `None` if it does not (RFC 7427
/// §4).
pub(in crate::sa) fn announced_hashes(init: &[u8]) -> Option<Vec<Hash>> {
    let message = Message::parse(init).ok()?;
    let notify = find_notify(&message.payloads, NotifyType::SIGNATURE_HASH_ALGORITHMS)?;
    Some(Hash::announced(&notify.data))
}

/// The credentials that the peer may be able to verify, the preferred one first, each with its
/// method. Announcements are only advice: if none fits, the peer decides.
fn verifiable<'c>(
    credentials: &'c [Credential],
    constraint: &Constraint,
    hashes: Option<&[Hash]>,
    (asked, announced): (&CertRequests, &AuthMethods),
) -> Vec<(&'c Credential, SigningMethod)> {
    let as_announced = |credential: &'c Credential| {
        let is_announced = |method: &SigningMethod| {
            let mut links = announced.cert_links(*method);
            links.any(|link| asked.links(link, credential))
        };
        let mut all = SigningMethod::all(credential.key, hashes, constraint);
        Some((credential, all.find(is_announced)?))
    };
    let mut found: Vec<_> = credentials.iter().filter_map(as_announced).collect();
    if found.is_empty() {
        let method = |c: &'c Credential| Some((c, SigningMethod::make(c.key, hashes, constraint)?));
        found.extend(credentials.iter().filter_map(method));
        // The hash "identity" is no sign of ML-DSA: most peers announce it for Ed25519.
        found.sort_by_key(|(credential, _)| credential.key.is_post_quantum());
    }
    found
}

impl StepContext<'_, '_> {
    /// Prepares our authentication payloads as responder.
    pub(super) fn own_auth_as_responder(
        &mut self,
        connection: &Connection,
        request: &AuthRequest,
        peer: &AuthenticatedPeer,
    ) -> Result<OwnAuth, Refused> {
        if let Some(auth) = &request.own_auth {
            return Ok(OwnAuth::Ready(vec![Payload::Auth(auth.clone())]));
        }
        if !request.rounds.ours() {
            return Ok(OwnAuth::Ready(Vec::new()));
        }
        let denied = |failure| Refused::new(NotifyType::AUTHENTICATION_FAILED, failure);
        let negotiated = &request.ppk_keys.negotiated;
        let local_id = &peer.local_id;
        let octets = octets_of_responder(negotiated, &request.spelling_of(local_id).to_wire());
        match connection.local_auth(request.rounds.current()) {
            LocalAuth::Psk => {
                let remote = &peer.remote_id;
                let psk = self.env.policy.secret(local_id, remote).ok_or_else(|| {
                    denied(Failure::NoSecret {
                        local: local_id.clone(),
                        remote: remote.clone(),
                    })
                })?;
                let auth = crypto::psk_auth(negotiated.suite.prf, psk, &octets);
                Ok(OwnAuth::Ready(vec![Payload::Auth(Auth {
                    method: AuthMethod::PSK,
                    data: auth.expose().to_vec(),
                })]))
            }
            LocalAuth::Eap(_) if request.asks_for_eap() => Ok(OwnAuth::Ready(Vec::new())),
            LocalAuth::Eap(_) => Err(denied(Failure::BadAuthMethod(peer.remote_id.clone()))),
            local @ LocalAuth::Pubkey { .. } => {
                let hashes = announced_hashes(&negotiated.init_request);
                let asked = CertRequests::of_initiator(request.first());
                let announced = methods::of_peer(negotiated, request.first());
                let send = connection.auth.send_cert;
                self.ask_for_signature(
                    (local, send),
                    octets,
                    hashes.as_deref(),
                    (&asked, &announced),
                )
                .map(OwnAuth::Unsigned)
                .map_err(denied)
            }
        }
    }

    /// Requests a signature over `octets` that the peer can verify. `asked` holds the peer's
    /// certificate requests, and `announced` the methods that it accepts.
    pub(in crate::sa) fn ask_for_signature(
        &mut self,
        (local, send): (&LocalAuth, SendCert),
        octets: Vec<u8>,
        hashes: Option<&[Hash]>,
        (asked, announced): (&CertRequests, &AuthMethods),
    ) -> Result<AuthBuilder, Failure> {
        let LocalAuth::Pubkey {
            constraint,
            credentials,
            acme,
        } = local
        else {
            return Err(Failure::NoScheme);
        };
        if let Some(name) = acme.as_ref().filter(|_| credentials.is_empty()) {
            return Err(Failure::NotIssued(name.clone()));
        }
        let verifiable = verifiable(credentials, constraint, hashes, (asked, announced));
        let usable = || verifiable.iter().copied();
        let (credential, choice) = usable()
            .find(|(credential, _)| asked.names(credential) || asked.presumes(credential))
            .or_else(|| usable().find(|(credential, _)| asked.wants(credential)))
            .or_else(|| usable().next())
            .ok_or(Failure::NoScheme)?;
        let send = match send {
            SendCert::Always => true,
            SendCert::IfAsked => asked.wants(credential),
            SendCert::Auto => asked.wants(credential) || asked.may_need(credential),
            SendCert::Never => false,
        };
        let signer = AuthBuilder {
            choice,
            credential: Box::new(credential.clone()),
            send,
        };
        self.ask(signer.question(octets));
        Ok(signer)
    }
}
