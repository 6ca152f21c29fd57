//! End-to-end gateway tests over an in-memory network.

mod accounting;
mod holdover;
mod lab;
mod moves;
mod net;
mod overdue;
mod peer_names;
mod people;
mod plane;
mod qcd;
mod replay_windows;
mod resumption;
mod standby;
mod sweep;
mod terminations;
mod unauthenticated;
mod wake_ups;

use super::effects::still_answers;
use crate::{
    initiator::acquire::TriggerPacket,
    operations::{OperationError, RekeyKind, initiate, renew},
    service::mailbox::WorkerMessage,
};
use evergate_config::LimitsTable;
use evergate_ike::{
    record::{Phase, Record},
    sa,
    wire::{ExchangeType, Header, MAX_INIT, Message, NotifyType, Payload, emit},
};
use evergate_model::SaId;
use evergate_state::{Command, SaKey};
use evergate_sync::Mutex;
use lab::{A, B, Host, config, limits, until};
use net::Net;
use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::sync::oneshot;

async fn pair(more_a: &str, more_b: &str) -> (Arc<Net>, Host, Host) {
    let net = Arc::new(Net::default());
    let a = Host::start(&net, A, &config(A, B, more_a)).await;
    let b = Host::start(&net, B, &config(B, A, more_b)).await;
    (net, a, b)
}

/// A pair in which `b` accepts any peer with these groups and requires no cookies.
async fn pair_with(groups: &str) -> (Arc<Net>, Host, Host) {
    let net = Arc::new(Net::default());
    let a = Host::start(&net, A, &config(A, B, "")).await;
    let text = config(B, "0.0.0.0/0", "").replace("x25519", groups);
    let b = Host::start(&net, B, &(limits(0, 0) + &text)).await;
    (net, a, b)
}

/// Sets up the child of the only connection.
async fn up(host: &Host) -> Result<(SaId, u32), OperationError> {
    initiate(&host.service, "c", None).await
}

/// Terminates an SA, and waits until it is closed.
async fn terminate(host: &Host, sa: SaKey) {
    host.disk.commit(Command::Terminate(vec![sa])).unwrap();
    let is_closed = || {
        host.service
            .parts
            .log
            .read(|state| state.ending(sa).is_none())
    };
    until("the SA is closed", is_closed).await;
}

/// Deletes all IKE SAs, and returns their number.
async fn down(host: &Host) -> usize {
    let all = host.established();
    for record in &all {
        let sa = record.id;
        let service = &host.service;
        service.workers.command(sa, sa::SaCommand::Delete).await;
        let is_closed = |r: &Arc<Record>| matches!(r.phase, Phase::Closed(_));
        let is_gone = || {
            service
                .parts
                .log
                .read(|state| state.sa(sa).is_none_or(is_closed))
        };
        until("the IKE SA is closed", is_gone).await;
    }
    all.len()
}

/// A pair with a Child SA that `a` initiated.
async fn tunnel() -> (Arc<Net>, Host, Host) {
    let (net, a, b) = pair("", "").await;
    up(&a).await.unwrap();
    agree(&a, &b).await;
    (net, a, b)
}

/// Waits until both ends send on the same single pair of SPIs.
async fn agree(a: &Host, b: &Host) {
    until("both ends send on the same Child SA", || {
        let of_a = a.sending();
        let of_b = b.sending();
        let turned: Vec<(u32, u32)> = of_b.iter().map(|(i, o)| (*o, *i)).collect();
        of_a.len() == 1 && of_a == turned && a.plane.children.lock().len() == 1
    })
    .await;
}

/// Rekeys a Child SA.
async fn rekey_child(host: &Host, spi: u32) -> Result<u32, OperationError> {
    let sa = host.service.parts.log.read(|s| s.spi_owner(spi)).unwrap();
    let new = renew(&host.service, sa, RekeyKind::Child(spi)).await?;
    Ok(u32::try_from(new).unwrap())
}

/// Rekeys the only IKE SA and returns the new one.
async fn rekey_ike(host: &Host) -> SaId {
    let renewed = renew(&host.service, host.only().0, RekeyKind::Rekey).await;
    SaId(renewed.unwrap())
}

