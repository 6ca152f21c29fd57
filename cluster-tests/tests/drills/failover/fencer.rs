//! A member dies in front of its fencer. Leases last for 90 s here, so only a proof can
//! bring a takeover about, and only the fencer can have silenced the dead member's kernel.

use anyhow::{Context, ensure};
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Trio, host, place};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::fencer::{self, NoMemory, kill_child_of, logged};
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::{FENCER, OWN_PIDS, RESTARTED, WITH_FENCER};
use evergate_cluster_tests::pings::Pings;
use evergate_cluster_tests::process::{Process, output};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, log, millis, secs, until};
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

const G: &str = "g1";

/// A proof begins with this, and is 40 bytes long.
const LABEL: &[u8] = b"EVGDEAD1";

/// A cluster, its tunnel, and traffic through it.
struct Run {
    flow: Flow,
    pings: Pings,
    spis: Spis,
    established: u64,
    trio: Trio,
}

impl Run {
    fn unstarted() -> Result<Trio> {
        let trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
        for member in &trio.members {
            member.reconfigure("lease = \"2100ms\"", "lease = \"90s\"")?;
        }
        // The peer keeps asking everybody for the gateway's addresses.
        let settings = [
            "base_reachable_time_ms=20",
            "delay_first_probe_time=0",
            "ucast_solicit=0",
            "mcast_resolicit=1000",
            "retrans_time_ms=20",
        ];
        for (family, setting) in [4, 6].iter().flat_map(|f| settings.map(|s| (f, s))) {
            let setting = format!("net.ipv{family}.neigh.up0.{setting}");
            trio.lab.sysctl("peer1", &[&setting])?;
        }
        Ok(trio)
    }

    fn start(mut trio: Trio, envs: [&[(&str, &str)]; MEMBERS]) -> Result<Self> {
        for (member, env) in trio.members.iter_mut().zip(envs) {
            member.spawn(env)?;
        }
        trio.all_serve()?;
        for member in &trio.members {
            logged(member, "fencer-ready", 0)?;
        }
        trio.active(G)?;
        Ok(Self {
            spis: trio.up(G)?,
            established: now(),
            flow: trio.traffic(V4, 5)?,
            pings: Pings::start(&trio.lab, "peer1", "2001:db8::2", "0.01")?,
            trio,
        })
    }

    /// Returns a time from which on only the active member has spoken, after it has done so.
    fn settled(&self) -> Result<u64> {
        let since = now();
        self.flow.runs(10, secs(20))?;
        Ok(since)
    }

    /// Checks that another member has taken over from `dead`, whose host has fallen silent before.
    fn goes_on_without(&mut self, dead: usize, since: u64) -> Result<()> {
        for other in (0..MEMBERS).filter(|n| *n != dead) {
            logged(&self.trio.members[other], "member-dead", since)?;
        }
        ensure!(self.trio.active(G)? != dead, "it serves again");
        self.flow.runs(20, secs(20))?;
        self.pings.run(20, secs(20))?;
        self.trio.keeps(G, &self.spis)?;
        let lab = &self.trio.lab;
        let host = host(dead);
        let addresses = lab.exec(&host, &["ip", "-br", "address"])?;
        let mut all = Gateway::usual()
            .outer
            .into_iter()
            .chain(Gateway::usual().inner);
        ensure!(!all.any(|a| addresses.contains(&a)), "{addresses}");
        let rules = lab.exec(&host, &["nft", "list", "ruleset"])?;
        let mut switches = rules
            .split("table ")
            .filter(|table| table.contains("live4"));
        let is_closed = rules.contains("live4") && !switches.any(|table| table.contains("expires"));
        Invariant::Owner.kept(is_closed, format_args!("the switch is open: {rules}"))?;
        until(secs(20), "the successor answers neighbours", || {
            self.trio.has_changed_hands_once(since)
        })
    }

