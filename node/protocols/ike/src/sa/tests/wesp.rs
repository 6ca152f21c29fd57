//! Wrapped ESP: negotiation, refusal, rekeys and takeovers.

use super::{
    bench::Pair, certificates::failures, suites::rekey_everything, takeover::kill_everywhere_in,
};
use crate::{
    policy::{Childless, Connection, Wesp},
    sa::{Failure, SaCommand, agenda::OVERLAP},
    wire::NotifyType,
};

fn pair(initiator: Wesp, responder: Wesp, childless: Childless) -> Pair {
    let with = |wesp| {
        move |c: &mut Connection| {
            c.childless = childless;
            c.children[0].wesp = wesp;
            c.children[0].esp_proposals =
                vec!["aes128gmac-x25519-ke1_mlkem768".parse().unwrap()].into();
        }
    };
    Pair::with(with(initiator), with(responder))
}

/// Whether each Child SA is wrapped, at the initiator and then at the responder.
fn wrapped(pair: &Pair) -> Vec<bool> {
    let all = pair.a.children().iter().chain(pair.b.children());
    all.map(|child| child.suite.wesp).collect()
}

fn rekey(pair: &mut Pair) {
    let spi = pair.a.children()[0].spi_in;
    pair.command(false, SaCommand::RekeyChild(spi));
}

#[test]
fn it_is_used_if_both_want_it_and_outlasts_rekeys() {
    for childless in [Childless::Allow, Childless::Prefer] {
        for (a, b, expected) in [
            (Wesp::Yes, Wesp::Require, true),
            (Wesp::Require, Wesp::Yes, true),
            (Wesp::Yes, Wesp::No, false),
            (Wesp::No, Wesp::Yes, false),
        ] {
            let mut pair = pair(a, b, childless);
            pair.connect();
            assert_eq!(wrapped(&pair), [expected; 2], "{a:?} to {b:?}");
            rekey_everything(&mut pair);
            assert_eq!(wrapped(&pair), [expected; 2], "{a:?} to {b:?}");
        }
    }
}

#[test]
fn who_requires_it_has_no_child_sa_without_it() {
    for childless in [Childless::Allow, Childless::Prefer] {
        let settled = |a, b| {
            let mut pair = pair(a, b, childless);
            for end in [&mut pair.a, &mut pair.b] {
                let proposals = &mut end.policy.connections[0].children[0].esp_proposals;
                *proposals = vec!["aes128gmac".parse().unwrap()].into();
            }
            pair.start();
            pair.settle();
            assert!(pair.a.plane.is_empty() && pair.b.plane.is_empty());
            pair
        };
        let declined = settled(Wesp::Require, Wesp::No);
        assert!(failures(&declined.a.events).contains(&&Failure::NoWesp));
        let not_asked = settled(Wesp::No, Wesp::Require);
        assert!(failures(&not_asked.b.events).contains(&&Failure::NoWesp));
        let refused = Failure::PeerRefused(NotifyType::NO_PROPOSAL_CHOSEN);
        assert!(failures(&not_asked.a.events).contains(&&refused));
    }
}

#[test]
fn a_rekey_follows_a_changed_policy() {
    let mut pair = pair(Wesp::Yes, Wesp::No, Childless::Allow);
    pair.connect();
    for (wesp, expected) in [(Wesp::Yes, true), (Wesp::No, false)] {
        pair.b.policy.connections[0].children[0].wesp = wesp;
        rekey(&mut pair);
        pair.settle();
        pair.pass(OVERLAP);
        assert_eq!(wrapped(&pair), [expected; 2]);
    }
}

#[test]
fn whoever_takes_over_goes_on_with_it() {
    let make = || pair(Wesp::Require, Wesp::Require, Childless::Allow);
    kill_everywhere_in(make, rekey, 1);
    let mut pair = make();
    pair.connect();
    let now = pair.now;
    pair.b.take_over(now);
    assert!(pair.b.plane[&pair.b.children()[0].spi_in].suite.wesp);
}
