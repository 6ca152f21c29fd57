//! Redirects (RFC 5685). `b` has several addresses, and plays the gateway at each of them.

use super::{
    bench::{Packet, Pair},
    certificates::{self, failures},
};
use crate::{
    identity::IdPattern,
    policy::{EnableTcp, RedirectPolicy},
    record::{CloseReason, Phase, RedirectSupport},
    sa::{
        BadRedirect, Displaced, Failure, IkeEvent, NotRedirectable, SaCommand,
        context::{find_notify, notify},
        init::reply_to,
        redirect_init,
    },
    signature::KeyKind,
    wire::{ExchangeType, GatewayIdentity, HEADER_LEN, Message, NotifyType},
};
use evergate_model::Secret;
use std::{net::IpAddr, time::Duration};

const CLIENT: &str = "192.0.2.1";
const FIRST: &str = "192.0.2.2";
const OTHER: &str = "192.0.2.3";
const OTHER_V6: &str = "2001:db8::3";
const NAME: &str = "other.test";
const DEAD: &str = "192.0.2.99";

/// The ways to redirect a client. Each leaves the next message on the wire.
const PLACES: [fn(&mut Pair, &str); 4] = [in_init, in_auth, after_auth, when_established];

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn gateway(text: &str) -> GatewayIdentity {
    GatewayIdentity::from_text(text).unwrap()
}

fn pass(pair: &mut Pair, seconds: u64) {
    pair.settle();
    pair.pass(Duration::from_secs(seconds));
}

fn pair() -> Pair {
    with_gateways(Pair::new())
}

fn with_gateways(mut pair: Pair) -> Pair {
    let connection = &mut pair.b.policy.connections[0];
    connection.local_addrs.clear();
    connection.remote_addrs.clear();
    pair.b.addresses = [FIRST, OTHER, OTHER_V6].map(ip).into();
    pair.a.addresses = vec![ip("2001:db8::1")];
    pair.a.finds = vec![(ip("2001:db8::1"), ip(OTHER_V6))];
    pair
}

/// Answers the first message on the wire with a redirect.
fn bounce(pair: &mut Pair, to: &str) {
    let request = pair.wire.pop_front().unwrap();
    let response = redirect_init(&request.bytes, || Some(gateway(to)));
    pair.transmit(true, response.unwrap());
}

/// Delivers a redirect from where the client's first message went, with data made from its nonce.
fn forge(pair: &mut Pair, data: impl Fn(&[u8]) -> Vec<u8>) {
    let record = pair.a.committed.values().next().unwrap();
    let Phase::InitSent(init) = &record.phase else {
        panic!("{record:?}")
    };
    let request = Message::parse(&record.outbound.pending[0].datagrams[0]).unwrap();
    let bytes = reply_to(
        request.header,
        &[notify(NotifyType::REDIRECT, data(&init.nonce))],
    );
    pair.b.address = record.path.remote;
    pair.deliver(&Packet { to_b: false, bytes });
}

fn in_init(pair: &mut Pair, to: &str) {
    pair.start();
    bounce(pair, to);
}

fn in_auth(pair: &mut Pair, to: &str) {
    pair.b.policy.connections[0].redirect_in_auth = true;
    after_auth(pair, to);
}

fn after_auth(pair: &mut Pair, to: &str) {
    let connections = &mut pair.b.policy.connections;
    connections.push(connections[0].clone());
    connections[1].name = "others".into();
    connections[0].redirect = RedirectPolicy::Outside(gateway(to));
    pair.b.places_at = Some(gateway(to));
    pair.start();
}

fn when_established(pair: &mut Pair, to: &str) {
    pair.connect();
    ask(pair, to);
}

fn ask(pair: &mut Pair, to: &str) {
    pair.command(true, SaCommand::Redirect(gateway(to)));
}

