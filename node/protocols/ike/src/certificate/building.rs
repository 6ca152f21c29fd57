//! Finds a valid certification path (RFC 4158). Candidates are put together by names alone, and
//! [`validation`] checks each.

use super::{
    Certificate, CertificateError, MAX_DEPTH, path::PathParams, signed::Signed, usage, validation,
};
use crate::signature::{MIN_RSA_BITS, rsa_bits};
use evergate_model::UnixMillis;
use x509_cert::{der::Decode, ext::pkix::BasicConstraints};

evergate_catalog::limits! {
    /// Certificates tried as issuers for one peer. A peer's certificates may all have the same
    /// names, and could then be put into thousands of orders.
    const MAX_STEPS: usize = 32;
}

/// Returns the issuers of a certificate, up to the trust anchor.
///
/// # Errors
/// If no valid path exists; the error is that of the most promising candidate.
pub(super) fn find(
    leaf: &Certificate,
    params: PathParams<'_>,
) -> Result<Vec<Certificate>, CertificateError> {
    // A certificate that is itself trusted, usually a self-signed one, needs no path.
    if params.anchors.contains(&&leaf.der[..]) && leaf.is_self_issued() {
        return leaf.check_time(params.now).map(|()| Vec::new());
    }
    let mut search = Search {
        leaf,
        params,
        issuers: Vec::new(),
        steps: 0,
        error: CertificateError::UnknownIssuer,
    };
    search.extend().ok_or(search.error)
}

/// A depth-first search.
struct Search<'a> {
    leaf: &'a Certificate,
    params: PathParams<'a>,
    /// The path so far.
    issuers: Vec<Certificate>,
    steps: usize,
    error: CertificateError,
}

impl Search<'_> {
    fn extend(&mut self) -> Option<Vec<Certificate>> {
        for anchor in self.candidates(self.params.anchors) {
            self.steps += 1;
            let mut issuers = self.issuers.clone();
            issuers.push(anchor);
            continue_above(&mut issuers, self.params.configured);
            match check(self.leaf, &issuers, self.params.now) {
                Ok(()) => return Some(issuers),
                Err(error) if telling(&error) > telling(&self.error) => self.error = error,
                Err(_) => {}
            }
        }
        if self.issuers.len() == MAX_DEPTH {
            return None;
        }
        for issuer in self.candidates(self.params.others) {
            self.steps += 1;
            self.issuers.push(issuer);
            if let Some(found) = self.extend() {
                return Some(found);
            }
            self.issuers.pop();
        }
        None
    }

    /// The certificates that may continue the path, as many as there are steps left.
    fn candidates(&self, among: &[&[u8]]) -> Vec<Certificate> {
        let last = self.issuers.last().unwrap_or(self.leaf);
        let mut found: Vec<Certificate> = Vec::new();
        for issuer in named_as_issuer(last, among) {
            if found.len() + self.steps >= MAX_STEPS {
                break;
            }
            if !found.contains(&issuer) && !is_in(&self.issuers, &issuer) {
                found.push(issuer);
            }
        }
        found
    }
}

/// Ranks an error by how informative it is. An error from a CA with the same name but another key
/// ranks low.
fn telling(error: &CertificateError) -> u8 {
    match error {
        CertificateError::UnknownIssuer => 0,
        CertificateError::Signature => 1,
        _ => 2,
    }
}

/// Whether a path has this CA already, under any of its certificates.
fn is_in(path: &[Certificate], issuer: &Certificate) -> bool {
    let mut all = path.iter();
    all.any(|c| c.subject == issuer.subject && c.spki == issuer.spki)
}

/// The certificates whose subject is the issuer of this one.
fn named_as_issuer<'a>(
    of: &'a Certificate,
    among: &'a [&'a [u8]],
) -> impl Iterator<Item = Certificate> + 'a {
    // Searching is much cheaper than parsing, and there may be hundreds.
    let mentions = move |der: &&&[u8]| der.windows(of.issuer.len()).any(|w| w == of.issuer);
    let parsed = among
        .iter()
        .filter(mentions)
        .map(|der| Certificate::parse(der));
    parsed.flatten().filter(move |c| c.subject == of.issuer)
}

/// Continues a path from its anchor through the configured CAs above it. A connection that names an
/// intermediate CA accepts only the peers below that CA; the root can still revoke or constrain
/// that CA.
fn continue_above(issuers: &mut Vec<Certificate>, configured: &[&[u8]]) {
    while let Some(top) = issuers.last().filter(|top| !top.is_self_issued()) {
        let signed = Signed::parse(&top.der).ok();
        let signs = |c: &Certificate| signed.as_ref().is_some_and(|s| s.is_by(&c.spki));
        let above = named_as_issuer(top, configured).filter(|c| !is_in(issuers, c) && signs(c));
        // A CA may have been renewed under the same key.
        let Some(above) = above.max_by_key(|c| c.not_after) else {
            return;
        };
        issuers.push(above);
    }
}

