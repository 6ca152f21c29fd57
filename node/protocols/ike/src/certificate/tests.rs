mod deltas;
mod revocation;
mod usage;

use super::{ocsp::OcspQuery, testing::*, *};
use crate::{
    policy::{Policy, RemoteAuth, RevocationPolicy},
    signature::PeerSignature,
    wire::AuthMethod,
};
use rcgen::{
    BasicConstraints, CidrSubnet, GeneralSubtree, IsCa, KeyUsagePurpose, NameConstraints,
    date_time_ymd,
};

/// 2026-01-01.
const NOW: UnixMillis = UnixMillis(1_767_225_600_000);
const OCTETS: &[u8] = b"what is signed";

/// A peer that signed with a certificate, and the policy that judges it.
struct Case {
    id: Identity,
    peer: Issued,
    chain: Vec<Vec<u8>>,
    raw_key: Option<Vec<u8>>,
    policy: Policy,
    now: UnixMillis,
    crls: Option<Vec<Crl>>,
    answers: Vec<CertificateStatus>,
}

impl Case {
    fn new(peer: Issued, id: &str, others: &[&Issued], anchors: &[&Issued]) -> Self {
        let mut policy = crate::sa::testing_policy();
        policy.authorities = anchors.iter().map(|a| a.authority()).collect();
        policy.connections[0].auth.remote = pubkey();
        let own = peer.der.clone();
        Self {
            id: id.parse().unwrap(),
            chain: std::iter::once(own)
                .chain(others.iter().map(|o| o.der.clone()))
                .collect(),
            raw_key: None,
            peer,
            policy,
            now: NOW,
            crls: None,
            answers: vec![],
        }
    }

    fn question(&self) -> Verification {
        let scheme = match self.peer.certificate().key {
            KeyKind::Rsa | KeyKind::RsaPss => {
                crate::signature::Scheme::RsaPkcs1(crate::signature::Hash::Sha256)
            }
            KeyKind::P384 => crate::signature::Scheme::Ecdsa(crate::signature::Hash::Sha384),
            KeyKind::P521 => crate::signature::Scheme::Ecdsa(crate::signature::Hash::Sha512),
            KeyKind::P256 => crate::signature::Scheme::Ecdsa(crate::signature::Hash::Sha256),
            KeyKind::Ed25519 => crate::signature::Scheme::Ed25519,
            KeyKind::MlDsa(set) => crate::signature::Scheme::MlDsa(set),
        };
        let choice = crate::signature::SigningMethod {
            method: AuthMethod::SIGNATURE,
            scheme,
        };
        let signature = self.peer.sign_octets(OCTETS);
        let data = choice
            .auth_data(self.peer.certificate().key, &signature)
            .unwrap();
        Verification {
            id: self.id.clone(),
            credentials: PeerCredentials {
                certificates: self.chain.clone(),
                raw_key: self.raw_key.clone(),
                hash_and_url: false,
            },
            signed: PeerSignature::parse(AuthMethod::SIGNATURE, &data).unwrap(),
            octets: OCTETS.to_vec(),
            candidates: vec!["c".to_owned()],
            round: 0,
        }
    }

    fn run(&self) -> Result<Certificate, CertificateError> {
        let question = self.question();
        let crls = self.crls.as_ref().map(|c| c.iter().collect::<Vec<_>>());
        let known = crls.as_ref().map(|crls| RevocationData {
            crls,
            outdated: &[],
            answers: &self.answers,
        });
        let verified = question.run(&self.policy, self.now, known)?;
        assert_eq!(verified.connection, "c");
        Ok(verified.certificate.expect("a certificate"))
    }
}

#[test]
fn every_kind_of_key_is_accepted_through_an_intermediate() {
    let root = root("root");
    let between = root.intermediate("between", |_| {});
    for kind in [
        KeyKind::Rsa,
        KeyKind::P256,
        KeyKind::P384,
        KeyKind::P521,
        KeyKind::Ed25519,
    ] {
        let peer = between.issue(kind, &["peer.test"]);
        let case = Case::new(peer, "peer.test", &[&between], &[&root]);
        assert_eq!(case.run().unwrap().key, kind);
    }
}

