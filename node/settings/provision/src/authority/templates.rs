//! Certificates and files in the forms that all built-in clients accept.

use crate::{AuthorityError, x509};
use p12_keystore::{
    EncryptionAlgorithm, KeyStore, KeyStoreEntry, MacAlgorithm, PrivateKey, PrivateKeyChain,
};
use rcgen::{
    CertificateParams, Error, ExtendedKeyUsagePurpose as Purpose, GeneralSubtree, KeyPair,
    NameConstraints, SanType,
};

/// The purpose that RFC 4945 §5.1.3.12 asks for.
const IPSEC_IKE: [u64; 9] = [1, 3, 6, 1, 5, 5, 7, 3, 17];

/// The purpose by which Windows and older Macs know a gateway.
const IKE_INTERMEDIATE: [u64; 9] = [1, 3, 6, 1, 5, 5, 8, 2, 2];

/// Devices trust the CA as a root, so it has no purposes but those of gateways and users.
pub(super) fn authority(name: &str, permitted: Option<&str>) -> Result<CertificateParams, Error> {
    let mut params = x509::authority(name)?;
    params.extended_key_usages = vec![
        Purpose::ServerAuth,
        Purpose::ClientAuth,
        Purpose::Other(IPSEC_IKE.to_vec()),
        Purpose::Other(IKE_INTERMEDIATE.to_vec()),
    ];
    params.name_constraints = permitted.map(constraints);
    Ok(params)
}

/// Limits the host names, so that the CA cannot certify other web sites. Users are e-mail
/// addresses, which stay unlimited. There is one subtree, because strongSwan 5.9.8 demands that a
/// name is in all of them, and cannot read a CA that limits IP addresses.
fn constraints(permitted: &str) -> NameConstraints {
    NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName(permitted.to_owned())],
        excluded_subtrees: Vec::new(),
    }
}

fn end_entity(name: &str, days: u16, purpose: Purpose) -> Result<CertificateParams, Error> {
    let mut params = x509::end_entity(name, days)?;
    params.extended_key_usages = vec![purpose, Purpose::Other(IPSEC_IKE.to_vec())];
    Ok(params)
}

/// An address is named twice if the CA `permits` it as a DNS name: Windows looks for it among
/// those, the others do not.
pub(super) fn gateway(
    first: &str,
    names: &[String],
    permits: impl Fn(&str) -> bool,
    days: u16,
) -> Result<CertificateParams, Error> {
    let mut params = end_entity(first, days, Purpose::ServerAuth)?;
    let purpose = Purpose::Other(IKE_INTERMEDIATE.to_vec());
    params.extended_key_usages.push(purpose);
    for name in names {
        let alternatives = &mut params.subject_alt_names;
        if permits(name) {
            alternatives.push(SanType::DnsName(name.as_str().try_into()?));
        }
        alternatives.extend(name.parse().map(SanType::IpAddress));
    }
    Ok(params)
}

/// Windows takes the common name for the user's identity, so an alternative name repeats it.
pub(super) fn user(name: &str, is_email: bool, days: u16) -> Result<CertificateParams, Error> {
    let mut params = end_entity(name, days, Purpose::ClientAuth)?;
    params.subject_alt_names = vec![match is_email {
        true => SanType::Rfc822Name(name.try_into()?),
        false => SanType::DnsName(name.try_into()?),
    }];
    Ok(params)
}

/// A PKCS #12 file with Triple DES and a SHA-1 MAC, since Apple's devices read nothing newer.
pub(super) fn pkcs12(
    name: &str,
    certificate: &[u8],
    key: &KeyPair,
    password: &str,
) -> Result<Vec<u8>, AuthorityError> {
    let chain = PrivateKeyChain::new(
        x509::random::<20>()?.to_vec(),
        PrivateKey::from_der(key.serialized_der())?,
        [p12_keystore::Certificate::from_der(certificate)?],
    );
    let mut store = KeyStore::new();
    store.add_entry(name, KeyStoreEntry::PrivateKeyChain(chain));
    let writer = store
        .writer(password)
        .encryption_algorithm(EncryptionAlgorithm::PbeWithShaAnd3KeyTripleDesCbc)
        .mac_algorithm(MacAlgorithm::HmacSha1);
    Ok(writer.write()?)
}
