//! Certificate revocation lists (RFC 5280 §5). A CRL may have millions of entries, so only the
//! positions of their serial numbers are kept beside the list itself.

use super::{
    Certificate, CertificateError, distribution_points, malformed, millis,
    signed::{Signed, contents},
};
use evergate_model::UnixMillis;
use rustls_pki_types::{CertificateRevocationListDer, pem::PemObject};
use std::{ops::Range, sync::OnceLock};
use x509_cert::{
    der::{
        self, Decode, Reader, SliceReader, Tag,
        asn1::{AnyRef, ObjectIdentifier},
    },
    ext::{
        Extensions,
        pkix::{IssuingDistributionPoint, name::DistributionPointName},
    },
    time::Time,
};

const DELTA_INDICATOR: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.27");
const SCOPE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.28");

/// A CRL. Its signature is verified on use, with the issuer's key from the certification path.
#[derive(Debug)]
pub struct Crl {
    der: Vec<u8>,
    /// Positions of the revoked serial numbers in `der`, without leading zeros, sorted by their
    /// bytes.
    serials: Vec<Range<usize>>,
    /// DER of the CRL's issuer name.
    pub(super) issuer: Vec<u8>,
    pub(super) this_update: UnixMillis,
    next_update: Option<UnixMillis>,
    /// The subset of the issuer's certificates that the CRL covers; `None` for all (RFC 5280
    /// §5.2.5).
    scope: Option<IssuingDistributionPoint>,
    /// The key that its signature was verified with, so that this is not repeated for every peer.
    signer: OnceLock<Vec<u8>>,
}

/// The fields of a TBSCertList that are used.
struct Fields<'a> {
    issuer: &'a [u8],
    this_update: Time,
    next_update: Option<Time>,
    serials: Vec<&'a [u8]>,
    extensions: Extensions,
}

impl<'a> Fields<'a> {
    fn read(der: &'a [u8]) -> der::Result<Self> {
        let mut fields = contents(der)?;
        let next = |fields: &SliceReader<'_>| Tag::peek(fields).ok();
        // Version 1 has no such field, and is what `openssl ca` writes without `crlnumber`.
        if next(&fields) == Some(Tag::Integer) {
            fields.tlv_bytes()?;
        }
        let _algorithm = fields.tlv_bytes()?;
        let issuer = fields.tlv_bytes()?;
        let this_update = Time::decode(&mut fields)?;
        let has_next = matches!(next(&fields), Some(Tag::UtcTime | Tag::GeneralizedTime));
        let next_update = has_next.then(|| Time::decode(&mut fields)).transpose()?;
        let mut serials = Vec::new();
        if next(&fields) == Some(Tag::Sequence) {
            let mut entries = contents(fields.tlv_bytes()?)?;
            while !entries.is_finished() {
                let mut entry = SliceReader::new(AnyRef::decode(&mut entries)?.value())?;
                let serial = AnyRef::decode(&mut entry)?.value();
                let zeros = serial.iter().take_while(|byte| **byte == 0).count();
                serials.push(&serial[zeros..]);
            }
        }
        let extensions = match fields.is_finished() {
            true => Extensions::new(),
            false => Extensions::from_der(AnyRef::decode(&mut fields)?.value())?,
        };
        fields.finish()?;
        Ok(Self {
            issuer,
            this_update,
            next_update,
            serials,
            extensions,
        })
    }

    /// Reads the scope, and refuses what would change the meaning of the entries.
    fn scope(&self) -> Result<Option<IssuingDistributionPoint>, CertificateError> {
        let mut scope = None;
        for extension in &self.extensions {
            match extension.extn_id {
                DELTA_INDICATOR => return Err(malformed("delta CRLs are not supported")),
                SCOPE => {
                    let read = IssuingDistributionPoint::from_der(extension.extn_value.as_bytes());
                    scope = Some(read.map_err(malformed)?);
                }
                oid if extension.critical => {
                    return Err(CertificateError::CriticalExtension(oid.to_string()));
                }
                _ => {}
            }
        }
        match scope {
            Some(scope) if scope.indirect_crl => Err(malformed("indirect CRLs are not supported")),
            scope => Ok(scope),
        }
    }
}

