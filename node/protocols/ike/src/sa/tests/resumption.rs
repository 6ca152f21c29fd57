//! Session resumption (RFC 5723). `a` is the client, `b` the gateway.

use super::{
    bench::{End, Packet, Pair},
    certificates::{self, equip, failures},
    rounds::{self, AuthKind::Psk},
};
use crate::{
    certificate::{CertificateError, testing::root},
    crypto::{self, IkeKeys, NoncesAndSpis},
    identity::IdPattern,
    policy::{
        CrashDetection, DowngradePrevention, EnableTcp, Policy, Ppk, PpkIntermediate, PpkUse,
        RedirectPolicy,
    },
    proposal::parse_ike,
    record::{AnyPhase, Established, HeldTicket},
    sa::{Failure, IkeEvent, SaCommand, TicketError, context::notify, redirect_init},
    signature::KeyKind,
    wire::{ExchangeType, GatewayIdentity, Message, NotifyType, Payload, emit},
};
use evergate_model::{Secret, UnixMillis};
use std::time::Duration;

const RESUME: ExchangeType = ExchangeType::IKE_SESSION_RESUME;
const INIT: ExchangeType = ExchangeType::IKE_SA_INIT;
const AUTH: ExchangeType = ExchangeType::IKE_AUTH;
const HOUR: Duration = Duration::from_secs(3600);

/// Connects two ends that allow resumption, after the same change to both policies.
pub(super) fn connected(mut pair: Pair, change: impl Fn(&mut Policy)) -> Pair {
    for end in [&mut pair.a, &mut pair.b] {
        end.policy.connections[0].session_resumption = true;
        end.tickets.key = Some(Secret::new(vec![9; 32]));
        change(&mut end.policy);
    }
    pair.connect();
    pair
}

fn state(end: &End) -> &Established {
    end.established().phase.established().unwrap()
}

/// Both ends lose the SA, and keep what the replicated state would.
pub(super) fn interrupt(pair: &mut Pair) {
    pair.a.tickets.held = pair.a.established().held_ticket().cloned();
    let proof = state(&pair.b).proof.clone();
    pair.b.tickets.issued = [(pair.b.established().id, proof)].into();
    for end in [&mut pair.a, &mut pair.b] {
        end.committed.clear();
        end.events.clear();
        end.take_over(pair.now);
    }
    pair.sent.clear();
}

fn interrupted(change: impl Fn(&mut Policy)) -> Pair {
    let mut pair = connected(Pair::new(), change);
    interrupt(&mut pair);
    pair
}

fn held(pair: &mut Pair) -> &mut HeldTicket {
    pair.a.tickets.held.as_mut().unwrap()
}

fn requests(pair: &Pair) -> Vec<ExchangeType> {
    let requests = pair.sent.iter().filter(|p| !p.is_response());
    requests.map(Packet::exchange).collect()
}

fn deliver(pair: &mut Pair, messages: usize) {
    for _ in 0..messages {
        let packet = pair.wire.pop_front().unwrap();
        pair.deliver(&packet);
    }
}

#[track_caller]
pub(super) fn resumes(pair: &mut Pair) {
    pair.connect();
    assert_eq!(requests(pair), [RESUME, AUTH], "{:?}", pair.b.events);
    assert!(state(&pair.a).resumed.is_some() && state(&pair.b).resumed.is_some());
}

/// The pending request gets TICKET_NACK, leaves no state, and is followed by a full handshake.
#[track_caller]
fn is_refused(pair: &mut Pair, why: TicketError) {
    deliver(pair, 1);
    assert_eq!(pair.b.refusals, [Failure::Ticket(why)]);
    assert!(pair.b.committed.is_empty());
    pair.settle();
    pair.pass(Duration::from_secs(1));
    pair.check_agreement();
    assert!(state(&pair.b).resumed.is_none());
}

