//! Recovery starts a new generation that excludes members of the old one.

use super::{
    lab::{Lab, epoch, kill, same, take, within},
    membership::invite,
};
use evergate_cluster::{
    Replica,
    raft::{JoinError, NewGeneration, OfflineStore, RaftConfig, testing::prepare},
};
use evergate_model::UnixMillis;
use evergate_ownership::election::RaftNode;
use evergate_state::State;
use evergate_store::{ClusterKey, Generation, KeyRing, Meta};
use std::time::Duration;

fn ring() -> KeyRing {
    KeyRing::from(ClusterKey::from_bytes([7; 32]))
}

/// Starts the next generation from a member's data, and returns it.
async fn recover(config: &RaftConfig, member: &RaftNode) -> Generation {
    let offline_store = OfflineStore::open(&config.storage, &ring()).await.unwrap();
    let generation = offline_store.generation().next(UnixMillis(1_000));
    let new_generation = NewGeneration {
        generation,
        state: offline_store.read(State::next_generation),
        member: member.clone(),
    };
    offline_store.start_generation(&new_generation).unwrap();
    generation
}

/// Waits until a member has failed, and returns the reason.
async fn failure(replica: &Replica) -> String {
    let mut failed = replica.failed();
    let why = within(failed.wait_for(Option::is_some)).await.unwrap();
    why.as_deref().unwrap_or_default().to_owned()
}

fn is_superseded(joined: Result<Replica, JoinError>) -> bool {
    matches!(joined, Err(JoinError::Superseded { own: 1, later: 2 }))
}

