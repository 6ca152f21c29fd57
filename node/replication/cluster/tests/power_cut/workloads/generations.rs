//! `recover` and `restore`. One that was interrupted can be run again.

use super::{
    Workload,
    member::{self, NAME, block_on, change, config, ring, start, storage},
};
use crate::progress::Progress;
use evergate_cluster::raft::{NewGeneration, OfflineStore};
use evergate_model::UnixMillis;
use evergate_ownership::election::RaftNode;
use evergate_state::State;
use evergate_store::{Disk, Generation, Storage};
use std::path::Path;

/// The number of changes in the backup.
const BACKED_UP: u32 = 3;

pub(super) const RECOVER: Workload = Workload {
    name: "recover",
    prepare: member::prepare,
    run: |dir| {
        recover(open(dir));
        go_on(dir);
    },
    check: |dir, progress| {
        let stored = open(dir);
        if stored.superseded().is_some() {
            assert!(!progress.is_complete);
            recover(stored);
        } else {
            assert!(!progress.is_complete || stored.generation() > Generation::FIRST);
            drop(stored);
        }
        member::check(dir, progress);
    },
};

pub(super) const RESTORE: Workload = Workload {
    name: "restore",
    prepare: |_| {},
    run: |dir| {
        begin(open(dir), backup());
        Progress::complete(BACKED_UP).acknowledge();
        go_on(dir);
    },
    check: |dir, progress| {
        // The command refuses a directory that is not empty, so that one must be whole.
        if let Some(stored) = Some(open(dir)).filter(OfflineStore::is_empty) {
            assert!(!progress.is_complete);
            begin(stored, backup());
        }
        member::check(dir, Progress::of(progress.changes.max(BACKED_UP)));
    },
};

fn open(dir: &Path) -> OfflineStore {
    block_on(OfflineStore::open(&storage(dir), &ring())).unwrap()
}

fn recover(stored: OfflineStore) {
    let state = stored.read(State::next_generation);
    let changes = member::changes_in(&state);
    begin(stored, state);
    Progress::complete(changes).acknowledge();
}

fn begin(stored: OfflineStore, state: State) {
    let former = stored.superseded().unwrap_or(stored.generation());
    let new = NewGeneration {
        generation: former.next(UnixMillis(1_000)),
        state,
        member: RaftNode {
            name: NAME.into(),
            address: String::new(),
            keys: Vec::new(),
        },
    };
    stored.start_generation(&new).unwrap();
}

fn backup() -> State {
    let replica = start(config(&ring()), Storage::Memory(Disk::default())).unwrap();
    for _ in 0..BACKED_UP {
        change(&replica, 0);
    }
    let state = replica.read(State::next_generation);
    block_on(replica.close());
    state
}

/// The first start of the new generation.
fn go_on(dir: &Path) {
    let replica = start(config(&ring()), storage(dir)).unwrap();
    Progress::complete(change(&replica, 100)).acknowledge();
    block_on(replica.close());
}
