//! Rules that derive findings from the members' reports. No I/O.

mod redundancy;
#[cfg(test)]
mod tests;

pub(super) use redundancy::single_points_of_failure;

use super::own::truncated;
use crate::subject::Subject;
use evergate_api::AdminError;
use evergate_cluster::raft::MemberStatus;
use evergate_config::review::age;
use evergate_member::cluster::ADVICE;
use evergate_model::UnixMillis;
use evergate_proto::{
    admin::{Finding, Severity},
    forward::Examination,
};
use evergate_state::{KeyId, MemberCapabilities, State};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum clock skew. Beyond it, entries and lifetimes get wrong times.
const CLOCKS_MS: u64 = 5_000;

/// Maximum replication lag. A member further behind needs more entries than are kept in memory.
const BEHIND: u64 = 1_000;

/// A disk with less than 1/N free is reported as nearly full: it must hold a log and two snapshots.
const LEAST_FREE: u64 = 10;

/// A member's report or the reason it is missing, and the local time of the report in milliseconds.
pub(super) struct MemberReport {
    pub(super) report: Result<Examination, AdminError>,
    pub(super) local_ms: u64,
}

/// A virtual gateway and its owner.
struct OwnedGateway {
    name: String,
    owner: Option<String>,
    addresses: Vec<String>,
    /// Those of the addresses that all members hold.
    shared: Vec<String>,
}

/// Input to the rules: the members' reports and the replicated state.
pub(super) struct ClusterFacts {
    asked: String,
    voters: BTreeSet<String>,
    /// Voters that lost their state and are catching up as a learner with a new node ID.
    returning: BTreeSet<String>,
    /// Members that gave up their vote in a planned stop.
    stopped: BTreeSet<String>,
    /// The reports. An arbiter that answers has none.
    members: BTreeMap<String, MemberReport>,
    gateways: Vec<OwnedGateway>,
    draining: Vec<String>,
    /// The members of each zone.
    zones: BTreeMap<String, BTreeSet<String>>,
    abilities: BTreeMap<String, MemberCapabilities>,
    first_keys: BTreeMap<String, KeyId>,
    /// Whether the queried member has no connections to the others, because its log has failed.
    pub(super) is_detached: bool,
    /// The members that the queried member reaches on more than one path.
    pub(super) on_two_paths: BTreeSet<String>,
    /// The gateways whose owners go on forwarding without a majority.
    pub(super) watches_for_successor: BTreeSet<String>,
    /// Whether the other gateways go on while half of the voters are in touch with their owners.
    pub(super) relies_on_promises: bool,
    /// Cluster-wide findings, with their subjects.
    pub(super) shared: Vec<(Subject, Severity, String)>,
}

impl ClusterFacts {
    pub(super) fn new(
        asked: &str,
        state: &State,
        members: &[MemberStatus],
        seen: BTreeMap<String, MemberReport>,
    ) -> Self {
        let policy = state.policy();
        let gateways = policy.gateways.iter().map(|g| {
            let owner = state.gateway(g.id).and_then(|g| g.owner.as_ref());
            let addresses = g.outer.iter().chain(&g.inner);
            let shared = g.outer.iter().filter(|_| g.shared);
            OwnedGateway {
                name: policy.gateway_name(g.id).to_owned(),
                owner: owner.map(|o| o.member.clone()),
                addresses: addresses.map(|a| a.addr().to_string()).collect(),
                shared: shared.map(|a| a.addr().to_string()).collect(),
            }
        });
        let known = || {
            state
                .members()
                .map(|(name, member)| (name.to_owned(), member))
        };
        let first = |name: &str| state.keys_of(name)?.has.first().copied();
        let mut zones: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for member in members {
            let zone = state.placement(&member.name).zone;
            if !zone.is_empty() {
                zones.entry(zone).or_default().insert(member.name.clone());
            }
        }
        Self {
            zones,
            asked: asked.to_owned(),
            voters: members
                .iter()
                .filter(|m| m.voter)
                .map(|m| m.name.clone())
                .collect(),
            stopped: members
                .iter()
                .filter(|m| !m.voter && state.has_stopped(&m.name))
                .map(|m| m.name.clone())
                .collect(),
            returning: members
                .iter()
                .filter(|m| !m.voter && members.iter().any(|v| v.voter && v.name == m.name))
                .map(|m| m.name.clone())
                .collect(),
            members: seen,
            gateways: gateways.collect(),
            draining: known()
                .filter(|(_, m)| m.draining)
                .map(|(name, _)| name)
                .collect(),
            abilities: known().map(|(name, m)| (name, m.capabilities)).collect(),
            first_keys: known()
                .filter_map(|(name, _)| Some((name.clone(), first(&name)?)))
                .collect(),
            is_detached: false,
            on_two_paths: BTreeSet::new(),
            watches_for_successor: BTreeSet::new(),
            relies_on_promises: false,
            shared: Vec::new(),
        }
    }

