//! Applies policies from files to the replicated state.
//!
//! A member remembers the policy it last applied from its file. At startup the file wins if it has
//! changed since then; otherwise any policy an operator applied in the meantime stays. A member
//! that has never applied one is new, and adopts the cluster's policy if there is one. A file only
//! changes the tables it contains. In a cluster, virtual gateways and connections with IKE SAs are
//! removed only if an operator confirms it.

use crate::gateways::Gateways;
use anyhow::Context;
use aws_lc_rs::digest;
use evergate_cluster::Replica;
use evergate_config::{
    Config, MemberTable, PresentTables,
    changes::{self, TableChange},
};
use evergate_ike::policy::Policy;
use evergate_state::{Command, Outcome, Refusal, State};
use std::{fs, path::Path, sync::Arc};
use tracing::{info, warn};

/// Name of the file holding the digest of the policy last applied from the configuration file.
const APPLIED: &str = "policy-of-file";

/// Returns a digest that identifies a policy. It covers secrets, so it is stored in a file that
/// only the owner can read.
fn fingerprint(policy: &Policy) -> anyhow::Result<Vec<u8>> {
    let text = zeroize::Zeroizing::new(serde_json::to_vec(policy)?);
    Ok(digest::digest(&digest::SHA256, &text).as_ref().to_vec())
}

/// Whether the policy of a member's file is the one that was last applied from there.
pub fn was_applied(policy: &Policy, member: &MemberTable) -> bool {
    let applied = fs::read(member.state_dir.join(APPLIED)).ok();
    applied.is_some() && fingerprint(policy).ok() == applied
}

/// Returns the changes a new policy would make, with IKE SA counts for removals.
fn changes_to(state: &State, policy: &Policy) -> Vec<TableChange> {
    let present = state.policy();
    let mut changes = changes::between(present, policy);
    changes::count_sas(&mut changes, present, state.sas());
    changes
}

/// Describes removals that prevent applying a file at startup. A standalone member's file is
/// authoritative; a clustered member's may describe only that member.
fn objection(config: &Config, changes: &[TableChange]) -> Option<String> {
    changes::in_use(changes).filter(|_| config.cluster.is_some())
}

/// Refuses a child without its interface, as a file with `[interfaces]` alone may leave it. Nothing
/// would keep its traffic from leaving in the clear.
fn check_interfaces(policy: &Policy) -> Result<(), ApplyError> {
    let is_missing = |name: &&String| policy.interfaces.iter().all(|i| i.name != **name);
    for connection in &policy.connections {
        let children = connection.children.iter();
        let mut named = children.filter_map(|child| child.interface.as_ref());
        if let Some(interface) = named.find(is_missing) {
            return Err(ApplyError::NoInterface {
                interface: interface.clone(),
                connection: connection.name.clone(),
            });
        }
    }
    Ok(())
}

/// Returns the changes a modified file would make if its member started now, and the removals of
/// items in use that would block it.
pub fn at_next_start(state: &State, config: &Config) -> (Vec<TableChange>, Option<String>) {
    let policy = config.present_tables.merge(&config.policy, state.policy());
    let changes = changes_to(state, &policy);
    let used = objection(config, &changes);
    (changes, used)
}

/// Applies the configuration file's policy at startup, unless it is unchanged or the member is new
/// to a cluster that has a policy.
///
/// # Errors
/// If the log fails or the state directory cannot be written.
pub(crate) async fn apply_file(
    replica: &Replica,
    config: &Config,
    member: &MemberTable,
) -> anyhow::Result<()> {
    let path = member.state_dir.join(APPLIED);
    let fingerprint = fingerprint(&config.policy)?;
    let applied = fs::read(&path).ok();
    let known = applied.as_ref() == Some(&fingerprint);
    loop {
        let (version, present) = replica.read(|s| (s.policy_version(), Arc::clone(s.policy())));
        let policy = config.present_tables.merge(&config.policy, &present);
        let same = policy == *present;
        if known && version != 0 {
            if !same {
                info!(
                    event = "policy-kept",
                    version,
                    "the configuration file is unchanged; keeping the policy that was applied later"
                );
            }
            return Ok(());
        }
        if applied.is_none() && version != 0 {
            if !same {
                warn!(
                    event = "policy-kept",
                    version,
                    "this new member uses the cluster's policy; its configuration file differs, and can be applied with `ctl config apply`"
                );
            }
            return write_private(&path, &fingerprint)
                .with_context(|| format!("cannot write {}", path.display()));
        }
        if let Err(error) = check_interfaces(&policy) {
            warn!(
                event = "policy-kept",
                version, "the file is not applied: {error}"
            );
            return Ok(());
        }
        let changes = replica.read(|state| changes_to(state, &policy));
        if let Some(used) = objection(config, &changes) {
            // Checked again at the next start.
            warn!(
                event = "policy-kept",
                version,
                "the file removes entries that have IKE SAs, so the policy stays as it is: {used}; `ctl config apply --force` applies it"
            );
            return Ok(());
        }
        if !same || version == 0 {
            let command = Command::SetPolicy {
                author: format!("the file of {}", member.name),
                expected: version,
                policy: Arc::new(policy),
            };
            let outcome = replica.propose(vec![command]).await?.into_iter().next();
            match outcome {
                // Another member was faster, perhaps with the same policy.
                Some(Outcome::Refused(Refusal::StalePolicy { .. })) => continue,
                Some(Outcome::Refused(refusal)) => {
                    return Err(refusal).context("cannot apply the policy of the file");
                }
                _ => {}
            }
            info!(
                event = "policy-applied",
                version = version + 1,
                "applied the policy of the file: {}",
                changes::describe(&changes)
            );
        }
        return write_private(&path, &fingerprint)
            .with_context(|| format!("cannot write {}", path.display()));
    }
}