#[tokio::test]
async fn a_child_is_up_when_initiate_says_so() {
    let (_net, a, b) = pair("", "").await;
    let made = up(&a).await.unwrap();
    assert_eq!(a.only(), made);
    agree(&a, &b).await;
    let of_a = a.plane.children.lock();
    let of_b = b.plane.children.lock();
    let of_a = of_a.values().next().unwrap();
    let of_b = of_b.values().next().unwrap();
    assert_eq!((&of_a.key_in, &of_a.key_out), (&of_b.key_out, &of_b.key_in));
}

#[tokio::test]
async fn a_second_child_uses_the_ike_sa_that_is_there() {
    let (_net, a, b) = tunnel().await;
    let (ike, first) = a.only();
    let (same, second) = up(&a).await.unwrap();
    assert_eq!(same, ike);
    assert_ne!(second, first);
    until("the peer has both", || b.sending().len() == 2).await;
}

#[tokio::test]
async fn rekeys_from_either_side_leave_one_pair() {
    let (_net, a, b) = tunnel().await;
    for _ in 0..3 {
        let (_, old) = a.only();
        let new = rekey_child(&a, old).await.unwrap();
        agree(&a, &b).await;
        assert_eq!(a.sending()[0].0, new);
        let new = rekey_ike(&b).await;
        until("only the new IKE SA is left", || {
            b.established().len() == 1 && a.established().len() == 1
        })
        .await;
        assert_eq!(b.only().0, new);
        agree(&a, &b).await;
    }
}

/// The response to a Delete waits for packets in flight (RFC 7296 §1.4.1). It is not sent once it
/// can no longer be requested (RFC 6311 §5.1).
#[tokio::test]
async fn an_answer_that_comes_too_late_is_known() {
    let (net, _a, b) = tunnel().await;
    let (id, _) = b.only();
    let answers = net.sent_by(B);
    let to = |exchange| {
        let is_meant = |m: &&Vec<u8>| Header::parse(m).unwrap().exchange == exchange;
        answers.iter().find(is_meant).unwrap()
    };
    let last = to(ExchangeType::IKE_AUTH);
    assert!(still_answers(&b.service, id, last));
    assert!(!still_answers(
        &b.service,
        id,
        to(ExchangeType::IKE_SA_INIT)
    ));
    assert!(!still_answers(&b.service, SaId(id.0 ^ 1), last));
    let mut other = last.clone();
    *other.last_mut().unwrap() ^= 1;
    assert!(!still_answers(&b.service, id, &other));
    assert!(!still_answers(&b.service, id, &last[..5]));
}

/// Commit before reply: a message that reveals a state change is sent only after the change is in
/// the log.
#[tokio::test]
async fn nothing_leaves_before_it_is_committed() {
    let (net, a, b) = pair("", "").await;
    // A slow machine may retransmit identical bytes.
    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    for (address, host) in [(A, &a), (B, &b)] {
        let log = host.service.parts.log.clone();
        let seen = Arc::clone(&seen);
        net.check(address, move |message| {
            let header = Header::parse(message).unwrap();
            let ours = match (header.from_initiator, header.responder_spi) {
                (true, _) => header.initiator_spi,
                (false, spi) => spi,
            };
            if header.exchange == ExchangeType::IKE_SA_INIT && header.is_response {
                return; // half-open SAs are replicated lazily
            }
            let known = log.read(|s| {
                s.sa(sa_id(ours)).is_some_and(|r| match header.is_response {
                    true => r
                        .inbound
                        .answered
                        .iter()
                        .flat_map(|a| &a.response)
                        .any(|d| d == message),
                    false => r
                        .outbound
                        .pending
                        .iter()
                        .flat_map(|p| &p.datagrams)
                        .any(|d| d == message),
                })
            });
            assert!(known, "{header:?} left before its commit");
            seen.lock().insert(message.to_vec());
        });
    }
    up(&a).await.unwrap();
    let (_, spi) = b.only();
    rekey_child(&b, spi).await.unwrap();
    agree(&a, &b).await;
    assert_eq!(down(&a).await, 1);
    until("nothing is installed", || {
        [&a, &b].iter().all(|h| h.plane.children.lock().is_empty())
    })
    .await;
    // IKE_SA_INIT, IKE_AUTH and its response, a rekey and a delete with their responses, and the
    // last delete with its own.
    assert_eq!(seen.lock().len(), 1 + 2 + 4 + 2);
}

