//! Tells from its outline what a value in DER is. A file in DER has no label, and labels in PEM
//! can be wrong: Microsoft's CA calls PKCS #7 a `CERTIFICATE`.

use der::{Decode, Reader, SliceReader, Tag, Tagged, asn1::AnyRef};
use std::fmt;

/// The content type of signed data (RFC 5652 §5.1), with which a `.p7b` file begins.
const SIGNED_DATA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02";
/// The version with which PKCS #12 begins (RFC 7292 §4), and the tag of the next field.
const PFX_VERSION: &[u8] = b"\x02\x01\x03\x30";

/// What a file, or a part of one, holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An X.509 certificate.
    Certificate,
    /// A certificate that is followed by OpenSSL's trust settings, which may forbid its use.
    TrustedCertificate,
    /// A certificate signing request.
    Request,
    /// A certificate revocation list.
    Crl,
    /// A SubjectPublicKeyInfo.
    PublicKey,
    /// A private key in PKCS #8, PKCS #1 or SEC 1.
    PrivateKey,
    /// A private key in encrypted PKCS #8, or in OpenSSL's traditional encrypted PEM.
    EncryptedKey,
    /// A private key in the format of OpenSSH.
    SshKey,
    /// PKCS #7, with certificates and CRLs.
    Pkcs7,
    /// PKCS #12, with a key and certificates.
    Pkcs12,
}

impl Kind {
    /// The remedy, to follow the complaint that this kind was found.
    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::TrustedCertificate => "; convert it with \"openssl x509 -clrtrust\"",
            Self::Request => "; a CA has yet to sign it",
            Self::EncryptedKey => "; decrypt it with \"openssl pkey\"",
            Self::SshKey => "; convert it with \"ssh-keygen -p -m pkcs8\"",
            Self::Pkcs7 => "; convert it with \"openssl pkcs7 -print_certs\"",
            Self::Pkcs12 => "; convert it with \"openssl pkcs12 -noenc\"",
            Self::Certificate | Self::Crl | Self::PublicKey | Self::PrivateKey => "",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Certificate => "a certificate",
            Self::TrustedCertificate => "a certificate with OpenSSL's trust settings",
            Self::Request => "a certificate signing request",
            Self::Crl => "a CRL",
            Self::PublicKey => "a public key",
            Self::PrivateKey => "a private key",
            Self::EncryptedKey => "a private key with a passphrase",
            Self::SshKey => "a key for SSH",
            Self::Pkcs7 => "PKCS #7",
            Self::Pkcs12 => "PKCS #12",
        })
    }
}

/// The kind of the value with which `bytes` begin, that value, and the rest.
pub(crate) fn split_first(bytes: &[u8]) -> Option<(Kind, &[u8], &[u8])> {
    let [0x30, length, rest @ ..] = bytes else {
        return None;
    };
    let content = rest.get(usize::from(length.saturating_sub(0x80))..)?;
    let container = [(PFX_VERSION, Kind::Pkcs12), (SIGNED_DATA, Kind::Pkcs7)]
        .into_iter()
        .find_map(|(start, kind)| content.starts_with(start).then_some(kind));
    // Containers may be in BER, with a length that is indefinite.
    if *length == 0x80 {
        return Some((container?, bytes, &[]));
    }
    let value = SliceReader::new(bytes).ok()?.tlv_bytes().ok()?;
    let kind = container.or_else(|| of_sequence(value))?;
    Some((kind, value, &bytes[value.len()..]))
}

fn of_sequence(der: &[u8]) -> Option<Kind> {
    let tags = |fields: &[AnyRef<'_>]| Vec::from_iter(fields.iter().map(Tagged::tag));
    let fields = Vec::<AnyRef<'_>>::from_der(der).ok()?;
    Some(match tags(&fields)[..] {
        [Tag::Integer, Tag::OctetString, ..] | [Tag::Integer, _, _, ..] => Kind::PrivateKey,
        [Tag::Sequence, Tag::OctetString] => Kind::EncryptedKey,
        [Tag::Sequence, Tag::BitString] => Kind::PublicKey,
        [Tag::Sequence, Tag::Sequence, Tag::BitString] => {
            let signed = tags(&fields[0].decode_as::<Vec<AnyRef<'_>>>().ok()?);
            // The times of a certificate are a level deeper.
            let is_time = |tag: &Tag| matches!(tag, Tag::UtcTime | Tag::GeneralizedTime);
            match signed.len() {
                _ if signed.iter().any(is_time) => Kind::Crl,
                ..=4 => Kind::Request,
                _ => Kind::Certificate,
            }
        }
        _ => return None,
    })
}
