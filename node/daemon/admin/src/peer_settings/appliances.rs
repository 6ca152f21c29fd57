//! The commands of routers and firewalls.

use super::{PLACEHOLDER, Tunnel, Vendor, Written};
use evergate_ike::identity::Identity;
use ipnet::IpNet;
use std::collections::BTreeSet;

pub(super) const FORTIGATE: Vendor = Vendor {
    id: "fortigate",
    title: "FortiGate",
    cloud_address: None,
    is_tried: false,
    instructions: "Enter this in the CLI, with the outer interface in place of wan1. The tunnel \
        carries nothing until firewall policies allow traffic from and to its interface.",
    write: fortigate,
};

pub(super) const CISCO: Vendor = Vendor {
    id: "cisco",
    title: "Cisco IOS XE",
    cloud_address: None,
    is_tried: false,
    instructions: "Enter this in configuration mode, with the outer interface in place of \
        GigabitEthernet1. If that interface has a crypto map, add the entry to that map instead. \
        Exempt the networks from any NAT on the interface.",
    write: cisco,
};

pub(super) const MIKROTIK: Vendor = Vendor {
    id: "mikrotik",
    title: "MikroTik RouterOS",
    cloud_address: None,
    is_tried: false,
    instructions: "Enter this in a terminal. The NAT rules keep masquerading away from the \
        tunnel's traffic. FastTrack must not take that traffic either.",
    write: mikrotik,
};

/// The digit that FortiOS appends to keywords for IPv6, and a network as FortiOS writes it.
fn fortios_network(network: IpNet) -> (&'static str, String) {
    match network {
        IpNet::V4(_) => ("", format!("{} {}", network.addr(), network.netmask())),
        IpNet::V6(_) => ("6", network.to_string()),
    }
}

fn fortigate(t: &Tunnel) -> Written {
    let (ike, esp) = t.suite()?;
    let (_, their_id) = t.plain_ids()?;
    let pairs = t.pairs()?;
    let name = t.short_name();
    let address = t.address;
    let (ike_time, esp_time) = t.lifetimes();
    let bits = ike.bits;
    let hash = ike.hash;
    let group = ike.group.1;
    let (version, six) = if address.is_ipv4() { (4, "") } else { (6, "6") };
    let kind = match their_id {
        Identity::Address(_) => "address",
        Identity::Email(_) => "user-fqdn",
        _ => "fqdn",
    };
    let mut text = format!(
        r#"config vpn ipsec phase1-interface
    edit "{name}"
        set interface "wan1"
        set ip-version {version}
        set ike-version 2
        set peertype any
        set remote-gw{six} {address}
        set localid "{their_id}"
        set localid-type {kind}
        set proposal aes{bits}-sha{hash}
        set dhgrp {group}
        set keylife {ike_time}
        set psksecret "{PLACEHOLDER}"
    next
end
config vpn ipsec phase2-interface
"#
    );
    let cipher = format!(
        "aes{}{}",
        esp.bits,
        if esp.is_gcm { "gcm" } else { "-sha256" }
    );
    let pfs = esp
        .group
        .map_or("pfs disable".into(), |(_, n)| format!("dhgrp {n}"));
    for (index, (theirs, ours)) in pairs.iter().enumerate() {
        let (six, theirs) = fortios_network(*theirs);
        let (_, ours) = fortios_network(*ours);
        text += &format!(
            r#"    edit "{name}-{index}"
        set phase1name "{name}"
        set proposal {cipher}
        set {pfs}
        set auto-negotiate enable
        set keylifeseconds {esp_time}
        set src-addr-type subnet{six}
        set dst-addr-type subnet{six}
        set src-subnet{six} {theirs}
        set dst-subnet{six} {ours}
    next
"#
        );
    }
    text += "end\n";
    for ours in BTreeSet::from_iter(pairs.iter().map(|pair| pair.1)) {
        let (six, ours) = fortios_network(ours);
        text += &format!(
            r#"config router static{six}
    edit 0
        set dst {ours}
        set device "{name}"
    next
end
"#
        );
    }
    Ok(text)
}

