//! A member's checks of itself, its host and its gateways. They need no comparison with other
//! members.

use super::{Doctor, saturated::Resources};
use crate::{
    host,
    subject::{Subject, severity},
};
use evergate_api::walk;
use evergate_config::review::age;
use evergate_gateway::clock::calendar;
use evergate_ike::{
    policy::{Connection, DhcpLease, Policy, TunnelInterface},
    record::Phase,
    sa::FailureReason,
};
use evergate_member::{privileges::Privileges, running::RunningMember, uplinks::UplinkFault};
use evergate_proto::admin::{Finding, Severity};
use evergate_state::State;
use evergate_tasks::Task;
use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Grace period for a configured tunnel to come up.
const TUNNEL_GRACE: Duration = Duration::from_secs(10);

/// Time for which a failure is taken as a sign that a peer still tries.
const RECENT_FAILURE: Duration = Duration::from_secs(600);

/// Time for which a refused move is reported. The SA repeats its report sooner, for as long as
/// packets come from the refused address.
const RECENT_MOVE: Duration = Duration::from_secs(75);

/// Timeout for fetching CRLs and probing RADIUS servers. Other members are waiting for this
/// member's full report.
const CRL_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of findings of one kind listed individually.
const MAX_PER_KIND: usize = 8;

/// Maximum number of peers sampled from existing SAs.
const PEERS: usize = 16;

/// Runs all local checks.
pub(super) async fn findings(node: &Arc<RunningMember>, doctor: &Arc<Doctor>) -> Vec<Finding> {
    let policy = node.gateways.parts.policy.load_full();
    let mut all = Vec::new();
    let mut add = |subject: Subject, found: Vec<(Severity, String)>| {
        all.extend(truncated(found).map(|(severity, text)| subject.finding(severity, text)));
    };
    add(Subject::Portal, without_portal(node, doctor, &policy));
    add(Subject::Tunnel, uncovered(node));
    let unconfirmed = doctor.monitor.unconfirmed_sites().into_iter();
    add(
        Subject::Tunnel,
        unconfirmed.map(|text| (Severity::Warning, text)).collect(),
    );
    add(Subject::Tunnel, without_child(node, &policy));
    add(Subject::Tunnel, without_address(node, &policy));
    add(Subject::Tunnel, refused(node, &policy));
    add(Subject::Tunnel, refused_moves(node));
    add(Subject::Packets, dropped(node, doctor, &policy));
    add(Subject::Worker, saturated(node, doctor));
    add(Subject::Packets, masquerading(doctor, &policy));
    add(Subject::Relay, super::relayed::findings(node, doctor));
    add(Subject::Certificate, authority(node));
    let exposed = crate::compromise::own_warning(node).map(|text| (Severity::Warning, text));
    add(Subject::Exposure, Vec::from_iter(exposed));
    let of_api = doctor.tls.iter().flat_map(|tls| tls.failures(node));
    add(
        Subject::Revocation,
        of_api.map(|text| (Severity::Warning, text)).collect(),
    );
    add(Subject::Kernel, leak_filter_failure(node));
    add(Subject::Network, open_interfaces(&policy));
    add(Subject::Kernel, fast_path_failures(node));
    let unused_dns = node
        .resolver
        .failure()
        .map(|text| (Severity::Warning, text));
    add(Subject::Resolver, Vec::from_iter(unused_dns));
    add(Subject::Link, uplinks(node));
    add(Subject::Streaming, not_streamed(node));
    let failing = node.route_hook_failures().into_values();
    let failing = failing.map(|text| (Severity::Error, text));
    add(Subject::RouteHook, failing.collect());
    add(Subject::Lease, holdovers(node, &policy));
    add(Subject::Lease, former_owners(node));
    add(Subject::Link, abstentions(node, &policy));
    let refusals = node.coordinator.realtime.refusals().into_iter();
    add(
        Subject::Lease,
        refusals.map(|text| (Severity::Warning, text)).collect(),
    );
    let radius = node
        .radius
        .failures(&policy, !node.gateways.all().is_empty(), CRL_TIMEOUT);
    let (crls, radius) = tokio::join!(
        super::revocation::findings(node, &policy, CRL_TIMEOUT),
        radius
    );
    add(Subject::Revocation, crls);
    let radius = radius.into_iter().map(|text| (Severity::Warning, text));
    add(Subject::Radius, radius.collect());
    add(Subject::File, lost_lines(doctor));
    let measured = super::progress::own(node).into_iter();
    all.extend(measured.map(|(subject, severity, text)| subject.finding(severity, text)));
    let here = (Arc::clone(node), Arc::clone(doctor));
    let found = Task::contained("host-checks")
        .spawn_blocking(move || on_host(&here.0, &here.1, &policy))
        .await;
    all.extend(found.unwrap_or_default());
    all
}

