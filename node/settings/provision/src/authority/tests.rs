use super::*;
use evergate_ike::signature::KeyKind;
use std::os::unix::fs::PermissionsExt;

const ONCE: Terms = Terms {
    days: 30,
    renew: false,
};

#[test]
fn the_authority_of_the_cluster_certifies_no_user() {
    let directory = tempfile::tempdir().unwrap();
    for file in ["ca.pem", "ca.key", "ca.crl"] {
        fs::write(directory.path().join(file), "").unwrap();
    }
    let opened = Authority::open(directory.path());
    assert!(matches!(opened, Err(AuthorityError::OfCluster(_))));
}

#[test]
fn certificates_are_issued_once_renewed_on_request_and_revoked_together() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ca");
    assert!(matches!(
        Authority::open(&path),
        Err(AuthorityError::Missing(_))
    ));
    let authority = Authority::create(&path, "Example", KeyType::Rsa, None).unwrap();
    assert!(matches!(
        Authority::create(&path, "Other", KeyType::Rsa, None),
        Err(AuthorityError::Exists(_))
    ));

    let names = ["VPN.example".to_owned(), "192.0.2.2".to_owned()];
    let [certificate, key] = authority.issue_gateway(&names, ONCE).unwrap();
    assert_eq!(
        fs::metadata(key).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let gateway = files::read_certificate(&certificate).unwrap();
    assert!(gateway.has_server_auth() && gateway.key == KeyKind::Rsa);
    for id in ["vpn.example", "192.0.2.2", "fqdn:192.0.2.2"] {
        assert!(gateway.confirms(&id.parse().unwrap()), "{id}");
    }

    let issue = |name, renew| authority.issue_user(name, "secret", Terms { renew, ..ONCE });
    issue("Carol@example.org", false).unwrap();
    assert!(matches!(
        issue("carol@example.org", false),
        Err(AuthorityError::HasOne(_))
    ));
    issue("carol@example.org", true).unwrap();
    assert!(matches!(
        issue("192.0.2.2", true),
        Err(AuthorityError::Ambiguous(_))
    ));
    for name in [
        "",
        "../ca",
        "a/b",
        "a b",
        ".a",
        "a@",
        "a@b@c",
        &"a".repeat(65),
    ] {
        let refused = authority.issue_user(name, "secret", ONCE);
        assert!(
            matches!(refused, Err(AuthorityError::Name { .. })),
            "{name}"
        );
    }
    assert!(authority.issue_gateway(&[], ONCE).is_err());

    let revoked = authority.revoke("CAROL@example.org").unwrap();
    assert!(revoked.len() == 2 && !revoked.iter().any(Issued::is_valid));
    assert!(matches!(
        authority.revoke("carol@example.org"),
        Err(AuthorityError::Unknown(_))
    ));
    let valid: Vec<bool> = authority
        .list()
        .unwrap()
        .iter()
        .map(Issued::is_valid)
        .collect();
    assert_eq!(valid, [false, false, true]);
}

#[test]
fn an_authority_is_limited_to_its_purposes_and_names() {
    let directory = tempfile::tempdir().unwrap();
    let authority =
        Authority::create(directory.path(), "E", KeyType::Rsa, Some("Example.org")).unwrap();
    let own = files::read_certificate(&directory.path().join("ca.pem")).unwrap();
    let has = |bytes: &[u8]| own.der.windows(bytes.len()).any(|part| part == bytes);
    // The OIDs of extKeyUsage and nameConstraints.
    assert!(has(&[6, 3, 85, 29, 37]) && has(&[6, 3, 85, 29, 30]) && has(b"example.org"));
    authority
        .issue_user("carol@example.org", "p", ONCE)
        .unwrap();
    let gateway = |name: &str| authority.issue_gateway(&[name.to_owned()], ONCE);
    assert!(gateway("vpn.example.org").is_ok() && gateway("badexample.org").is_err());
    for name in ["carol", "badexample.org"] {
        let refused = authority.issue_user(name, "p", ONCE);
        assert!(matches!(refused, Err(AuthorityError::Name { .. })));
    }
}

#[test]
fn an_address_is_a_dns_name_too_only_if_the_authority_permits_that() {
    let directory = tempfile::tempdir().unwrap();
    let address = "192.0.2.2";
    for permitted in [address, "example.org"] {
        let path = directory.path().join(permitted);
        let authority = Authority::create(&path, "E", KeyType::Rsa, Some(permitted)).unwrap();
        let [issued, _] = authority.issue_gateway(&[address.into()], ONCE).unwrap();
        let der = files::read_certificate(&issued).unwrap().der;
        let is_dns_name = der.windows(11).any(|part| part == b"\x82\x09192.0.2.2");
        assert_eq!(is_dns_name, permitted == address);
    }
}
