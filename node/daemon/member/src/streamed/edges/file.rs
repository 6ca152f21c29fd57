//! A member's recent replay edges, in memory and in a file that outlasts the process.
//!
//! The file is an array of slots, each with one edge and a checksum. An edge that was once true
//! stays harmless, so slots are overwritten in place, never cleared, and ignored if damaged. A
//! write reaches the page cache at once, and the disk a few seconds later.

use evergate_catalog::log;
use evergate_gateway::takeover::RecentEdge;
use evergate_model::UnixMillis;
use evergate_sync::{Condvar, Mutex};
use evergate_tasks::Task;
use std::{
    collections::{BTreeSet, HashMap},
    fs::{File, OpenOptions},
    io::{self, Read},
    mem,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Longest time for which written replay edges are not synced. If all members lose power,
    /// packets of this time can be replayed afterwards.
    const SYNC_DELAY: Duration = Duration::from_secs(5);
    /// Replay edges that a member keeps outside the log. Further edges are committed.
    pub(super) const MAX_EDGES: usize = 1_048_576;
}

/// The time after which a file that could not be written is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// Bytes of a slot: SPI, creation time, edge, zeros and a CRC-32. No slot spans two sectors.
const SLOT: usize = 32;
/// Bytes of a slot before its checksum.
const CHECKED: usize = SLOT - 4;
/// Slots that are written together if one of them has changed: a page of the kernel's cache.
const SLOTS_PER_PAGE: usize = 4096 / SLOT;

/// The edges, by inbound SPI. No method waits for the disk.
pub(super) struct EdgeFile(Arc<Shared>);

#[derive(Default)]
struct Shared {
    slots: Mutex<Slots>,
    changed: Condvar,
}

#[derive(Default)]
struct Slots {
    all: Vec<(u32, RecentEdge)>,
    by_spi: HashMap<u32, usize>,
    free: Vec<usize>,
    /// The numbers of the pages that differ from the file.
    unwritten: BTreeSet<usize>,
    /// Whether the last write or sync has failed.
    is_failing: bool,
    is_closed: bool,
}

/// A copy of the slots of one page. The last page may have fewer than the others.
struct Page {
    first_slot: usize,
    slots: Vec<(u32, RecentEdge)>,
}

impl EdgeFile {
    /// Reads the file if it exists, and starts the thread that writes it. Edges that cannot be
    /// read are logged as lost: the committed ones are enough to serve.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let mut slots = Slots::default();
        if let Err(error) = read(&path, &mut slots) {
            log!(
                ReplayEdgesLost,
                "cannot read all of {}: {error}",
                path.display()
            );
        }
        let shared = Arc::new(Shared {
            slots: Mutex::new(slots),
            changed: Condvar::new(),
        });
        let own = Arc::clone(&shared);
        Task::essential("edge-file").spawn_thread(move || own.keep_written(&path))?;
        Ok(Self(shared))
    }

    pub(super) fn get(&self, spi_in: u32) -> Option<RecentEdge> {
        let slots = self.0.slots.lock();
        slots.by_spi.get(&spi_in).map(|&slot| slots.all[slot].1)
    }

    pub(super) fn count(&self) -> usize {
        self.0.slots.lock().by_spi.len()
    }

    pub(super) fn list(&self) -> Vec<(u32, RecentEdge)> {
        let slots = self.0.slots.lock();
        slots.by_spi.values().map(|&slot| slots.all[slot]).collect()
    }

    /// Keeps those edges that are later than the known ones. Returns whether the next process can
    /// expect to find them all.
    pub(super) fn raise(&self, edges: impl IntoIterator<Item = (u32, RecentEdge)>) -> bool {
        let mut slots = self.0.slots.lock();
        let mut fits = true;
        for (spi_in, edge) in edges {
            fits &= slots.raise(spi_in, edge);
        }
        if !slots.unwritten.is_empty() {
            self.0.changed.notify_one();
        }
        fits && !slots.is_failing
    }

    /// Frees the slots of those edges that have not been raised since they were listed.
    pub(super) fn forget(&self, edges: &[(u32, RecentEdge)]) {
        let slots = &mut *self.0.slots.lock();
        for edge in edges {
            let slot = slots.by_spi.get(&edge.0);
            if slot.is_some_and(|&slot| slots.all[slot] == *edge) {
                slots.free.extend(slots.by_spi.remove(&edge.0));
            }
        }
    }
}

impl Drop for EdgeFile {
    fn drop(&mut self) {
        self.0.slots.lock().is_closed = true;
        self.0.changed.notify_one();
    }
}

