//! Rekeys keep the SA's algorithms regardless of peer preference, and fall back to timely
//! reauthentication if refused.

use super::bench::{Grants, Packet, Pair};
use crate::{
    crypto::{Group, IkeSuite},
    policy::{ChildConfig, Connection},
    proposal::{default_esp, default_ike},
    record::Phase,
    sa::{IkeEvent, SaCommand},
    wire::ExchangeType,
};
use std::{collections::BTreeSet, time::Duration};

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn suite(pair: &Pair) -> IkeSuite {
    match &pair.a.established().phase {
        Phase::Established(e) => e.suite,
        _ => unreachable!("it is established"),
    }
}

/// The number of times `a` has authenticated.
fn ups(pair: &Pair) -> usize {
    let up = |e: &&IkeEvent| matches!(e, IkeEvent::IkeEstablished { .. });
    pair.a.events.iter().filter(up).count()
}

fn failures(pair: &Pair) -> Vec<&IkeEvent> {
    let failed = |e: &&IkeEvent| matches!(e, IkeEvent::Failed { .. });
    let ends = [&pair.a, &pair.b];
    ends.iter()
        .flat_map(|end| end.events.iter().filter(failed))
        .collect()
}

fn esp(texts: &[&str]) -> impl Fn(&mut Connection) {
    let proposals: Vec<_> = texts.iter().map(|t| t.parse().unwrap()).collect();
    move |c| c.children[0].esp_proposals = proposals.clone().into()
}

fn rekey_child(pair: &mut Pair, b: bool) {
    let spi = pair.end(b).children()[0].spi_in;
    pair.command(b, SaCommand::RekeyChild(spi));
    pair.settle();
    pair.pass(secs(2));
    pair.check_agreement();
    assert_ne!(pair.end(b).children()[0].spi_in, spi, "by b: {b}");
}

fn rekey_ike(pair: &mut Pair, b: bool) {
    let old = pair.a.established().id;
    pair.command(b, SaCommand::RekeyIke);
    pair.settle();
    pair.pass(secs(2));
    pair.check_agreement();
    assert_ne!(pair.a.established().id, old, "by b: {b}");
}

/// Both ends use our defaults in different orders. The initial suite survives, whichever end
/// initiates or rekeys.
#[test]
fn the_suite_of_an_ike_sa_outlasts_rekeys_by_either_end() {
    let reversed = |c: &mut Connection| {
        c.proposals = default_ike().into();
        c.proposals.reverse();
        for p in &mut c.proposals {
            p.encryption.reverse();
            p.integrity.reverse();
            p.prf.reverse();
            p.groups.reverse();
        }
    };
    for a_is_usual in [true, false] {
        let usual = |c: &mut Connection| c.proposals = default_ike().into();
        let mut pair = match a_is_usual {
            true => Pair::with(usual, reversed),
            false => Pair::with(reversed, usual),
        };
        pair.connect();
        let first = suite(&pair);
        for b in [true, false, true] {
            rekey_ike(&mut pair, b);
            assert_eq!(suite(&pair), first, "a is usual: {a_is_usual}, by b: {b}");
        }
        assert!(failures(&pair).is_empty(), "{:?}", failures(&pair));
    }
}

/// If the peer drops the suite, another with the same PRF is used. If the policy drops the PRF,
/// reauthentication switches to the new one.
#[test]
fn a_prf_changes_only_with_a_new_authentication() {
    let both = "aes256gcm16-prfsha384-x25519";
    let mut pair = Pair::with(
        |a| {
            a.proposals = vec![
                both.parse().unwrap(),
                "aes128gcm16-prfsha512-prfsha384-ecp256".parse().unwrap(),
            ]
            .into()
        },
        |b| b.proposals = vec![both.parse().unwrap()].into(),
    );
    pair.connect();
    let first = suite(&pair);
    pair.b.policy.connections[0].proposals =
        vec!["aes128gcm16-prfsha512-prfsha384-ecp256".parse().unwrap()].into();
    rekey_ike(&mut pair, false);
    let second = suite(&pair);
    assert_eq!((second.prf, second.group), (first.prf, Group::Ecp256));
    assert_eq!(ups(&pair), 1);

    let other = "aes256gcm16-prfsha512-x25519";
    for end in [&mut pair.a, &mut pair.b] {
        end.policy.connections[0].proposals = vec![other.parse().unwrap()].into();
    }
    rekey_ike(&mut pair, false);
    pair.pass(secs(10));
    pair.check_agreement();
    assert_ne!(suite(&pair).prf, first.prf);
    assert_eq!(ups(&pair), 2);
}

