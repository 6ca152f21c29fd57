//! Members' cluster keys, and the agreed sealing key.
//!
//! Keys are distributed out of band, as files. A new key takes effect once every member has it as
//! its first, at the same log entry everywhere. Older data stays readable with the old key.

use crate::{
    command::{Outcome, Refusal},
    limits::MAX_KEYS,
    state::State,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// Identifies a cluster key without revealing it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyId(pub [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The keys of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberKeys {
    /// The keys that the member holds. The first is its preferred sealing key.
    pub has: Vec<KeyId>,
    /// The keys needed to open everything on the member's disk.
    pub needs: Vec<KeyId>,
}

/// The replicated key information.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterKeyState {
    by_member: BTreeMap<String, MemberKeys>,
    sealing: Option<KeyId>,
}

impl ClusterKeyState {
    pub(crate) fn forget(&mut self, member: &str) {
        self.by_member.remove(member);
    }
}

impl State {
    /// A member's keys, if it has announced them.
    pub fn keys_of(&self, member: &str) -> Option<&MemberKeys> {
        self.body.keys.by_member.get(member)
    }

    /// The key with which all members seal; `None` if they never agreed on one, in which case each
    /// member uses its own first key.
    pub fn sealing_key(&self) -> Option<KeyId> {
        self.body.keys.sealing
    }

    pub(crate) fn announce_keys(
        &mut self,
        name: &str,
        incarnation: u128,
        keys: &MemberKeys,
    ) -> Result<Outcome, Refusal> {
        if keys.has.len() > MAX_KEYS || keys.needs.len() > MAX_KEYS {
            return Err(Refusal::Limit("cluster keys"));
        }
        self.current(name, incarnation)?;
        let known = &mut self.body.keys.by_member;
        known.insert(name.to_owned(), keys.clone());
        self.choose_key();
        Ok(Outcome::Applied)
    }

    /// Switches to the key that all members prefer, if there is one.
    pub(crate) fn choose_key(&mut self) {
        if let Some(key) = self.key_of_all() {
            self.body.keys.sealing = Some(key);
        }
    }

    fn key_of_all(&self) -> Option<KeyId> {
        let first_of = |name| self.keys_of(name).and_then(|keys| keys.has.first());
        let mut first = self.members().map(|(name, _)| first_of(name));
        let candidate = first.next()??;
        first
            .all(|other| other == Some(candidate))
            .then_some(*candidate)
    }
}