impl Slots {
    /// Returns false if there is no room.
    fn raise(&mut self, spi_in: u32, edge: RecentEdge) -> bool {
        let slot = match self.by_spi.get(&spi_in) {
            Some(&slot) if self.all[slot].1 >= edge => return true,
            Some(&slot) => slot,
            None if self.by_spi.len() >= MAX_EDGES => return false,
            None => self.free.pop().unwrap_or(self.all.len()),
        };
        match self.all.get_mut(slot) {
            Some(known) => *known = (spi_in, edge),
            None => self.all.push((spi_in, edge)),
        }
        self.by_spi.insert(spi_in, slot);
        self.unwritten.insert(slot / SLOTS_PER_PAGE);
        true
    }

    /// The pages that have changed since the last call.
    fn take_unwritten(&mut self) -> Vec<Page> {
        let numbers = mem::take(&mut self.unwritten);
        let pages = numbers.into_iter().map(|number| {
            let first_slot = number * SLOTS_PER_PAGE;
            let end = self.all.len().min(first_slot + SLOTS_PER_PAGE);
            let slots = self.all[first_slot..end].to_vec();
            Page { first_slot, slots }
        });
        pages.collect()
    }
}

impl Page {
    fn write_to(&self, file: &File) -> io::Result<()> {
        let bytes = Vec::from_iter(self.slots.iter().copied().map(encode));
        file.write_all_at(bytes.as_flattened(), (self.first_slot * SLOT) as u64)
    }
}

impl Shared {
    fn keep_written(&self, path: &Path) {
        let mut file = None;
        let mut sync_at = None;
        while let Some(pages) = self.next_write(sync_at) {
            let written = file.take().map_or_else(|| create(path), Ok);
            let written = written.and_then(|file| {
                pages.iter().try_for_each(|page| page.write_to(&file))?;
                if *sync_at.get_or_insert(Instant::now() + SYNC_DELAY) <= Instant::now() {
                    sync_at = None;
                    file.sync_data()?;
                }
                Ok(file)
            });
            match written {
                Ok(written) => {
                    file = Some(written);
                    self.slots.lock().is_failing = false;
                }
                Err(error) => {
                    // The failure ends only with a sync, since writes succeed on a broken disk.
                    sync_at = Some(Instant::now());
                    if !self.prepare_retry(path, &error) {
                        return;
                    }
                }
            }
        }
    }

    /// Has all pages written again after a pause: a failed sync does not say which of them the
    /// kernel has dropped. Returns false if the file was closed meanwhile.
    fn prepare_retry(&self, path: &Path, error: &io::Error) -> bool {
        let was_failing = mem::replace(&mut self.slots.lock().is_failing, true);
        if !was_failing {
            log!(ReplayEdgesLost, "cannot write {}: {error}", path.display());
        }
        let is_open = |slots: &mut Slots| !slots.is_closed;
        let (mut slots, _) = self
            .changed
            .wait_timeout_while(self.slots.lock(), RETRY, is_open);
        slots.unwritten = (0..slots.all.len().div_ceil(SLOTS_PER_PAGE)).collect();
        !slots.is_closed
    }

    /// Waits for changes, or until a sync is due. Returns the pages to write, or `None` at the end.
    fn next_write(&self, sync_at: Option<Instant>) -> Option<Vec<Page>> {
        let mut slots = self.slots.lock();
        while slots.unwritten.is_empty() {
            slots = match sync_at.map(|at| at.saturating_duration_since(Instant::now())) {
                _ if slots.is_closed => return None,
                Some(Duration::ZERO) => break,
                Some(left) => self.changed.wait_timeout(slots, left).0,
                None => self.changed.wait(slots),
            };
        }
        Some(slots.take_unwritten())
    }
}

fn create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false).mode(0o600);
    let file = options.open(path)?;
    File::open(path.parent().unwrap_or(path))?.sync_all()?;
    Ok(file)
}

/// Fills empty `slots` with the edges that are intact, and fails if there were others.
fn read(path: &Path, slots: &mut Slots) -> io::Result<()> {
    let mut bytes = Vec::new();
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    let most = (MAX_EDGES * SLOT) as u64;
    file.take(most).read_to_end(&mut bytes)?;
    let (whole, rest) = bytes.as_chunks::<SLOT>();
    let mut damaged = usize::from(!rest.is_empty());
    for (slot, bytes) in whole.iter().enumerate() {
        let found = decode(bytes);
        damaged += usize::from(found.is_none());
        slots.all.push(found.unwrap_or_default());
        let known = found.and_then(|(spi_in, _)| slots.by_spi.get(&spi_in));
        match found.filter(|found| known.is_none_or(|&known| slots.all[known].1 < found.1)) {
            Some((spi_in, _)) => slots.free.extend(slots.by_spi.insert(spi_in, slot)),
            None => slots.free.push(slot),
        }
    }
    match damaged {
        0 => Ok(()),
        _ => Err(io::Error::other(format!("{damaged} entries are damaged"))),
    }
}