fn sa_id(spi: u64) -> SaId {
    SaId(spi)
}

#[tokio::test]
async fn a_killed_member_goes_on_with_the_same_sas_and_other_sequence_numbers() {
    let (net, a, b) = tunnel().await;
    let before = b.only();
    let old = b.plane.reservations.lock()[0].clone();
    let b = b.killed_and_started(&net).await;
    assert_eq!(b.only(), before);
    agree(&a, &b).await;
    let new = b.plane.reservations.lock()[0].clone();
    assert_eq!(new.0, old.0);
    assert!(
        new.1.start >= old.1.end && !new.1.is_empty(),
        "{old:?} {new:?}"
    );
    // Beyond having the records, both ends can still run exchanges in both directions.
    let spi = rekey_child(&b, before.1).await.unwrap();
    agree(&a, &b).await;
    assert_eq!(b.sending()[0].0, spi);
    let (_, spi) = a.only();
    rekey_child(&a, spi).await.unwrap();
    agree(&a, &b).await;
}

#[tokio::test]
async fn virtual_addresses_are_leased_and_taken_again_after_a_restart() {
    let net = Arc::new(Net::default());
    let text = config(A, B, "vips = ['0.0.0.0']").replace(&format!("local_ts = ['{A}']"), "");
    let a = Host::start(&net, A, &text).await;
    let pool = "[pools.p]\naddrs = '10.9.0.1-10.9.0.1'\n";
    let text = config(B, A, "pools = ['p']").replace(&format!("remote_ts = ['{A}']"), "");
    let b = Host::start(&net, B, &(text + pool)).await;
    up(&a).await.unwrap();
    let ours = |host: &Host| -> Vec<String> {
        let addresses = host.plane.addresses.lock();
        addresses.iter().map(ToString::to_string).collect()
    };
    assert_eq!(ours(&a), ["10.9.0.1"]);
    let a = a.killed_and_started(&net).await;
    assert_eq!(ours(&a), ["10.9.0.1"]);
    down(&a).await;
    until("the address is free again", || {
        ours(&a).is_empty() && b.service.parts.log.read(|s| s.leases().count()) == 0
    })
    .await;
}

#[tokio::test]
async fn who_lost_the_gateway_sends_nothing_any_more() {
    let (net, a, b) = tunnel().await;
    let (_, spi) = b.only();
    assert_eq!(b.disk.take("other"), b.service.epoch + 1);
    let before = net.sent_by(B).len();
    assert!(rekey_child(&b, spi).await.is_err());
    until("the member is passive", || b.service.passive.is_cancelled()).await;
    until("its data plane is empty", || {
        b.plane.children.lock().is_empty()
    })
    .await;
    // The peer's requests stay unanswered.
    let (reply, done) = oneshot::channel();
    let command = WorkerMessage::Command {
        sa: a.only().0,
        command: sa::SaCommand::RekeyIke,
        watcher: None,
        reply: Some(reply),
    };
    a.service
        .workers
        .of(a.only().0)
        .unwrap()
        .send(command)
        .await
        .unwrap();
    assert!(done.await.unwrap());
    until("the peer asks", || {
        net.sent_by(A)
            .last()
            .is_some_and(|m| Header::parse(m).unwrap().exchange == ExchangeType::CREATE_CHILD_SA)
    })
    .await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(net.sent_by(B).len(), before);
}

#[tokio::test]
async fn a_member_whose_disk_fails_becomes_passive() {
    let (net, a, b) = tunnel().await;
    b.disk.fill();
    let before = net.sent_by(B).len();
    let asked = rekey_child(&a, a.only().1);
    let asked = tokio::time::timeout(Duration::from_millis(500), asked).await;
    assert!(asked.is_err(), "answered without a log: {asked:?}");
    until("the member is passive", || b.service.passive.is_cancelled()).await;
    assert_eq!(net.sent_by(B).len(), before);
}