impl Crl {
    /// Parses a CRL from DER or PEM.
    ///
    /// # Errors
    /// If the input is not a CRL, or is of an unsupported kind (indirect, delta).
    pub fn parse(bytes: &[u8]) -> Result<Self, CertificateError> {
        let der = if bytes.starts_with(b"\x30") {
            bytes.to_vec()
        } else {
            let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            let pem = CertificateRevocationListDer::from_pem_slice(text);
            pem.map_err(malformed)?.to_vec()
        };
        let signed = Signed::parse(&der)?;
        let mut fields = Fields::read(signed.data).map_err(malformed)?;
        signed.scheme()?;
        fields.serials.sort_unstable();
        let place = |serial: &&[u8]| {
            let start = serial.as_ptr().addr() - der.as_ptr().addr();
            start..start + serial.len()
        };
        Ok(Self {
            serials: fields.serials.iter().map(place).collect(),
            issuer: fields.issuer.to_vec(),
            this_update: millis(fields.this_update),
            next_update: fields.next_update.map(millis),
            scope: fields.scope()?,
            signer: OnceLock::new(),
            der,
        })
    }

    /// The time at which the next CRL is due.
    pub fn next_update(&self) -> Option<UnixMillis> {
        self.next_update
    }

    /// Whether the CRL would list this certificate if it was revoked for any reason, assuming that
    /// its issuer signed it (RFC 5280 §6.3.3 (b), (d)).
    pub(super) fn covers(&self, certificate: &Certificate) -> bool {
        let Some(scope) = &self.scope else {
            return self.issuer == certificate.issuer;
        };
        let other_kind = match certificate.is_ca {
            true => scope.only_contains_user_certs,
            false => scope.only_contains_ca_certs,
        };
        let is_partial = scope.only_some_reasons.is_some() || scope.only_contains_attribute_certs;
        let place = match &scope.distribution_point {
            None => true,
            Some(DistributionPointName::FullName(names)) => distribution_points(&certificate.der)
                .is_some_and(|own| own.iter().any(|n| names.contains(n))),
            Some(DistributionPointName::NameRelativeToCRLIssuer(_)) => false,
        };
        self.issuer == certificate.issuer && !other_kind && !is_partial && place
    }

    /// Whether this key signed the CRL.
    pub fn is_signed_by(&self, spki: &[u8]) -> bool {
        let is_signed = self.signer.get().is_some_and(|known| known == spki)
            || Signed::parse(&self.der).is_ok_and(|signed| signed.is_by(spki));
        if is_signed {
            self.signer.get_or_init(|| spki.to_vec());
        }
        is_signed
    }

    /// The certificates that the CRL lists, as the DER of their issuer and their serial number
    /// without leading zeros.
    pub fn entries(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let serials = self.serials.iter();
        serials.map(|place| (&self.issuer[..], &self.der[place.clone()]))
    }

    /// Whether this CRL has been verified, and `other` is not an equally new or newer CRL signed by
    /// the same key. Otherwise an attacker on the path to a CA could undo revocations.
    pub fn outlasts(&self, other: &Self) -> bool {
        let signer = self.signer.get();
        signer.is_some_and(|key| other.this_update < self.this_update || !other.is_signed_by(key))
    }

    /// Whether this CRL is older than `other`, or as old and lacks one of that list's revocations.
    pub(crate) fn is_superseded_by(&self, other: &Self) -> bool {
        let lacks = |(issuer, serial): (&[u8], &[u8])| !self.lists(issuer, serial);
        self.this_update < other.this_update
            || (self.this_update == other.this_update && other.entries().any(lacks))
    }

    /// Whether the CRL lists this certificate.
    pub(super) fn revokes(&self, certificate: &Certificate) -> bool {
        self.lists(&certificate.issuer, &certificate.serial)
    }

    /// Whether the CRL lists a serial number, without leading zeros, of this issuer.
    pub(super) fn lists(&self, issuer: &[u8], serial: &[u8]) -> bool {
        let order = |place: &Range<usize>| self.der[place.clone()].cmp(serial);
        self.issuer == issuer && self.serials.binary_search_by(order).is_ok()
    }

    /// Whether the CRL is still current at `now`.
    pub(super) fn is_current(&self, now: UnixMillis) -> bool {
        self.next_update.is_none_or(|next| now <= next)
    }
}

impl PartialEq for Crl {
    fn eq(&self, other: &Self) -> bool {
        self.der == other.der
    }
}

impl Eq for Crl {}