/// Checks a whole path.
fn check(
    leaf: &Certificate,
    issuers: &[Certificate],
    now: UnixMillis,
) -> Result<(), CertificateError> {
    let path: Vec<&Certificate> = [leaf].into_iter().chain(issuers).collect();
    for (certificate, issuer) in path.iter().zip(issuers) {
        if !issuer.is_ca || !issuer.may_certify {
            let why = "the issuer may not sign certificates".to_owned();
            return Err(CertificateError::Issuer(why));
        }
        issuer.check_key_size()?;
        Signed::parse(&certificate.der)?.scheme()?;
    }
    // From the anchor down, so that no key is used, and the library parses no certificate, before a
    // trusted CA has vouched for it.
    for (certificate, issuer) in path.iter().zip(issuers).rev() {
        if !Signed::parse(&certificate.der)?.is_by(&issuer.spki) {
            return Err(CertificateError::Signature);
        }
    }
    validation::validate(&path)?;
    check_length(issuers)?;
    path.iter().try_for_each(|c| c.check_time(now))?;
    usage::check(leaf, issuers)
}

/// Checks the path length constraint of every issuer. RFC 5280 §6.1 leaves out that of the trust
/// anchor, which counts here (RFC 5937 §2).
fn check_length(issuers: &[Certificate]) -> Result<(), CertificateError> {
    let mut below = 0;
    for issuer in issuers {
        if below > 0
            && issuer
                .path_length()
                .is_some_and(|most| below > usize::from(most))
        {
            let why = "path length constraint exceeded".to_owned();
            return Err(CertificateError::Issuer(why));
        }
        below += usize::from(!issuer.is_self_issued());
    }
    Ok(())
}

impl Certificate {
    /// Validates a path to one of these CAs as for a peer, but without revocation. All certificates
    /// are in DER. Returns the issuers, up to the topmost of the CAs.
    ///
    /// # Errors
    /// If no valid path exists.
    pub fn issuers(
        &self,
        intermediates: &[&[u8]],
        authorities: &[&[u8]],
        now: UnixMillis,
    ) -> Result<Vec<Self>, CertificateError> {
        let params = PathParams {
            others: intermediates,
            anchors: authorities,
            configured: authorities,
            now,
            revocation: None,
        };
        find(self, params)
    }

    /// The maximum number of intermediate CAs that may follow this certificate in a path.
    fn path_length(&self) -> Option<u8> {
        let parsed = x509_cert::Certificate::from_der(&self.der).ok()?;
        let found = parsed.tbs_certificate().get_extension::<BasicConstraints>();
        found.ok()??.1.path_len_constraint
    }

    /// Checks the validity period.
    pub(super) fn check_time(&self, now: UnixMillis) -> Result<(), CertificateError> {
        match now {
            now if now < self.not_before => Err(CertificateError::NotYetValid),
            now if now > self.not_after => Err(CertificateError::Expired),
            _ => Ok(()),
        }
    }

    /// Refuses a short RSA key (RFC 8247 §3.1.1).
    pub(super) fn check_key_size(&self) -> Result<(), CertificateError> {
        let short = rsa_bits(&self.spki).filter(|bits| *bits < MIN_RSA_BITS);
        short.map_or(Ok(()), |bits| Err(CertificateError::KeySize(bits)))
    }
}

#[cfg(test)]
mod tests {
    use super::{validation::PARSED, *};
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    #[test]
    fn the_library_parses_nothing_that_no_trusted_ca_has_signed() {
        let [ours, namesake] = [(); 2].map(|()| {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
        });
        for (issuer, is_trusted) in [(&namesake, false), (&ours, true)] {
            let mut params = CertificateParams::new(["peer.test".to_owned()]).unwrap();
            params
                .distinguished_name
                .push(rcgen::DnType::CommonName, "peer");
            let leaf = params
                .signed_by(&KeyPair::generate().unwrap(), issuer)
                .unwrap();
            let leaf = Certificate::parse(leaf.der()).unwrap();
            let found = leaf.issuers(&[], &[ours.der()], UnixMillis(1 << 40));
            assert_eq!((found.is_ok(), PARSED.get() > 0), (is_trusted, is_trusted));
        }
    }
}
