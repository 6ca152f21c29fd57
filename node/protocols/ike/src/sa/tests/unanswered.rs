//! Local failures do not reject the peer: it gets no response, retransmits, and is served once the
//! problem clears.

use super::{
    bench::Pair,
    certificates::{self, failures},
};
use crate::{
    certificate::CertificateError,
    identity::Identity,
    policy::Pool,
    sa::{Failure, Input, NoAddress, Question},
    signature::KeyKind,
};
use std::time::Duration;

fn pass(pair: &mut Pair, seconds: u64) {
    pair.pass(Duration::from_secs(seconds));
}

/// The failures reported by the responder.
fn warnings(pair: &Pair) -> Vec<&Failure> {
    failures(&pair.b.events)
}

/// Asserts that the initiator saw no failure and got its Child SA.
fn is_served(pair: &Pair) {
    pair.check_agreement();
    assert_eq!(pair.a.children().len(), 1);
    assert!(failures(&pair.a.events).is_empty());
    assert_eq!(warnings(pair).len(), 1, "it is said once");
}

#[test]
fn a_pool_without_room() {
    let mut pair = Pair::with(
        |a| a.vips = vec!["0.0.0.0".parse().unwrap()],
        |b| b.pools = vec!["p".into()],
    );
    let address = "10.1.0.9".parse().unwrap();
    pair.b.policy.pools = vec![Pool::new("p", address, address)];
    pair.start();
    pair.settle();
    let id = *pair.b.sas.keys().next().unwrap();
    // Fail each retransmission. The intervals grow beyond the usual half-open timeout.
    for seconds in [3, 4, 7, 12, 22, 40] {
        let now = pair.now;
        let full = Input::Addresses(Err(NoAddress));
        assert!(pair.b.step(id, full, now).is_empty(), "it is silent");
        pass(&mut pair, seconds);
    }
    let now = pair.now;
    let leased = Input::Addresses(Ok(vec![address].into()));
    for bytes in pair.b.step(id, leased, now) {
        pair.transmit(true, bytes);
    }
    pair.settle();
    is_served(&pair);
    let peer = Identity::Fqdn("a.test".into());
    assert_eq!(warnings(&pair), [&Failure::NoAddress(peer)]);
}

#[test]
fn a_key_that_cannot_be_used() {
    let mut pair = certificates::pair(KeyKind::P256, KeyKind::P256);
    let keys = std::mem::take(&mut pair.b.keys);
    pair.start();
    pair.settle();
    pass(&mut pair, 10);
    assert_eq!(warnings(&pair), [&Failure::Signing]);
    pair.b.keys = keys;
    pass(&mut pair, 15);
    is_served(&pair);
}

#[test]
fn nobody_says_what_was_revoked() {
    let mut pair = certificates::pair(KeyKind::P256, KeyKind::P256);
    pair.b.answers = false;
    pair.start();
    pair.settle();
    for _ in 0..2 {
        let (id, question) = pair.b.questions.remove(0);
        assert!(matches!(question, Question::Verify(_)));
        let now = pair.now;
        let unknown = CertificateError::RevocationUnknown;
        let answer = pair.b.step(id, Input::Verified(Err(unknown)), now);
        assert!(answer.is_empty(), "it is silent");
        pass(&mut pair, 3);
    }
    let (id, question) = pair.b.questions.remove(0);
    pair.b.answers = true;
    let now = pair.now;
    for bytes in pair.b.answer(id, &question, now) {
        pair.transmit(true, bytes);
    }
    pair.settle();
    is_served(&pair);
}

#[test]
fn a_selector_for_no_address_or_an_old_one_stands_for_the_leased_one() {
    for proposed in ["0.0.0.0/32", "10.99.0.1/32"] {
        let mut pair = Pair::with(
            |a| {
                a.vips = vec!["0.0.0.0".parse().unwrap()];
                a.children[0].local_ts = vec![proposed.parse().unwrap()];
            },
            |b| {
                b.pools = vec!["p".into()];
                b.children[0].remote_ts = vec!["dynamic".parse().unwrap()];
            },
        );
        let address = "10.1.0.9".parse().unwrap();
        pair.b.policy.pools = vec![Pool::new("p", address, address)];
        pair.start();
        pair.settle();
        let id = *pair.b.sas.keys().next().unwrap();
        let now = pair.now;
        let leased = Input::Addresses(Ok(vec![address].into()));
        pair.b.step(id, leased, now);
        assert_eq!(
            pair.b.children()[0].remote_ts[0].start,
            address,
            "{proposed}"
        );
    }
}

#[test]
fn only_an_own_pool_is_to_be_enlarged() {
    let mut pair = Pair::new();
    pair.connect();
    let advice = |pair: &Pair| {
        let record = pair.b.established();
        let failure = Failure::NoAddress(Identity::Fqdn("a.test".into()));
        let diagnosis = failure.diagnose(&pair.b.policy, record.path.ends(), Some(record));
        diagnosis.advice.unwrap()
    };
    assert!(advice(&pair).starts_with("give the connection a pool"));
    pair.b.policy.connections[0].pools = vec!["p".into()];
    assert!(advice(&pair).starts_with("enlarge the pool"));
}
