//! Applies an operator's policy to the replicated state. A document only changes the tables it
//! contains. Virtual gateways and connections with IKE SAs are removed only if that is confirmed.

use crate::cluster::MemberContext;
use evergate_api::AdminError;
use evergate_catalog::log;
use evergate_cluster::{ProposeError, Replica};
use evergate_config::{
    PresentTables, ProfileConflict,
    changes::{self, TableChange},
    profile_conflicts,
};
use evergate_gateway::clock::SystemEntropy;
use evergate_ike::{env::Entropy, policy::Policy};
use evergate_state::{
    Command, MemberCapabilities, NotYet, Outcome, PolicyProposal, Refusal, State,
};
use std::{sync::Arc, time::Duration};

/// Refuses a policy in which a child's interface is missing, which a file with only `[interfaces]`
/// can cause. Nothing would keep that child's traffic from leaving in the clear.
pub(crate) fn check_interfaces(policy: &Policy) -> Result<(), ApplyError> {
    let is_missing = |name: &&String| policy.interfaces.iter().all(|i| i.name != **name);
    for connection in policy.connections.representatives() {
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

/// Refuses a policy with a connection outside its algorithm profile. The two may come from
/// different documents.
pub(crate) fn check_algorithms(policy: &Policy) -> Result<(), ApplyError> {
    let conflicts = profile_conflicts(policy, policy.algorithms);
    let first = conflicts.into_iter().next();
    first.map_or(Ok(()), |conflict| Err(conflict.into()))
}

/// Refuses a shared gateway while a member's data plane cannot relay.
pub(crate) fn check_sharing(policy: &Policy, state: &State) -> Result<(), ApplyError> {
    let mut members = state.members();
    let unable = members.find(|(_, m)| !m.capabilities.has(MemberCapabilities::RELAY));
    match policy.gateways.iter().find(|g| g.shared).zip(unable) {
        Some((gateway, (member, _))) => Err(ApplyError::NoRelay {
            gateway: gateway.name.clone(),
            member: member.to_owned(),
        }),
        None => Ok(()),
    }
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
    /// Apply even if the policy removes virtual gateways that have IKE SAs.
    pub force: bool,
    /// Roll the change back unless it is confirmed within this time.
    pub confirm_within: Option<Duration>,
}

/// The reason why a policy was not applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The replicated state refused the policy.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The policy removes virtual gateways that have IKE SAs.
    #[error(
        "the new policy removes entries that are in use: {0}; nothing was changed, use --force to apply it anyway"
    )]
    InUse(String),
    /// The policy removes the interface of a child that stays.
    #[error(
        "the new policy removes the interface {interface:?}, which connection {connection:?} needs; nothing was changed"
    )]
    NoInterface {
        /// The name of the interface.
        interface: String,
        /// The name of the child's connection.
        connection: String,
    },
    /// The entry of this name gets a secret that a compromised member could read.
    #[error(
        "the new policy brings back a secret that a compromised member knows, in {0:?}; nothing was changed"
    )]
    Exposed(String),
    /// A connection is outside the algorithm profile.
    #[error("{0}; nothing was changed")]
    Algorithms(#[from] ProfileConflict),
    /// The policy has a setting of a format version that the cluster does not use yet.
    #[error(transparent)]
    NotYet(#[from] NotYet),
    /// The policy has a shared gateway, and a member cannot relay.
    #[error(
        "gateway {gateway:?} is shared, and the data plane of member {member} cannot relay ESP or protected packets; nothing was changed, give that member the data plane userspace first"
    )]
    NoRelay {
        /// The name of the gateway.
        gateway: String,
        /// The name of the member.
        member: String,
    },
    /// A part of the policy that cannot be split, of so many bytes, exceeds a log entry.
    #[error(
        "one connection, or all tables but [connections], [secrets] and [users] together, have {0} bytes, more than a log entry can hold; nothing was changed"
    )]
    TooLarge(usize),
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
    node: &MemberContext,
    (said, given): (&PresentTables, &Policy),
    terms: ApplyOptions,
    author: &str,
) -> Result<Applied, ApplyError> {
    let replica = &node.replica;
    let (version, before) = replica.read(|s| (s.policy_version(), Arc::clone(s.policy())));
    let policy = said.merge(given, &before);
    let mut changes = changes::between(&before, &policy);
    replica.read(|state| changes::count_sas(&mut changes, &before, state.sas()));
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
    check_algorithms(&policy)?;
    let exposure = replica.read(|state| state.exposure().cloned());
    if let Some(name) = exposure.and_then(|known| known.revived(&before, &policy)) {
        return Err(ApplyError::Exposed(name.to_owned()));
    }
    replica.read(|state| state.format_version().check_policy(&policy))?;
    replica.read(|state| check_sharing(&policy, state))?;
    if terms.dry_run || changes.is_empty() {
        return Ok(Applied { version, changes });
    }
    if let Some(used) = changes::in_use(&changes).filter(|_| !terms.force) {
        return Err(ApplyError::InUse(used));
    }
    let proposal = PolicyProposal {
        expected,
        before,
        after: Arc::new(policy),
        author: author.to_owned(),
        confirm_within: terms.confirm_within,
    };
    let last = stage(replica, proposal).await?;
    propose(replica, vec![last]).await?;
    let version = expected + 1;
    let policy = replica.read(|s| Arc::clone(s.policy()));
    node.gateways.adopt_policy(&policy).await;
    log!(
        PolicyApplied,
        version,
        "applied a new policy: {}",
        changes::describe(&changes)
    );
    Ok(Applied { version, changes })
}

