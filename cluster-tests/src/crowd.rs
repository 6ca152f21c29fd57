//! Three members around one virtual gateway, and any number of peers, which are simulated by one
//! `evergate-bench` on `peer1`.
//!
//! Uses the network of [`cluster`] without a capture. The bench reports on the IVs
//! that peers see.

use crate::cluster::{self, Gateway, MEMBERS, Pace, Plan, configure, host, wire};
use crate::connection::{Connection, SECRET};
use crate::lab::{Family, GATEWAY, Lab, PROTECTED};
use crate::member::{Member, bench_binary};
use crate::sa::Endpoint;
use crate::{Result, secs, until};
use anyhow::{Context, bail, ensure};
use serde_json::Value;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

/// The network of the peers' inner addresses.
const CLIENT_NET: &str = "10.128.0.0/9";

/// The members.
#[derive(Debug)]
pub struct Crowd {
    /// The members. A killed member keeps its index.
    pub members: Vec<Member>,
    /// The hosts.
    pub lab: Lab,
    /// The gateway's name.
    pub gateway: String,
    /// The environment that members are started with.
    pub env: &'static [(&'static str, &'static str)],
}

impl Crowd {
    /// Starts a standalone member, and has `count` peers connect to it. Another Evergate, on the
    /// host of peer 3, has a tunnel of its own for probes. Both kinds of peers are returned too.
    ///
    /// # Errors
    /// If a tunnel does not come up.
    pub fn standalone_with(count: &str) -> Result<(Self, Bench, Member)> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        let host = lab.add_peer(3)?;
        let probe = Connection::peer(3, Family::V4);
        let connections = [Self::peers().mirrored(), probe.mirrored()];
        let member = Member::start(&lab, "gw", &connections, &[])?;
        let peer = Member::start(&lab, &host, std::slice::from_ref(&probe), &[])?;
        peer.initiate(&probe.name, &probe.name)?;
        let crowd = Self {
            env: &[],
            members: vec![member],
            lab,
            gateway: String::new(),
        };
        let arguments = ["--count", count, "--concurrency", "32", "--timeout", "3600"];
        let mut peers = crowd.bench("scale", &arguments)?;
        peers.line(secs(3600))?;
        Ok((crowd, peers, peer))
    }

    /// Starts the members, and waits until one serves the gateway. `change` is for the connection
    /// of the peers, from their view.
    ///
    /// # Errors
    /// If they do not start.
    pub fn start(pace: Pace, change: impl Fn(&mut Connection)) -> Result<Self> {
        let mut crowd = Self::unstarted(pace, 1, change)?;
        crowd.run()?;
        Ok(crowd)
    }

    /// Sets up the hosts and files of members with so many gateways. Peers use the first.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn unstarted(
        pace: Pace,
        gateways: usize,
        change: impl Fn(&mut Connection),
    ) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        wire(&mut lab, MEMBERS)?;
        let mut peers = Self::peers();
        change(&mut peers);
        let plan = Plan {
            hosts: MEMBERS,
            forming: MEMBERS,
            pace,
        };
        let gateways = Gateway::several(gateways);
        let members = configure(&lab, plan, &gateways, &peers.mirrored(), |_| None)?;
        Ok(Self {
            members,
            lab,
            gateway: Gateway::usual().name,
            env: &[],
        })
    }

    /// Adds lines to the `[cluster]` of each member, which it reads when it starts.
    pub fn configure_cluster(&self, lines: &str) -> Result<()> {
        let table = format!("[cluster]\n{lines}\n");
        let mut members = self.members.iter();
        members.try_for_each(|member| member.reconfigure("[cluster]\n", &table))
    }

    /// Starts the members, and waits until one serves the gateway.
    pub fn run(&mut self) -> Result<()> {
        for member in &mut self.members {
            member.spawn(self.env)?;
        }
        self.active().map(drop)
    }

    /// The connection of the simulated peers, from their view.
    #[must_use]
    pub fn peers() -> Connection {
        Connection {
            name: "many".into(),
            local_id: "*.test".into(),
            proposals: vec!["aes256gcm16-prfsha256-x25519".into()],
            local_ts: vec![CLIENT_NET.into()],
            remote_ts: vec!["10.10.2.0/24".into()],
            encap: true,
            unique: "never",
            // All come from one address.
            limits: "cookie_threshold = 0\ncookie_threshold_ip = 0\nblock_threshold = 0\nhalf_open = 100000".into(),
            ..Connection::peer(1, Family::V4)
        }
    }

    /// See [`cluster::active`].
    pub fn active(&mut self) -> Result<usize> {
        cluster::active(&mut self.members, &self.gateway)
    }

    /// See [`cluster::leader`].
    pub fn leader(&mut self) -> Result<usize> {
        cluster::leader(&mut self.members)
    }

    /// See [`cluster::place`].
    pub fn place(&mut self, on_leader: bool) -> Result<usize> {
        cluster::place(&mut self.members, &self.gateway, on_leader)
    }

    /// Restarts a killed member and waits until it has caught up.
    pub fn start_again(&mut self, n: usize) -> Result<()> {
        self.members[n].start_again(self.env)?;
        let name = format!("m{}", n + 1);
        until(secs(60), "the member has caught up", || {
            let leader = self.leader()?;
            let text = self.members[leader].ctl(&["members", "--json"])?;
            let all: Vec<Value> = serde_json::from_str(&text)?;
            let this = all.iter().find(|m| m["name"] == *name);
            let this = this.context("it is no member")?;
            let lag = this["lag"].as_u64().unwrap_or(u64::MAX);
            let silence = this["acknowledged_ms"].as_u64().unwrap_or(u64::MAX);
            Ok(leader == n || (lag <= 2 && silence < 1000))
        })
    }

    /// Starts `evergate-bench WHAT` with peers of this gateway.
    ///
    /// # Errors
    /// If it does not start.
    pub fn bench(&self, what: &str, arguments: &[&str]) -> Result<Bench> {
        let namespace = self.lab.namespace("peer1");
        let gateway = Family::V4.outer(GATEWAY);
        let program = bench_binary()?;
        let log = self.lab.dir().join("bench.log");
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]);
        command.args(["ip", "netns", "exec", &namespace, &program, what]);
        command.args(["--against", &gateway, "--local-net", CLIENT_NET]);
        command.args(["--remote-ts", "10.10.2.0/24", "--sockets", "8"]);
        command.args(arguments).env("EVERGATE_BENCH_PSK", SECRET);
        Bench::start(command.stderr(File::create(log)?))
    }

    /// Starts a bench with traffic to the host behind the gateway. Fails unless all SAs come up.
    pub fn traffic(&self, sas: usize, arguments: &[&str]) -> Result<Bench> {
        let count = sas.to_string();
        let basic = ["--to", PROTECTED[0], "--count", &count, "--timeout", "600"];
        let mut bench = self.bench("traffic", &[&basic, arguments].concat())?;
        let up = bench.line(secs(700))?;
        ensure!(up["sas"] == sas, "not all SAs came up: {up}");
        Ok(bench)
    }

    /// Numbers of established IKE SAs and Child SAs known to a member.
    pub fn sas(&self, n: usize) -> Result<(u64, u64)> {
        let status = self.members[n].status()?;
        let number = |key: &str| status[key].as_u64().context("ctl status");
        Ok((number("ike_established")?, number("children")?))
    }

    /// Logs of the members but one, from these offsets on.
    pub fn logs_but(&self, n: usize, offsets: &[usize]) -> Result<String> {
        let mut text = String::new();
        for (i, member) in self.members.iter().enumerate().filter(|(i, _)| *i != n) {
            let log = member.log()?;
            text += log.get(offsets[i]..).unwrap_or_default();
        }
        Ok(text)
    }

    /// The current length of each member's log.
    pub fn log_offsets(&self) -> Result<Vec<usize>> {
        let length = |m: &Member| Ok(usize::try_from(m.log_path().metadata()?.len())?);
        self.members.iter().map(length).collect()
    }

    /// The process of a member.
    pub fn pid(&mut self, n: usize) -> Result<u32> {
        Ok(self.members[n].process()?.pid())
    }

    /// The host of a member.
    #[must_use]
    pub fn host(&self, n: usize) -> String {
        host(n)
    }
}