pub(super) fn with_ppk(policy: &mut Policy) {
    let id = b"ppk".to_vec();
    policy.ppks = vec![Ppk {
        name: "ppk".into(),
        ids: vec![id.clone()],
        secret: Secret::new(vec![5; 32]),
    }];
    policy.connections[0].auth.ppk = Some(PpkUse {
        id: Some(id),
        required: true,
        intermediate: PpkIntermediate::No,
    });
}

#[test]
fn a_session_outside_the_algorithm_profile_is_not_resumed() {
    let mut pair = interrupted(|policy| {
        let proposal = parse_ike("aes256gcm16-prfsha384-ecp384");
        policy.connections[0].proposals = proposal.unwrap().into();
    });
    pair.b.policy.algorithms = crate::proposal::AlgorithmProfile::PostQuantum;
    pair.start();
    deliver(&mut pair, 1);
    assert_eq!(pair.b.refusals, [Failure::Ticket(TicketError::Outdated)]);
}

#[test]
fn a_session_is_resumed_without_key_exchanges_or_signatures() {
    let pair = certificates::pair(KeyKind::P256, KeyKind::P256);
    let mut pair = connected(pair, |policy| {
        let hybrid = "aes256gcm16-prfsha384-x25519-ke1_mlkem768";
        policy.connections[0].proposals = parse_ike(hybrid).unwrap().into();
        policy.connections[0].auth.downgrade_prevention = DowngradePrevention::Require;
        policy.connections[0].crash_detection = CrashDetection::Always;
        with_ppk(policy);
    });
    (pair.a.answers, pair.b.answers) = (false, false);
    for end in [&mut pair.a, &mut pair.b] {
        end.qcd_secret = Some(Secret::new(vec![3; 32]));
    }
    for _ in 0..3 {
        let before = state(&pair.b).clone();
        interrupt(&mut pair);
        resumes(&mut pair);
        assert_eq!(state(&pair.b).suite, before.suite);
        for e in [state(&pair.a), state(&pair.b)] {
            assert!(e.full_transcript && e.qcd.peer_token.is_some());
        }
        assert_ne!(state(&pair.b).keys.d, before.keys.d);
    }
}

#[test]
fn keys_derive_from_the_old_key_and_both_nonces() {
    let session = held(&mut interrupted(|_| {})).session.clone();
    let exchanged = NoncesAndSpis {
        nonce_i: b"Ni",
        nonce_r: b"Nr",
        spi_i: 1,
        spi_r: 2,
    };
    let prf = session.suite.prf;
    let seed = prf.compute(session.key.expose(), &[b"ResumptionNiNr"]);
    let rest = b"NiNr\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\x01";
    let keys = IkeKeys::resumed(session.suite, &session.key, exchanged);
    assert_eq!(keys.d, prf.compute(seed.expose(), &[rest]));
}

#[test]
fn a_ticket_needs_the_consent_of_both_ends() {
    for client in [false, true] {
        let mut pair = Pair::with(
            |c| c.session_resumption = client,
            |c| c.session_resumption = !client,
        );
        pair.b.tickets.key = Some(Secret::new(vec![9; 32]));
        pair.connect();
        pair.pass(HOUR);
        assert_eq!(requests(&pair), [INIT, AUTH]);
        assert!(state(&pair.a).resumption.is_none() && state(&pair.b).resumption.is_none());
    }
}

#[test]
fn a_ticket_shows_nothing_and_has_a_key_of_its_own() {
    let mut pair = interrupted(|_| {});
    let first = held(&mut pair).clone();
    for secret in [first.session.key.expose(), b"a.test"] {
        assert!(!first.opaque.windows(secret.len()).any(|w| w == secret));
    }
    resumes(&mut pair);
    interrupt(&mut pair);
    // The plaintexts have names and identities in common, which one key stream would show.
    let second = &held(&mut pair).opaque[8..];
    assert!(
        first.opaque[8..]
            .windows(6)
            .zip(second.windows(6))
            .all(|(a, b)| a != b)
    );
}

