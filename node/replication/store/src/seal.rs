//! Sealing of data that leaves memory: log entries and snapshots.
//!
//! No key and nonce are used twice, whatever is rolled back, copied or restored: each process
//! incarnation draws 256 random bits, its data key comes from them and the cluster key, and the
//! nonce under that key is a counter in memory that starts at zero.
//!
//! A sealed blob is `version (1) | salt (32) | counter (8) | ciphertext | tag (16)`. Its kind and
//! log position are authenticated too, so that no blob can be substituted for another.

use crate::{
    key::ClusterKey,
    keyring::{KeyRing, Salt},
};
use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf::{self, HKDF_SHA256},
    rand::{SecureRandom, SystemRandom},
};
use evergate_state::KeyId;
use zeroize::Zeroize;

const VERSION: u8 = 1;
const SALT: usize = size_of::<Salt>();
const COUNTER: usize = 8;
const HEADER: usize = 1 + SALT + COUNTER;
const TAG: usize = 16;

/// Keys of other incarnations that are kept: one for each member, and some more while members
/// restart.
const MAX_OPENED: usize = 32;

/// Blobs sealed per data key before a new salt is drawn, so that no data key is used for long.
const MAX_SEALED: u64 = 1 << 16;

/// Key derivation label. Other uses of the cluster key have different labels.
const CONTEXT: &[u8] = b"evergate stored data v1";

/// The kind of a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlobKind {
    /// An entry of the log.
    Entry,
    /// A snapshot.
    Snapshot,
    /// A backup.
    Backup,
}

/// The position that a blob is bound to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlobPosition {
    /// An index in the log.
    Index(u64),
    /// A batch of proposals: its proposer, incarnation and number.
    Batch {
        /// The node.
        member: u64,
        /// The proposer's incarnation.
        incarnation: u128,
        /// The number.
        number: u64,
    },
}

impl From<u64> for BlobPosition {
    fn from(index: u64) -> Self {
        Self::Index(index)
    }
}

/// Error from sealing or opening a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlobSealError {
    /// The data was not produced by [`Sealer::seal`].
    #[error("the data is not sealed in a known format version")]
    Malformed,
    /// Authentication failed.
    #[error(
        "the sealed data does not verify: it is damaged, misplaced, or sealed with another cluster key"
    )]
    Unauthentic,
    /// No more may be sealed in this incarnation, or the system has no randomness.
    #[error("no key to seal with")]
    NoKey,
}

/// Seals and opens, for one process incarnation.
pub struct Sealer {
    ring: KeyRing,
    /// The key ring version for which the data key was derived.
    version: u64,
    salt: Salt,
    key: LessSafeKey,
    next: u64,
    /// Recently used data keys, newest last. A log interleaves only a few incarnations at a time.
    opened: Vec<(Salt, LessSafeKey)>,
}

/// A data key and its salt.
fn draw(ring: &KeyRing) -> Result<(Salt, LessSafeKey), BlobSealError> {
    let mut salt = [0; SALT];
    SystemRandom::new()
        .fill(&mut salt)
        .map_err(|_| BlobSealError::NoKey)?;
    let (id, cluster) = ring.sealing();
    let key = derive(&cluster, &salt)?;
    ring.learn(&salt, id);
    Ok((salt, key))
}

impl Sealer {
    /// A new incarnation.
    ///
    /// # Errors
    /// If the system has no randomness.
    pub fn new(ring: impl Into<KeyRing>) -> Result<Self, BlobSealError> {
        let ring = ring.into();
        // Read the version first, so that the next blob notices a concurrent change.
        let version = ring.version();
        let (salt, key) = draw(&ring)?;
        Ok(Self {
            ring,
            version,
            salt,
            key,
            next: 0,
            opened: Vec::new(),
        })
    }

    /// Draws a new data key if the cluster key changed or the usage limit is reached.
    fn renew(&mut self) -> Result<(), BlobSealError> {
        let version = self.ring.version();
        if version != self.version || self.next >= MAX_SEALED {
            (self.salt, self.key) = draw(&self.ring)?;
            (self.version, self.next) = (version, 0);
        }
        Ok(())
    }

