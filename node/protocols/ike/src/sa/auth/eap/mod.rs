//! EAP in IKE_AUTH (RFC 7296 §2.16, RFC 5998).
//!
//! An initiator asks for EAP by omitting AUTH in its last round. The exchanges that follow are
//! committed like any other, so a successor continues the conversation. In the last one both ends
//! send an AUTH payload that is keyed with the MSK.

mod initiator;
mod local;
mod relay;
mod responder;

pub(in crate::sa) use initiator::PendingOwnLogin;
pub(in crate::sa) use responder::PendingLogin;

use crate::{
    certificate::{CertificateError, PeerCredentials, Verification, encoding},
    crypto,
    eap::{EapQuestion, LoginFailure, SharedTls, TlsStep},
    identity::Identity,
    policy::{LocalAuth, PublicCredential, is_login_name, name_from_bytes},
    record::Negotiated,
    sa::{
        Failure, Question,
        context::{StepContext, only},
    },
    signature::PeerSignature,
    wire::{self, Auth, AuthMethod, IdType, Identification, Payload},
};
use evergate_eap::{EapError, TlsEvidence, TlsRole, TlsSettings, mschapv2::Challenge};
use evergate_model::Secret;
use subtle::ConstantTimeEq;

evergate_catalog::limits! {
    /// Exchanges of one login by EAP. Two TLS handshakes with long chains.
    const MAX_EAP_EXCHANGES: u32 = 100;
}

/// The one EAP packet of a message.
fn packet_in(payloads: &[Payload]) -> Result<&[u8], EapError> {
    let packet = only!(payloads, Eap).map_err(EapError::OutOfOrder)?;
    Ok(packet)
}

fn login_failure(user: Option<&str>, why: LoginFailure) -> Failure {
    Failure::Login {
        user: user.map(Into::into),
        why: Box::new(why),
    }
}

fn question(question: EapQuestion) -> Question {
    Question::Eap(Box::new(question))
}

/// The name in an EAP identity or an MSCHAPv2 response. A peer without one is known by its IDi, and
/// strongSwan sends that in its binary form.
fn claimed_name(bytes: &[u8], id_i: &Identification) -> Result<String, EapError> {
    let bytes = bytes
        .strip_suffix(&[0])
        .filter(|_| bytes != id_i.data)
        .unwrap_or(bytes);
    let bytes = if bytes.is_empty() { &id_i.data } else { bytes };
    let is_address = matches!(id_i.kind, IdType::IPV4_ADDR | IdType::IPV6_ADDR);
    let text = std::str::from_utf8(bytes).ok();
    match text.filter(|text| is_login_name(text)) {
        _ if is_address && bytes == id_i.data => Ok(Identity::from_wire(id_i).to_string()),
        Some(text) => Ok(text.to_owned()),
        None => crate::identity::dn::to_text(bytes)
            .or_else(|| Some(name_from_bytes(bytes)))
            .filter(|text| is_login_name(text))
            .ok_or(EapError::Malformed("the identity is not a printable name")),
    }
}

/// A name in ISO 8859-1, without the characters that it does not have.
fn latin1(name: &str) -> Vec<u8> {
    name.chars().filter_map(|c| u8::try_from(c).ok()).collect()
}

/// The AUTH payload over these octets (RFC 7296 §2.16).
fn msk_auth(negotiated: &Negotiated, msk: &Secret, octets: &[u8]) -> Auth {
    let data = crypto::psk_auth(negotiated.suite.prf, msk, octets);
    Auth {
        method: AuthMethod::PSK,
        data: data.expose().to_vec(),
    }
}

fn is_same_auth(given: &Auth, expected: &Auth) -> bool {
    given.method == expected.method && bool::from(given.data.ct_eq(&expected.data))
}

/// The question whether a TLS handshake proves `id`. Its signature takes the place of AUTH, so the
/// certificate is verified exactly like one in IKE.
fn tls_verification(
    id: Identity,
    evidence: TlsEvidence,
    (candidates, round): (Vec<String>, usize),
) -> Result<Question, CertificateError> {
    let chain = evidence.certificates.iter();
    let signed = PeerSignature::of_tls(evidence.scheme, evidence.signature);
    Ok(Question::Verify(Box::new(Verification {
        id,
        credentials: PeerCredentials::collect(chain.map(|der| (encoding::X509, &der[..])))?,
        signed: signed.ok_or(CertificateError::Scheme)?,
        octets: evidence.signed,
        candidates,
        round,
    })))
}

impl StepContext<'_, '_> {
    fn challenge(&mut self) -> Challenge {
        let mut challenge = Challenge::default();
        self.env.rng.fill(&mut challenge);
        challenge
    }

    /// Begins a TLS session with our first certificate.
    fn begin_tls(&mut self, own: &LocalAuth, role: TlsRole) -> Result<(), LoginFailure> {
        let mut usable = own.credentials().iter().filter_map(|credential| {
            let PublicCredential::Chain(chain) = &credential.shown else {
                return None;
            };
            Some((chain, self.env.policy.private_key(&credential.private_key)?))
        });
        let (chain, key) = usable.next().ok_or(LoginFailure::NoCertificate)?;
        self.runtime.setup.tls = Some(SharedTls::new(TlsSettings {
            role,
            chain: chain.clone(),
            key: key.pkcs8.clone(),
        }));
        Ok(())
    }

    /// The question for the TLS session, unless that session was lost with the member that served
    /// the SA before.
    fn tls_step(&self, exchange: u32, data: &[u8]) -> Result<Question, LoginFailure> {
        let tls = self.runtime.setup.tls.clone();
        Ok(question(EapQuestion::Tls(TlsStep {
            tls: tls.ok_or(LoginFailure::Interrupted)?,
            exchange,
            data: data.to_vec(),
        })))
    }
}
