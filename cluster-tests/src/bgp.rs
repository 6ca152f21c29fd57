//! A cluster with BGP in its tunnel: the routing daemons run the files of `packaging/examples/bgp`.

use crate::cluster::{Gateway, MEMBERS, Pace, Trio, host};
use crate::connection::Connection;
use crate::flow::{Flow, Report};
use crate::lab::{Lab, PROTECTED};
use crate::member::WITH_FENCER;
use crate::process::Process;
use crate::strongswan::Esp;
use crate::{Result, millis, secs, until};
use anyhow::ensure;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

/// An address in the network that the far router announces.
pub const FAR: &str = "10.7.0.1";

/// Longer than any default timer of the daemons.
const AT_LAST: Duration = secs(300);

/// A routing daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Daemon {
    /// BIRD 2.
    Bird,
    /// FRR.
    Frr,
}

/// The routers at both ends of the tunnel.
#[derive(Debug, Clone, Copy)]
pub struct Routers {
    /// The daemon on the members.
    pub ours: Daemon,
    /// The daemon on the peer.
    pub far: Daemon,
    /// Whether the far router helps with graceful restart, as both do by default.
    pub helps: bool,
    /// Whether both ends use BFD.
    pub bfd: bool,
}

impl Routers {
    /// Starts the daemons, and waits until routes have been exchanged.
    pub fn start(self, trio: &mut Trio) -> Result<Vec<Process>> {
        let owner = trio.active("g1")?;
        self.start_for(trio, owner)
    }

    /// The same for a tunnel whose SA is at member `owner`.
    pub fn start_for(self, trio: &Trio, owner: usize) -> Result<Vec<Process>> {
        let mut far = self.example("far-", self.far)?;
        if !self.helps {
            far = far
                .replace("graceful restart aware", "graceful restart off")
                .replace(
                    " bgp router-id",
                    " bgp graceful-restart-disable\n bgp router-id",
                );
        }
        let mut all = self.run(&trio.lab, "peer1", self.far, &far)?;
        let ours = self.example("", self.ours)?;
        for n in 0..MEMBERS {
            all.extend(self.run(&trio.lab, &host(n), self.ours, &ours)?);
        }
        has_session(&trio.lab, owner)?;
        Ok(all)
    }

    fn example(self, side: &str, daemon: Daemon) -> Result<String> {
        let daemon = format!("{daemon:?}").to_lowercase();
        let bfd = if self.bfd { "-bfd" } else { "" };
        crate::pages::read(&format!("packaging/examples/bgp/{side}{daemon}{bfd}.conf"))
    }

    fn run(self, lab: &Lab, host: &str, daemon: Daemon, config: &str) -> Result<Vec<Process>> {
        let path = lab.dir_of(&format!("{host}-{daemon:?}"))?;
        fs::write(path.join("config"), config)?;
        let dir = path.display();
        let namespace = lab.namespace(host);
        let start = |name: &str, script: String| {
            let command = ["ip", "netns", "exec", &namespace, "sh", "-c", &script];
            Process::start(&command, &[], &path.join(format!("{name}.out")))
        };
        if daemon == Daemon::Bird {
            let script = format!("exec /usr/sbin/bird -d -c {dir}/config -s {dir}/control");
            return Ok(vec![start("bird", script)?]);
        }
        // FRR stays root, because a process that changes its user would outlive an aborted drill.
        // It then wants root in its group. `ip netns exec` keeps the mounts from the machine.
        fs::write(path.join("group"), "root:x:0:\nfrrvty:x:1:root\n")?;
        let frr = |name: &str, more: &str| {
            let script = format!(
                "mount --bind {dir}/group /etc/group && mount -t tmpfs none /var/tmp && \
                 exec /usr/lib/frr/{name} -u root -g root -P 0 --log stdout -i {dir}/{name}.pid \
                 -z {dir}/zserv --vty_socket {dir} {more}"
            );
            start(name, script)
        };
        let mut all = vec![frr("zebra", "-f /dev/null")?];
        appears(&path.join("zserv"))?;
        if self.bfd {
            all.push(frr("bfdd", &format!("-f /dev/null --bfdctl {dir}/bfd"))?);
        }
        all.push(frr("bgpd", &format!("-f {dir}/config"))?);
        all.reverse();
        Ok(all)
    }
}

fn appears(socket: &Path) -> Result<()> {
    until(secs(20), "zebra listens", || Ok(socket.exists()))
}

/// Starts a cluster whose tunnel `aws1` is up, and carries only what BGP routes into it. The
/// members run `program`, or else the binary under test.
pub fn cluster(pace: Pace, program: Option<&str>) -> Result<Trio> {
    let mut trio = Trio::unstarted_at(pace, Esp::InUdp, Gateway::usual(), use_interface)?;
    for member in &mut trio.members {
        if let Some(program) = program {
            member.use_program(program);
        }
        member.spawn(&[WITH_FENCER])?;
    }
    trio.all_serve()?;
    trio.active("g1")?;
    prepare_far_router(&trio.lab)?;
    trio.up("g1")?;
    Ok(trio)
}