/// Marks the file's policy as applied, so that the replicated policy stays when the member starts.
///
/// # Errors
/// If the state directory cannot be written.
pub(crate) fn note_file(policy: &Policy, member: &MemberTable) -> anyhow::Result<()> {
    let path = member.state_dir.join(APPLIED);
    write_private(&path, &fingerprint(policy)?)
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Writes a small file atomically.
fn write_private(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    use std::{io::Write, os::unix::fs::OpenOptionsExt};
    let beside = path.with_extension("new");
    let mut options = fs::OpenOptions::new();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&beside)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&beside, path)
}

/// The result of applying a policy.
pub struct Applied {
    /// The current version.
    pub version: u64,
    /// The changes that were, or would be, made.
    pub changes: Vec<TableChange>,
}

/// Options for applying a policy.
#[derive(Clone, Copy, Debug, Default)]
pub struct ApplyOptions {
    /// Apply only if this is the current version.
    pub expected: Option<u64>,
    /// Only report the changes.
    pub dry_run: bool,
    /// Apply even if it removes items that have IKE SAs.
    pub force: bool,
}

/// The reason why a policy was not applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// It was refused.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// It removes items that have IKE SAs.
    #[error(
        "it removes entries that are in use: {0}; nothing was changed, use --force to apply it anyway"
    )]
    InUse(String),
    /// It removes the interface of a child that stays.
    #[error(
        "it removes the interface {interface:?}, which connection {connection:?} needs; nothing was changed"
    )]
    NoInterface {
        /// The name of the interface.
        interface: String,
        /// The name of the child's connection.
        connection: String,
    },
    /// The log failed.
    #[error("{0}")]
    Log(String),
}