    /// Returns the members that replied.
    pub(super) fn answered(&self) -> Vec<String> {
        self.examined().map(|(name, _)| name.to_owned()).collect()
    }

    /// Returns the arbiters that can be reached: the voters without a report, good or bad.
    fn arbiters(&self) -> impl Iterator<Item = &str> {
        let voters = self.voters.iter().map(String::as_str);
        voters.filter(|name| !self.members.contains_key(*name))
    }

    /// Returns the reports of the members that replied.
    pub(super) fn examined(&self) -> impl Iterator<Item = (&str, &Examination)> {
        let all = self.members.iter();
        all.filter_map(|(name, seen)| Some((name.as_str(), seen.report.as_ref().ok()?)))
    }
}

/// Returns all findings, most severe first.
pub(super) fn judge(facts: &ClusterFacts) -> Vec<Finding> {
    let mut found = FindingList(Vec::new());
    failures(facts, &mut found);
    // What a detached member knows of the others is out of date.
    if !facts.is_detached {
        quorum(facts, &mut found);
        isolation(facts, &mut found);
        addresses(facts, &mut found);
        without_sibling(facts, &mut found);
        redundancy::single_failures(facts, &mut found);
    }
    clocks(facts, &mut found);
    leases(facts, &mut found);
    replication(facts, &mut found);
    kernels(facts, &mut found);
    disks(facts, &mut found);
    certificates(facts, &mut found);
    differences(facts, &mut found);
    shared_settings(facts, &mut found);
    reported(facts, &mut found);
    found.0.sort_by_key(|f| std::cmp::Reverse(f.severity));
    found.0
}

struct FindingList(Vec<Finding>);

impl FindingList {
    fn add(&mut self, severity: Severity, member: &str, subject: Subject, text: String) {
        self.0.push(Finding {
            member: member.to_owned(),
            ..subject.finding(severity, text)
        });
    }
}

fn failures(facts: &ClusterFacts, found: &mut FindingList) {
    for (name, report) in facts.examined().filter(|(_, r)| !r.failure.is_empty()) {
        // A sole member reports no lease.
        let text = match report.remaining_ms == Some(0) || facts.voters.len() == 1 {
            true => format!(
                "the member commits nothing, and only established tunnels go on: {}",
                report.failure
            ),
            false => format!("the member has stopped serving: {}", report.failure),
        };
        found.add(Severity::Error, name, Subject::Failure, text);
    }
    if facts.is_detached && facts.voters.iter().any(|voter| *voter != facts.asked) {
        let text = "after its failure the member cannot examine the other members: ask one of them";
        found.add(Severity::Info, &facts.asked, Subject::Failure, text.into());
    }
}

/// Warns that the view of an isolated member may be wrong, if the other members could form a
/// quorum.
fn isolation(facts: &ClusterFacts, found: &mut FindingList) {
    if facts.voters.len() > 2 && facts.examined().count() + facts.arbiters().count() == 1 {
        let text = "the member reaches no other member: if they run, this member is isolated, and \
            they may serve without it. Ask one of them before any recovery";
        found.add(
            Severity::Warning,
            &facts.asked,
            Subject::Network,
            text.into(),
        );
    }
}

