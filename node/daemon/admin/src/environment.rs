//! The parts of the process and of its host that the API reads or changes.

use crate::{OwnFile, host};
use evergate_ike::policy::Policy;
use evergate_member::privileges::Privileges;
use evergate_monitor::Monitor;
use evergate_process::logging::LogFilter;
use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

/// The environment of a member that runs on a real machine.
pub struct HostEnvironment {
    /// The member's configuration file.
    pub file: Option<Arc<OwnFile>>,
    /// The tunnel device.
    pub tun: String,
    /// The table of protected routes; also the priority of the rule that selects it.
    pub route_table: u32,
    /// Whether all packets out of the tunnel device are masqueraded.
    pub masquerade: bool,
    /// The filter of the member's log.
    pub log_filter: Arc<LogFilter>,
    /// Counts the lines that the member's log has dropped.
    pub dropped_lines: fn() -> u64,
    /// The privileges that the process has kept.
    pub privileges: Arc<Privileges>,
    /// The monitor of this host, which the API runs.
    pub monitor: Arc<Monitor>,
}

impl HostEnvironment {
    /// Describes the destinations whose routing the policy changes.
    pub(crate) fn reached_otherwise(
        &self,
        policy: &Policy,
        members: &BTreeSet<IpAddr>,
    ) -> Vec<String> {
        host::reached_otherwise(policy, members, (self.tun.as_str(), self.route_table))
    }
}
