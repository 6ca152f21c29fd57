//! Peers that know only the shared address, and follow no redirect.

use super::{ADDRESS, Ecmp, TO_GATEWAY};
use crate::connection::{Connection, SECRET};
use crate::flow::Flow;
use crate::lab::{Lab, PROTECTED};
use crate::member::binary;
use crate::process::{Process, run};
use crate::sa::{Endpoint, Spis};
use crate::{Result, secs, until};
use anyhow::ensure;
use std::fs;
use std::time::Duration;

/// The user of all Windows clients.
const USER: &str = "carol";

impl Ecmp {
    /// Adds the host of peer number `n`, and returns its name.
    pub fn add_peer(&mut self, n: u8) -> Result<String> {
        let host = self.trio.lab.add_peer(n)?;
        self.trio.lab.ip(&host, TO_GATEWAY)?;
        Ok(host)
    }

    /// The same behind a NAT.
    pub fn add_peer_behind_nat(&mut self, n: u8) -> Result<String> {
        let lab = &mut self.trio.lab;
        let nat = format!("nat{n}");
        let host = lab.add_peer_behind_nat(n)?;
        lab.exec(
            &nat,
            &["nft", "add rule ip nat post oifname up0 masquerade"],
        )?;
        lab.ip(&nat, TO_GATEWAY)?;
        lab.ip(&host, "route add 203.0.113.0/24 via 172.16.0.1")?;
        Ok(host)
    }

    /// Has strongSwan on `peer1` connect as `count` branches, at most 100, in place of `c1`. Branch
    /// `n` is `bN.test`, with the connection `bN` and addresses of its own. Every second branch
    /// asks for ESP in UDP.
    pub fn connect_branches(&self, count: u8) -> Result<()> {
        let branches: Vec<Connection> = (0..count).map(branch).collect();
        // strongSwan's own route is shared by all branches, and goes with the first Child SA.
        let mut commands = vec!["route add 10.10.2.0/24 dev ipsec0".to_owned()];
        for branch in &branches {
            commands.push(format!("addr add {}/24 dev up0", branch.local));
            commands.push(format!("addr add {} dev lo", branch.local_ts[0]));
        }
        let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
        self.trio.lab.ip_batch("peer1", &commands)?;
        self.trio.peer.load(&branches)?;
        until(secs(60), "every branch has its tunnel", || {
            Ok(Spis::of(&self.trio.peer.sas()?).child.len() == branches.len())
        })
    }

    /// Starts datagrams of `size` bytes between branch `n` and the protected host.
    pub fn branch_traffic(&self, n: u8, interval: Duration, size: usize) -> Result<Flow> {
        let own = inside_branch(n);
        let a = ("peer1", own.as_str());
        let b = ("host", PROTECTED[0]);
        Flow::start(&self.trio.lab, a, b, interval, size)
    }
}

fn inside_branch(n: u8) -> String {
    format!("10.255.0.{}", n + 1)
}

fn branch(n: u8) -> Connection {
    Connection {
        name: format!("b{n}"),
        local: format!("192.0.2.{}", 100 + n),
        local_id: format!("b{n}.test"),
        local_ts: vec![format!("{}/32", inside_branch(n))],
        remote_ts: vec!["10.10.2.0/24".into()],
        encap: n % 2 == 1,
        starts: true,
        ..Ecmp::peer(1)
    }
}

/// Scripted Windows clients (cluster-tests/devices) that keep pinging the protected host.
#[derive(Debug)]
pub struct WindowsClients {
    process: Process,
}

impl WindowsClients {
    /// Creates the gateway's certificate, and returns the tables that members need for the clients.
    pub fn tables(lab: &Lab) -> Result<String> {
        let program = binary()?;
        let pki = authority(lab);
        run(&[
            &program,
            "pki",
            "user",
            "init",
            &pki,
            "--unlimited",
            "--name",
            "Drill",
        ])?;
        run(&[
            &program,
            "pki",
            "user",
            "gateway",
            &pki,
            "--name",
            "vpn.example",
        ])?;
        Ok(format!(
            "[connections.people]\npools = ['people']\nmax_devices = 50\n\
             local = {{ auth = 'pubkey', certs = ['{pki}/gateways/vpn.example.pem'] }}\n\
             remote.auth = 'eap-mschapv2'\nchildren.office.local_ts = ['10.10.2.0/24']\n\
             [pools.people]\naddrs = '10.99.0.0/24'\n\
             [secrets.gateway]\nfile = '{pki}/gateways/vpn.example.key'\n\
             [users.{USER}]\npassword = '{SECRET}'\n"
        ))
    }

    /// Starts `count` clients on a host behind a NAT, and waits until all have had a reply.
    pub fn connect(lab: &Lab, host: &str, count: u8) -> Result<Self> {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/devices/stay.py");
        let namespace = lab.namespace(host);
        let count = count.to_string();
        let certificate = format!("{}/ca.pem", authority(lab));
        let mut command = vec!["ip", "netns", "exec", &namespace, "/usr/bin/python3", "-B"];
        command.extend([script, &certificate, ADDRESS, USER, SECRET, &count]);
        let log = lab.dir_of(host)?.join("windows.log");
        let process = Process::start(&command, &[], &log)?;
        let clients = Self { process };
        clients.are_answered()?;
        Ok(clients)
    }

    /// Waits until every client has had a reply to a new request, through its first Child SA.
    pub fn are_answered(&self) -> Result<()> {
        let log = || fs::read_to_string(self.process.log_path());
        let rounds = |log: &str| log.lines().filter(|line| *line == "answered").count();
        let before = rounds(&log()?);
        until(secs(60), "the Windows clients are answered", || {
            let log = log()?;
            ensure!(rounds(&log) >= before + 2, "{log}");
            Ok(true)
        })
    }
}

fn authority(lab: &Lab) -> String {
    lab.dir().join("people").display().to_string()
}