/// Both ends have exactly one tunnel, at this address of the gateway.
#[track_caller]
fn is_at(pair: &Pair, address: &str) {
    pair.check_agreement();
    assert_eq!(pair.a.children().len(), 1);
    assert_eq!(pair.a.established().path.remote.ip(), ip(address));
}

#[test]
fn each_kind_of_identity_is_followed_in_each_place() {
    for redirect in PLACES {
        for (to, address) in [(OTHER, OTHER), (OTHER_V6, OTHER_V6), (NAME, OTHER_V6)] {
            let signing = certificates::pair(KeyKind::Ed25519, KeyKind::Ed25519);
            for mut pair in [pair(), with_gateways(signing)] {
                redirect(&mut pair, to);
                pass(&mut pair, 1);
                is_at(&pair, address);
                assert_eq!(
                    pair.b.established().redirect.support,
                    RedirectSupport::Redirected
                );
                assert!(failures(&pair.a.events).is_empty(), "{:?}", pair.a.events);
            }
        }
    }
}

#[test]
fn a_redirected_client_says_from_where_and_is_not_sent_on() {
    let mut pair = pair();
    in_init(&mut pair, OTHER);
    pair.settle();
    assert_eq!(
        Message::parse(&pair.sent[1].bytes)
            .unwrap()
            .header
            .responder_spi,
        0
    );
    let again = &pair.sent[2].bytes;
    let payloads = Message::parse(again).unwrap().payloads;
    let from = find_notify(&payloads, NotifyType::REDIRECTED_FROM).unwrap();
    assert_eq!(from.data, [1, 4, 192, 0, 2, 2]);
    assert_eq!(redirect_init(again, || Some(gateway(FIRST))), None);
}

#[test]
fn a_redirect_is_never_longer_than_the_request() {
    let mut pair = pair();
    pair.start();
    let long = "a.".repeat(126) + "a";
    assert_eq!(
        redirect_init(&pair.sent[0].bytes, || Some(gateway(&long))),
        None
    );
}

#[test]
fn a_broken_first_message_is_not_redirected() {
    let mut pair = pair();
    pair.start();
    let whole = &pair.sent[0].bytes;
    for length in HEADER_LEN..whole.len() + 8 {
        let mut request = whole.clone();
        request.resize(length, 0);
        request[24..HEADER_LEN].copy_from_slice(&u32::try_from(length).unwrap().to_be_bytes());
        let response = redirect_init(&request, || Some(gateway(OTHER)));
        assert_eq!(response.is_some(), length == whole.len());
    }
}

#[test]
fn a_peer_without_support_is_never_redirected() {
    let mut pair = pair();
    pair.a.policy.connections[0].follow_redirects = false;
    in_auth(&mut pair, OTHER);
    assert_eq!(
        redirect_init(&pair.sent[0].bytes, || Some(gateway(OTHER))),
        None
    );
    pair.settle();
    ask(&mut pair, OTHER);
    assert!(pair.wire.is_empty());
    assert_eq!(
        failures(&pair.b.events),
        [&NotRedirectable::Unsupported.into()]
    );
    is_at(&pair, FIRST);
}

#[test]
fn a_bad_redirect_in_the_clear_changes_nothing() {
    type Data = fn(&[u8]) -> Vec<u8>;
    let cases: [(BadRedirect, Data); 7] = [
        (BadRedirect::Unasked, |nonce| gateway(OTHER).emit(nonce)),
        (BadRedirect::Nonce, |_| gateway(OTHER).emit(&[])),
        (BadRedirect::Nonce, |_| gateway(OTHER).emit(&[7; 32])),
        (BadRedirect::Nonce, |nonce| {
            gateway(OTHER).emit(&nonce[..16])
        }),
        (BadRedirect::Circular, |nonce| gateway(CLIENT).emit(nonce)),
        (BadRedirect::Circular, |nonce| gateway(FIRST).emit(nonce)),
        (BadRedirect::Malformed, |nonce| [&[9, 0], nonce].concat()),
    ];
    for (why, data) in cases {
        let mut pair = pair();
        pair.a.policy.connections[0].follow_redirects = why != BadRedirect::Unasked;
        pair.start();
        let before = pair.a.committed.clone();
        forge(&mut pair, data);
        assert_eq!(pair.a.committed, before);
        assert_eq!(pair.a.events, [IkeEvent::Ignored { what: why.into() }]);
        pair.settle();
        is_at(&pair, FIRST);
    }
}