fn cisco(t: &Tunnel) -> Written {
    let (ike, esp) = t.suite()?;
    let (our_id, their_id) = t.plain_ids()?;
    let pairs = t.pairs()?;
    let name = t.short_name();
    let address = t.address;
    let (ike_time, esp_time) = t.lifetimes();
    let bits = ike.bits;
    let hash = ike.hash;
    let group = ike.group.1;
    let mut rules = String::new();
    for (theirs, ours) in pairs {
        rules += &match (address.is_ipv4(), theirs) {
            (true, IpNet::V4(_)) => {
                let from = theirs.hostmask();
                let to = ours.hostmask();
                format!(" permit ip {} {from} {} {to}\n", theirs.addr(), ours.addr())
            }
            (false, IpNet::V6(_)) => format!(" permit ipv6 {theirs} {ours}\n"),
            _ => return Err("a crypto map carries only the family of its outer addresses".into()),
        };
    }
    let (list, family, host, prefix) = match address.is_ipv4() {
        true => ("ip access-list extended", "", "", ""),
        false => ("ipv6 access-list", "ipv6 ", "/128", "6"),
    };
    let kind = |id: &Identity| match id {
        Identity::Address(_) => "address",
        Identity::Email(_) => "email",
        _ => "fqdn",
    };
    let our_kind = kind(our_id);
    let their_kind = kind(their_id);
    let mask = match our_id {
        Identity::Address(own) if own.is_ipv4() => " 255.255.255.255",
        Identity::Address(_) => "/128",
        _ => "",
    };
    let transform = match esp.is_gcm {
        true => format!("esp-gcm {}", esp.bits),
        false => format!("esp-aes {} esp-sha256-hmac", esp.bits),
    };
    let pfs = esp
        .group
        .map_or(String::new(), |(_, n)| format!(" set pfs group{n}\n"));
    Ok(format!(
        "crypto ikev2 proposal {name}
 encryption aes-cbc-{bits}
 integrity sha{hash}
 group {group}
crypto ikev2 policy {name}
 proposal {name}
crypto ikev2 keyring {name}
 peer {name}
  address {address}{host}
  pre-shared-key {PLACEHOLDER}
crypto ikev2 profile {name}
 match identity remote {our_kind} {our_id}{mask}
 identity local {their_kind} {their_id}
 authentication local pre-share
 authentication remote pre-share
 keyring local {name}
 lifetime {ike_time}
crypto ipsec transform-set {name} {transform}
 mode tunnel
{list} {name}
{rules}crypto map {family}VPN{prefix} 10 ipsec-isakmp
 set peer {address}
 set transform-set {name}
{pfs} set security-association lifetime seconds {esp_time}
 set ikev2-profile {name}
 match address {name}
interface GigabitEthernet1
 {family}crypto map VPN{prefix}
"
    ))
}

fn mikrotik(t: &Tunnel) -> Written {
    let (ike, esp) = t.suite()?;
    let (_, their_id) = t.plain_ids()?;
    let name = t.short_name();
    let host = IpNet::from(t.address);
    let (ike_time, esp_time) = t.lifetimes();
    let bits = ike.bits;
    let hash = ike.hash;
    let group = ike.group.0;
    let kind = match their_id {
        Identity::Address(_) => "address",
        Identity::Email(_) => "user-fqdn",
        _ => "fqdn",
    };
    let (mode, integrity) = if esp.is_gcm {
        ("gcm", "")
    } else {
        ("cbc", "sha256")
    };
    let esp_bits = esp.bits;
    let pfs = esp.group.map_or("none", |(name, _)| name);
    let mut text = format!(
        r#"/ip ipsec profile add name={name} enc-algorithm=aes-{bits} hash-algorithm=sha{hash} dh-group={group} lifetime={ike_time}s
/ip ipsec proposal add name={name} enc-algorithms=aes-{esp_bits}-{mode} auth-algorithms="{integrity}" pfs-group={pfs} lifetime={esp_time}s
/ip ipsec peer add name={name} address={host} profile={name} exchange-mode=ike2
/ip ipsec identity add peer={name} auth-method=pre-shared-key secret="{PLACEHOLDER}" my-id={kind}:{their_id}
"#
    );
    for (theirs, ours) in t.pairs()? {
        let ends = format!("src-address={theirs} dst-address={ours}");
        text += &format!(
            "/ip ipsec policy add peer={name} proposal={name} tunnel=yes level=unique {ends}\n"
        );
        if ours.addr().is_ipv4() {
            text +=
                &format!("/ip firewall nat add chain=srcnat action=accept place-before=0 {ends}\n");
        }
    }
    Ok(text)
}
