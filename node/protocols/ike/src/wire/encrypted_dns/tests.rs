use super::*;
use proptest::prelude::*;

/// Knot DNS 3.2's encoding of `alpn=dot,h2 port=8853 key7="/q{?dns}"` in an SVCB record.
const PARAMETERS: &[u8] = b"\0\x01\0\x07\x03dot\x02h2\0\x03\0\x02\x22\x95\0\x07\0\x08/q{?dns}";

/// Priority 2, one address and a name of 8 bytes.
const HEAD: &[u8] = b"\0\x02\x01\x08\x0a\0\0\x35dns.test";

fn resolver() -> EncryptedResolver {
    EncryptedResolver {
        priority: 2,
        name: "dns.test".into(),
        addresses: vec![[10, 0, 0, 53].into()],
        alpn: vec!["dot".into(), "h2".into()],
        port: Some(8853),
        doh_path: Some("/q{?dns}".into()),
        spki_sha256: Some([7; 32]),
    }
}

fn attribute(kind: u16, parts: &[&[u8]]) -> CfgAttribute {
    let kind = CfgAttrType(kind);
    let value = parts.concat();
    CfgAttribute { kind, value }
}

#[test]
fn a_resolver_and_its_digest_have_the_layout_of_the_rfc() {
    let wire = [
        attribute(27, &[HEAD, PARAMETERS]),
        attribute(29, &[&[1, 0, 0, 2], &[7; 32]]),
    ];
    assert_eq!(EncryptedResolver::reply(&[&resolver()], |_| true), wire);
    assert_eq!(EncryptedResolver::announced(&wire), [resolver()]);
    assert_eq!(
        EncryptedResolver::request([CfgAttrType::ENCDNS_IP6].into_iter()),
        [attribute(28, &[]), attribute(29, &[&[1, 0, 0, 2]])]
    );
}

#[test]
fn among_several_resolvers_a_digest_names_its_own_and_priority_decides() {
    let preferred = EncryptedResolver {
        priority: 1,
        name: "other.test".into(),
        addresses: vec!["fd00::53".parse().unwrap()],
        ..EncryptedResolver::default()
    };
    let wire = EncryptedResolver::reply(&[&resolver(), &preferred], |_| true);
    let digest = attribute(29, &[b"\x01\x08dns.test\0\x02", &[7; 32]]);
    assert_eq!(wire[2..], [digest]);
    assert_eq!(EncryptedResolver::announced(&wire), [preferred, resolver()]);
    let many = vec![wire[0].clone(); 100];
    assert_eq!(EncryptedResolver::announced(&many).len(), MAX_RESOLVERS);
}

#[test]
fn a_malformed_resolver_is_left_out() {
    let is_taken = |head: &[u8], parameters: &[u8]| {
        !EncryptedResolver::announced(&[attribute(27, &[head, parameters])]).is_empty()
    };
    assert!(is_taken(HEAD, b"\0\0\0\x02\0\x03\0\x03\0\x02\x03\x55"));
    assert!(is_taken(HEAD, b"\xff\0\0\x01x"), "an unknown key");
    for (head, why) in [
        (&b"\0\0\x01\x08\x0a\0\0\x35dns.test"[..], "alias mode"),
        (b"\0\x02\0\x08dns.test", "no address"),
        (b"\0\x02\x01\0\x0a\0\0\x35", "no name"),
        (b"\0\x02\x01\x08\x0a\0\0\x35dns\ntest", "no host name"),
    ] {
        assert!(!is_taken(head, b""), "{why}");
    }
    for (parameters, why) in [
        (&b"\0\x04\0\x04\x0a\0\0\x01"[..], "an address hint"),
        (b"\0\0\0\x02\xff\0", "an unknown mandatory key"),
        (b"\0\x03\0\x02\0\x01\0\x01\0\x03\x02h2", "out of order"),
        (b"\0\x03\0\x01\0", "a short port"),
        (b"\0\x07\0\x04/a b", "a space in the path"),
        (&PARAMETERS[..PARAMETERS.len() - 1], "cut off"),
    ] {
        assert!(!is_taken(HEAD, parameters), "{why}");
    }
}

#[test]
fn no_resolver_is_taken_beside_a_digest_that_cannot_be_checked() {
    let sha384 = attribute(29, &[&[1, 0, 0, 3], &[7; 48]]);
    let wire = [attribute(27, &[HEAD]), sha384];
    assert_eq!(EncryptedResolver::announced(&wire), []);
}

proptest! {
    #[test]
    fn whatever_is_taken_from_a_reply_is_one_line_of_words(at in 0..45_usize, byte: u8) {
        let mut wire = attribute(27, &[HEAD, PARAMETERS]);
        wire.value[at] = byte;
        for resolver in EncryptedResolver::announced(&[wire]) {
            let is_plain = is_made_of(&resolver.to_string(), " /{}?&=,%._~-");
            prop_assert!(is_plain);
        }
    }
}
