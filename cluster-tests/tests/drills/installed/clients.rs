//! Clients as Debian's packages and ours install them, with systemd-resolved.

use super::{CLUSTER, PHONE, install};
use anyhow::ensure;
use evergate_cluster_tests::hosts::{Hosts, PASSWORD};
use evergate_cluster_tests::{Result, secs, until};

const RESOLVED: &str = "systemd-resolved polkitd";
const PING: &str = "ping -c1 -W1 10.10.2.10";

/// A gateway with the user carol on `m1`, and a laptop `m2` that is only on the outer network.
fn office_and_laptop(packages: &str) -> Result<Hosts> {
    let mut hosts = Hosts::boot()?;
    install(&mut hosts, "m1")?;
    hosts.follow("", CLUSTER, "Start the first member")?;
    for heading in ["Enable remote access", "Add a user"] {
        hosts.follow("m1", PHONE, heading)?;
    }
    hosts.run("m2", "ip link del in0; ip route add default via 192.0.2.1")?;
    hosts.add_packages("m2", packages)?;
    if packages.contains(RESOLVED) {
        // The message bus has started before the resolver's user existed.
        hosts.run(
            "m2",
            "systemctl reload dbus; systemctl restart systemd-resolved",
        )?;
    }
    Ok(hosts)
}

/// Waits until the laptop reaches the office, and asks its DNS server for these domains.
fn resolves(hosts: &mut Hosts, domains: &str) -> Result<()> {
    until(secs(60), "the tunnel and its DNS server are in use", || {
        let said = hosts.run("m2", &format!("{PING}; resolvectl dns; resolvectl domain"))?;
        ensure!(
            said.contains("10.10.2.53") && said.contains(&format!(": {domains}\n")),
            "{said}"
        );
        Ok(true)
    })
}

#[drill(everything, long)]
fn network_manager_connects_by_its_profile_and_sends_no_dns_past_a_full_tunnel() -> Result<()> {
    let mut hosts = office_and_laptop(&format!(
        "{RESOLVED} network-manager network-manager-strongswan"
    ))?;
    // The kernel may have no ESP.
    hosts.run("m2", include_str!("network_manager.sh"))?;
    for (network, domains) in [
        ("10.10.2.0/24", "corp.example"),
        ("0.0.0.0/0", "corp.example ~."),
    ] {
        hosts.run("m1", &format!(
            "evergate ctl set connection people children.net.local_ts={network}
            evergate ctl profile --user carol --format networkmanager --title office --password-file - --force"
        ))?;
        hosts.run("", "ssh root@m1 cat carol.sh | ssh root@m2 sh")?;
        hosts.run("m2", "nmcli connection up office")?;
        resolves(&mut hosts, domains)?;
        hosts.run("m2", "nmcli connection down office")?;
    }
    hosts.finish();
    Ok(())
}

/// The same with a member on the laptop, which calls the office.
fn office_and_client(packages: &str) -> Result<Hosts> {
    let mut hosts = office_and_laptop(packages)?;
    install(&mut hosts, "m2")?;
    hosts.run(
        "m1",
        "evergate ctl profile --user carol --format android --title office",
    )?;
    std::fs::copy(
        hosts.home("m1")?.join("office.crt"),
        hosts.home("m2")?.join("office.crt"),
    )?;
    let client = format!(
        "[connections.office]
        remote_addrs = ['192.0.2.2']
        vips = ['0.0.0.0']
        local = {{ auth = 'eap-mschapv2', eap_id = 'carol', password = '{PASSWORD}' }}
        remote = {{ auth = 'pubkey', id = '192.0.2.2', cacerts = ['office.crt'] }}
        children.net = {{ remote_ts = ['10.10.2.0/24'], start_action = 'start' }}"
    );
    std::fs::write(hosts.home("m2")?.join("client.toml"), client)?;
    hosts.run(
        "m2",
        "evergate init --standalone; evergate ctl config apply client.toml",
    )?;
    Ok(hosts)
}

#[drill(everything, long)]
fn check_and_the_doctor_say_that_resolvconf_refuses_the_service() -> Result<()> {
    let mut hosts = office_and_client("openresolv")?;
    let said = hosts.run(
        "m2",
        "cat /etc/evergate/evergate.toml client.toml | evergate check -",
    )?;
    ensure!(said.contains("resolvconf needs root"), "{said}");
    until(secs(60), "the doctor names the resolver", || {
        let said = hosts.run("m2", "evergate ctl doctor || true")?;
        Ok(said.contains("cannot configure the resolver"))
    })?;
    hosts.finish();
    Ok(())
}

#[drill(everything, long)]
fn as_a_client_under_its_unit_a_member_sets_dns() -> Result<()> {
    let mut hosts = office_and_client(RESOLVED)?;
    resolves(&mut hosts, "~corp.example")?;
    // The resolver sends multicast on the tunnel device.
    let status = hosts.run("m2", "evergate ctl status")?;
    ensure!(status.contains("multicast"), "{status}");
    let said = hosts.run("m2", "evergate ctl doctor || true")?;
    ensure!(
        !said.contains("no_child") && !said.contains("resolver"),
        "{said}"
    );
    hosts.run("m2", "evergate ctl delete connection office --force")?;
    until(secs(30), "the server is withdrawn", || {
        Ok(!hosts.run("m2", "resolvectl dns")?.contains("10.10.2.53"))
    })?;
    hosts.finish();
    Ok(())
}