#[test]
fn a_cut_or_forged_ticket_is_refused_without_state() {
    let mut pair = interrupted(|_| {});
    let ticket = held(&mut pair).opaque.clone();
    for at in 0..ticket.len() {
        let mut forged = ticket.clone();
        forged[at] ^= 1;
        for bad in [forged, ticket[..at].to_vec()] {
            held(&mut pair).opaque = bad;
            pair.wire.clear();
            pair.start();
            deliver(&mut pair, 1);
            assert_eq!(pair.b.refusals.pop(), Some(TicketError::Invalid.into()));
        }
    }
    assert!(pair.b.committed.is_empty());
}

#[test]
fn a_refused_ticket_leads_to_a_full_handshake() {
    type Change = fn(&mut End);
    let cases: [(Change, TicketError); 3] = [
        (
            |b| b.tickets.key = Some(Secret::new(vec![8; 32])),
            TicketError::Invalid,
        ),
        (|b| b.tickets.issued.clear(), TicketError::Spent),
        (
            |b| b.policy.connections[0].session_resumption = false,
            TicketError::Outdated,
        ),
    ];
    for (change, why) in cases {
        let mut pair = interrupted(|_| {});
        change(&mut pair.b);
        pair.start();
        is_refused(&mut pair, why);
        assert_eq!(requests(&pair), [RESUME, INIT, AUTH]);
    }
}

#[test]
fn changed_settings_end_a_ticket_even_if_it_is_issued_afterwards() {
    let changes: [fn(&mut Policy); 3] = [
        |p| p.secrets[0].secret = Secret::new(b"new".to_vec()),
        |p| p.ppks[0].secret = Secret::new(vec![6; 32]),
        |p| p.connections[0].children[0].replay_window = 64,
    ];
    for change in changes {
        let mut pair = connected(Pair::new(), with_ppk);
        change(&mut pair.b.policy);
        pair.command(false, SaCommand::RekeyIke);
        pair.pass(HOUR);
        interrupt(&mut pair);
        pair.start();
        change(&mut pair.a.policy);
        is_refused(&mut pair, TicketError::Outdated);
    }
}

#[test]
fn a_ticket_is_of_no_use_to_somebody_else() {
    let mut pair = interrupted(|_| {});
    held(&mut pair).session.key = Secret::new(vec![0; 48]);
    pair.start();
    pair.settle();
    let what = Failure::Integrity;
    assert_eq!(pair.b.events, [IkeEvent::Ignored { what }]);

    let mut pair = interrupted(|_| {});
    held(&mut pair).session.local_id = "admin.test".parse().unwrap();
    pair.start();
    pair.settle();
    assert_eq!(failures(&pair.b.events), [&TicketError::Identity.into()]);
}

#[test]
fn a_modified_first_message_fails_authentication() {
    let mut pair = interrupted(|_| {});
    pair.start();
    strip(&mut pair, &[NotifyType::IKEV2_FRAGMENTATION_SUPPORTED]);
    pair.settle();
    assert!(matches!(
        failures(&pair.b.events)[..],
        [Failure::BadAuth(_)]
    ));
}

#[test]
fn a_ticket_that_is_used_meanwhile_fails_in_ike_auth() {
    let mut pair = interrupted(|_| {});
    pair.start();
    deliver(&mut pair, 2);
    pair.b.tickets.issued.clear();
    pair.settle();
    pair.pass(HOUR);
    assert_eq!(failures(&pair.b.events), [&TicketError::Spent.into()]);
    assert_eq!(requests(&pair), [RESUME, AUTH, INIT, AUTH]);
    pair.check_agreement();
}

#[test]
fn a_gateway_that_ignores_the_exchange_gets_a_full_handshake() {
    for tries in [0, 6] {
        let mut pair = interrupted(|p| p.retransmit.tries = tries);
        pair.start();
        run(&mut pair, 15, |p| p.exchange() != RESUME);
        pair.check_agreement();
    }
}