    fn start_again(&mut self, n: usize, env: &[(&str, &str)]) -> Result<()> {
        let since = now();
        self.trio.members[n].start_again(env)?;
        logged(&self.trio.members[n], "fencer-ready", since)?;
        self.trio.has_caught_up(n)
    }

    /// Ends the active member, and returns it with the microseconds from its proof to the
    /// next leader, if it led.
    fn round(
        &mut self,
        leads: bool,
        end: impl Fn(&mut Process) -> Result<()>,
    ) -> Result<(usize, Option<u64>)> {
        let dead = place(&mut self.trio.members, G, leads)?;
        let since = self.settled()?;
        let process = self.trio.members[dead].process()?;
        let killed = now();
        end(process)?;
        until(secs(20), "it ends", || Ok(process.ended()?.is_some()))?;
        let status = process.ended()?.context("no status")?;
        Invariant::Keys.kept(!status.core_dumped(), "a core was dumped")?;
        self.trio.members[dead].wait_for_end()?;
        self.goes_on_without(dead, since)?;
        let first = |event| {
            let logs = self.trio.members.iter().filter_map(|m| m.log().ok());
            logs.filter_map(|text| log::first(&text, event, killed))
                .min()
        };
        let times = [
            "member-dead",
            "leader-elected",
            "assigning",
            "gateway-prepared",
            "gateway-taken",
        ]
        .map(|event| (event, first(event).map(|at| at - killed)));
        eprintln!("m{} ({status}), microseconds: {times:?}", dead + 1);
        let election = times[1]
            .1
            .zip(times[0].1)
            .map(|(to, from)| to.saturating_sub(from));
        self.start_again(dead, &[WITH_FENCER])?;
        Ok((dead, election))
    }

    /// Records the proofs that cross the members' network.
    fn eavesdrop(&self) -> Result<Process> {
        let lab = &self.trio.lab;
        let filter = "tcp[(tcp[12] >> 4) * 4:4] = 0x45564744";
        let namespace = lab.namespace("gw");
        let file = lab.dir().join("certificates");
        let mut command = vec!["ip", "netns", "exec", &namespace, "tcpdump", "-Z", "root"];
        command.extend(["--immediate-mode", "-U", "-i", "raft", "-w"]);
        command.extend([file.to_str().context("path")?, filter]);
        let tcpdump = Process::start(&command, &[], &lab.dir().join("eavesdropper.log"))?;
        until(secs(10), "tcpdump listens", || {
            Ok(fs::read_to_string(tcpdump.log_path())?.contains("listening on"))
        })?;
        Ok(tcpdump)
    }

    /// Sends every member all recorded proofs again, and some that are made up.
    fn ignores_false_proofs(&mut self, deaths: usize) -> Result<()> {
        let recorded = fs::read(self.trio.lab.dir().join("certificates"))?;
        let real = recorded.windows(40).filter(|w| w.starts_with(LABEL));
        let mut all: BTreeSet<Vec<u8>> = real.map(Vec::from).collect();
        ensure!(all.len() == deaths, "{} proofs", all.len());
        all.extend([[LABEL, &[0; 32]].concat(), vec![b'E'; 40]]);
        let since = now();
        for (n, proof) in (0..MEMBERS).flat_map(|n| all.iter().map(move |c| (n, c))) {
            let port = format!("10.77.0.{}:4510", 11 + n);
            let from = host((n + 1) % MEMBERS);
            let mut stream = self.trio.lab.on(&from, || Ok(TcpStream::connect(&port)?))?;
            stream.set_read_timeout(Some(secs(20)))?;
            stream.write_all(proof)?;
            // The member closes the connection when it has judged.
            ensure!(stream.read(&mut [0])? == 0, "an answer");
        }
        self.flow.runs(20, secs(20))?;
        for member in &self.trio.members {
            for event in ["member-dead", "assigning"] {
                let is_ignored = log::first(&member.log()?, event, since).is_none();
                Invariant::Owner.kept(is_ignored, format_args!("{event} by a false proof"))?;
            }
        }
        Ok(())
    }

