//! The part of `evergate check` that says whether this program can read a member's state.

use evergate_cluster::raft::{JoinError, StoredFormat, stored_format};
use evergate_config::{Config, MemberTable};
use evergate_member::{members_file, policy_file};
use evergate_state::FormatVersion;
use evergate_store::{KeyRing, StoreError};
use std::io::ErrorKind;

/// Describes the member's state, unless this host has none.
///
/// # Errors
/// Says why the member would not start from it.
pub(crate) fn judge(config: &Config, member: &MemberTable) -> Result<Option<String>, String> {
    // An arbiter has no key, and the other checks report a key file that is unusable.
    let Ok(ring) = KeyRing::from_file(&member.key_file) else {
        return Ok(None);
    };
    let state = format!("the state in {}", member.state_dir.display());
    let format = match stored_format(&member.state_dir, &ring) {
        Err(JoinError::Store(StoreError::Io { source, .. }))
            if source.kind() == ErrorKind::PermissionDenied =>
        {
            return Ok(Some(format!("{state} was not checked: that needs root")));
        }
        Err(error) => return Err(format!("cannot read {state}: {error}")),
        Ok(StoredFormat::OnlyLog) if policy_file::predates_stamps(member) => StoredFormat::Older,
        Ok(format) => format,
    };
    Ok(Some(match format {
        StoredFormat::Empty => return Ok(None),
        StoredFormat::OnlyLog => {
            format!("{state} has no snapshot yet; its log is checked when the member starts")
        }
        StoredFormat::Current(FormatVersion(version)) => {
            format!("{state} can be read: its snapshot is in format {version}")
        }
        StoredFormat::Older if has_other_members(config) => {
            return Err(format!("{state}: {}", JoinError::NotMigrated));
        }
        StoredFormat::Older => format!(
            "{state} is from a release before 0.2.0. If this is the only member, its next start \
             migrates the state, which ends its SAs"
        ),
    }))
}

fn has_other_members(config: &Config) -> bool {
    config.cluster.clone().is_some_and(|mut cluster| {
        members_file::read_into(&mut cluster);
        cluster.members.len() > 1 || !cluster.join.is_empty()
    })
}