/// Lets time pass on a link that delivers only some packets.
fn run(pair: &mut Pair, seconds: u32, passes: fn(&Packet) -> bool) {
    for _ in 0..seconds {
        pair.now = pair.now + Duration::from_secs(1);
        pair.wake(pair.now);
        pair.settle_if(passes);
    }
}

#[test]
fn a_session_is_resumed_whenever_the_outage_ends() {
    for seconds in 1..30 {
        let mut pair = interrupted(|_| {});
        pair.start();
        run(&mut pair, seconds, |_| false);
        pair.a.take_over(pair.now);
        pair.pass(HOUR);
        pair.check_agreement();
        assert!(state(&pair.b).resumed.is_some(), "{seconds}");
    }
}

#[test]
fn resumption_does_not_extend_the_authentication() {
    let mut pair = connected(Pair::new(), |p| p.connections[0].reauth_time = 2 * HOUR);
    let times = |end: &End| {
        let e = state(end);
        (
            e.authenticated,
            e.reauth_at,
            e.expires_at,
            e.ticket_expires_at(),
        )
    };
    let before = (times(&pair.a), times(&pair.b));
    interrupt(&mut pair);
    pair.pass(HOUR);
    resumes(&mut pair);
    assert_eq!((times(&pair.a), times(&pair.b)), before);

    interrupt(&mut pair);
    pair.pass(HOUR);
    held(&mut pair).session.expires_at = UnixMillis(u64::MAX);
    pair.start();
    is_refused(&mut pair, TicketError::Expired);
}

#[test]
fn an_expired_ticket_is_not_presented() {
    let mut pair = interrupted(|_| {});
    pair.pass(24 * HOUR);
    pair.connect();
    assert_eq!(requests(&pair), [INIT, AUTH]);
}

#[test]
fn a_ticket_ends_with_the_certificate() {
    let mut pair = connected(certificates::pair(KeyKind::P256, KeyKind::P256), |_| {});
    interrupt(&mut pair);
    let not_after = held(&mut pair).session.basis.not_after;
    pair.b.tickets.calendar = not_after.unwrap() + HOUR;
    pair.start();
    deliver(&mut pair, 1);
    assert_eq!(pair.b.refusals, [Failure::Ticket(TicketError::Expired)]);
    assert!(pair.b.committed.is_empty());
}

#[test]
fn either_end_notices_a_revoked_certificate() {
    for checker in [false, true] {
        let root = root("root");
        let mut pair = Pair::new();
        for (at_b, name) in [(false, "a.test"), (true, "b.test")] {
            let serial = |p: &mut rcgen::CertificateParams| p.serial_number = Some(7.into());
            equip(
                &mut pair,
                at_b,
                root.issue_with(KeyKind::P256, &[name], serial),
                &[],
            );
        }
        let mut pair = connected(pair, |policy| {
            policy.authorities = vec![root.authority()];
            policy.authorities[0].crl_uris = vec!["file:crl".into()];
        });
        pair.end(checker).crl = Some(root.crl(&[&[8]], 2100));
        interrupt(&mut pair);
        resumes(&mut pair);

        pair.end(checker).crl = Some(root.crl(&[&[7]], 2100));
        interrupt(&mut pair);
        pair.start();
        pair.settle();
        let revoked = |event: &IkeEvent| match event {
            IkeEvent::Failed { what } | IkeEvent::NotResumed { why: what, .. } => {
                matches!(what, Failure::Certificate { error, .. } if **error == CertificateError::Revoked)
            }
            _ => false,
        };
        assert!(pair.end(checker).events.iter().any(revoked));
        assert!(pair.end(checker).plane.is_empty());
    }
}

#[test]
fn the_client_gets_a_new_ticket_after_a_rekey_and_before_expiry() {
    let mut pair = connected(Pair::new(), |_| {});
    for by_gateway in [false, true] {
        pair.command(by_gateway, SaCommand::RekeyIke);
        pair.pass(HOUR);
        interrupt(&mut pair);
        resumes(&mut pair);
    }
    pair.pass(100 * HOUR);
    interrupt(&mut pair);
    resumes(&mut pair);
}

