//! Whether a member's next start would succeed. The member checks that itself, so with the rights
//! of the service's user.

use crate::{
    check::check_start_files,
    own_file::{Reading, ValidFile},
    subject::Subject,
};
use anyhow::bail;
use evergate_config::{MemberTable, changes};
use evergate_member::{policy_file, running::RunningMember};
use evergate_proto::admin::{Finding, Severity};
use evergate_store::KeyRing;
use nix::{
    errno::Errno,
    unistd::{AccessFlags, access, geteuid},
};
use std::{
    env, fs,
    path::{Path, PathBuf},
};

/// The entries of a state directory that a start opens.
const STATE: [&str; 4] = ["meta", "log", "snapshots", "policy-of-file"];

/// Reports what would keep a start from succeeding, and changes of the file that are not in force.
/// `file` is `None` while the file is being read.
pub(super) fn findings(node: &RunningMember, file: Option<&Reading>) -> Vec<Finding> {
    let fails = |why: &str| {
        let text = format!("a restart would fail: {why}");
        Subject::File.finding(Severity::Error, text)
    };
    let file = match file {
        Some(Ok(file)) => file,
        Some(Err(invalid)) => return vec![fails(&invalid.error)],
        None => {
            let text = "whether a restart would succeed is not known yet: the member's configuration file is still being read; ask again";
            return vec![Subject::File.finding(Severity::Warning, text.to_owned())];
        }
    };
    let config = &file.config;
    let Some(member) = &config.member else {
        return vec![fails("the configuration file has no [member] table")];
    };
    let files = check_start_files(config).and_then(|()| check_needed_keys(node, member));
    let program = env::current_exe()
        .ok()
        .and_then(|path| check_program(&path).err());
    let errors = [files.err(), check_state(&member.state_dir).err(), program];
    let errors = errors.into_iter().flatten();
    let changed = unapplied(node, file, member);
    let changed = changed.map(|text| Subject::File.finding(Severity::Warning, text));
    errors
        .map(|e| fails(&format!("{e:#}")))
        .chain(changed)
        .collect()
}

/// Fails if the file of the running program was deleted, and not replaced as by an upgrade. The
/// kernel then adds a word to its path (proc_pid_exe(5)).
fn check_program(running: &Path) -> anyhow::Result<()> {
    match running.to_string_lossy().strip_suffix(" (deleted)") {
        Some(path) if !Path::new(path).exists() => bail!("{path} was removed: install it again"),
        _ => Ok(()),
    }
}

/// Fails if the key file lacks a key with which the member's state is sealed.
fn check_needed_keys(node: &RunningMember, member: &MemberTable) -> anyhow::Result<()> {
    if !member.key_file.is_file() {
        return Ok(());
    }
    let present = KeyRing::from_file(&member.key_file)?.ids();
    let (_, needed) = node.replica.keys();
    if let Some(key) = needed.iter().find(|key| !present.contains(key)) {
        let file = member.key_file.display();
        bail!("{file} lacks the cluster key {key}, with which the state is sealed");
    }
    Ok(())
}

/// Fails if the member's user may not change a file of the state, as after a command of root.
fn check_state(directory: &Path) -> anyhow::Result<()> {
    // A new process of root keeps the capability that it needs for another user's files.
    if geteuid().is_root() {
        return Ok(());
    }
    let top = STATE.map(|name| directory.join(name));
    let listed = top.iter().flat_map(fs::read_dir).flatten().flatten();
    let all: Vec<PathBuf> = listed
        .map(|entry| entry.path())
        .chain(top.clone())
        .collect();
    let is_denied = |path: &&PathBuf| {
        access(path.as_path(), AccessFlags::R_OK | AccessFlags::W_OK) == Err(Errno::EACCES)
    };
    if let Some(denied) = all.iter().find(is_denied) {
        let denied = denied.display();
        let user = geteuid();
        let directory = directory.display();
        bail!("the member's user may not change {denied}: run `chown -R {user} {directory}`");
    }
    Ok(())
}

/// Describes the changes of the file's policy that are not in force.
fn unapplied(node: &RunningMember, file: &ValidFile, member: &MemberTable) -> Option<String> {
    let config = &file.config;
    let is_noted = |path| policy_file::is_noted_as_it_is(path, &member.state_dir);
    if !file.has_changed || config.file.as_deref().is_some_and(is_noted) {
        return None;
    }
    let changes = policy_file::differences(&node.replica, config, member);
    let how = match config.cluster {
        Some(_) => {
            "is not in force: in a cluster only `ctl config apply` applies it, or `ctl reload` its renewed certificates"
        }
        None => "will be applied by `ctl reload` or at the next start",
    };
    let what = changes::describe(&changes);
    (!changes.is_empty())
        .then(|| format!("the member's configuration file has changed, and {how}; the file {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_may_be_replaced_but_not_removed() {
        let own = env::current_exe().unwrap().display().to_string();
        assert!(check_program(format!("{own} (deleted)").as_ref()).is_ok());
        assert!(check_program(format!("{own}.gone (deleted)").as_ref()).is_err());
    }
}
