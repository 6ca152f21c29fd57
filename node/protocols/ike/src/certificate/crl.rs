//! Certificate revocation lists (RFC 5280 §5). A CRL may have millions of entries, so only the
//! positions of their serial numbers are kept beside the list itself.

use super::{
    Certificate, CertificateError, IssuerSerial, delta_uris, distribution_points, malformed,
    millis,
    signed::{Signed, contents},
};
use aws_lc_rs::digest::{SHA256, digest};
use evergate_model::UnixMillis;
use rustls_pki_types::{CertificateRevocationListDer, pem::PemObject};
use std::{ops::Range, sync::OnceLock};
use x509_cert::{
    der::{
        self, Decode, Reader, SliceReader, Tag,
        asn1::{AnyRef, ObjectIdentifier, UintRef},
    },
    ext::{
        Extensions,
        pkix::{CrlReason, FreshestCrl, IssuingDistributionPoint, name::DistributionPointName},
    },
    time::Time,
};

const NUMBER: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.20");
const REASON: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.21");
const DELTA_INDICATOR: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.27");
const SCOPE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.28");
const FRESHEST: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.46");

/// A CRL number (RFC 5280 §5.2.3), of up to 20 bytes. Its length comes first, for the order.
type Number = (usize, Vec<u8>);

/// A CRL. Its signature is verified on use, with the issuer's key from the certification path.
#[derive(Debug)]
pub struct Crl {
    der: Vec<u8>,
    /// Positions of the revoked serial numbers in `der`, without leading zeros, sorted by their
    /// bytes.
    serials: Vec<Range<usize>>,
    /// The same for the certificates that a delta CRL takes off its base (RFC 5280 §5.3.1).
    released: Vec<Range<usize>>,
    digest: [u8; 32],
    /// DER of the CRL's issuer name.
    pub(super) issuer: Vec<u8>,
    pub(super) this_update: UnixMillis,
    next_update: Option<UnixMillis>,
    /// The subset of the issuer's certificates that the CRL covers; `None` for all (RFC 5280
    /// §5.2.5).
    scope: Option<IssuingDistributionPoint>,
    number: Option<Number>,
    /// For a delta CRL, the number of the oldest complete CRL that it updates (RFC 5280 §5.2.4).
    base: Option<Number>,
    /// Whether the issuer publishes delta CRLs for this one (RFC 5280 §5.2.6).
    pub(super) announces_delta: bool,
    delta_uris: Vec<String>,
    /// The key that its signature was verified with, so that this is not repeated for every peer.
    signer: OnceLock<Vec<u8>>,
}

/// The fields of a TBSCertList that are used.
struct Fields<'a> {
    issuer: &'a [u8],
    this_update: Time,
    next_update: Option<Time>,
    /// The serial number of each entry, and the rest of that entry.
    entries: Vec<(&'a [u8], &'a [u8])>,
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
        let mut listed = Vec::new();
        if next(&fields) == Some(Tag::Sequence) {
            let mut entries = contents(fields.tlv_bytes()?)?;
            while !entries.is_finished() {
                let mut entry = SliceReader::new(AnyRef::decode(&mut entries)?.value())?;
                let serial = AnyRef::decode(&mut entry)?.value();
                let zeros = serial.iter().take_while(|byte| **byte == 0).count();
                listed.push((&serial[zeros..], entry.read_slice(entry.remaining_len())?));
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
            entries: listed,
            extensions,
        })
    }

    fn extension(&self, oid: ObjectIdentifier) -> Option<&[u8]> {
        let found = self.extensions.iter().find(|e| e.extn_id == oid)?;
        Some(found.extn_value.as_bytes())
    }

    fn number(&self, oid: ObjectIdentifier) -> der::Result<Option<Number>> {
        let number = self.extension(oid).map(UintRef::from_der).transpose()?;
        Ok(number.map(|n| (n.as_bytes().len(), n.as_bytes().to_vec())))
    }

    /// Reads the scope, and refuses what would change the meaning of the entries.
    fn scope(&self) -> Result<Option<IssuingDistributionPoint>, CertificateError> {
        let known = [NUMBER, DELTA_INDICATOR, SCOPE, FRESHEST];
        let mut critical = self.extensions.iter().filter(|e| e.critical);
        if let Some(unknown) = critical.find(|e| !known.contains(&e.extn_id)) {
            let oid = unknown.extn_id.to_string();
            return Err(CertificateError::CriticalExtension(oid));
        }
        let scope = self
            .extension(SCOPE)
            .map(IssuingDistributionPoint::from_der);
        match scope.transpose().map_err(malformed)? {
            Some(scope) if scope.indirect_crl => Err(malformed("indirect CRLs are not supported")),
            scope => Ok(scope),
        }
    }
}

/// Whether an entry, after its serial number, has the reason removeFromCRL.
fn is_release(rest: &[u8]) -> bool {
    let read = || -> der::Result<bool> {
        let mut fields = SliceReader::new(rest)?;
        let _date = fields.tlv_bytes()?;
        let extensions = Extensions::decode(&mut fields)?;
        let reason = extensions.iter().find(|e| e.extn_id == REASON);
        let reason = reason.map(|e| CrlReason::from_der(e.extn_value.as_bytes()));
        Ok(reason.transpose()? == Some(CrlReason::RemoveFromCRL))
    };
    read().unwrap_or(false)
}

