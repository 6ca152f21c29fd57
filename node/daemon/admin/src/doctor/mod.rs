//! `evergate ctl doctor`: diagnoses the cluster. Each member examines itself, one collects the
//! reports, and [`rules`] evaluates them. The policy and the replicated state are the same
//! everywhere, so only the queried member checks those.

mod dropped;
mod lease;
mod next_start;
mod own;
mod progress;
mod relayed;
mod replicated;
mod revocation;
mod rules;
mod saturated;
pub(crate) mod topology;
mod waiting;

pub(crate) use dropped::{Dropped, remember};
pub(crate) use relayed::Relayed;
pub(crate) use saturated::Saturated;
pub(crate) use waiting::diagnose_start;

use crate::{
    HostEnvironment,
    observed::ClusterView,
    subject::{Subject, severity},
    upgrade::Upgrade,
};
use evergate_api::AdminError;
use evergate_changes::faults_of;
use evergate_cluster::raft::MemberStatus;
use evergate_config::review;
use evergate_gateway::clock::calendar;
use evergate_member::{
    cluster::MemberContext,
    running::RunningMember,
    waiting::{PortState, port_state},
};
use evergate_monitor::Monitor;
use evergate_oidc::Providers;
use evergate_proto::{
    admin::{DiagnoseResponse, Finding, Severity},
    forward::{
        CallRequest, Examination, SharedSettings, call_reply::Result as Answer, call_request::Call,
    },
};
use evergate_tasks::Task;
use futures::future::{join_all, join5};
use nix::{ifaddrs::getifaddrs, sys::statvfs::statvfs};
use rules::{ClusterFacts, MemberReport};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
    sync::Arc,
    time::Duration,
};

/// Timeout for another member's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Per-member state kept for diagnosis.
#[derive(Default)]
pub(crate) struct Doctor {
    /// The host environment, if the member runs on a real machine.
    pub(crate) environment: Option<HostEnvironment>,
    /// The TLS settings of the API, if it is served over TCP.
    pub(crate) tls: Option<Arc<crate::access::ApiTls>>,
    /// What this member observes of its traffic.
    pub(crate) monitor: Arc<Monitor>,
    /// The portal's connections to this member.
    pub(crate) portal: crate::access::console::Slots,
    /// Drop counters from a few seconds ago.
    pub(crate) dropped: Dropped,
    /// The workers' times from a few seconds ago.
    pub(crate) saturated: Saturated,
    /// For how long many packets have been relayed to this member.
    pub(crate) relayed: Relayed,
    /// The cluster's recent traffic and takeovers.
    pub(crate) history: crate::history::History,
}

/// The findings about the member's file, and the settings that a new member would get from it.
async fn of_file(
    node: &Arc<RunningMember>,
    doctor: &Doctor,
) -> (Vec<Finding>, Option<SharedSettings>) {
    let Some(file) = doctor.environment.as_ref().and_then(|e| e.file.as_ref()) else {
        return (Vec::new(), None);
    };
    let reading = file.reading().await;
    let settings = reading.iter().flatten().next().map(|file| SharedSettings {
        values: file.config.inherited.values().collect(),
    });
    let node = Arc::clone(node);
    let check = move || next_start::findings(&node, reading.as_ref());
    let found = Task::contained("start-checks").spawn_blocking(check).await;
    (found.unwrap_or_default(), settings)
}

/// Runs this member's self-checks.
pub(crate) async fn examine(node: &Arc<RunningMember>, doctor: &Arc<Doctor>) -> Examination {
    let (mut findings, (of_start, shared_settings)) =
        tokio::join!(own::findings(node, doctor), of_file(node, doctor));
    findings.extend(of_start);
    let cluster = node.replica.cluster();
    let leader = cluster.leader().borrow().clone();
    let (lease, remaining) = node.coordinator.headroom(&node.gateways);
    let (delay, observed) = node.coordinator.renewal_delay();
    let (free, total) = space(&node.state_dir);
    Examination {
        unix_ms: unix_ms(node),
        leader: leader.map(|l| l.name).unwrap_or_default(),
        applied: node.replica.applied(),
        lease_ms: millis(lease),
        remaining_ms: remaining.map(millis),
        own_lease_limit_ms: node.coordinator.own_lease_limit().map(millis),
        renewal_delay_ms: millis(delay),
        observed_seconds: observed.as_secs(),
        addresses: gateway_addresses(node)
            .iter()
            .map(ToString::to_string)
            .collect(),
        free_bytes: free,
        total_bytes: total,
        failure: failure(node),
        certificate_begins_ms: node
            .coordinator
            .certificates
            .load()
            .own
            .map_or(0, |own| own.0.0),
        certificate_ends_ms: node
            .coordinator
            .certificates
            .load()
            .own
            .map_or(0, |own| own.1.0),
        kernel: node.drift.failures(),
        cut_off: cut_off(node, doctor),
        shared_settings,
        findings,
    }
}

