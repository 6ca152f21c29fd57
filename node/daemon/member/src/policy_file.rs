//! The policy in a member's own file.
//!
//! In a cluster the file seeds the first version; later a reload takes only renewed certificates. A
//! standalone member follows its file: on a reload, and at a start if the file has changed since
//! the policy last did. Each version that comes from a file is in the audit log.

use crate::{policy, running::RunningMember};
use anyhow::{Context, ensure};
use aws_lc_rs::digest;
use evergate_api::{
    AdminError,
    changes::{ChangeError, admit, commit},
};
use evergate_catalog::log;
use evergate_changes::{Admitted, Change, Origin, Refused, kept_crls};
use evergate_cluster::Replica;
use evergate_config::{
    Config, FileStamps, MemberTable, PresentTables,
    changes::{self, TableChange},
    renewal::{declined, renewed},
};
use evergate_files::{Readers, write_anew};
use evergate_gateway::clock::calendar;
use evergate_ike::{
    certificate::KnownCrls,
    policy::{DEFAULT_GATEWAY, Policy},
};
use evergate_model::GatewayId;
use evergate_state::{AuditEntry, AuditResult, Command, Refusal, STAGING_TIMEOUT, State};
use serde::{Deserialize, Serialize};
use std::{fs, path::Path, sync::Arc};

/// Name of the file in the state directory that holds the [`SeenFile`].
const SEEN: &str = "policy-of-file";

evergate_catalog::limits! {
    /// Characters that the audit log keeps of the changes made by a configuration file. The history
    /// has all of them.
    const MAX_RESULT: usize = 512;
}

/// The configuration file as it was when the policy last took account of it.
#[derive(Serialize, Deserialize)]
struct SeenFile {
    /// SHA-256 of the file's policy. The digest covers secrets, so only the owner may read it.
    digest: Vec<u8>,
    tables: PresentTables,
    /// `None` in the note of a release before 0.2.0.
    stamps: Option<FileStamps>,
}

impl SeenFile {
    fn of(config: &Config) -> anyhow::Result<Self> {
        let text = zeroize::Zeroizing::new(serde_json::to_vec(&config.policy)?);
        Ok(Self {
            digest: digest::digest(&digest::SHA256, &text).as_ref().to_vec(),
            tables: config.present_tables.clone(),
            stamps: Some(config.stamps.clone()),
        })
    }

    fn read(state_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(state_dir.join(SEEN)).ok()?).ok()
    }
}

/// Whether the file's policy differs from the one that was [noted](note).
pub fn has_changed(config: &Config, member: &MemberTable) -> bool {
    SeenFile::read(&member.state_dir).is_some_and(|seen| {
        let differs = |now: SeenFile| now.digest != seen.digest || now.tables != seen.tables;
        // The digest in a note without stamps may differ even for the same file. To apply the file
        // for that reason would undo what the API has changed since.
        // And a new release may read an untouched file differently, as when a default changes.
        let is_touched = |stamps: &FileStamps| !stamps.are_same(&config.stamps);
        seen.stamps.as_ref().is_some_and(is_touched) && SeenFile::of(config).is_ok_and(differs)
    })
}

/// Whether a file was [noted](note), and neither it nor a file that it names has been touched
/// since. None of these files is read.
pub fn is_noted_as_it_is(file: &Path, state_dir: &Path) -> bool {
    let stamps = SeenFile::read(state_dir).and_then(|seen| seen.stamps);
    stamps.is_some_and(|stamps| stamps.are_current(file))
}

/// Whether a file was [noted](note), as it is when a member first starts with its state.
pub(crate) fn is_noted(member: &MemberTable) -> bool {
    member.state_dir.join(SEEN).exists()
}

/// Notes that the policy in force is at least as new as this file, so that the file is not applied
/// at the next start.
///
/// # Errors
/// If the state directory cannot be written.
pub fn note(config: &Config, member: &MemberTable) -> anyhow::Result<()> {
    let path = member.state_dir.join(SEEN);
    write_anew(
        &path,
        &serde_json::to_vec(&SeenFile::of(config)?)?,
        Readers::Owner,
    )
    .with_context(|| format!("cannot write {}", path.display()))
}

