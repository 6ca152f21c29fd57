//! Later checks of certificates that were verified once: a resumed session must not outlive them.

use super::{
    Certificate, CertificateError, PeerChain, RevocationData, RevocationSources, path,
    verification::revocation_sources,
};
use crate::policy::{Policy, RemoteAuth, RevocationPolicy};
use evergate_model::UnixMillis;

/// A request to check that none of a peer's certificates has been revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revalidation {
    /// The connection that accepted the peer.
    pub connection: String,
    /// The paths to check, with their authentication rounds.
    pub paths: Vec<(usize, PeerChain)>,
}

/// A [`Revalidation`] that lacks only the revocation data.
#[derive(Debug, Default)]
pub struct RevocationCheck {
    /// The sources of the revocation data.
    pub sources: RevocationSources,
    paths: Vec<RestoredPath>,
}

/// A parsed path, and the strictness of its connection.
#[derive(Debug)]
struct RestoredPath {
    own: Certificate,
    issuers: Vec<Certificate>,
    strictness: RevocationPolicy,
}

impl Revalidation {
    /// Parses the paths and collects their sources of revocation data.
    ///
    /// # Errors
    /// If the connection no longer trusts the anchor of a path.
    pub fn prepare(&self, policy: &Policy) -> Result<RevocationCheck, CertificateError> {
        let mut check = RevocationCheck::default();
        let connection = policy.connection(&self.connection);
        let connection = connection.ok_or(CertificateError::UnknownIssuer)?;
        for (round, chain) in &self.paths {
            let auth = connection.remote_auth(*round);
            let path = restore(chain, auth, policy).ok_or(CertificateError::UnknownIssuer)?;
            let sources = revocation_sources((&path.own, &path.issuers), auth, policy);
            check.sources.add(sources.unwrap_or_default());
            check.paths.push(path);
        }
        Ok(check)
    }
}

fn restore(chain: &PeerChain, auth: &RemoteAuth, policy: &Policy) -> Option<RestoredPath> {
    let RemoteAuth::Pubkey { revocation, .. } = auth.certificates() else {
        return None;
    };
    // The path may go on above the CA that the connection names.
    let trusted = auth.anchors(policy);
    trusted.iter().find(|authority| chain.passes(authority))?;
    let mut known = trusted.into_iter().chain(&policy.authorities);
    let anchor = known.find(|authority| chain.ends_at(authority))?;
    let issued = chain.certificates.iter().map(|der| &der[..]);
    let all = issued.chain([&anchor.certificate[..]]);
    let mut parsed = all.map(|der| Certificate::parse(der).ok());
    Some(RestoredPath {
        own: parsed.next()??,
        issuers: parsed.collect::<Option<_>>()?,
        strictness: *revocation,
    })
}

impl RevocationCheck {
    /// Checks every path as a full authentication would.
    ///
    /// # Errors
    /// If a certificate is revoked, or its status is required and unknown.
    pub fn run(&self, known: RevocationData<'_>, now: UnixMillis) -> Result<(), CertificateError> {
        let mut paths = self.paths.iter();
        paths.try_for_each(|p| path::check_revocation(&p.own, &p.issuers, known, p.strictness, now))
    }
}
