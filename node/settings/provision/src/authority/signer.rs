//! A CA in memory, whether it is kept in a directory or in a cluster's state.

use super::{KeyType, canonical, is_user, is_within, keys::AuthorityKey, templates};
use crate::{AuthorityError, error::invalid_name, x509};
use evergate_ike::{certificate::Certificate, identity::Identity, policy::user_identity};
use rcgen::{
    BasicConstraints, CertificateParams, IsCa, Issuer, KeyUsagePurpose, PublicKeyData, RsaKeySize,
    SubjectPublicKeyInfo,
};
use std::{collections::BTreeMap, net::IpAddr};
use time::{Duration, OffsetDateTime};
use x509_cert::{
    crl::CertificateList,
    der::Decode,
    ext::pkix::{NameConstraints, name::GeneralName},
    time::Time,
};
use zeroize::Zeroizing;

/// Lifetime of the certificate in which a CA vouches for its predecessor. Devices see no revocation
/// list, so those with the new CA accept the former key for this long after its retirement.
const CROSS_CERTIFICATE_LIFETIME: Duration = Duration::days(30);

/// A CA with its private key. All that it signs is dated by the system's clock.
pub struct Signer {
    /// The CA's certificate.
    pub certificate: Certificate,
    /// The common name of the CA.
    pub name: String,
    /// The domains to which the CA's host names are limited; empty if it can certify any.
    pub permitted: Vec<String>,
    /// The private key: PKCS #8 in DER.
    pub key: Zeroizing<Vec<u8>>,
    issuer: Issuer<'static, AuthorityKey>,
}

/// Whether name constraints with these domains permit a DNS name.
fn permits(permitted: &[String], name: &str) -> bool {
    permitted.is_empty() || permitted.iter().any(|domain| is_within(name, domain))
}

/// Checks that a CA that is limited to these domains, or to none, can certify a gateway's name.
/// Both are in lower case.
///
/// # Errors
/// If the name is neither an address nor a host name within one of the domains.
pub fn check_gateway_name(name: &str, permitted: &[String]) -> Result<(), AuthorityError> {
    if !crate::is_host(name) {
        return Err(invalid_name(name, "a host name or an IP address"));
    }
    if !permits(permitted, name) && name.parse::<IpAddr>().is_err() {
        return Err(AuthorityError::NotPermitted {
            name: name.to_owned(),
            permitted: permitted.join(", "),
        });
    }
    Ok(())
}

impl Signer {
    /// Reads a CA from its certificate and its key in PKCS #8, both in DER.
    ///
    /// # Errors
    /// If either cannot be read, or they are not those of one root CA.
    pub fn new(certificate: &[u8], key: &[u8]) -> Result<Self, AuthorityError> {
        let own = Certificate::parse(certificate)?;
        let pair = AuthorityKey::from_der(key)?;
        if !(own.is_ca && own.is_self_issued() && own.spki.ends_with(pair.der_bytes())) {
            return Err(AuthorityError::NoRoot);
        }
        let parsed = x509_cert::Certificate::from_der(certificate)?;
        let constraints = parsed
            .tbs_certificate()
            .get_extension::<NameConstraints>()?;
        let subtrees = constraints.and_then(|(_, all)| all.permitted_subtrees);
        let permitted = subtrees
            .into_iter()
            .flatten()
            .filter_map(|subtree| match subtree.base {
                GeneralName::DnsName(domain) => Some(domain.to_string()),
                _ => None,
            });
        let name = parsed.tbs_certificate().subject().common_name()?;
        Ok(Self {
            certificate: own,
            name: name
                .map(|name| name.value().into_owned())
                .unwrap_or_default(),
            permitted: permitted.collect(),
            key: key.to_vec().into(),
            issuer: Issuer::from_ca_cert_der(&certificate.into(), pair)?,
        })
    }