/// One end leaves PFS open, and the other either requires it or has none. Both can rekey.
#[test]
fn a_key_exchange_is_up_to_the_end_that_says_something_of_it() {
    for (theirs, group) in [
        ("aes256gcm16-ecp256", Some(Group::Ecp256)),
        ("aes256gcm16-modp3072-noesn", Some(Group::Modp3072)),
        ("aes256gcm16-x25519-ke1_mlkem768", Some(Group::Curve25519)),
        ("aes256gcm16-noesn", None),
    ] {
        for a_insists in [true, false] {
            let default = |c: &mut Connection| {
                c.proposals = default_ike().into();
                c.children[0].esp_proposals = default_esp().into();
            };
            let insists = |c: &mut Connection| {
                default(c);
                esp(&[theirs])(c);
            };
            let mut pair = match a_insists {
                true => Pair::with(insists, default),
                false => Pair::with(default, insists),
            };
            pair.connect();
            for b in [false, true, false, true] {
                rekey_child(&mut pair, b);
                // A rekey without PFS is soon followed by one with it.
                pair.pass(secs(10));
                pair.check_agreement();
                let chosen = pair.a.children()[0].suite.group;
                assert_eq!(chosen, group, "{theirs}, a insists: {a_insists}, by b: {b}");
            }
            rekey_ike(&mut pair, true);
            rekey_child(&mut pair, a_insists);
            assert_eq!(ups(&pair), 1);
        }
    }
}

/// Once the PFS setting is negotiated, no further attempts are refused.
#[test]
fn what_was_agreed_on_is_asked_for_first() {
    let mut pair = Pair::with(
        |a| {
            a.proposals = default_ike().into();
            a.children[0].esp_proposals = default_esp().into();
        },
        |b| {
            b.proposals = default_ike().into();
            esp(&["aes256gcm16-ecp384"])(b);
        },
    );
    pair.connect();
    let mut asked = Vec::new();
    for _ in 0..3 {
        let before = pair.sent.len();
        rekey_child(&mut pair, false);
        let is_asked = |p: &&Packet| p.to_b && p.exchange() == ExchangeType::CREATE_CHILD_SA;
        asked.push(pair.sent[before..].iter().filter(is_asked).count());
        pair.pass(secs(10));
    }
    assert_eq!(asked, [1, 1, 1]);
    assert_eq!(pair.a.children()[0].suite.group, Some(Group::Ecp384));
    assert!(failures(&pair).is_empty(), "{:?}", failures(&pair));
}

/// One end lists a PFS group and the other does no PFS, in either role. Both can rekey, and the IKE
/// SA is rekeyed instead for every second Child SA.
#[test]
fn a_peer_without_key_exchanges_has_them_with_the_ike_sa() {
    for a_demands in [true, false] {
        let demands = esp(&["aes256gcm16-x25519-ke1_mlkem768"]);
        let has_none = |c: &mut Connection| c.children[0].esp_proposals = default_esp().into();
        let mut pair = match a_demands {
            true => Pair::with(demands, has_none),
            false => Pair::with(has_none, demands),
        };
        pair.end(a_demands).grants = Grants::Plain;
        pair.connect();
        let mut all = BTreeSet::from([pair.a.established().id]);
        for b in [false, true, false, true] {
            rekey_child(&mut pair, b);
            pair.pass(secs(10));
            pair.check_agreement();
            all.insert(pair.a.established().id);
            let child = &pair.a.children()[0];
            let spi = child.spi_in;
            let group = child.suite.group;
            assert_eq!(group, None);
            // No further rekeys follow.
            pair.pass(secs(100));
            assert_eq!(pair.a.children()[0].spi_in, spi);
        }
        assert!(all.len() >= 3, "a: {a_demands}, {all:?}");
        assert_eq!(ups(&pair), 1);
    }
}

/// If the peer refuses both PFS and IKE rekeys, there is no retry loop.
#[test]
fn what_cannot_be_made_up_for_is_let_be() {
    let mut pair = Pair::with(
        |a| {
            a.children[0].esp_proposals = default_esp().into();
            times(&mut a.children[0]);
        },
        |_| {},
    );
    pair.a.grants = Grants::Plain;
    pair.connect();
    pair.a.policy.connections[0].proposals =
        vec!["aes128gcm16-prfsha384-modp3072".parse().unwrap()].into();
    pass_without_a_gap(&mut pair, 200);
    assert_eq!(ups(&pair), 1);
    assert!(failures(&pair).len() < 50, "{:?}", failures(&pair));
}

