//! Backups: a cluster's configuration and secrets, without its runtime state. Restoring one starts
//! a new generation.
//!
//! ```text
//! "EVGBACK" version (1) | name of the cluster key (8) | length (8) | sealed | checksum of all before it (4)
//! ```
//! The checksum distinguishes a torn or damaged file from one sealed with another key. Version 1
//! seals generation, time and members (postcard), and a snapshot of the state.

use crate::{
    Generation, KeyRing,
    seal::{BlobKind, BlobSealError, Sealer},
};
use evergate_model::UnixMillis;
use evergate_state::{KeyId, SnapshotError, State};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use zeroize::{Zeroize, Zeroizing};

/// The file's prefix, before the version.
const MAGIC: [u8; 7] = *b"EVGBACK";

const VERSION: u8 = b'1';

/// Magic and version, key, length.
const HEADER: usize = 8 + 8 + 8;

const CHECKSUM: usize = 4;

/// The data from which a cluster can be restored.
#[derive(Debug)]
pub struct Backup {
    /// The generation that the backup was taken from.
    pub generation: Generation,
    /// The time when the backup was taken.
    pub taken: UnixMillis,
    /// The address of each member at that time, by its name. It is empty for a standalone member,
    /// and in a backup of release 0.1.0.
    pub members: BTreeMap<String, String>,
    /// The initial state of the next generation: [`State::next_generation`].
    pub state: State,
}