#[test]
fn a_loop_ends_after_five_redirects_despite_takeovers() {
    let mut pair = pair();
    pair.start();
    for to in [OTHER, FIRST].repeat(3) {
        forge(&mut pair, |nonce| gateway(to).emit(nonce));
        pair.a.take_over(pair.now);
    }
    let followed = |e: &&IkeEvent| matches!(e, IkeEvent::RedirectFollowed { .. });
    assert_eq!(pair.a.events.iter().filter(followed).count(), 5);
    // The previous gateway has one last chance to serve the client.
    forge(&mut pair, |nonce| gateway(OTHER).emit(nonce));
    assert_eq!(failures(&pair.a.events), [&BadRedirect::Loop.into()]);
    assert!(pair.a.committed.is_empty());
}

#[test]
fn the_limit_spans_established_sas_and_ends_with_its_period() {
    let mut pair = pair();
    pair.connect();
    for to in [OTHER, FIRST].repeat(3) {
        ask(&mut pair, to);
        pass(&mut pair, 10);
    }
    is_at(&pair, OTHER);
    assert_eq!(failures(&pair.a.events), [&BadRedirect::Loop.into()]);
    pass(&mut pair, 240);
    ask(&mut pair, FIRST);
    pass(&mut pair, 10);
    is_at(&pair, FIRST);
}

#[test]
fn a_new_peer_returns_from_a_dead_gateway() {
    let mut pair = pair();
    in_init(&mut pair, DEAD);
    pass(&mut pair, 15);
    is_at(&pair, FIRST);
}

#[test]
fn by_default_a_peer_pinned_by_identity_is_served_first() {
    let mut pair = pair();
    after_auth(&mut pair, DEAD);
    pass(&mut pair, 60);
    assert!(pair.sent_to(ip(DEAD)) > 0);
    is_at(&pair, FIRST);
}

#[test]
fn a_name_that_leads_nowhere_ends_the_setup() {
    for redirect in [in_init, in_auth] {
        let mut pair = pair();
        pair.a.finds = ["127.0.0.1", CLIENT, FIRST]
            .map(|to| (ip(CLIENT), ip(to)))
            .into();
        redirect(&mut pair, NAME);
        pair.settle();
        assert_eq!(failures(&pair.a.events), [&BadRedirect::Unreachable.into()]);
        assert!(pair.a.committed.is_empty());
        assert!(
            pair.b
                .committed
                .values()
                .all(|r| matches!(r.phase, Phase::Closed(_)))
        );
    }
}

#[test]
fn an_established_client_stays_if_it_cannot_follow() {
    let cases = [
        (DEAD, Failure::NotRedirected),
        (NAME, BadRedirect::Unreachable.into()),
        (CLIENT, BadRedirect::Circular.into()),
    ];
    for (to, failure) in cases {
        let mut pair = pair();
        pair.a.policy.connections[0].enable_tcp = EnableTcp::Fallback;
        pair.a.finds.clear();
        when_established(&mut pair, to);
        let before = pair.a.children().to_vec();
        pass(&mut pair, 20);
        assert_eq!(failures(&pair.a.events).last(), Some(&&failure));
        ask(&mut pair, OTHER);
        assert_eq!(failures(&pair.b.events), [&NotRedirectable::Recent.into()]);
        pass(&mut pair, 600);
        assert_eq!(pair.a.children(), before);
        ask(&mut pair, OTHER);
        pass(&mut pair, 10);
        is_at(&pair, OTHER);
    }
}

