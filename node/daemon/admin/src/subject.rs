//! Subjects of findings.

use evergate_proto::admin::{Finding, Severity};

/// Declares the subjects. The first sentence of each doc comment is the symptom, and the others
/// say what is wrong. The remedy follows the label.
macro_rules! subjects {
    ($($(#[doc = $doc:literal])+ $name:ident = $label:literal, $remedy:literal;)*) => {
        /// The subject of a finding.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Subject { $($(#[doc = $doc])+ $name,)* }

        impl Subject {
            /// Returns the display label.
            pub(crate) fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }

            /// Returns the remedy for the subject with this label; empty for an unknown label.
            pub(crate) fn remedy_of(label: &str) -> &'static str {
                match label { $($label => $remedy,)* _ => "" }
            }
        }

        #[test]
        fn the_reference_of_findings_is_current() {
            use evergate_catalog::{Table, prose};

            let mut table = Table::new(["finding", "what you see", "what is wrong", "what helps"]);
            for (label, doc) in [$(($label, concat!($($doc),+)),)*] {
                let (symptom, cause) = doc.split_once(". ").expect("a symptom and a cause");
                let remedy = Subject::remedy_of(label).to_owned();
                table.push([format!("`{label}`"), prose(symptom), prose(cause), remedy]);
            }
            table.assert_is_in("reference/diagnosis.md", "findings");
        }
    };
}

