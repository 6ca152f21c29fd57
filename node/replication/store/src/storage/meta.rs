//! Metadata that records what the store must contain. It is kept separately, because a database
//! that lost its tail looks like one that never had it.
//!
//! Two slots are written in turn, so that a torn write leaves the other one. Both are far enough
//! apart to be in different sectors and pages.

use super::StoreError;
use crate::Generation;
use evergate_files::Readers;
use std::{
    fs,
    io::ErrorKind,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

const SLOT: u64 = 4096;

/// The contents of the metadata file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Meta {
    /// This node's ID; zero until assigned.
    pub node: u64,
    /// The number of starts.
    pub starts: u64,
    /// Every entry before this index is in the log, unless purged.
    pub durable_next: u64,
    /// Raft's vote: term, node, and whether that node is the leader.
    pub vote: Option<(u64, u64, bool)>,
    /// Term and index of the last entry that is in the snapshot only.
    pub purged: Option<(u64, u64)>,
    /// A lower bound of what is committed.
    pub committed: Option<(u64, u64)>,
    /// The generation of the cluster.
    pub generation: Generation,
    /// A later generation that has started, or is about to start here. The store must then no
    /// longer be served from.
    pub superseded: Option<Generation>,
    /// For how many milliseconds after its end the last process may have promised not to vote.
    pub vote_hold_ms: u64,
}

/// The file's prefix, before the version byte.
const MAGIC: [u8; 7] = *b"EVGMETA";

/// The version of the file.
const VERSION: u8 = b'4';

/// The number of integer fields.
const COUNT: usize = 19;

/// Magic and version, sequence, numbers, checksum.
const LEN: usize = 8 + 8 + COUNT * 8 + 4;

/// A slot is marked by a copy of its checksum after its end. Releases up to 0.2.0 neither read nor
/// write those bytes, so the mark is void once one of them has used the store.
const MARK: usize = 4;

impl Meta {
    fn numbers(&self) -> [u64; COUNT] {
        let (vote_term, vote_node, leads) = self.vote.unwrap_or_default();
        let (purged_term, purged_index) = self.purged.unwrap_or_default();
        let (committed_term, committed_index) = self.committed.unwrap_or_default();
        let later = self.superseded.unwrap_or_default();
        [
            self.node,
            self.starts,
            self.durable_next,
            self.vote.is_some().into(),
            vote_term,
            vote_node,
            leads.into(),
            self.purged.is_some().into(),
            purged_term,
            purged_index,
            self.committed.is_some().into(),
            committed_term,
            committed_index,
            self.generation.number,
            self.generation.founded,
            self.superseded.is_some().into(),
            later.number,
            later.founded,
            self.vote_hold_ms,
        ]
    }

    fn from_numbers(numbers: [u64; COUNT]) -> Self {
        let [
            node,
            starts,
            durable_next,
            voted,
            vote_term,
            vote_node,
            leads,
            has_purged,
            purged_term,
            purged_index,
            has_committed,
            committed_term,
            committed_index,
            number,
            founded,
            superseded,
            later_number,
            later_founded,
            vote_hold_ms,
        ] = numbers;
        let generation = |number, founded| Generation { founded, number };
        Self {
            node,
            starts,
            durable_next,
            vote: (voted != 0).then_some((vote_term, vote_node, leads != 0)),
            purged: (has_purged != 0).then_some((purged_term, purged_index)),
            committed: (has_committed != 0).then_some((committed_term, committed_index)),
            generation: generation(number, founded),
            superseded: (superseded != 0).then_some(generation(later_number, later_founded)),
            vote_hold_ms,
        }
    }
}

/// The file.
#[derive(Debug)]
pub(super) struct MetaFile {
    file: fs::File,
    path: PathBuf,
    /// Sequence number of the last written slot; its parity selects the slot.
    sequence: u64,
    meta: Meta,
    /// Whether the last written slot is durable. The other one always is.
    settled: bool,
    is_marked: bool,
}

impl MetaFile {
    /// Makes the file for a store that holds nothing yet, atomically and durably.
    pub(super) fn create(path: &Path) -> Result<Self, StoreError> {
        // Both slots, so that later writes find their blocks allocated and a fresh file has no
        // invalid one.
        let mut content = Vec::new();
        for sequence in 0..2 {
            content.extend(encode(sequence, &Meta::default()));
            content.extend((LEN as u64 + MARK as u64..SLOT).map(|_| 0));
        }
        evergate_files::create(path, &content, Readers::Owner).map_err(|e| match e.kind() {
            ErrorKind::AlreadyExists => StoreError::InUse(path.to_owned()),
            _ => StoreError::io(path)(e),
        })?;
        Self::open(path)?.ok_or_else(|| StoreError::io(path)(ErrorKind::NotFound.into()))
    }

