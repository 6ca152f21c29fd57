//! The part of `evergate check` that says whether this program can read a member's state.

use evergate_cluster::raft::{JoinError, StoredFormat, stored_format};
use evergate_config::{Config, MemberTable};
use evergate_state::FormatVersion;
use evergate_store::{ClusterKey, ClusterKeyError, KeyRing, StoreError};
use std::io::ErrorKind;

/// The keys with which the member's state is read. An arbiter has none, and any will do.
pub(crate) fn keys(config: &Config, member: &MemberTable) -> Result<KeyRing, ClusterKeyError> {
    match config.is_arbiter() {
        true => ClusterKey::generate().map(KeyRing::from),
        false => KeyRing::from_file(&member.key_file),
    }
}

/// Describes the member's state, unless this host has none.
///
/// # Errors
/// Says why the member would not start from it.
pub(crate) fn judge(config: &Config, member: &MemberTable) -> Result<Option<String>, String> {
    // The other checks report a key file that is unusable.
    let Ok(ring) = keys(config, member) else {
        return Ok(None);
    };
    let said = match stored_format(&member.state_dir, &ring) {
        Ok(StoredFormat::Empty) => return Ok(None),
        Ok(StoredFormat::Snapshot(FormatVersion(version))) => {
            format!("can be read: its snapshot is in format {version}")
        }
        Ok(StoredFormat::OnlyLog) => "needs no migration, and has no snapshot yet".to_owned(),
        Ok(StoredFormat::OfArbiter) => "can be read".to_owned(),
        Ok(StoredFormat::MigratesAtStart) => {
            "is from a release before 0.2.0: the next start migrates it, which ends its SAs".into()
        }
        Ok(StoredFormat::Unknown(why)) => format!("was not checked: {why}"),
        Err(JoinError::Store(StoreError::Io { source, .. }))
            if source.kind() == ErrorKind::PermissionDenied =>
        {
            "was not checked: that needs root".to_owned()
        }
        Err(error) => {
            let directory = member.state_dir.display();
            return Err(format!("cannot use the state in {directory}: {error}"));
        }
    };
    let directory = member.state_dir.display();
    Ok(Some(format!("the state in {directory} {said}")))
}