fn quorum(facts: &ClusterFacts, found: &mut FindingList) {
    let silent = |name: &&String| {
        let unheard = facts.members.get(*name).is_some_and(|s| s.report.is_err());
        unheard || facts.returning.contains(*name)
    };
    let voters = facts.voters.len();
    let lost = facts.voters.iter().filter(silent).count();
    let bears = (voters.max(1) - 1) / 2;
    for (name, seen) in &facts.members {
        let Err(why) = &seen.report else { continue };
        if facts.stopped.contains(name) {
            let text = "the member was stopped, and has handed over its vote until it returns";
            found.add(Severity::Warning, name, Subject::Quorum, text.into());
            continue;
        }
        let role = if facts.voters.contains(name) {
            "voter"
        } else {
            "learner"
        };
        found.add(
            Severity::Error,
            name,
            Subject::Quorum,
            format!("the member does not answer ({role}): {why}"),
        );
    }
    for name in &facts.returning {
        let text = "the member lost its state and is catching up: it does not vote yet".to_owned();
        found.add(Severity::Warning, name, Subject::Quorum, text);
    }
    if lost > bears {
        found.add(
            Severity::Error,
            &facts.asked,
            Subject::Quorum,
            format!(
                "{lost} of {voters} voters do not answer: only gateways in holdover forward, and no tunnel is set up, rekeyed or taken over until {} more are back: {ADVICE}",
                lost - bears
            ),
        );
    } else if lost == bears && lost > 0 {
        found.add(
            Severity::Warning,
            &facts.asked,
            Subject::Quorum,
            format!("{lost} of {voters} voters do not answer: one more failure loses the quorum"),
        );
    }
    if voters > 1 && voters.is_multiple_of(2) {
        found.add(
            Severity::Info,
            &facts.asked,
            Subject::Quorum,
            format!(
                "there are {voters} voters: they tolerate no more failures than a cluster of {} does",
                voters - 1
            ),
        );
    }
    for (name, report) in facts.examined() {
        if report.leader.is_empty() {
            found.add(
                Severity::Error,
                name,
                Subject::Quorum,
                "the member knows no leader".into(),
            );
        }
    }
    let leaders: BTreeSet<&str> = facts
        .examined()
        .map(|(_, report)| report.leader.as_str())
        .collect();
    let leaders: Vec<&str> = leaders.into_iter().filter(|l| !l.is_empty()).collect();
    if leaders.len() > 1 {
        let text = format!("members disagree about the leader: {}", leaders.join(", "));
        found.add(Severity::Warning, &facts.asked, Subject::Quorum, text);
    }
}

fn clocks(facts: &ClusterFacts, found: &mut FindingList) {
    for (name, seen) in &facts.members {
        let Ok(report) = &seen.report else { continue };
        let apart = report.unix_ms.abs_diff(seen.local_ms);
        if apart > CLOCKS_MS {
            let way = if report.unix_ms > seen.local_ms {
                "ahead of"
            } else {
                "behind"
            };
            found.add(
                Severity::Warning,
                name,
                Subject::Clock,
                format!(
                    "the member's clock is {}.{} s {way} that of {}: this affects certificate \
                     validation",
                    apart / 1000,
                    apart % 1000 / 100,
                    facts.asked
                ),
            );
        }
    }
}

fn leases(facts: &ClusterFacts, found: &mut FindingList) {
    let leases: BTreeSet<u64> = facts.examined().map(|(_, r)| r.lease_ms).collect();
    if leases.len() > 1 {
        let each = facts
            .examined()
            .map(|(name, r)| format!("{name} {} ms", r.lease_ms));
        let text = format!(
            "members have different leases ({}): a takeover may wait for the longest, and an election may outlast the shortest",
            each.collect::<Vec<_>>().join(", ")
        );
        found.add(Severity::Warning, "", Subject::Lease, text);
    }
    for (name, report) in facts.examined() {
        let Some(remaining) = report.remaining_ms else {
            continue;
        };
        let lease = report
            .lease_ms
            .min(report.own_lease_limit_ms.unwrap_or(u64::MAX));
        if remaining == 0 {
            found.add(
                Severity::Error,
                name,
                Subject::Lease,
                "the member has no lease for a gateway that it serves: that gateway sends \
                 nothing unless it is in holdover; the event holdover-ended says why a holdover \
                 is over"
                    .into(),
            );
        } else if remaining * 3 < lease {
            found.add(
                Severity::Warning,
                name,
                Subject::Lease,
                format!(
                    "the member's lease of {lease} ms has only {remaining} ms left: renewals are \
                     late, because a host or the network between members is slow"
                ),
            );
        }
    }
}

