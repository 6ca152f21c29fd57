//! The part of `evergate check` that says whether this program can read a member's state.

use evergate_cluster::raft::{JoinError, StoredFormat, stored_format};
use evergate_config::MemberTable;
use evergate_state::FormatVersion;
use evergate_store::{KeyRing, StoreError};
use std::io::ErrorKind;

/// Describes the member's state, unless this host has none.
///
/// # Errors
/// Says why the member would not start from it.
pub(crate) fn judge(member: &MemberTable) -> Result<Option<String>, String> {
    // An arbiter has no key, and the other checks report a key file that is unusable.
    let Ok(ring) = KeyRing::from_file(&member.key_file) else {
        return Ok(None);
    };
    let said = match stored_format(&member.state_dir, &ring) {
        Ok(StoredFormat::Empty) => return Ok(None),
        Ok(StoredFormat::Snapshot(FormatVersion(version))) => {
            format!("can be read: its snapshot is in format {version}")
        }
        Ok(StoredFormat::OnlyLog) => "needs no migration, and has no snapshot yet".to_owned(),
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
