//! Recent packet drops. Totals since startup say little about the present.

use super::Doctor;
use crate::history::SAMPLING_PERIOD;
use evergate_dataplane::Drops;
use evergate_member::cluster::MemberContext;
use evergate_proto::admin::Severity;
use evergate_sync::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::{Instant, MissedTickBehavior, interval};

/// Minimum number of drops worth reporting.
const MANY: u64 = 5;

/// The packets of a routing daemon without a session, for BGP and BFD, in the time of a report.
const ATTEMPTS: u64 = 30;

/// Drop reasons that affect legitimate traffic, with their usual causes.
const REASONS: [(&str, &str); 7] = [
    (
        "no_child",
        "no Child SA matches the packets: check local_ts and remote_ts at both ends, set \
         pass_other_traffic if the packets are to travel in the clear, and look \
         for a source NAT rule (masquerade) that applies before the tunnel; a masqueraded pool \
         keeps its addresses towards a site, whose child needs it in local_ts or snat; the \
         kernel's data plane also needs the packets routed to the gateway's owner",
    ),
    (
        "selector_mismatch",
        "peers send packets outside their Child SA's traffic selectors: check their selectors, and look for source NAT (masquerade) there",
    ),
    (
        "member_port",
        "the packets come out of a tunnel and go to a member's cluster, API, metrics or health \
         port: if that is intended, see management_from in [dataplane]",
    ),
    (
        "link_local",
        "the packets come out of a tunnel and go to a link-local or cloud metadata address: if \
         that is intended, see allow_link_local in [dataplane]",
    ),
    (
        "send_failed",
        "the kernel refuses to send the packets: check the firewall, the route to the peer, and \
         whether the link is slower than the traffic",
    ),
    (
        "overrun",
        "the packets arrive faster than they are processed: the CPUs are overloaded",
    ),
    (
        "relay_full",
        "the packets arrive faster than they can be relayed to their owner: route them to the \
         owner, or check the network between the members",
    ),
];

type DropCounts = BTreeMap<&'static str, u64>;

/// Earlier samples of the data plane's counters, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Dropped(Mutex<[DropCounts; 2]>);

fn counts(drops: &Drops) -> DropCounts {
    drops.iter().map(|(r, count)| (r.label(), count)).collect()
}

/// Samples the data plane's counters, and the history, until cancelled.
pub(crate) async fn remember(doctor: Arc<Doctor>, node: Arc<MemberContext>) {
    let mut period = interval(SAMPLING_PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        period.tick().await;
        let totals = node.gateways.parts.plane.totals();
        doctor.dropped.note(counts(&totals.drops));
        doctor
            .saturated
            .note(Instant::now(), totals.workers.clone());
        let received = node.gateways.relay_counts().received;
        doctor.relayed.note(received, &totals);
        doctor
            .history
            .sample(&node, totals.bytes_in, totals.bytes_out);
        doctor.history.exchange(&node).await;
    }
}

impl Dropped {
    fn note(&self, now: DropCounts) {
        let mut seen = self.0.lock();
        seen.swap(0, 1);
        seen[1] = now;
    }

    /// Describes recent drops. `idle` is the number of addresses of tunnel interfaces whose SAs may
    /// be on another member. A routing daemon keeps trying to reach its neighbour from those.
    pub(super) fn lately(&self, drops: &Drops, idle: usize) -> Vec<(Severity, String)> {
        self.since(&counts(drops), idle as u64)
    }

    fn since(&self, now: &DropCounts, idle: u64) -> Vec<(Severity, String)> {
        let seen = self.0.lock();
        let of = |counts: &DropCounts, reason: &str| counts.get(reason).copied().unwrap_or(0);
        let said = REASONS.iter().filter_map(|(reason, advice)| {
            let more = of(now, reason).saturating_sub(of(&seen[0], reason));
            let text =
                format!("{more} packets were dropped in the last seconds ({reason}): {advice}");
            let expected = if *reason == "no_child" {
                idle * ATTEMPTS
            } else {
                0
            };
            (more >= MANY + expected).then_some((Severity::Warning, text))
        });
        said.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_dropped_just_now_counts() {
        let dropped = Dropped::default();
        let counts = |n| DropCounts::from([("no_child", n), ("replay", n)]);
        for n in [70, 90] {
            dropped.note(counts(n));
        }
        assert_eq!(dropped.since(&counts(74), 0), []);
        let said = dropped.since(&counts(95), 0);
        assert!(
            said.len() == 1 && said[0].1.starts_with("25 packets"),
            "{said:?}"
        );
        assert_eq!(dropped.since(&counts(95), 1), []);
        dropped.note(counts(95));
        dropped.note(counts(95));
        assert_eq!(dropped.since(&counts(96), 0), []);
    }
}
