//! Checks of what a commit needs: the paths to other members, their acknowledgements, and the disk.
//! A member that answers the doctor may lack any of them.

use crate::subject::Subject;
use evergate_cluster::raft::{CopyKind, MemberStatus};
use evergate_member::{cluster::MemberContext, progress::Progress};
use evergate_ownership::paths::PathStatus;
use evergate_proto::admin::Severity;
use evergate_state::Command;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::timeout;

/// Time for the test commit, beyond what the measured round trips and writes explain.
const COMMIT: Duration = Duration::from_secs(3);

/// Time without an answer on a path, or from a voter, after which the doctor reports it.
const SILENCE: Duration = Duration::from_secs(2);

/// Durations of a write and of a round trip above which the doctor reports them.
const SLOW_WRITE: Duration = Duration::from_millis(50);
const FAR: Duration = Duration::from_millis(20);

/// Duration of a write that counts as a fault. Peers retransmit their requests after a few seconds.
const HUNG_WRITE: Duration = Duration::from_secs(2);

/// CPU wait times above which the doctor reports a warning, and a fault.
const BUSY: Duration = Duration::from_millis(10);
const STARVED: Duration = Duration::from_millis(500);

type Found = Vec<(Subject, Severity, String)>;

/// Makes a test commit, unless the member knows that there is no majority.
pub(super) async fn test_commit(node: &MemberContext) -> Found {
    if node.coordinator.quorum.lost_for().is_some() || node.health.has_failed() {
        return Vec::new();
    }
    let limit = COMMIT + node.replica.cluster().measured().commit().min(COMMIT) * 3;
    let why = match timeout(limit, node.replica.propose(vec![Command::nothing()])).await {
        Ok(Ok(_)) => return Vec::new(),
        Ok(Err(error)) => format!("has failed: {error}"),
        Err(_) => format!("has not ended within {} s", limit.as_secs()),
    };
    let text = format!("a test commit {why}; no tunnel can be set up, rekeyed or taken over");
    vec![(Subject::Replication, Severity::Error, text)]
}

/// Reports the cluster's dependence on one network.
pub(super) fn single_path(node: &MemberContext) -> Found {
    let paths = node.replica.cluster().paths();
    let is_single = !paths.is_empty() && paths.values().all(|paths| paths.len() == 1);
    let text = "there is one path between members: the failure of its network would lose the \
        quorum. Give each member an address on a second network";
    Vec::from_iter(is_single.then(|| (Subject::Network, Severity::Info, text.to_owned())))
}

/// Returns the members that this one reaches on more than one path.
pub(super) fn on_two_paths(node: &MemberContext) -> BTreeSet<String> {
    let mut all = node.replica.cluster().paths();
    all.retain(|_, paths| paths.iter().filter(|path| !is_down(path)).count() > 1);
    all.into_keys().collect()
}

/// Returns findings from this member's own measurements.
pub(super) fn own(node: &MemberContext) -> Found {
    let cluster = node.replica.cluster();
    let mut found = disk(cluster.measured().usual_write);
    found.extend(workers(node.coordinator.uplinks.progress()));
    if super::is_detached(node) {
        return found;
    }
    let members = cluster.members();
    found.extend(cluster.copies().into_iter().map(|c| copy(c, &members)));
    let all = cluster.paths();
    found.extend(all.iter().flat_map(|(name, all)| paths(name, all)));
    if node.coordinator.leads() {
        found.extend(silent_voters(&cluster.members(), &all));
    }
    found
}

fn workers(progress: Progress) -> Found {
    let text = "the member's workers make no progress, so peers get no answers: the member gives \
        its gateways up as soon as another member can take them";
    let stalled = progress
        .is_stalled
        .then(|| (Subject::Workers, Severity::Error, text.to_owned()));
    let wait = progress.cpu_wait;
    let severity = if wait >= STARVED {
        Severity::Warning
    } else {
        Severity::Info
    };
    let text = format!(
        "the member's host is overloaded: packets and handshakes wait {} ms for a CPU",
        wait.as_millis()
    );
    let busy = (wait >= BUSY).then_some((Subject::Cpu, severity, text));
    stalled.into_iter().chain(busy).collect()
}