    /// Seals what `write` appends to the vector that it is given.
    ///
    /// # Errors
    /// If there is no randomness for a data key.
    pub fn seal(
        &mut self,
        kind: BlobKind,
        position: impl Into<BlobPosition>,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Vec<u8>, BlobSealError> {
        self.renew()?;
        let counter = self.next;
        self.next = counter.checked_add(1).ok_or(BlobSealError::NoKey)?;
        let mut blob = Vec::with_capacity(HEADER + TAG + 1024);
        blob.push(VERSION);
        blob.extend(self.salt);
        blob.extend(counter.to_be_bytes());
        write(&mut blob);
        let (_, body) = blob.split_at_mut(HEADER);
        match self
            .key
            .seal_in_place_separate_tag(nonce(counter), aad(kind, position.into()), body)
        {
            Ok(tag) => {
                blob.extend(tag.as_ref());
                Ok(blob)
            }
            Err(_) => {
                blob.zeroize();
                Err(BlobSealError::NoKey)
            }
        }
    }

    /// Opens a blob in place and returns what was sealed. The caller wipes it.
    ///
    /// # Errors
    /// If the blob is malformed, or does not verify for this kind and position under any known
    /// cluster key.
    pub fn open<'a>(
        &mut self,
        kind: BlobKind,
        position: impl Into<BlobPosition>,
        blob: &'a mut [u8],
    ) -> Result<&'a [u8], BlobSealError> {
        let salt = salt_of(blob).ok_or(BlobSealError::Malformed)?;
        let (header, body) = blob.split_at_mut(HEADER);
        let counter = header[1 + SALT..]
            .try_into()
            .map_err(|_| BlobSealError::Malformed)?;
        let counter = u64::from_be_bytes(counter);
        let position = position.into();
        let met = self.opened.iter().position(|(s, _)| *s == salt);
        let new = match met {
            Some(at) => {
                let entry = self.opened.remove(at);
                self.opened.push(entry);
                None
            }
            None => {
                let (id, key) = self.find_key(&salt, |key| {
                    // A trial decryption overwrites its input.
                    let mut copy = body.to_vec();
                    let opened = key.open_in_place(nonce(counter), aad(kind, position), &mut copy);
                    let opened = opened.is_ok();
                    copy.zeroize();
                    opened
                })?;
                if self.opened.len() >= MAX_OPENED {
                    self.opened.remove(0);
                }
                self.opened.push((salt, key));
                Some(id)
            }
        };
        let (_, key) = self.opened.last().ok_or(BlobSealError::NoKey)?;
        let plain = key
            .open_in_place(nonce(counter), aad(kind, position), body)
            .map_err(|_| BlobSealError::Unauthentic)?;
        if let Some(id) = new {
            self.ring.learn(&salt, id);
        }
        Ok(plain)
    }

    /// Finds the data key for a new salt, and the cluster key it derives from.
    fn find_key(
        &self,
        salt: &Salt,
        opens: impl Fn(&LessSafeKey) -> bool,
    ) -> Result<(KeyId, LessSafeKey), BlobSealError> {
        let candidates = self.ring.candidates(salt);
        for (id, cluster) in &candidates {
            let key = derive(cluster, salt)?;
            // With a single candidate, skip the trial: opening the blob detects a mismatch.
            if candidates.len() == 1 || opens(&key) {
                return Ok((*id, key));
            }
        }
        Err(BlobSealError::Unauthentic)
    }
}

fn salt_of(blob: &[u8]) -> Option<Salt> {
    if blob.len() < HEADER + TAG || blob[0] != VERSION {
        return None;
    }
    blob[1..=SALT].try_into().ok()
}

/// The cluster key that sealed a blob. Known once anything under its data key was sealed or opened
/// here.
pub(crate) fn key_of(blob: &[u8], ring: &KeyRing) -> Option<KeyId> {
    ring.key_of(&salt_of(blob)?)
}

fn derive(cluster: &ClusterKey, salt: &Salt) -> Result<LessSafeKey, BlobSealError> {
    let prk = hkdf::Salt::new(HKDF_SHA256, salt).extract(cluster.expose());
    let okm = prk
        .expand(&[CONTEXT], &AES_256_GCM)
        .map_err(|_| BlobSealError::NoKey)?;
    Ok(LessSafeKey::new(UnboundKey::from(okm)))
}