#[test]
fn the_new_tunnel_is_made_before_the_old_one_is_broken() {
    let mut pair = pair();
    when_established(&mut pair, OTHER);
    pass(&mut pair, 0);
    assert_eq!((pair.a.plane.len(), pair.b.plane.len()), (2, 2));
    pass(&mut pair, 1);
    is_at(&pair, OTHER);
    let closed = IkeEvent::IkeClosed {
        reason: CloseReason::Redirected,
    };
    assert!(pair.a.events.contains(&closed) && pair.b.events.contains(&closed));
}

#[test]
fn a_takeover_of_either_end_at_any_point_leaves_one_tunnel() {
    for redirect in [in_auth, after_auth, when_established] {
        for (at_b, lost) in [(false, false), (false, true), (true, false), (true, true)] {
            for delivered in 0..12 {
                let mut pair = pair();
                redirect(&mut pair, OTHER);
                let now = pair.now;
                for _ in 0..delivered {
                    match pair.wire.pop_front() {
                        Some(packet) => pair.deliver(&packet),
                        None => pair.wake(now),
                    }
                }
                pair.wire.retain(|_| !lost);
                pair.end(at_b).take_over(now);
                pass(&mut pair, 400);
                is_at(&pair, OTHER);
            }
        }
    }
}

#[test]
fn a_successor_looks_the_name_up_again() {
    for redirect in [in_auth, when_established] {
        let mut pair = pair();
        pair.a.answers = false;
        redirect(&mut pair, NAME);
        pass(&mut pair, 5);
        assert_eq!(pair.a.questions.len(), 1);
        pair.a.answers = true;
        pair.a.take_over(pair.now);
        pass(&mut pair, 10);
        is_at(&pair, OTHER_V6);
    }
}

#[test]
fn a_redirect_survives_a_crossing_rekey() {
    let mut pair = pair();
    when_established(&mut pair, OTHER);
    pair.command(false, SaCommand::RekeyIke);
    pass(&mut pair, 10);
    is_at(&pair, OTHER);
}

#[test]
fn only_the_original_responder_redirects_also_after_its_rekey() {
    let mut pair = pair();
    pair.connect();
    pair.command(true, SaCommand::RekeyIke);
    pass(&mut pair, 10);
    pair.command(false, SaCommand::Redirect(gateway(DEAD)));
    assert_eq!(
        failures(&pair.a.events),
        [&NotRedirectable::Initiated.into()]
    );
    ask(&mut pair, OTHER);
    pass(&mut pair, 10);
    is_at(&pair, OTHER);
}

#[test]
fn a_gateway_does_not_follow_its_client() {
    let mut pair = pair();
    pair.connect();
    for record in pair.a.committed.values_mut() {
        if let Phase::Established(e) = &mut record.phase {
            e.initiated = false;
        }
    }
    pair.a.take_over(pair.now);
    pair.command(false, SaCommand::Redirect(gateway(DEAD)));
    pass(&mut pair, 10);
    assert_eq!(failures(&pair.b.events), [&BadRedirect::Unasked.into()]);
    is_at(&pair, FIRST);
}

#[test]
fn a_peer_redirected_in_ike_auth_gets_nothing_here() {
    let mut pair = pair();
    in_auth(&mut pair, OTHER);
    // A client that announces support, and then ignores the redirect.
    for record in pair.a.committed.values_mut() {
        record.redirect.support = RedirectSupport::None;
    }
    pair.a.take_over(pair.now);
    pair.settle();
    pair.command(false, SaCommand::CreateChild("net".into()));
    pair.settle_if(|packet| packet.exchange() == ExchangeType::CREATE_CHILD_SA);
    assert!(
        failures(&pair.a.events).contains(&&Failure::PeerRefused(NotifyType::NO_ADDITIONAL_SAS))
    );
    assert!(pair.b.plane.is_empty());
    assert_eq!(pair.b.established().identities(), None);
}

