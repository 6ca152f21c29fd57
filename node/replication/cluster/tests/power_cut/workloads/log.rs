//! The store by itself, as a follower uses it: a standalone member never truncates its log, and
//! never purges beyond its end.

use super::{Workload, member::storage};
use crate::progress::Progress;
use evergate_store::Store;
use std::{fs, os::unix::fs::FileExt, path::Path};

/// Enough data that sled cleans, reuses and cuts off segments.
pub(super) const SHORTENING: Workload = Workload {
    name: "shortening",
    prepare: |dir| drop(storage(dir).open().unwrap()),
    run: |dir| run(dir, &shortening(), 0),
    check: |dir, progress| check(dir, &shortening(), progress),
};

/// The first start on a log that 0.2.0 has written.
pub(super) const OLD_LAYOUT: Workload = Workload {
    name: "old-layout",
    prepare: write_old_layout,
    run: |dir| run(dir, &after_upgrade(), OLD_BATCHES),
    check: |dir, progress| check(dir, &after_upgrade(), progress),
};

/// With this many, the last leaf is full, and sled splits it when it is read.
const OLD_BATCHES: usize = 35;

const OLD_SIZE: usize = 29_000;

#[derive(Clone, Copy)]
enum Step {
    /// Appends this many entries of this size.
    Append(u64, usize),
    /// Removes this many entries from the end.
    Truncate(u64),
    /// Purges all but this many entries.
    Purge(u64),
    /// Purges beyond the end, for a snapshot from the leader.
    Skip,
}

fn shortening() -> Vec<Step> {
    use Step::{Append, Purge, Skip, Truncate};
    let rounds = [300, 10_000, 2_000, 50_000].map(|size| {
        let mut steps = vec![Append(3, size); 6];
        steps.extend([Truncate(4), Append(9, 200_000), Append(2, 1), Truncate(3)]);
        steps.extend([Append(1, size), Purge(2)]);
        steps
    });
    let end = [Skip, Append(2, 100), Truncate(2), Append(1, 7_000)];
    [rounds.concat(), end.into()].concat()
}

fn after_upgrade() -> Vec<Step> {
    let mut steps = vec![Step::Append(1, OLD_SIZE); OLD_BATCHES + 2];
    steps.push(Step::Purge(3));
    steps
}

/// What the log must hold.
#[derive(Default)]
struct Model {
    entries: Vec<(u64, Vec<u8>)>,
    next: u64,
    /// Entries of different appends differ.
    appends: u8,
}

impl Model {
    fn after(steps: &[Step]) -> Self {
        let mut model = Self::default();
        for &step in steps {
            model.apply(step);
        }
        model
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Append(count, size) => {
                self.appends += 1;
                let indices = self.next..self.next + count;
                let entries = indices.map(|index| (index, vec![self.appends; size]));
                self.entries.extend(entries);
                self.next += count;
            }
            Step::Truncate(count) => {
                self.next -= count;
                self.entries.retain(|(index, _)| *index < self.next);
            }
            Step::Purge(kept) => self.entries.retain(|(i, _)| *i >= self.next - kept),
            Step::Skip => {
                self.entries.clear();
                self.next += 10;
            }
        }
    }

    /// Takes a step here and in a store.
    fn play(&mut self, step: Step, store: &mut dyn Store) {
        let first = self.next;
        self.apply(step);
        let done = match step {
            Step::Append(..) => {
                let new = self.entries.iter().filter(|(index, _)| *index >= first);
                store.append(first, &Vec::from_iter(new.map(|(_, e)| e.clone())), None)
            }
            Step::Truncate(_) => store.truncate(self.next),
            Step::Purge(kept) => store.purge((1, self.next - kept - 1)),
            Step::Skip => store.purge((1, self.next - 1)),
        };
        done.unwrap();
    }
}

fn acknowledge(steps: usize) {
    Progress::of(steps.try_into().unwrap()).acknowledge();
}

fn run(dir: &Path, steps: &[Step], done: usize) {
    let mut store = storage(dir).open().unwrap().store;
    let mut model = Model::after(&steps[..done]);
    for (number, &step) in steps.iter().enumerate().skip(done) {
        model.play(step, store.as_mut());
        acknowledge(number + 1);
    }
}

/// The step that was interrupted has happened entirely or not at all, and the log can go on.
fn check(dir: &Path, steps: &[Step], progress: Progress) {
    let done = progress.changes as usize;
    let mut opened = storage(dir).open().unwrap();
    let mut model = Model::after(&steps[..done]);
    if model.entries != opened.entries || model.next != opened.store.meta().durable_next {
        model.apply(steps[done]);
    }
    assert!(model.entries == opened.entries, "the log has other entries");
    // Into a further segment, where the remains of the interrupted step may be.
    model.play(Step::Append(3, 200_000), opened.store.as_mut());
    drop(opened);
    let again = storage(dir).open().unwrap();
    assert!(model.entries == again.entries, "the second start differs");
}

/// Writes one record for each batch, which makes sled put leaves into files of their own.
fn write_old_layout(dir: &Path) {
    drop(storage(dir).open().unwrap());
    // The slots of 0.2.0 end after 172 bytes.
    let meta = fs::File::options().write(true).open(dir.join("meta"));
    let meta = meta.unwrap();
    for slot in [0, 4096] {
        meta.write_all_at(&[0; 64], slot + 172).unwrap();
    }
    let db = sled::open(dir.join("log")).unwrap();
    let length = u32::try_from(OLD_SIZE).unwrap().to_be_bytes();
    for (index, entry) in Model::after(&after_upgrade()[..OLD_BATCHES]).entries {
        let key = [&index.to_be_bytes()[..], &[0; 4]].concat();
        let rest = [&[0; 4][..], &length, &entry[..]].concat();
        let sum = crc32fast::hash(&[&key[..], &rest].concat()).to_be_bytes();
        db.insert(key, [&sum[..], &rest].concat()).unwrap();
    }
    db.flush().unwrap();
    assert!(fs::read_dir(dir.join("log/blobs")).unwrap().count() > 0);
    acknowledge(OLD_BATCHES);
}