/// Notes the interfaces whose networks only routes protect. A private line needs that, so this is
/// no warning.
fn open_interfaces(policy: &Policy) -> Vec<(Severity, String)> {
    let has_networks = |i: &&TunnelInterface| !(i.routes.is_empty() && i.blackholes.is_empty());
    let open = policy.interfaces.iter().filter(|i| !i.exclusive);
    let note = |TunnelInterface { name, .. }: &TunnelInterface| {
        format!(
            "interface {name:?} has exclusive = false: its networks are accepted in the clear, and reached so if a program changes the routes; turn it on unless a private line leads there"
        )
    };
    let open = open.filter(has_networks);
    open.map(|one| (Severity::Info, note(one))).collect()
}

/// Notes the gateways for which `masquerade` of `[dataplane]` has no address that moves. A pod
/// behind a Service can do no better, so this is no warning.
fn masquerading(doctor: &Doctor, policy: &Policy) -> Vec<(Severity, String)> {
    if !doctor.environment.as_ref().is_some_and(|e| e.masquerade) {
        return Vec::new();
    }
    let gateways = policy.gateways.iter();
    let fixed = gateways.filter(|g| g.forwarded.is_some() || g.inner.is_empty());
    let note = |name: &String| {
        format!(
            "gateway {name:?} is forwarded or has no inner address: its peers are masqueraded with this member's own address, so a takeover ends their connections"
        )
    };
    fixed.map(|g| (Severity::Info, note(&g.name))).collect()
}

/// Truncates a list of findings and appends the number omitted.
pub(super) fn truncated(
    mut found: Vec<(Severity, String)>,
) -> impl Iterator<Item = (Severity, String)> {
    let more = found.len().saturating_sub(MAX_PER_KIND);
    found.truncate(MAX_PER_KIND);
    let rest = found.last().map(|(severity, _)| *severity);
    let rest = rest.filter(|_| more > 0);
    let rest = rest.map(|severity| (severity, format!("and {more} more like these")));
    found.into_iter().chain(rest)
}

/// Reports state that a successor would lack.
fn not_streamed(node: &RunningMember) -> Vec<(Severity, String)> {
    let all = node.streams.status().into_iter();
    let problems = all.flat_map(|(_, status)| status.problems);
    problems.map(|text| (Severity::Warning, text)).collect()
}

fn dropped(node: &RunningMember, doctor: &Doctor, policy: &Policy) -> Vec<(Severity, String)> {
    let is_standby = node.gateways.all().len() < policy.gateways.len();
    let idle = policy.interfaces.iter().filter(|_| is_standby);
    let drops = node.gateways.parts.plane.totals().drops;
    doctor
        .dropped
        .lately(&drops, idle.map(|i| i.addresses.len()).sum())
}

fn saturated(node: &RunningMember, doctor: &Doctor) -> Vec<(Severity, String)> {
    let plane = &node.gateways.parts.plane;
    let workers = plane.totals().workers;
    if workers.is_empty() {
        return Vec::new();
    }
    let resources = Resources {
        cpus: std::thread::available_parallelism().map_or(1, usize::from),
        has_fast_path: !plane.fast_path().is_empty(),
    };
    doctor.saturated.lately(Instant::now(), &workers, resources)
}

fn lost_lines(doctor: &Doctor) -> Vec<(Severity, String)> {
    let count = doctor
        .environment
        .as_ref()
        .map_or(0, |e| (e.dropped_lines)());
    let text = format!(
        "{count} lines of the member's log were dropped: the reader of its standard error hangs, \
         or has hung"
    );
    Vec::from_iter((count > 0).then_some((Severity::Warning, text)))
}

