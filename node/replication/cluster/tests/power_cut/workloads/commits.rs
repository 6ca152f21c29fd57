//! A member that starts, commits and takes snapshots.

use super::{
    Workload,
    member::{self, block_on, commit, config, ring, start, storage, wait_until},
};
use evergate_cluster::{ReplicaConfig, raft::testing::purged};

/// The first start in a directory that does not exist, and a second one.
pub(super) const CREATION: Workload = Workload {
    name: "creation",
    prepare: |_| {},
    run: |dir| {
        for _ in 0..2 {
            let replica = start(config(&ring()), storage(dir)).unwrap();
            commit(&replica, [100, 10_000]);
            block_on(replica.close());
        }
    },
    check: member::check,
};

pub(super) const ALL_SIZES: Workload = Workload {
    name: "commits",
    prepare: member::prepare,
    run: |dir| {
        let config = ReplicaConfig {
            snapshot_bytes: u64::MAX,
            ..config(&ring())
        };
        let replica = start(config, storage(dir)).unwrap();
        // Runs of one size fill whole leaves of sled's tree.
        for size in [100, 5_500, 12_000, 29_000] {
            commit(&replica, [size; 20]);
        }
        commit(&replica, (0..=21).step_by(3).map(|power| 1 << power));
        block_on(replica.close());
    },
    check: member::check,
};

pub(super) const SNAPSHOTS: Workload = Workload {
    name: "snapshots",
    prepare: member::prepare,
    run: |dir| {
        let config = ReplicaConfig {
            snapshot_entries: 10,
            ..config(&ring())
        };
        let replica = start(config, storage(dir)).unwrap();
        for size in [100, 29_000, 3_000, 70_000] {
            let before = purged(replica.cluster());
            commit(&replica, [size; 12]);
            wait_until(|| purged(replica.cluster()) > before);
        }
        block_on(replica.close());
    },
    check: member::check,
};
