//! Metrics of the faults that a member outlives.

use super::sheet::Sheet;
use evergate_member::running::RunningMember;
use std::fmt;

pub(super) fn write(sheet: &mut Sheet<'_>, member: &RunningMember) -> fmt::Result {
    let uplinks = &member.coordinator.uplinks;
    let help = "Links, routes and next hops of gateways that do not work on this member.";
    sheet.gauge("uplink_faults", help, uplinks.faults().len() as u64)
}