/// The peer may use the IKE SA of a rekey before we have its response (RFC 7296 §2.8).
#[tokio::test]
async fn a_request_that_overtakes_the_response_which_makes_its_sa_is_answered() {
    let (net, a, b) = tunnel().await;
    let old = a.only().0;
    let of_b = b.only().0;
    net.swap_next(B);
    let ours = renew(&a.service, old, RekeyKind::Rekey);
    let theirs = async {
        until("the peer has the new SA", || b.established()[0].id != of_b).await;
        rekey_child(&b, b.only().1).await.unwrap()
    };
    let (ours, _) = tokio::join!(ours, theirs);
    ours.unwrap();
    until("only the new IKE SA is left", || {
        b.established().len() == 1 && a.established().len() == 1
    })
    .await;
    agree(&a, &b).await;
    assert_eq!(a.service.parts.admission.drops.nonzero().count(), 0);
}

#[tokio::test]
async fn what_should_be_started_is_started_again_when_it_is_down() {
    let net = Arc::new(Net::default());
    let text = config(A, B, "").replace(
        "[connections.c.children.x]",
        "[connections.c.children.x]\nstart_action = 'start'",
    );
    let a = Host::start(&net, A, &text).await;
    let b = Host::start(&net, B, &config(B, A, "")).await;
    until("it comes up", || !a.sending().is_empty()).await;
    let (first, _) = a.only();
    down(&b).await;
    until("it comes up again", || {
        a.established().first().is_some_and(|r| r.id != first)
    })
    .await;
    agree(&a, &b).await;
}

#[tokio::test]
async fn a_rekeyed_ike_sa_that_lingers_holds_up_no_new_attempt() {
    let net = Arc::new(Net::default());
    let text = config(A, B, "").replace("children.x]", "children.x]\nstart_action = 'start'");
    let a = Host::start(&net, A, &text).await;
    let b = Host::start(&net, B, &config(B, A, "")).await;
    agree(&a, &b).await;
    let (old, _) = a.only();
    net.lose(move |h| h.initiator_spi == old.0 && h.exchange == ExchangeType::INFORMATIONAL);
    rekey_ike(&b).await;
    let (rekeyed, _) = a.only();
    down(&b).await;
    until("it comes up again", || {
        a.established().first().is_some_and(|r| r.id != rekeyed)
    })
    .await;
    assert_eq!(
        a.service.parts.log.read(|s| s.sa(old)?.replaced_by()),
        Some(rekeyed)
    );
}

/// Packets for a Child SA can wake the initiator task at any moment.
#[tokio::test]
async fn what_is_taken_down_stays_down_while_packets_come_for_it() {
    let net = Arc::new(Net::default());
    let with_y = |host: &str, local: &str, remote: &str| {
        let y = "[connections.c.children.y]";
        format!("{host}{y}\nlocal_ts = ['{local}']\nremote_ts = ['{remote}']\n")
    };
    let started = config(A, B, "").replace("children.x]", "children.x]\nstart_action = 'start'");
    let of_a = with_y(&started, "10.1.0.0/16", "10.2.0.0/16");
    let mut a = Host::start(&net, A, &of_a).await;
    let of_b = with_y(&config(B, A, ""), "10.2.0.0/16", "10.1.0.0/16");
    let _b = Host::start(&net, B, &of_b).await;
    let packet = TriggerPacket {
        src: A.parse().unwrap(),
        dst: B.parse().unwrap(),
        protocol: 17,
        ports: Some((1, 2)),
        interface: None,
    };
    for _ in 0..8 {
        until("it comes up by itself", || a.sending().len() == 1).await;
        let (_, spi) = a.only();
        let packets = async {
            loop {
                a.service
                    .initiator
                    .acquires
                    .put(("c".into(), "x".into()), &packet);
                tokio::task::yield_now().await;
            }
        };
        let deleted = async {
            terminate(&a, SaKey::Child(spi)).await;
            // Any child initiated earlier is up before this one.
            initiate(&a.service, "c", Some("y")).await.unwrap()
        };
        let (sa, spi) = tokio::select! {
            () = packets => unreachable!("they come for ever"),
            other = deleted => other,
        };
        assert_eq!(a.only(), (sa, spi), "it was begun again");
        terminate(&a, SaKey::Child(spi)).await;
        // The successor starts from the configuration.
        a = a.killed_and_started(&net).await;
    }
}

