//! Setup of a cluster: its network and its members' configuration files.

use super::{Gateway, Plan, host};
use crate::Result;
use crate::connection::{Connection, Plane};
use crate::lab::Lab;
use crate::member::{Member, binary};
use crate::process::run;
use anyhow::{Context, ensure};
use std::fmt::Write;
use std::fs;

/// Turns the lab's host `gw` into two switches, and adds the members' hosts.
pub(crate) fn wire(lab: &mut Lab, hosts: usize) -> Result<()> {
    lab.ip("gw", "link del up0")?;
    lab.ip("gw", "addr flush dev in0")?;
    for bridge in ["inner", "raft"] {
        lab.ip(
            "gw",
            &format!("link add {bridge} type bridge mcast_snooping 0"),
        )?;
        lab.ip("gw", &format!("link set {bridge} up"))?;
    }
    lab.ip("gw", "link set in0 master inner")?;
    let switch = lab.namespace("gw");
    for n in 0..hosts {
        let number = u8::try_from(11 + n)?;
        let host = lab.add_peer(number)?;
        let namespace = lab.namespace(&host);
        for (device, port, bridge) in [("in0", "ip", "inner"), ("raft0", "rp", "raft")] {
            let line = format!(
                "ip link add {device} netns {namespace} type veth peer name {port}{n} netns {switch}"
            );
            run(&line.split_whitespace().collect::<Vec<_>>())?;
            lab.ip("gw", &format!("link set {port}{n} master {bridge} up"))?;
            lab.ip(&host, &format!("link set {device} up"))?;
        }
        lab.ip(&host, &format!("addr add 10.10.2.{number}/24 dev in0"))?;
        lab.ip(
            &host,
            &format!("addr add fd00:10:2::{number}/64 dev in0 nodad"),
        )?;
        lab.ip(&host, &format!("addr add 10.77.0.{number}/24 dev raft0"))?;
        let forward = ["net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"];
        lab.exec(&host, &[&["sysctl", "-qw"], &forward[..]].concat())?;
    }
    Ok(())
}

/// Keys, certificates and configurations of the members.
pub(crate) fn configure(
    lab: &Lab,
    plan: Plan,
    gateways: &[Gateway],
    connection: &Connection,
    plane: impl Fn(usize) -> Option<Plane>,
) -> Result<Vec<Member>> {
    configure_from(lab, 0, plan, gateways, connection, plane)
}

/// The same for a cluster whose first host has this index.
pub(super) fn configure_from(
    lab: &Lab,
    first: usize,
    plan: Plan,
    gateways: &[Gateway],
    connection: &Connection,
    plane: impl Fn(usize) -> Option<Plane>,
) -> Result<Vec<Member>> {
    let pki = lab.dir_of(if first == 0 { "pki" } else { "other-pki" })?;
    let pki = pki.to_str().context("path")?;
    run(&[&binary()?, "keygen", "--out", &format!("{pki}/cluster.key")])?;
    run(&[&binary()?, "pki", "init", &format!("{pki}/ca")])?;
    let mut shared = String::new();
    for n in 1..=plan.forming {
        let _ = write!(
            shared,
            "{{ name = \"m{n}\", address = \"10.77.0.{}:4510\" }},",
            10 + first + n
        );
    }
    let mut members = Vec::new();
    for n in 1..=plan.hosts {
        let name = format!("m{n}");
        run(&[
            &binary()?,
            "pki",
            "issue",
            "--name",
            &name,
            &format!("{pki}/ca"),
        ])?;
        let mut text = format!(
            "[member]\nname = \"{name}\"\nstate_dir = \"{{dir}}/state\"\nkey_file = \"{{dir}}/cluster.key\"\nadmin_socket = \"{{dir}}/admin.sock\"\n{}\
             [cluster]\nlisten = \"10.77.0.{}:4510\"\nca = \"{pki}/ca/ca.pem\"\ncert = \"{pki}/ca/{name}.pem\"\nkey = \"{pki}/ca/{name}.key\"\n\
             {}\n{}{}",
            connection.member_toml(),
            10 + first + n,
            if n <= plan.forming {
                format!("members = [{shared}]")
            } else {
                "join = [\"10.77.0.11:4510\", \"10.77.0.12:4510\"]\njoin_token_file = \"{dir}/token\"".to_owned()
            },
            plan.pace.toml(),
            plane(n - 1).unwrap_or(connection.plane).toml()
        );
        for gateway in gateways {
            let list = |all: &[String]| {
                let quoted: Vec<String> = all.iter().map(|a| format!("\"{a}\"")).collect();
                quoted.join(", ")
            };
            let _ = write!(
                text,
                "[gateways.{}]\nouter = [{}]\ninner = [{}]\n",
                gateway.name,
                list(&gateway.outer),
                list(&gateway.inner)
            );
        }
        text.push_str(&connection.toml());
        let member = Member::with_config(lab, &host(first + n - 1), &text)?;
        fs::copy(
            format!("{pki}/cluster.key"),
            member.dir().join("cluster.key"),
        )?;
        members.push(member);
    }
    ensure!(members.len() == plan.hosts, "{} members", members.len());
    Ok(members)
}