fn replication(facts: &ClusterFacts, found: &mut FindingList) {
    let most = facts
        .examined()
        .map(|(_, report)| report.applied)
        .max()
        .unwrap_or(0);
    for (name, report) in facts.examined() {
        let behind = most - report.applied;
        if behind > BEHIND {
            let text = format!("the member is {behind} log entries behind");
            found.add(Severity::Warning, name, Subject::Replication, text);
        }
    }
}

fn addresses(facts: &ClusterFacts, found: &mut FindingList) {
    for gateway in &facts.gateways {
        let name = &gateway.name;
        let owner = gateway.owner.as_deref();
        match owner {
            None => found.add(
                Severity::Error,
                "",
                Subject::Gateway,
                format!("gateway {name} has no owner"),
            ),
            Some(owner) if facts.members.get(owner).is_none_or(|s| s.report.is_err()) => {
                let text = format!("gateway {name} is owned by {owner}, which does not answer");
                found.add(Severity::Error, owner, Subject::Gateway, text);
            }
            Some(_) => {}
        }
        for address in &gateway.addresses {
            let has = |report: &Examination| report.addresses.contains(address);
            let holders: Vec<&str> = facts
                .examined()
                .filter(|(_, report)| has(report))
                .map(|(name, _)| name)
                .collect();
            let others: Vec<&str> = holders
                .iter()
                .copied()
                .filter(|h| Some(*h) != owner && !gateway.shared.contains(address))
                .collect();
            if !others.is_empty() {
                found.add(
                    Severity::Error,
                    others[0],
                    Subject::Address,
                    format!(
                        "{address} of gateway {name} is on interfaces of {}, but the gateway is owned by {}",
                        others.join(", "),
                        owner.unwrap_or("nobody")
                    ),
                );
            } else if owner.is_some_and(|o| facts.members.get(o).is_some_and(|s| s.report.is_ok()))
                && holders.iter().all(|h| Some(*h) != owner)
            {
                let text = format!(
                    "{address} of gateway {name} is missing from the interfaces of its owner"
                );
                found.add(
                    Severity::Error,
                    owner.unwrap_or_default(),
                    Subject::Address,
                    text,
                );
            }
        }
    }
}

/// Reports members that attract the packets of a shared address, and have to relay them all.
fn without_sibling(facts: &ClusterFacts, found: &mut FindingList) {
    for (name, report) in facts.examined() {
        let only_relays = |address: &&String| {
            let siblings = facts.gateways.iter().filter(|g| g.shared.contains(address));
            let owners: Vec<Option<&str>> = siblings.map(|g| g.owner.as_deref()).collect();
            !owners.is_empty() && !owners.contains(&Some(name))
        };
        if let Some(address) = report.addresses.iter().find(only_relays) {
            let text = format!(
                "the member holds the shared address {address}, but owns none of its gateways, and \
                 relays all its packets: add a gateway with that address, or `ctl move` one here"
            );
            found.add(Severity::Info, name, Subject::Relay, text);
        }
    }
}

/// Reports interference by other programs, and the policy's effects on the members' hosts.
fn kernels(facts: &ClusterFacts, found: &mut FindingList) {
    for (name, report) in facts.examined() {
        for failure in &report.kernel {
            found.add(Severity::Error, name, Subject::Kernel, failure.clone());
        }
        for what in &report.cut_off {
            found.add(Severity::Info, name, Subject::Network, what.clone());
        }
    }
}