fn without_portal(
    node: &RunningMember,
    doctor: &Doctor,
    policy: &Policy,
) -> Vec<(Severity, String)> {
    let lacks = policy.access.portal.is_some()
        && doctor.portal.is_unused()
        && node.gateways.all().is_empty();
    let text = "no portal runs beside this member, so nobody could sign in after a takeover";
    Vec::from_iter(lacks.then(|| (Severity::Warning, text.to_owned())))
}

/// Reports tunnels that are configured to be up, but carry only some of their networks.
fn uncovered(node: &RunningMember) -> Vec<(Severity, String)> {
    let services = node.gateways.all();
    let all = services
        .iter()
        .flat_map(|s| s.initiator.incomplete.lasting(TUNNEL_GRACE));
    let failures = node.gateways.parts.events.failures.connections.all();
    all.map(|((connection, _), what)| {
        let cause = failures
            .iter()
            .find(|(name, last)| **name == *connection && last.text.contains(&what));
        let text = match cause {
            Some((_, last)) => format!("in connection {connection:?}, {}", last.text),
            None => format!(
                "in connection {connection:?}, {what}: the peer has refused or deleted them"
            ),
        };
        (Severity::Warning, text)
    })
    .collect()
}

/// Reports connections for any peer that have lately refused an authenticated one its Child SA.
fn without_child(node: &RunningMember, policy: &Policy) -> Vec<(Severity, String)> {
    let failures = node.gateways.parts.events.failures.connections.all();
    let lately = failures.into_iter().filter(|(name, last)| {
        [FailureReason::Selectors, FailureReason::NoChildProposal].contains(&last.reason)
            && last.at.elapsed() < RECENT_FAILURE
            && policy.connection(name).is_some_and(|c| !has_known_peer(c))
    });
    let said = lately.map(|(name, last)| {
        let seconds = last.at.elapsed().as_secs();
        let peer = last.peer.ip();
        let why = last.text;
        let text = format!(
            "the peer at {peer} authenticated for connection {name:?}, and was refused a Child SA {seconds} s ago: {why}"
        );
        (Severity::Warning, text)
    });
    said.collect()
}

/// Reports pools whose DHCP servers renew no leases, and peers that have lately got no address.
fn without_address(node: &RunningMember, policy: &Policy) -> Vec<(Severity, String)> {
    let mut found = Vec::new();
    for pool in policy.pools.iter().filter(|pool| pool.dhcp.is_some()) {
        let is_overdue = |lease: &&DhcpLease| lease.pool == pool.name && lease.is_overdue;
        let count = node
            .replica
            .read(|state| state.dhcp_leases().filter(is_overdue).count());
        let failures = node.gateways.parts.events.failures.connections.all();
        let is_refused = failures.into_iter().any(|(name, last)| {
            let uses_pool = policy
                .connection(&name)
                .is_some_and(|c| c.pools.contains(&pool.name));
            uses_pool
                && last.reason == FailureReason::NoAddress
                && last.at.elapsed() < RECENT_FAILURE
        });
        let what = match count {
            0 if !is_refused => continue,
            0 => "have lately given a peer no address".to_owned(),
            _ => format!("have not renewed {count} leases, whose tunnels end with them"),
        };
        let text = format!(
            "the DHCP servers of pool {:?} {what}: see dhcp-failed in the log",
            pool.name
        );
        found.push((Severity::Warning, text));
    }
    found
}

/// Whether a connection is for certain addresses, and not open to anybody.
fn has_known_peer(connection: &Connection) -> bool {
    !connection.remote_addrs.is_empty() || !connection.remote_names.is_empty()
}

/// Reports the gateways that forward without a lease.
fn holdovers(node: &RunningMember, policy: &Policy) -> Vec<(Severity, String)> {
    let found = policy.gateways.iter().filter_map(|gateway| {
        let service = node.gateways.get(gateway.id)?;
        let text = format!(
            "gateway {} is in holdover: established tunnels go on without a lease until their lifetimes or holdover_time end; do not restart this member before the majority is back",
            gateway.name
        );
        node.coordinator.is_in_holdover(&service).then_some((Severity::Error, text))
    });
    found.collect()
}

