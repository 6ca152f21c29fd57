//! The backups that each cluster key opens, the rotation that is under way, and the one rule that
//! says when a key may be removed.

use crate::{
    command::{Outcome, Refusal},
    keys::{KeyId, MemberKeys},
    limits::{MAX_BACKUPS_PER_KEY, MAX_KEYS, MAX_NAME},
    state::State,
};
use evergate_ike::policy::ManagedEntries;
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the cluster knows of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    /// The key that opens the backup.
    pub key: KeyId,
    /// The calendar time at which the backup was taken.
    pub taken: UnixMillis,
    /// The member that took the backup, or that restored it.
    pub member: String,
    /// The file, as the caller named it; empty if that is not known.
    pub file: String,
    /// The date of the latest compromise, if there was one and the backup has none of its secrets.
    pub clear_of: Option<UnixMillis>,
}

/// The replicated uses of cluster keys.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeyUses {
    /// The latest backups of each key, oldest first.
    backups: Vec<BackupRecord>,
    /// The number of each key's backups that are no longer listed.
    unlisted: BTreeMap<KeyId, u64>,
    /// During a rotation: the keys that the members had when it began.
    rotating_from: Option<BTreeSet<KeyId>>,
}

impl KeyUses {
    /// What a new generation keeps: its key file still opens the backups.
    pub(crate) fn inherited(&self) -> Self {
        Self {
            rotating_from: None,
            ..self.clone()
        }
    }

    /// Puts a backup on record, within the limits on the number of records and on their texts.
    fn list(&mut self, backup: &BackupRecord) {
        let same_key = |known: &BackupRecord| known.key == backup.key;
        if self.backups.iter().filter(|known| same_key(known)).count() >= MAX_BACKUPS_PER_KEY
            && let Some(oldest) = self.backups.iter().position(same_key)
        {
            self.backups.remove(oldest);
            *self.unlisted.entry(backup.key).or_default() += 1;
        }
        let clipped = |text: &str| {
            let printable = text.chars().filter(|c| !c.is_control());
            printable.take(MAX_NAME).collect()
        };
        self.backups.push(BackupRecord {
            member: clipped(&backup.member),
            file: clipped(&backup.file),
            ..*backup
        });
    }
}

/// The reason why a cluster key must stay.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyNeeded {
    /// The key is the current one.
    #[error("the members seal with cluster key {0}")]
    Sealing(KeyId),
    /// A member's disk may have something that only the key opens.
    #[error(
        "a member may still need cluster key {0}: start all members, and finish the rotation with `ctl keys rotate`"
    )]
    ByMember(KeyId),
    /// No backup is known to open without the key.
    #[error(
        "the newest backup may need cluster key {0}: finalise any upgrade, and run `ctl backup`"
    )]
    ByBackup(KeyId),
}

impl State {
    /// The backups on record, oldest first.
    pub fn backups(&self) -> &[BackupRecord] {
        &self.body.key_uses.backups
    }

    /// Puts on record the backup that this state was read from, which cannot have its own record.
    /// No controller comes with a backup, so all entries of the policy become the operator's.
    #[must_use]
    pub fn restored_from(mut self, backup: &BackupRecord) -> Self {
        self.body.key_uses.list(backup);
        Arc::make_mut(&mut self.body.revisions.current.policy).managed = ManagedEntries::default();
        self
    }

    /// The number of a key's backups that are older than those on record.
    pub fn unlisted_backups(&self, key: KeyId) -> u64 {
        self.body.key_uses.unlisted.get(&key).copied().unwrap_or(0)
    }

    /// The record of this generation's newest backup; `None` if there is no backup, or only its
    /// time was noted.
    pub fn newest_backup(&self) -> Option<&BackupRecord> {
        let (_, date) = self.body.last_backup?;
        self.backups().last().filter(|backup| backup.taken == date)
    }

    /// Whether the newest backup may have a secret that a compromised member knows, or opens with a
    /// key that such a member has.
    pub fn is_newest_backup_compromised(&self) -> bool {
        match (self.newest_backup(), self.body.last_backup) {
            (Some(backup), _) => self.is_compromised(backup),
            (None, Some((_, date))) => self.exposure().is_some_and(|known| date <= known.date),
            (None, None) => false,
        }
    }

    /// The same for any backup on record.
    pub fn is_compromised(&self, backup: &BackupRecord) -> bool {
        self.exposure()
            .is_some_and(|known| backup.clear_of != Some(known.date) || known.has_key(backup.key))
    }

    /// The keys that any member has.
    pub fn held_keys(&self) -> BTreeSet<KeyId> {
        let all = self.members().filter_map(|(name, _)| self.keys_of(name));
        all.flat_map(|keys| keys.has.iter().copied()).collect()
    }

    /// Whether a rotation has begun, and no backup has ended it.
    pub fn is_rotating(&self) -> bool {
        self.body.key_uses.rotating_from.is_some()
    }

    /// Whether a rotation is under way that may end with this key.
    pub fn is_new_key(&self, key: KeyId) -> bool {
        let former = self.body.key_uses.rotating_from.as_ref();
        former.is_some_and(|former| !former.contains(&key))
            && !self.exposure().is_some_and(|known| known.has_key(key))
    }

    /// The members that do not prefer the sealing key, or need another key too.
    pub fn members_with_former_key(&self) -> impl Iterator<Item = &str> {
        let sealing = self.sealing_key();
        let is_done = move |keys: &MemberKeys| {
            keys.has.first() == sealing.as_ref() && keys.needs == sealing.as_slice()
        };
        let names = self.members().map(|(name, _)| name);
        names.filter(move |name| !self.keys_of(name).is_some_and(is_done))
    }

    /// Checks that a key may be removed from the key files. Every command that removes one asks
    /// here.
    ///
    /// # Errors
    /// Unless the state of every member and the newest backup are known to open without the key.
    pub fn check_key_removal(&self, key: KeyId) -> Result<(), KeyNeeded> {
        if self.sealing_key() == Some(key) {
            return Err(KeyNeeded::Sealing(key));
        }
        if self.members_with_former_key().next().is_some() {
            return Err(KeyNeeded::ByMember(key));
        }
        match self.newest_backup() {
            Some(backup) if self.sealing_key() == Some(backup.key) => Ok(()),
            _ => Err(KeyNeeded::ByBackup(key)),
        }
    }

    pub(crate) fn begin_key_rotation(&mut self) -> Result<Outcome, Refusal> {
        if !self.is_rotating() {
            let mut former = self.held_keys();
            // An operator may have put the new key into a file before the rotation began.
            let announced = self.members().filter_map(|(name, _)| self.keys_of(name));
            for next in announced.filter_map(|keys| keys.has.first()) {
                if self.sealing_key().is_some_and(|sealing| sealing != *next) {
                    former.remove(next);
                }
            }
            if former.len() >= MAX_KEYS {
                return Err(Refusal::KeyFileFull);
            }
            self.body.key_uses.rotating_from = Some(former);
        }
        Ok(Outcome::Applied)
    }

    pub(crate) fn record_backup(&mut self, backup: &BackupRecord) -> Outcome {
        let key = backup.key;
        let ends_rotation = self.is_new_key(key)
            && self.sealing_key() == Some(key)
            && self.members_with_former_key().next().is_none();
        let held = self.held_keys();
        let uses = &mut self.body.key_uses;
        if ends_rotation {
            uses.rotating_from = None;
        }
        uses.backups.retain(|known| held.contains(&known.key));
        uses.unlisted.retain(|known, _| held.contains(known));
        uses.list(backup);
        self.note_backup(backup.taken)
    }
}
