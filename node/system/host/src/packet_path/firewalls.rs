//! The programs that manage a host's firewall, and their commands that admit a member's packets.

use crate::nftables::Nftables;
use std::fmt;

/// A program whose default rules stop tunnels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Firewall {
    /// ufw drops new inbound and forwarded connections, but lets pings pass.
    Ufw,
    /// firewalld rejects new inbound connections, and those between zones.
    Firewalld,
    /// Docker makes `DROP` the policy of the `FORWARD` chain.
    Docker,
}

impl fmt::Display for Firewall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ufw => "ufw",
            Self::Firewalld => "firewalld",
            Self::Docker => "Docker",
        })
    }
}

impl Firewall {
    /// Returns the programs that have chains in nf_tables. Needs `CAP_NET_ADMIN`.
    pub fn detect() -> Vec<Self> {
        let chains = Nftables::open()
            .and_then(|mut kernel| kernel.chains())
            .unwrap_or_default();
        let mut found = Vec::from_iter(chains.iter().filter_map(|(table, chain)| {
            match (table.as_str(), chain.as_str()) {
                // ufw leaves its other chains behind when it is disabled.
                (_, "ufw-user-forward") => Some(Self::Ufw),
                ("firewalld", _) => Some(Self::Firewalld),
                (_, "DOCKER-USER") => Some(Self::Docker),
                _ => None,
            }
        }));
        found.sort();
        found.dedup();
        found
    }

    /// Returns shell commands that admit IKE and ESP, these `tcp_ports`, and all packets that are
    /// forwarded to or from the tunnel device. The commands can be repeated.
    pub fn commands(self, tun: &str, udp_ports: &[u16], tcp_ports: &[u16]) -> Vec<String> {
        let udp = udp_ports.iter().map(|port| format!("{port}/udp"));
        let ports = udp.chain(tcp_ports.iter().map(|port| format!("{port}/tcp")));
        let mut all = Vec::new();
        match self {
            Self::Ufw => {
                all.extend(ports.map(|port| format!("ufw allow {port}")));
                all.push("ufw allow proto esp from any to any".to_owned());
                all.extend(["in", "out"].map(|way| format!("ufw route allow {way} on {tun}")));
            }
            Self::Firewalld => {
                let mut add =
                    |options: &str| all.push(format!("firewall-cmd --permanent {options}"));
                let create = |kind, name| {
                    format!(
                        "--path-{kind} {name} 2>/dev/null || firewall-cmd --permanent --new-{kind} {name}"
                    )
                };
                add(&create("zone", "evergate"));
                add(&format!("--zone evergate --add-interface {tun}"));
                let ports = String::from_iter(ports.map(|port| format!(" --add-port {port}")));
                for (policy, from, to, admitted) in [
                    ("evergate-in", "evergate", "ANY", " --set-target ACCEPT"),
                    ("evergate-out", "ANY", "evergate", " --set-target ACCEPT"),
                    ("evergate-host", "ANY", "HOST", &ports),
                ] {
                    add(&create("policy", policy));
                    add(&format!("--policy {policy} --add-ingress-zone {from}"));
                    add(&format!("--policy {policy} --add-egress-zone {to}"));
                    add(&format!("--policy {policy}{admitted}"));
                }
                add("--policy evergate-host --add-protocol esp");
                all.push("firewall-cmd --reload".to_owned());
            }
            Self::Docker => {
                for (program, way) in [
                    ("iptables", 'i'),
                    ("iptables", 'o'),
                    ("ip6tables", 'i'),
                    ("ip6tables", 'o'),
                ] {
                    // Behind Docker's own rules, which keep guarding its containers.
                    let rule = format!("FORWARD -{way} {tun} -j ACCEPT");
                    all.push(format!(
                        "{program} -C {rule} 2>/dev/null || {program} -A {rule}"
                    ));
                }
            }
        }
        all
    }
}