#[test]
fn an_operator_ends_the_ticket_even_if_the_peer_is_gone() {
    for command in [SaCommand::Delete, SaCommand::Reauthenticate] {
        let mut pair = connected(Pair::new(), |p| p.connections[0].dpd_delay = HOUR);
        pair.a.dead = true;
        // The command waits behind an unanswered liveness check.
        pair.pass(HOUR);
        assert!(state(&pair.b).ticket_expires_at().is_some());
        pair.command(true, command);
        pair.b.take_over(pair.now);
        assert_eq!(state(&pair.b).ticket_expires_at(), None);
    }
}

#[test]
fn a_gateway_under_load_asks_for_a_cookie() {
    let mut pair = interrupted(|_| {});
    pair.b.under_load = true;
    pair.connect();
    assert_eq!(requests(&pair), [RESUME, RESUME, AUTH]);
}

/// Removes notifies from the message in flight.
fn strip(pair: &mut Pair, kinds: &[NotifyType]) {
    let Message {
        header,
        mut payloads,
        ..
    } = Message::parse(&pair.wire[0].bytes).unwrap();
    payloads.retain(|p| !matches!(p, Payload::Notify(n) if kinds.contains(&n.kind)));
    pair.wire[0].bytes = emit(&header, &payloads);
}

#[test]
fn a_nat_is_detected_anew_or_the_ticket_is_refused() {
    let mut pair = interrupted(|_| {});
    pair.a.nat = Some("192.0.2.1:7000".parse().unwrap());
    resumes(&mut pair);
    assert!(pair.a.established().path.nat_local && pair.b.established().path.nat_remote);

    interrupt(&mut pair);
    pair.start();
    strip(
        &mut pair,
        &[
            NotifyType::NAT_DETECTION_SOURCE_IP,
            NotifyType::NAT_DETECTION_DESTINATION_IP,
        ],
    );
    is_refused(&mut pair, TicketError::NatUnknown);
}

#[test]
fn resumption_survives_a_takeover_after_every_message() {
    for (messages, at_b) in (0..=4).flat_map(|n| [(n, false), (n, true)]) {
        let mut pair = interrupted(|_| {});
        pair.start();
        deliver(&mut pair, messages);
        pair.wire.clear();
        let now = pair.now;
        pair.end(at_b).take_over(now);
        pair.pass(HOUR);
        pair.check_agreement();
        assert!(state(&pair.b).resumed.is_some(), "{messages} {at_b}");
        interrupt(&mut pair);
        resumes(&mut pair);
    }
}

#[test]
fn a_resuming_client_is_redirected_like_any_other() {
    let other = "192.0.2.3";
    let to = || GatewayIdentity::from_text(other);
    for (in_auth, is_known) in [(false, true), (false, false), (true, true)] {
        let mut pair = Pair::new();
        let connections = &mut pair.b.policy.connections;
        connections[0].local_addrs.clear();
        connections.push(connections[0].clone());
        connections[1].name = "others".into();
        connections[0].redirect_in_auth = true;
        connections[0].redirect = RedirectPolicy::Outside(to().unwrap());
        pair.b.addresses = vec![other.parse().unwrap()];
        let mut pair = connected(pair, |_| {});
        interrupt(&mut pair);
        pair.b.places_at = to();
        pair.b.tickets.issued.retain(|_, _| is_known);
        pair.start();
        if !in_auth {
            let request = pair.wire.pop_front().unwrap();
            pair.transmit(true, redirect_init(&request.bytes, to).unwrap());
        }
        pair.settle();
        pair.pass(HOUR);
        pair.check_agreement();
        assert_eq!(pair.a.established().path.remote.ip().to_string(), other);
        assert_eq!(state(&pair.a).resumed.is_some(), is_known && !in_auth);
    }
}

