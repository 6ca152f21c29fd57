//! Revocation by CRL and OCSP.

use super::*;

/// A root, an intermediate and a peer for revocation tests.
pub(super) fn revocable(policy: RevocationPolicy, with_uri: bool) -> (Issued, Issued, Case) {
    let root = root("root");
    let between = root.intermediate("between", |_| {});
    let peer = between.issue_with(KeyKind::P256, &["peer.test"], |p| {
        p.serial_number = Some(vec![1, 2, 3].into());
        if with_uri {
            p.crl_distribution_points = vec![rcgen::CrlDistributionPoint {
                uris: vec![
                    "http://crl.test/between.crl".to_owned(),
                    "ldap://crl.test/".to_owned(),
                ],
            }];
        }
    });
    let mut case = Case::new(peer, "peer.test", &[&between], &[&root]);
    if let RemoteAuth::Pubkey { revocation, .. } = &mut case.policy.connections[0].auth.remote {
        *revocation = policy;
    }
    (root, between, case)
}

#[test]
fn who_is_revoked_is_refused_under_every_policy() {
    for policy in [
        RevocationPolicy::Strict,
        RevocationPolicy::IfUri,
        RevocationPolicy::Relaxed,
    ] {
        let (root, between, mut case) = revocable(policy, true);
        let nobody = || root.crl(&[], 2027);
        case.crls = Some(vec![nobody(), between.crl(&[], 2027)]);
        assert!(case.run().is_ok(), "{policy:?}: {:?}", case.run());
        case.crls = Some(vec![nobody(), between.crl(&[&[1, 2, 3]], 2027)]);
        assert_eq!(
            case.run().err(),
            Some(CertificateError::Revoked),
            "{policy:?}"
        );
        // The intermediate CA is revoked.
        let serial = between.certificate().serial;
        case.crls = Some(vec![root.crl(&[&serial], 2027), between.crl(&[], 2027)]);
        assert_eq!(
            case.run().err(),
            Some(CertificateError::Revoked),
            "{policy:?}"
        );
    }
}

#[test]
fn what_is_not_known_counts_as_the_policy_says() {
    use RevocationPolicy::{IfUri, Relaxed, Strict};
    for (policy, with_uri, good) in [
        (Strict, true, false),
        (Strict, false, false),
        (IfUri, true, false),
        (IfUri, false, true),
        (Relaxed, true, true),
        (Relaxed, false, true),
    ] {
        let (root, between, mut case) = revocable(policy, with_uri);
        let want = (!good).then_some(CertificateError::RevocationUnknown);
        let untrusted = testing::root("between");
        for crls in [
            vec![],
            // An expired CRL; only the root's; one from another CA with the same name.
            vec![root.crl(&[], 2027), between.crl(&[], 2025)],
            vec![root.crl(&[], 2027)],
            vec![root.crl(&[], 2027), untrusted.crl(&[&[1, 2, 3]], 2027)],
        ] {
            case.crls = Some(crls);
            assert_eq!(case.run().err(), want, "{policy:?} {with_uri}");
        }
        // No policy admits a peer that a stale CRL lists.
        case.crls = Some(vec![between.crl(&[&[1, 2, 3]], 2025)]);
        let refusal = CertificateError::Revoked;
        assert_eq!(case.run().err(), Some(refusal), "{policy:?} {with_uri}");
    }
}

#[test]
fn lists_are_looked_for_where_certificates_and_authorities_say() {
    let (_, _, mut case) = revocable(RevocationPolicy::Strict, true);
    case.policy.authorities[0].crl_uris = vec!["file:/root.crl".to_owned()];
    let uris = |case: &Case| {
        let verified = case.question().run(&case.policy, case.now, None).unwrap();
        let sources = case.question().sources(&verified, &case.policy);
        sources.map(|s| s.crl_uris)
    };
    let expected = ["file:/root.crl", "http://crl.test/between.crl"].map(str::to_owned);
    assert_eq!(uris(&case), Some(expected.to_vec()));
    // There are no sources, and none are required.
    let (_, _, case) = revocable(RevocationPolicy::IfUri, false);
    assert_eq!(uris(&case), None);
}

