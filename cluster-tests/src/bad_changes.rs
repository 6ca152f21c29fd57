//! Changes of the policy that every entrance must refuse (invariant 18).
//!
//! The scenario `door` plays them through the door itself and through the API, and fails if a guard
//! or a call is missing. Drills play them through files, `ctl`, the console and Kubernetes.

/// The entries that the bad changes are at odds with.
pub const PRESENT: &str = "
[connections.acme]
proposals = ['aes128gcm16-prfsha256-x25519']
remote_addrs = ['198.51.100.76']
remote.id = 'acme.test'
children.net = { local_ts = ['10.10.2.0/24'], remote_ts = ['10.20.0.0/24'] }
[connections.staff]
pools = ['staff']
remote = { auth = 'eap-mschapv2', groups = ['staff'] }
children.net.local_ts = ['10.10.2.0/24']
[pools.staff]
addrs = '10.97.0.0/24'
dns = ['10.10.2.53']
[access.everybody]
everybody = true
to = ['10.10.2.128/25']
[users.dave]
addresses = ['10.97.0.7']
";

/// A new entry that must be refused, or new settings of a table without names.
#[derive(Debug)]
pub struct BadChange {
    /// The guard of the door that refuses it.
    pub guard: &'static str,
    /// The table.
    pub kind: &'static str,
    /// The name of the entry.
    pub name: &'static str,
    /// Dotted keys, and their values in TOML. No list has more than one item.
    pub settings: &'static [(&'static str, &'static str)],
    /// Further commands of `ctl` that make the same change.
    pub commands: &'static [&'static str],
    /// A part of the refusal.
    pub verdict: &'static str,
}

impl BadChange {
    /// The settings, as lines of TOML.
    #[must_use]
    pub fn lines(&self) -> String {
        let line = |(key, value): &(&str, &str)| [key, " = ", value, "\n"].concat();
        self.settings.iter().map(line).collect()
    }

    /// The entry, as a file has it.
    #[must_use]
    pub fn toml(&self) -> String {
        let table = format!("{}.{}", self.kind, self.name);
        format!("\n[{}]\n{}", table.trim_end_matches('.'), self.lines())
    }
}

/// One or more changes for each guard that needs nothing but the policy.
pub const BAD_CHANGES: &[BadChange] = &[
    BadChange {
        guard: "Overlap",
        kind: "connections",
        name: "globex",
        settings: &[
            ("remote.id", "'globex.test'"),
            ("children.net.local_ts", "['10.10.2.0/24']"),
            ("children.net.remote_ts", "['10.20.0.0/24']"),
        ],
        commands: &[
            "site add globex --peer 192.0.2.77 --local-net 10.10.2.0/24 --remote-net 10.20.0.0/24",
        ],
        verdict: "leads to 10.20.0.0/24 already",
    },
    BadChange {
        guard: "Overlap",
        kind: "pools",
        name: "guests",
        settings: &[("addrs", "'10.20.0.0/24'")],
        commands: &[
            "remote-access enable --name vpn.test --local-net 10.10.2.0/24 --pool 10.20.0.0/24",
        ],
        verdict: "cannot be told apart",
    },
    BadChange {
        guard: "Pool",
        kind: "connections",
        name: "guests",
        settings: &[("remote.id", "'guest.test'"), ("pools", "['nowhere']")],
        commands: &[],
        verdict: "nowhere",
    },
    BadChange {
        guard: "Interface",
        kind: "connections",
        name: "cloud",
        settings: &[
            ("remote.id", "'cloud.test'"),
            ("children.net.interface", "'nowhere'"),
        ],
        commands: &[],
        verdict: "nowhere",
    },
    BadChange {
        guard: "Algorithms",
        kind: "algorithms",
        name: "",
        settings: &[("profile", "'post-quantum'")],
        commands: &[],
        verdict: "does not fit the algorithm profile",
    },
    BadChange {
        guard: "Group",
        kind: "users",
        name: "carol",
        settings: &[("groups", "['stuff']")],
        commands: &["user add carol --no-password --group stuff"],
        verdict: "did you mean",
    },
    BadChange {
        guard: "ServerAddress",
        kind: "users",
        name: "carol",
        settings: &[("addresses", "['10.10.2.53']")],
        commands: &["user add carol --no-password --address 10.10.2.53"],
        verdict: "10.10.2.53 is a DNS server of pool",
    },
    BadChange {
        guard: "TakenAddress",
        kind: "users",
        name: "carol",
        settings: &[("addresses", "['10.97.0.7']")],
        commands: &["user add carol --no-password --address 10.97.0.7"],
        verdict: "10.97.0.7",
    },
    BadChange {
        guard: "Ambiguity",
        kind: "connections",
        name: "database",
        settings: &[
            ("remote.id", "'database.test'"),
            ("children.net.remote_ts", "['10.21.0.1[tcp/5432]']"),
        ],
        commands: &[],
        verdict: "expected pass_other_traffic",
    },
    BadChange {
        guard: "Ambiguity",
        kind: "access",
        name: "ssh",
        settings: &[("everybody", "true"), ("to", "['10.10.2.20/25']")],
        commands: &[],
        verdict: "10.10.2.20 for that host, or 10.10.2.0/25",
    },
    BadChange {
        guard: "VoidRule",
        kind: "access",
        name: "void",
        settings: &[
            ("everybody", "true"),
            ("to", "['10.10.2.10']"),
            ("except", "['10.10.2.0/24']"),
        ],
        commands: &[],
        verdict: "allows nothing",
    },
    BadChange {
        guard: "LostGroup",
        kind: "quotas",
        name: "staff",
        settings: &[("groups", "['staff']"), ("rate", "'1Mbit'")],
        commands: &[],
        verdict: "has no limit",
    },
    BadChange {
        guard: "ShadowedRule",
        kind: "access",
        name: "wiki",
        settings: &[("groups", "['staff']"), ("to", "['10.10.2.200']")],
        commands: &[],
        verdict: "restricts nobody",
    },
];