#[test]
fn an_intermediate_may_be_known_here_instead_of_sent() {
    let root = root("root");
    let between = root.intermediate("between", |_| {});
    let peer = || between.issue(KeyKind::P256, &["peer.test"]);
    assert!(
        Case::new(peer(), "peer.test", &[], &[&root, &between])
            .run()
            .is_ok()
    );
    let missing = Case::new(peer(), "peer.test", &[], &[&root]);
    assert_eq!(missing.run(), Err(CertificateError::UnknownIssuer));
    // A CA whose issuer is not configured is a trust anchor.
    assert!(
        Case::new(peer(), "peer.test", &[], &[&between])
            .run()
            .is_ok()
    );
}

#[test]
fn another_authority_of_the_same_name_is_another() {
    let ours = root("root");
    let theirs = root("root");
    let peer = theirs.issue(KeyKind::P256, &["peer.test"]);
    let case = Case::new(peer, "peer.test", &[&theirs], &[&ours]);
    assert!(matches!(
        case.run(),
        Err(CertificateError::Signature | CertificateError::UnknownIssuer)
    ));
}

#[test]
fn time_counts_for_every_certificate_of_the_path() {
    let expires = |p: &mut rcgen::CertificateParams| p.not_after = date_time_ymd(2025, 1, 1);
    let begins = |p: &mut rcgen::CertificateParams| p.not_before = date_time_ymd(2027, 1, 1);
    let good = root("root");
    let peer = good.issue_with(KeyKind::P256, &["peer.test"], expires);
    let case = Case::new(peer, "peer.test", &[], &[&good]);
    assert_eq!(case.run(), Err(CertificateError::Expired));
    let peer = good.issue_with(KeyKind::P256, &["peer.test"], begins);
    let case = Case::new(peer, "peer.test", &[], &[&good]);
    assert_eq!(case.run(), Err(CertificateError::NotYetValid));
    let between = good.intermediate("between", expires);
    let peer = between.issue(KeyKind::P256, &["peer.test"]);
    let case = Case::new(peer, "peer.test", &[&between], &[&good]);
    assert_eq!(case.run(), Err(CertificateError::Expired));
    // The trust anchor's own validity, which webpki does not check.
    let old = root_with("old", expires);
    let peer = old.issue(KeyKind::P256, &["peer.test"]);
    let case = Case::new(peer, "peer.test", &[], &[&old]);
    assert_eq!(case.run(), Err(CertificateError::Expired));
}

#[test]
fn key_usage_has_to_allow_signatures() {
    let root = root("root");
    for (usage, good) in [
        (KeyUsagePurpose::DigitalSignature, true),
        (KeyUsagePurpose::ContentCommitment, true),
        (KeyUsagePurpose::KeyEncipherment, false),
        (KeyUsagePurpose::KeyCertSign, false),
    ] {
        let peer = root.issue_with(KeyKind::P256, &["peer.test"], |p| {
            p.key_usages = vec![usage];
        });
        let outcome = Case::new(peer, "peer.test", &[], &[&root]).run();
        assert_eq!(outcome.is_ok(), good, "{usage:?}: {outcome:?}");
    }
}

#[test]
fn who_may_not_issue_did_not() {
    let root = root("root");
    // An ordinary certificate.
    let user = root.issue(KeyKind::P256, &["user.test"]);
    let peer = user.issue(KeyKind::P256, &["peer.test"]);
    let case = Case::new(peer, "peer.test", &[&user], &[&root]);
    assert!(
        matches!(case.run(), Err(CertificateError::Issuer(_))),
        "{:?}",
        case.run()
    );
    // A CA whose key may not sign certificates.
    let crl_only = root.intermediate("crl", |p| p.key_usages = vec![KeyUsagePurpose::CrlSign]);
    let peer = crl_only.issue(KeyKind::P256, &["peer.test"]);
    let case = Case::new(peer, "peer.test", &[&crl_only], &[&root]);
    assert!(
        matches!(case.run(), Err(CertificateError::Issuer(_))),
        "{:?}",
        case.run()
    );
    // A CA with a path length constraint of zero.
    let last = root.intermediate("last", |p| {
        p.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    });
    let below = last.intermediate("below", |_| {});
    let peer = below.issue(KeyKind::P256, &["peer.test"]);
    let case = Case::new(peer, "peer.test", &[&below, &last], &[&root]);
    assert!(
        matches!(case.run(), Err(CertificateError::Issuer(_))),
        "{:?}",
        case.run()
    );
    // An ordinary certificate cannot be configured as a CA.
    assert!(crate::policy::Authority::new("x".to_owned(), &user.certificate()).is_err());
}