#[test]
fn a_place_that_cannot_be_asked_is_still_a_place() {
    let (root, between, mut case) = revocable(RevocationPolicy::IfUri, false);
    case.peer = between.issue_with(KeyKind::P256, &["peer.test"], |p| {
        let uris = vec!["ldap:///CN=between?certificateRevocationList".to_owned()];
        p.crl_distribution_points = vec![rcgen::CrlDistributionPoint { uris }];
    });
    case.chain[0] = case.peer.der.clone();
    let verified = case.question().run(&case.policy, case.now, None).unwrap();
    assert!(case.question().sources(&verified, &case.policy).is_some());
    case.crls = Some(vec![root.crl(&[], 2027)]);
    let refusal = case.run().unwrap_err();
    assert!(refusal.is_status_unknown() && refusal.to_string().contains("crl_uris"));
    case.crls = Some(vec![between.crl(&[], 2027)]);
    assert!(case.run().is_ok());
    // A connection that goes without the status still says that it has none.
    *case.policy.connections[0]
        .auth
        .remote
        .revocation_mut()
        .unwrap() = RevocationPolicy::Relaxed;
    let check = case.question().revocation_check(&verified, &case.policy);
    let said = check.unwrap().complaints(RevocationData::default(), NOW);
    assert!(said[0].1[0].contains("LDAP") && said[1].1.is_empty());
}

#[test]
fn an_authority_that_the_connection_names_can_be_revoked() {
    let (root, between, mut case) = revocable(RevocationPolicy::Relaxed, true);
    let connection = &mut case.policy.connections[0];
    connection.session_resumption = true;
    if let RemoteAuth::Pubkey { authorities, .. } = &mut connection.auth.remote {
        authorities.push(between.authority());
    }
    let verified = case.question().run(&case.policy, case.now, None).unwrap();
    let kept = verified.signer.chain().unwrap().clone();
    let connection = "c".to_owned();
    let paths = vec![(0, kept)];
    let later = Revalidation { connection, paths }.prepare(&case.policy);
    let list = root.crl(&[&between.certificate().serial], 2027);
    let known = RevocationData {
        crls: &[&list],
        ..RevocationData::default()
    };
    assert_eq!(
        later.unwrap().run(known, NOW),
        Err(CertificateError::Revoked)
    );
    case.crls = Some(vec![list]);
    assert_eq!(case.run().err(), Some(CertificateError::Revoked));
    // The root vouches for nobody else here.
    case.crls = None;
    case.peer = root.issue(KeyKind::P256, &["peer.test"]);
    case.chain = vec![case.peer.der.clone()];
    assert_eq!(case.run().err(), Some(CertificateError::UnknownIssuer));
}

#[test]
fn lists_that_tell_nothing_are_described() {
    let (_, between, case) = revocable(RevocationPolicy::Relaxed, true);
    let verified = case.question().run(&case.policy, case.now, None).unwrap();
    let check = case
        .question()
        .revocation_check(&verified, &case.policy)
        .unwrap();
    let said = |crls: &[&Crl]| {
        let known = RevocationData {
            crls,
            ..RevocationData::default()
        };
        check.complaints(known, NOW).remove(0).1
    };
    let old = between.crl(&[], 2025);
    let forged = root("between").crl(&[], 2027);
    assert_eq!(
        said(&[&old, &forged]),
        [
            "a CRL of O=Test, CN=between ended on 2025-01-01T00:00:00Z",
            "a CRL of O=Test, CN=between is signed by another key"
        ]
    );
    assert_eq!(said(&[&old, &between.crl(&[], 2027)]), [""; 0]);
}

/// Anybody can make a certificate and send it along.
#[test]
fn what_is_not_in_the_chain_names_no_place() {
    let (_, _, mut case) = revocable(RevocationPolicy::Strict, true);
    let bogus = root_with("bogus", |p| {
        let uris = vec!["http://anywhere.test/forged.crl".to_owned()];
        p.crl_distribution_points = vec![rcgen::CrlDistributionPoint { uris }];
    });
    for at in 1..=2 {
        case.chain.insert(at, bogus.der.clone());
        let verified = case.question().run(&case.policy, case.now, None).unwrap();
        let sources = case.question().sources(&verified, &case.policy).unwrap();
        assert_eq!(sources.crl_uris, ["http://crl.test/between.crl"]);
        case.chain.remove(at);
    }
}

