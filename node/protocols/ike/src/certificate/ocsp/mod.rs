//! OCSP (RFC 6960): builds requests and validates responses. Performs no I/O.

mod asn1;
#[cfg(test)]
mod tests;

use super::{Certificate, CertificateRef, CertificateStatus, StatusSource};
use crate::signature::Scheme;
use asn1::{
    BASIC, BasicResponse, CertId, CertStatus, NONCE, OcspRequest, OcspResponse, ResponderId,
    ResponseData, ResponseStatus, SingleRequest, SingleResponse, TbsRequest,
};
use aws_lc_rs::digest;
use evergate_model::UnixMillis;
use rustls_pki_types::{CertificateDer, UnixTime};
use std::time::Duration;
use webpki::{
    ALL_VERIFICATION_ALGS, EndEntityCert, Error, ExtendedKeyUsageValidator, KeyPurposeIdIter,
    anchor_from_trusted_cert,
};
use x509_cert::{
    der::{
        Any, Decode, Encode,
        asn1::{GeneralizedTime, ObjectIdentifier, OctetString},
    },
    ext::Extension,
    serial_number::SerialNumber,
    spki::{AlgorithmIdentifierOwned, SubjectPublicKeyInfoOwned},
};

evergate_catalog::limits! {
    /// Length of an OCSP response, in bytes. A response for one certificate, including the
    /// responder's certificate, takes about 2,000.
    pub const MAX_OCSP_RESPONSE: usize = 65_536;
}
/// Length of nonces (RFC 9654 §2.1).
pub const NONCE_LEN: usize = 32;
/// Maximum number of certificates in a response that are searched for the responder's.
const MAX_RESPONDERS: usize = 4;
evergate_catalog::limits! {
    /// Clock skew allowed for an OCSP responder. Clocks may be unsynchronised.
    const SKEW: Duration = Duration::from_secs(300);
    /// Validity of an OCSP response with no next update time. Such a response means that newer
    /// information is always available.
    const MAX_AGE: Duration = Duration::from_secs(3600);
}

/// The reason why an OCSP response is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OcspError {
    /// Not an OCSP response, or not of the basic type.
    #[error("the answer is not a basic OCSP response: {0}")]
    Malformed(String),
    /// The responder returned an error status.
    #[error("the responder refuses: {0}")]
    Refused(&'static str),
    /// The response covers only other certificates.
    #[error("the OCSP response does not cover the certificate")]
    Other,
    /// The responder does not know the certificate.
    #[error("the responder does not know the certificate")]
    Unknown,
    /// The nonce does not match the request.
    #[error("the OCSP response's nonce does not match")]
    Nonce,
    /// The response has expired or is not valid yet.
    #[error("the OCSP response is too old, or not valid yet")]
    Time,
    /// The signer is not an authorized responder.
    #[error("the OCSP response is signed neither by the issuer nor by a delegated responder")]
    Responder,
    /// The signature is wrong.
    #[error("the OCSP response's signature is not valid")]
    Signature,
}

/// An OCSP certificate identifier: hashes of the issuer's name and key, and the serial number.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CertificateId {
    issuer_name: Vec<u8>,
    issuer_key: Vec<u8>,
    serial: Vec<u8>,
}

impl CertificateId {
    /// Computes the identifier of `certificate`, issued by `issuer`.
    fn of(certificate: &Certificate, issuer: &Certificate) -> Option<Self> {
        Some(Self {
            issuer_name: sha1(&issuer.subject),
            issuer_key: key_hash(&issuer.spki)?,
            serial: certificate.serial.clone(),
        })
    }

    fn is(&self, id: &CertId) -> bool {
        let serial = id.serial.as_bytes();
        let first = serial.iter().position(|b| *b != 0).unwrap_or(serial.len());
        id.hash.oid == SHA1
            && id.issuer_name.as_bytes() == self.issuer_name
            && id.issuer_key.as_bytes() == self.issuer_key
            && serial[first..] == self.serial
    }
}

const SHA1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.14.3.2.26");

/// SHA-1, which all responders support (RFC 5019 §2.1.1). Used only for identifiers, not for
/// security.
fn sha1(data: &[u8]) -> Vec<u8> {
    let hash = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, data);
    hash.as_ref().to_vec()
}