#[test]
fn a_ticket_works_for_another_gateways_copy_of_its_connection() {
    for is_copy in [true, false] {
        let mut pair = interrupted(|_| {});
        let mut other = pair.b.policy.connections[0].clone();
        other.name = "west".into();
        other.local_addrs = vec!["192.0.2.3/32".parse().unwrap()];
        if !is_copy {
            other.remote_id = IdPattern::Any;
        }
        pair.b.policy.connections.push(other);
        pair.b.address = "192.0.2.3:500".parse().unwrap();
        if is_copy {
            resumes(&mut pair);
        } else {
            pair.start();
            is_refused(&mut pair, TicketError::OtherConnection);
        }
        assert_eq!(pair.b.established().connection, "west");
    }
}

#[test]
fn a_ticket_stands_for_all_rounds_whatever_the_client_announces() {
    for kind in [
        NotifyType::MULTIPLE_AUTH_SUPPORTED,
        NotifyType::ANOTHER_AUTH_FOLLOWS,
    ] {
        let mut pair = connected(rounds::pair((&[Psk, Psk], &[Psk, Psk])), |_| {});
        interrupt(&mut pair);
        pair.start();
        deliver(&mut pair, 2);
        let half_open = pair.b.committed.values().next().unwrap();
        let (suite, keys) = half_open.phase.protection().unwrap();
        let cipher = suite.cipher();
        let key = &keys.ei;
        let request = Message::parse(&pair.wire[0].bytes).unwrap();
        let mut payloads = crypto::open(cipher, key, &request.protected.unwrap()).unwrap();
        payloads.push(notify(kind, Vec::new()));
        pair.wire[0].bytes = crypto::seal(cipher, key, [0xee; 8], &request.header, &payloads);
        deliver(&mut pair, 1);
        assert!(state(&pair.b).resumed.is_some());
    }
}

#[test]
fn a_ticket_does_not_bypass_a_connection_that_comes_first() {
    for restricted in ["a.test", "other.test"] {
        let mut pair = interrupted(|p| p.connections[0].remote_id = IdPattern::Any);
        let mut first = pair.b.policy.connections[0].clone();
        first.name = "quarantine".into();
        first.remote_id = IdPattern::Exact(restricted.parse().unwrap());
        pair.b.policy.connections.insert(0, first);
        if restricted == "a.test" {
            pair.start();
            is_refused(&mut pair, TicketError::OtherConnection);
            assert_eq!(pair.b.established().connection, "quarantine");
        } else {
            resumes(&mut pair);
        }
    }
}

#[test]
fn every_address_is_tried_with_the_ticket_and_then_without() {
    for (position, knows_tickets) in [(1, true), (0, false), (1, false)] {
        let mut pair = interrupted(|_| {});
        let mut addresses = [(pair.a.address.ip(), "192.0.2.9".parse().unwrap()); 2];
        addresses[position].1 = pair.b.address.ip();
        pair.start_with(&addresses);
        pair.wire.clear();
        for _ in 0..60 {
            pair.now = pair.now + Duration::from_secs(1);
            pair.wake(pair.now);
            pair.settle_if(|p| knows_tickets || p.exchange() != RESUME);
        }
        pair.check_agreement();
        assert_eq!(state(&pair.a).resumed.is_some(), knows_tickets);
    }
}

#[test]
fn the_handshake_after_a_refusal_has_a_tcp_connection_of_its_own() {
    let mut pair = interrupted(|p| p.connections[0].enable_tcp = EnableTcp::Yes);
    pair.b.tickets.issued.clear();
    pair.start();
    let refused = pair.a.committed.values().next().unwrap().path;
    is_refused(&mut pair, TicketError::Spent);
    assert_ne!(pair.a.established().path.local, refused.local);
}

#[test]
fn a_ticket_does_not_pass_an_earlier_connection_for_any_peer() {
    let mut pair = interrupted(|_| {});
    let mut first = pair.b.policy.connections[0].clone();
    first.name = "everybody".into();
    first.remote_id = IdPattern::Any;
    pair.b.policy.connections.insert(0, first);
    pair.start();
    is_refused(&mut pair, TicketError::OtherConnection);
}