/// A CRL forged under an issuer's name is ignored and does not affect other CRLs.
#[test]
fn each_list_counts_by_itself() {
    use RevocationPolicy::{IfUri, Relaxed, Strict};
    for policy in [Strict, IfUri, Relaxed] {
        let (root, between, mut case) = revocable(policy, true);
        let false_root = testing::root("root");
        let false_between = testing::root("between");
        let serial = between.certificate().serial;
        let forged = || {
            [
                false_root.crl_of(&[&serial], 2025, 2030),
                false_between.crl_of(&[&[1, 2, 3]], 2025, 2030),
            ]
        };
        for (good, expected) in [
            ([root.crl(&[], 2027), between.crl(&[], 2027)], None),
            (
                [root.crl(&[], 2027), between.crl(&[&[1, 2, 3]], 2027)],
                Some(CertificateError::Revoked),
            ),
            (
                [root.crl(&[&serial], 2027), between.crl(&[], 2027)],
                Some(CertificateError::Revoked),
            ),
        ] {
            let mut lists: Vec<Crl> = good.into_iter().chain(forged()).collect();
            for _ in 0..lists.len() {
                lists.rotate_left(1);
                case.crls = Some(std::mem::take(&mut lists));
                assert_eq!(case.run().err(), expected, "{policy:?}");
                lists = case.crls.take().unwrap();
            }
        }
    }
}

#[test]
fn the_newest_list_of_an_issuer_counts() {
    let (_, between, mut case) = revocable(RevocationPolicy::Relaxed, true);
    let older = 2024;
    let newer = 2025;
    for (first, second, expected) in [
        (older, newer, Some(CertificateError::Revoked)),
        (newer, older, None),
    ] {
        let lists = || {
            [
                between.crl_of(&[], first, 2027),
                between.crl_of(&[&[1, 2, 3]], second, 2027),
            ]
        };
        case.crls = Some(lists().into());
        assert_eq!(case.run().err(), expected);
        case.crls = Some(lists().into_iter().rev().collect());
        assert_eq!(case.run().err(), expected);
    }
}

/// An intermediate CA may be cross-signed. If one path is revoked, the other is used and its
/// revocation sources are consulted.
#[test]
fn another_chain_holds_where_one_was_revoked() {
    let first = root("first");
    let second = root("second");
    let named = |place: &str| rcgen::CrlDistributionPoint {
        uris: vec![format!("http://crl.test/{place}")],
    };
    let between = first.intermediate("between", |p| p.crl_distribution_points = vec![named("1")]);
    let crossed = second.certifies(&between, |p| p.crl_distribution_points = vec![named("2")]);
    let peer = between.issue(KeyKind::P256, &["peer.test"]);
    let mut case = Case::new(peer, "peer.test", &[&between, &crossed], &[&first, &second]);
    let remote = &mut case.policy.connections[0].auth.remote;
    *remote.revocation_mut().unwrap() = RevocationPolicy::Relaxed;
    let places = |case: &Case| {
        let lists: Vec<&Crl> = case.crls.iter().flatten().collect();
        let known = RevocationData {
            crls: &lists,
            ..RevocationData::default()
        };
        let verified = case.question().run(&case.policy, case.now, Some(known))?;
        let sources = case.question().sources(&verified, &case.policy);
        Ok(sources.map(|s| s.crl_uris).unwrap_or_default())
    };
    assert_eq!(places(&case), Ok(vec!["http://crl.test/1".to_owned()]));
    let of_first = || first.crl(&[&between.certificate().serial], 2027);
    case.crls = Some(vec![of_first()]);
    assert_eq!(places(&case), Ok(vec!["http://crl.test/2".to_owned()]));
    case.crls = Some(vec![
        of_first(),
        second.crl(&[&crossed.certificate().serial], 2027),
    ]);
    assert_eq!(places(&case), Err(CertificateError::Revoked));
}

/// The OCSP queries for the peer's certificate and the intermediate.
fn inquiries(case: &Case) -> Vec<OcspQuery> {
    let verified = case.question().run(&case.policy, case.now, None).unwrap();
    let sources = case.question().sources(&verified, &case.policy).unwrap();
    assert_eq!(sources.certificates.len(), 2);
    sources.ocsp_queries
}