/// Makes a connection, from the peer's view, that of the tunnel `aws1`.
pub fn use_interface(c: &mut Connection) {
    c.local_ts = vec!["169.254.10.1/32".into(), "10.7.0.0/16".into()];
    c.remote_ts = vec!["169.254.10.2/32".into(), "10.10.2.0/24".into()];
    c.actions += "\ninterface = \"aws1\"";
    c.tables = "[interfaces.aws1]\naddresses = [\"169.254.10.2/30\"]\n".into();
}

/// Gives `peer1` the addresses of the far router.
pub fn prepare_far_router(lab: &Lab) -> Result<()> {
    for line in [
        format!("addr add {FAR} dev lo").as_str(),
        "addr add 169.254.10.1/30 dev ipsec0",
        // The route that strongSwan makes for its selector would hide the loss of the daemon's.
        "rule add pref 10 to 10.10.2.0/24 lookup main suppress_prefixlength 0",
        "rule add pref 11 to 10.10.2.0/24 blackhole",
    ] {
        lab.ip("peer1", line)?;
    }
    Ok(())
}

/// Waits until member `n` has a session, and its daemon and the far one have each other's routes.
pub fn has_session(lab: &Lab, n: usize) -> Result<()> {
    let member = host(n);
    until(AT_LAST, "routes are exchanged", || {
        let sockets = ["ss", "-Htn", "state", "established", "dst", "169.254.10.1"];
        ensure!(!lab.exec(&member, &sockets)?.is_empty(), "no session");
        for (on, network) in [(member.as_str(), "10.7.0.0/16"), ("peer1", "10.10.2.0/24")] {
            let routes = lab.exec(on, &["ip", "-N", "route", "show", network])?;
            let is_learnt = routes.contains("proto 12 ") || routes.contains("proto 186 ");
            ensure!(is_learnt, "{on}: {routes}");
        }
        Ok(true)
    })
}

/// What happens to the gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// A planned move to this member.
    Move(usize),
    /// Its owner is killed, and started again afterwards. The owner's daemon goes on.
    Kill,
}

/// What an [`Event`] has cost.
#[derive(Debug)]
pub struct Outcome {
    /// A datagram every 5 ms each way, between the networks that the routers announce.
    pub traffic: Report,
    /// The time until the successor's daemon had a session and routes.
    pub session: Duration,
}

impl Outcome {
    /// The longest time without traffic in either direction.
    #[must_use]
    pub fn gap(&self) -> Duration {
        let Report { forth, back } = &self.traffic;
        // A host without a route refuses its datagrams, which is no outage on their way.
        let refused = forth.refused.len().max(back.refused.len());
        let without_route = millis(5) * u32::try_from(refused).unwrap_or(u32::MAX);
        forth
            .longest_outage
            .max(back.longest_outage)
            .max(without_route)
    }

    /// The datagrams that did not arrive, or had no route.
    #[must_use]
    pub fn lost(&self) -> u64 {
        let ways = [&self.traffic.forth, &self.traffic.back];
        ways.iter()
            .map(|way| way.lost + way.refused.len() as u64)
            .sum()
    }
}

/// Causes an event under traffic, which goes on for `after` once the successor has a session.
pub fn undergo(trio: &mut Trio, event: Event, after: Duration) -> Result<Outcome> {
    let owner = trio.active("g1")?;
    let ends = (("peer1", FAR), ("host", PROTECTED[0]));
    let flow = Flow::start(&trio.lab, ends.0, ends.1, millis(5), 200)?;
    flow.runs(50, AT_LAST)?;
    let begun = Instant::now();
    match event {
        Event::Move(to) => trio.move_to(owner, "g1", to)?,
        Event::Kill => trio.members[owner].kill9()?,
    }
    let successor = trio.active("g1")?;
    has_session(&trio.lab, successor)?;
    let session = begun.elapsed();
    flow.runs(usize::try_from(after.as_millis() / 5)?, AT_LAST)?;
    let traffic = flow.stop();
    if event == Event::Kill {
        trio.members[owner].start_again(&[WITH_FENCER])?;
        trio.has_caught_up(owner)?;
    }
    Ok(Outcome { traffic, session })
}

/// Adds so many routes into the tunnel on member `n`, as a daemon without a limit would.
pub fn flood(lab: &Lab, n: usize, routes: u32) -> Result<()> {
    for_each_route(lab, n, "add", routes)
}

/// Deletes the routes of a [`flood`]. `ip route flush` would fail after 30 s, which a busy machine
/// needs for thousands of routes.
pub fn withdraw(lab: &Lab, n: usize, routes: u32) -> Result<()> {
    for_each_route(lab, n, "del", routes)
}

fn for_each_route(lab: &Lab, n: usize, verb: &str, routes: u32) -> Result<()> {
    let line = |i: u32| {
        let address = std::net::Ipv4Addr::from(0x6440_0000 + i);
        format!("route {verb} {address} dev aws1 table 100 proto 99\n")
    };
    let file = lab.dir().join("routes");
    fs::write(&file, String::from_iter((0..routes).map(line)))?;
    lab.ip(&host(n), &format!("-batch {}", file.display()))
}