#[test]
fn a_redirect_in_ike_auth_needs_both_ends_verified() {
    let mut untrusted = pair();
    untrusted.a.policy.secrets[0].secret = Secret::new(b"wrong".to_vec());
    in_auth(&mut untrusted, OTHER);
    untrusted.settle();
    let is_sent = |e: &IkeEvent| matches!(e, IkeEvent::RedirectSent { .. });
    assert!(!untrusted.b.events.iter().any(is_sent));

    let mut impostor = pair();
    impostor.a.policy.connections[0].remote_id = "*.example".parse().unwrap();
    in_auth(&mut impostor, OTHER);
    impostor.settle();
    assert!(impostor.b.events.iter().any(is_sent));
    assert_eq!(impostor.sent_to(ip(OTHER)), 0);
}

#[test]
fn a_redirect_changes_neither_keys_nor_selectors() {
    let mut by_address = pair();
    by_address.a.policy.connections[0].remote_id = IdPattern::Any;
    let mut other = by_address.a.policy.secrets[0].clone();
    other.ids = vec![OTHER.parse().unwrap()];
    other.secret = Secret::new(b"of another connection".to_vec());
    by_address.a.policy.secrets.push(other);
    in_init(&mut by_address, OTHER);
    by_address.settle();
    is_at(&by_address, OTHER);

    let mut to_host = pair();
    to_host.a.policy.connections[0].children[0].remote_ts = vec!["dynamic".parse().unwrap()];
    to_host.start();
    assert_eq!(
        redirect_init(&to_host.sent[0].bytes, || Some(gateway(OTHER))),
        None
    );
}

#[test]
fn a_peer_that_wakes_up_gets_one_redirect_however_often_we_were_told() {
    let mut pair = pair();
    when_established(&mut pair, OTHER);
    pair.a.dead = true;
    pass(&mut pair, 40);
    let allowed = pair.b.established().check_redirectable(pair.now);
    assert_eq!(allowed, Err(NotRedirectable::Recent));
    ask(&mut pair, OTHER_V6);
    pair.a.dead = false;
    pass(&mut pair, 60);
    assert_eq!(failures(&pair.b.events), [&NotRedirectable::Recent.into()]);
    is_at(&pair, OTHER);
}

#[test]
fn names_that_lead_nowhere_count_towards_the_limit() {
    let mut pair = pair();
    pair.a.finds.clear();
    pair.connect();
    for _ in 0..6 {
        ask(&mut pair, NAME);
        pass(&mut pair, 31);
    }
    assert_eq!(failures(&pair.a.events)[5], &BadRedirect::Loop.into());
}

#[test]
fn the_next_configured_address_has_its_own_key_after_a_failed_redirect() {
    let mut pair = pair();
    let connection = &mut pair.a.policy.connections[0];
    connection.remote_id = IdPattern::Any;
    connection.remote_addrs = vec![ip(FIRST).into(), ip(OTHER).into()];
    let mut first = pair.a.policy.secrets[0].clone();
    first.ids = vec![FIRST.parse().unwrap()];
    first.secret = Secret::new(b"of the first gateway".to_vec());
    pair.a.policy.secrets.push(first);
    pair.start_with(&[FIRST, OTHER].map(|to| (ip(CLIENT), ip(to))));
    bounce(&mut pair, DEAD);
    pair.settle();
    pair.b.address.set_ip(ip(OTHER));
    pair.b.addresses.clear();
    pass(&mut pair, 60);
    is_at(&pair, OTHER);
}

#[test]
fn repeated_news_from_another_gateway_does_not_put_off_the_deletion() {
    let mut pair = pair();
    pair.connect();
    for _ in 0..2 {
        pair.command(
            true,
            SaCommand::End(Displaced::DeleteLater.deadline(pair.now)),
        );
        pass(&mut pair, 6);
    }
    assert!(pair.b.plane.is_empty());
}
