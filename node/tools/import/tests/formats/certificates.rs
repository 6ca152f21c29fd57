//! Certificates, keys and CAs in the directories of each format.

use super::{Host, Outcome};
use evergate_ike::policy::{RemoteAuth, RevocationPolicy};
use evergate_import::{
    Format,
    NoteKind::{Changed, LeftOut},
};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, KeyIdMethod, KeyPair, date_time_ymd,
};

/// A host that trusts two CAs, and has a certificate of the first with its key in DER.
fn host(format: Format) -> Host {
    let host = Host::new(Some(format));
    let [cas, certs, keys, crls] = match format {
        Format::Swanctl => ["x509ca", "x509", "ecdsa", "x509crl"].map(|d| format!("etc/{d}")),
        _ => ["cacerts", "certs", "private", "crls"].map(|d| format!("etc/ipsec.d/{d}")),
    };
    let named = |name: &str| {
        let mut params = CertificateParams::new([format!("{name}.example")]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };
    let [own, _] = ["own", "partner"].map(|name| {
        let mut params = named(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        host.write(&format!("{cas}/{name}.der"), ca.der());
        ca
    });
    let key = KeyPair::generate().unwrap();
    let certificate = named("gw").signed_by(&key, &own).unwrap();
    host.write(&format!("{certs}/gw.pem"), certificate.pem());
    host.write(&format!("{keys}/gw.key"), key.serialize_der());
    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(2025, 1, 1),
        next_update: date_time_ymd(2120, 1, 1),
        crl_number: 1_u64.into(),
        issuing_distribution_point: None,
        revoked_certs: Vec::new(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    host.write(
        &format!("{crls}/own.crl"),
        list.signed_by(&own).unwrap().der(),
    );
    host
}

/// The numbers of CAs and of pinned certificates that connection `a` is restricted to.
fn trust(done: &Outcome) -> (usize, usize, RevocationPolicy) {
    match &done.connection("a").auth.remote {
        RemoteAuth::Pubkey {
            authorities,
            certificates,
            revocation,
            ..
        } => (authorities.len(), certificates.len(), *revocation),
        _ => panic!("{}", done.import.policy),
    }
}

fn presents_its_subject(done: &Outcome) -> bool {
    let id = done.connection("a").own_identity(0, [192, 0, 2, 2].into());
    id.is_equivalent(&"CN=gw".parse().unwrap())
}

#[test]
fn swanctls_directories_are_loaded() {
    let host = host(Format::Swanctl);
    let with = |remote: &str| {
        host.import(&format!(
            "connections {{ a {{ local {{ id = gw.example }} remote {{ {remote} }} }} }}
             authorities {{ x {{ cacert = own.der\n crl_uris = ldap://x, http://x/crl }} }}"
        ))
    };
    let done = with("");
    assert_eq!(trust(&done), (0, 0, RevocationPolicy::Relaxed));
    assert_eq!(
        (
            done.policy.authorities.len(),
            done.policy.private_keys.len()
        ),
        (2, 1)
    );
    assert_eq!(done.policy.authorities[0].crl_uris, ["http://x/crl"]);
    done.notes(Changed, "not learnt from ldap://x");

    assert_eq!(trust(&with("ca_id = CN=partner")).0, 1);
    assert_eq!(trust(&with("cacert1 { file = own.der }")).0, 1);
    with("ca_id = CN=partner\n cacerts = own.der").notes(LeftOut, "ca_id");
    let by_tls = with("auth = eap-tls");
    assert!(by_tls.connection("a").remote_eap().is_some());
    assert!(by_tls.import.policy.contains("cacerts = ["));
    // With both, any certificate of the CA would be accepted.
    let pinned = with("certs = gw.pem\n cacerts = own.der");
    assert_eq!(trust(&pinned), (0, 1, RevocationPolicy::default()));
    pinned.notes(Changed, "no revocation list");
}

#[test]
fn revocation_lists_become_part_of_the_policy() {
    let host = host(Format::Swanctl);
    let own = host.root.path().join("etc/x509crl/own.crl");
    host.write("etc/other.crl", std::fs::read(own).unwrap());
    host.write("etc/x509crl/broken.crl", "no list");
    let done = host.import(&format!(
        "authorities {{ x {{ cacert = partner.der\n crl_uris = file://{}/etc/other.crl }} }}",
        host.root.path().display()
    ));
    let held = done.policy.authorities.iter().map(|a| a.crl.is_some());
    assert_eq!(Vec::from_iter(held), [false, true, true]);
    assert!(
        done.policy
            .authorities
            .iter()
            .all(|a| a.crl_uris.is_empty())
    );
    done.notes(Changed, "this revocation list is not used");
}

#[test]
fn strongswan_takes_its_identity_and_ca_from_its_certificate() {
    let host = host(Format::StrongSwan);
    let text = "config setup\n strictcrlpolicy=yes
conn a\n left=192.0.2.2\n leftcert=gw.pem\n rightca=%same\n auto=add";
    // Its key is in the directory, but is not named.
    host.import(text).notes(LeftOut, "no private key");
    host.write("etc/ipsec.secrets", ": ECDSA gw.key");
    let done = host.import(text);
    assert!(presents_its_subject(&done));
    assert_eq!(trust(&done), (1, 0, RevocationPolicy::Strict));
    let confirmed = host.import(&format!("{text}\n leftid=gw.example"));
    confirmed.has(&[r#"id = "gw.example""#]);
}

#[test]
fn libreswan_trusts_only_its_own_ca_by_default() {
    let host = host(Format::Libreswan);
    let text = "conn a\n left=%any\n right=%eth0\n rightcert=gw\n rightid=%fromcert\n auto=add";
    let done = host.import(text);
    assert!(presents_its_subject(&done));
    assert_eq!(trust(&done).0, 1);
    assert_eq!(trust(&host.import(&format!("{text}\n leftca=%any"))).0, 0);
}

#[test]
fn pkcs12_gives_the_key_its_certificate_and_its_ca() {
    for (format, directory, source) in [
        (
            Format::Swanctl,
            "etc/pkcs12",
            "connections { a { local { id = gw.example } remote { } } }
             secrets { pkcs12-gw { file = gw.p12\n secret = hunter2 } }",
        ),
        (
            Format::StrongSwan,
            "etc/ipsec.d/private",
            "conn a\n leftid=gw.example\n auto=add",
        ),
    ] {
        let host = Host::new(Some(format));
        host.write(&format!("{directory}/gw.p12"), include_bytes!("gw.p12"));
        host.write("etc/ipsec.secrets", ": P12 gw.p12 \"hunter2\"");
        let done = host.import(source);
        assert!(done.import.is_complete(), "{}", done.import.policy);
        assert_eq!(done.connection("a").auth.local.credentials().len(), 1);
        assert_eq!(
            (
                done.policy.authorities.len(),
                done.policy.private_keys.len()
            ),
            (1, 1)
        );
    }
}

#[test]
fn a_raw_key_without_an_identity_is_known_by_its_hash() {
    let host = Host::new(Some(Format::Swanctl));
    let key = "-----BEGIN PUBLIC KEY-----
MCowBQYDK2VwAyEA11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=
-----END PUBLIC KEY-----
";
    host.write("etc/pubkey/peer.pem", key);
    let done =
        host.import("connections { a { local { auth = psk } remote { pubkeys = peer.pem } } }");
    let id = done.connection("a").remote_id.to_string();
    assert_eq!(id, "keyid:0xa566be19840173413a61048350eff23e8fe22266");
}
