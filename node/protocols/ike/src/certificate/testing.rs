//! CAs and certificates for tests.

use super::Certificate;
use crate::{
    policy::{
        Authentication, Authority, Credential, LocalAuth, PrivateKey, PublicCredential, RemoteAuth,
        RevocationPolicy, SendCert,
    },
    signature::{Constraint, KeyKind, MlDsa},
};
use evergate_model::Secret;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SigningKey, date_time_ymd,
};

/// A certificate with its private key, able to issue others.
pub(crate) struct Issued {
    pub(crate) params: CertificateParams,
    pub(crate) key: KeyPair,
    pub(crate) der: Vec<u8>,
}

/// Generates a key of the given kind.
pub(crate) fn key(kind: KeyKind) -> KeyPair {
    let algorithm = match kind {
        KeyKind::Rsa | KeyKind::RsaPss => &rcgen::PKCS_RSA_SHA256,
        KeyKind::P256 => &rcgen::PKCS_ECDSA_P256_SHA256,
        KeyKind::P384 => &rcgen::PKCS_ECDSA_P384_SHA384,
        KeyKind::P521 => &rcgen::PKCS_ECDSA_P521_SHA512,
        KeyKind::Ed25519 => &rcgen::PKCS_ED25519,
        KeyKind::MlDsa(MlDsa::P44) => &rcgen::PKCS_ML_DSA_44,
        KeyKind::MlDsa(MlDsa::P65) => &rcgen::PKCS_ML_DSA_65,
        KeyKind::MlDsa(MlDsa::P87) => &rcgen::PKCS_ML_DSA_87,
    };
    KeyPair::generate_for(algorithm).unwrap()
}

/// Parameters valid from 1970-01-01 to 2090-01-01, which covers the times used in tests.
fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, "Test");
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(2090, 1, 1);
    params
}

