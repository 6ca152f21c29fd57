//! The counters that a member keeps anyway: traffic, drops, failures and redirects.

use super::writer::MetricWriter;
use evergate_member::cluster::MemberContext;
use std::{fmt, sync::atomic::Ordering};

/// The packets of each interface that is configured for the fast path.
fn fast_path(writer: &mut MetricWriter<'_>, member: &MemberContext) -> fmt::Result {
    let all = member.gateways.parts.plane.fast_path();
    let mut series = Vec::new();
    for status in &all {
        let interface = ("interface", status.interface.as_str());
        for (side, counts) in [("outer", status.outer), ("inner", status.inner)] {
            for (direction, count) in ["in", "out"].into_iter().zip(counts) {
                series.push(([interface, ("side", side), ("direction", direction)], count));
            }
        }
    }
    let help = "Packets that an interface received (in) or sent (out) on the fast path.";
    writer.counters("fast_path_packets", help, series)
}

pub(super) fn write(writer: &mut MetricWriter<'_>, member: &MemberContext) -> fmt::Result {
    let parts = &member.gateways.parts;
    let totals = parts.plane.totals();
    let both = |inbound, outbound| {
        [
            ([("direction", "in")], inbound),
            ([("direction", "out")], outbound),
        ]
    };
    let help = "Inner packets that came out of tunnels (in) or went into them (out).";
    writer.counters(
        "esp_packets",
        help,
        both(totals.packets_in, totals.packets_out),
    )?;
    let help = "Bytes of those packets.";
    writer.counters("esp_bytes", help, both(totals.bytes_in, totals.bytes_out))?;
    let help = "IKE messages received and sent.";
    writer.counters("ike_messages", help, both(totals.ike_in, totals.ike_out))?;
    let help = "Open TCP connections with peers.";
    writer.gauge("tcp_connections", help, totals.tcp_connections)?;
    let help = "Child SAs of other members that are ready for a takeover.";
    writer.gauge("preinstalled_child_sas", help, totals.preinstalled)?;
    fast_path(writer, member)?;

    let by_reason = |(reason, n)| ([("reason", reason)], n);
    let drops = totals.drops.iter().map(|(reason, n)| (reason.label(), n));
    let help = "Packets that the data plane dropped, by reason.";
    writer.counters("packet_drops", help, drops.map(by_reason))?;
    let help = "IKE messages that were dropped, by reason.";
    writer.counters(
        "ike_drops",
        help,
        parts.admission.drops.all().map(by_reason),
    )?;
    let failures = parts.events.failures.counts();
    let failures = failures.map(|(reason, n)| (reason.label(), n));
    let help = "IKE exchanges that failed, by reason; unauthenticated peers included.";
    writer.counters("ike_failures", help, failures.map(by_reason))?;

    let redirects = &parts.admission.redirects;
    let by_place = |(place, n)| ([("place", place)], n);
    let help = "Redirects sent to peers, by the exchange that carried them.";
    writer.counters(
        "redirects_sent",
        help,
        redirects.sent.nonzero().map(by_place),
    )?;
    let help = "Redirects followed, by the exchange that carried them.";
    writer.counters(
        "redirects_followed",
        help,
        redirects.followed.nonzero().map(by_place),
    )?;
    writer.counter(
        "reservation_extensions",
        "Times that a Child SA was granted more sequence numbers.",
        parts.events.extensions.load(Ordering::Relaxed),
    )
}
