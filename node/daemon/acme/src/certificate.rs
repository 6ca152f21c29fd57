//! The key of a certificate, its signing request, and the checks of what the CA returns.

use anyhow::{Context, anyhow, bail, ensure};
use evergate_ike::{
    certificate::{Certificate, MAX_DEPTH},
    identity::Identity,
    policy::AcmeCertificate,
    signature::is_same_key,
};
use evergate_model::Secret;
use evergate_state::IssuedCertificate;
use instant_acme::CertificateIdentifier;
use rcgen::{
    CertificateParams, DistinguishedName, KeyPair, PKCS_RSA_SHA256, PublicKeyData, RsaKeySize,
};
use rustls_pki_types::CertificateDer;

/// A private key, as PKCS #8 in DER. Android, and iOS without a profile, accept only RSA.
pub(crate) fn new_key() -> anyhow::Result<Secret> {
    let key = KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, RsaKeySize::_2048)?;
    Ok(Secret::new(key.serialize_der()))
}

/// The text of a host name or an address.
pub(crate) fn text(name: &Identity) -> String {
    match name {
        Identity::Fqdn(name) => name.to_string(),
        address => address.to_string(),
    }
}

/// A certificate signing request in DER. The CA chooses the subject (RFC 8555 §7.4).
pub(crate) fn request(wanted: &AcmeCertificate, key: &Secret) -> anyhow::Result<Vec<u8>> {
    let names: Vec<String> = wanted.names.iter().map(text).collect();
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&KeyPair::try_from(key.expose())?)?;
    Ok(request.der().to_vec())
}

/// The name by which the CA knows a certificate (RFC 9773 §4.1).
pub(crate) fn identifier(
    issued: &IssuedCertificate,
) -> anyhow::Result<CertificateIdentifier<'static>> {
    let own = issued.chain.first().context("the chain is empty")?;
    let own = CertificateDer::from(own.as_slice());
    let id = CertificateIdentifier::try_from(&own).map_err(|why| anyhow!(why))?;
    Ok(id.into_owned())
}

/// Reads the chain that the CA has returned, which has our certificate first (RFC 8555 §9.1).
pub(crate) fn issued(
    wanted: &AcmeCertificate,
    pem: &str,
    key: Secret,
) -> anyhow::Result<IssuedCertificate> {
    let mut all = Vec::new();
    for der in evergate_files::certificates(pem.as_bytes())? {
        all.push(Certificate::parse(&der)?);
    }
    let (own, issuers) = all.split_first().context("the CA has sent none")?;
    ensure!(issuers.len() <= MAX_DEPTH, "its chain is too long");
    let spki = KeyPair::try_from(key.expose())?.subject_public_key_info();
    ensure!(is_same_key(&own.spki, &spki), "it is for another key");
    ensure!(own.may_sign, "its key usage does not allow signatures");
    if let Some(name) = wanted.names.iter().find(|name| !own.confirms(name)) {
        bail!("it does not name {name}");
    }
    // A root is of no use to a peer that lacks it.
    let intermediates = issuers.iter().filter(|issuer| !issuer.is_self_issued());
    let chain = std::iter::once(own).chain(intermediates);
    Ok(IssuedCertificate {
        directory: wanted.directory.clone(),
        names: wanted.names.iter().cloned().collect(),
        profile: wanted.profile.clone(),
        chain: chain.map(|link| link.der.clone()).collect(),
        key,
        not_before: own.not_before,
        not_after: own.not_after,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_aaa::credentials::KeyStore;
    use evergate_ike::{
        policy::{Policy, PublicCredential},
        signature::{Hash, KeyKind, Scheme},
    };
    use rcgen::{BasicConstraints, CertificateSigningRequestParams, DnType, IsCa, Issuer};
    use std::path::Path;

    fn policy(names: &str) -> Policy {
        let text = format!(
            "acme.gw = {{ names = [{names}], accept_terms = true }}\n\
             connections.ours = {{ local.acme = 'gw', remote.auth = 'eap-mschapv2' }}\n\
             connections.other = {{ remote.auth = 'eap-mschapv2' }}"
        );
        let parsed = evergate_config::parse(&text, Path::new("."));
        parsed.unwrap().policy
    }

    /// The answer of a CA to a request: the certificate, an intermediate and the root.
    fn answer(request: Vec<u8>) -> String {
        let [root, intermediate] = ["root", "intermediate"].map(|name| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        });
        let key = KeyPair::generate().unwrap();
        let request = CertificateSigningRequestParams::from_der(&request.into()).unwrap();
        let chain = [
            request.signed_by(&Issuer::from_params(&intermediate, &key)),
            intermediate.signed_by(&key, &Issuer::from_params(&root, &key)),
            root.self_signed(&key),
        ];
        chain.map(|link| link.unwrap().pem()).concat()
    }

    #[test]
    fn an_issued_certificate_is_checked_and_signs_for_the_connections_that_name_it() {
        let mut served = policy("'vpn.example', '2001:db8::2'");
        let wanted = served.acme[0].clone();
        let key = new_key().unwrap();
        let pem = answer(request(&wanted, &key).unwrap());
        let other_names = policy("'other.example'").acme.remove(0);
        let other_key = Secret::new(KeyPair::generate().unwrap().serialize_der());
        for (refused, expected) in [
            (issued(&wanted, "<html>", key.clone()), "PEM"),
            (issued(&wanted, &pem, other_key), "another key"),
            (issued(&other_names, &pem, key.clone()), "does not name"),
        ] {
            let said = refused.unwrap_err().to_string();
            assert!(said.contains(expected), "{said}");
        }

        let good = issued(&wanted, &pem, key).unwrap();
        served.add_issued("gw", &good.chain, &good.key);
        assert!(served.connections[1].auth.local.credentials().is_empty());
        let own = &served.connections[0].auth.local.credentials()[0];
        assert!(matches!(&own.shown, PublicCredential::Chain(chain) if chain.len() == 2));
        assert_eq!(own.key, KeyKind::Rsa);
        for scheme in [Scheme::RsaSha1, Scheme::RsaPss(Hash::Sha256)] {
            let signed = KeyStore::default().sign_by_name(&served, &own.private_key, scheme, b"a");
            assert!(signed.is_ok());
        }
    }
}