    /// Reads the file; `None` if there is none.
    pub(super) fn open(path: &Path) -> Result<Option<Self>, StoreError> {
        let io = || StoreError::io(path);
        let file = match fs::OpenOptions::new().read(true).write(true).open(path) {
            Ok(file) => file,
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(io()(e)),
        };
        let (sequence, meta) = latest(&file, path)?;
        let mut end = [0; 2 * MARK];
        let at = sequence % 2 * SLOT + (LEN - MARK) as u64;
        let is_marked = file.read_exact_at(&mut end, at).is_ok() && end[..MARK] == end[MARK..];
        let mut opened = Self {
            file,
            path: path.to_owned(),
            sequence,
            meta,
            // The data may have been written, but not synced, just before a process crash.
            settled: false,
            is_marked,
        };
        opened.settle()?;
        Ok(Some(opened))
    }

    /// Keeps other processes out of the store until this file is dropped.
    pub(super) fn lock(&self) -> Result<(), StoreError> {
        self.file.try_lock().map_err(|error| match error {
            fs::TryLockError::WouldBlock => StoreError::InUse(self.path.clone()),
            fs::TryLockError::Error(error) => StoreError::io(&self.path)(error),
        })
    }

    /// Whether the file had the [mark](MARK) when it was opened. Each write sets it.
    pub(super) fn is_marked(&self) -> bool {
        self.is_marked
    }

    /// The current metadata.
    pub(super) fn get(&self) -> Meta {
        self.meta
    }

    /// Writes durably.
    pub(super) fn write(&mut self, meta: Meta) -> Result<(), StoreError> {
        self.note(meta)?;
        self.settle()
    }

    /// Writes without syncing. The data survives a process crash, and a machine crash after
    /// [`MetaFile::settle`].
    pub(super) fn note(&mut self, meta: Meta) -> Result<(), StoreError> {
        // The slot that is durable stays as it is: a crash may tear the other one, whenever the
        // system writes it.
        let sequence = self.sequence + if self.settled { 1 } else { 2 };
        self.file
            .write_all_at(&encode(sequence, &meta), sequence % 2 * SLOT)
            .map_err(StoreError::io(&self.path))?;
        self.sequence = sequence;
        self.meta = meta;
        self.settled = false;
        Ok(())
    }

    /// Syncs pending writes.
    pub(super) fn settle(&mut self) -> Result<(), StoreError> {
        if !self.settled {
            self.file.sync_data().map_err(StoreError::io(&self.path))?;
            self.settled = true;
        }
        Ok(())
    }
}

/// Reads the file without writing or locking it; `None` if there is none.
pub(super) fn read(path: &Path) -> Result<Option<Meta>, StoreError> {
    match fs::File::open(path) {
        Ok(file) => latest(&file, path).map(|(_, meta)| Some(meta)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(StoreError::io(path)(e)),
    }
}

/// The sequence number and the content of the later intact slot.
fn latest(file: &fs::File, path: &Path) -> Result<(u64, Meta), StoreError> {
    let mut best: Option<(u64, Meta)> = None;
    let mut other_format = None;
    for slot in 0..2 {
        let mut bytes = [0; LEN];
        if file.read_exact_at(&mut bytes, slot * SLOT).is_err() {
            continue;
        }
        other_format = other_format.or_else(|| format(&bytes));
        if let Some(read) = decode(&bytes)
            && read.0 % 2 == slot
            && best.is_none_or(|(s, _)| s < read.0)
        {
            best = Some(read);
        }
    }
    best.ok_or_else(|| match other_format {
        Some(format) => StoreError::Format {
            path: path.to_owned(),
            format,
        },
        None => StoreError::Damaged {
            path: path.to_owned(),
            what: "both of its copies are corrupt".into(),
        },
    })
}

fn encode(sequence: u64, meta: &Meta) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.push(VERSION);
    for number in [sequence].into_iter().chain(meta.numbers()) {
        out.extend(number.to_be_bytes());
    }
    out.extend(crc32fast::hash(&out).to_be_bytes());
    out.extend_from_within(LEN - MARK..);
    out
}

fn decode(bytes: &[u8; LEN]) -> Option<(u64, Meta)> {
    let rest = bytes.strip_prefix(&MAGIC)?.strip_prefix(&[VERSION])?;
    let (parts, sum) = bytes.split_last_chunk::<4>()?;
    if crc32fast::hash(parts) != u32::from_be_bytes(*sum) {
        return None;
    }
    let (written, _) = rest.as_chunks::<8>();
    let (sequence, written) = written.split_first()?;
    let numbers: [[u8; 8]; COUNT] = written.try_into().ok()?;
    let meta = Meta::from_numbers(numbers.map(u64::from_be_bytes));
    Some((u64::from_be_bytes(*sequence), meta))
}

