//! Extended key usages.

use super::*;
use rcgen::ExtendedKeyUsagePurpose::{self, Any, ClientAuth, CodeSigning, Other, ServerAuth};

/// The objections to these purposes in the peer's certificate, and in an authority between.
fn objections(purposes: &[ExtendedKeyUsagePurpose], strict: bool) -> [Option<CertificateError>; 2] {
    let root = root("root");
    let leaf = root.issue_with(KeyKind::P256, &["peer.test"], |p| {
        p.extended_key_usages = purposes.to_vec();
    });
    let between = root.intermediate("between", |p| p.extended_key_usages = purposes.to_vec());
    let below = between.issue(KeyKind::P256, &["peer.test"]);
    let cases = [
        Case::new(leaf, "peer.test", &[], &[&root]),
        Case::new(below, "peer.test", &[&between], &[&root]),
    ];
    cases.map(|mut case| {
        case.policy.connections[0].auth.strict_eku = strict;
        case.run().err()
    })
}

#[test]
fn any_purpose_of_authentication_will_do_unless_the_connection_is_strict() {
    let ike = || Other(vec![1, 3, 6, 1, 5, 5, 7, 3, 17]);
    let not_ike = Some(CertificateError::NotForIke);
    let other = Some(CertificateError::ExtendedKeyUsage);
    for (purposes, usually, strictly) in [
        (vec![], &None, &None),
        (vec![ike()], &None, &None),
        (vec![Any], &None, &None),
        (vec![ServerAuth, ike()], &None, &None),
        (vec![ServerAuth], &None, &not_ike),
        (vec![CodeSigning, ClientAuth], &None, &not_ike),
        (
            vec![Other(vec![1, 3, 6, 1, 5, 5, 8, 2, 2])],
            &None,
            &not_ike,
        ),
        (vec![CodeSigning], &other, &other),
    ] {
        for (strict, expected) in [(false, usually), (true, strictly)] {
            let both = [expected.clone(), expected.clone()];
            assert_eq!(objections(&purposes, strict), both, "{purposes:?} {strict}");
        }
    }
}