/// SAs without a lifetime cause no reauthentication loop, even though the second Child SA would
/// lack PFS each time.
#[test]
fn what_has_no_end_stays_without_another_key_exchange() {
    let mut pair = Pair::with(with_more, |b| {
        b.children[0].esp_proposals = default_esp().into();
        with_more(b);
    });
    pair.b.grants = Grants::Children;
    pair.connect();
    pair.command(false, SaCommand::CreateChild("more".into()));
    pair.settle();
    pair.pass(secs(60));
    pair.check_agreement();
    assert_eq!((ups(&pair), pair.a.children().len()), (1, 2));
}

/// Each names a group that the other does not.
#[test]
fn another_key_exchange_is_better_than_none() {
    let mut pair = Pair::with(esp(&["aes256gcm16-x25519"]), esp(&["aes256gcm16-ecp384"]));
    pair.connect();
    for (b, expected) in [(false, Group::Curve25519), (true, Group::Ecp384)] {
        let ike = pair.a.established().id;
        rekey_child(&mut pair, b);
        assert_eq!(pair.a.children()[0].suite.group, Some(expected));
        pair.pass(secs(20));
        assert_eq!(pair.a.established().id, ike, "nothing is to be made up for");
    }
    assert!(failures(&pair).is_empty(), "{:?}", failures(&pair));
}

/// The ends share a group but disagree on an additional key exchange. Negotiation still terminates.
#[test]
fn who_differs_only_about_additional_key_exchanges_rekeys_all_the_same() {
    for b in [false, true] {
        let demands = esp(&["aes256gcm16-x25519-ke1_mlkem768"]);
        let mut pair = Pair::with(demands, esp(&["aes256gcm16-x25519"]));
        pair.connect();
        rekey_child(&mut pair, b);
        pair.pass(secs(20));
        pair.check_agreement();
        let group = pair.a.children()[0].suite.group;
        assert_eq!(group, Some(Group::Curve25519), "by b: {b}");
        assert_eq!(ups(&pair), 1);
    }
}

/// The IKE SA's group is tried first, since some peers refuse others without suggesting their own.
#[test]
fn a_key_exchange_begins_with_the_group_in_use() {
    let mut pair = Pair::with(
        |a| {
            a.proposals = default_ike().into();
            esp(&["aes256gcm16-x25519-ecp256-modp2048"])(a);
        },
        |b| {
            b.proposals = vec!["aes256gcm16-prfsha384-modp2048".parse().unwrap()].into();
            esp(&["aes256gcm16-modp2048-x25519"])(b);
        },
    );
    pair.connect();
    rekey_child(&mut pair, false);
    assert_eq!(pair.a.children()[0].suite.group, Some(Group::Modp2048));
}

/// The default lifetimes, in seconds instead of minutes.
fn times(c: &mut ChildConfig) {
    (c.rekey_time, c.life_time) = (secs(60), secs(66));
}

/// Lets time pass second by second; both ends can send and receive at any time.
fn pass_without_a_gap(pair: &mut Pair, seconds: u64) {
    for second in 0..seconds {
        pair.pass(secs(1));
        let common = pair
            .a
            .plane
            .values()
            .any(|c| pair.b.plane.contains_key(&c.spi_out));
        assert!(common, "no Child SA after {second} s: {:?}", pair.a.events);
    }
}

/// A pair in which `b` creates Child SAs only in IKE_AUTH.
fn incompatible() -> Pair {
    let mut pair = Pair::with(
        |a| {
            a.children[0].esp_proposals = default_esp().into();
            times(&mut a.children[0]);
        },
        |_| {},
    );
    pair.b.grants = Grants::Nothing;
    pair
}

#[test]
fn where_nothing_is_rekeyed_a_new_authentication_comes_before_the_end() {
    let mut pair = incompatible();
    pair.connect();
    pass_without_a_gap(&mut pair, 200);
    pair.check_agreement();
    assert_eq!(ups(&pair), 4, "every 63 s");
    // There is no retry loop.
    assert!(failures(&pair).len() < 25, "{:?}", failures(&pair));
}

/// A peer that initiated the IKE SA may rekey at any time, and nothing expires before it does.
#[test]
fn a_peer_that_refuses_our_rekeys_is_left_to_begin_them() {
    let mut pair = Pair::with(
        |_| {},
        |b| {
            b.children[0].esp_proposals = default_esp().into();
            times(&mut b.children[0]);
        },
    );
    pair.a.grants = Grants::Nothing;
    pair.connect();
    let spi = pair.a.children()[0].spi_in;
    pass_without_a_gap(&mut pair, 300);
    assert_eq!(pair.a.children()[0].spi_in, spi);
    assert_eq!(ups(&pair), 1);
    assert!(failures(&pair).len() < 30, "{:?}", failures(&pair));
    // Now the peer rekeys.
    rekey_child(&mut pair, false);
}

