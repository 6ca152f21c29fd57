//! The host's own firewall, which is changed only if the operator asks for that.

use super::{
    HostArgs,
    network::{CLUSTER_PORT, IKE_PORTS},
    say,
};
use anyhow::{Context, ensure};
use evergate_host::{ProtectionConfig, packet_path::Firewall};
use std::process::Command;

const PORTAL_PORT: u16 = 443;

/// Prints or runs the commands that admit a member's packets.
pub(super) fn set_up(host: &HostArgs, is_in_cluster: bool, has_portal: bool) -> anyhow::Result<()> {
    let cluster_port = is_in_cluster.then(|| host.listen.map_or(CLUSTER_PORT, |at| at.port()));
    let tcp_ports = Vec::from_iter(
        cluster_port
            .into_iter()
            .chain(has_portal.then_some(PORTAL_PORT)),
    );
    let tun = ProtectionConfig::default().tun_name;
    for firewall in Firewall::detect() {
        say(&match host.open_firewall {
            true => format!("This host has {firewall}. Admitting the tunnels:"),
            false => format!(
                "This host has {firewall}, which stops tunnels until these commands are run (--open-firewall runs them):"
            ),
        });
        for line in firewall.commands(&tun, &IKE_PORTS, &tcp_ports) {
            say(&format!("  {line}"));
            if host.open_firewall {
                let ended = Command::new("sh")
                    .args(["-c", &line])
                    .output()
                    .context("cannot start sh")?;
                ensure!(
                    ended.status.success(),
                    "`{line}` has failed: {}",
                    String::from_utf8_lossy(&ended.stderr).trim()
                );
            }
        }
        if firewall == Firewall::Docker {
            say(
                "These rules last until the next boot. With the forwarding that is set up here, Docker then leaves the policy of FORWARD alone.",
            );
        }
    }
    Ok(())
}