/// Replaces the policy tables present in a document at run time, and updates workers, routes and
/// timers.
///
/// # Errors
/// If the version is not the expected one, items with IKE SAs would be removed, or the log fails.
pub async fn apply(
    gateways: &Gateways,
    (said, given): (PresentTables, &Policy),
    terms: ApplyOptions,
    author: &str,
) -> Result<Applied, ApplyError> {
    let log = &gateways.parts.log;
    let (version, before) = log.read(|s| (s.policy_version(), Arc::clone(s.policy())));
    let policy = said.merge(given, &before);
    let mut changes = changes::between(&before, &policy);
    log.read(|state| changes::count_sas(&mut changes, &before, state.sas()));
    let expected = terms.expected.unwrap_or(version);
    // Refuse even if the expected version just has not arrived here yet: the policy was derived
    // from an earlier one.
    if expected != version {
        return Err(Refusal::StalePolicy {
            given: expected,
            current: version,
        }
        .into());
    }
    check_interfaces(&policy)?;
    if terms.dry_run || changes.is_empty() {
        return Ok(Applied { version, changes });
    }
    if let Some(used) = changes::in_use(&changes).filter(|_| !terms.force) {
        return Err(ApplyError::InUse(used));
    }
    let command = Command::SetPolicy {
        author: author.to_owned(),
        expected,
        policy: Arc::new(policy),
    };
    match log
        .propose(command)
        .await
        .map_err(|e| ApplyError::Log(e.to_string()))?
    {
        Outcome::Refused(refusal) => return Err(refusal.into()),
        outcome => debug_assert_eq!(outcome, Outcome::Applied),
    }
    let (version, policy) = (expected + 1, log.read(|s| Arc::clone(s.policy())));
    gateways.adopt_policy(&policy).await;
    info!(
        event = "policy-applied",
        version,
        "applied a new policy: {}",
        changes::describe(&changes)
    );
    Ok(Applied { version, changes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_cluster::{
        ClusterKey,
        raft::RaftConfig,
        store::{Disk, Storage},
    };
    use evergate_config::parse;
    use evergate_model::UnixMillis;

    fn secret(name: &str) -> Config {
        let text = format!("[secrets.{name}]\nsecret = '{name}'");
        parse(&text, Path::new(".")).unwrap()
    }

    #[test]
    fn a_child_keeps_its_interface() {
        let text = "[interfaces.a]\n[connections.c.children.x]\ninterface = 'a'\n[secrets.s]\nsecret = 'k'";
        let present = parse(text, Path::new(".")).unwrap().policy;
        assert!(check_interfaces(&present).is_ok());
        let other = parse("[interfaces.b]", Path::new(".")).unwrap();
        let merged = other.present_tables.merge(&other.policy, &present);
        assert!(check_interfaces(&merged).is_err());
    }

    /// A member with its own state directory, which records the policy it last applied.
    fn member() -> (tempfile::TempDir, MemberTable) {
        let dir = tempfile::tempdir().unwrap();
        let text = format!(
            "[member]\nname = 'm'\nstate_dir = '{}'",
            dir.path().display()
        );
        let member = parse(&text, Path::new(".")).unwrap().member.unwrap();
        (dir, member)
    }

    async fn replica() -> Replica {
        let config =
            evergate_cluster::ReplicaConfig::new(ClusterKey::from_bytes([7; 32]), || UnixMillis(1));
        let raft = RaftConfig::single(config, Storage::Memory(Disk::new()), "m");
        Replica::join(raft).await.unwrap()
    }

    #[tokio::test]
    async fn the_file_wins_only_when_it_says_something_else_than_before() {
        let ((dir, member), replica) = (member(), replica().await);
        let now = || {
            replica.read(|s| {
                (
                    s.policy_version(),
                    s.policy().secrets.first().map(|s| s.name.clone()),
                )
            })
        };
        let named = |name: &str| Some(name.to_owned());
        apply_file(&replica, &secret("a"), &member).await.unwrap();
        assert_eq!(now(), (1, named("a")));
        apply_file(&replica, &secret("a"), &member).await.unwrap();
        assert_eq!(now(), (1, named("a")));
        // An operator applies another policy; the file is unchanged.
        let set = Command::SetPolicy {
            author: String::new(),
            expected: 1,
            policy: Arc::new(secret("b").policy),
        };
        replica.propose(vec![set]).await.unwrap();
        apply_file(&replica, &secret("a"), &member).await.unwrap();
        assert_eq!(now(), (2, named("b")));
        apply_file(&replica, &secret("c"), &member).await.unwrap();
        assert_eq!(now(), (3, named("c")));
        let stored = fs::read(dir.path().join(APPLIED)).unwrap();
        assert_eq!(stored.len(), 32);
    }

    #[tokio::test]
    async fn who_is_new_takes_the_policy_that_there_is() {
        let (first, second, replica) = (member(), member(), replica().await);
        apply_file(&replica, &secret("a"), &first.1).await.unwrap();
        let names = || {
            let secrets = replica.read(|s| s.policy().secrets.clone());
            secrets.into_iter().map(|s| s.name).collect::<Vec<_>>()
        };
        for file in [secret("b"), parse("", Path::new(".")).unwrap()] {
            let new = member();
            for _ in 0..2 {
                apply_file(&replica, &file, &new.1).await.unwrap();
                assert_eq!(names(), ["a"]);
            }
        }
        // Its file applies once it changes, but only for the tables it contains.
        apply_file(&replica, &secret("b"), &second.1).await.unwrap();
        let text = "[pools.p]\naddrs = '10.9.0.4-10.9.0.7'";
        let pools = parse(text, Path::new(".")).unwrap();
        apply_file(&replica, &pools, &second.1).await.unwrap();
        assert_eq!(names(), ["a"]);
        assert_eq!(replica.read(|s| s.policy().pools.len()), 1);
    }

    #[test]
    fn the_file_of_one_of_several_members_removes_nothing_that_is_in_use() {
        let of_cluster = "[member]\nname = 'm'\n[cluster]\nlisten = '10.77.0.1:1'\nca = 'a'\ncert = 'b'\nkey = 'c'\njoin = ['10.77.0.2:1']\n\
                          [gateways.g]\nouter = ['192.0.2.2/24']";
        let of_cluster = parse(of_cluster, Path::new(".")).unwrap();
        let removed = |ike_sas| {
            [TableChange {
                kind: changes::ChangeKind::Removed,
                table: "gateway".into(),
                name: "west".into(),
                ike_sas,
            }]
        };
        let said = objection(&of_cluster, &removed(2));
        assert_eq!(said.as_deref(), Some("gateway \"west\" (2 IKE SAs)"));
        assert_eq!(objection(&of_cluster, &removed(0)), None);
        assert_eq!(objection(&secret("a"), &removed(2)), None);
    }
}
