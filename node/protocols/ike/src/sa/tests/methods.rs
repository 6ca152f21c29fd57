//! Announced authentication methods (RFC 9593).

use super::{
    bench::Pair, certificates::failures, downgrade::half_open, ml_dsa::accept,
    ppk_intermediate::inject,
};
use crate::{
    certificate::testing::{root, signing},
    policy::LocalAuth,
    sa::{
        Question,
        auth::CertRequests,
        context::{find_notify, notify},
    },
    signature::{Hash, KeyKind, MlDsa, Scheme},
    wire::{ExchangeType, Message, NotifyType, Payload},
};
use std::time::Duration;

const POST_QUANTUM: KeyKind = KeyKind::MlDsa(MlDsa::P44);

/// Two ends that each have keys of these kinds, all from one CA, and announce what they accept.
fn pair(kinds: &[KeyKind], accepted: &str) -> Pair {
    let root = root("root");
    let mut pair = Pair::new();
    for (at_b, name) in [(false, "a.test"), (true, "b.test")] {
        let end = pair.end(at_b);
        let mut all = Vec::new();
        for kind in kinds {
            let own = root.issue(*kind, &[name]);
            all.push(own.credential(&kind.to_string(), &[]));
            end.keys.insert(kind.to_string(), own.key);
        }
        end.policy.authorities = vec![root.authority()];
        let auth = &mut end.policy.connections[0].auth;
        *auth = signing(all[0].clone());
        auth.send_supported_auth_methods = true;
        if let LocalAuth::Pubkey { credentials, .. } = &mut auth.local {
            *credentials = all.into();
        }
        accept(&mut pair, at_b, accepted);
    }
    pair
}

/// The scheme with which an end is going to sign.
fn chosen(mut pair: Pair, at_b: bool) -> Scheme {
    pair.end(at_b).answers = false;
    pair.start();
    loop {
        pair.settle();
        let (id, question) = pair.end(at_b).questions.remove(0);
        if let Question::Sign { scheme, .. } = question {
            return scheme;
        }
        let now = pair.now;
        for bytes in pair.end(at_b).answer(id, &question, now) {
            pair.transmit(at_b, bytes);
        }
    }
}

/// The length of the list in the IKE_SA_INIT response, if it has the notify.
fn listed(pair: &Pair) -> Option<usize> {
    let response = Message::parse(&pair.sent[1].bytes).unwrap();
    find_notify(&response.payloads, NotifyType::SUPPORTED_AUTH_METHODS).map(|n| n.data.len())
}

#[test]
fn each_end_presents_the_certificate_that_the_other_accepts() {
    let kinds = [KeyKind::P256, KeyKind::Ed25519];
    pair(&kinds, "ed25519").connect();
    for at_b in [false, true] {
        let mut pair = pair(&kinds, "ed25519");
        let auth = &mut pair.end(at_b).policy.connections[0].auth;
        auth.send_supported_auth_methods = false;
        pair.start();
        pair.settle();
        assert_eq!(failures(&pair.end(at_b).events).len(), 1);
        assert!(pair.a.plane.is_empty());
    }
}

#[test]
fn an_rsa_key_signs_with_the_padding_and_hash_that_are_announced() {
    let pair = pair(&[KeyKind::Rsa], "rsa/pss-sha384");
    assert_eq!(chosen(pair, false), Scheme::RsaPss(Hash::Sha384));
}

#[test]
fn ml_dsa_is_preferred_only_with_a_peer_that_announces_it() {
    for at_b in [false, true] {
        for (announces, scheme) in [
            (true, Scheme::MlDsa(MlDsa::P44)),
            (false, Scheme::Ecdsa(Hash::Sha256)),
        ] {
            let mut pair = pair(&[POST_QUANTUM, KeyKind::P256], "pubkey");
            let auth = &mut pair.end(!at_b).policy.connections[0].auth;
            auth.send_supported_auth_methods = announces;
            assert_eq!(chosen(pair, at_b), scheme);
        }
    }
}

#[test]
fn a_list_that_does_not_fit_follows_in_ike_intermediate() {
    let optional = "mlkem768-ke1_ecp256-ke1_none";
    for (ours, theirs, list, exchanges) in [
        ("x25519", "x25519", Some(10), 0),
        ("mlkem768-ke1_ecp256", optional, Some(0), 1),
        (optional, "mlkem768", Some(0), 1),
        ("mlkem768", "mlkem768", None, 0),
    ] {
        let mut pair = pair(&[KeyKind::P256, KeyKind::Ed25519], "ed25519");
        for (end, groups) in [(&mut pair.a, ours), (&mut pair.b, theirs)] {
            let proposal = format!("aes256gcm16-prfsha384-{groups}");
            end.policy.connections[0].proposals = vec![proposal.parse().unwrap()].into();
        }
        pair.start();
        while !pair.wire.is_empty() {
            pair.a.take_over(pair.now);
            pair.b.take_over(pair.now);
            for fragment in std::mem::take(&mut pair.wire) {
                pair.deliver(&fragment);
            }
        }
        pair.pass(Duration::from_secs(1));
        assert_eq!(listed(&pair), list, "{ours} {theirs}");
        assert_eq!(pair.a.plane.is_empty(), list.is_none(), "{ours} {theirs}");
        let sent = pair.sent.iter().filter(|packet| packet.to_b);
        let sent = sent.filter(|packet| packet.exchange() == ExchangeType::IKE_INTERMEDIATE);
        assert_eq!(sent.count(), exchanges, "{ours} {theirs}");
    }
}

#[test]
fn an_initiators_list_in_ike_intermediate_is_kept() {
    let mut pair = pair(&[KeyKind::P256], "ecdsa");
    for end in [&mut pair.a, &mut pair.b] {
        let hybrid = "aes256gcm16-prfsha384-x25519-ke1_ecp256";
        end.policy.connections[0].proposals = vec![hybrid.parse().unwrap()].into();
    }
    pair.start();
    pair.settle_if(|packet| packet.exchange() != ExchangeType::IKE_AUTH);
    let lists = [vec![3, 9, 0], vec![2, 2]];
    let lists = lists.map(|list| notify(NotifyType::SUPPORTED_AUTH_METHODS, list));
    assert_eq!(inject(&mut pair, &lists), []);
    let kept = half_open(&pair.b).intermediates.peer_methods;
    assert_eq!(kept.into_data(), [3, 9, 0, 2, 2]);
}

#[test]
fn a_cert_link_counts_the_authorities_of_all_requests() {
    let first = root("first");
    let second = root("second");
    let own = second.issue(KeyKind::P256, &["a.test"]);
    let own = own.credential("key", &[&second]);
    let requests = [first, second].map(|authority| Payload::CertReq {
        encoding: 4,
        data: authority.certificate().key_hash().to_vec(),
    });
    let links = |requests| [0, 1, 2, 3].map(|n| CertRequests::of(requests).links(n, &own));
    assert_eq!(links(&requests[..]), [true, false, true, false]);
    assert_eq!(links(&requests[..0]), [true; 4]);
}

#[test]
fn with_pre_shared_keys_alone_nothing_is_announced() {
    let mut pair = Pair::with(|_| {}, |b| b.auth.send_supported_auth_methods = true);
    pair.connect();
    assert_eq!(listed(&pair), None);
}