/// An error reading or writing a backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The file is not a backup.
    #[error("the file is not a cluster backup")]
    NotABackup,
    /// Another version of the program wrote the backup.
    #[error(
        "the file is a backup in version {0:?}, which this version of the program does not know"
    )]
    UnknownVersion(char),
    /// The file has the wrong length.
    #[error("the backup's size is wrong: the file has {found} bytes, and should have {expected}")]
    Torn {
        /// The actual length.
        found: u64,
        /// The expected length.
        expected: u64,
    },
    /// The checksum does not match.
    #[error("the backup is damaged: its checksum is wrong")]
    Damaged,
    /// The backup's key is not in the key ring.
    #[error(
        "the backup is sealed with cluster key {0}, which is not in the key file: it is of another cluster, or from before a rotation"
    )]
    OtherKey(KeyId),
    /// Sealing failed, or the named key does not open the backup.
    #[error(transparent)]
    Seal(#[from] BlobSealError),
    /// The contents cannot be decoded.
    #[error("invalid content: {0}")]
    Content(#[from] SnapshotError),
}

/// Metadata that precedes the state.
#[derive(Serialize, Deserialize)]
struct BackupHeader {
    number: u64,
    founded: u64,
    taken: UnixMillis,
    /// Each name, a space, and the address. The oldest backups have only names.
    members: Vec<String>,
}

impl Backup {
    /// The file, sealed with the key that is used now.
    ///
    /// # Errors
    /// If the system has no randomness.
    ///
    /// # Panics
    /// Never: plain values can be encoded into memory.
    pub fn seal(&self, ring: &KeyRing) -> Result<Vec<u8>, BackupError> {
        let head = BackupHeader {
            number: self.generation.number,
            founded: self.generation.founded,
            taken: self.taken,
            members: self
                .members
                .iter()
                .map(|(name, address)| format!("{name} {address}"))
                .collect(),
        };
        let head = postcard::to_vec(&head).expect("plain values into memory");
        let state = Zeroizing::new(self.state.to_snapshot());
        let mut sealer = Sealer::new(ring.clone())?;
        let sealed = sealer.seal(BlobKind::Backup, 0, |out| {
            out.reserve(head.len() + state.len() + 64);
            out.extend(&head);
            out.extend(state.iter());
        })?;
        let key = crate::seal::key_of(&sealed, ring).ok_or(BlobSealError::NoKey)?;
        let mut out = Vec::with_capacity(HEADER + sealed.len() + CHECKSUM);
        out.extend(MAGIC);
        out.push(VERSION);
        out.extend(key.0);
        out.extend((sealed.len() as u64).to_be_bytes());
        out.extend(sealed);
        out.extend(crc32fast::hash(&out).to_be_bytes());
        Ok(out)
    }

    /// The key that a file is sealed with.
    ///
    /// # Errors
    /// If the file is invalid or damaged.
    pub fn key_of(file: &[u8]) -> Result<KeyId, BackupError> {
        unwrap(file).map(|(key, _)| key)
    }

    /// Reads a file.
    ///
    /// # Errors
    /// If the file is invalid, damaged or sealed with an unknown key.
    pub fn open(file: &[u8], ring: &KeyRing) -> Result<Self, BackupError> {
        let (key, mut sealed) = unwrap(file)?;
        if !ring.ids().contains(&key) {
            return Err(BackupError::OtherKey(key));
        }
        let mut sealer = Sealer::new(ring.clone())?;
        let plain = sealer.open(BlobKind::Backup, 0, &mut sealed)?;
        let read = read(plain);
        sealed.zeroize();
        read
    }
}

/// Extracts a file's key ID and sealed payload.
fn unwrap(file: &[u8]) -> Result<(KeyId, Vec<u8>), BackupError> {
    let rest = file.strip_prefix(&MAGIC).ok_or(BackupError::NotABackup)?;
    let (&version, _) = rest.split_first().ok_or(BackupError::NotABackup)?;
    if version != VERSION {
        return Err(BackupError::UnknownVersion(version.into()));
    }
    let found = file.len() as u64;
    let torn = |expected| BackupError::Torn { found, expected };
    let header: &[u8; HEADER] = file.first_chunk().ok_or(torn(HEADER as u64))?;
    let (_, header) = header.split_at(8);
    let (key, length) = header.split_at(8);
    let key = KeyId(key.try_into().map_err(|_| BackupError::NotABackup)?);
    let length = length.try_into().map_err(|_| BackupError::NotABackup)?;
    let expected = u64::from_be_bytes(length).saturating_add((HEADER + CHECKSUM) as u64);
    if found != expected {
        return Err(torn(expected));
    }
    let (parts, sum) = file.split_last_chunk().ok_or(torn(expected))?;
    if crc32fast::hash(parts) != u32::from_be_bytes(*sum) {
        return Err(BackupError::Damaged);
    }
    Ok((key, parts[HEADER..].to_vec()))
}

fn read(plain: &[u8]) -> Result<Backup, BackupError> {
    let damaged = |_| SnapshotError::Damaged("the backup's header cannot be decoded");
    let (head, state): (BackupHeader, &[u8]) = postcard::take_from_bytes(plain).map_err(damaged)?;
    let members = head.members.iter().map(|member| {
        let (name, address) = member.rsplit_once(' ').unwrap_or((member, ""));
        (name.to_owned(), address.to_owned())
    });
    Ok(Backup {
        generation: Generation {
            founded: head.founded,
            number: head.number,
        },
        taken: head.taken,
        members: members.collect(),
        state: State::from_backup(state)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterKey;

    fn ring(n: u8) -> KeyRing {
        KeyRing::from(ClusterKey::from_bytes([n; 32]))
    }

    fn backup() -> Backup {
        Backup {
            generation: Generation::FIRST,
            taken: UnixMillis(1_000),
            members: [
                ("m1".into(), "a:1,b:1".into()),
                ("m2".into(), String::new()),
            ]
            .into(),
            state: State::new(),
        }
    }

    #[test]
    fn a_backup_is_read_as_it_was_taken() {
        let file = backup().seal(&ring(1)).unwrap();
        let read = Backup::open(&file, &ring(1)).unwrap();
        assert_eq!(read.generation, Generation::FIRST);
        assert_eq!(read.taken, UnixMillis(1_000));
        assert_eq!(read.members, backup().members);
        assert!(read.state == State::new());
    }

    #[test]
    fn it_is_said_what_is_wrong_with_a_file() {
        let file = backup().seal(&ring(1)).unwrap();
        let open = |file: &[u8]| Backup::open(file, &ring(1)).map(drop);
        for n in 0..8 {
            assert_eq!(open(&file[..n]), Err(BackupError::NotABackup), "{n}");
        }
        for n in 8..file.len() {
            let error = open(&file[..n]).unwrap_err();
            assert!(matches!(error, BackupError::Torn { found, .. } if found == n as u64));
        }
        let longer = [&file[..], b"x"].concat();
        assert!(matches!(open(&longer), Err(BackupError::Torn { .. })));
        for n in 0..file.len() {
            let mut flipped = file.clone();
            flipped[n] ^= 1;
            let expected: fn(&BackupError) -> bool = match n {
                0..7 => |e| *e == BackupError::NotABackup,
                7 => |e| *e == BackupError::UnknownVersion('0'),
                16..24 => |e| matches!(e, BackupError::Torn { .. }),
                _ => |e| *e == BackupError::Damaged,
            };
            let error = open(&flipped).unwrap_err();
            assert!(expected(&error), "byte {n}: {error}");
        }
        assert_eq!(
            Backup::open(&file, &ring(2)).map(drop),
            Err(BackupError::OtherKey(ring(1).ids()[0]))
        );
        assert_eq!(open(b"[member]\nname = 1\n"), Err(BackupError::NotABackup));
    }

    #[test]
    fn a_file_that_was_forged_to_name_a_key_does_not_open() {
        let mut file = backup().seal(&ring(1)).unwrap();
        file[8..16].copy_from_slice(&ring(2).ids()[0].0);
        let end = file.len() - CHECKSUM;
        let sum = crc32fast::hash(&file[..end]);
        file[end..].copy_from_slice(&sum.to_be_bytes());
        assert_eq!(
            Backup::open(&file, &ring(2)).map(drop),
            Err(BackupError::Seal(BlobSealError::Unauthentic))
        );
    }
}
