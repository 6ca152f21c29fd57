//! The envelope that certificates and CRLs share (RFC 5280 §4.1.1, §5.1.1), read without copying.

use super::{CertificateError, malformed};
use crate::signature::Scheme;
use x509_cert::{
    der::{
        self, Decode, Reader, SliceReader,
        asn1::{AnyRef, BitStringRef},
    },
    spki::AlgorithmIdentifierRef,
};

/// Signature algorithms that are refused but still seen in practice, by OID.
const REFUSED: [(&str, &str); 5] = [
    ("1.2.840.113549.1.1.4", "MD5"),
    ("1.2.840.113549.1.1.5", "SHA-1"),
    ("1.2.840.10045.4.1", "SHA-1"),
    ("1.2.840.113549.1.1.14", "SHA-224"),
    ("1.2.840.113549.1.1.10", "RSASSA-PSS with these parameters"),
];

/// Signed data, with its algorithm and signature.
pub(super) struct Signed<'a> {
    /// DER of what is signed.
    pub(super) data: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Signed<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Result<Self, CertificateError> {
        let read = || -> der::Result<Self> {
            let mut fields = contents(der)?;
            Ok(Self {
                data: fields.tlv_bytes()?,
                algorithm: fields.tlv_bytes()?,
                signature: BitStringRef::decode(&mut fields)?.raw_bytes(),
            })
        };
        read().map_err(malformed)
    }

    /// The signature algorithm, unless it is one that we refuse.
    pub(super) fn scheme(&self) -> Result<Scheme, CertificateError> {
        if let Some(scheme) = Scheme::parse(self.algorithm) {
            return Ok(scheme);
        }
        let algorithm = AlgorithmIdentifierRef::from_der(self.algorithm).map_err(malformed)?;
        let oid = algorithm.oid.to_string();
        let name = REFUSED.iter().find(|(known, _)| *known == oid);
        let name = name.map_or(oid, |(_, name)| (*name).to_owned());
        Err(CertificateError::Algorithm(name))
    }

    /// Whether the key in this SubjectPublicKeyInfo made the signature.
    pub(super) fn is_by(&self, spki: &[u8]) -> bool {
        let scheme = self.scheme();
        scheme.is_ok_and(|scheme| scheme.verify(spki, self.data, self.signature))
    }
}

/// A reader for the fields of a constructed value.
pub(super) fn contents(der: &[u8]) -> der::Result<SliceReader<'_>> {
    SliceReader::new(AnyRef::from_der(der)?.value())
}