/// Commits all but the last command of a change, and returns the last one, which puts the new
/// policy in force.
pub(crate) async fn stage(
    replica: &Replica,
    proposal: PolicyProposal,
) -> Result<Command, ApplyError> {
    let mut commands = proposal.commands(SystemEntropy.next_u64());
    let last = commands.pop().expect("a change has a command");
    for command in commands {
        propose(replica, vec![command]).await?;
    }
    Ok(last)
}

/// Commits commands in one entry. The first is a change of the policy, or a part of one.
pub(crate) async fn propose(replica: &Replica, commands: Vec<Command>) -> Result<(), ApplyError> {
    match replica.propose(commands).await.as_deref() {
        Ok([Outcome::Refused(refusal), ..]) => Err(refusal.clone().into()),
        Ok(_) => Ok(()),
        Err(&ProposeError::TooBig(bytes)) => Err(ApplyError::TooLarge(bytes)),
        Err(ProposeError::NotYet(why)) => Err(why.clone().into()),
        Err(error) => Err(ApplyError::Log(error.to_string())),
    }
}

impl From<ApplyError> for AdminError {
    fn from(error: ApplyError) -> Self {
        match error {
            ApplyError::Refused(Refusal::StalePolicy { .. }) => Self::Superseded(format!(
                "{error}: another change came first, and nothing was applied; check it, and try again"
            )),
            ApplyError::Refused(_)
            | ApplyError::InUse(_)
            | ApplyError::NoInterface { .. }
            | ApplyError::Algorithms(_)
            | ApplyError::Exposed(_)
            | ApplyError::NoRelay { .. }
            | ApplyError::TooLarge(_)
            | ApplyError::NotYet(_) => Self::Refused(error.to_string()),
            ApplyError::Log(failed) => Self::Unavailable(failed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_config::parse;
    use std::path::Path;

    #[test]
    fn a_shared_gateway_needs_members_that_relay() {
        let text = "[gateways.a]\nouter = ['192.0.2.2/32']\nshared = true";
        let policy = parse(text, Path::new(".")).unwrap().policy;
        let mut state = State::new();
        let member = "m".to_owned();
        let incarnation = 1;
        let commands = vec![
            Command::RegisterMember {
                member: member.clone(),
                incarnation,
            },
            Command::DescribePlane {
                member,
                incarnation,
                capabilities: MemberCapabilities::ALL.without(MemberCapabilities::RELAY),
            },
        ];
        assert!(check_sharing(&policy, &state).is_ok());
        let at = evergate_model::UnixMillis(0);
        state.apply(&evergate_state::Entry { at, commands });
        let refused = check_sharing(&policy, &state).unwrap_err();
        assert!(refused.to_string().contains("member m cannot relay"));
        assert!(check_sharing(&Policy::default(), &state).is_ok());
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
}
