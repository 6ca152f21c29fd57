//! Allocation of `reqid`s to Child SAs.

use crate::ChildSa;
use evergate_model::{Marks, selector::TrafficSelector};
use std::collections::{HashMap, hash_map};

/// Our first `reqid`, chosen so that operators can tell ours from those of other programs.
const FIRST_REQID: u32 = 0xE600_0001;

type ReqidKey = (
    Vec<TrafficSelector>,
    Vec<TrafficSelector>,
    Marks,
    Option<u64>,
);

fn key(sa: &ChildSa, group: Option<u64>) -> ReqidKey {
    (sa.local_ts.clone(), sa.remote_ts.clone(), sa.marks, group)
}

/// Assigns one `reqid` to Child SAs with the same selectors and marks, which may all receive the
/// same traffic.
#[derive(Default)]
pub(super) struct Reqids {
    numbers: HashMap<ReqidKey, (u32, usize)>,
    next: u32,
}

impl Reqids {
    /// Returns a Child SA's `reqid`, which stays allocated until its last user leaves.
    pub(super) fn enter(&mut self, sa: &ChildSa) -> u32 {
        self.take(key(sa, None))
    }

    pub(super) fn leave(&mut self, sa: &ChildSa) {
        self.release(key(sa, None));
    }

    /// Returns the `reqid` of the outbound states in a Child SA's per-CPU group, if it has one.
    pub(super) fn enter_group(&mut self, sa: &ChildSa) -> Option<u32> {
        Some(self.take(key(sa, Some(sa.per_cpu?.group))))
    }

    pub(super) fn leave_group(&mut self, sa: &ChildSa) {
        if let Some(place) = sa.per_cpu {
            self.release(key(sa, Some(place.group)));
        }
    }

    fn take(&mut self, key: ReqidKey) -> u32 {
        let next = &mut self.next;
        let (reqid, count) = self.numbers.entry(key).or_insert_with(|| {
            *next += 1;
            (FIRST_REQID + *next % 0x00ff_0000, 0)
        });
        *count += 1;
        *reqid
    }

    fn release(&mut self, key: ReqidKey) {
        if let hash_map::Entry::Occupied(mut entry) = self.numbers.entry(key) {
            entry.get_mut().1 -= 1;
            if entry.get().1 == 0 {
                entry.remove();
            }
        }
    }
}
