//! A stateful firewall on the members, and their conntrack tables.

use super::{Gateway, Pace, Trio, host};
use crate::connection::Connection;
use crate::inner::TcpConnections;
use crate::lab::{Family, PROTECTED, inside};
use crate::strongswan::Esp;
use crate::{Result, secs, until};
use anyhow::ensure;
use std::time::Duration;

/// Peers may begin flows to the protected network, and TCP only by SYN. So a member that lacks the
/// entry of a connection drops its packets, where it would otherwise pick the connection up.
const FIREWALL: &str = r#"table inet firewall {
    chain forward {
        type filter hook forward priority filter; policy drop;
        ct state established,related accept
        oifname "in0" tcp flags & (fin | syn | rst | ack) == syn accept
        oifname "in0" meta l4proto udp accept
        meta l4proto { icmp, ipv6-icmp } accept
    }
}"#;

impl Trio {
    /// Sets up strongSwan and members with firewalls. [`Self::start_members`] follows.
    pub fn with_firewalls(pace: Pace, change: impl Fn(&mut Connection)) -> Result<Self> {
        let trio = Self::unstarted_at(pace, Esp::InUdp, Gateway::usual(), change)?;
        trio.install_firewalls()?;
        Ok(trio)
    }
}

impl<P> Trio<P> {
    /// Gives each member's host a firewall that forwards only tracked and new flows.
    pub fn install_firewalls(&self) -> Result<()> {
        self.on_all_hosts(&["nft", FIREWALL])
    }

    /// Undoes [`Self::install_firewalls`].
    pub fn remove_firewalls(&self) -> Result<()> {
        self.on_all_hosts(&["nft", "delete table inet firewall"])
    }

    /// Runs a short command on each member's host.
    pub fn on_all_hosts(&self, command: &[&str]) -> Result<()> {
        (0..self.members.len()).try_for_each(|n| self.lab.exec(&host(n), command).map(drop))
    }

    /// Adds a line to a table of all members' files, which they read when they start.
    pub fn configure_all(&self, table: &str, line: &str) -> Result<()> {
        let old = format!("[{table}]\n");
        let new = format!("[{table}]\n{line}\n");
        self.members
            .iter()
            .try_for_each(|member| member.reconfigure(&old, &new))
    }

    /// Opens connections from the peer's network to the protected host, in this inner family. The
    /// busy ones carry a byte every `interval`.
    pub fn connect(
        &self,
        family: Family,
        count: usize,
        interval: Duration,
    ) -> Result<TcpConnections> {
        let index = usize::from(family == Family::V6);
        let addresses = inside(1);
        let client = ("peer1", &*addresses[index]);
        let server = ("host", PROTECTED[index]);
        TcpConnections::open(&self.lab, client, server, count, interval)
    }

    /// The conntrack entries of member `n` for a server's port, as `conntrack -L` prints them.
    pub fn tracked(&self, n: usize, port: u16) -> Result<Vec<String>> {
        let table = self.lab.exec(&host(n), &["conntrack", "-L"])?;
        let port = format!(" dport={port} ");
        let entries = table.lines().filter(|line| line.contains(&port));
        Ok(entries.map(str::to_owned).collect())
    }

    /// Waits until member `n` has exactly `count` conntrack entries for a server's port.
    pub fn tracks(&self, n: usize, port: u16, count: usize) -> Result<()> {
        let what = format!("m{} has {count} entries for port {port}", n + 1);
        until(secs(20), &what, || {
            let entries = self.tracked(n, port)?;
            let found = entries.len();
            let first = entries.first();
            ensure!(found == count, "it has {found}, such as {first:?}");
            Ok(true)
        })
    }
}
