//! Subjects of findings.

use evergate_proto::admin::{Finding, Severity};

/// The subject of a finding. Each is listed in the table in docs/operations/troubleshooting.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Quorum,
    Failure,
    Redundancy,
    Workers,
    Cpu,
    Clock,
    Lease,
    Replication,
    Gateway,
    Address,
    Kernel,
    Network,
    Link,
    Routing,
    Filter,
    Forwarding,
    Names,
    Firewall,
    Tunnel,
    Packets,
    Pool,
    Policy,
    Revocation,
    Radius,
    Program,
    Privileges,
    File,
    Disk,
    Certificate,
    Abilities,
    Version,
    Keys,
    Placement,
}

impl Subject {
    /// Returns the display label.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Quorum => "quorum",
            Self::Failure => "failure",
            Self::Redundancy => "redundancy",
            Self::Workers => "workers",
            Self::Cpu => "cpu",
            Self::Clock => "clock",
            Self::Lease => "lease",
            Self::Replication => "replication",
            Self::Gateway => "gateway",
            Self::Address => "address",
            Self::Kernel => "kernel",
            Self::Network => "network",
            Self::Link => "link",
            Self::Routing => "routing",
            Self::Filter => "rp_filter",
            Self::Forwarding => "forwarding",
            Self::Names => "names",
            Self::Firewall => "firewall",
            Self::Tunnel => "tunnel",
            Self::Packets => "packets",
            Self::Pool => "pool",
            Self::Policy => "policy",
            Self::Revocation => "revocation",
            Self::Radius => "radius",
            Self::Program => "updown",
            Self::Privileges => "privileges",
            Self::File => "file",
            Self::Disk => "disk",
            Self::Certificate => "certificate",
            Self::Abilities => "abilities",
            Self::Version => "version",
            Self::Keys => "keys",
            Self::Placement => "placement",
        }
    }

    /// Creates a finding on this subject. The collector fills in the member.
    pub(crate) fn finding(self, severity: Severity, text: String) -> Finding {
        Finding {
            severity: severity.into(),
            member: String::new(),
            subject: self.label().to_owned(),
            text,
        }
    }
}

/// Converts a policy review severity to its API type.
pub(crate) fn severity(found: evergate_config::Severity) -> Severity {
    match found {
        evergate_config::Severity::Error => Severity::Error,
        evergate_config::Severity::Warning => Severity::Warning,
    }
}