/// Adds the members' own findings and the cluster-wide ones.
fn reported(facts: &ClusterFacts, found: &mut FindingList) {
    for (name, report) in facts.examined() {
        found.0.extend(report.findings.iter().map(|f| Finding {
            member: name.to_owned(),
            ..f.clone()
        }));
    }
    let mut by_subject: BTreeMap<Subject, Vec<(Severity, String)>> = BTreeMap::new();
    for (subject, severity, text) in &facts.shared {
        let all = by_subject.entry(*subject).or_default();
        all.push((*severity, text.clone()));
    }
    for (subject, all) in by_subject {
        for (severity, text) in truncated(all) {
            found.add(severity, "", subject, text);
        }
    }
}

fn disks(facts: &ClusterFacts, found: &mut FindingList) {
    for (name, report) in facts.examined() {
        if let Some(text) = nearly_full((report.free_bytes, report.total_bytes)) {
            found.add(Severity::Warning, name, Subject::Disk, text);
        }
    }
}

/// Describes a disk that is nearly full, given its free and total bytes.
pub(super) fn nearly_full((free, total): (u64, u64)) -> Option<String> {
    (free < total / LEAST_FREE).then(|| {
        format!(
            "the disk with the member's state has {} MiB left: a member whose disk is full \
             commits nothing",
            free >> 20
        )
    })
}

fn certificates(facts: &ClusterFacts, found: &mut FindingList) {
    for (name, report) in facts.examined() {
        let period = [report.certificate_begins_ms, report.certificate_ends_ms].map(UnixMillis);
        let aged = age(period.into(), UnixMillis(report.unix_ms));
        let Some((severity, when)) = aged.filter(|_| report.certificate_ends_ms != 0) else {
            continue;
        };
        let severity = crate::subject::severity(severity);
        let text = format!(
            "the member's certificate {when}: new connections to other members need a valid \
                 one"
        );
        found.add(severity, name, Subject::Certificate, text);
    }
}

/// Reports the settings that a replaced host might lose (invariant 17). A value may hold a secret,
/// so none is shown.
fn shared_settings(facts: &ClusterFacts, found: &mut FindingList) {
    let files = facts
        .examined()
        .filter_map(|(name, report)| Some((name, &report.shared_settings.as_ref()?.values)));
    let files = Vec::from_iter(files);
    for key in BTreeSet::from_iter(files.iter().flat_map(|(_, values)| values.keys())) {
        let mut by_value = BTreeMap::<_, Vec<&str>>::new();
        for (name, values) in &files {
            by_value.entry(values.get(key)).or_default().push(name);
        }
        if by_value.len() > 1 {
            let sides = Vec::from_iter(by_value.values().map(|names| names.join(", ")));
            let text = format!(
                "{key} differs between the files of {}: a new host gets it only from the member that admits it",
                sides.join(" and of ")
            );
            found.add(Severity::Info, "", Subject::File, text);
        }
    }
}

/// Reports differences between members.
fn differences(facts: &ClusterFacts, found: &mut FindingList) {
    let lacks = [
        (MemberCapabilities::IMPLICIT_IV, "ciphers with implicit IVs"),
        (MemberCapabilities::TRANSPORT_MODE, "transport mode"),
        (MemberCapabilities::IPTFS, "IP-TFS"),
        (MemberCapabilities::TCP, "TCP encapsulation"),
    ];
    for (name, abilities) in &facts.abilities {
        for (ability, what) in lacks {
            if !abilities.has(ability) {
                let text = format!(
                    "the member's data plane does not support {what}: no member negotiates \
                         that"
                );
                found.add(Severity::Info, name, Subject::Abilities, text);
            }
        }
    }
    let keys: BTreeSet<KeyId> = facts.first_keys.values().copied().collect();
    if keys.len() > 1 {
        let text = "members differ in their first cluster key: a rotation is in progress or was left unfinished (ctl keys)".to_owned();
        found.add(Severity::Warning, "", Subject::Keys, text);
    }
    for name in &facts.draining {
        found.add(
            Severity::Info,
            name,
            Subject::Placement,
            "the member is drained: it gets no gateways".into(),
        );
    }
}