/// Reports the members that may still forward for the gateways that this member serves.
fn former_owners(node: &RunningMember) -> Vec<(Severity, String)> {
    let own: BTreeSet<_> = node.gateways.all().iter().map(|s| s.gateway).collect();
    let all = crate::unheard::former_owners(node, |gateway| own.contains(&gateway));
    let warn = |text| {
        format!(
            "{text}, also for peers that have lost their access: {}",
            crate::unheard::ADVICE
        )
    };
    all.into_iter()
        .map(|text| (Severity::Warning, warn(text)))
        .collect()
}

/// Reports the gateways that this member could not serve in place of an owner that is not heard.
fn abstentions(node: &RunningMember, policy: &Policy) -> Vec<(Severity, String)> {
    let say = |(id, why)| {
        let name = policy.gateway_name(id);
        let text =
            format!("the member leaves gateway {name} to a member that may be in holdover: {why}");
        (Severity::Error, text)
    };
    let mut all = node.coordinator.surveys.abstentions();
    // After a takeover, only the successor's verdict decides whether the gateway is served.
    let is_taken_over = |id| node.replica.read(|s| s.has_former_owner(id, s.clock()));
    all.retain(|(id, _)| node.gateways.get(*id).is_some() || !is_taken_over(*id));
    all.into_iter().map(say).collect()
}

/// Reports the uplink failures that keep gateways off this member. A link without carrier is found
/// with the host.
fn uplinks(node: &RunningMember) -> Vec<(Severity, String)> {
    let faults = node.coordinator.uplinks.faults().into_iter();
    let say = |fault: UplinkFault| {
        let severity = match fault {
            UplinkFault::NoCarrier(_) => return None,
            UplinkFault::NoLink(_) => Severity::Error,
            _ => Severity::Warning,
        };
        Some((
            severity,
            format!("{fault}: gateways move to members without this fault"),
        ))
    };
    faults.filter_map(say).collect()
}

/// Reports connections for a known peer that have no Child SA, because its attempts fail.
fn refused(node: &RunningMember, policy: &Policy) -> Vec<(Severity, String)> {
    let services = node.gateways.all();
    let missing = services.iter().flat_map(|s| s.initiator.down.all());
    let missing: BTreeSet<String> = missing.map(|lack| lack.target.0).collect();
    let failures = node.gateways.parts.events.failures.connections.all();
    let lasting = failures.into_iter().filter(|(name, last)| {
        // Anybody can fail at a connection that is open to all addresses.
        let has_peer = |c: &Connection| !c.remote_addrs.is_empty() && !c.disabled;
        let is_down = |state: &State| state.sas_for(name).all(|r| r.children().is_empty());
        last.at.elapsed() < RECENT_FAILURE
            && !missing.contains(name)
            && policy.connection(name).is_some_and(has_peer)
            && node.replica.read(is_down)
    });
    let said = lasting.map(|(name, last)| {
        let seconds = last.at.elapsed().as_secs();
        let peer = last.peer.ip();
        let why = last.text;
        let text =
            format!("connection {name:?} is down, and failed with {peer} {seconds} s ago: {why}");
        (Severity::Warning, text)
    });
    said.collect()
}

/// Reports SAs that still send to an address which their peer has left.
fn refused_moves(node: &RunningMember) -> Vec<(Severity, String)> {
    let failures = node.gateways.parts.events.failures.connections.all();
    let lasting = failures.into_iter().filter(|(name, last)| {
        let has_stayed = |state: &State| {
            state
                .sas_for(name)
                .any(|r| r.path.remote == last.peer && !r.children().is_empty())
        };
        last.is_refused_move && last.at.elapsed() < RECENT_MOVE && node.replica.read(has_stayed)
    });
    let said = lasting.map(|(name, last)| {
        let seconds = last.at.elapsed().as_secs();
        let text = format!("in connection {name:?}, {seconds} s ago {}", last.text);
        (Severity::Warning, text)
    });
    said.collect()
}

/// Warns of interfaces that are configured for the fast path and do not use it.
fn fast_path_failures(node: &RunningMember) -> Vec<(Severity, String)> {
    let all = node.gateways.parts.plane.fast_path().into_iter();
    let failures = all.filter_map(|status| {
        let name = status.interface;
        let why = status.failure?;
        let text = format!("packets on {name} do not take the fast path: {why}");
        Some((Severity::Warning, text))
    });
    failures.collect()
}