fn encode((spi_in, edge): (u32, RecentEdge)) -> [u8; SLOT] {
    let mut slot = [0; SLOT];
    slot[..4].copy_from_slice(&spi_in.to_be_bytes());
    slot[4..12].copy_from_slice(&edge.created.0.to_be_bytes());
    slot[12..20].copy_from_slice(&edge.number.to_be_bytes());
    let checksum = crc32fast::hash(&slot[..CHECKED]);
    slot[CHECKED..].copy_from_slice(&checksum.to_be_bytes());
    slot
}

fn decode(slot: &[u8; SLOT]) -> Option<(u32, RecentEdge)> {
    if slot[CHECKED..] != crc32fast::hash(&slot[..CHECKED]).to_be_bytes() {
        return None;
    }
    let edge = RecentEdge {
        created: UnixMillis(u64::from_be_bytes(*slot[4..].first_chunk()?)),
        number: u64::from_be_bytes(*slot[12..].first_chunk()?),
    };
    Some((u32::from_be_bytes(*slot.first_chunk()?), edge))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edge(created: u64, number: u64) -> RecentEdge {
        let created = UnixMillis(created);
        RecentEdge { created, number }
    }

    fn wait_until(condition: impl Fn() -> bool) {
        let until = Instant::now() + Duration::from_secs(30);
        while !condition() {
            assert!(Instant::now() < until);
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn the_next_process_finds_the_highest_edges_while_this_one_has_not_ended() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("edges");
        let file = EdgeFile::open(path.clone()).unwrap();
        assert!(file.raise([(256, edge(1, 50)), (257, edge(1, 9)), (256, edge(1, 40))]));
        assert!(file.raise([(257, edge(2, 3))]), "the SPI is used again");
        let expected = [(256, edge(1, 50)), (257, edge(2, 3))];
        wait_until(|| {
            let mut slots = Slots::default();
            read(&path, &mut slots).is_ok() && slots.all == expected
        });
        let next = EdgeFile::open(path).unwrap();
        assert_eq!(next.get(256), Some(edge(1, 50)));
        assert_eq!(next.get(257), Some(edge(2, 3)));
    }

    #[test]
    fn two_busy_sas_among_many_cost_two_pages() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("edges");
        let file = create(&path).unwrap();
        let mut slots = Slots::default();
        let mut pages_for = |spis: &[u32], number| {
            assert!(spis.iter().all(|spi| slots.raise(*spi, edge(1, number))));
            let pages = slots.take_unwritten();
            pages.iter().for_each(|page| page.write_to(&file).unwrap());
            pages.len()
        };
        assert_eq!(pages_for(&Vec::from_iter(256..10_256), 1), 79);
        assert_eq!(pages_for(&[256, 10_255], 2), 2);
        assert_eq!(pages_for(&[256], 2), 0);
        let mut found = Slots::default();
        read(&path, &mut found).unwrap();
        assert_eq!(found.all, slots.all);
    }

    #[test]
    fn damaged_and_outdated_slots_are_ignored_and_used_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("edges");
        let mut slots = [(256, 8), (256, 7), (257, 5)].map(|(spi, n)| encode((spi, edge(1, n))));
        slots[2][12] ^= 0x80;
        std::fs::write(&path, [slots.as_flattened(), &[0; SLOT + 3]].concat()).unwrap();
        let error = read(&path, &mut Slots::default()).unwrap_err();
        assert_eq!(error.to_string(), "3 entries are damaged");
        let file = EdgeFile::open(path).unwrap();
        assert_eq!(file.list(), [(256, edge(1, 8))]);
        file.forget(&[(256, edge(1, 7))]);
        assert_eq!(file.count(), 1, "the edge has moved since it was listed");
        file.forget(&file.list());
        file.raise((300..304).map(|spi| (spi, edge(1, 1))));
        assert_eq!(file.0.slots.lock().all.len(), 4);
    }

    #[test]
    fn edges_that_cannot_be_written_are_not_promised_until_all_are_in_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("missing");
        let path = missing.join("edges");
        let file = EdgeFile::open(path.clone()).unwrap();
        let edges = Vec::from_iter((256..1256).map(|spi| (spi, edge(1, 1))));
        wait_until(|| !file.raise(edges.clone()));
        std::fs::create_dir(missing).unwrap();
        wait_until(|| file.raise([(256, edge(1, 2))]));
        let mut found = Slots::default();
        read(&path, &mut found).unwrap();
        assert_eq!(found.all[1..], edges[1..]);
    }

    #[test]
    fn a_write_without_a_sync_does_not_end_a_failure() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("edges");
        // This device takes every write, and refuses every sync.
        std::os::unix::fs::symlink("/dev/null", &path).unwrap();
        let file = EdgeFile::open(path).unwrap();
        let is_promised = || file.raise([(256, edge(1, 1))]);
        wait_until(|| !is_promised());
        let retried = Instant::now() + 2 * RETRY;
        wait_until(|| is_promised() || Instant::now() > retried);
        assert!(!is_promised());
    }
}
