//! The cluster keys of a member: the current one, and those that rotations have retired.
//!
//! All members seal with the key named in the replicated state
//! ([`State::sealing_key`](evergate_state::State::sealing_key)). A blob is opened with whichever
//! key sealed it. Blobs carry their sealer's salt rather than a key ID, so the key found for each
//! salt is cached.

use crate::key::{ClusterKey, ClusterKeyError};
use aws_lc_rs::hmac;
use evergate_state::{KeyId, MAX_KEYS};
use evergate_sync::{Mutex, MutexGuard};
use std::{
    collections::VecDeque,
    fmt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

evergate_catalog::limits! {
    /// Salts whose cluster key is remembered. One per process that sealed log entries, plus one for
    /// every 65,536 of its blobs.
    const MAX_SALTS: usize = 256;
}

/// A salt of [`seal`](crate::seal).
pub(crate) type Salt = [u8; 32];

/// A member's cluster keys. Clones share them.
#[derive(Clone)]
pub struct KeyRing(Arc<KeyRingInner>);

struct KeyRingInner {
    inner: Mutex<KeyRingState>,
    /// Incremented when the sealing key may have changed.
    version: AtomicU64,
}

struct KeyRingState {
    /// Never empty. The first is this member's preferred sealing key.
    keys: Vec<(KeyId, ClusterKey)>,
    /// The sealing key that all members agreed on.
    agreed: Option<KeyId>,
    salts: VecDeque<(Salt, KeyId)>,
}

/// An error replacing the keys.
#[derive(Debug, thiserror::Error)]
pub enum RingError {
    /// No key was given.
    #[error("there is no cluster key")]
    Empty,
    /// There are more keys than a rotation needs.
    #[error("there are {0} cluster keys: a rotation needs two, and the maximum is {MAX_KEYS}")]
    TooMany(usize),
    /// A key that is still needed is missing.
    #[error("cluster key {0} is still needed: something is sealed with it")]
    Needed(KeyId),
}

impl From<ClusterKey> for KeyRing {
    fn from(key: ClusterKey) -> Self {
        Self(Arc::new(KeyRingInner {
            inner: Mutex::new(KeyRingState {
                keys: vec![(id_of(&key), key)],
                agreed: None,
                salts: VecDeque::new(),
            }),
            version: AtomicU64::new(0),
        }))
    }
}

impl KeyRing {
    /// The keys that a file holds, as for [`ClusterKey::from_file`].
    ///
    /// # Errors
    /// If the file is unusable or holds too many keys.
    pub fn from_file(path: &Path) -> Result<Self, ClusterKeyError> {
        let mut keys = ClusterKey::all_from_file(path)?.into_iter();
        let first = keys.next().ok_or_else(|| ClusterKeyError::Count {
            path: path.to_owned(),
        })?;
        let ring = Self::from(first);
        ring.lock().keys.extend(keys.map(|key| (id_of(&key), key)));
        Ok(ring)
    }

    fn lock(&self) -> MutexGuard<'_, KeyRingState> {
        self.0.inner.lock()
    }

    /// The key IDs, with the preferred sealing key first.
    pub fn ids(&self) -> Vec<KeyId> {
        self.lock().keys.iter().map(|(id, _)| *id).collect()
    }

    /// The key with this ID.
    pub fn get(&self, id: KeyId) -> Option<ClusterKey> {
        let inner = self.lock();
        let found = inner.keys.iter().find(|(other, _)| *other == id);
        found.map(|(_, key)| key.clone())
    }

    /// Replaces the keys. `needed` lists those still required to open stored data.
    ///
    /// # Errors
    /// If no key is given, there are too many keys, or a needed key is missing. The keys then stay
    /// unchanged.
    pub fn replace(&self, keys: Vec<ClusterKey>, needed: &[KeyId]) -> Result<(), RingError> {
        if keys.len() > MAX_KEYS {
            return Err(RingError::TooMany(keys.len()));
        }
        let keys: Vec<_> = keys.into_iter().map(|key| (id_of(&key), key)).collect();
        if keys.is_empty() {
            return Err(RingError::Empty);
        }
        let mut inner = self.lock();
        let has = |id: &KeyId| keys.iter().any(|(other, _)| other == id);
        let missing = needed.iter().chain(&inner.agreed).find(|id| !has(id));
        if let Some(missing) = missing {
            return Err(RingError::Needed(*missing));
        }
        inner.keys = keys;
        drop(inner);
        self.0.version.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Sets the agreed sealing key; `None` until there is one.
    pub fn agree(&self, key: Option<KeyId>) {
        let mut inner = self.lock();
        if inner.agreed != key {
            inner.agreed = key;
            drop(inner);
            self.0.version.fetch_add(1, Ordering::Release);
        }
    }

    /// A counter that increases when the sealing key may have changed.
    pub(crate) fn version(&self) -> u64 {
        self.0.version.load(Ordering::Acquire)
    }

    /// The key to seal with: the agreed one if it is here, else this member's first.
    pub(crate) fn sealing(&self) -> (KeyId, ClusterKey) {
        let inner = self.lock();
        let agreed = inner.keys.iter().find(|(id, _)| Some(*id) == inner.agreed);
        agreed.unwrap_or(&inner.keys[0]).clone()
    }

    /// The keys that a salt may belong to, the likeliest first.
    pub(crate) fn candidates(&self, salt: &Salt) -> Vec<(KeyId, ClusterKey)> {
        let inner = self.lock();
        let known = inner.salts.iter().find(|(s, _)| s == salt);
        let known = known.and_then(|(_, id)| inner.keys.iter().find(|(other, _)| other == id));
        match known {
            Some(key) => vec![key.clone()],
            None => inner.keys.clone(),
        }
    }

    /// Remembers which key a salt belongs to.
    pub(crate) fn learn(&self, salt: &Salt, key: KeyId) {
        let mut inner = self.lock();
        if inner.salts.iter().any(|(s, _)| s == salt) {
            return;
        }
        if inner.salts.len() >= MAX_SALTS {
            inner.salts.pop_front();
        }
        inner.salts.push_back((*salt, key));
    }

    /// The key that a salt belongs to, if a blob with this salt was sealed or opened here.
    pub(crate) fn key_of(&self, salt: &Salt) -> Option<KeyId> {
        let inner = self.lock();
        let known = inner.salts.iter().find(|(s, _)| s == salt);
        known.map(|(_, id)| *id)
    }

    /// A check value that shows other holders of the sealing key that this member has it, without
    /// revealing it.
    pub fn check(&self) -> [u8; 32] {
        check(&self.sealing().1)
    }

    /// Whether another member has shown that it has one of these keys.
    pub fn is_checked(&self, given: &[u8]) -> bool {
        let inner = self.lock();
        inner.keys.iter().any(|(_, key)| check(key) == given)
    }
}

fn check(key: &ClusterKey) -> [u8; 32] {
    tag(key, b"evergate cluster key check v1")
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KeyRing").field(&self.ids()).finish()
    }
}

