//! Certification paths (RFC 5280 §6) with IKE's rules (RFC 4945 §5.1.3), and their revocation.

use super::{Certificate, CertificateError, RevocationData, building::find, revocation::Link};
use crate::policy::RevocationPolicy;
use evergate_model::UnixMillis;

evergate_catalog::limits! {
    /// Intermediate certificates in a chain. Real chains have up to three.
    pub const MAX_DEPTH: usize = 6;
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
    let mut others = params.others.to_vec();
    while let Some((objection, certificate)) =
        first_rejected((leaf, &issuers), known, policy, params.now)
    {
        // An intermediate CA may have several certificates, so try a path without this one.
        let before = others.len();
        others.retain(|der| *der != certificate.der);
        let others = &others[..];
        let next = (others.len() < before).then(|| find(leaf, PathParams { others, ..params }));
        issuers = next.and_then(Result::ok).ok_or(objection)?;
    }
    Ok(issuers)
}

/// Returns the first certificate of a validated path that the policy rejects, and why.
pub(super) fn first_rejected<'c>(
    (leaf, issuers): (&'c Certificate, &'c [Certificate]),
    known: RevocationData<'_>,
    policy: RevocationPolicy,
    now: UnixMillis,
) -> Option<(CertificateError, &'c Certificate)> {
    Link::all(leaf, issuers)
        .find_map(|link| Some((known.objection(link, policy, now)?, link.certificate)))
}