#[test]
fn the_limits_of_a_root_hold() {
    let below = |change: &dyn Fn(&mut rcgen::CertificateParams)| {
        let root = root_with("root", change);
        let between = root.intermediate("between", |_| {});
        let peer = between.issue(KeyKind::P256, &["peer.test"]);
        // It makes no difference whether the peer sends the intermediate CA or the policy has it.
        let known = peer
            .certificate()
            .issuers(&[], &[&between.der, &root.der], NOW);
        let sent = Case::new(peer, "peer.test", &[&between], &[&root]).run();
        assert_eq!(known.as_ref().err(), sent.as_ref().err());
        sent.err()
    };
    let length = |most| below(&|p| p.is_ca = IsCa::Ca(BasicConstraints::Constrained(most)));
    assert!(matches!(length(0), Some(CertificateError::Issuer(_))));
    assert_eq!(length(1), None);
    let ended = below(&|p| p.not_after = date_time_ymd(2020, 1, 1));
    assert_eq!(ended, Some(CertificateError::Expired));
    let elsewhere = below(&|p| {
        p.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("other.test".to_owned())],
            excluded_subtrees: vec![],
        });
    });
    assert_eq!(elsewhere, Some(CertificateError::NameConstraints));
}

#[test]
fn name_constraints_hold() {
    let constraints = |permitted: Vec<GeneralSubtree>| NameConstraints {
        permitted_subtrees: permitted,
        excluded_subtrees: vec![],
    };
    let root = root("root");
    let between = root.intermediate("between", |p| {
        p.name_constraints = Some(constraints(vec![
            GeneralSubtree::DnsName("good.test".to_owned()),
            GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([192, 0, 2, 0], 24)),
        ]));
    });
    let good = [
        ("peer.good.test", true),
        ("192.0.2.7", true),
        ("peer.bad.test", false),
        ("198.51.100.1", false),
    ];
    for (name, good) in good {
        let peer = between.issue(KeyKind::P256, &[name]);
        let outcome = Case::new(peer, name, &[&between], &[&root]).run();
        let want = (!good).then_some(CertificateError::NameConstraints);
        assert_eq!(outcome.err(), want, "{name}");
    }
}

#[test]
fn a_path_that_is_too_long_is_refused() {
    let root = root("root");
    let mut chain: Vec<Issued> = Vec::new();
    for n in 0..=MAX_DEPTH {
        let issuer = chain.last().unwrap_or(&root);
        let next = issuer.intermediate(&format!("level {n}"), |_| {});
        chain.push(next);
    }
    for (len, good) in [(MAX_DEPTH, true), (MAX_DEPTH + 1, false)] {
        let peer = chain[len - 1].issue(KeyKind::P256, &["peer.test"]);
        let others: Vec<&Issued> = chain[..len].iter().rev().collect();
        let case = Case::new(peer, "peer.test", &others, &[&root]);
        assert_eq!(case.run().is_ok(), good, "{len}: {:?}", case.run());
    }
}

/// Certificates of one name fit together in any order.
#[test]
fn the_search_for_a_path_finds_the_right_issuer_of_a_name_and_ends() {
    let root = root("root");
    let all = [(); MAX_CERTIFICATES - 1].map(|()| root.intermediate("root", |_| {}));
    let others: Vec<&Issued> = all.iter().collect();
    let untrusted = testing::root("root").issue(KeyKind::P256, &["peer.test"]);
    assert!(
        Case::new(untrusted, "peer.test", &others, &[&root])
            .run()
            .is_err()
    );
    let all = [(); 3].map(|()| root.intermediate("between", |_| {}));
    let peer = all[2].issue(KeyKind::P256, &["peer.test"]);
    let case = Case::new(peer, "peer.test", &all.each_ref(), &[&root]);
    let verified = case.question().run(&case.policy, NOW, None).unwrap();
    assert_eq!(verified.issuers, [all[2].certificate(), root.certificate()]);
}

