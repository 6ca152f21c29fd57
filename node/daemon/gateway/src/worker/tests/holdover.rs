//! Established SAs while nothing can be committed (invariant 12).

use super::{
    agree,
    lab::{A, B, Host, until},
    net::Net,
    tunnel,
};
use evergate_ike::{
    sa::SaCommand,
    wire::{ExchangeType, Header},
};
use evergate_model::SaId;
use evergate_state::{Command, SaKey};

/// Gives the only SA a command, and waits until its worker has taken it.
pub(super) async fn command(host: &Host, command: SaCommand) {
    host.service.workers.command(host.only().0, command).await;
    tokio::task::yield_now().await;
}

pub(super) async fn until_answered(net: &Net, exchange: ExchangeType) {
    let is_it =
        |m: &Vec<u8>| Header::parse(m).is_ok_and(|h| h.is_response && h.exchange == exchange);
    until("the request is answered", || {
        net.sent_by(B).iter().any(is_it)
    })
    .await;
}

#[tokio::test]
async fn a_rekey_is_refused_and_succeeds_when_the_majority_is_back() {
    let (net, a, b) = tunnel().await;
    let before = b.sending();
    b.set_majority(false);
    command(&a, SaCommand::RekeyChild(a.only().1)).await;
    until_answered(&net, ExchangeType::CREATE_CHILD_SA).await;
    assert_eq!(b.sending(), before);
    b.set_majority(true);
    until("the Child SA is rekeyed", || b.sending() != before).await;
    agree(&a, &b).await;
}

#[tokio::test]
async fn a_deletion_is_carried_out_when_the_majority_is_back() {
    let (net, a, b) = tunnel().await;
    b.set_majority(false);
    command(&a, SaCommand::DeleteChild(a.only().1)).await;
    until_answered(&net, ExchangeType::INFORMATIONAL).await;
    assert_eq!(b.sending(), []);
    b.set_majority(true);
    until("the Child SA is removed", || {
        b.established()[0].children().is_empty()
    })
    .await;
    let inbound = &b.established()[0].inbound;
    assert!(inbound.response(2).is_some(), "a successor has the refusal");
}

/// No packet of the peer shows the data plane that the new Child SA is in use.
#[tokio::test]
async fn the_new_child_sa_sends_once_the_peer_has_deleted_the_old_one() {
    let (net, a, b) = tunnel().await;
    let before = a.sending();
    command(&a, SaCommand::RekeyChild(a.only().1)).await;
    until("the peer has the new Child SA", || a.sending() != before).await;
    b.set_majority(false);
    until_answered(&net, ExchangeType::INFORMATIONAL).await;
    let (spi_in, spi_out) = a.sending()[0];
    assert_eq!(b.sending(), [(spi_out, spi_in)]);
    b.set_majority(true);
    agree(&a, &b).await;
}

#[tokio::test]
async fn liveness_checks_are_answered_while_a_request_of_ours_awaits_its_commit() {
    let (net, a, b) = tunnel().await;
    let before = b.only();
    b.disk.hang();
    command(&b, SaCommand::RekeyChild(before.1)).await;
    b.set_majority(false);
    command(&a, SaCommand::ConfirmChild).await;
    until_answered(&net, ExchangeType::INFORMATIONAL).await;
    // The first transmission is lost, as it is if the commit returns before the lease.
    let sent = net.sent_by(B).len();
    let is_rekey = ExchangeType::CREATE_CHILD_SA;
    net.lose(move |header| header.exchange == is_rekey);
    b.set_majority(true);
    until("the request is sent", || net.sent_by(B).len() > sent).await;
    net.lose(|_| false);
    until("the Child SA is rekeyed", || b.sending()[0].0 != before.1).await;
    agree(&a, &b).await;
    // The peer's next Message ID is still the expected one.
    super::rekey_ike(&a).await;
}

