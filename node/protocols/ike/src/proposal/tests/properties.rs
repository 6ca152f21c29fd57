//! Properties of arbitrary proposals: they read back, and both ends agree.

use super::*;
use proptest::{prelude::*, sample::subsequence};

fn some<T: Clone + std::fmt::Debug + 'static>(all: &[T]) -> impl Strategy<Value = Vec<T>> + use<T> {
    subsequence(all.to_vec(), 1..=all.len()).prop_shuffle()
}

/// AEADs, or non-AEAD ciphers with integrity algorithms.
fn ciphers() -> impl Strategy<Value = (Vec<Encryption>, Vec<Integrity>)> {
    prop_oneof![
        some(&AEADS).prop_map(|aeads| (aeads, vec![])),
        (some(&CBC), some(&HMACS)),
    ]
}

fn any_ike() -> impl Strategy<Value = IkeProposal> {
    let prfs = some(&[Prf::HmacSha256, Prf::HmacSha384, Prf::HmacSha512]);
    let groups = some(&[Group::Modp2048, Group::Ecp256, Group::Curve25519]);
    (ciphers(), prfs, groups).prop_map(|((encryption, integrity), prf, groups)| IkeProposal {
        encryption,
        integrity,
        prf,
        groups,
        additional: AdditionalKeOptions::default(),
    })
}

fn any_esp() -> impl Strategy<Value = EspProposal> {
    let all = vec![Group::Modp2048, Group::Ecp256, Group::Curve25519];
    let groups = subsequence(all, 0..=3).prop_shuffle();
    (ciphers(), groups, some(&[true, false])).prop_map(|((encryption, integrity), groups, esn)| {
        EspProposal {
            encryption,
            integrity,
            groups,
            additional: AdditionalKeOptions::default(),
            esn,
            responder_only: false,
        }
    })
}

proptest! {
    #[test]
    fn text_reads_back(ike in any_ike(), esp in any_esp()) {
        prop_assert_eq!(ike.to_string().parse(), Ok(ike));
        prop_assert_eq!(esp.to_string().parse(), Ok(esp));
    }

    #[test]
    fn both_ends_agree_on_an_ike_suite(
        ours in prop::collection::vec(any_ike(), 1..4),
        theirs in prop::collection::vec(any_ike(), 1..4),
        ke in prop_oneof![Just(Group::Modp2048), Just(Group::Ecp256), Just(Group::Curve25519)],
    ) {
        let common = |a: &IkeProposal, b: &IkeProposal| {
            a.encryption.iter().any(|x| b.encryption.contains(x))
                && (a.integrity.is_empty() || a.integrity.iter().any(|x| b.integrity.contains(x)))
                && a.prf.iter().any(|x| b.prf.contains(x))
                && a.groups.iter().any(|x| b.groups.contains(x))
        };
        let possible = ours.iter().any(|a| theirs.iter().any(|b| common(a, b)));
        let chosen = choose_ike(&ours, &offer_ike(&theirs, &[1; 8], Some(ke)), ke.id(), true);
        prop_assert_eq!(chosen.is_some(), possible);
        if let Some(chosen) = chosen {
            let accepted = accepted_ike(&theirs, &[answer_ike(&chosen, &[2; 8])]).unwrap();
            prop_assert_eq!(accepted.suite, chosen.suite);
            prop_assert_eq!(accepted.peer_spi, [2; 8]);
            prop_assert_eq!(chosen.peer_spi, [1; 8]);
        }
    }

    #[test]
    fn both_ends_agree_on_an_esp_suite(
        ours in prop::collection::vec(any_esp(), 1..4),
        theirs in prop::collection::vec(any_esp(), 1..4),
        with_groups in any::<bool>(),
    ) {
        let groups_fit = |a: &EspProposal, b: &EspProposal| {
            let none = a.groups.is_empty() && b.groups.is_empty();
            !with_groups || none || a.groups.iter().any(|x| b.groups.contains(x))
        };
        let common = |a: &EspProposal, b: &EspProposal| {
            a.encryption.iter().any(|x| b.encryption.contains(x))
                && (a.integrity.is_empty() || a.integrity.iter().any(|x| b.integrity.contains(x)))
                && a.esn.iter().any(|x| b.esn.contains(x))
                && groups_fit(a, b)
        };
        let possible = ours.iter().any(|a| theirs.iter().any(|b| common(a, b)));
        let chosen = choose_esp(&ours, &offer_esp(&theirs, 1, with_groups), None, with_groups);
        prop_assert_eq!(chosen.is_some(), possible);
        if let Some(chosen) = chosen {
            let answer = answer_esp(&chosen, 2);
            let accepted = accepted_esp(&theirs, &[answer], with_groups).unwrap();
            prop_assert_eq!(accepted.suite, chosen.suite);
            prop_assert_eq!(accepted.peer_spi, [0, 0, 0, 2]);
        }
    }
}