    fn finish(self) -> Result<()> {
        drop(self.pings);
        self.flow.stop().has_no_duplicate()?;
        let found = self.trio.finish()?;
        found.nobody_authenticated_after(self.established)
    }
}

#[drill(long)]
fn any_death_is_certified_and_no_false_proof_counts() -> Result<()> {
    let mut run = Run::start(Run::unstarted()?, [&[WITH_FENCER]; MEMBERS])?;
    let eavesdropper = run.eavesdrop()?;

    // A fencer that dies is replaced.
    let active = place(&mut run.trio.members, G, false)?;
    let since = now();
    kill_child_of(run.trio.members[active].process()?.pid())?;
    logged(&run.trio.members[active], "fencer-lost", since)?;
    logged(&run.trio.members[active], "fencer-ready", since)?;

    // A member that dumped its core would linger meanwhile. It does not, whatever the limit is.
    let crash = |process: &mut Process| {
        let pid = format!("--pid={}", process.pid());
        output(&["prlimit", "--core=unlimited", &pid], &[])?;
        process.signal(Signal::SIGILL)
    };
    let mut rounds = vec![
        run.round(false, Process::kill9)?,
        run.round(true, Process::kill9)?,
        run.round(false, |process| process.signal(Signal::SIGABRT))?,
        run.round(true, crash)?,
    ];
    match NoMemory::create() {
        Some(group) => rounds.push(run.round(false, |process| group.admit(process.pid()))?),
        None => eprintln!("skipped the out-of-memory killer: no control group can be made"),
    }
    // An election by time-out takes half a second at least.
    let fastest = rounds.iter().filter_map(|(_, election)| *election).min();
    ensure!(fastest.is_some_and(|us| us < 400_000), "{rounds:?}");

    // The worst moment for an old proof: its member leads and serves again.
    for _ in 0..MEMBERS {
        let leader = run.trio.leader()?;
        if rounds.iter().all(|(dead, _)| *dead != leader) {
            rounds.push(run.round(true, Process::kill9)?);
        }
    }
    place(&mut run.trio.members, G, true)?;
    drop(eavesdropper);
    run.ignores_false_proofs(rounds.len())?;
    run.finish()
}

#[drill]
fn a_fencer_outlives_containers_and_restarts_its_member() -> Result<()> {
    let trio = Run::unstarted()?;
    let socket = trio.members[0].dir().join("fencer.sock");
    let socket = socket.to_str().context("path")?;
    let fencer = fencer::start(&trio.lab, &host(0), socket)?;
    let contained = [(FENCER, socket), (OWN_PIDS, "")];
    let restarted = [WITH_FENCER, (RESTARTED, "")];
    let mut run = Run::start(trio, [&contained, &restarted, &[WITH_FENCER]])?;
    for thread in fs::read_dir(format!("/proc/{}/task", fencer.pid()))? {
        let status = fs::read_to_string(thread?.path().join("status"))?;
        ensure!(status.contains("CapPrm:\t0000000000001000"), "{status}");
    }
    eprintln!("the fencer has {} KiB", fencer.resident_kib()?);

    // Both processes have the ID 1. The fencer is stopped when the second dies.
    for is_stopped in [false, true] {
        run.trio.move_to(0, G, 0)?;
        until(secs(20), "it serves", || run.trio.serves(0, G))?;
        let since = run.settled()?;
        if is_stopped {
            fencer.signal(Signal::SIGSTOP)?;
        }
        run.trio.members[0].kill9()?;
        if is_stopped {
            // All connections are closed by now, which proves nothing.
            std::thread::sleep(millis(500));
            let is_taken = run.trio.serves(1, G)? || run.trio.serves(2, G)?;
            fencer.signal(Signal::SIGCONT)?;
            Invariant::Owner.kept(!is_taken, "a takeover without a proof")?;
        }
        run.goes_on_without(0, since)?;
        run.start_again(0, &contained)?;
    }

    run.trio.move_to(1, G, 1)?;
    until(secs(20), "it serves", || run.trio.serves(1, G))?;
    let since = run.settled()?;
    kill_child_of(run.trio.members[1].process()?.pid())?;
    logged(&run.trio.members[1], "fencer-ready", since)?;
    logged(&run.trio.members[2], "member-dead", since)?;
    run.flow.runs(20, secs(20))?;
    run.trio.keeps(G, &run.spis)?;

    run.trio.members[1].stop()?;
    run.trio.members[0].kill9()?;
    drop(fencer);
    run.finish()
}

