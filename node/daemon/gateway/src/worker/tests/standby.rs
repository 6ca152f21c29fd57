//! A process keeps the Child SAs of another preinstalled, and takes them over.

use super::*;
use evergate_state::{Command, Counters};

#[tokio::test]
async fn a_takeover_activates_with_the_numbers_and_the_edge_of_its_own_epoch() {
    let (net, a, b) = tunnel().await;
    let (_, spi) = b.only();
    let mut spare = b.spare(&net, 10);
    assert_eq!(spare.follow(), [spi]);
    assert!(spare.plane.preinstalled.lock()[&spi].reservation.is_empty());
    let gateway = b.service.gateway;
    let epoch = b.service.epoch;
    let edges = vec![(spi, 77)];
    let report = Command::ReportReplayEdges {
        gateway,
        epoch,
        edges,
    };
    b.disk.commit(report).unwrap();
    // A liveness check changes the record, but none of its Child SAs.
    let counters = vec![Counters {
        sa: b.only().0,
        inbound_next: 0,
        outbound_next: 1,
    }];
    let before = b.established().remove(0);
    b.disk
        .commit(Command::Counters {
            gateway,
            epoch,
            counters,
        })
        .unwrap();
    assert_ne!(before, b.established()[0]);
    let (_, old) = b.plane.reservations.lock()[0].clone();
    b.kill(&net).await;

    let b = spare.take_over(&net);
    assert_eq!(*b.plane.activated.lock(), [spi]);
    let child = b.plane.children.lock()[&spi].clone();
    assert!(child.reservation.start >= old.end && !child.reservation.is_empty());
    assert_eq!(child.replay_edge, Some(77));
    assert!(Arc::ptr_eq(&child.gate, &b.service.gate));
    assert!(Arc::ptr_eq(&child.activity, &b.service.replay.activity));
    rekey_child(&a, a.only().1).await.unwrap();
    agree(&a, &b).await;
}

#[tokio::test]
async fn it_follows_rekeys_and_deletions_and_redoes_nothing_else() {
    let (net, a, b) = tunnel().await;
    let (_, first) = b.only();
    let mut spare = b.spare(&net, 10);
    spare.follow();
    let second = rekey_child(&b, first).await.unwrap();
    until("only the new one is left", || {
        b.established()[0].children().len() == 1
    })
    .await;
    assert_eq!(spare.follow(), [second]);

    // The Child SA goes to another record.
    rekey_ike(&b).await;
    assert_eq!(spare.follow(), [second]);

    // The record changes, and this Child SA does not.
    let (_, third) = up(&b).await.unwrap();
    assert_eq!(spare.follow().len(), 2);
    let ever = spare.plane.ever_preinstalled.lock().clone();
    assert_eq!(ever, [first, second, second, third]);

    down(&a).await;
    until("nothing is left", || spare.follow().is_empty()).await;
}

#[tokio::test]
async fn what_changed_since_its_last_look_is_installed_anew() {
    let (net, a, b) = tunnel().await;
    let mut spare = b.spare(&net, 10);
    spare.follow();
    let new = rekey_child(&b, b.only().1).await.unwrap();
    until("only the new one is left", || {
        b.established()[0].children().len() == 1
    })
    .await;
    b.kill(&net).await;
    let b = spare.take_over(&net);
    agree(&a, &b).await;
    assert_eq!(b.plane.children.lock().keys().collect::<Vec<_>>(), [&new]);
    assert!(b.plane.preinstalled.lock().is_empty());
}

#[tokio::test]
async fn a_new_policy_reaches_what_is_preinstalled() {
    let (net, _a, b) = tunnel().await;
    let (_, spi) = b.only();
    let mut spare = b.spare(&net, 10);
    spare.follow();
    let text = config(B, A, "").replace("local_ts", "replay_window = 64\nlocal_ts");
    let config = evergate_config::parse(&text, std::path::Path::new(".")).unwrap();
    spare.parts.policy.store(Arc::new(config.policy));
    spare.follow();
    assert_eq!(spare.plane.preinstalled.lock()[&spi].replay_window, 64);
}

#[tokio::test]
async fn it_keeps_to_its_limit_and_the_takeover_installs_the_rest() {
    let (net, a, b) = tunnel().await;
    up(&a).await.unwrap();
    let mut spare = b.spare(&net, 1);
    assert_eq!(spare.follow().len(), 1);
    assert!(!spare.standby.has_work(), "a full standby rests");
    spare.standby.follow(&BTreeSet::new());
    assert!(spare.plane.preinstalled.lock().is_empty());
    let preinstalled = spare.follow();
    b.kill(&net).await;
    let b = spare.take_over(&net);
    assert_eq!(*b.plane.activated.lock(), preinstalled);
    assert_eq!((preinstalled.len(), b.sending().len()), (1, 2));
}
