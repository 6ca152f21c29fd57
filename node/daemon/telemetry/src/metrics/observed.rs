//! What the member's monitor observes.

use super::writer::MetricWriter;
use evergate_member::cluster::MemberContext;
use evergate_monitor::{AlertKind, Monitor};
use evergate_proto::admin::TrafficState;
use std::fmt;

pub(super) fn write(
    writer: &mut MetricWriter<'_>,
    member: &MemberContext,
    monitor: &Monitor,
) -> fmt::Result {
    let observed = monitor.observed(member, &Default::default());
    let states = (0..).map_while(|number: i32| {
        let count = observed.tunnels.get(&number).copied().unwrap_or(0);
        Some((
            [("state", TrafficState::try_from(number).ok()?.label())],
            count,
        ))
    });
    writer.gauges(
        "tunnels_observed",
        "Tunnels of this member, by their observed state.",
        states,
    )?;
    let count = |name| {
        observed
            .conditions
            .iter()
            .flat_map(|c| &c.alert)
            .map(|alert| u32::from(alert.name == name))
            .sum::<u32>()
    };
    // No single member finds the other two.
    let own = AlertKind::ALL
        .iter()
        .filter(|kind| !matches!(kind, AlertKind::GatewayUnowned | AlertKind::NoMajority));
    writer.gauges(
        "alerts",
        "Alerts that this member raises, by name.",
        own.map(|kind| ([("name", kind.name())], count(kind.name()))),
    )
}
