//! Certification paths (RFC 5280 §6) with IKE's rules (RFC 4945 §5.1.3), and their revocation.

use super::{
    Certificate, CertificateError, Crl, VerifiedIdentity,
    building::find,
    ocsp::{CertificateId, OcspStatus},
};
use crate::{identity::Identity, policy::RevocationPolicy};
use evergate_model::UnixMillis;
use std::time::Duration;
use x509_cert::der::DateTime;

evergate_catalog::limits! {
    /// Intermediate certificates in a chain. Real chains have up to three.
    pub const MAX_DEPTH: usize = 6;
}

/// The available revocation data.
#[derive(Clone, Copy, Debug, Default)]
pub struct RevocationData<'a> {
    /// CRLs.
    pub crls: &'a [&'a Crl],
    /// Statuses reported by OCSP responders.
    pub answers: &'a [&'a OcspStatus],
}

impl RevocationData<'_> {
    /// Describes the CRLs that bear the name of an issuer in this chain and yet leave a certificate
    /// without a current status.
    pub fn useless_lists(&self, verified: &VerifiedIdentity, now: UnixMillis) -> Vec<String> {
        let certificates = verified.certificate.iter().chain(&verified.issuers);
        let mut all = Vec::new();
        for (certificate, issuer) in certificates.zip(&verified.issuers) {
            let named = self.crls.iter().filter(|crl| crl.issuer == issuer.subject);
            let flaws: Option<Vec<String>> = named
                .map(|crl| flaw(crl, certificate, issuer, now))
                .collect();
            let name = Identity::Dn(issuer.subject.clone());
            let flaws = flaws.into_iter().flatten();
            all.extend(flaws.map(|flaw| format!("a CRL of {name} {flaw}")));
        }
        all
    }
}

/// Returns the reason why a CRL cannot provide a certificate's current status, if any.
fn flaw(crl: &Crl, of: &Certificate, issuer: &Certificate, now: UnixMillis) -> Option<String> {
    if !crl.is_signed_by(&issuer.spki) {
        return Some("is signed by another key".to_owned());
    }
    if !crl.covers(of) {
        return Some("is for other certificates, or for some reasons only".to_owned());
    }
    let end = crl.next_update().filter(|_| !crl.is_current(now))?;
    let end = DateTime::from_unix_duration(Duration::from_millis(end.0)).ok()?;
    Some(format!("ended on {end}"))
}

/// Inputs to path validation.
#[derive(Clone, Copy)]
pub(super) struct PathParams<'a> {
    /// Candidate intermediate certificates.
    pub(super) others: &'a [&'a [u8]],
    /// Trust anchors.
    pub(super) anchors: &'a [&'a [u8]],
    /// All configured CAs, through which a path continues above its anchor.
    pub(super) configured: &'a [&'a [u8]],
    /// The current time.
    pub(super) now: UnixMillis,
    /// Revocation data and policy; `None` to skip revocation checks for now.
    pub(super) revocation: Option<(RevocationData<'a>, RevocationPolicy)>,
}

/// Verifies that `leaf` chains to a trust anchor and is not revoked. Returns its issuers, up to the
/// anchor.
///
/// # Errors
/// If no valid path exists.
pub(super) fn verify(
    leaf: &Certificate,
    params: PathParams<'_>,
) -> Result<Vec<Certificate>, CertificateError> {
    if !leaf.may_sign {
        return Err(CertificateError::KeyUsage);
    }
    let mut issuers = find(leaf, params)?;
    let Some((known, policy)) = params.revocation else {
        return Ok(issuers);
    };
    let checker = RevocationChecker::of(known, params.now);
    let mut others = params.others.to_vec();
    while let Some((objection, certificate)) = checker.first_rejected(leaf, &issuers, policy) {
        // An intermediate CA may have several certificates, so try a path without this one.
        let before = others.len();
        others.retain(|der| *der != certificate.der);
        let others = &others[..];
        let next = (others.len() < before).then(|| find(leaf, PathParams { others, ..params }));
        issuers = next.and_then(Result::ok).ok_or(objection)?;
    }
    Ok(issuers)
}

