//! Defaults that the built-in clients of Windows, Apple and Android depend on.

use super::{
    bench::Pair,
    certificates::{failures, pair},
};
use crate::{
    certificate::testing::root,
    crypto::Integrity,
    identity::Identity,
    policy::{LocalAuth, RemoteAuth, SendCert},
    proposal::default_esp,
    sa::{Failure, SaCommand},
    signature::KeyKind,
    wire::NotifyType,
};
use std::time::Duration;

/// Has `a` try to connect, and returns whether it got a Child SA.
fn connects(pair: &mut Pair) -> bool {
    pair.start();
    pair.settle();
    failures(&pair.a.events).is_empty() && !pair.a.children().is_empty()
}

#[test]
fn an_initiator_that_does_not_ask_gets_our_certificate() {
    for (send, expected) in [(SendCert::default(), true), (SendCert::IfAsked, false)] {
        let mut pair = pair(KeyKind::P256, KeyKind::P256);
        pair.a.policy.connections[0].auth.send_certreq = false;
        pair.b.policy.connections[0].auth.send_cert = send;
        assert_eq!(connects(&mut pair), expected, "{send:?}");
    }
}

#[test]
fn an_initiator_that_does_not_ask_gets_rsa_if_we_have_it() {
    let mut pair = pair(KeyKind::P256, KeyKind::Rsa);
    let client = &mut pair.a.policy.connections[0].auth;
    client.send_certreq = false;
    if let RemoteAuth::Pubkey { constraint, .. } = &mut client.remote {
        *constraint = "rsa".parse().unwrap();
    }
    let gateway = &mut pair.b.policy.connections[0].auth;
    gateway.send_cert = SendCert::default();
    if let LocalAuth::Pubkey { credentials, .. } = &mut gateway.local {
        let first = root("other").issue(KeyKind::P256, &["b.test"]);
        credentials.insert(0, first.credential("other", &[]));
    }
    assert!(connects(&mut pair));
}

#[test]
fn without_a_configured_identity_we_answer_to_the_names_of_our_certificate() {
    for (asked, configured, expected) in [
        ("b.test", None, true),
        ("other.test", None, false),
        ("b.test", Some("other.test"), false),
    ] {
        let mut pair = pair(KeyKind::P256, KeyKind::P256);
        pair.a.policy.connections[0].remote_id = asked.parse().unwrap();
        pair.b.policy.connections[0].local_id = configured.map(|id| Identity::Fqdn(id.into()));
        assert_eq!(connects(&mut pair), expected, "{asked} {configured:?}");
    }
}

#[test]
fn sha1_is_accepted_by_default_only_from_an_initiator() {
    let with_defaults_at = |b: bool| {
        let mut pair = Pair::new();
        let sha1 = vec!["aes256-sha1".parse().unwrap()];
        pair.end(!b).policy.connections[0].children[0].esp_proposals = sha1.into();
        pair.end(b).policy.connections[0].children[0].esp_proposals = default_esp().into();
        pair
    };
    let mut pair = with_defaults_at(true);
    pair.connect();
    let old = pair.b.children()[0].spi_in;
    pair.command(true, SaCommand::RekeyChild(old));
    pair.settle();
    pair.pass(Duration::from_secs(2));
    assert_ne!(pair.b.children()[0].spi_in, old);
    let integrity = pair.b.children()[0].suite.integrity;
    assert_eq!(integrity, Some(Integrity::HmacSha1));

    let mut pair = with_defaults_at(false);
    assert!(!connects(&mut pair));
    let refused = Failure::PeerRefused(NotifyType::NO_PROPOSAL_CHOSEN);
    assert!(failures(&pair.a.events).contains(&&refused));
}