subjects! {
    /// Traffic that should pass does not. A member has [observed](../operate/monitoring.md) an
    /// outage, and an alert is raised.
    Traffic = "traffic", "The finding has its own remedy. `ctl trace` follows a single packet.";
    /// No symptom yet. An [alert](health.md#alerts) is raised that is no outage.
    Alert = "alert", "The finding has its own remedy.";
    /// Nobody could sign in after a takeover. The policy has a portal, and a standby runs none.
    Portal = "portal", "See `systemctl status evergate-portal` on that member.";
    /// Changes fail, or would fail after one more member failure. Members do not answer or have not
    /// started, or they disagree on the leader.
    Quorum = "quorum",
        "Start the members that are missing, or repair the network between members.";
    /// A member serves nothing. The member has stopped serving, for the reason given.
    Failure = "failure",
        "Remove the cause, and restart the member.";
    /// No symptom yet. The single failures, of a member, a zone or the network between members,
    /// that would stop established traffic now. The doctor assumes that all members have the
    /// `without_quorum` of the queried member. Switches, routers and power that members share are
    /// known to the doctor only as zones.
    Redundancy = "redundancy",
        "Run three voters in separate zones, with two networks between them.";
    /// Peers get no answers. The member's workers [make no
    /// progress](failover.md#when-a-member-makes-no-progress).
    Workers = "workers",
        "Look for a lack of CPU time or memory on the host, and restart the member.";
    /// Delays and lost packets. Other programs, or a CPU limit, keep the member waiting.
    Cpu = "cpu",
        "Give the member more CPU time, or move other programs off its host.";
    /// Certificates are refused by one member only. Clocks are more than five seconds apart.
    Clock = "clock",
        "Synchronise the clocks of all members by NTP.";
    /// Short interruptions. Leases are renewed late: the network between members, or a machine, is
    /// slow.
    Lease = "lease",
        "Restore the majority if it is lost. Otherwise remove the cause of the delay, or set the \
         lease that the doctor recommends.";
    /// Changes are slow, or would fail after one more member failure. A member lags behind the
    /// replicated log.
    Replication = "replication",
        "Check the disks of the members, and the network between them.";
    /// No symptom yet. After a takeover,
    /// [connections](failover.md#connections-through-a-firewall-or-nat) would break or learnt
    /// routes would be missing, for the reason given.
    Streaming = "streaming",
        "Remove the cause before the next takeover.";
    /// A gateway is unreachable. The gateway has no owner, or its owner does not answer.
    Gateway = "gateway",
        "Start the owner if it is down, or restore the majority so that another member can take over.";
    /// A gateway is unreachable. An address of the gateway is missing, or is on the wrong host.
    Address = "address",
        "Run the doctor again. If the finding stays, look for another program that \
         manages the address.";
    /// Repeated `kernel-restored` events. Another program keeps removing rules, routes, addresses
    /// or nf_tables tables, or they cannot be restored: see [failing
    /// closed](data-planes.md#routes-and-failing-closed).
    Kernel = "kernel",
        "Make the other program leave Evergate's rules, routes, addresses and tables alone.";
    /// On a client, names behind the tunnel are unknown. The host's resolver has refused the DNS
    /// servers that the peer has sent.
    Resolver = "resolver",
        "Install systemd-resolved and polkit, or set `resolver = \"none\"` in `[member]`.";
    /// Neighbouring hosts cannot reach the gateway. A `remote_ts` contains their network. Exempt it
    /// with a `mode = "pass"` child.
    Network = "network",
        "Repair or add the path between members, or exempt the neighbours' network from \
         the tunnel.";
    /// An address is unreachable. The link is down on the interface that has, or would get, the
    /// address. In a cluster also: a route to peers is missing, or its next hop does not answer
    /// ([when a link fails](failover.md#when-a-link-fails)).
    Link = "link",
        "Check the link, the route, and the host that is its next hop.";
    /// Protected packets do not reach the tunnel. Another routing rule (`ip rule`) precedes the
    /// member's.
    Routing = "routing",
        "Remove the other rule, or place it after the member's.";
    /// A peer's first message never arrives. The kernel drops the message because the reverse path
    /// differs: see [settings](service.md#the-system).
    Filter = "rp_filter",
        "Set rp_filter to 2 (loose) on the interface, or make the routes symmetric.";
    /// Only the gateway itself reaches the other side. IP forwarding is disabled.
    Forwarding = "forwarding",
        "Enable IP forwarding on the host.";
    /// A tunnel comes up manually, but not automatically. The name servers are behind the tunnel,
    /// so the peer's name may not resolve until it is up.
    Names = "names",
        "Use a name server outside the tunnel, or give the peer's address instead of its name.";
    /// New tunnels and connections fail, but existing ones work. The connection tracking table is
    /// full.
    Firewall = "firewall",
        "Raise net.netfilter.nf_conntrack_max.";
    /// A tunnel is down or incomplete. The peer that a connection names has failed in the last ten
    /// minutes, or grants only some networks. The finding says why: see [the usual
    /// causes](diagnosis.md#messages-of-failed-handshakes).
    Tunnel = "tunnel",
        "Check that the peer is reachable, and compare the settings of both ends.";
    /// A tunnel is up, but no traffic passes. Packets were dropped in the last few seconds, for the
    /// given [reason](events.md#drop-reasons). Check selectors, NAT rules
    /// and the firewall.
    Packets = "packets",
        "Capture the tunnel's packets to see which are dropped.";
    /// Throughput stays below that of the links, and packets are late or lost. A
    /// [worker](data-planes.md#workers-of-the-data-plane) of the data plane has no idle time.
    Worker = "worker", "The finding names the settings that would help.";
    /// Some peers lose packets, or get them late. Packets arrive at another member than their
    /// owner, and cannot be [relayed](scaling-out.md#what-to-watch), or many have been relayed for
    /// a minute. Or a member holds a shared address, and owns none of its gateways.
    Relay = "relay",
        "Route each peer's packets to its owner, or check the network between members.";
    /// New peers get no answer. A pool of virtual addresses is nearly used up.
    Pool = "pool",
        "Add addresses to the pool.";
    /// Some peers are refused, or get the wrong connection. The
    /// [policy](configuration.md#warnings) has a warning.
    Policy = "policy",
        "Correct the setting that the finding names, or confirm a version that is on trial.";
    /// Peers with certificates are rejected, or revoked ones accepted. A CRL has expired or cannot
    /// be fetched. Or the API has no CRL, cannot read it, or cannot replicate all of it.
    Revocation = "revocation",
        "Make a current CRL or the OCSP responder reachable from every member.";
    /// Logins get no answer, or sessions are not accounted. A [RADIUS](../people/radius.md) server
    /// does not answer this member, or the port for Disconnect and CoA requests is taken.
    Radius = "radius",
        "Check that the server is reachable, and knows this member's address and secret.";
    /// A firewall or route is not set after a takeover. The program is not on this member, cannot
    /// be run, or [may not be](updown.md#what-a-script-may-do).
    Program = "updown",
        "Install the program on every member, executable by the member's user.";
    /// A gateway is served, but gets no traffic. Its [route hook](route-hooks.md#a-route-hook)
    /// fails or hangs, or cannot be run on this member.
    RouteHook = "route-hook",
        "Run the hook by hand as the member's user, and correct it.";
    /// No symptom. The kernel or the container lacks Landlock or seccomp, so the member is [less
    /// confined](service.md#privileges). Landlock must be listed in
    /// `/sys/kernel/security/lsm`.
    Privileges = "privileges",
        "Enable Landlock and seccomp in the kernel or the container runtime.";
    /// No symptom yet. A restart would fail: the configuration, the cluster key or a TLS file is
    /// invalid, or the member's user cannot use it or a file of the state. Or a change of the
    /// configuration file is not in force: in a cluster, use `ctl config apply`. Or the members
    /// write a [shared setting](files.md#settings) differently.
    File = "file",
        "Correct the file or its permissions before the next restart.";
    /// A member stops serving. The disk with its state is nearly full, is slow, or hangs.
    Disk = "disk",
        "Free space on the disk, or move the member's state to a faster one.";
    /// Peers or members will soon fail to connect. A member's certificate, or the cluster CA's, has
    /// expired or will soon. Or an [ACME certificate](../sites/certificates.md#acme) cannot be
    /// ordered.
    Certificate = "certificate",
        "Renew the certificate, or remove the cause of the failed order.";
    /// No symptom yet. There is no [usable backup](../operate/backups.md#backing-up), or the last
    /// one is more than a week old.
    Backup = "backup", "Run `evergate ctl backup`, and see `systemctl status evergate-backup`.";
    /// No symptom, but an attacker can get in. A secret that a
    /// [compromised member](../operate/compromise.md) knows is still in use.
    Exposure = "exposure", "`ctl exposure` says how to replace each secret.";
    /// No symptom. The data planes of the members support different features.
    Abilities = "abilities",
        "Use the same data plane on all members.";
    /// No symptom. Members run different releases, or an [upgrade](../operate/upgrades.md) is not
    /// finalised.
    Version = "version",
        "Upgrade the remaining members, and finalise the upgrade.";
    /// No symptom. Members have different cluster keys, a key file is unusable, or a
    /// [rotation](../operate/keys.md#rotating-the-cluster-key) is not finished.
    Keys = "keys",
        "Give all members the same key files, or finish the rotation.";
    /// No symptom. A member is drained, so it gets no gateway that another can serve.
    Placement = "placement",
        "Undo the drain when the maintenance is over.";
}

impl Subject {
    /// Creates a finding on this subject. The collector fills in the member.
    pub(crate) fn finding(self, severity: Severity, text: String) -> Finding {
        Finding {
            severity: severity.into(),
            member: String::new(),
            subject: self.label().to_owned(),
            text,
            remedy: Self::remedy_of(self.label()).to_owned(),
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
