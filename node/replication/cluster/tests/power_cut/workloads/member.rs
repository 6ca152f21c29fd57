//! A standalone member whose changes can be counted: each raises the epoch of one gateway.

use crate::progress::Progress;
use evergate_cluster::{
    Replica, ReplicaConfig,
    raft::{JoinError, RaftConfig},
};
use evergate_ike::{
    record::{InboundWindow, Phase, Record},
    samples,
};
use evergate_model::{GatewayId, SaId, UnixMillis};
use evergate_state::{Command, Outcome, State};
use evergate_store::{ClusterKey, KeyRing, Storage};
use std::{path::Path, sync::Arc, time::Duration};

pub(super) const NAME: &str = "a";

const GATEWAY: GatewayId = GatewayId(1);

pub(super) fn block_on<T>(work: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().build().unwrap().block_on(work)
}

pub(super) fn key(byte: u8) -> ClusterKey {
    ClusterKey::from_bytes([byte; 32])
}

pub(super) fn ring() -> KeyRing {
    key(1).into()
}

pub(super) fn config(ring: &KeyRing) -> ReplicaConfig {
    ReplicaConfig::new(ring.clone(), || UnixMillis(1))
}

pub(super) fn storage(dir: &Path) -> Storage {
    Storage::Directory(dir.to_owned())
}

pub(super) fn start(config: ReplicaConfig, storage: Storage) -> Result<Replica, JoinError> {
    block_on(Replica::join(RaftConfig::single(config, storage, NAME)))
}

pub(super) fn changes(replica: &Replica) -> u32 {
    replica.read(changes_in)
}

pub(super) fn changes_in(state: &State) -> u32 {
    state.epoch(GATEWAY)
}

/// Commits a change with this many bytes of padding, and returns the number of changes.
pub(super) fn change(replica: &Replica, size: usize) -> u32 {
    let before = changes(replica);
    let epoch = before + 1;
    let established = samples::established(Vec::new());
    let padding = Record {
        gateway: GATEWAY,
        inbound: InboundWindow::after_first(vec![vec![1; size]]),
        ..samples::record(epoch.into(), Phase::Established(Box::new(established)))
    };
    let commands = vec![
        Command::RegisterMember {
            member: NAME.into(),
            incarnation: 1,
        },
        Command::AssignGateway {
            gateway: GATEWAY,
            member: NAME.into(),
            incarnation: 1,
            expected_epoch: before,
        },
        Command::RemoveSas {
            gateway: GATEWAY,
            epoch,
            sas: vec![SaId(before.into())],
        },
        Command::PutSas {
            epoch,
            records: vec![Arc::new(padding)],
        },
    ];
    let outcomes = block_on(replica.propose(commands)).unwrap();
    assert_eq!(outcomes[1], Outcome::Epoch { epoch });
    epoch
}

/// Commits and acknowledges a change of each size.
pub(super) fn commit(replica: &Replica, sizes: impl IntoIterator<Item = usize>) {
    for size in sizes {
        Progress::of(change(replica, size)).acknowledge();
    }
}

/// The child's own time limit bounds the wait.
pub(super) fn wait_until(is_met: impl Fn() -> bool) {
    while !is_met() {
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Leaves a stopped member with a snapshot, and entries after it.
pub(super) fn prepare(dir: &Path) {
    let config = ReplicaConfig {
        snapshot_entries: 8,
        ..config(&ring())
    };
    let replica = start(config, storage(dir)).unwrap();
    commit(&replica, [1000; 8]);
    wait_until(|| replica.stats().snapshots > 0);
    commit(&replica, [100, 20_000]);
    block_on(replica.close());
}

pub(super) fn check(dir: &Path, progress: Progress) {
    check_with(&ring(), dir, progress);
}

/// The member starts with all that was acknowledged. It starts a second time, because the first
/// start repairs the log, and a wrong repair shows only then.
pub(super) fn check_with(ring: &KeyRing, dir: &Path, progress: Progress) {
    let mut least = progress.changes;
    for _ in 0..2 {
        let replica = start(config(ring), storage(dir)).unwrap();
        let found = changes(&replica);
        assert!((least..=least + 1).contains(&found), "{found} of {least}");
        least = change(&replica, 10_000);
        block_on(replica.close());
    }
}
