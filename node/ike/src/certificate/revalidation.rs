//! Later checks of certificates that were verified once: a resumed session must not outlive them.

use super::{
    Certificate, CertificateError, KEY_HASH_LEN, RevocationData, RevocationSources,
    VerifiedIdentity, path, verification::revocation_sources,
};
use crate::policy::{Authority, Policy, RemoteAuth, RevocationPolicy};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};

/// The data kept from a peer's certificates, over all authentication rounds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerCertificates {
    /// The calendar time at which the first of them expires.
    pub not_after: Option<UnixMillis>,
    /// The paths that have a source of revocation data.
    pub paths: Vec<RevocablePath>,
}

/// A validated certification path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevocablePath {
    round: usize,
    /// The peer's certificate and the intermediate ones, in DER.
    certificates: Vec<Vec<u8>>,
    /// The key hash of the trust anchor, which is in the policy.
    anchor: [u8; KEY_HASH_LEN],
}

/// A request to check that none of a peer's certificates has been revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revalidation {
    /// The connection that accepted the peer.
    pub connection: String,
    /// The paths to check.
    pub paths: Vec<RevocablePath>,
}

/// A [`Revalidation`] that lacks only the revocation data.
#[derive(Debug, Default)]
pub struct RevocationCheck {
    /// The sources of the revocation data.
    pub sources: RevocationSources,
    paths: Vec<(VerifiedIdentity, RevocationPolicy)>,
}

impl PeerCertificates {
    /// Adds the certificates of a round, if the connection allows session resumption.
    pub(crate) fn add(&mut self, verified: &VerifiedIdentity, round: usize, policy: &Policy) {
        let connection = policy.connection(&verified.connection);
        if !connection.is_some_and(|c| c.session_resumption) {
            return;
        }
        let all = verified.certificate.iter().chain(&verified.issuers);
        self.not_after = all.map(|c| c.not_after).chain(self.not_after).min();
        if let Some((anchor, intermediates)) = verified.issuers.split_last()
            && revocation_sources(verified, round, policy).is_some()
        {
            let issued = verified.certificate.iter().chain(intermediates);
            self.paths.push(RevocablePath {
                round,
                certificates: issued.map(|c| c.der.clone()).collect(),
                anchor: anchor.key_hash(),
            });
        }
    }
}

impl Revalidation {
    /// Parses the paths and collects their sources of revocation data.
    ///
    /// # Errors
    /// If the connection no longer trusts the anchor of a path.
    pub fn prepare(&self, policy: &Policy) -> Result<RevocationCheck, CertificateError> {
        let mut check = RevocationCheck::default();
        for path in &self.paths {
            let restored = self.restore(path, policy);
            let (verified, strictness) = restored.ok_or(CertificateError::UnknownIssuer)?;
            let sources = revocation_sources(&verified, path.round, policy);
            check.sources.add(sources.unwrap_or_default());
            check.paths.push((verified, strictness));
        }
        Ok(check)
    }

    fn restore(
        &self,
        path: &RevocablePath,
        policy: &Policy,
    ) -> Option<(VerifiedIdentity, RevocationPolicy)> {
        let auth = policy.connection(&self.connection)?.remote_auth(path.round);
        let RemoteAuth::Pubkey { revocation, .. } = auth.certificates() else {
            return None;
        };
        // The path may go on above the CA that the connection names.
        let trusted = auth.anchors(policy);
        let is_in_path = |a: &&Authority| {
            a.key_hash == path.anchor || path.certificates.contains(&a.certificate)
        };
        trusted.iter().copied().find(is_in_path)?;
        let mut known = trusted.into_iter().chain(&policy.authorities);
        let anchor = known.find(|a| a.key_hash == path.anchor)?;
        let all = path.certificates.iter().chain([&anchor.certificate]);
        let mut parsed = all.map(|der| Certificate::parse(der).ok());
        let verified = VerifiedIdentity {
            connection: self.connection.clone(),
            certificate: parsed.next()?,
            issuers: parsed.collect::<Option<_>>()?,
        };
        Some((verified, *revocation))
    }
}

impl RevocationCheck {
    /// Checks every path as a full authentication would.
    ///
    /// # Errors
    /// If a certificate is revoked, or its status is required and unknown.
    pub fn run(&self, known: RevocationData<'_>, now: UnixMillis) -> Result<(), CertificateError> {
        self.paths.iter().try_for_each(|(verified, strictness)| {
            let leaf = verified.certificate.as_ref();
            let leaf = leaf.ok_or(CertificateError::Missing)?;
            path::check_revocation(leaf, &verified.issuers, known, *strictness, now)
        })
    }
}
