//! `members_file` of `[cluster]`: the addresses of the other members, a line for each member.
//!
//! The file is derived from Raft's membership. It is read only to find the cluster without that: at
//! the first start of a new member, after the loss of the state, and before a restore.

use evergate_catalog::log;
use evergate_cluster::raft::Cluster;
use evergate_config::{ClusterConfig, is_member_address};
use evergate_files::{Readers, write_anew};
use evergate_tasks::Task;
use std::{fs, io, path::PathBuf};

/// Makes the members that the file lists those to `join`. If it lists none, nothing changes.
///
/// What is damaged counts as lost: a member with its state needs no file and writes it again, and
/// one without has no permit to found a second cluster.
pub fn read_into(config: &mut ClusterConfig) {
    let Some(Ok(bytes)) = config.members_file.as_ref().map(fs::read) else {
        return;
    };
    let text = String::from_utf8_lossy(&bytes);
    for address in text.split_whitespace().filter(|word| is_intact(word)) {
        config.join.push(address.to_owned());
        config.members.clear();
    }
}

fn is_intact(address: &str) -> bool {
    address.bytes().all(|c| c.is_ascii_graphic()) && is_member_address(address)
}

/// The file of a running member.
pub(crate) struct MembersFile {
    path: PathBuf,
    written: Option<String>,
    is_failing: bool,
}

impl MembersFile {
    pub(crate) fn of(config: &ClusterConfig) -> Option<Self> {
        Some(Self {
            path: config.members_file.clone()?,
            written: None,
            is_failing: false,
        })
    }

    /// Writes the file if the membership has changed.
    pub(crate) async fn update(&mut self, cluster: &Cluster) {
        let members = cluster.members();
        // A new member replays memberships from before its time.
        let Some(own) = members.iter().find(|member| member.id == cluster.id()) else {
            return;
        };
        let others = members.iter().filter(|member| member.name != own.name);
        let text = String::from_iter(others.map(|member| format!("{}\n", member.address)));
        if self.written.as_ref() == Some(&text) {
            return;
        }
        let path = self.path.clone();
        let write = move || write_anew(&path, text.as_bytes(), Readers::Everybody).map(|()| text);
        let written = Task::contained("members-file").spawn_blocking(write).await;
        let written = written.map_err(io::Error::other).flatten();
        if let Err(error) = &written
            && !self.is_failing
        {
            log!(
                MembersFileStale,
                "cannot write {}: {error}",
                self.path.display()
            );
        }
        self.is_failing = written.is_err();
        self.written = written.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_intact_addresses_of_a_damaged_file_count() {
        let directory = tempfile::tempdir().unwrap();
        let text = "[member]\nname = 'm'\n[cluster]\nlisten = '192.0.2.11:4510'\n\
                    members_file = 'members'\n\
                    ca = 'ca.pem'\nca_key = 'ca.key'\ncert = 'm.pem'\nkey = 'm.key'\n\
                    [gateways.default]\nouter = ['192.0.2.2/24']\n";
        let joined = |content: &[u8]| {
            fs::write(directory.path().join("members"), content).unwrap();
            let config = evergate_config::parse(text, directory.path()).unwrap();
            let mut cluster = config.cluster.unwrap();
            read_into(&mut cluster);
            cluster.join
        };
        assert!(joined(&[0; 32]).is_empty());
        let partly = joined(b"\0\xff2.12:4510\n192.0.2.13:4510\n192.0");
        assert_eq!(partly, ["192.0.2.13:4510"]);
    }
}