#[test]
fn identities_are_confirmed_by_their_type() {
    let root = root("root");
    let names = ["peer.test", "carol@peer.test", "192.0.2.1", "2001:db8::1"];
    for (id, good) in [
        ("peer.test", true),
        ("PEER.test", true),
        ("carol@PEER.test", true),
        ("192.0.2.1", true),
        ("2001:db8::1", true),
        ("O=Test, CN=peer.test", true),
        ("other.test", false),
        ("a.peer.test", false),
        ("email:peer.test", false),
        ("fqdn:carol@peer.test", false),
        ("fqdn:192.0.2.1", false),
        ("192.0.2.2", false),
        ("keyid:peer.test", false),
        ("O=Test, CN=other.test", false),
    ] {
        let case = Case::new(root.issue(KeyKind::P256, &names), id, &[], &[&root]);
        let want = (!good).then(|| CertificateError::Identity(case.id.clone()));
        assert_eq!(case.run().err(), want, "{id}");
    }
    // A wildcard in a certificate matches no identity (RFC 4945 §3.1.2).
    let case = Case::new(
        root.issue(KeyKind::P256, &["*.test"]),
        "peer.test",
        &[],
        &[&root],
    );
    assert!(matches!(case.run(), Err(CertificateError::Identity(_))));
}

#[test]
fn a_key_id_is_that_of_the_certificate() {
    let root = root("root");
    let peer = root.issue_with(KeyKind::P256, &["peer.test"], |p| {
        p.is_ca = IsCa::ExplicitNoCa
    });
    let key_id = peer.certificate().key_id;
    if let Some(key_id) = key_id {
        let mut case = Case::new(peer, "peer.test", &[], &[&root]);
        case.id = Identity::KeyId(key_id);
        assert!(case.run().is_ok());
        case.id = Identity::KeyId(vec![1; 20]);
        assert!(case.run().is_err());
    } else {
        panic!("the certificate has no subject key identifier");
    }
}

#[test]
fn a_certificate_that_the_connection_names_needs_no_authority() {
    let (root, other) = (root("root"), root("other"));
    let peer = root.issue(KeyKind::Ed25519, &["peer.test"]);
    let pin = |case: &mut Case, der: Vec<u8>| {
        case.policy.connections[0].auth.remote = RemoteAuth::Pubkey {
            constraint: crate::signature::Constraint::default(),
            authorities: vec![].into(),
            certificates: vec![der],
            raw_keys: vec![],
            ipseckey: None,
            revocation: RevocationPolicy::default(),
        };
    };
    let der = peer.der.clone();
    let mut case = Case::new(peer, "peer.test", &[], &[]);
    pin(&mut case, der.clone());
    assert!(case.run().is_ok());
    // It need not even be sent.
    case.chain.clear();
    assert!(case.run().is_ok());
    case.now = UnixMillis(4_102_444_800_000); // 2100
    assert_eq!(case.run().err(), Some(CertificateError::Expired));
    // A different certificate with the same name, from an otherwise trusted CA.
    let mut case = Case::new(
        other.issue(KeyKind::Ed25519, &["peer.test"]),
        "peer.test",
        &[],
        &[&other],
    );
    pin(&mut case, der);
    assert_eq!(case.run().err(), Some(CertificateError::NotPinned));
}

/// A peer whose connection pins its public key (RFC 7670), and another peer.
fn with_named_key() -> (Case, Issued) {
    let root = root("root");
    let peer = root.issue(KeyKind::P256, &["peer.test"]);
    let other = root.issue(KeyKind::P256, &["other.test"]);
    let named = named_keys(&[&other, &peer]);
    let mut case = Case::new(peer, "peer.test", &[], &[&root]);
    case.policy.connections[0].auth.remote = named;
    case.chain.clear();
    (case, other)
}

#[test]
fn a_public_key_that_the_connection_names_needs_no_certificate() {
    let (mut case, _) = with_named_key();
    let run = |case: &Case| case.question().run(&case.policy, case.now, None);
    // The pinned key identifies the peer, whether or not it sends the key or a certificate.
    for shown in [None, Some(case.peer.certificate().spki)] {
        case.raw_key = shown;
        for chain in [vec![], vec![case.peer.der.clone()]] {
            case.chain = chain;
            let verified = run(&case).unwrap();
            assert_eq!(verified.certificate, None);
            assert_eq!(case.question().sources(&verified, &case.policy), None);
        }
    }
}