/// Queries all members and returns the findings.
pub(crate) async fn diagnose(
    node: &Arc<RunningMember>,
    doctor: &Arc<Doctor>,
    providers: &Providers,
) -> DiagnoseResponse {
    let members = node.replica.cluster().members();
    let is_detached = is_detached(node);
    let reachable = members
        .iter()
        .filter(|m| !m.is_arbiter())
        .filter(|m| !is_detached || m.name == node.name);
    let asked = reachable.map(|member| async {
        let report = if member.name == node.name {
            Ok(examine(node, doctor).await)
        } else {
            ask(node, member).await
        };
        // A member reads its clock at the end of its examination, however long that takes.
        let here = unix_ms(node);
        (
            member.name.clone(),
            MemberReport {
                report,
                local_ms: here,
            },
        )
    });
    let commit = progress::test_commit(node);
    let upgrade = Upgrade::survey(node);
    let view = ClusterView::gather(node, &doctor.monitor);
    let (seen, shared, commit, upgrade, view) = join5(
        join_all(asked),
        shared(node, providers),
        commit,
        upgrade,
        view,
    )
    .await;
    let seen = seen.into_iter().chain(silent_arbiters(node)).collect();
    let mut facts = cluster_facts(node, &members, seen);
    facts.shared = [
        shared,
        commit,
        progress::single_path(node),
        upgrade.findings(),
    ]
    .concat();
    let members = facts.answered();
    let mut findings = [observed(&view), rules::judge(&facts)].concat();
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    DiagnoseResponse {
        findings,
        traffic: Some(view.summary()),
        unexamined: view.unexamined(),
        backup_age_ms: crate::backup::age(node).map(millis),
        lease: lease::advice(&facts.examined().collect::<Vec<_>>()),
        members,
    }
}

/// The members' conditions as findings. Those of the whole cluster have rules with more details.
fn observed(view: &ClusterView) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (member, observed) in &view.members {
        for condition in &observed.conditions {
            let text = condition.alert.clone().unwrap_or_default().text;
            let finding = match condition.outage {
                true => Subject::Traffic.finding(Severity::Error, text),
                false => Subject::Alert.finding(Severity::Warning, text),
            };
            findings.push(Finding {
                member: member.clone(),
                remedy: condition.remedy.clone(),
                ..finding
            });
        }
    }
    findings
}

/// Combines the members' reports with what this member knows of the cluster.
fn cluster_facts(
    node: &MemberContext,
    members: &[MemberStatus],
    seen: BTreeMap<String, MemberReport>,
) -> ClusterFacts {
    let mut facts = node
        .replica
        .read(|state| ClusterFacts::new(&node.name, state, members, seen));
    facts.is_detached = is_detached(node);
    facts.on_two_paths = progress::on_two_paths(node);
    let policy = node.gateways.parts.policy.load_full();
    let watches_for_successor = policy
        .gateways
        .iter()
        .filter(|g| node.coordinator.watches_for_successor(g));
    facts.watches_for_successor = watches_for_successor.map(|g| g.name.clone()).collect();
    facts.relies_on_promises = node.coordinator.holds_over();
    facts
}

/// An arbiter answers no diagnosis call, so it has a report only if no path to it answers.
fn silent_arbiters(node: &MemberContext) -> impl Iterator<Item = (String, MemberReport)> {
    let cluster = node.replica.cluster();
    let paths = cluster.paths();
    let is_silent = move |name: &String| {
        paths
            .get(name)
            .is_some_and(|all| all.iter().all(progress::is_down))
    };
    let arbiters = cluster.members().into_iter().filter(|m| m.is_arbiter());
    arbiters.map(|m| m.name).filter(is_silent).map(move |name| {
        let report = Err(AdminError::Unavailable(
            "no path to this arbiter works: it is stopped or cut off, or its disk is full or has failed".into(),
        ));
        (
            name,
            MemberReport {
                report,
                local_ms: unix_ms(node),
            },
        )
    })
}