/// The hash of the bare public key in a SubjectPublicKeyInfo (RFC 6960 §4.1.1).
fn key_hash(spki: &[u8]) -> Option<Vec<u8>> {
    let info = SubjectPublicKeyInfoOwned::from_der(spki).ok()?;
    Some(sha1(info.subject_public_key.raw_bytes()))
}

/// An OCSP query for one certificate, with the responders to send it to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OcspQuery {
    /// The certificate.
    pub of: CertificateRef,
    /// Responder URIs, in the order in which they are tried.
    pub uris: Vec<String>,
    id: CertificateId,
    not_after: UnixMillis,
    issuer: Certificate,
}

impl OcspQuery {
    /// Creates a query for `certificate`, issued by `issuer`.
    pub fn new(certificate: &Certificate, issuer: &Certificate, uris: Vec<String>) -> Option<Self> {
        Some(Self {
            of: CertificateRef::of(certificate, issuer),
            uris,
            id: CertificateId::of(certificate, issuer)?,
            not_after: certificate.not_after,
            issuer: issuer.clone(),
        })
    }

    /// Encodes the request. The nonce must be unpredictable. Returns `None` if the serial number is
    /// invalid.
    pub fn request(&self, nonce: Option<&[u8; NONCE_LEN]>) -> Option<Vec<u8>> {
        let octets = |bytes: &[u8]| OctetString::new(bytes).ok();
        let id = CertId {
            hash: AlgorithmIdentifierOwned {
                oid: SHA1,
                parameters: Some(Any::null()),
            },
            issuer_name: octets(&self.id.issuer_name)?,
            issuer_key: octets(&self.id.issuer_key)?,
            serial: SerialNumber::new(&self.id.serial).ok()?,
        };
        let extensions = match nonce {
            Some(nonce) => Some(vec![Extension {
                extn_id: NONCE,
                critical: false,
                extn_value: octets(&octets(nonce)?.to_der().ok()?)?,
            }]),
            None => None,
        };
        let request = OcspRequest {
            tbs: TbsRequest {
                requests: vec![SingleRequest { id }],
                extensions,
            },
        };
        request.to_der().ok()
    }

    /// Parses and validates the response to the request with this nonce (RFC 6960 §3.2).
    ///
    /// # Errors
    /// If the response cannot be trusted.
    pub fn read(
        &self,
        response: &[u8],
        nonce: Option<&[u8; NONCE_LEN]>,
        now: UnixMillis,
    ) -> Result<CertificateStatus, OcspError> {
        let basic = basic(response)?;
        let tbs = basic.tbs.to_der().map_err(bad)?;
        let data = ResponseData::from_der(&tbs).map_err(bad)?;
        let single = data.responses.iter().find(|r| self.id.is(&r.id));
        let single = single.ok_or(OcspError::Other)?;
        self.check_signature(&basic, &tbs, &data.responder, now)?;
        let fresh = returned_nonce(&data)?;
        // Responders that serve pre-produced responses return no nonce (RFC 6960 §4.4.1).
        if let Some((returned, sent)) = fresh.zip(nonce)
            && returned.as_bytes() != sent
        {
            return Err(OcspError::Nonce);
        }
        let until = valid_until(single, now).ok_or(OcspError::Time)?;
        let revoked = match single.status {
            CertStatus::Good(_) => false,
            CertStatus::Revoked(_) => true,
            CertStatus::Unknown(_) => return Err(OcspError::Unknown),
        };
        Ok(CertificateStatus {
            of: self.of,
            source: StatusSource::Ocsp,
            revoked,
            as_of: millis(&single.this_update),
            until,
            checked: now,
            not_after: self.not_after,
        })
    }

    /// Checks that the issuer or its delegated responder signed the response (RFC 6960 §4.2.2.2).
    fn check_signature(
        &self,
        basic: &BasicResponse,
        tbs: &[u8],
        responder: &ResponderId,
        now: UnixMillis,
    ) -> Result<(), OcspError> {
        let algorithm = basic.algorithm.to_der().map_err(bad)?;
        let scheme = Scheme::parse(&algorithm).ok_or(OcspError::Signature)?;
        let signature = basic.signature.as_bytes().ok_or(OcspError::Signature)?;
        let signs = |spki: &[u8]| match scheme.verify(spki, tbs, signature) {
            true => Ok(()),
            false => Err(OcspError::Signature),
        };
        if names(responder, &self.issuer) {
            return signs(&self.issuer.spki);
        }
        let certs = basic.certs.iter().flatten().take(MAX_RESPONDERS);
        let certs = certs.filter_map(|c| Certificate::parse(&c.to_der().ok()?).ok());
        let mut delegates = certs.filter(|c| names(responder, c));
        let delegate = delegates.find(|c| self.delegated(c, now));
        signs(&delegate.ok_or(OcspError::Responder)?.spki)
    }

