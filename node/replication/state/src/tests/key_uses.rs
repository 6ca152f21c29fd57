//! Rotations, the records of backups, and when a key may be removed.

use super::*;
use crate::{
    BackupRecord, Compromise, KeyId, KeyNeeded, MAX_BACKUPS_PER_KEY, MemberKeys, Refusal,
    SecretPurpose,
};
use evergate_ike::policy::Managed;

const OLD: KeyId = KeyId([1; 8]);
const NEW: KeyId = KeyId([2; 8]);

fn announce(state: &mut State, member: &str, has: &[KeyId], needs: &[KeyId]) {
    let command = Command::AnnounceKeys {
        member: member.into(),
        incarnation: 1,
        keys: MemberKeys {
            has: has.to_vec(),
            needs: needs.to_vec(),
        },
    };
    assert_eq!(apply(state, command), Outcome::Applied);
}

fn back_up(state: &mut State, key: KeyId, clear_of: Option<u64>) {
    let backup = BackupRecord {
        key,
        taken: UnixMillis(100),
        member: "a".into(),
        file: "file".into(),
        clear_of: clear_of.map(UnixMillis),
    };
    apply(state, Command::RecordBackup(Box::new(backup)));
}

fn compromise(state: &mut State, date: u64) {
    let compromise = Compromise {
        member: "c".into(),
        date: UnixMillis(date),
        secrets: SecretPurpose::ALL.map(|_| Secret::new(vec![1; 32])),
    };
    apply(state, Command::DeclareCompromise(Box::new(compromise)));
}

/// Members `a` and `b` with the old key, and a backup.
fn two() -> State {
    let mut state = State::new();
    for member in ["a", "b"] {
        apply(&mut state, register(member, 1));
        announce(&mut state, member, &[OLD], &[OLD]);
    }
    back_up(&mut state, OLD, None);
    state
}

fn reseal(state: &mut State) {
    for member in ["a", "b"] {
        announce(state, member, &[NEW, OLD], &[NEW]);
    }
}

#[test]
fn a_key_stays_while_a_disk_or_the_newest_backup_may_need_it() {
    let mut state = two();
    let by = |key| Err(KeyNeeded::ByMember(key));
    announce(&mut state, "a", &[NEW, OLD], &[OLD]);
    assert_eq!(state.check_key_removal(OLD), Err(KeyNeeded::Sealing(OLD)));
    assert_eq!(state.check_key_removal(NEW), by(NEW));
    announce(&mut state, "b", &[NEW, OLD], &[OLD, NEW]);
    announce(&mut state, "a", &[NEW, OLD], &[NEW]);
    assert_eq!(state.check_key_removal(OLD), by(OLD));
    reseal(&mut state);
    assert_eq!(state.check_key_removal(OLD), Err(KeyNeeded::ByBackup(OLD)));
    back_up(&mut state, NEW, None);
    assert_eq!(state.check_key_removal(OLD), Ok(()));
    assert_eq!(state.check_key_removal(NEW), Err(KeyNeeded::Sealing(NEW)));
    // Only the time of this backup is known.
    apply(&mut state, Command::NoteBackup(UnixMillis(200)));
    assert_eq!(state.check_key_removal(OLD), Err(KeyNeeded::ByBackup(OLD)));
    apply(&mut state, register("c", 1));
    assert_eq!(state.check_key_removal(OLD), by(OLD));
}

#[test]
fn a_rotation_is_resumed_until_a_backup_has_the_new_key() {
    let mut state = two();
    apply(&mut state, Command::BeginKeyRotation);
    announce(&mut state, "a", &[NEW, OLD], &[OLD]);
    apply(&mut state, Command::BeginKeyRotation);
    assert!(state.is_new_key(NEW) && !state.is_new_key(OLD));
    announce(&mut state, "b", &[NEW, OLD], &[OLD]);
    back_up(&mut state, NEW, None);
    assert!(state.is_rotating(), "the disks need the old key");
    reseal(&mut state);
    back_up(&mut state, OLD, None);
    assert!(state.is_rotating());
    state.body.format_version = FormatVersion::THIRD;
    assert_eq!(restored(&state), state);
    let next = state.next_generation();
    assert!(!next.is_rotating() && next.backups().len() == 3 && next.newest_backup().is_none());
    back_up(&mut state, NEW, None);
    assert!(!state.is_rotating());
    let full = [NEW, OLD, KeyId([3; 8]), KeyId([4; 8])];
    announce(&mut state, "a", &full, &[NEW]);
    let refused = Outcome::Refused(Refusal::KeyFileFull);
    assert_eq!(apply(&mut state, Command::BeginKeyRotation), refused);
}

