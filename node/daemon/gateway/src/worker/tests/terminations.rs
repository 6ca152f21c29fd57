//! Decisions that SAs end, with a peer that answers nothing (invariant 11).

use super::{lab::until, rekey_child, tunnel};
use crate::children;
use evergate_ike::record::Record;
use evergate_state::{Command, SaKey};
use std::{sync::Arc, time::Duration};

#[tokio::test(flavor = "multi_thread")]
async fn packets_stop_at_the_deadline_although_the_disk_hangs() {
    let (net, a, b) = tunnel().await;
    a.kill(&net).await;
    let terminate = Command::Terminate(vec![SaKey::Ike(b.only().0)]);
    b.disk.commit(terminate).unwrap();
    let is_deleting = |r: &Arc<Record>| !r.outbound.pending.is_empty();
    until("the Delete is committed", || {
        b.established().iter().all(is_deleting)
    })
    .await;
    b.disk.hang();
    until("the Child SA is out of the plane", || {
        b.sending().is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_successor_carries_out_what_its_predecessor_never_heard_of() {
    let (net, a, b) = tunnel().await;
    let (sa, _) = b.only();
    a.kill(&net).await;
    b.kill(&net).await;
    b.disk
        .commit(Command::Terminate(vec![SaKey::Ike(sa)]))
        .unwrap();
    let deadline = b
        .service
        .parts
        .log
        .read(|s| s.ending(SaKey::Ike(sa)))
        .unwrap();
    until("the deadline has passed", || {
        b.service.parts.local.clock.now() > deadline.at + Duration::from_millis(100)
    })
    .await;
    let b = b.killed_and_started(&net).await;
    assert!(b.sending().is_empty(), "the Child SA is never installed");
    until("the IKE SA is closed", || b.established().is_empty()).await;
}

/// A deadline can stop a Child SA while a commit that updates it is pending (invariant 1).
#[tokio::test]
async fn a_child_that_was_stopped_is_not_installed_again() {
    let (_net, a, _b) = tunnel().await;
    let (_, old) = a.only();
    children::remove(&a.service, old, Duration::ZERO).unwrap();
    rekey_child(&a, old).await.unwrap();
    let is_deleted = || {
        a.service
            .parts
            .log
            .read(|state| state.spi_owner(old).is_none())
    };
    until("the old Child SA is deleted", is_deleted).await;
    let given = a.plane.reservations.lock();
    assert_eq!(given.iter().filter(|(spi, _)| *spi == old).count(), 1);
}