fn copy(
    (member, kind): (String, CopyKind),
    members: &[MemberStatus],
) -> (Subject, Severity, String) {
    let mut voters = members.iter().filter(|m| m.voter);
    let is_needed = voters.clone().count() <= 2 && voters.any(|m| m.name == member);
    let text = match kind {
        CopyKind::Restored if is_needed => format!(
            "the disk of {member} was restored from a copy, and no majority exists without it, so it cannot rejoin: stop all members, and run `evergate recover` on this one"
        ),
        CopyKind::Restored => format!(
            "the disk of {member} was restored from a copy: it does not count for the majority until it is started again and has rejoined"
        ),
        CopyKind::Clone => format!(
            "a clone of {member} asks to join with its certificate, and is refused: stop the \
             clone"
        ),
    };
    (Subject::Quorum, Severity::Warning, text)
}

fn disk(write: Duration) -> Found {
    let severity = match write {
        _ if write >= HUNG_WRITE => Severity::Warning,
        _ if write >= SLOW_WRITE => Severity::Info,
        _ => return Vec::new(),
    };
    let text = format!(
        "a write to the member's Raft log takes {} ms: handshakes wait for a few of them, and a \
         takeover for up to ten",
        write.as_millis()
    );
    vec![(Subject::Disk, severity, text)]
}

pub(super) fn is_down(path: &PathStatus) -> bool {
    path.down_for.is_some_and(|silence| silence >= SILENCE)
}

/// A member that answers on no path is reported as such, not here.
fn paths(member: &str, all: &[PathStatus]) -> Found {
    let finding = |path: &PathStatus| {
        let address = &path.address;
        if is_down(path) {
            let text =
                format!("the member's path to {member} at {address} is down: another path is used");
            return Some((Subject::Network, Severity::Warning, text));
        }
        let millis = path.round_trip.filter(|time| *time >= FAR)?.as_millis();
        let text = format!("a round trip to {member} at {address} takes {millis} ms");
        Some((Subject::Network, Severity::Info, text))
    };
    let is_reached = !all.iter().all(is_down);
    all.iter()
        .filter(|_| is_reached)
        .filter_map(finding)
        .collect()
}

/// The text of the finding on a voter that acknowledges nothing.
pub(super) fn silent_voter(name: &str) -> String {
    format!(
        "{name} runs, but acknowledges nothing, so it does not count for the majority: look at its disk and its log"
    )
}

/// Finds the voters that can be reached, but acknowledge nothing to this leader.
fn silent_voters(members: &[MemberStatus], paths: &BTreeMap<String, Vec<PathStatus>>) -> Found {
    let answers = |path: &PathStatus| path.down_for.is_none();
    let is_reached = |name| paths.get(name).is_some_and(|all| all.iter().any(answers));
    let silent = members.iter().filter(|m| {
        m.voter && is_reached(&m.name) && m.acknowledged.is_none_or(|ago| ago >= SILENCE)
    });
    let finding = |m: &MemberStatus| (Subject::Quorum, Severity::Warning, silent_voter(&m.name));
    silent.map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(round_trip_ms: u64, down_seconds: Option<u64>) -> PathStatus {
        PathStatus {
            address: "a:1".into(),
            round_trip: Some(Duration::from_millis(round_trip_ms)),
            down_for: down_seconds.map(Duration::from_secs),
        }
    }

    fn severities(found: &Found) -> Vec<Severity> {
        found.iter().map(|(_, severity, _)| *severity).collect()
    }

    #[test]
    fn a_path_is_reported_if_it_is_long_or_the_only_one_that_is_down() {
        let said = |all: &[PathStatus]| severities(&paths("m2", all));
        assert_eq!(said(&[path(1, None), path(1, Some(1))]), []);
        assert_eq!(
            said(&[path(80, None), path(1, Some(2))]),
            [Severity::Info, Severity::Warning]
        );
        assert_eq!(said(&[path(80, Some(9)), path(1, Some(9))]), []);
    }

    #[test]
    fn a_voter_that_is_reached_must_acknowledge() {
        let said = |acknowledged: Option<u64>, down| {
            let member = MemberStatus {
                keys: Vec::new(),
                id: 2,
                name: "m2".into(),
                address: "a:1".into(),
                voter: true,
                leader: false,
                acknowledged: acknowledged.map(Duration::from_secs),
                next_index: None,
                lag: None,
            };
            silent_voters(&[member], &[("m2".into(), vec![path(1, down)])].into()).len()
        };
        assert_eq!(
            [Some(0), Some(52), None].map(|ago| said(ago, None)),
            [0, 1, 1]
        );
        assert_eq!(said(Some(52), Some(52)), 0);
    }
}