/// An operator does not wait minutes for an outcome that only another member will see.
#[tokio::test]
async fn who_waits_for_an_outcome_learns_that_the_gateway_is_served_elsewhere() {
    let (net, a, b) = tunnel().await;
    b.kill(&net).await;
    let stop = async {
        let is_asking = || !a.established()[0].outbound.pending.is_empty();
        until("the request is committed", is_asking).await;
        a.stop().await;
    };
    let (outcome, ()) = tokio::join!(renew(&a.service, a.only().0, RekeyKind::Rekey), stop);
    assert_eq!(outcome, Err(OperationError::Lost));
}

/// All auto-starting children of a connection share one IKE SA, even if they are all down at once.
#[tokio::test]
async fn children_that_start_together_share_an_ike_sa() {
    let net = Arc::new(Net::default());
    let more = |(local, remote): (&str, &str), action: &str| {
        let child = |n: u8| {
            format!(
                "[connections.c.children.c{n}]\n{action}\nlocal_ts = ['{local}[udp/{n}]']\nremote_ts = ['{remote}[udp/{n}]']\n"
            )
        };
        config(local, remote, "") + &(1..=4).map(child).collect::<String>()
    };
    let a = Host::start(&net, A, &more((A, B), "start_action = 'start'")).await;
    let mut b = Host::start(&net, B, &more((B, A), "")).await;
    for _ in 0..2 {
        until("all are up", || {
            a.sending().len() == 4 && b.sending().len() == 4
        })
        .await;
        assert_eq!((a.established().len(), b.established().len()), (1, 1));
        down(&b).await;
        b = b.killed_and_started(&net).await;
    }
}

#[tokio::test]
async fn failures_reach_who_asked() {
    let net = Arc::new(Net::default());
    let a = Host::start(&net, A, &config(A, B, "")).await;
    let wrong = config(B, A, "").replace("secret = 'secret'", "secret = 'other'");
    let _b = Host::start(&net, B, &wrong).await;
    let failed = up(&a).await.unwrap_err();
    assert_eq!(
        failed.to_string(),
        "the peer answered AUTHENTICATION_FAILED"
    );
    let unknown = initiate(&a.service, "nope", None).await;
    let expected = OperationError::NoConnection("nope".into());
    assert_eq!(unknown, Err(expected));
}

/// Two hosts with one identity: the second is refused while the first is alive, and admitted after
/// it has died silently.
#[tokio::test]
async fn who_is_kept_has_to_live() {
    const C: &str = "192.0.2.3";
    let net = Arc::new(Net::default());
    let anywhere = format!("remote_addrs = ['{A}', '{C}']");
    let to = config(B, A, "unique = 'keep'")
        .replace(&format!("remote_addrs = ['{A}']"), &anywhere)
        .replace(&format!("remote_ts = ['{A}']"), "remote_ts = ['dynamic']");
    let b = Host::start(&net, B, &to).await;
    let a = Host::start(&net, A, &config(A, B, "")).await;
    up(&a).await.unwrap();
    // Neither sends INITIAL_CONTACT, although its own state has no other SA.
    let other = config(A, B, "unique = 'never'").replace(A, C);
    let quick = other + "[retransmit]\ntimeout = '500ms'\nbase = 1.0\ntries = 60\n";
    let c = Host::start(&net, C, &quick).await;
    let refused = up(&c).await.unwrap_err();
    let expected = "the peer answered AUTHENTICATION_FAILED";
    assert_eq!(refused.to_string(), expected);
    assert_eq!(b.only().0.0, a.established()[0].remote_spi);
    a.kill(&net).await;
    up(&c).await.unwrap();
    until("only the second one is left", || {
        let left = b.established();
        left.len() == 1 && left[0].id.0 == c.established()[0].remote_spi
    })
    .await;
}

#[tokio::test]
async fn a_panic_in_the_work_for_which_an_sa_waits_costs_only_that_sa() {
    let (_net, a, _b) = pair("", "").await;
    let (sa, spi) = up(&a).await.unwrap();
    a.disk.panic_once();
    a.service
        .workers
        .command(sa, sa::SaCommand::RekeyChild(spi))
        .await;
    until("the SA is dropped", || {
        a.established().is_empty() && a.sending().is_empty()
    })
    .await;
    up(&a).await.unwrap();
}