#[test]
fn another_public_key_than_those_that_are_named_is_refused() {
    let (mut case, other) = with_named_key();
    let run = |case: &Case| case.question().run(&case.policy, case.now, None).err();
    // A pinned key, but not the signer's.
    case.raw_key = Some(other.certificate().spki);
    assert_eq!(run(&case), Some(CertificateError::Auth));
    let untrusted = root("root").issue(KeyKind::P256, &["peer.test"]);
    case.raw_key = Some(untrusted.certificate().spki);
    assert_eq!(run(&case), Some(CertificateError::NotNamedKey));
    // The policy's CAs are ignored when keys are pinned.
    case.raw_key = None;
    case.policy.connections[0].auth.remote = named_keys(&[&other]);
    case.chain = vec![case.peer.der.clone()];
    assert_eq!(run(&case), Some(CertificateError::Auth));
    // Unless the connection lists CAs too.
    let authority = case.policy.authorities[0].clone();
    if let RemoteAuth::Pubkey { authorities, .. } = &mut case.policy.connections[0].auth.remote {
        authorities.push(authority);
    }
    assert!(case.run().is_ok());
}

#[test]
fn the_signature_has_to_be_of_the_certificates_key() {
    let root = root("root");
    let mut case = Case::new(
        root.issue(KeyKind::P256, &["peer.test"]),
        "peer.test",
        &[],
        &[&root],
    );
    case.chain[0] = root.issue(KeyKind::P256, &["peer.test"]).der;
    assert_eq!(case.run().err(), Some(CertificateError::Auth));
    case.chain[0] = root.issue(KeyKind::Rsa, &["peer.test"]).der;
    assert_eq!(case.run().err(), Some(CertificateError::Auth));
}

#[test]
fn the_constraint_of_a_connection_holds() {
    let root = root("root");
    let mut case = Case::new(
        root.issue(KeyKind::P256, &["peer.test"]),
        "peer.test",
        &[],
        &[&root],
    );
    for (constraint, good) in [
        ("pubkey", true),
        ("ecdsa-sha256", true),
        ("ecdsa-sha384", false),
        ("rsa", false),
    ] {
        case.policy.connections[0].auth.remote = RemoteAuth::Pubkey {
            constraint: constraint.parse().unwrap(),
            authorities: vec![].into(),
            certificates: vec![],
            raw_keys: vec![],
            ipseckey: None,
            revocation: RevocationPolicy::default(),
        };
        assert_eq!(case.run().is_ok(), good, "{constraint}");
    }
}

#[test]
fn what_a_peer_sends_is_bounded() {
    let certificate = (encoding::X509, &b"x"[..]);
    let many = vec![certificate; MAX_CERTIFICATES + 1];
    assert_eq!(
        PeerCredentials::collect(many.into_iter()),
        Err(CertificateError::TooMany)
    );
    let key = (encoding::RAW_KEY, &b"x"[..]);
    let evidence = PeerCredentials::collect([key].into_iter()).unwrap();
    assert_eq!(evidence.raw_key.as_deref(), Some(&b"x"[..]));
    let long = vec![0; MAX_RAW_KEY + 1];
    for keys in [vec![key, key], vec![(encoding::RAW_KEY, &long[..])]] {
        assert_eq!(
            PeerCredentials::collect(keys.into_iter()),
            Err(CertificateError::RawKey)
        );
    }
    let long = vec![0; MAX_CERTIFICATE + 1];
    let long = (encoding::X509, &long[..]);
    assert_eq!(
        PeerCredentials::collect([long].into_iter()),
        Err(CertificateError::TooLong)
    );
    let url = (encoding::HASH_AND_URL, &b"hash and http://192.0.2.1/"[..]);
    let evidence = PeerCredentials::collect([url, (7, b"?")].into_iter()).unwrap();
    assert!(evidence.hash_and_url && evidence.certificates.is_empty());
    for der in [&b""[..], b"\x30", &[0x30, 0x82, 0xff, 0xff], &[0xff; 100]] {
        assert!(matches!(
            Certificate::parse(der),
            Err(CertificateError::Malformed(_))
        ));
    }
}

#[test]
fn the_signature_tells_issuers_of_one_name_apart() {
    let issuers = [root("root"), root("root")];
    let issued = Certificate::parse(&issuers[1].issue(KeyKind::P256, &["a.test"]).der).unwrap();
    let keys = issuers.map(|issuer| Certificate::parse(&issuer.der).unwrap().spki);
    assert_eq!(keys.map(|key| issued.is_signed_by(&key)), [false, true]);
}

#[test]
fn a_ca_may_certify_its_own_key_under_a_new_name() {
    let root = root("root");
    let old = root.intermediate("old", |_| {});
    let new = old.certifies(&old, |p| {
        p.distinguished_name.push(rcgen::DnType::CommonName, "new");
    });
    let peer = new.issue(KeyKind::P256, &["peer.test"]);
    let case = Case::new(peer, "peer.test", &[&new, &old], &[&root]);
    assert_eq!(case.run().err(), None);
}

