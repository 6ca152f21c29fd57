//! Metrics of the faults that a member survives.

use super::writer::MetricWriter;
use evergate_cluster::raft::CopyKind;
use evergate_member::cluster::MemberContext;
use std::{fmt, time::Duration};

pub(super) fn write(writer: &mut MetricWriter<'_>, member: &MemberContext) -> fmt::Result {
    let copies = member.coordinator.cluster.copies();
    let copies = copies.iter().map(|(name, kind)| {
        let kind = match kind {
            CopyKind::Restored => "restored",
            CopyKind::Clone => "clone",
        };
        ([("member", &name[..]), ("kind", kind)], 1_u32)
    });
    let help = "A member with a restored disk or a clone; reported by the leader that found it.";
    writer.gauges("member_copy", help, copies)?;
    let calendar = member.gateways.parts.local.clock.calendar();
    let help = "The system time, by which the member judges certificates; Unix time.";
    writer.gauge(
        "system_time_seconds",
        help,
        Duration::from_millis(calendar.0).as_secs_f64(),
    )?;
    let uplinks = &member.coordinator.uplinks;
    let progress = uplinks.progress();
    let help = "Whether the workers of a cluster member make no progress.";
    writer.gauge("workers_stalled", help, u32::from(progress.is_stalled))?;
    let help = "Time that an ordinary thread of a cluster member waits for a CPU.";
    writer.gauge("cpu_wait_seconds", help, progress.cpu_wait.as_secs_f64())?;
    let help = "Links, routes and next hops of gateways that do not work on this member.";
    writer.gauge("uplink_faults", help, uplinks.faults().len() as u64)
}
