//! The counters that a member keeps anyway: traffic, drops, failures and redirects.

use super::writer::MetricWriter;
use evergate_dataplane::{ThreadLoad, WorkerLoad};
use evergate_member::cluster::MemberContext;
use std::{fmt, sync::atomic::Ordering, time::Duration};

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

/// The load of the data plane's workers.
fn workers(writer: &mut MetricWriter<'_>, workers: &[WorkerLoad]) -> fmt::Result {
    let inbound = Vec::from_iter(workers.iter().map(|worker| worker.inbound));
    let outbound = Vec::from_iter(workers.iter().map(|worker| worker.outbound));
    let mut busy = Vec::new();
    let mut stages = Vec::new();
    for (direction, threads) in [("in", inbound), ("out", outbound)] {
        for (worker, thread) in threads.iter().enumerate() {
            let labels = [
                ("worker", worker.to_string()),
                ("direction", direction.to_owned()),
            ];
            busy.push((labels, thread.busy));
        }
        let sum = |time: fn(&ThreadLoad) -> Duration| threads.iter().map(time).sum::<Duration>();
        for (stage, time) in [
            ("read", sum(|thread| thread.read)),
            ("cipher", sum(|thread| thread.cipher)),
            ("write", sum(|thread| thread.write)),
        ] {
            stages.push(([("direction", direction), ("stage", stage)], time));
        }
    }
    let help = "Time for which a worker of the data plane did not wait for packets.";
    writer.times("worker_busy_seconds", help, busy)?;
    let help = "CPU time that saturated workers and their helpers spent on each stage.";
    writer.times("spread_seconds", help, stages)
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
    workers(writer, &totals.workers)?;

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