#[tokio::test(flavor = "multi_thread")]
async fn former_members_serve_nothing_whenever_they_come_back() {
    let mut lab = Lab::new(3);
    let mut all = lab.start_all().await;
    take(&all[0], 1, 1).await;
    take(&all[1], 2, 1).await;
    same(&[&all[0], &all[1], &all[2]]).await;
    let former = all[0].cluster().id();
    let m2 = all.pop().unwrap();
    kill(all.remove(0)).await;
    kill(all.remove(0)).await;
    let config = lab.config(0);
    let generation = recover(&config, &lab.members[0]).await;
    assert_eq!(generation.number, 2);

    let m0 = within(Replica::join(config)).await.unwrap();
    assert_eq!(m0.cluster().generation(), generation);
    assert!(m0.cluster().is_alone() && m0.cluster().id() != former);
    assert_eq!((epoch(&m0, 1), epoch(&m0, 2)), (1, 1), "they go on");
    take(&m0, 1, 2).await;
    // A member that kept running learns of it.
    let why = failure(&m2).await;
    assert!(
        why.contains("generation 2 of this cluster has begun"),
        "{why}"
    );
    // A restarting member asks first, and remembers the answer.
    assert!(is_superseded(lab.start(1).await));
    kill(m0).await;
    assert!(is_superseded(lab.start(1).await));
    kill(m2).await;
    assert!(is_superseded(lab.start(2).await));
    // The generation survives a restart.
    let m0 = lab.start(0).await.unwrap();
    assert_eq!(m0.cluster().generation(), generation);
    assert_eq!(epoch(&m0, 1), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_majority_that_was_unheard_ends_when_it_hears() {
    let mut lab = Lab::new(3);
    for replica in lab.start_all().await {
        kill(replica).await;
    }
    let config = lab.config(0);
    recover(&config, &lab.members[0]).await;
    // No member of the new generation is running to notify them.
    let m1 = lab.config(1);
    let m2 = lab.config(2);
    let (m1, m2) = tokio::join!(Replica::join(m1), Replica::join(m2));
    let m1 = m1.unwrap();
    let m2 = m2.unwrap();
    take(&m1, 1, 1).await;
    let m0 = within(Replica::join(config)).await.unwrap();
    assert_eq!(epoch(&m0, 1), 0, "nothing of theirs came here");
    for former in [&m1, &m2] {
        let why = failure(former).await;
        assert!(why.contains("generation 2"), "{why}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn others_join_a_later_generation() {
    let mut lab = Lab::new(3);
    for replica in lab.start_all().await {
        kill(replica).await;
    }
    let config = lab.config(0);
    let generation = recover(&config, &lab.members[0]).await;
    let m0 = within(Replica::join(config)).await.unwrap();
    take(&m0, 1, 1).await;
    let mut others = Vec::new();
    for n in [1, 2] {
        lab.wipe(n);
        let token = invite(&m0, &lab, n, |_| {}).await;
        let joiner = lab.joiner(n, &[0], Some(token));
        let joined = within(Replica::join(joiner)).await.unwrap();
        assert_eq!(joined.cluster().generation(), generation);
        within(async {
            while joined
                .cluster()
                .members()
                .iter()
                .filter(|m| m.voter)
                .count()
                != n + 1
            {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
        same(&[&m0, &joined]).await;
        // It reports the same generation after a restart.
        kill(joined).await;
        let again = lab.start(n).await.unwrap();
        assert_eq!(again.cluster().generation(), generation);
        others.push(again);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_that_broke_off_is_begun_again() {
    let mut lab = Lab::new(3);
    let all = lab.start_all().await;
    take(&all[0], 1, 1).await;
    same(&[&all[0], &all[1], &all[2]]).await;
    for replica in all {
        kill(replica).await;
    }
    let config = lab.config(0);
    {
        // Interrupt recovery after its first write.
        let mut opened = config.storage.open().unwrap();
        let meta = opened.store.meta();
        let superseded = Some(Generation::FIRST.next(UnixMillis(1)));
        opened.store.set_meta(Meta { superseded, ..meta }).unwrap();
    }
    let storage = config.storage.clone();
    assert!(is_superseded(Replica::join(config).await));
    {
        // Interrupt it after the second.
        let offline_store = OfflineStore::open(&storage, &ring()).await.unwrap();
        assert_eq!(offline_store.superseded().map(|g| g.number), Some(2));
        let new_generation = NewGeneration {
            generation: Generation::FIRST.next(UnixMillis(1)),
            state: offline_store.read(State::next_generation),
            member: lab.members[0].clone(),
        };
        prepare(offline_store, &new_generation).unwrap();
    }
    assert!(is_superseded(lab.start(0).await));
    let config = lab.config(0);
    recover(&config, &lab.members[0]).await;
    let m0 = within(Replica::join(config)).await.unwrap();
    assert_eq!(m0.cluster().generation().number, 2);
    assert_eq!(epoch(&m0, 1), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_broke_off_is_begun_again() {
    let mut lab = Lab::new(1);
    let config = lab.config(0);
    let storage = config.storage.clone();
    let open = async || OfflineStore::open(&storage, &ring()).await.unwrap();
    let restored = NewGeneration {
        generation: Generation::FIRST.next(UnixMillis(1)),
        state: State::new(),
        member: lab.members[0].clone(),
    };
    prepare(open().await, &restored).unwrap();
    assert!(is_superseded(Replica::join(config).await));
    assert!(open().await.is_empty());
    open().await.start_generation(&restored).unwrap();
    assert!(!open().await.is_empty());
    assert_eq!(lab.start(0).await.unwrap().cluster().generation().number, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_met_a_twin_of_its_generation_can_be_recovered_again() {
    let mut lab = Lab::new(3);
    for replica in lab.start_all().await {
        kill(replica).await;
    }
    let config = lab.config(0);
    let own = recover(&config, &lab.members[0]).await;
    let m0 = within(Replica::join(config)).await.unwrap();
    take(&m0, 1, 1).await;
    kill(m0).await;
    let twin = Generation {
        founded: own.founded + 1,
        ..own
    };
    let mut store = lab.config(0).storage.open().unwrap().store;
    let met = Meta {
        superseded: Some(twin),
        ..store.meta()
    };
    store.set_meta(met).unwrap();
    drop(store);
    assert!(matches!(lab.start(0).await, Err(JoinError::Forked(2))));
    let config = lab.config(0);
    recover(&config, &lab.members[0]).await;
    let m0 = within(Replica::join(config)).await.unwrap();
    assert_eq!(epoch(&m0, 1), 1);
}
