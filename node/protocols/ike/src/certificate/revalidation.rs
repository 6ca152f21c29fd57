//! Later checks of certificates that were verified once: no session must outlive them.

use super::{
    Certificate, CertificateError, CertificateRef, CertificateStatus, PeerChain, RevocationData,
    RevocationSources, Verification, VerifiedIdentity, path, revocation::Link,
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

/// A check of validated paths that lacks only the revocation data.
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

impl Verification {
    /// The check that a verified peer has yet to pass; `None` if it has no
    /// [sources](Self::sources).
    pub fn revocation_check(
        &self,
        verified: &VerifiedIdentity,
        policy: &Policy,
    ) -> Option<RevocationCheck> {
        let sources = self.sources(verified, policy)?;
        let auth = policy
            .connection(&verified.connection)?
            .remote_auth(self.round);
        let path = RestoredPath {
            own: verified.certificate.clone()?,
            issuers: verified.issuers.clone(),
            strictness: auth.revocation()?,
        };
        let paths = vec![path];
        Some(RevocationCheck { sources, paths })
    }
}

fn restore(chain: &PeerChain, auth: &RemoteAuth, policy: &Policy) -> Option<RestoredPath> {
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
        strictness: auth.revocation()?,
    })
}

impl RevocationCheck {
    /// Checks every path as a full authentication would.
    ///
    /// # Errors
    /// If a certificate is revoked, or its status is required and unknown.
    pub fn run(&self, known: RevocationData<'_>, now: UnixMillis) -> Result<(), CertificateError> {
        let rejected = self.paths.iter().find_map(|path| {
            path::first_rejected((&path.own, &path.issuers), known, path.strictness, now)
        });
        rejected.map_or(Ok(()), |(objection, _)| Err(objection))
    }

    /// Whether the data has a status of every certificate that names a source of it.
    pub fn is_answered_by(&self, known: RevocationData<'_>, now: UnixMillis) -> bool {
        let objection = |link| known.objection(link, RevocationPolicy::IfUri, now);
        !(self.links().filter_map(objection)).any(|objection| objection.is_status_unknown())
    }

    /// What the CRLs say about the certificates.
    pub fn verdicts(&self, known: RevocationData<'_>, now: UnixMillis) -> Vec<CertificateStatus> {
        let verdicts = self.links().filter_map(|link| known.by_lists(link, now));
        verdicts.collect()
    }

    /// For each certificate, the faults of its sources that leave it without a current status.
    pub fn complaints(
        &self,
        known: RevocationData<'_>,
        now: UnixMillis,
    ) -> Vec<(CertificateRef, Vec<String>)> {
        let of_link = |link: Link<'_>| (link.subject(), known.complaints(link, now));
        self.links().map(of_link).collect()
    }

    fn links(&self) -> impl Iterator<Item = Link<'_>> {
        let paths = self.paths.iter();
        paths.flat_map(|path| Link::all(&path.own, &path.issuers))
    }
}
