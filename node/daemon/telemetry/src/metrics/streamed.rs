//! Metrics of the state that is replicated outside the log.

use super::writer::MetricWriter;
use evergate_member::running::RunningMember;
use std::fmt;

pub(super) fn write(writer: &mut MetricWriter<'_>, member: &RunningMember) -> fmt::Result {
    let all = member.streams.status();
    let entries = all.iter().flat_map(|(kind, status)| {
        let roles = [("owned", status.owned), ("copy", status.copies)];
        roles.map(|(role, count)| ([("kind", kind.label()), ("role", role)], count as u64))
    });
    let help =
        "Streamed flows, routes and replay edges, of this member's gateways and the others'.";
    writer.gauges("streamed_entries", help, entries)?;
    let problems = all.iter();
    let problems = problems.map(|(kind, s)| ([("kind", kind.label())], s.problems.len() as u64));
    let help = "Reasons why flows or routes are not replicated in full.";
    writer.gauges("streamed_problems", help, problems)
}
