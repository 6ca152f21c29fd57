//! A rotation of the cluster key. Once the member says that it does not need the former key, it
//! must start without that key.

use super::{
    Workload,
    member::{self, NAME, block_on, change, commit, config, key, start, storage, wait_until},
};
use crate::progress::Progress;
use evergate_state::{Command, MemberKeys, Outcome};
use evergate_store::KeyRing;
use std::path::Path;

pub(super) const ROTATION: Workload = Workload {
    name: "rotation",
    prepare: member::prepare,
    run: rotate,
    check: |dir, progress| {
        let ring = if progress.is_complete {
            key(2).into()
        } else {
            both()
        };
        member::check_with(&ring, dir, progress);
    },
};

fn both() -> KeyRing {
    let ring = KeyRing::from(key(2));
    ring.replace(vec![key(2), key(1)], &[]).unwrap();
    ring
}

fn rotate(dir: &Path) {
    let ring = both();
    let replica = start(config(&ring), storage(dir)).unwrap();
    commit(&replica, [100, 29_000]);
    let announce = Command::AnnounceKeys {
        member: NAME.into(),
        incarnation: 1,
        keys: MemberKeys {
            has: ring.ids(),
            needs: replica.keys().1,
        },
    };
    let outcomes = block_on(replica.propose(vec![announce])).unwrap();
    assert_eq!(outcomes, [Outcome::Applied]);
    commit(&replica, [29_000, 100]);
    wait_until(|| replica.keys().1 == ring.ids()[..1]);
    Progress::complete(member::changes(&replica)).acknowledge();
    for size in [100, 29_000, 100] {
        Progress::complete(change(&replica, size)).acknowledge();
    }
    block_on(replica.close());
}