/// The policy that results from the file. A table that was removed from the file of a standalone
/// member is cleared: otherwise its last user or secret could not be removed. The result has the
/// CRLs that stay in force, so the door cannot tell of [those of the file](kept_crls).
fn resulting(config: &Config, member: &MemberTable, present: &Policy) -> Policy {
    let seen = SeenFile::read(&member.state_dir).filter(|_| config.cluster.is_none());
    let former = seen.map(|seen| seen.tables).unwrap_or_default();
    let cleared = former.merge(&config.policy, present);
    let mut policy = config.present_tables.merge(&config.policy, &cleared);
    config.keep_unstated(&mut policy, present);
    policy
}

/// The changes that applying the file would make.
pub fn differences(replica: &Replica, config: &Config, member: &MemberTable) -> Vec<TableChange> {
    let present = replica.read(|state| Arc::clone(state.policy()));
    changes::between(&present, &resulting(config, member, &present))
}

/// Seeds the policy if there is none, or lets a standalone member follow its changed file.
///
/// # Errors
/// If the log fails or the state directory cannot be written.
pub(crate) async fn at_start(
    replica: &Replica,
    config: &Config,
    member: &MemberTable,
) -> anyhow::Result<()> {
    let is_new = SeenFile::read(&member.state_dir).is_none_or(|seen| seen.stamps.is_none());
    let has_changed = has_changed(config, member);
    let follows = config.cluster.is_none() && has_changed;
    loop {
        let (version, present) = versioned(replica);
        if version != 0 && !follows {
            break;
        }
        let policy = resulting(config, member, &present);
        for warning in kept_crls(&config.policy, &present) {
            log!(PolicyKept, version, "{warning}");
        }
        if version != 0 && policy == *present {
            return note(config, member);
        }
        let refused = match start_with(replica, (config, member), (version, present), policy).await
        {
            Ok(()) => return note(config, member),
            Err(ChangeError::Refused(refused)) => refused,
            Err(error) => return Err(error).context("cannot apply the policy of the file"),
        };
        match refused {
            // Another member was faster.
            Refused::State(Refusal::StalePolicy { .. }) => {}
            // Another member is committing its file, or an earlier process has died doing so.
            Refused::State(Refusal::PolicyBeingStaged | Refusal::StagingAbandoned) => {
                tokio::time::sleep(STAGING_TIMEOUT / 10).await;
            }
            // A member that has a policy goes on with it. Any member must run for an operator to
            // finalise its upgrade.
            _ if version != 0
                || matches!(refused, Refused::NotYet(_) | Refused::NoRelay { .. }) =>
            {
                log!(PolicyKept, version, "the file is not applied: {refused}");
                return Ok(());
            }
            _ => return Err(refused).context("cannot apply the policy of the file"),
        }
    }
    found_cluster(replica, config, member).await?;
    let differs = report_kept(replica, config, member, is_new || has_changed);
    match is_new || !differs {
        true => note(config, member),
        false => Ok(()),
    }
}

/// Takes the virtual gateways from the file of a standalone member that now founds a cluster.
async fn found_cluster(
    replica: &Replica,
    config: &Config,
    member: &MemberTable,
) -> anyhow::Result<()> {
    let (version, present) = versioned(replica);
    let is_founder = config.cluster.as_ref().is_some_and(|c| c.join.is_empty());
    if !is_founder || !present.gateways.is_empty() {
        return Ok(());
    }
    let own = GatewayId::default();
    ensure!(
        config.policy.gateway(own).is_some() || replica.read(|s| s.established(own)) == 0,
        "this member has SAs from its time as a standalone member, and no gateway would serve them: give the addresses that its peers use to [gateways.{DEFAULT_GATEWAY}]"
    );
    let policy = Policy {
        gateways: config.policy.gateways.clone(),
        ..Policy::clone(&present)
    };
    let founded = start_with(replica, (config, member), (version, present), policy).await;
    founded.context("cannot apply the gateways of the file")
}

/// Logs a warning if the file differs from the policy in force.
fn report_kept(replica: &Replica, config: &Config, member: &MemberTable, is_news: bool) -> bool {
    let version = replica.read(State::policy_version);
    let differs = !differences(replica, config, member).is_empty();
    if differs && is_news {
        log!(
            PolicyKept,
            version,
            "the configuration file differs from the policy in force, which stays; `ctl config apply` applies the file"
        );
    } else if differs {
        log!(
            PolicyFileUnchanged,
            version,
            "the configuration file is unchanged; keeping the policy that was applied later"
        );
    }
    differs
}

