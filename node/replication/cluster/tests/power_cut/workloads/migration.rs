//! The first start from the state of a release before 0.2.0.

use super::{
    Workload,
    member::{self, NAME, block_on, commit, config, ring, start, storage},
};
use evergate_cluster::raft::OfflineStore;
use evergate_state::{Command, FormatVersion};
use evergate_store::KEPT;
use std::path::Path;

pub(super) const MIGRATION: Workload = Workload {
    name: "migration",
    prepare,
    run: |dir| {
        let replica = start(config(&ring()), storage(dir)).unwrap();
        commit(&replica, [100]);
        block_on(replica.close());
    },
    check: |dir, progress| {
        member::check(dir, progress);
        let former = block_on(OfflineStore::open(&storage(&dir.join(KEPT)), &ring())).unwrap();
        assert!(former.needs_migration());
        assert_eq!(former.read(member::changes_in), 3);
    },
};

/// Leaves a log that begins as those of format 1 do.
fn prepare(dir: &Path) {
    let replica = start(config(&ring()), storage(dir)).unwrap();
    let announce = Command::AnnounceFormatVersion {
        member: NAME.into(),
        incarnation: 1,
        version: FormatVersion(1),
    };
    block_on(replica.propose(vec![announce])).unwrap();
    commit(&replica, [100, 20_000, 1000]);
    block_on(replica.close());
}