    /// Whether `responder` is a valid OCSP signing certificate issued directly by the issuer.
    fn delegated(&self, responder: &Certificate, now: UnixMillis) -> bool {
        let issuer = CertificateDer::from(&self.issuer.der[..]);
        let der = CertificateDer::from(&responder.der[..]);
        let (Ok(anchor), Ok(certificate)) = (
            anchor_from_trusted_cert(&issuer),
            EndEntityCert::try_from(&der),
        ) else {
            return false;
        };
        let time = UnixTime::since_unix_epoch(Duration::from_millis(now.0));
        let anchors = [anchor];
        let usage = OcspSigning;
        // The responder's own revocation status is not checked: issuers keep such certificates
        // short-lived (RFC 6960 §4.2.2.2.1).
        responder.may_sign
            && certificate
                .verify_for_usage(
                    ALL_VERIFICATION_ALGS,
                    &anchors,
                    &[],
                    time,
                    usage,
                    None,
                    None,
                )
                .is_ok()
    }
}

/// Requires the OCSP signing purpose in a responder's certificate (RFC 6960 §4.2.2.2); "any" is not
/// enough.
struct OcspSigning;

impl ExtendedKeyUsageValidator for OcspSigning {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), Error> {
        const OCSP_SIGNING: &[usize] = &[1, 3, 6, 1, 5, 5, 7, 3, 9];
        for purpose in purposes {
            if purpose?.to_decoded_oid() == OCSP_SIGNING {
                return Ok(());
            }
        }
        Err(Error::EmptyEkuExtension)
    }
}

fn bad(error: impl std::fmt::Display) -> OcspError {
    OcspError::Malformed(error.to_string())
}

fn basic(response: &[u8]) -> Result<BasicResponse, OcspError> {
    if response.len() > MAX_OCSP_RESPONSE {
        return Err(bad("the answer is too long"));
    }
    let response = OcspResponse::from_der(response).map_err(bad)?;
    let refused = match response.status {
        ResponseStatus::Successful => None,
        ResponseStatus::MalformedRequest => Some("malformed request"),
        ResponseStatus::InternalError => Some("internal error"),
        ResponseStatus::TryLater => Some("try later"),
        ResponseStatus::SigRequired => Some("requests must be signed"),
        ResponseStatus::Unauthorized => Some("unauthorized"),
    };
    if let Some(why) = refused {
        return Err(OcspError::Refused(why));
    }
    let bytes = response.bytes.filter(|b| b.kind == BASIC);
    let bytes = bytes.ok_or_else(|| bad("unexpected response type"))?;
    BasicResponse::from_der(bytes.response.as_bytes()).map_err(bad)
}

/// Whether the responder ID refers to this certificate.
fn names(responder: &ResponderId, certificate: &Certificate) -> bool {
    match responder {
        ResponderId::ByName(name) => name.to_der().is_ok_and(|n| n == certificate.subject),
        ResponderId::ByKey(hash) => {
            key_hash(&certificate.spki).is_some_and(|own| own == hash.as_bytes())
        }
    }
}

fn returned_nonce(data: &ResponseData) -> Result<Option<OctetString>, OcspError> {
    let mut extensions = data.extensions.iter().flatten();
    let nonce = extensions.find(|e| e.extn_id == NONCE);
    nonce
        .map(|e| OctetString::from_der(e.extn_value.as_bytes()))
        .transpose()
        .map_err(bad)
}

/// The expiry time of a response; `None` if it is not valid at `now`.
fn valid_until(single: &SingleResponse, now: UnixMillis) -> Option<UnixMillis> {
    let this = millis(&single.this_update);
    let next = single.next_update.as_ref().map(millis);
    let until = next.unwrap_or(this + MAX_AGE);
    (this <= now + SKEW && now <= until + SKEW).then_some(until)
}

fn millis(time: &GeneralizedTime) -> UnixMillis {
    let millis = time.to_unix_duration().as_millis();
    UnixMillis(u64::try_from(millis).unwrap_or(u64::MAX))
}