#[drill]
fn what_a_peer_sends_while_its_sa_is_installed_is_delayed_and_not_lost() -> Result<()> {
    // With its usual timers the peer's kernel keeps the dead neighbour, and so queues nothing.
    let trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    let slow = [WITH_FENCER, ("EVERGATE_SLOW_INSTALL", "3000")];
    let mut run = Run::start(trio, [&slow; MEMBERS])?;
    let since = run.settled()?;
    let active = run.trio.active(G)?;
    let before = run.flow.elapsed();
    let killed = now();
    run.trio.members[active].kill9()?;
    until(secs(30), "datagrams have waited at the successor", || {
        let has_waited = |(sent, delay): &(Duration, Duration)| *sent > before && *delay > secs(1);
        Ok(run.flow.delays().into_iter().filter(has_waited).count() >= 20)
    })?;
    let successor = run.trio.active(G)?;
    let installed = logged(&run.trio.members[successor], "gateway-prepared", killed)?;
    let speakers = run.trio.speakers_in(since..installed)?;
    ensure!(speakers.len() == 2, "no early announcement: {speakers:?}");
    run.flow.runs(20, secs(20))?;
    run.trio.keeps(G, &run.spis)?;
    run.finish()
}

#[drill(quick)]
fn a_standby_follows_a_rekey_and_has_nothing_to_install_in_the_takeover() -> Result<()> {
    let mut run = Run::start(Run::unstarted()?, [&[WITH_FENCER]; MEMBERS])?;
    run.trio.peer.rekey_child(C1)?;
    let before = run.spis.clone();
    until(secs(20), "both ends have the new Child SA alone", || {
        run.spis = run.trio.agree(G, 1)?;
        Ok(run.spis != before)
    })?;
    let dead = run.trio.active(G)?;
    let since = run.settled()?;
    for n in (0..MEMBERS).filter(|n| *n != dead) {
        run.trio.has_caught_up(n)?;
    }
    run.trio.members[dead].kill9()?;
    run.goes_on_without(dead, since)?;
    let successor = run.trio.active(G)?;
    let log = run.trio.members[successor].log()?;
    ensure!(log.contains("children=1 preinstalled=1"), "{log}");
    until(
        secs(20),
        "its own packets have a source for the tunnel",
        || {
            let routes = ["ip", "route", "show", "table", "all", "dev", "evergate0"];
            Ok(run
                .trio
                .lab
                .exec(&host(successor), &routes)?
                .contains(" src 10."))
        },
    )?;
    run.finish()
}

#[drill]
fn a_member_that_is_alone_is_started_again_with_its_tunnel() -> Result<()> {
    let mut duo = Duo::start(&Setup::new(V4))?;
    duo.member.stop()?;
    duo.member.start_again(&[(RESTARTED, "")])?;
    duo.peer.initiate(C1, C1)?;
    let spis = duo.agree(1)?;
    for _ in 0..2 {
        let fencer = duo.member.process()?.pid();
        let killed = now();
        kill_child_of(fencer)?;
        let back = logged(&duo.member, "gateway-taken", killed)?;
        eprintln!("back after {} ms", (back - killed) / 1000);
        logged(&duo.member, "started", killed)?;
        duo.keeps(&spis)?;
    }
    let log = duo.member.log()?;
    ensure!(log.contains("SIGKILL; restarting the member in"), "{log}");
    duo.member.stop()?;
    duo.finish().map(drop)
}