#[test]
fn a_key_that_was_put_first_before_the_rotation_is_its_new_key() {
    let mut state = two();
    announce(&mut state, "b", &[NEW, OLD], &[OLD]);
    apply(&mut state, Command::BeginKeyRotation);
    assert!(state.is_new_key(NEW) && !state.is_new_key(OLD));
}

#[test]
fn a_compromise_spoils_backups_until_the_key_and_the_secrets_are_new() {
    let mut state = two();
    assert!(!state.is_newest_backup_compromised());
    compromise(&mut state, 150);
    assert!(state.is_newest_backup_compromised());
    back_up(&mut state, OLD, Some(150));
    assert!(state.is_newest_backup_compromised(), "its key is known");
    apply(&mut state, Command::BeginKeyRotation);
    reseal(&mut state);
    back_up(&mut state, NEW, None);
    assert!(state.is_newest_backup_compromised(), "it has known secrets");
    back_up(&mut state, NEW, Some(150));
    assert!(!state.is_newest_backup_compromised());
    apply(&mut state, Command::BeginKeyRotation);
    let next = KeyId([3; 8]);
    announce(&mut state, "a", &[next, NEW, OLD], &[NEW]);
    compromise(&mut state, 160);
    assert!(state.is_newest_backup_compromised() && !state.is_new_key(next));
}

#[test]
fn the_records_are_bounded_and_go_with_their_key() {
    let mut state = two();
    reseal(&mut state);
    for _ in 0..MAX_BACKUPS_PER_KEY + 2 {
        back_up(&mut state, NEW, None);
    }
    assert_eq!(state.backups()[0].key, OLD);
    assert_eq!(state.backups().len(), MAX_BACKUPS_PER_KEY + 1);
    assert_eq!(state.unlisted_backups(NEW), 2);
    for member in ["a", "b"] {
        announce(&mut state, member, &[NEW], &[NEW]);
    }
    back_up(&mut state, NEW, None);
    assert!(state.backups().iter().all(|backup| backup.key == NEW));
}

#[test]
fn a_restored_backup_is_on_record_but_is_no_backup_of_the_new_generation() {
    let mut former = two();
    former.body.format_version = FormatVersion::THIRD;
    let own = BackupRecord {
        file: "restored".into(),
        ..former.backups()[0].clone()
    };
    let state = restored(&former.next_generation().restored_from(&own));
    assert_eq!(state.backups(), [former.backups()[0].clone(), own]);
    assert_eq!(state.newest_backup(), None);
}

#[test]
fn restores_keep_the_records_within_their_limits() {
    let mut state = two();
    let own = BackupRecord {
        file: "\x1b/".repeat(2 * crate::MAX_NAME),
        ..state.backups()[0].clone()
    };
    for _ in 0..MAX_BACKUPS_PER_KEY {
        state = state.restored_from(&own);
    }
    assert_eq!(state.backups().len(), MAX_BACKUPS_PER_KEY);
    assert_eq!(state.unlisted_backups(own.key), 1);
    assert_eq!(state.backups()[0].file, "/".repeat(crate::MAX_NAME));
}

#[test]
fn a_recovery_keeps_the_controllers_entries_and_a_restore_gives_them_to_the_operator() {
    let mut state = two();
    let mut policy = Policy::default();
    policy.managed.insert("alerts", "", Managed::default());
    let set = Command::SetPolicy {
        expected: state.policy_version(),
        policy: Arc::new(policy),
        author: String::new(),
    };
    apply(&mut state, set);
    let recovered = state.next_generation();
    assert!(recovered.policy().managed.has("alerts", ""));
    let restored = recovered.restored_from(&state.backups()[0]);
    assert!(restored.policy().managed.is_empty());
}