/// A refused Child SA is created with a new IKE SA.
#[test]
fn a_child_sa_that_cannot_be_had_comes_with_a_new_ike_sa() {
    let mut pair = incompatible();
    pair.connect();
    let spi = pair.a.children()[0].spi_in;
    pair.command(false, SaCommand::DeleteChild(spi));
    pair.settle();
    assert!(pair.a.children().is_empty());
    pair.command(false, SaCommand::CreateChild("net".into()));
    pair.settle();
    pair.pass(secs(10));
    pair.check_agreement();
    assert_eq!((ups(&pair), pair.a.children().len()), (2, 1));
}

/// Adds a second child, for other networks.
fn with_more(c: &mut Connection) {
    let mut second = c.children[0].clone();
    second.name = "more".into();
    for ts in [&mut second.local_ts, &mut second.remote_ts] {
        let n = if ts[0].to_string().starts_with("10.1.") {
            3
        } else {
            4
        };
        *ts = vec![format!("10.{n}.0.0/16").parse().unwrap()];
    }
    c.children.push(second);
}

/// The first Child SA stays on the old IKE SA, since the new one could not create it.
#[test]
fn a_second_one_comes_beside_the_first() {
    let mut pair = incompatible();
    with_more(&mut pair.a.policy.connections[0]);
    with_more(&mut pair.b.policy.connections[0]);
    pair.connect();
    let first = pair.a.children()[0].spi_in;
    pair.command(false, SaCommand::CreateChild("more".into()));
    pair.settle();
    pair.pass(secs(10));
    let mut names: Vec<_> = pair.b.plane.values().map(|c| c.name.clone()).collect();
    names.sort();
    assert_eq!(names, ["more", "net"]);
    assert!(pair.a.plane.contains_key(&first));
    let succeeds = |r: &&crate::record::Record| r.succeeds.is_some();
    assert_eq!(pair.a.committed.values().filter(succeeds).count(), 0);
}

/// A network added to both policies takes effect at the next rekey.
#[test]
fn a_network_that_was_added_comes_with_the_next_rekey() {
    for b in [false, true] {
        let mut pair = Pair::new();
        pair.connect();
        for (end, ours) in [(&mut pair.a, true), (&mut pair.b, false)] {
            let child = &mut end.policy.connections[0].children[0];
            let of_b = if ours {
                &mut child.remote_ts
            } else {
                &mut child.local_ts
            };
            of_b.push("10.7.0.0/16".parse().unwrap());
        }
        rekey_child(&mut pair, b);
        assert_eq!(pair.a.children()[0].remote_ts.len(), 2, "by b: {b}");
    }
}

/// If a volume-triggered rekey is refused, the original initiator reauthenticates as for a timed
/// one, but without waiting.
#[test]
fn what_is_due_by_volume_comes_with_a_new_authentication_too() {
    for of_ike in [false, true] {
        for b in [false, true] {
            let mut pair = Pair::new();
            pair.end(!b).grants = Grants::Nothing;
            pair.connect();
            let spi = pair.end(b).children()[0].spi_in;
            let what = (!of_ike).then_some(spi);
            // The command is repeated while the limit is exceeded.
            pair.command(b, SaCommand::VolumeLimit(what));
            pair.command(b, SaCommand::VolumeLimit(what));
            pair.settle();
            pass_without_a_gap(&mut pair, 30);
            pair.check_agreement();
            assert_eq!(ups(&pair), 2, "by b: {b}, IKE: {of_ike}");
            assert_ne!(pair.end(b).children()[0].spi_in, spi);
            assert!(failures(&pair).len() < 10, "{:?}", failures(&pair));
        }
    }
}

/// If the peer accepts, a normal rekey takes place.
#[test]
fn what_is_due_by_volume_is_rekeyed() {
    for b in [false, true] {
        let mut pair = Pair::new();
        pair.connect();
        let spi = pair.a.children()[0].spi_in;
        let ike = pair.a.established().id;
        let ours = pair.end(b).children()[0].spi_in;
        pair.command(b, SaCommand::VolumeLimit(Some(ours)));
        pair.settle();
        pair.pass(secs(2));
        assert_ne!(pair.a.children()[0].spi_in, spi);
        assert_eq!(pair.a.established().id, ike);
        pair.command(b, SaCommand::VolumeLimit(None));
        pair.settle();
        pair.pass(secs(2));
        pair.check_agreement();
        assert_ne!(pair.a.established().id, ike);
        assert_eq!(ups(&pair), 1);
    }
}
