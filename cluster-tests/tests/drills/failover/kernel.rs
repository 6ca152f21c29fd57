//! Clusters in which some or all members use kernel ESP: a tunnel moves between kernels, to a
//! userspace member, and back. This is a single drill because booting `cargo xtask guest` and
//! starting a cluster there is slow.

use crate::administration::operators::is_told;
use anyhow::ensure;
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{Trio, host};
use evergate_cluster_tests::connection::Plane::{Kernel, Userspace};
use evergate_cluster_tests::fencer::logged;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::inner::TcpConnections;
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::lab::{PROTECTED, inside};
use evergate_cluster_tests::sa::Spis;
use evergate_cluster_tests::{Result, secs, until};
use nix::sys::signal::Signal;
use std::time::Instant;

const G: &str = "g1";

/// The members with kernel ESP, and the one with userspace ESP.
const KERNELS: [usize; 2] = [0, 1];
const OTHER: usize = 2;

/// Number of datagrams each way that shows traffic is flowing.
const SOME: usize = 10;

/// A cluster, its tunnel, and traffic through it.
struct Run {
    trio: Trio,
    spis: Spis,
    flow: Flow,
    /// Idle connections, which the members' firewalls pass only with their conntrack entries.
    connections: TcpConnections,
    started: Instant,
}

fn name(n: usize) -> String {
    format!("m{}", n + 1)
}

/// The kernel member that is not this one.
fn twin(n: usize) -> usize {
    KERNELS[0] + KERNELS[1] - n
}

impl Run {
    fn start() -> Result<Self> {
        let started = Instant::now();
        let mut trio = Trio::start_in_kernels([Kernel, Kernel, Userspace])?;
        eprintln!("{:?}: the cluster serves", started.elapsed());
        trio.install_firewalls()?;
        let flow = trio.traffic(V4, 50)?;
        trio.members[OTHER].ctl(&["drain", &name(OTHER)])?;
        until(secs(10), "a kernel has the gateway", || {
            Ok(KERNELS.contains(&trio.active(G)?))
        })?;
        // The third member supports it, but a tunnel may move to any member.
        for n in KERNELS {
            let says = "does not support transport mode: no member negotiates that";
            is_told(&trio, OTHER, "abilities", &name(n), says)?;
        }
        let spis = trio.up(G)?;
        let connections = trio.connect(V4, 2, secs(1))?;
        Ok(Self {
            trio,
            spis,
            flow,
            connections,
            started,
        })
    }

    /// Checks that this member takes over and traffic continues on the same SAs. Until then a dead
    /// member's kernel may keep forwarding.
    fn goes_on(&mut self, what: &str, at: usize) -> Result<()> {
        until(secs(20), what, || self.trio.serves(at, G))?;
        let taken = self.started.elapsed();
        self.flow.runs(SOME, secs(20))?;
        self.trio.keeps(G, &self.spis)?;
        self.connections.survived(what)?;
        ensure!(self.trio.active(G)? == at, "somebody else has it: {what}");
        eprintln!("{taken:?}: {what}; {:?}: seen", self.started.elapsed());
        Ok(())
    }

    /// Waits until a member has the entries of the connections, as it needs to before a takeover.
    fn is_prepared(&self, n: usize) -> Result<()> {
        let port = self.connections.port();
        let count = self.connections.count();
        self.trio.tracks(n, port, count)
    }

    fn drain(&self, n: usize, undo: bool) -> Result<()> {
        let name = name(n);
        let all = ["drain", &name, "--undo"];
        let words = if undo { &all[..] } else { &all[..2] };
        self.trio.members[n].ctl(words).map(drop)
    }

    /// Kills a member that still has its first process, and so its fencer. Its kernel keeps its
    /// states, but must be silent from the certificate on, seconds before the lease ends.
    fn kill(&mut self, n: usize) -> Result<()> {
        logged(&self.trio.members[n], "fencer-ready", 0)?;
        KERNELS.into_iter().try_for_each(|n| self.is_prepared(n))?;
        let killed = now();
        self.trio.members[n].kill9()?;
        let other = &self.trio.members[(n + 1) % self.trio.members.len()];
        let certified = logged(other, "member-dead", killed)?;
        self.flow.runs(SOME, secs(20))?;
        self.trio.has_one_owner_since(certified)
    }

    /// Number of packets a member's kernel has sent with the gateway's XFRM states.
    fn sent(&self, n: usize) -> Result<u64> {
        let states = self.states(n)?;
        let ours = states
            .split("\nsrc ")
            .filter(|s| s.trim_start_matches("src ").starts_with("192.0.2.2 "));
        let counts = ours.filter_map(|state| {
            let (_, after) = state.split_once("lifetime current:")?;
            let (_, packets) = after.lines().nth(1)?.split_once("(bytes), ")?;
            packets.strip_suffix("(packets)")?.parse::<u64>().ok()
        });
        Ok(counts.sum())
    }