/// The first Child SA request on a rekeyed IKE SA announces the window again (RFC 7296 §2.3).
#[tokio::test]
async fn a_rekey_is_refused_while_a_request_that_widens_the_window_awaits_its_commit() {
    let (net, a, b) = super::pair("", "window_size = 4").await;
    super::up(&a).await.unwrap();
    super::rekey_ike(&b).await;
    agree(&a, &b).await;
    b.disk.hang();
    command(&b, SaCommand::RekeyChild(b.only().1)).await;
    until("the request awaits its commit", || b.disk.awaited() > 0).await;
    b.set_majority(false);
    command(&a, SaCommand::RekeyChild(a.only().1)).await;
    until_answered(&net, ExchangeType::CREATE_CHILD_SA).await;
    b.set_majority(true);
    until("the refusal and the window are committed", || {
        let inbound = &b.established()[0].inbound;
        inbound.next > 0 && inbound.size == 4
    })
    .await;
}

#[tokio::test]
async fn a_termination_that_the_record_lacks_stops_the_packets() {
    for is_told in [false, true] {
        let (_net, _a, b) = tunnel().await;
        b.set_majority(!is_told);
        b.disk.hang();
        let terminate = Command::Terminate(vec![SaKey::Ike(b.only().0)]);
        b.disk.commit(terminate).unwrap();
        until("the Child SA is out of the plane", || {
            b.sending().is_empty()
        })
        .await;
    }
}

/// On a quiet cluster, the commit of a rekey may be the write that finds a disk full.
#[tokio::test]
async fn a_rekey_whose_commit_the_outage_interrupts_is_refused_and_taken_back() {
    let (net, a, b) = tunnel().await;
    let before = b.sending();
    b.disk.hang();
    command(&a, SaCommand::RekeyChild(a.only().1)).await;
    until("the rekey awaits its commit", || b.disk.awaited() > 0).await;
    b.set_majority(false);
    until_answered(&net, ExchangeType::CREATE_CHILD_SA).await;
    b.set_majority(true);
    until("the Child SA is rekeyed", || b.sending() != before).await;
    agree(&b, &a).await;
    let mut responses = net.sent_by(B);
    responses.retain(|m| Header::parse(m).is_ok_and(|h| h.is_response && h.message_id == 2));
    responses.dedup();
    assert_eq!(responses.len(), 1, "the committed response is never sent");
}

/// Waits until the peer's IKE SA has another in its place, and checks that the gateway has it too.
pub(super) async fn is_rekeyed(a: &Host, b: &Host, (ike, child): (SaId, u32)) {
    let current = |host: &Host| {
        let all = host.established();
        all.into_iter().find(|sa| sa.replaced_by().is_none())
    };
    until("both ends have the same new IKE SA", || {
        let both = current(a).zip(current(b));
        both.is_some_and(|(a, b)| a.id != ike && a.remote_spi == b.id.0)
    })
    .await;
    agree(a, b).await;
    assert_eq!(a.sending()[0].0, child);
    super::rekey_child(a, child).await.unwrap();
}

#[tokio::test]
async fn an_ike_rekey_whose_commit_the_outage_interrupts_is_refused_and_undone() {
    let (net, a, b) = tunnel().await;
    let before = a.only();
    b.disk.hang();
    command(&a, SaCommand::RekeyIke).await;
    until("the rekey awaits its commit", || b.disk.awaited() > 0).await;
    b.set_majority(false);
    until_answered(&net, ExchangeType::CREATE_CHILD_SA).await;
    b.set_majority(true);
    is_rekeyed(&a, &b, before).await;
}

#[tokio::test]
async fn a_refused_ike_rekey_that_is_replayed_to_a_successor_is_undone() {
    let (net, a, b) = tunnel().await;
    let before = a.only();
    b.set_majority(false);
    command(&a, SaCommand::RekeyIke).await;
    until_answered(&net, ExchangeType::CREATE_CHILD_SA).await;
    let is_rekey =
        |m: &Vec<u8>| Header::parse(m).is_ok_and(|h| h.exchange == ExchangeType::CREATE_CHILD_SA);
    let refused = net.sent_by(A).into_iter().find(is_rekey).unwrap();
    b.kill(&net).await;
    b.set_majority(true);
    let b = b.killed_and_started(&net).await;
    let path = a.established()[0].path;
    net.send(path.local, path.remote, &refused);
    let is_replaced = || b.only().0.0 != a.established()[0].remote_spi;
    until("the replay is carried out", is_replaced).await;
    assert_eq!(a.only(), before);
    is_rekeyed(&a, &b, before).await;
}
