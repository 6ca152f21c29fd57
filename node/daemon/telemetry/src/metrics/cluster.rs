//! Metrics of a member's part in its cluster: health, Raft, gateways and leases.

use super::writer::{MetricWriter, NO_LABELS};
use evergate_ike::policy::Policy;
use evergate_member::running::RunningMember;
use evergate_model::GatewayId;
use evergate_ownership::paths::PathStatus;
use evergate_state::State;
use std::{fmt, time::Duration};

/// The minimum time without an answer after which the leader reports a member as unreachable.
const SILENCE: Duration = Duration::from_secs(1);

pub(super) fn write(
    writer: &mut MetricWriter<'_>,
    member: &RunningMember,
    policy: &Policy,
) -> fmt::Result {
    let parts = &member.gateways.parts;
    let about = [
        ("member", &member.name[..]),
        ("version", env!("CARGO_PKG_VERSION")),
        ("data_plane", parts.plane.capabilities().name),
    ];
    writer.gauges(
        "build_info",
        "The member and its release; always 1.",
        [(about, 1)],
    )?;
    let uptime = Duration::from_millis(parts.local.clock.uptime_millis());
    writer.gauge(
        "uptime_seconds",
        "Time since the process started.",
        uptime.as_secs_f64(),
    )?;
    let help = "Whether the member may serve; 0 once its log or data plane has failed.";
    writer.gauge("healthy", help, u32::from(!member.health.has_failed()))?;
    let help = "The version of the policy that this member has applied.";
    writer.gauge(
        "policy_version",
        help,
        member.replica.read(State::policy_version),
    )?;
    raft(writer, member)?;
    measured(writer, member)?;
    super::faults::write(writer, member)?;
    gateways(writer, member, policy)
}

fn raft(writer: &mut MetricWriter<'_>, member: &RunningMember) -> fmt::Result {
    let coordinator = &member.coordinator;
    let stats = member.replica.stats();
    let has_majority = u32::from(coordinator.quorum.lost_for().is_none());
    writer.gauge(
        "has_majority",
        "Whether the member is in touch with a majority.",
        has_majority,
    )?;
    writer.gauge(
        "raft_leader",
        "Whether the member leads.",
        u32::from(coordinator.leads()),
    )?;
    writer.gauge(
        "raft_applied_index",
        "The last log entry that was applied.",
        stats.applied,
    )?;
    writer.counter(
        "raft_snapshots",
        "Snapshots that were written.",
        stats.snapshots,
    )?;
    writer.histograms(
        "commit_duration_seconds",
        "Time from a proposal of this member until it is durable and applied here.",
        [(NO_LABELS, member.replica.latencies())],
    )?;
    // Only the leader knows how the others are doing.
    let mut others = coordinator.cluster.members();
    others.retain(|other| coordinator.leads() && !other.leader);
    // A member that is being replaced has two nodes of one name, and the voter counts.
    others.sort_by(|a, b| (&a.name, b.voter).cmp(&(&b.name, a.voter)));
    others.dedup_by(|a, b| a.name == b.name);
    let silence = coordinator.headroom(&member.gateways).0.max(SILENCE);
    let reachable = others.iter().map(|other| {
        let heard = other.acknowledged.is_some_and(|ago| ago < silence);
        ([("member", &other.name[..])], u32::from(heard))
    });
    let help = "Whether another member answers the leader; reported by the leader.";
    writer.gauges("raft_member_reachable", help, reachable)?;
    let lags = others.iter();
    let lags = lags.filter_map(|other| Some(([("member", &other.name[..])], other.lag?)));
    let help = "Log entries that another member lacks; reported by the leader.";
    writer.gauges("raft_replication_lag_entries", help, lags)
}

