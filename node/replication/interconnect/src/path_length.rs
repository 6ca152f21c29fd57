//! The path length constraints of the cluster's CAs (RFC 5280 §4.2.1.9).
//!
//! The TLS handshake enforces the constraints of intermediate CAs, but not those of a trust anchor.

use rustls::pki_types::CertificateDer;
use x509_cert::{Certificate, der::Decode, ext::pkix::BasicConstraints};

/// The trust anchors that limit the number of CAs below them, each with that number.
#[derive(Debug)]
pub(crate) struct PathLengths(Vec<(Certificate, u8)>);

impl PathLengths {
    /// Reads the constraints of these trust anchors.
    pub(crate) fn of(anchors: &[CertificateDer<'_>]) -> Self {
        let limit = |der: &CertificateDer<'_>| {
            let anchor = Certificate::from_der(der).ok()?;
            let found = anchor.tbs_certificate().get_extension::<BasicConstraints>();
            let limit = found.ok()??.1.path_len_constraint?;
            Some((anchor, limit))
        };
        Self(anchors.iter().filter_map(limit).collect())
    }

    /// Whether a chain, which starts with a member's certificate, has no more CAs than each anchor
    /// allows that has issued a part of it. A path can use only the CAs that were presented.
    pub(crate) fn allow(&self, chain: &[CertificateDer<'_>]) -> bool {
        self.0.iter().all(|(anchor, limit)| {
            let presented = chain.iter().skip(1).map(|der| Certificate::from_der(der));
            let Ok(presented) = presented.collect::<Result<Vec<_>, _>>() else {
                return false;
            };
            let others = presented.iter().filter(|ca| *ca != anchor);
            let others: Vec<_> = others.map(Certificate::tbs_certificate).collect();
            let below = others.iter().filter(|ca| ca.subject() != ca.issuer());
            let name = anchor.tbs_certificate().subject();
            below.count() <= usize::from(*limit) || others.iter().all(|ca| ca.issuer() != name)
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::{TlsCredentials, UntilRevoked};
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

    fn authority(name: &str, limit: BasicConstraints) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(limit);
        params
    }

    #[test]
    fn a_member_below_more_authorities_than_the_root_allows_is_refused() {
        let key = || KeyPair::generate().unwrap();
        let member = |name: &str| CertificateParams::new([name.to_owned()]).unwrap();
        for (limit, is_allowed) in [(0, false), (1, true)] {
            let root = authority("root", BasicConstraints::Constrained(limit));
            let root = CertifiedIssuer::self_signed(root, key()).unwrap();
            let between = authority("between", BasicConstraints::Unconstrained);
            let between = CertifiedIssuer::signed_by(between, key(), &root).unwrap();
            let own_key = key();
            let own = member("m1").signed_by(&own_key, &root).unwrap();
            let credentials = TlsCredentials {
                authority: root.pem().into(),
                certificate: (own.pem() + &root.pem()).into(),
                key: own_key.serialize_pem().into_bytes().into(),
                crl: None,
            };
            let other = member("m2").signed_by(&key(), &between).unwrap();
            let chain = vec![other.der().clone(), between.der().clone()];
            let connection = UntilRevoked::new(
                (),
                chain,
                &credentials.tls("m1").unwrap(),
                Box::new(|| Ok(())),
            );
            assert_eq!(connection.is_ok(), is_allowed, "{limit}");
        }
    }
}