    /// Creates a CA with an RSA key, which is limited to a domain or a gateway's address. Its name
    /// has a random part, so that a device can hold it beside another. Only a successor can
    /// [vouch](Self::cross_certify) for another CA.
    ///
    /// # Errors
    /// If the domain is invalid, or the cryptography fails.
    pub fn generate(permitted: &str, is_successor: bool) -> Result<Self, AuthorityError> {
        let name = format!("Evergate users {:08x}", u32::from_be_bytes(x509::random()?));
        let mut params = templates::authority(&name, Some(&super::domain(permitted)?))?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(is_successor.into()));
        let key = KeyType::Rsa.generate(RsaKeySize::_3072)?;
        Self::new(params.self_signed(&key)?.der(), key.serialized_der())
    }

    /// Certifies a gateway's SubjectPublicKeyInfo for these host names and addresses.
    ///
    /// # Errors
    /// If a name is invalid or not permitted, or the key cannot be read.
    pub fn certify_gateway(
        &self,
        names: &[String],
        spki: &[u8],
    ) -> Result<Certificate, AuthorityError> {
        let params = self.gateway_params(names, super::MAX_GATEWAY_DAYS)?;
        self.sign(params, &SubjectPublicKeyInfo::from_der(spki)?)
    }

    /// Certifies a user's SubjectPublicKeyInfo. The name is an e-mail address, so that no user can
    /// pass for a gateway.
    ///
    /// # Errors
    /// If the name is invalid, or the key cannot be read.
    pub fn certify_user(
        &self,
        name: &str,
        spki: &[u8],
        days: u16,
    ) -> Result<Certificate, AuthorityError> {
        if !is_email(name) {
            return Err(invalid_name(
                name,
                "an e-mail address such as dave@example.org",
            ));
        }
        self.sign(
            self.user_params(name, days)?,
            &SubjectPublicKeyInfo::from_der(spki)?,
        )
    }

    /// Certifies the name and key of another CA (RFC 5280 §3.5), so that a device which trusts only
    /// this CA accepts the certificates of the other.
    ///
    /// # Errors
    /// If the other CA's subject is more than a common name.
    pub fn cross_certify(&self, former: &Self) -> Result<Certificate, AuthorityError> {
        let mut params =
            templates::authority(&former.name, self.permitted.first().map(String::as_str))?;
        params.not_after = params.not_before + CROSS_CERTIFICATE_LIFETIME;
        params.use_authority_key_identifier_extension = true;
        let signed =
            Certificate::parse(params.signed_by(former.issuer.key(), &self.issuer)?.der())?;
        match signed.subject == former.certificate.subject {
            true => Ok(signed),
            false => Err(invalid_name(
                &former.name,
                "that of a CA from `evergate pki user init`",
            )),
        }
    }

    /// Signs a revocation list, in DER, with the entries of `earlier` lists in PEM or DER, and with
    /// these serial numbers. It is dated no earlier than any of those lists.
    ///
    /// # Errors
    /// If a list cannot be read.
    pub fn revoke(&self, earlier: &[&[u8]], serials: &[&[u8]]) -> Result<Vec<u8>, AuthorityError> {
        let date = |time: Time| OffsetDateTime::UNIX_EPOCH + time.to_unix_duration();
        let mut latest = OffsetDateTime::now_utc();
        let mut entries =
            BTreeMap::from_iter(serials.iter().map(|serial| (serial.to_vec(), latest)));
        let files = earlier.iter().map(|file| evergate_files::crls(file));
        for der in files.collect::<Result<Vec<_>, _>>()?.concat() {
            let list: CertificateList = Decode::from_der(&der)?;
            latest = latest.max(date(list.tbs_cert_list.this_update));
            for entry in list
                .tbs_cert_list
                .revoked_certificates
                .into_iter()
                .flatten()
            {
                entries.insert(
                    entry.serial_number.as_bytes().to_vec(),
                    date(entry.revocation_date),
                );
            }
        }
        let entries = entries
            .iter()
            .map(|(serial, at)| x509::crl_entry(serial, *at));
        let mut params = x509::revocation_list(entries.collect());
        params.next_update += latest - params.this_update;
        params.this_update = latest;
        Ok(params.signed_by(&self.issuer)?.der().to_vec())
    }

    pub(super) fn issuer(&self) -> &Issuer<'static, AuthorityKey> {
        &self.issuer
    }

    pub(super) fn gateway_params(
        &self,
        names: &[String],
        days: u16,
    ) -> Result<CertificateParams, AuthorityError> {
        let names = Vec::from_iter(names.iter().map(|name| canonical(name)));
        let first = names.first().map_or("", String::as_str);
        for name in names.iter().map(String::as_str).chain([first]) {
            check_gateway_name(name, &self.permitted)?;
        }
        Ok(templates::gateway(
            first,
            &names,
            |name| permits(&self.permitted, name),
            days,
        )?)
    }

    pub(super) fn user_params(
        &self,
        name: &str,
        days: u16,
    ) -> Result<CertificateParams, AuthorityError> {
        if !is_user(name) {
            return Err(invalid_name(
                name,
                "up to 64 letters, digits and . _ - +, or an e-mail address",
            ));
        }
        if !is_email(name) && !permits(&self.permitted, name) {
            let expected =
                "an e-mail address such as dave@example.org, since the authority is limited";
            return Err(invalid_name(name, expected));
        }
        Ok(templates::user(name, is_email(name), days)?)
    }

    pub(super) fn sign(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<Certificate, AuthorityError> {
        // The certificate of an ML-DSA key must not claim this (RFC 9881 §5).
        if self.issuer.key().certifies() == KeyType::Rsa {
            params.key_usages.push(KeyUsagePurpose::KeyEncipherment);
        }
        Ok(Certificate::parse(
            params.signed_by(key, &self.issuer)?.der(),
        )?)
    }
}

fn is_email(name: &str) -> bool {
    matches!(user_identity(name), Identity::Email(_))
}