pub(crate) fn id_of(key: &ClusterKey) -> KeyId {
    let mut id = [0; 8];
    id.copy_from_slice(&tag(key, b"evergate cluster key name v1")[..8]);
    KeyId(id)
}

fn tag(key: &ClusterKey, what: &[u8]) -> [u8; 32] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.expose()), what);
    let mut out = [0; 32];
    out.copy_from_slice(tag.as_ref());
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u8) -> ClusterKey {
        ClusterKey::from_bytes([n; 32])
    }

    #[test]
    fn what_is_needed_stays() {
        let ring = KeyRing::from(key(1));
        let old = ring.ids()[0];
        assert!(matches!(ring.replace(vec![], &[]), Err(RingError::Empty)));
        assert!(matches!(
            ring.replace(vec![key(2)], &[old]),
            Err(RingError::Needed(id)) if id == old
        ));
        ring.agree(Some(old));
        assert!(matches!(
            ring.replace(vec![key(2)], &[]),
            Err(RingError::Needed(_))
        ));
        let many = (1..=u8::try_from(MAX_KEYS + 1).unwrap()).map(key).collect();
        assert!(matches!(
            ring.replace(many, &[]),
            Err(RingError::TooMany(_))
        ));
        assert_eq!(ring.ids(), [old]);
        ring.replace(vec![key(2), key(1)], &[old]).unwrap();
        assert_eq!(ring.ids()[1], old);
        assert_eq!(ring.sealing().0, old, "the others may not have the new one");
        ring.agree(Some(ring.ids()[0]));
        ring.replace(vec![key(2)], &[]).unwrap();
    }

    #[test]
    fn names_are_of_the_key_and_show_nothing_of_it() {
        let a = KeyRing::from(key(1));
        let b = KeyRing::from(key(2));
        assert_ne!(a.ids(), b.ids());
        assert_eq!(a.ids(), KeyRing::from(key(1)).ids());
        assert!(a.is_checked(&a.check()) && !a.is_checked(&b.check()));
        assert!(!format!("{a:?}").contains("0101"));
    }
}
