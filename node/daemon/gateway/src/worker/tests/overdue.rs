//! Requests whose commit hangs although the lease is renewed (invariant 12).

use super::{
    agree,
    holdover::{command, is_rekeyed, until_answered},
    lab::{A, B, Host, config, until},
    net::Net,
    tunnel, up,
};
use evergate_ike::{sa::SaCommand, wire::ExchangeType};
use std::sync::Arc;

/// Lets the disk of `b` hang, and waits until `b` has refused a request of `a`.
async fn refuse(net: &Net, a: &Host, b: &Host, request: SaCommand) {
    b.disk.hang();
    command(a, request).await;
    until_answered(net, ExchangeType::CREATE_CHILD_SA).await;
}

/// The commit lands, and only a successor learns of it.
async fn take_over(net: &Arc<Net>, b: Host) -> Host {
    b.kill(net).await;
    b.disk.commit_last_put();
    b.set_majority(true);
    b.killed_and_started(net).await
}

/// Waits until both ends have just one Child SA, which is not the `old` one of `b`.
async fn has_new_child(a: &Host, b: &Host, old: u32) {
    let is_new = || matches!(b.established()[0].children(), [new] if new.spi_in != old);
    until("the Child SA is rekeyed", is_new).await;
    agree(a, b).await;
}

#[tokio::test]
async fn a_refused_child_rekey_is_undone_by_a_successor() {
    let (net, a, b) = tunnel().await;
    let old = b.only().1;
    refuse(&net, &a, &b, SaCommand::RekeyChild(a.only().1)).await;
    let b = take_over(&net, b).await;
    assert_eq!(b.established()[0].children().len(), 2);
    has_new_child(&a, &b, old).await;
}

#[tokio::test]
async fn a_refused_ike_rekey_is_undone_by_a_successor() {
    let (net, a, b) = tunnel().await;
    let before = a.only();
    refuse(&net, &a, &b, SaCommand::RekeyIke).await;
    let b = take_over(&net, b).await;
    is_rekeyed(&a, &b, before).await;
}

#[tokio::test]
async fn a_refused_further_child_sa_is_taken_back() {
    let (net, a, b) = tunnel().await;
    refuse(&net, &a, &b, SaCommand::CreateChild("x".into())).await;
    a.kill(&net).await;
    let before = b.sending();
    let revision = b.established()[0].revision;
    b.set_majority(true);
    until("the commit and its undoing have landed", || {
        assert_eq!(b.sending(), before);
        b.established()[0].revision >= revision + 2
    })
    .await;
    assert_eq!(b.only().1, before[0].0);
}

#[tokio::test]
async fn a_fragmented_follow_up_key_exchange_is_refused_and_undone() {
    let net = Arc::new(Net::default());
    let hybrid = |own, other| config(own, other, "").replace("x25519", "x25519-ke1_mlkem1024");
    let a = Host::start(&net, A, &hybrid(A, B)).await;
    let b = Host::start(&net, B, &hybrid(B, A)).await;
    up(&a).await.unwrap();
    let before = a.only();
    let disk = b.disk.clone();
    net.lose(move |header| {
        if header.exchange == ExchangeType::IKE_FOLLOWUP_KE {
            disk.hang();
        }
        false
    });
    command(&a, SaCommand::RekeyIke).await;
    until_answered(&net, ExchangeType::IKE_FOLLOWUP_KE).await;
    net.lose(|_| false);
    let old = b.established().remove(0);
    b.set_majority(true);
    let is_undone = || b.only().0 == old.id && b.established()[0].revision > old.revision;
    until("the rekey is undone", is_undone).await;
    // The peer does not repeat a commanded rekey that has failed this late.
    command(&a, SaCommand::RekeyIke).await;
    is_rekeyed(&a, &b, before).await;
}

#[tokio::test]
async fn requests_behind_another_commit_are_answered() {
    let (net, a, b) = tunnel().await;
    let old = b.only().1;
    b.disk.hang();
    command(&b, SaCommand::RekeyChild(old)).await;
    command(&a, SaCommand::ConfirmChild).await;
    until_answered(&net, ExchangeType::INFORMATIONAL).await;
    refuse(&net, &a, &b, SaCommand::RekeyChild(a.only().1)).await;
    b.set_majority(true);
    has_new_child(&a, &b, old).await;
}

#[tokio::test]
async fn a_deletion_is_answered_and_carried_out_later() {
    let (net, a, b) = tunnel().await;
    b.disk.hang();
    command(&a, SaCommand::DeleteChild(a.only().1)).await;
    until_answered(&net, ExchangeType::INFORMATIONAL).await;
    b.set_majority(true);
    until("the Child SA is removed", || b.sending().is_empty()).await;
}