/// A running `evergate-bench`. Dropping it ends it.
#[derive(Debug)]
pub struct Bench {
    child: Child,
    commands: Option<ChildStdin>,
    lines: Receiver<String>,
}

impl Bench {
    /// Starts a bench from a command that execs it.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start(command: &mut Command) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context("starting the bench")?;
        let output = child.stdout.take().context("no output")?;
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let output = BufReader::new(output).lines();
            for line in output.map_while(std::result::Result::ok) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        Ok(Self {
            commands: child.stdin.take(),
            child,
            lines,
        })
    }

    /// The process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Gives it a command.
    pub fn say(&mut self, command: &str) -> Result<()> {
        let commands = self.commands.as_mut().context("it was told to end")?;
        writeln!(commands, "{command}").context("the bench has ended")
    }

    /// Reads the next line of output.
    pub fn line(&mut self, patience: Duration) -> Result<Value> {
        match self.lines.recv_timeout(patience) {
            Ok(line) => serde_json::from_str(&line).context(line),
            Err(RecvTimeoutError::Timeout) => bail!("the bench said nothing for {patience:?}"),
            Err(RecvTimeoutError::Disconnected) => bail!("the bench has ended"),
        }
    }

    /// Sends a command and returns the response.
    pub fn ask(&mut self, command: &str) -> Result<Value> {
        self.say(command)?;
        self.line(secs(120))
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        drop(self.commands.take());
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
