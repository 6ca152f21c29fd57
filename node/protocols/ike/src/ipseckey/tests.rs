use super::*;
use crate::{
    certificate::testing::{named_keys, pubkey, root},
    sa::testing_policy,
};
use proptest::prelude::*;

fn id(text: &str) -> Identity {
    text.parse().unwrap()
}

#[test]
fn names_and_addresses_have_a_place_in_dns() {
    let v6 = "0.d.4.0.3.0.e.f.f.f.3.f.0.1.2.0.1.0.0.0.0.0.2.0.8.b.d.0.1.0.0.2.ip6.arpa.";
    for (identity, owner) in [
        (id("Peer.Test"), Some("peer.test.")),
        (id("192.0.2.38"), Some("38.2.0.192.in-addr.arpa.")),
        (id("2001:db8:200:1:210:f3ff:fe03:4d0"), Some(v6)),
        (id("carol@peer.test"), None),
        (Identity::Fqdn("peer.test.".into()), None),
        (Identity::Fqdn("*.test".into()), None),
        (Identity::Fqdn("a\\.b.test".into()), None),
    ] {
        assert_eq!(owner_name(&identity).as_deref(), owner, "{identity}");
    }
}

#[test]
fn each_kind_of_key_is_found_behind_each_kind_of_gateway() {
    let gateways: [&[u8]; 4] = [b"", &[192, 0, 2, 3], &[1; 16], b"\x02gw\x04test\0"];
    let issuer = root("root");
    for (kind, expected) in [
        (KeyKind::Rsa, (2, 1 + 3 + 256)),
        (KeyKind::P256, (3, 64)),
        (KeyKind::P384, (3, 96)),
        (KeyKind::Ed25519, (4, 32)),
    ] {
        let spki = issuer.issue(kind, &["peer.test"]).certificate().spki;
        let (algorithm, key) = record_key(&spki).unwrap();
        assert_eq!((algorithm, key.len()), expected);
        for (gateway_type, gateway) in (0..).zip(gateways) {
            let rdata = [&[10, gateway_type, algorithm][..], gateway, &key[..]].concat();
            assert_eq!(key_in(&rdata).as_ref(), Some(&spki), "{kind}");
        }
    }
}

#[test]
fn records_without_a_usable_key_are_skipped_and_the_others_limited() {
    let useless: [&[u8]; 5] = [
        &[10, 1, 0, 192, 0, 2, 3],
        &[10, 0, 1, 1, 2, 3],
        &[10, 0, 2, 3, 1, 0, 1],
        &[10, 3, 2, 0xc0, 12, 1, 3, 5],
        &[],
    ];
    assert_eq!(keys(useless.into_iter()), Err(DnsKeyError::NoKey));
    let record = |n: u8| [&[n, 0, EDDSA][..], &[n; 32][..]].concat();
    let many: Vec<Vec<u8>> = (1..50).rev().map(record).collect();
    let found = keys(many.iter().map(Vec::as_slice).chain(useless)).unwrap();
    assert_eq!(found.len(), MAX_KEYS);
    assert!(found[0].ends_with(&[1; 32]));
}

#[test]
fn dns_is_not_asked_about_a_peer_that_has_a_configured_key() {
    let peer = root("root").issue(KeyKind::P256, &["a.peers.test"]);
    let mut pinned = pubkey();
    if let RemoteAuth::Pubkey { certificates, .. } = &mut pinned {
        certificates.push(peer.der.clone());
    }
    for (pattern, auth, is_asked) in [
        ("a.peers.test", RemoteAuth::Psk, false),
        ("a.peers.test", pubkey(), false),
        ("*.peers.test", named_keys(&[&peer]), false),
        ("%any", pinned, false),
        ("b.peers.test", named_keys(&[&peer]), true),
        ("*.peers.test", pubkey(), true),
        ("%any", RemoteAuth::Psk, true),
    ] {
        let mut policy = testing_policy();
        policy.connections[0].remote_id = pattern.parse().unwrap();
        policy.connections[0].auth.remote = auth;
        let source = DnsKeySource::default();
        let query = KeyQuery::new(&policy, 0, &source, &id("a.peers.test"));
        let expected = match is_asked {
            true => Ok(false),
            false => Err(DnsKeyError::Configured("c".into())),
        };
        assert_eq!(query.map(|q| q.is_configured), expected, "{pattern}");
    }
}

#[test]
fn a_name_that_any_connection_spells_out_cannot_be_made_up() {
    let mut policy = testing_policy();
    let source = DnsKeySource::default();
    let connection = &mut policy.connections[0];
    (connection.remote_id, connection.auth.remote) = ("a.test".parse().unwrap(), pubkey());
    if let RemoteAuth::Pubkey { ipseckey, .. } = &mut connection.auth.remote {
        *ipseckey = Some(Box::default());
    }
    let is_configured = |name: &str| {
        let query = KeyQuery::new(&policy, 0, &source, &id(name));
        query.unwrap().is_configured
    };
    assert!(is_configured("a.test") && !is_configured("b.test"));
}

proptest! {
    #[test]
    fn any_record_yields_a_known_kind_of_key_or_none(
        head in [0..5_u8, 0..5_u8, 0..5_u8],
        rest in proptest::collection::vec(any::<u8>(), 0..130),
    ) {
        let key = key_in(&[&head[..], &rest[..]].concat());
        prop_assert!(key.is_none_or(|spki| KeyKind::of(&spki).is_some()));
    }
}
