//! Every kind of cipher, pseudo-random function and key exchange, in every exchange.

use super::bench::{Packet, Pair};
use crate::{
    crypto::Group,
    record::Phase,
    sa::{IkeEvent, SaCommand},
    wire::ExchangeType,
};
use std::time::Duration;

/// Both ends with these proposals.
pub(super) fn pair(ike: &str, esp: &str) -> Pair {
    let mut pair = Pair::with(
        |a| a.proposals = vec![ike.parse().unwrap()].into(),
        |b| b.proposals = vec![ike.parse().unwrap()].into(),
    );
    for end in [&mut pair.a, &mut pair.b] {
        end.policy.connections[0].children[0].esp_proposals = vec![esp.parse().unwrap()].into();
    }
    pair
}

/// Rekeys everything from both sides.
pub(super) fn rekey_everything(pair: &mut Pair) {
    for b in [false, true] {
        let spi = pair.end(b).children()[0].spi_in;
        pair.command(b, SaCommand::RekeyChild(spi));
        pair.settle();
        pair.check_agreement();
        pair.command(b, SaCommand::RekeyIke);
        pair.settle();
        pair.pass(Duration::from_secs(1));
        pair.check_agreement();
    }
    for end in [&pair.a, &pair.b] {
        let failed =
            |e: &&IkeEvent| matches!(e, IkeEvent::Failed { .. } | IkeEvent::Ignored { .. });
        assert_eq!(end.events.iter().find(failed), None);
        let rekeyed = |e: &&IkeEvent| matches!(e, IkeEvent::IkeRekeyed { .. });
        assert_eq!(end.events.iter().filter(rekeyed).count(), 2);
    }
}

#[test]
fn every_suite_can_do_everything() {
    for (ike, esp) in [
        ("aes128gcm8-prfsha256-ecp384", "aes128gcm8-ecp384"),
        ("aes192gcm12-prfsha512-ecp521", "aes192gcm12-ecp521"),
        ("aes256ccm16-prfsha384-x448", "aes256ccm16-x448"),
        ("aes128ccm8-prfaesxcbc-modp3072", "aes128ccm8-modp3072"),
        ("aes192ccm12-prfaescmac-x25519", "aes192ccm12"),
        ("aes128-sha256-x25519", "aes128-sha256-x25519-esn"),
        ("aes192-sha384-ecp256", "aes192-sha384"),
        ("aes256-sha512-x25519", "aes256-sha512"),
        ("aes256-sha1-x25519", "aes256-sha1"),
        ("aes256ctr-sha256-x25519", "aes128ctr-sha256"),
        ("aes128ctr-aesxcbc-x25519", "aes256ctr-aesxcbc"),
        ("aes128-aescmac-x25519", "aes128-aescmac"),
        (
            "chacha20poly1305-prfsha256-x25519",
            "chacha20poly1305iiv-esn",
        ),
        ("aes256gcm16-prfsha256-x25519", "aes256gcm16iiv"),
        ("aes256gcm16-prfsha256-x25519", "aes256ccm8iiv"),
        ("aes256gcm16-prfsha256-x25519", "aes192gmac-esn"),
        ("aes256gcm16-prfsha256-mlkem512", "aes256gcm16-mlkem1024"),
    ] {
        let mut pair = pair(ike, esp);
        pair.connect();
        rekey_everything(&mut pair);
        let Phase::Established(e) = &pair.a.established().phase else {
            panic!("not established")
        };
        let cipher = e.suite.cipher();
        assert_eq!(e.keys.ei.len(), cipher.material_len(), "{ike}");
        let child = &e.children[0];
        assert_eq!(child.key_in.len(), child.suite.cipher().material_len());
    }
}

/// The largest groups are tested separately because they are slow.
#[test]
fn the_largest_modp_groups() {
    for group in ["modp4096", "modp6144", "modp8192"] {
        let mut pair = pair(&format!("aes256-sha256-{group}"), "aes256-sha256");
        pair.connect();
    }
}

/// Every member produces identical empty messages, even for ciphers with random IVs (RFC
/// 7296 §3.14).
#[test]
fn a_successor_repeats_empty_messages_byte_for_byte() {
    for suite in [
        "aes128-sha256-x25519",
        "aes256ctr-sha256-x25519",
        "aes256ccm8-prfsha256-x25519",
    ] {
        let mut pair = pair(suite, "aes256gcm16");
        pair.a.policy.connections[0].dpd_delay = Duration::from_secs(10);
        pair.connect();
        pair.b.lazy = false;
        pair.pass(Duration::from_secs(11));
        let mut sent = pair.sent.iter().rev();
        let answer = sent.next().cloned().unwrap();
        let request = sent.next().cloned().unwrap();
        assert!(answer.is_response() && request.to_b);
        let now = pair.now;
        pair.b.take_over(now);
        pair.deliver(&request);
        assert_eq!(pair.sent.last().unwrap().bytes, answer.bytes, "{suite}");
    }
}

/// Under load, a curve is requested instead of a MODP group if it is no weaker and the suite is
/// otherwise unchanged.
#[test]
fn under_load_a_group_is_chosen_that_costs_little() {
    let begins_with = |theirs: &str, ours: &str, under_load: bool| {
        let proposal = |rest: &str| format!("aes256gcm16-prfsha384-{rest}").parse().unwrap();
        let mut pair = Pair::with(
            |a| a.proposals = theirs.split(' ').map(proposal).collect(),
            |b| b.proposals = ours.split(' ').map(proposal).collect(),
        );
        pair.b.under_load = under_load;
        pair.connect();
        let first = |p: &&Packet| p.to_b && p.exchange() == ExchangeType::IKE_SA_INIT;
        let firsts = pair.sent.iter().filter(first).count();
        let Phase::Established(e) = &pair.b.established().phase else {
            panic!("not established")
        };
        (e.suite.group, e.suite.additional.methods().count(), firsts)
    };
    let all = "modp3072-x25519";
    assert_eq!(begins_with(all, all, false), (Group::Modp3072, 0, 1));
    assert_eq!(begins_with(all, all, true), (Group::Curve25519, 0, 3));
    // Curves that are outside our policy, weaker, or in another proposal.
    let modp = "modp3072";
    assert_eq!(begins_with(all, modp, true), (Group::Modp3072, 0, 2));
    let strong = "modp4096-x25519";
    assert_eq!(begins_with(strong, strong, true), (Group::Modp4096, 0, 2));
    let strong = "modp4096-x25519-ecp384";
    assert_eq!(begins_with(strong, strong, true), (Group::Ecp384, 0, 3));
    let apart = "modp3072 x25519";
    assert_eq!(begins_with(all, apart, true), (Group::Modp3072, 0, 2));
    // A curve missing from some of the peer's proposals.
    let most = "modp3072-x25519 modp3072";
    assert_eq!(begins_with(most, all, true), (Group::Modp3072, 0, 2));
    // Additional key exchanges stay.
    let hybrid = "modp3072-x25519-ke1_mlkem768-ke1_none";
    assert_eq!(begins_with(hybrid, hybrid, true), (Group::Curve25519, 1, 3));
    let hybrid = "modp3072-x25519-ke1_x25519-ke1_none";
    assert_eq!(begins_with(hybrid, hybrid, true), (Group::Modp3072, 1, 2));
}