/// Applies the file of a running standalone member; in a cluster, takes its renewed certificates
/// and compares the rest. Returns a sentence that describes the result. With `force`, the file may
/// end tunnels that it does not name.
///
/// # Errors
/// If the policy is refused, the log fails or the state directory cannot be written.
pub async fn reload(node: &RunningMember, config: &Config, force: bool) -> anyhow::Result<String> {
    let member = config.member.as_ref();
    let member = member.filter(|member| member.state_dir == node.state_dir);
    let member = member.context("the file has no [member] table, or another state_dir")?;
    let replica = &node.replica;
    let (version, present) = node.versioned_policy();
    let put_in_force = async |policy| {
        let before = (version, Arc::clone(&present));
        let change = change_by((config, member), before, policy, Origin::Reload);
        let admitted = policy::admit(node, Change { force, ..change }).await?;
        record(replica, (config, member), &admitted, "reload").await
    };
    // The file may have lost its [cluster] since the start.
    if !present.gateways.is_empty() || config.cluster.is_some() {
        let result = match renewed(&present, &config.policy, calendar()) {
            Some(policy) => format!(
                "renewed certificates in policy {}",
                put_in_force(policy).await?
            ),
            None => format!("policy version {version} unchanged"),
        };
        let present = replica.read(|state| Arc::clone(state.policy()));
        if let Some(table) = declined(&present, &config.policy) {
            anyhow::bail!(
                "{result}: the new certificate of {table} is not valid now, or has another subject, other names, another kind of key or no issuer; `ctl config apply` applies it"
            );
        }
        let differs = report_kept(replica, config, member, has_changed(config, member));
        let advice = match differs {
            true => ": the file differs, but in a cluster only `ctl config apply` applies it",
            false => "",
        };
        return Ok(format!("{result}{advice}"));
    }
    let policy = resulting(config, member, &present);
    let result = match version != 0 && policy == *present {
        true => format!("policy version {version} unchanged"),
        false => format!("applied policy {}", put_in_force(policy).await?),
    };
    node.gateways.adopt_policy(&node.policy()).await;
    note(config, member)?;
    let warnings = kept_crls(&config.policy, &present);
    Ok([vec![result], warnings].concat().join("; "))
}

fn versioned(replica: &Replica) -> (u64, Arc<Policy>) {
    replica.read(|state| (state.policy_version(), Arc::clone(state.policy())))
}

fn author(member: &MemberTable) -> String {
    format!("the file of {}", member.name)
}

/// A change in the name of the file, which may take only a part of that file.
fn change_by(
    (config, member): (&Config, &MemberTable),
    before: (u64, Arc<Policy>),
    policy: Policy,
    origin: Origin,
) -> Change {
    let taken = config
        .ambiguities
        .iter()
        .filter(|own| !own.is_new_to(&policy));
    Change {
        ambiguities: taken.cloned().collect(),
        ..Change::whole(before, policy, origin, &author(member))
    }
}

/// Replaces a version of the policy while the member starts.
async fn start_with(
    replica: &Replica,
    (config, member): (&Config, &MemberTable),
    before: (u64, Arc<Policy>),
    policy: Policy,
) -> Result<(), ChangeError> {
    let change = change_by((config, member), before, policy, Origin::Start);
    let admitted = admit(replica, change, KnownCrls::default()).await?;
    let recorded = record(replica, (config, member), &admitted, "start").await;
    recorded.map(drop)
}

/// Commits a change in the name of the file, and describes the new version with its effects.
async fn record(
    replica: &Replica,
    (config, member): (&Config, &MemberTable),
    admitted: &Admitted,
    occasion: &str,
) -> Result<String, ChangeError> {
    let review = admitted.review();
    let mut changes = changes::describe(&review.changes);
    if replica.read(|state| state.policy_trial().is_some()) {
        changes += "; cancels the rollback of the version before it";
    }
    let effects = review.effects.iter().map(|effect| &effect.text);
    for sentence in effects.chain(&review.warnings) {
        changes += &format!("; {sentence}");
    }
    if review.loss_count > 0 {
        changes += &format!("; SAs that lose access: {}", review.loss_count);
    }
    let mut entry = audit_entry(
        replica,
        config,
        member,
        admitted.replaced_version(),
        occasion,
    );
    // Both go into one log entry, so that a crash cannot leave a version without its audit record.
    let begun = Command::Audit(Arc::new(entry.clone()));
    let version = commit(replica, admitted, Some(begun)).await?;
    let done = format!("version {version}: {changes}");
    log!(
        PolicyApplied,
        version,
        "applied the policy of the file: {changes}"
    );
    entry.result = Some(AuditResult {
        code: 0,
        text: done.chars().take(MAX_RESULT).collect(),
        refused: false,
    });
    // Before the first entry, the cluster had no time.
    entry.at = replica.read(State::clock);
    let ended = replica.propose(vec![Command::Audit(Arc::new(entry))]).await;
    ended.map_err(|error| AdminError::Unavailable(error.to_string()))?;
    Ok(done)
}