/// Returns the findings from the policy and the replicated state, with their subjects.
async fn shared(
    node: &Arc<RunningMember>,
    providers: &Providers,
) -> Vec<(Subject, Severity, String)> {
    let policy = node.replica.read(|state| Arc::clone(state.policy()));
    let found = replicated::failures(node, providers).await.into_iter();
    let found = found.map(|(subject, text)| (subject, Severity::Warning, text));
    let reviewed = Task::contained("policy-review")
        .spawn_blocking(move || (faults_of(&policy), review::policy(&policy, calendar())))
        .await;
    let (faults, concerns) = reviewed.unwrap_or_default();
    let faults = faults.into_iter().map(|f| (Severity::Error, f.text));
    let concerns = concerns.into_iter().map(|c| (severity(c.severity), c.text));
    let concerns = faults.chain(concerns);
    let concerns = concerns.map(|(severity, text)| (Subject::Policy, severity, text));
    let of_acme = crate::acme::findings(node).into_iter();
    let of_acme = of_acme.map(|(severity, text)| (Subject::Certificate, severity, text));
    concerns.chain(found).chain(of_acme).collect()
}

async fn ask(node: &RunningMember, member: &MemberStatus) -> Result<Examination, AdminError> {
    let request = CallRequest {
        call: Some(Call::Examine(evergate_proto::forward::ExamineRequest {})),
    };
    let cluster = node.replica.cluster();
    match cluster.forward(&member.name, request, REPLY_TIMEOUT).await {
        Ok(reply) => match reply.result {
            Some(Answer::Examination(report)) => Ok(report),
            Some(Answer::Refusal(refusal)) => Err(refusal.into()),
            _ => Err(crate::forward::unexpected_reply("it")),
        },
        Err(error) => {
            let cause = silence(port_state(&member.address).await);
            Err(AdminError::Unavailable(format!("{cause} ({error})")))
        }
    }
}

/// Explains why a member does not answer.
fn silence(port: PortState) -> &'static str {
    match port {
        PortState::Unreachable => {
            "the member's host is down, the network to it is cut, or its disk is full or has \
             failed"
        }
        PortState::Closed => {
            "the host is up, but the member was stopped, has crashed, or has a failed disk"
        }
        PortState::Open => {
            "the member's process exists, but is starting, hangs, or refuses this member"
        }
    }
}

/// Networks on links of this host that are reached through tunnels only.
fn cut_off(node: &RunningMember, doctor: &Doctor) -> Vec<String> {
    let here = doctor.environment.as_ref();
    let said =
        here.map(|h| h.reached_otherwise(&node.gateways.parts.policy.load(), &BTreeSet::new()));
    said.unwrap_or_default()
}

/// Whether this member's Raft has ended, and with it the connections to the other members.
fn is_detached(node: &MemberContext) -> bool {
    node.replica.failed().borrow().is_some()
}

/// Returns the reason this member stopped serving.
fn failure(node: &MemberContext) -> String {
    let log = node.replica.failed().borrow().clone();
    match log {
        Some(reason) => reason.to_string(),
        None if node.health.has_failed() => {
            "the event `passive` in the member's log has the reason".into()
        }
        None => String::new(),
    }
}

/// The addresses of virtual gateways that are on interfaces of this host.
fn gateway_addresses(node: &RunningMember) -> BTreeSet<IpAddr> {
    let policy = node.gateways.parts.policy.load();
    let all = policy
        .gateways
        .iter()
        .flat_map(|g| g.outer.iter().chain(&g.inner));
    let wanted: BTreeSet<IpAddr> = all.map(|a| a.addr()).collect();
    let Ok(interfaces) = getifaddrs() else {
        return BTreeSet::new();
    };
    let ip = |address: nix::sys::socket::SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
    };
    let here = interfaces.filter_map(|i| i.address.and_then(ip));
    here.filter(|address| wanted.contains(address)).collect()
}

/// Free and total bytes of the disk with the log; zero if that is not known.
fn space(state_dir: &Path) -> (u64, u64) {
    let Ok(disk) = statvfs(state_dir) else {
        return (0, 0);
    };
    let block = disk.fragment_size();
    (disk.blocks_available() * block, disk.blocks() * block)
}

fn unix_ms(node: &MemberContext) -> u64 {
    node.clock.calendar().0
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