fn answer(inquiry: &OcspQuery, revoked: bool, until: UnixMillis) -> CertificateStatus {
    CertificateStatus {
        of: inquiry.of,
        source: StatusSource::Ocsp,
        revoked,
        as_of: UnixMillis(0),
        until,
        checked: NOW,
        not_after: NOW,
    }
}

#[test]
fn the_last_status_bridges_an_outage_for_the_grace_unless_the_policy_is_strict() {
    use RevocationPolicy::{IfUri, Strict};
    let second = std::time::Duration::from_secs(1);
    for (policy, late, is_admitted) in [
        (IfUri, STATUS_GRACE, true),
        (IfUri, STATUS_GRACE + second, false),
        (Strict, second, false),
    ] {
        let (root, between, mut case) = revocable(policy, true);
        case.now = NOW + late;
        case.crls = Some(vec![root.crl(&[], 2030), between.crl(&[], 2026)]);
        assert_eq!(case.run().is_ok(), is_admitted, "{policy:?} {late:?}");
        let query = OcspQuery::new(&case.peer.certificate(), &between.certificate(), vec![]);
        case.answers = vec![answer(&query.unwrap(), false, NOW)];
        case.crls = Some(vec![root.crl(&[], 2030)]);
        assert_eq!(case.run().is_ok(), is_admitted, "{policy:?} {late:?}");
    }
}

#[test]
fn what_the_cluster_has_found_holds_against_missing_and_older_lists() {
    let (_, between, mut case) = revocable(RevocationPolicy::IfUri, true);
    let verified = case.question().run(&case.policy, case.now, None).unwrap();
    let check = case
        .question()
        .revocation_check(&verified, &case.policy)
        .unwrap();
    let revoking = between.crl_of(&[&[1, 2, 3]], 2024, 2027);
    let known = RevocationData {
        crls: &[&revoking],
        ..RevocationData::default()
    };
    case.answers = check.verdicts(known, NOW);
    for (years, is_admitted) in [
        (&[][..], false),
        (&[2023], false),
        (&[2024], false),
        (&[2025], true),
    ] {
        case.crls = Some(
            years
                .iter()
                .map(|year| between.crl_of(&[], *year, 2027))
                .collect(),
        );
        let expected = (!is_admitted).then_some(CertificateError::Revoked);
        assert_eq!(case.run().err(), expected, "{years:?}");
    }
    // A list whose successor another member has verified vouches for nobody.
    let list = between.crl(&[], 2027);
    let known = RevocationData {
        crls: &[&list],
        outdated: &[&list],
        answers: &[],
    };
    assert_eq!(
        check.run(known, NOW),
        Err(CertificateError::RevocationUnknown)
    );
}

#[test]
fn responders_are_asked_about_each_certificate_that_has_some() {
    let (_, _, mut case) = revocable(RevocationPolicy::Strict, false);
    assert_eq!(inquiries(&case), []);
    case.policy.authorities[0].ocsp_uris = vec!["http://ocsp.test/root".to_owned()];
    let [inquiry] = &inquiries(&case)[..] else {
        panic!();
    };
    assert_eq!(inquiry.uris, ["http://ocsp.test/root"]);
}

