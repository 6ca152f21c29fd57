//! Revoked certificates of members.
//!
//! The list is a local file, trusted like the CA's certificate beside it. Its signature and dates
//! are therefore not checked: a list that has expired, or that is left over from a former CA, must
//! not cut the members off from each other.

use crate::tls_error::TlsError;
use rustls::pki_types::CertificateDer;
use webpki::{CertRevocationList, EndEntityCert, OwnedCertRevocationList};

/// The CRLs that a member applies to the certificates of members.
#[derive(Debug, Default)]
pub(crate) struct Revoked(Vec<CertRevocationList<'static>>);

impl Revoked {
    /// Parses the CRLs of a file.
    pub(crate) fn parse(file: &[u8]) -> Result<Self, TlsError> {
        let unreadable = |why: String| TlsError::Unreadable("crl", why);
        let lists = evergate_files::crls(file).map_err(|e| unreadable(e.to_string()))?;
        let parsed = lists.iter().map(|der| {
            let list = OwnedCertRevocationList::from_der(der);
            list.map(Into::into).map_err(|e| unreadable(e.to_string()))
        });
        parsed.collect::<Result<_, _>>().map(Self)
    }

    /// Whether any certificate of a chain is revoked.
    pub(crate) fn has_any(&self, chain: &[CertificateDer<'_>]) -> bool {
        let mut parsed = chain.iter().filter_map(|c| EndEntityCert::try_from(c).ok());
        parsed.any(|certificate| {
            let mut lists = self.0.iter().filter(|l| l.issuer() == certificate.issuer());
            lists.any(|list| matches!(list.find_serial(certificate.serial()), Ok(Some(_))))
        })
    }
}
