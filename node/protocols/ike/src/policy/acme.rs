//! Certificates of ours that the cluster orders from a CA by ACME (RFC 8555).
//!
//! A configured policy only says what to order. The certificates themselves are elsewhere in the
//! replicated state, and a member adds them to the policy with which it serves peers.

use super::{Connection, Credential, LocalAuth, Policy, PrivateKey, PublicCredential};
use crate::{certificate::Certificate, identity::Identity};
use evergate_model::Secret;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, net::Ipv4Addr};

/// The name of the [`AcmeCertificate`] that the web console gets, with its private key.
pub const CONSOLE_CERTIFICATE: &str = "console";

/// The name of the [`AcmeCertificate`] that the portal gets, with its private key.
pub const PORTAL_CERTIFICATE: &str = "portal";

/// The settings for a certificate that is ordered by ACME.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeCertificate {
    /// Unique name.
    pub name: String,
    /// The host names and addresses to certify; never empty.
    pub names: Vec<Identity>,
    /// The URL of the CA's directory (RFC 8555 §7.1.1).
    pub directory: String,
    /// The e-mail addresses of the account.
    pub contact: Vec<String>,
    /// Whether the operator agrees to the CA's terms of service.
    pub accept_terms: bool,
    /// The certificate profile to ask for.
    pub profile: Option<String>,
    /// The trust anchors for TLS with the CA, in DER; empty for those of the host.
    pub authorities: Vec<Vec<u8>>,
    /// The local TCP port at which challenges are answered.
    pub port: u16,
}

impl LocalAuth {
    /// The name of the [`AcmeCertificate`] that we sign with, if any.
    pub fn acme(&self) -> Option<&str> {
        match self {
            Self::Pubkey { acme, .. } => acme.as_deref(),
            Self::Psk | Self::Eap(_) => None,
        }
    }
}

impl Policy {
    /// The settings for the ACME certificate of this name.
    pub fn acme_certificate(&self, name: &str) -> Option<&AcmeCertificate> {
        self.acme.iter().find(|wanted| wanted.name == name)
    }

    /// The reason why the console or the portal must not have its `certificate` for these names:
    /// with the key, it could pose as a gateway, or the portal as the console.
    pub fn web_conflict(&self, certificate: &str, names: &[Identity]) -> Option<String> {
        let shared = |ours: &[Identity]| {
            let is_ours = |name: &&Identity| ours.iter().any(|id| id.is_equivalent(name));
            names.iter().find(is_ours)
        };
        if certificate != CONSOLE_CERTIFICATE
            && let Some(console) = self.acme_certificate(CONSOLE_CERTIFICATE)
            && let Some(name) = shared(&console.names)
        {
            return Some(format!("{name} is a name of the console"));
        }
        let mut checked = BTreeSet::new();
        for connection in self.connections.representatives() {
            for round in 0..connection.rounds().0 {
                let user = &connection.name;
                let auth = connection.local_auth(round);
                if auth.acme() == Some(certificate) {
                    return Some(format!("connection {user:?} uses it"));
                }
                let mut ours = vec![connection.own_identity(round, Ipv4Addr::UNSPECIFIED.into())];
                for credential in auth.credentials() {
                    if let PublicCredential::Chain(chain) = &credential.shown
                        && let Some(der) = chain.first()
                        && checked.insert(der)
                        && let Ok(own) = Certificate::parse(der)
                    {
                        ours.extend(own.names);
                    }
                }
                if let Some(wanted) = auth.acme().and_then(|name| self.acme_certificate(name)) {
                    ours.extend_from_slice(&wanted.names);
                }
                if let Some(name) = shared(&ours) {
                    return Some(format!("{name} is a name of ours in connection {user:?}"));
                }
            }
        }
        // Without a configured identity, the address is the identity.
        let outer = self.gateways.iter().flat_map(|gateway| &gateway.outer);
        let addresses = Vec::from_iter(outer.map(|net| Identity::Address(net.addr())));
        shared(&addresses).map(|name| format!("{name} is an address of a gateway"))
    }

    /// Makes an issued certificate the preferred credential of each connection that names it.
    /// `chain` has the certificate and its intermediates in DER, and `pkcs8` its private key. A
    /// chain that cannot be parsed changes nothing.
    pub fn add_issued(&mut self, name: &str, chain: &[Vec<u8>], pkcs8: &Secret) {
        let mut parsed = chain.iter().map(|der| Certificate::parse(der));
        let Some(Ok(own)) = parsed.next() else {
            return;
        };
        // With the serial number, a handshake that a renewal overtakes cannot use the wrong key.
        let private_key = format!("acme/{name}/{:02x?}", own.serial);
        let credential = Credential {
            shown: PublicCredential::Chain(chain.to_vec()),
            subject: own.subject,
            key: own.key,
            private_key: private_key.clone(),
            issuers: parsed.flatten().map(|issuer| issuer.key_hash()).collect(),
        };
        self.private_keys.push(PrivateKey {
            name: private_key,
            kind: own.key,
            pkcs8: pkcs8.clone(),
            spki: own.spki,
        });
        let names_it = |c: &Connection| {
            (0..c.rounds().0).any(|round| c.local_auth(round).acme() == Some(name))
        };
        self.connections
            .update(names_it, |Connection { auth, .. }| {
                let more = auth.more_local.iter_mut().map(|round| &mut round.auth);
                for local in more.chain([&mut auth.local]) {
                    if let LocalAuth::Pubkey {
                        credentials, acme, ..
                    } = local
                        && acme.as_deref() == Some(name)
                    {
                        let all = [&credential].into_iter().chain(&*credentials);
                        *credentials = all.cloned().collect();
                    }
                }
            });
    }
}