/// The entry of the audit log for the version that follows `version`.
fn audit_entry(
    replica: &Replica,
    config: &Config,
    member: &MemberTable,
    version: u64,
    occasion: &str,
) -> AuditEntry {
    let path = config.file.as_deref().unwrap_or(Path::new(""));
    AuditEntry {
        // Founders that race for the first version share one entry, which the winner completes.
        id: u128::from(version),
        at: replica.read(State::clock),
        member: member.name.clone(),
        caller: author(member),
        role: String::new(),
        from: occasion.to_owned(),
        request_id: String::new(),
        call: "ApplyFile".to_owned(),
        arguments: format!("file={}", path.display()),
        result: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_cluster::{ReplicaConfig, raft::RaftConfig};
    use evergate_config::parse;
    use evergate_model::UnixMillis;
    use evergate_store::{ClusterKey, Disk, Storage};
    use tempfile::{TempDir, tempdir};

    const CLUSTER: &str = "[cluster]\nlisten = '10.77.0.1:1'\nca = 'a'\ncert = 'b'\nkey = 'c'\n\
                           join = ['10.77.0.2:1']\n[gateways.g]\nouter = ['192.0.2.2/24']\n";

    fn secret(name: &str) -> String {
        format!("[secrets.{name}]\nsecret = '{name}'\n")
    }

    async fn replica() -> Replica {
        let config = ReplicaConfig::new(ClusterKey::from_bytes([7; 32]), || UnixMillis(1));
        let raft = RaftConfig::single(config, Storage::Memory(Disk::new()), "m");
        Replica::join(raft).await.unwrap()
    }

    /// Starts the member with this state directory and file. Returns the version and its secrets.
    async fn start(replica: &Replica, dir: &TempDir, file: &str) -> String {
        let text = format!("[member]\nname = 'm'\nstate_dir = {:?}\n{file}", dir.path());
        let config = parse(&text, Path::new(".")).unwrap();
        let member = config.member.as_ref().unwrap();
        at_start(replica, &config, member).await.unwrap();
        replica.read(|state| {
            let names = state.policy().secrets.iter().map(|s| &s.name[..]);
            format!("{}{}", state.policy_version(), String::from_iter(names))
        })
    }

    fn audited(replica: &Replica) -> Vec<String> {
        let result = |entry: &AuditEntry| entry.result.clone().unwrap().text;
        replica.read(|state| state.audit_log().map(|(_, e)| result(e)).collect())
    }

    #[tokio::test]
    async fn in_a_cluster_a_file_seeds_the_policy_and_never_changes_it() {
        let first = tempdir().unwrap();
        let second = tempdir().unwrap();
        let replica = replica().await;
        for name in ["a", "b", "c"] {
            for member in [&first, &second] {
                let file = format!("{CLUSTER}{}", secret(name));
                assert_eq!(start(&replica, member, &file).await, "1a");
            }
        }
        let entries = audited(&replica);
        assert!(entries.len() == 1 && entries[0].starts_with("version 1: adds"));
    }

    #[tokio::test]
    async fn a_standalone_member_follows_a_file_that_has_changed() {
        let dir = tempdir().unwrap();
        let replica = replica().await;
        assert_eq!(start(&replica, &dir, &secret("a")).await, "1a");
        let set = Command::unguarded_policy(
            1,
            Arc::new(parse(&secret("b"), Path::new(".")).unwrap().policy),
        );
        replica.propose(vec![set]).await.unwrap();
        assert_eq!(start(&replica, &dir, &secret("a")).await, "2b");
        assert_eq!(start(&replica, &dir, &secret("c")).await, "3c");
        // With the last secret, the file loses the table.
        assert_eq!(start(&replica, &dir, "").await, "4");
        assert_eq!(audited(&replica).len(), 3);
    }
}
