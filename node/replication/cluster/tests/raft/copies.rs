//! Restored disks and clones in a cluster of two members.

use super::{
    arbiter::{register, until},
    lab::{Lab, epoch, kill, leader, same, take, within},
    membership::settled,
};
use evergate_cluster::{
    Replica,
    raft::{CopyKind, JoinError, RaftConfig},
};

async fn stop(replica: Replica, incarnation: u128) {
    replica
        .give_up_vote(&register(&replica, incarnation).await)
        .await;
    within(replica.close()).await;
}

/// Restores a disk on which the first member is the only voter. Returns the second member, which
/// has become the only voter since.
async fn restore_the_only_voter() -> (Lab, Replica) {
    let mut lab = Lab::new(2);
    lab.snapshot_entries = 10;
    let [first, second]: [Replica; 2] = lab.start_all().await.try_into().unwrap();
    for nth in 1..=20 {
        take(&first, 1, nth).await;
    }
    stop(second, 1).await;
    take(&first, 1, 21).await;
    kill(first).await;
    lab.copy("m0", "copy");
    lab.snapshot_entries = 100_000;
    let [first, second]: [Replica; 2] = lab.start_all().await.try_into().unwrap();
    register(&second, 2).await;
    settled(&[&first, &second], &[0, 1], &[]).await;
    stop(first, 1).await;
    take(&second, 1, 22).await;
    lab.wipe(0);
    lab.copy("copy", "m0");
    (lab, second)
}

async fn is_named_and_rejoins(mut lab: Lab, second: Replica) {
    assert_eq!(
        second.cluster().copies(),
        [("m0".to_owned(), CopyKind::Restored)]
    );
    let first = within(lab.start(0)).await.unwrap();
    register(&first, 2).await;
    settled(&[&first, &second], &[0, 1], &[]).await;
    same(&[&first, &second]).await;
    assert_eq!((epoch(&first, 1), epoch(&first, 2)), (22, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_only_voter_does_not_start_beside_the_other_member() {
    let (mut lab, second) = restore_the_only_voter().await;
    let error = within(lab.start(0)).await.unwrap_err().to_string();
    assert!(error.contains("restored from a copy"), "{error}");
    is_named_and_rejoins(lab, second).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_only_voter_that_ran_alone_loses_its_second_log() {
    let (mut lab, second) = restore_the_only_voter().await;
    kill(second).await;
    let first = within(lab.start(0)).await.unwrap();
    take(&first, 2, 1).await;
    let second = within(lab.start(1)).await.unwrap();
    within(first.failed().wait_for(Option::is_some))
        .await
        .unwrap();
    kill(first).await;
    is_named_and_rejoins(lab, second).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clone_with_the_disk_of_a_running_member_does_not_start() {
    let mut lab = Lab::new(3);
    let [first, second, third]: [Replica; 3] = lab.start_all().await.try_into().unwrap();
    take(&first, 1, 1).await;
    kill(first).await;
    // The clone gets the third member's directory and address.
    kill(third).await;
    lab.wipe(2);
    lab.copy("m0", "m2");
    let first = within(lab.start(0)).await.unwrap();
    let clone = RaftConfig {
        name: "m0".into(),
        credentials: Some(lab.credentials("m0")),
        ..lab.config(2)
    };
    let error = within(Replica::join(clone)).await.unwrap_err();
    assert!(
        matches!(&error, JoinError::Refused(why) if why.contains("clone")),
        "{error}"
    );
    take(&first, 1, 2).await;
    same(&[&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_clone_of_the_leader_is_named_by_a_follower() {
    let mut lab = Lab::patient(3);
    let spare = lab.members.pop();
    let all = lab.start_all().await;
    lab.members.extend(spare);
    let leads = leader(&[&all[0], &all[1]]).await;
    let name = format!("m{leads}");
    let mut clone = lab.config(2);
    (clone.credentials, clone.name) = (Some(lab.credentials(&name)), name.clone());
    clone.members.truncate(2);
    let clone = tokio::spawn(Replica::join(clone));
    let named = [(name, CopyKind::Clone)];
    until(async || all[1 - leads].cluster().copies() == named).await;
    clone.abort();
}