/// The name of another version of the file.
fn format(bytes: &[u8; LEN]) -> Option<String> {
    let other = bytes.strip_prefix(&MAGIC)?.first()?;
    let is_other = other.is_ascii_digit() && *other != VERSION;
    is_other.then(|| String::from_utf8_lossy(&bytes[..8]).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(n: u64) -> Meta {
        Meta {
            durable_next: n,
            starts: n / 2,
            purged: Some((n, 1)),
            ..Meta::default()
        }
    }

    fn read(path: &Path) -> Result<Meta, StoreError> {
        MetaFile::open(path).map(|file| file.unwrap().get())
    }

    #[test]
    fn a_torn_write_leaves_the_one_before() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("meta");
        let mut file = MetaFile::create(&path).unwrap();
        for n in 1..10 {
            file.write(at(n)).unwrap();
            assert_eq!(read(&path).unwrap(), at(n));
        }
        let whole = fs::read(&path).unwrap();
        let latest = usize::try_from(file.sequence % 2 * SLOT).unwrap();
        for n in 0..LEN {
            let mut torn = whole.clone();
            torn[latest + n] ^= 0x40;
            fs::write(&path, &torn).unwrap();
            assert_eq!(read(&path).unwrap(), at(8), "byte {n}");
            torn[(latest + 4096) % 8192 + n] ^= 0x40;
            fs::write(&path, &torn).unwrap();
            assert!(matches!(read(&path), Err(StoreError::Damaged { .. })));
        }
    }

    #[test]
    fn notes_leave_alone_what_is_durable() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("meta");
        let mut file = MetaFile::create(&path).unwrap();
        file.write(at(1)).unwrap();
        for n in 2..20 {
            file.note(at(n)).unwrap();
            assert_eq!(read(&path).unwrap(), at(n), "it survives the process");
            // A machine crash may tear any unsynced write.
            let whole = fs::read(&path).unwrap();
            let latest = usize::try_from(file.sequence % 2 * SLOT).unwrap();
            let mut torn = whole.clone();
            torn[latest + 20] ^= 1;
            fs::write(&path, &torn).unwrap();
            assert_eq!(read(&path).unwrap(), at(1));
            fs::write(&path, &whole).unwrap();
        }
        file.settle().unwrap();
        file.note(at(20)).unwrap();
        let mut torn = fs::read(&path).unwrap();
        torn[usize::try_from(file.sequence % 2 * SLOT).unwrap()] ^= 1;
        fs::write(&path, &torn).unwrap();
        assert_eq!(read(&path).unwrap(), at(19));
    }

    #[test]
    fn a_file_that_was_just_made_is_whole() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("meta");
        assert!(MetaFile::open(&path).unwrap().is_none());
        MetaFile::create(&path).unwrap();
        assert_eq!(read(&path).unwrap(), Meta::default());
        fs::write(&path, b"").unwrap();
        assert!(MetaFile::open(&path).is_err());
    }

    #[test]
    fn a_write_of_an_earlier_release_voids_the_mark() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("meta");
        let reopened = || MetaFile::open(&path).unwrap().unwrap();
        let file = MetaFile::create(&path).unwrap();
        assert!(file.is_marked());
        let slot = encode(2, &at(1));
        file.file.write_all_at(&slot[..LEN], 0).unwrap();
        assert_eq!((reopened().get(), reopened().is_marked()), (at(1), false));
        reopened().write(at(1)).unwrap();
        assert!(reopened().is_marked());
    }

    #[test]
    fn generations_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("meta");
        let mut file = MetaFile::create(&path).unwrap();
        assert_eq!(read(&path).unwrap().generation, Generation::FIRST);
        let second = Generation {
            founded: 1_000,
            number: 2,
        };
        for meta in [
            Meta {
                superseded: Some(second),
                ..at(8)
            },
            Meta {
                generation: second,
                ..at(9)
            },
        ] {
            file.write(meta).unwrap();
            assert_eq!(read(&path).unwrap(), meta);
        }
    }

    #[test]
    fn another_version_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("meta");
        let mut slot = b"EVGMETA9".to_vec();
        for number in [2u64, 7, 0] {
            slot.extend(number.to_be_bytes());
        }
        slot.extend(crc32fast::hash(&slot).to_be_bytes());
        slot.resize(8192, 0);
        fs::write(&path, slot).unwrap();
        let error = MetaFile::open(&path).unwrap_err();
        let text = error.to_string();
        assert!(matches!(error, StoreError::Format { .. }), "{text}");
        assert!(
            text.contains("EVGMETA9") && text.contains("install the release"),
            "{text}"
        );
    }
}
