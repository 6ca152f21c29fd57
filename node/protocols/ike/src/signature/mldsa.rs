//! ML-DSA (FIPS 204) as certificates (RFC 9881) and AUTH payloads have it: pure, and with an empty
//! context (draft-ietf-ipsecme-ikev2-pqc-auth §3.2).

use aws_lc_rs::signature::{
    ML_DSA_44_SIGNING, ML_DSA_65_SIGNING, ML_DSA_87_SIGNING, PqdsaKeyPair, PqdsaSigningAlgorithm,
};
use rustls_pki_types::SignatureVerificationAlgorithm;
use serde::{Deserialize, Serialize};
use std::fmt;
use webpki::aws_lc_rs as algorithms;
use x509_cert::der::asn1::ObjectIdentifier;

/// A parameter set of ML-DSA (FIPS 204 §4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MlDsa {
    /// ML-DSA-44, of security category 2.
    P44,
    /// ML-DSA-65, of security category 3.
    P65,
    /// ML-DSA-87, of security category 5.
    P87,
}

impl MlDsa {
    /// All parameter sets, the weakest first.
    pub const ALL: [Self; 3] = [Self::P44, Self::P65, Self::P87];

    /// The parameter set's name in the configuration and on the command line.
    pub fn keyword(self) -> &'static str {
        match self {
            Self::P44 => "mldsa44",
            Self::P65 => "mldsa65",
            Self::P87 => "mldsa87",
        }
    }

    /// Reads a private key in PKCS #8: a seed, an expanded key, or both (RFC 9881 §6).
    pub fn read_key(pkcs8: &[u8]) -> Option<(Self, PqdsaKeyPair)> {
        let read = |set: Self| Some((set, PqdsaKeyPair::from_pkcs8(set.signing(), pkcs8).ok()?));
        Self::ALL.into_iter().find_map(read)
    }

    /// The identifier of both its keys and its signatures (RFC 9881 §2).
    pub(super) fn oid(self) -> ObjectIdentifier {
        match self {
            Self::P44 => const { ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.3.17") },
            Self::P65 => const { ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.3.18") },
            Self::P87 => const { ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.3.19") },
        }
    }

    pub(super) fn verification(self) -> &'static dyn SignatureVerificationAlgorithm {
        match self {
            Self::P44 => algorithms::ML_DSA_44,
            Self::P65 => algorithms::ML_DSA_65,
            Self::P87 => algorithms::ML_DSA_87,
        }
    }

    fn signing(self) -> &'static PqdsaSigningAlgorithm {
        match self {
            Self::P44 => &ML_DSA_44_SIGNING,
            Self::P65 => &ML_DSA_65_SIGNING,
            Self::P87 => &ML_DSA_87_SIGNING,
        }
    }
}

impl fmt::Display for MlDsa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::P44 => "ML-DSA-44",
            Self::P65 => "ML-DSA-65",
            Self::P87 => "ML-DSA-87",
        })
    }
}