impl Crl {
    /// Parses a CRL as a policy stores it: in DER, or as one plain section of PEM. Files in other
    /// forms pass `evergate_files` first.
    ///
    /// # Errors
    /// If the input is not a CRL, or is an indirect one.
    pub fn parse(bytes: &[u8]) -> Result<Self, CertificateError> {
        let der = if bytes.starts_with(b"\x30") {
            bytes.to_vec()
        } else {
            let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            let pem = CertificateRevocationListDer::from_pem_slice(text);
            // The library's error quotes its input, which may have a key beside the CRL.
            pem.map_err(|_| malformed("neither DER nor PEM"))?.to_vec()
        };
        let signed = Signed::parse(&der)?;
        let mut fields = Fields::read(signed.data).map_err(malformed)?;
        signed.scheme()?;
        fields.entries.sort_unstable_by_key(|(serial, _)| *serial);
        let base = fields.number(DELTA_INDICATOR).map_err(malformed)?;
        let (mut serials, mut released) = (Vec::new(), Vec::new());
        for (serial, rest) in &fields.entries {
            let start = serial.as_ptr().addr() - der.as_ptr().addr();
            let kind = if base.is_some() && is_release(rest) {
                &mut released
            } else {
                &mut serials
            };
            kind.push(start..start + serial.len());
        }
        let deltas = fields.extension(FRESHEST).map(FreshestCrl::from_der);
        let deltas = deltas.transpose().map_err(malformed)?;
        let hash = digest(&SHA256, &der);
        Ok(Self {
            serials,
            released,
            digest: std::array::from_fn(|at| hash.as_ref()[at]),
            issuer: fields.issuer.to_vec(),
            this_update: millis(fields.this_update),
            next_update: fields.next_update.map(millis),
            scope: fields.scope()?,
            // Without a number the CRL is still a CRL, but no delta fits it.
            number: fields.number(NUMBER).unwrap_or(None),
            announces_delta: deltas.is_some() && base.is_none(),
            delta_uris: deltas.map(delta_uris).unwrap_or_default(),
            base,
            signer: OnceLock::new(),
            der,
        })
    }

    /// The CRL in DER.
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// SHA-256 of that.
    pub fn digest(&self) -> [u8; 32] {
        self.digest
    }

    /// Whether two CRLs bear the same issuer's name.
    pub fn has_issuer_of(&self, other: &Self) -> bool {
        self.issuer == other.issuer
    }

    /// The issuer's date of the CRL.
    pub fn this_update(&self) -> UnixMillis {
        self.this_update
    }

    /// The key that the signature was [verified](Self::is_signed_by) with, if it was.
    pub fn signer(&self) -> Option<&[u8]> {
        self.signer.get().map(Vec::as_slice)
    }

    /// The HTTP and HTTPS URIs of the delta CRLs that update this one.
    pub fn delta_uris(&self) -> &[String] {
        &self.delta_uris
    }

    /// Whether the CRL has only the changes since another one.
    pub fn is_delta(&self) -> bool {
        self.base.is_some()
    }

    /// Whether this is a delta CRL that completes `base` (RFC 5280 §5.2.4).
    pub fn updates(&self, base: &Self) -> bool {
        self.is_delta()
            && self.base <= base.number
            && (&self.issuer, &self.scope) == (&base.issuer, &base.scope)
    }

    /// Whether this CRL was issued before `other`, by their numbers.
    pub(super) fn precedes(&self, other: &Self) -> bool {
        self.number < other.number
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
    pub fn is_superseded_by(&self, other: &Self) -> bool {
        let lacks = |(issuer, serial): (&[u8], &[u8])| !self.lists(issuer, serial);
        self.this_update < other.this_update
            || (self.this_update == other.this_update && other.entries().any(lacks))
    }

    /// Whether the CRL lists this certificate.
    pub(super) fn revokes(&self, certificate: &Certificate) -> bool {
        self.lists(&certificate.issuer, &certificate.serial)
    }

    /// Whether the CRL ends the hold on this certificate.
    pub(super) fn releases(&self, certificate: &Certificate) -> bool {
        self.has(&self.released, &certificate.serial)
    }

    /// Whether the CRL lists a serial number, without leading zeros, of this issuer.
    pub(super) fn lists(&self, issuer: &[u8], serial: &[u8]) -> bool {
        self.issuer == issuer && self.has(&self.serials, serial)
    }

    fn has(&self, places: &[Range<usize>], serial: &[u8]) -> bool {
        let order = |place: &Range<usize>| self.der[place.clone()].cmp(serial);
        places.binary_search_by(order).is_ok()
    }

    /// The certificates that this CRL lists, and an earlier one does not.
    pub(crate) fn added_since<'a>(
        &'a self,
        earlier: Option<&'a Self>,
    ) -> impl Iterator<Item = IssuerSerial> {
        let earlier = earlier.filter(|earlier| earlier.issuer == self.issuer);
        // Both are sorted, so one pass suffices.
        let mut known = earlier.into_iter().flat_map(Self::entries).peekable();
        let is_new = move |entry: &(&[u8], &[u8])| {
            while known.next_if(|old| old.1 < entry.1).is_some() {}
            known.peek().is_none_or(|old| old.1 != entry.1)
        };
        let added = self.entries().filter(is_new);
        added.map(|(issuer, serial)| IssuerSerial::new(issuer, serial))
    }
}

impl PartialEq for Crl {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Eq for Crl {}
