//! Measures deaths of the active member, and handovers, with traffic on many SAs.

use super::{
    reported,
    results::{Results, Turn},
};
use crate::binaries;
use anyhow::{Context, ensure};
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::crowd::{Bench, Crowd};
use evergate_cluster_tests::death::Death;
use evergate_cluster_tests::member::{WITH_FENCER, choose_binary};
use evergate_cluster_tests::{Result, log, millis, secs, until};
use serde_json::Value;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

/// The figures of each window of traffic, and their paths in the report of `evergate-bench`.
const WINDOW: [(&str, &str); 4] = [
    ("longest gap, ms", "/close_gaps/worst_ms"),
    ("longest gap of all SAs, ms", "/gaps/worst_ms"),
    ("unanswered requests", "/unanswered"),
    ("longest stall of the peers, ms", "/stall_ms"),
];

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of rounds; each has a cluster of its own
    #[arg(long, default_value_t = 1)]
    rounds: u32,
    #[command(flatten)]
    plan: Plan,
    #[command(flatten)]
    binaries: binaries::Both,
}

/// What one cluster undergoes.
#[derive(Debug, clap::Args)]
pub(super) struct Plan {
    /// Number of kills in a round; the active member leads in every second one
    #[arg(long, default_value_t = 4)]
    kills: usize,
    /// Kinds of death, in turn: kill (SIGKILL), abort, crash (a signal that dumps core), oom (the
    /// out-of-memory killer), oom-refresh (the same, inside a refresh of the dead-man switch),
    /// container (the control group is killed), host (cut off from everything; needs nft)
    #[arg(long, value_delimiter = ',', default_value = "kill")]
    deaths: Vec<Death>,
    /// Number of drains after the kills
    #[arg(long, default_value_t = 0)]
    drains: usize,
    /// Number of peers, each with an IKE SA and a Child SA
    #[arg(long, default_value_t = 1000)]
    sas: usize,
    /// Time between two echo requests of a peer; raise it with the number of peers
    #[arg(long, value_name = "MS", default_value_t = 100)]
    interval: u64,
    /// Number of peers that send an echo request every 10 ms, and show the longest gap
    #[arg(long, default_value_t = 100)]
    close: usize,
    /// Number of handshakes that are under way at each kill
    #[arg(long, default_value_t = 8)]
    half_open: usize,
    /// The lease of the members, such as 150ms
    #[arg(long)]
    lease: Option<String>,
}

pub(super) fn run(args: &Args, results: &mut Results) -> Result<()> {
    let (binary, _) = args.binaries.release()?;
    let cases = ["kills"];
    results.rounds(args.rounds, &cases, |turn| args.plan.measure(&binary, turn));
    results.print_each(&cases)
}

impl Plan {
    /// Starts a cluster of this binary, and measures one round. Only one cluster exists at a time:
    /// an idle one would take a tenth of two CPUs from the other.
    pub(super) fn measure(&self, binary: &Path, turn: &mut Turn<'_>) -> Result<()> {
        choose_binary("evergate", binary);
        let mut run = Run::start(self)?;
        // Each kind of death hits a follower, and then the leader.
        let deaths = self.deaths.iter().cycle();
        let kills = deaths.flat_map(|death| [(*death, false), (*death, true)]);
        let earlier = turn.round as usize * self.kills;
        for (death, leads) in kills.skip(earlier).take(self.kills) {
            run.kill(death, leads, turn)?;
        }
        for _ in 0..self.drains {
            run.drain(turn)?;
        }
        run.during("no fault", turn, |_| {
            sleep(secs(3));
            Ok(())
        })?;
        run.finish()
    }
}

/// A cluster and its peers.
struct Run {
    bench: Bench,
    crowd: Crowd,
    /// The time for which a window goes on after an action, so that every SA sends in it.
    afterwards: Duration,
}

impl Run {
    fn start(plan: &Plan) -> Result<Self> {
        let mut crowd = Crowd::unstarted(Pace::Usual, 1, |_| {})?;
        crowd.env = &[WITH_FENCER];
        // The bridges stand for cables. This fails if they have no IP hooks anyway.
        for host in ["inet", "gw"] {
            let _ = crowd
                .lab
                .sysctl(host, &["net.bridge.bridge-nf-call-iptables=0"]);
        }
        if let Some(lease) = &plan.lease {
            crowd.configure_cluster(&format!("lease = {lease:?}"))?;
        }
        crowd.run()?;
        let options = format!(
            "--interval {} --close {} --half-open {}",
            plan.interval, plan.close, plan.half_open
        );
        Ok(Self {
            bench: crowd.traffic(plan.sas, &Vec::from_iter(options.split(' ')))?,
            crowd,
            afterwards: millis(400 + plan.interval),
        })
    }