fn authority(name: &str) -> CertificateParams {
    let mut params = params(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Creates a root CA.
pub(crate) fn root(name: &str) -> Issued {
    root_with(name, |_| {})
}

/// Creates a root CA with modified parameters.
pub(crate) fn root_with(name: &str, change: impl FnOnce(&mut CertificateParams)) -> Issued {
    root_of(KeyKind::P256, name, change)
}

/// Creates a root CA with a key of this kind.
pub(crate) fn root_of(
    kind: KeyKind,
    name: &str,
    change: impl FnOnce(&mut CertificateParams),
) -> Issued {
    let mut params = authority(name);
    let key = key(kind);
    change(&mut params);
    let der = params.self_signed(&key).unwrap().der().to_vec();
    Issued { params, key, der }
}

impl Issued {
    /// Issues an intermediate CA with the same kind of key.
    pub(crate) fn intermediate(
        &self,
        name: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Self {
        let mut params = authority(name);
        change(&mut params);
        self.sign(params, KeyPair::generate_for(self.key.algorithm()).unwrap())
    }

    /// Cross-certifies a CA that already has a certificate from another issuer.
    pub(crate) fn certifies(
        &self,
        other: &Self,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Self {
        let mut params = other.params.clone();
        change(&mut params);
        self.sign(params, other.key.serialize_der().try_into().unwrap())
    }

    /// Issues a peer certificate with these names (DNS, address or e-mail).
    pub(crate) fn issue(&self, kind: KeyKind, names: &[&str]) -> Self {
        self.issue_with(kind, names, |_| {})
    }

    /// Issues a peer certificate with modified parameters.
    pub(crate) fn issue_with(
        &self,
        kind: KeyKind,
        names: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> Self {
        let mut params = params(names.first().copied().unwrap_or("nobody"));
        params.subject_alt_names = names.iter().map(|name| san(name)).collect();
        change(&mut params);
        self.sign(params, key(kind))
    }

    fn sign(&self, params: CertificateParams, key: KeyPair) -> Self {
        let issuer = Issuer::from_params(&self.params, &self.key);
        let der = params.signed_by(&key, &issuer).unwrap().der().to_vec();
        Self { params, key, der }
    }

    pub(crate) fn certificate(&self) -> Certificate {
        Certificate::parse(&self.der).unwrap()
    }

    pub(crate) fn authority(&self) -> Authority {
        Authority::new("test".to_owned(), &self.certificate()).unwrap()
    }

    /// The private key, under the name by which credentials refer to it.
    pub(crate) fn private_key(&self, name: &str) -> PrivateKey {
        let certificate = self.certificate();
        PrivateKey {
            name: name.to_owned(),
            kind: certificate.key,
            pkcs8: Secret::new(self.key.serialize_der()),
            spki: self.key.subject_public_key_info(),
        }
    }

    /// This certificate as a credential, followed by `chain`.
    pub(crate) fn credential(&self, name: &str, chain: &[&Issued]) -> Credential {
        let own = self.certificate();
        let others = chain.iter().map(|c| c.der.clone());
        Credential {
            shown: PublicCredential::Chain(
                std::iter::once(self.der.clone()).chain(others).collect(),
            ),
            subject: own.subject.clone(),
            key: own.key,
            private_key: name.to_owned(),
            issuers: chain.iter().map(|c| c.certificate().key_hash()).collect(),
        }
    }

    /// Its public key alone as a credential (RFC 7670).
    pub(crate) fn raw_key(&self, name: &str) -> Credential {
        let own = self.certificate();
        Credential {
            shown: PublicCredential::RawKey(own.spki),
            subject: Vec::new(),
            key: own.key,
            private_key: name.to_owned(),
            issuers: Vec::new(),
        }
    }

    /// Issues a CRL for these serial numbers, current until the year `until`.
    pub(crate) fn crl(&self, revoked: &[&[u8]], until: i32) -> super::Crl {
        self.crl_of(revoked, 2024, until)
    }

    /// Issues a CRL dated `year`.
    pub(crate) fn crl_of(&self, revoked: &[&[u8]], year: i32, until: i32) -> super::Crl {
        super::Crl::parse(&self.crl_der(revoked, year, until)).unwrap()
    }

    /// The same in DER.
    pub(crate) fn crl_der(&self, revoked: &[&[u8]], year: i32, until: i32) -> Vec<u8> {
        let revoked = revoked.iter().map(|serial| rcgen::RevokedCertParams {
            serial_number: serial.to_vec().into(),
            revocation_time: date_time_ymd(2024, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let params = rcgen::CertificateRevocationListParams {
            this_update: date_time_ymd(year, 1, 1),
            next_update: date_time_ymd(until, 1, 1),
            crl_number: vec![1].into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let issuer = Issuer::from_params(&self.params, &self.key);
        params.signed_by(&issuer).unwrap().der().to_vec()
    }

    pub(crate) fn sign_octets(&self, octets: &[u8]) -> Vec<u8> {
        self.key.sign(octets).unwrap()
    }
}

fn san(name: &str) -> rcgen::SanType {
    if let Ok(ip) = name.parse() {
        return rcgen::SanType::IpAddress(ip);
    }
    let text = name.try_into().unwrap();
    if name.contains('@') {
        return rcgen::SanType::Rfc822Name(text);
    }
    rcgen::SanType::DnsName(text)
}

/// Authentication settings that sign with `credential` and require a signature from the peer.
pub(crate) fn signing(credential: Credential) -> Authentication {
    Authentication {
        local: LocalAuth::Pubkey {
            constraint: Constraint::default(),
            credentials: vec![credential].into(),
            acme: None,
        },
        remote: pubkey(),

        send_cert: SendCert::IfAsked,
        send_certreq: true,
        ..Authentication::default()
    }
}

/// Accepts a signature by any certificate issued by the policy's CAs.
pub(crate) fn pubkey() -> RemoteAuth {
    RemoteAuth::Pubkey {
        constraint: Constraint::default(),
        authorities: Vec::new().into(),
        certificates: Vec::new(),
        raw_keys: Vec::new(),
        ipseckey: None,
        revocation: RevocationPolicy::default(),
    }
}

/// A signature with one of these public keys (RFC 7670).
pub(crate) fn named_keys(keys: &[&Issued]) -> RemoteAuth {
    RemoteAuth::Pubkey {
        constraint: Constraint::default(),
        authorities: Vec::new().into(),
        certificates: Vec::new(),
        raw_keys: keys.iter().map(|k| k.certificate().spki).collect(),
        ipseckey: None,
        revocation: RevocationPolicy::default(),
    }
}