/// Warns if only routes keep protected packets from leaking.
fn leak_filter_failure(node: &RunningMember) -> Vec<(Severity, String)> {
    let say = |why: String| {
        let text = format!(
            "nf_tables cannot be used ({why}): only routes prevent cleartext leaks, and other programs may remove those; peers can reach the members' ports and link-local addresses"
        );
        (Severity::Warning, text)
    };
    node.gateways
        .parts
        .plane
        .leak_filter_failure()
        .map(say)
        .into_iter()
        .collect()
}

/// Checks the expiry of the CA that issues member certificates.
fn authority(node: &RunningMember) -> Vec<(Severity, String)> {
    let period = node.coordinator.certificates.load().authority;
    let found = period.and_then(|period| age(period, calendar()));
    let say = |(found, when)| {
        let text = format!(
            "a certificate in the member's ca file {when}: member certificates from that CA are \
             refused while it is invalid"
        );
        (severity(found), text)
    };
    found.map(say).into_iter().collect()
}

/// Reports limits that the kernel cannot enforce, keys that can reach swap, and hooks of the policy
/// that are not run.
fn confinement(privileges: &Privileges, policy: &Policy) -> Vec<Finding> {
    let mut children = policy.connections.iter().flat_map(|c| &c.children);
    let has_hooks = children.any(|child| child.updown.is_some());
    let refused = privileges.hook_refusal().filter(|_| has_hooks).map(|why| {
        let text = format!("the policy names updown programs, but none is run here: {why}");
        Subject::Program.finding(Severity::Warning, text)
    });
    let has_route_hooks = policy.gateways.iter().any(|g| g.hook.is_some());
    let unannounced = privileges.hook_refusal().filter(|_| has_route_hooks);
    let unannounced = unannounced.map(|why| {
        let text = format!("the policy names route hooks, but none is run here: {why}");
        Subject::RouteHook.finding(Severity::Error, text)
    });
    let swapped = evergate_host::swap::is_exposed().then(|| {
        "keys can reach this host's swap: deny swap to the member's control group, or restart the member with CAP_IPC_LOCK or an unlimited RLIMIT_MEMLOCK".to_owned()
    });
    let gaps = privileges.gaps().into_iter().chain(swapped);
    let gaps = gaps.map(|text| Subject::Privileges.finding(Severity::Warning, text));
    gaps.chain(refused).chain(unannounced).collect()
}

/// Inspects the host, which takes a while.
fn on_host(node: &RunningMember, doctor: &Doctor, policy: &Policy) -> Vec<Finding> {
    let Some(host_environment) = &doctor.environment else {
        return Vec::new();
    };
    let mut peers = host::peers(policy, |peer| {
        node.gateways.parts.plane.source_to(None, peer)
    });
    peers.extend(node.replica.read(|state| {
        let open = state
            .sas()
            .take(walk::PIECE)
            .filter(|r| matches!(r.phase, Phase::Established(_)));
        let ends = open.map(|r| (r.path.local.ip(), r.path.remote.ip()));
        let v4 = ends.filter(|(local, _)| local.is_ipv4());
        v4.take(PEERS).collect::<Vec<(IpAddr, IpAddr)>>()
    }));
    let peers: Vec<(IpAddr, IpAddr)> = peers.into_iter().collect();
    let tun = &host_environment.tun;
    let mut host = host::snapshot(
        policy,
        tun,
        &peers,
        &node.gateways.parts.protection.members(),
    );
    host.heed_priority(host_environment.route_table);
    let mut found = host::evaluate(&host, policy, tun);
    found.extend(confinement(&host_environment.privileges, policy));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_many_alike_the_first_are_told() {
        let all = |count: usize| -> Vec<(Severity, String)> {
            (0..count)
                .map(|n| (Severity::Error, n.to_string()))
                .collect()
        };
        assert_eq!(truncated(all(8)).count(), 8);
        let told: Vec<String> = truncated(all(20)).map(|(_, text)| text).collect();
        assert_eq!((told.len(), &told[8][..]), (9, "and 12 more like these"));
        assert_eq!(truncated(Vec::new()).count(), 0);
    }
}