#[test]
fn a_trusted_self_signed_certificate_needs_no_path() {
    let own = root_with("own", |p| p.is_ca = IsCa::NoCa);
    let issuers = own.certificate().issuers(&[], &[&own.der], NOW);
    assert_eq!(issuers, Ok(Vec::new()));
}

#[test]
fn an_unknown_signature_algorithm_is_refused_by_its_oid() {
    const ECDSA_WITH_SHA256: &[u8] = b"\x2a\x86\x48\xce\x3d\x04\x03\x02";
    let root = root("root");
    let mut peer = root.issue(KeyKind::P256, &["peer.test"]);
    while let Some(at) = peer.der.windows(8).position(|w| w == ECDSA_WITH_SHA256) {
        peer.der[at + 7] = 1;
    }
    let refusal = CertificateError::Algorithm("1.2.840.10045.4.3.1".into());
    let case = Case::new(peer, "peer.test", &[], &[&root]);
    assert_eq!(case.run().err(), Some(refusal));
}

#[test]
fn an_rsa_key_needs_2048_bits() {
    use der::asn1::{AnyRef, BitStringRef, UintRef};
    use x509_cert::spki::{AlgorithmIdentifierRef, SubjectPublicKeyInfoRef};
    let mut certificate = root("root").certificate();
    let verdicts = [1024, 2048, 4096].map(|bits| {
        let modulus = vec![0xff; bits / 8];
        let key = [&modulus[..], &[1, 0, 1]].map(|number| UintRef::new(number).unwrap());
        let key = key.to_der().unwrap();
        let spki = SubjectPublicKeyInfoRef {
            algorithm: AlgorithmIdentifierRef {
                oid: crate::signature::key_oid::RSA,
                parameters: Some(AnyRef::NULL),
            },
            subject_public_key: BitStringRef::from_bytes(&key).unwrap(),
        };
        certificate.spki = spki.to_der().unwrap();
        certificate.check_key_size().err()
    });
    assert_eq!(
        verdicts,
        [Some(CertificateError::KeySize(1024)), None, None]
    );
}

#[test]
fn no_other_name_than_a_upn_counts_as_an_address() {
    let upn = vec![1, 3, 6, 1, 4, 1, 311, 20, 2, 3];
    let confirmed = [upn, vec![1, 2, 3, 4]].map(|oid| {
        let name = rcgen::SanType::OtherName((oid, "carol@peer.test".into()));
        let peer = root("root").issue_with(KeyKind::P256, &[], |p| p.subject_alt_names.push(name));
        let id = "carol@peer.test".parse().unwrap();
        peer.certificate().confirms(&id)
    });
    assert_eq!(confirmed, [true, false]);
}

#[test]
fn a_certificate_is_shown_by_its_subject_or_else_its_first_name() {
    let root = root("root");
    let title = |peer: Issued| peer.certificate().title().unwrap().to_string();
    let named = root.issue(KeyKind::P256, &["peer.test"]);
    assert_eq!(title(named), "O=Test, CN=peer.test");
    let unnamed = root.issue_with(KeyKind::P256, &["peer.test"], |p| {
        p.distinguished_name = rcgen::DistinguishedName::new();
    });
    assert_eq!(title(unnamed), "peer.test");
}

#[test]
fn a_key_is_looked_up_once_at_each_resolver_and_at_no_more_than_two() {
    let root = root("root");
    let peer = root.issue(KeyKind::P256, &["peer.test"]);
    let mut case = Case::new(peer, "peer.test", &[], &[]);
    let mut question = case.question();
    for (name, server) in [("d", 1), ("e", 1), ("f", 2), ("g", 3)] {
        let mut connection = case.policy.connections[0].clone();
        connection.name = name.to_owned();
        if let RemoteAuth::Pubkey { ipseckey, .. } = &mut connection.auth.remote {
            ipseckey.get_or_insert_default().name_servers = vec![[192, 0, 2, server].into()];
        }
        case.policy.connections.push(connection);
        question.candidates.push(name.to_owned());
    }
    let queries = question.key_queries(&case.policy);
    let servers = queries.iter().map(|q| q.source.name_servers[0].to_string());
    assert_eq!(Vec::from_iter(servers), ["192.0.2.1", "192.0.2.2"]);
}
