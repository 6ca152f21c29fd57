//! Allocation of `reqid`s to Child SAs.

use crate::ChildSa;
use evergate_model::{Marks, selector::TrafficSelector};
use std::collections::{HashMap, hash_map};

/// Our first `reqid`, chosen so that operators can tell ours from those of other programs.
const FIRST_REQID: u32 = 0xE600_0001;

type ReqidKey = (Vec<TrafficSelector>, Vec<TrafficSelector>, Marks);

fn key(sa: &ChildSa) -> ReqidKey {
    (sa.local_ts.clone(), sa.remote_ts.clone(), sa.marks)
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
        let key = key(sa);
        let next = &mut self.next;
        let (reqid, count) = self.numbers.entry(key).or_insert_with(|| {
            *next += 1;
            (FIRST_REQID + *next % 0x00ff_0000, 0)
        });
        *count += 1;
        *reqid
    }

    pub(super) fn leave(&mut self, sa: &ChildSa) {
        let key = key(sa);
        if let hash_map::Entry::Occupied(mut entry) = self.numbers.entry(key) {
            entry.get_mut().1 -= 1;
            if entry.get().1 == 0 {
                entry.remove();
            }
        }
    }
}