    /// Waits until every SA has had a reply.
    fn all_are_answered(&mut self) -> Result<()> {
        let said = self.bench.ask("resume")?;
        ensure!(said["missing"] == 0, "SAs without an answer: {said}");
        Ok(())
    }

    /// Measures traffic as peers see it, during an action and shortly after.
    fn during(
        &mut self,
        what: &str,
        turn: &mut Turn<'_>,
        act: impl FnOnce(&mut Crowd) -> Result<()>,
    ) -> Result<()> {
        self.all_are_answered()?;
        self.bench.say("begin")?;
        act(&mut self.crowd)?;
        sleep(self.afterwards);
        add_window(what, &self.bench.ask("end")?, turn)
    }

    /// Kills the active member, as leader or follower, and restarts it.
    fn kill(&mut self, death: Death, leads: bool, turn: &mut Turn<'_>) -> Result<()> {
        let role = if leads { "leader" } else { "follower" };
        let what = format!("{}, {role}", death.name());
        self.crowd.place(leads)?;
        self.all_are_answered()?;
        let dead = self.crowd.active()?;
        let dying = death.prepare(&mut self.crowd, dead)?;
        // Let all members and their connections recover from the last kill.
        sleep(secs(1));
        let offsets = self.crowd.log_offsets()?;
        let (window, struck) = if let Some(signal) = death.signal() {
            // The bench sends the signal itself, in the middle of its handshakes.
            let pid = self.crowd.pid(dead)?;
            let window = self.bench.ask(&format!("kill {pid} {signal}"))?;
            let failed = reported(&window, "/half_open/failed")?;
            turn.add(&format!("{what}: handshakes that failed"), failed)?;
            let began = window["began_us"].as_u64().context("no time")?;
            (window, began)
        } else {
            self.bench.say("begin")?;
            dying.strike(&mut self.crowd)?;
            let struck = now();
            until(secs(30), "another member serves", || {
                let logs = self.crowd.logs_but(dead, &offsets)?;
                Ok(log::first(&logs, "gateway-taken", 0).is_some())
            })?;
            (self.bench.ask("end")?, struck)
        };
        // Replies from before the death do not show that an SA has survived it.
        self.all_are_answered()?;
        dying.bury(&mut self.crowd)?;
        add_window(&what, &window, turn)?;
        add_phases(&what, &self.crowd.logs_but(dead, &offsets)?, struck, turn)?;
        self.during("return of a member", turn, |crowd| crowd.start_again(dead))
    }

    /// Takes the gateway away from the member that has it.
    fn drain(&mut self, turn: &mut Turn<'_>) -> Result<()> {
        let from = self.crowd.active()?;
        let name = format!("m{}", from + 1);
        sleep(millis(500));
        self.during("drain", turn, |crowd| {
            crowd.members[from].ctl(&["drain", &name]).map(drop)
        })?;
        ensure!(self.crowd.active()? != from, "nothing was handed over");
        self.crowd.members[from].ctl(&["drain", &name, "--undo"])?;
        Ok(())
    }

    /// Checks what must hold on any machine, however busy it is.
    fn finish(mut self) -> Result<()> {
        let last = self.bench.ask("quit")?;
        for count in ["numbers_twice", "ike_ivs_twice", "forged", "deleted"] {
            ensure!(last[count] == 0, "{count} is not 0: {last}");
        }
        for n in 0..MEMBERS {
            let known = self.crowd.sas(n)?.0;
            let has_all = last["sas"].as_u64().is_some_and(|sas| known >= sas);
            ensure!(has_all, "m{} knows {known} SAs: {last}", n + 1);
        }
        self.crowd.lab.passed();
        Ok(())
    }
}

fn add_window(what: &str, window: &Value, turn: &mut Turn<'_>) -> Result<()> {
    for (figure, path) in WINDOW {
        turn.add(&format!("{what}: {figure}"), reported(window, path)?)?;
    }
    Ok(())
}

/// Breaks a gap down by the logs of the survivors. `struck` is the time of the death.
fn add_phases(what: &str, logs: &str, struck: u64, turn: &mut Turn<'_>) -> Result<()> {
    let when = |event: &str| log::first(logs, event, 0);
    let assigned = when("assigning").context("nobody assigned the gateway")?;
    let prepared = when("gateway-prepared").context("nobody prepared the gateway")?;
    let taken = when("gateway-taken").context("nobody took the gateway")?;
    let mut add = |phase: &str, from: u64, to: u64| {
        let time = to.saturating_sub(from) as f64 / 1000.0;
        turn.add(&format!("{what}: {phase}, ms"), time)
    };
    add("until the gateway is assigned", struck, assigned)?;
    if let Some(elected) = when("leader-elected").filter(|at| *at <= assigned) {
        add("of that until there is a leader", struck, elected)?;
    }
    add("then until its SAs are installed", assigned, prepared)?;
    add("then until it serves", prepared, taken)
}