/// Checks the revocation status of a path that was validated earlier.
pub(super) fn check_revocation(
    leaf: &Certificate,
    issuers: &[Certificate],
    known: RevocationData<'_>,
    policy: RevocationPolicy,
    now: UnixMillis,
) -> Result<(), CertificateError> {
    let rejected = RevocationChecker::of(known, now).first_rejected(leaf, issuers, policy);
    rejected.map_or(Ok(()), |(objection, _)| Err(objection))
}

/// Checks revocation against the data that the policy accepts.
struct RevocationChecker<'a> {
    /// The newest first.
    crls: Vec<&'a Crl>,
    answers: &'a [&'a OcspStatus],
    now: UnixMillis,
}

impl<'a> RevocationChecker<'a> {
    fn of(known: RevocationData<'a>, now: UnixMillis) -> Self {
        let mut crls = known.crls.to_vec();
        let answers = known.answers;
        crls.sort_by_key(|c| std::cmp::Reverse(c.this_update));
        Self { crls, answers, now }
    }

    /// Returns the first certificate in the path that the policy rejects, and why. The trust anchor
    /// cannot be revoked.
    fn first_rejected<'c>(
        &self,
        leaf: &'c Certificate,
        issuers: &'c [Certificate],
        policy: RevocationPolicy,
    ) -> Option<(CertificateError, &'c Certificate)> {
        let certificates = std::iter::once(leaf).chain(issuers);
        let mut links = certificates.zip(issuers).enumerate();
        links.find_map(|(at, (certificate, issuer))| {
            let is_authority = at + 1 == issuers.len();
            let needed = match policy {
                RevocationPolicy::Strict => true,
                RevocationPolicy::IfUri => certificate.names_status_source,
                RevocationPolicy::Relaxed => false,
            };
            // A status that is needed must be current. Otherwise stale data is better than none,
            // since it still shows what was revoked.
            let current_at = needed.then_some(self.now);
            let by_list = self.revoked_by_crl(certificate, issuer, is_authority, current_at);
            let by_answer = self.revoked_by_answer(certificate, issuer, current_at);
            let objection = match (by_list, by_answer) {
                (Some(true), _) | (_, Some(true)) => CertificateError::Revoked,
                (None, None) if needed => CertificateError::RevocationUnknown,
                _ => return None,
            };
            Some((objection, certificate))
        })
    }

    /// Whether the newest CRL signed by the issuer revokes the certificate. Each CRL is verified
    /// separately, so one forged under the issuer's name is ignored.
    fn revoked_by_crl(
        &self,
        certificate: &Certificate,
        issuer: &Certificate,
        is_authority: bool,
        current_at: Option<UnixMillis>,
    ) -> Option<bool> {
        if !issuer.may_revoke && !is_authority {
            return None;
        }
        let is_signed = |crl: &&&Crl| crl.is_signed_by(&issuer.spki);
        let counts = |crl: &&&Crl| current_at.is_none_or(|now| crl.is_current(now));
        let usable = self.crls.iter().filter(counts);
        // A CRL that covers only some certificates or reasons can show that a certificate is
        // revoked, but not that it is good.
        let mut listing = usable.clone().filter(|crl| crl.revokes(certificate));
        let mut about = usable.filter(|crl| crl.covers(certificate));
        if listing.any(|crl| !crl.covers(certificate) && is_signed(&crl)) {
            return Some(true);
        }
        Some(about.find(is_signed)?.revokes(certificate))
    }

    /// Whether a responder has reported that the certificate is revoked.
    fn revoked_by_answer(
        &self,
        certificate: &Certificate,
        issuer: &Certificate,
        current_at: Option<UnixMillis>,
    ) -> Option<bool> {
        let id = CertificateId::of(certificate, issuer)?;
        let mut about = self.answers.iter().filter(|a| a.id == id);
        let answer = about.find(|a| current_at.is_none_or(|now| a.is_current(now)))?;
        Some(answer.revoked)
    }
}