fn measured(writer: &mut MetricWriter<'_>, member: &RunningMember) -> fmt::Result {
    let cluster = &member.coordinator.cluster;
    let help = "Duration of a durable write to the log, or of one that has not ended.";
    let write = cluster.measured().usual_write.as_secs_f64();
    writer.gauge("disk_write_seconds", help, write)?;
    let all = cluster.paths();
    let paths = || {
        all.iter().flat_map(|(name, paths)| {
            let labelled = paths.iter();
            labelled.map(|path| {
                (
                    [("member", &name[..]), ("address", &path.address[..])],
                    path,
                )
            })
        })
    };
    let is_up = |path: &PathStatus| path.down_for.is_none_or(|silence| silence < SILENCE);
    let up = paths().map(|(labels, path)| (labels, u32::from(is_up(path))));
    writer.gauges(
        "path_up",
        "Whether another member answers at an address.",
        up,
    )?;
    let times = paths().filter_map(|(labels, path)| Some((labels, path.round_trip?.as_secs_f64())));
    let help = "Round-trip time to another member at an address.";
    writer.gauges("path_round_trip_seconds", help, times)
}

fn gateways(writer: &mut MetricWriter<'_>, member: &RunningMember, policy: &Policy) -> fmt::Result {
    let coordinator = &member.coordinator;
    let ids = policy.gateway_ids();
    let labels = |id: GatewayId| [("gateway", policy.gateway_name(id))];
    let is_served = |id| {
        member
            .gateways
            .get(id)
            .is_some_and(|s| member.gateways.is_served(&s))
    };
    writer.gauges(
        "gateway_served",
        "Whether this member serves a virtual gateway, with a valid lease.",
        ids.iter()
            .map(|id| (labels(*id), u32::from(is_served(*id)))),
    )?;
    let epoch = |id| member.replica.read(|state| state.epoch(id));
    let help = "The epoch of a virtual gateway, which grows with each change of owner.";
    writer.gauges(
        "gateway_epoch",
        help,
        ids.iter().map(|id| (labels(*id), epoch(*id))),
    )?;
    let established = |id| member.replica.read(|state| state.established(id));
    let help = "Established IKE SAs of a virtual gateway.";
    writer.gauges(
        "gateway_ike_sas",
        help,
        ids.iter().map(|id| (labels(*id), established(*id))),
    )?;
    // The lease of a sole member never ends.
    let shared = !coordinator.is_alone();
    let lease = shared.then(|| coordinator.headroom(&member.gateways).0.as_secs_f64());
    let help = "The duration of a lease.";
    writer.gauges(
        "lease_duration_seconds",
        help,
        lease.map(|lease| (NO_LABELS, lease)),
    )?;
    let own = ids.iter().filter(|_| shared).filter_map(|id| {
        let left = coordinator.lease_left(*id, member.gateways.get(*id)?.epoch);
        Some((labels(*id), left.as_secs_f64()))
    });
    let help = "Time left of this member's lease for a virtual gateway.";
    writer.gauges("lease_headroom_seconds", help, own)?;
    let in_holdover = ids.iter().filter(|_| shared).map(|id| {
        let service = member.gateways.get(*id);
        (
            labels(*id),
            u32::from(service.is_some_and(|s| coordinator.is_in_holdover(&s))),
        )
    });
    let help = "Whether this member forwards for a virtual gateway without a lease.";
    writer.gauges("gateway_holdover", help, in_holdover)?;
    let failures = member.route_hook_failures();
    let hooks_up = ids.iter().map(|id| {
        let is_failing = failures.contains_key(policy.gateway_name(*id));
        (labels(*id), u32::from(!is_failing))
    });
    let help = "Whether this member's route hook for a virtual gateway succeeds, if there is one.";
    writer.gauges("route_hook_up", help, hooks_up)?;
    let phases = coordinator.timeline.durations();
    writer.histograms(
        "takeover_phase_duration_seconds",
        "Duration of the phases of takeovers and handovers that this member performed.",
        phases.map(|(phase, took)| ([("phase", phase.label())], took)),
    )
}