/// The counter as a 96-bit number.
fn nonce(counter: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[NONCE_LEN - COUNTER..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

fn aad(kind: BlobKind, position: BlobPosition) -> Aad<Vec<u8>> {
    let kind = match kind {
        BlobKind::Entry => 1,
        BlobKind::Snapshot => 2,
        BlobKind::Backup => 3,
    };
    let mut bytes = vec![VERSION, kind];
    match position {
        BlobPosition::Index(index) => bytes.extend(index.to_be_bytes()),
        // Differs in length from an index, so the two cannot collide.
        BlobPosition::Batch {
            member,
            incarnation,
            number,
        } => {
            bytes.extend(member.to_be_bytes());
            bytes.extend(incarnation.to_be_bytes());
            bytes.extend(number.to_be_bytes());
        }
    }
    Aad::from(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn sealer(n: u8) -> Sealer {
        Sealer::new(ClusterKey::from_bytes([n; 32])).unwrap()
    }

    fn sealed(s: &mut Sealer, text: &[u8]) -> Vec<u8> {
        s.seal(BlobKind::Entry, 7, |out| out.extend(text)).unwrap()
    }

    #[test]
    fn another_incarnation_opens_what_was_sealed() {
        let mut blob = sealed(&mut sealer(1), b"some text");
        assert!(!blob.windows(4).any(|w| w == b"some"));
        assert_eq!(
            sealer(1).open(BlobKind::Entry, 7, &mut blob),
            Ok(&b"some text"[..])
        );
    }

    #[test]
    fn nothing_opens_out_of_its_place_or_changed() {
        let mut s = sealer(1);
        let blob = sealed(&mut s, b"some text");
        assert_eq!(
            s.open(BlobKind::Entry, 8, &mut blob.clone()),
            Err(BlobSealError::Unauthentic)
        );
        assert_eq!(
            s.open(BlobKind::Snapshot, 7, &mut blob.clone()),
            Err(BlobSealError::Unauthentic)
        );
        assert_eq!(
            sealer(2).open(BlobKind::Entry, 7, &mut blob.clone()),
            Err(BlobSealError::Unauthentic)
        );
        for n in 0..blob.len() {
            let mut changed = blob.clone();
            changed[n] ^= 1;
            assert!(
                s.open(BlobKind::Entry, 7, &mut changed).is_err(),
                "byte {n}"
            );
            assert!(
                s.open(BlobKind::Entry, 7, &mut blob[..n].to_vec()).is_err(),
                "{n} bytes"
            );
        }
    }

    #[test]
    fn no_nonce_comes_twice_under_one_key() {
        let mut seen = BTreeSet::new();
        for _ in 0..3 {
            let mut incarnation = sealer(1);
            for _ in 0..100 {
                let blob = sealed(&mut incarnation, b"the same text");
                assert!(
                    seen.insert(blob[1..HEADER].to_vec()),
                    "salt and counter were used before"
                );
            }
        }
    }

    #[test]
    fn a_data_key_is_not_one_for_ever() {
        let mut s = sealer(1);
        let before = sealed(&mut s, b"some text");
        s.next = MAX_SEALED;
        let after = sealed(&mut s, b"some text");
        assert_ne!(salt_of(&before), salt_of(&after));
        assert_eq!(s.next, 1);
        for mut blob in [before, after] {
            assert_eq!(
                sealer(1).open(BlobKind::Entry, 7, &mut blob),
                Ok(&b"some text"[..])
            );
        }
    }

    #[test]
    fn another_cluster_key_is_used_at_once_and_the_former_one_still_opens() {
        let [old, new] = [1, 2].map(|n| ClusterKey::from_bytes([n; 32]));
        let ring = KeyRing::from(old.clone());
        let mut s = Sealer::new(ring.clone()).unwrap();
        let mut before = sealed(&mut s, b"some text");
        ring.replace(vec![new.clone(), old.clone()], &[]).unwrap();
        ring.agree(Some(ring.ids()[0]));
        let mut after = sealed(&mut s, b"some text");
        assert_eq!(key_of(&before, &ring), Some(ring.ids()[1]));
        assert_eq!(key_of(&after, &ring), Some(ring.ids()[0]));
        let open = |key: &ClusterKey, blob: &mut [u8]| {
            let mut other = Sealer::new(key.clone()).unwrap();
            other.open(BlobKind::Entry, 7, blob).map(<[u8]>::to_vec)
        };
        assert!(open(&new, &mut after.clone()).is_ok());
        assert!(open(&old, &mut after.clone()).is_err());
        assert!(open(&new, &mut before.clone()).is_err());
        // A ring with both keys opens both blobs, in any order.
        let both = KeyRing::from(new);
        both.replace(vec![ClusterKey::from_bytes([2; 32]), old], &[])
            .unwrap();
        let mut s = Sealer::new(both).unwrap();
        for blob in [&mut before, &mut after] {
            assert_eq!(s.open(BlobKind::Entry, 7, blob), Ok(&b"some text"[..]));
        }
    }
}