#[test]
fn what_responders_say_counts_as_the_policy_says() {
    use RevocationPolicy::{IfUri, Relaxed, Strict};
    let now = NOW;
    let past = UnixMillis(NOW.0 - 1);
    for policy in [Strict, IfUri, Relaxed] {
        let (root, between, mut case) = revocable(policy, true);
        case.crls = Some(vec![]);
        case.policy.authorities[0].ocsp_uris = vec!["http://ocsp.test/root".to_owned()];
        let of_between = inquiries(&case).remove(0);
        let path = [case.peer.certificate(), between.certificate()];
        let of_peer = OcspQuery::new(&path[0], &path[1], vec![]).unwrap();
        assert_eq!(
            OcspQuery::new(&path[1], &root.certificate(), of_between.uris.clone()),
            Some(of_between.clone())
        );
        let mut run = |answers: &[CertificateStatus], crls: Vec<Crl>| {
            case.answers = answers.to_vec();
            case.crls = Some(crls);
            case.run().err()
        };
        let good = [
            answer(&of_peer, false, now),
            answer(&of_between, false, now),
        ];
        assert_eq!(run(&good, vec![]), None, "{policy:?}");
        for revoked in [&of_peer, &of_between] {
            let mut answers = good;
            let at = usize::from(revoked == &of_between);
            answers[at] = answer(revoked, true, now);
            assert_eq!(run(&answers, vec![]), Some(CertificateError::Revoked));
            // A revocation does not age.
            answers[at].until = past;
            assert_eq!(run(&answers, vec![]), Some(CertificateError::Revoked));
        }
        // One certificate is covered by OCSP, the other by a CRL.
        let lists = || vec![root.crl(&[], 2030)];
        let strict = (policy == Strict).then_some(CertificateError::RevocationUnknown);
        assert_eq!(run(&good[..1], lists()), None, "{policy:?}");
        assert_eq!(run(&good[..1], vec![]), strict, "{policy:?}");
        assert_eq!(
            run(&good[1..], lists()),
            (policy != Relaxed).then_some(CertificateError::RevocationUnknown)
        );
        // An OCSP response does not override a CRL.
        let serial = path[1].serial.clone();
        let revoked = root.crl(&[&serial], 2030);
        assert_eq!(run(&good, vec![revoked]), Some(CertificateError::Revoked));
    }
}

#[test]
fn lists_that_are_none_are_refused() {
    for bytes in [
        &b""[..],
        b"\x30\x03\x02\x01\x01",
        b"-----BEGIN X509 CRL-----\n",
        &[0xff; 64],
    ] {
        assert!(matches!(
            Crl::parse(bytes),
            Err(CertificateError::Malformed(_))
        ));
    }
}

#[test]
fn the_sources_of_another_chain_are_added_once() {
    let sources = |uri: &str| RevocationSources {
        crl_uris: vec![uri.to_owned()],
        ..RevocationSources::default()
    };
    let mut all = sources("http://a/");
    let is_new = ["http://a/", "http://b/", "http://b/"].map(|uri| all.add(sources(uri)));
    assert_eq!(is_new, [false, true, false]);
    assert_eq!(all.crl_uris, ["http://a/", "http://b/"]);
    let mut held = sources("http://a/");
    held.held_crls.push(vec![1].into());
    assert!(all.add(held));
}

#[test]
fn a_list_of_cas_says_nothing_about_a_peer() {
    use rcgen::CrlScope::{CaCertsOnly, UserCertsOnly};
    let (root, between, mut case) = revocable(RevocationPolicy::Strict, true);
    let unknown = Some(CertificateError::RevocationUnknown);
    for (scope, refusal) in [(UserCertsOnly, None), (CaCertsOnly, unknown)] {
        let uris = vec!["http://crl.test/between.crl".to_owned()];
        let params = rcgen::CertificateRevocationListParams {
            this_update: date_time_ymd(2024, 1, 1),
            next_update: date_time_ymd(2027, 1, 1),
            crl_number: vec![1].into(),
            issuing_distribution_point: Some(rcgen::CrlIssuingDistributionPoint {
                distribution_point: rcgen::CrlDistributionPoint { uris },
                scope: Some(scope),
            }),
            revoked_certs: Vec::new(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let issuer = rcgen::Issuer::from_params(&between.params, &between.key);
        let list = Crl::parse(params.signed_by(&issuer).unwrap().der()).unwrap();
        case.crls = Some(vec![root.crl(&[], 2027), list]);
        assert_eq!(case.run().err(), refusal);
    }
}

#[test]
fn a_verified_list_gives_way_only_to_one_of_its_ca_that_is_not_older() {
    let forger = root("root");
    let root = root("root");
    let held = root.crl_of(&[], 2024, 2027);
    assert!(held.is_signed_by(&root.certificate().spki));
    let outlasts = |year| held.outlasts(&root.crl_of(&[], year, 2027));
    assert_eq!([2023, 2024, 2025].map(outlasts), [true, false, false]);
    assert!(held.outlasts(&forger.crl_of(&[], 2025, 2027)));
}
