//! `members_file` of `[cluster]`: the addresses of the other members, a line for each member.
//!
//! The file is derived from Raft's membership. It is read only to find the cluster without that: at
//! the first start of a new member, after the loss of the state, and before a restore.

use anyhow::{Context, ensure};
use evergate_catalog::log;
use evergate_cluster::raft::Cluster;
use evergate_config::{ClusterConfig, is_member_address};
use evergate_files::{Readers, write_anew};
use evergate_tasks::Task;
use std::{fs, io, path::PathBuf};

/// Makes the members that the file lists those to `join`. If it lists none, nothing changes.
///
/// # Errors
/// If the file exists and cannot be read, or has anything but addresses.
pub fn read_into(config: &mut ClusterConfig) -> anyhow::Result<()> {
    let Some(path) = &config.members_file else {
        return Ok(());
    };
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    for address in text.split_whitespace() {
        ensure!(
            is_member_address(address),
            "{} has {address:?}, expected a host and a port. A member that has its state needs no such file: delete it",
            path.display()
        );
        config.join.push(address.to_owned());
        config.members.clear();
    }
    Ok(())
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
