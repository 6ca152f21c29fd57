//! Metrics of the packets that members relay to each other, and of the SAs that follow them.

use super::writer::MetricWriter;
use evergate_member::cluster::MemberContext;
use std::fmt;

pub(super) fn write(writer: &mut MetricWriter<'_>, member: &MemberContext) -> fmt::Result {
    let gateways = &member.gateways;
    let counts = gateways.relay_counts();
    let directions = [("sent", counts.sent), ("received", counts.received)];
    let packets = directions.into_iter().flat_map(|(direction, packets)| {
        let kinds = [
            ("esp", packets.esp),
            ("ike", packets.ike),
            ("protected", packets.protected),
            ("reply", packets.replies),
        ];
        kinds.map(|(kind, count)| ([("direction", direction), ("kind", kind)], count))
    });
    let help = "Packets relayed to and from other members.";
    writer.counters("relayed_packets", help, packets)?;
    let directory = gateways.parts.plane.directory();
    let detours = directory.map_or(0, |directory| directory.detours().len());
    let help = "Child SAs of this member whose packets arrive through another member.";
    writer.gauge("relayed_child_sas", help, detours)?;
    let help = "IKE SAs moved to the member at which their packets arrive.";
    writer.counter("sas_moved", help, gateways.moved_sas())
}