    fn states(&self, n: usize) -> Result<String> {
        let command = ["ip", "-s", "xfrm", "state"];
        self.trio.lab.exec(&host(n), &command)
    }

    /// Cuts a member off until its lease expires. Its policies then block traffic, and it releases
    /// the gateway once it learns it was replaced.
    fn cut_off(&mut self, n: usize, successor: usize) -> Result<()> {
        self.trio.cut(n, true)?;
        until(secs(20), "another member takes over", || {
            self.trio.serves(successor, G)
        })?;
        until(secs(10), "policies without a lease block", || {
            let policies = self.trio.lab.exec(&host(n), &["ip", "xfrm", "policy"])?;
            Ok(policies.contains("action block"))
        })?;
        self.trio.cut(n, false)?;
        self.has_let_go(n)?;
        self.goes_on("a member was cut off, and came back", successor)
    }

    /// Cuts all members off from each other. The owner's kernel goes on without a lease.
    fn hold_over(&mut self, owner: usize) -> Result<()> {
        let cut = now();
        KERNELS.iter().try_for_each(|n| self.trio.cut(*n, true))?;
        logged(&self.trio.members[owner], "holdover", cut)?;
        // Policies would block half a second after the lease.
        self.flow.runs(4 * SOME, secs(20))?;
        self.trio.cut(twin(owner), false)
    }

    fn has_let_go(&self, n: usize) -> Result<()> {
        until(secs(20), "it has let go of its states", || {
            Ok(!self.states(n)?.contains("proto esp"))
        })
    }

    /// Suspends a member until its lease expires. Its kernel keeps processing packets, but the
    /// dead-man switch lets none out.
    fn freeze(&mut self, n: usize, successor: usize) -> Result<()> {
        self.is_prepared(successor)?;
        self.trio.signal(n, Signal::SIGSTOP)?;
        until(secs(20), "another member takes over", || {
            self.trio.serves(successor, G)
        })?;
        self.flow.runs(SOME, secs(20))?;
        let taken = now();
        let before = self.sent(n)?;
        // Simulate an inside host that has not learned of the gateway's move.
        let [_, to] = inside(1);
        let old = format!("fd00:10:2::{}", 11 + n);
        self.trio
            .lab
            .ip("host", &format!("-6 route add {to}/128 via {old}"))?;
        let ping = ["ping", "-c", "3", "-i", "0.2", "-W", "1"];
        let ping = [&ping[..], &["-I", PROTECTED[1], &to]].concat();
        until(secs(20), "the stopped member's kernel encrypts", || {
            let answered = self.trio.lab.exec("host", &ping).is_ok();
            Invariant::Owner.kept(!answered, "an answer by a member without a lease")?;
            Ok(self.sent(n)? > before)
        })?;
        eprintln!(
            "{} packets of a member without a lease",
            self.sent(n)? - before
        );
        self.trio.has_one_owner_since(taken)?;
        self.trio
            .lab
            .ip("host", &format!("-6 route del {to}/128 via {old}"))?;
        self.trio.signal(n, Signal::SIGCONT)?;
        self.has_let_go(n)?;
        self.goes_on("a member was stopped, and came back", successor)?;
        self.trio.has_one_owner_since(taken)?;
        Ok(())
    }
}

/// Moves a tunnel between kernels by a kill, a handover and a cut, then to a userspace member by a
/// handover, and back to a kernel by a kill. Finally a kernel keeps running without its member or
/// its lease.
#[drill(everything, guest)]
fn a_tunnel_goes_from_kernel_to_kernel_and_to_another_plane() -> Result<()> {
    let mut run = Run::start()?;
    let established = now();
    let first = run.trio.active(G)?;
    run.goes_on("it is up", first)?;

    run.kill(first)?;
    let second = twin(first);
    run.goes_on("kernel to kernel, by a kill", second)?;
    run.trio.start_again(first)?;

    run.drain(second, false)?;
    run.goes_on("kernel to kernel, handed over", first)?;
    run.has_let_go(second)?;
    run.drain(second, true)?;

    run.hold_over(first)?;
    run.cut_off(first, second)?;

    run.drain(OTHER, true)?;
    run.trio.move_to(second, G, OTHER)?;
    run.goes_on("kernel to user space, handed over", OTHER)?;

    run.kill(OTHER)?;
    let third = run.trio.active(G)?;
    run.goes_on("user space to kernel, by a kill", third)?;
    run.trio.start_again(OTHER)?;

    run.drain(twin(third), false)?;
    run.freeze(third, OTHER)?;

    let Run { trio, flow, .. } = run;
    flow.stop().has_no_duplicate()?;
    let found = trio.finish()?;
    found.nobody_authenticated_after(established)?;
    let sent = found.esp_from("192.0.2.2");
    ensure!(sent > 0, "no ESP was seen");
    Ok(())
}
