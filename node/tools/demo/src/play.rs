//! The demo scenario.

pub(crate) mod console;

use crate::{
    Args,
    capture::Capture,
    gateway::{self, Gateway},
    network::{NetNs, Network},
    peer::{self, Peer},
    picture::SaSnapshot,
    progress::{Progress, StatusLine},
    report::{Facts, Kill, Report, Restart},
    topology::{Agreement, CLUSTER_DIR, OFFICE, Topology},
    traffic::{Host, Traffic},
};
use anyhow::{Context, Result, anyhow, bail, ensure};
use evergate_host::{DeadMan, DeadManConfig};
use evergate_provision::pki;
use std::{
    path::Path,
    time::{Duration, Instant},
};

/// Timeout for processes to start, SAs to come up and traffic to resume.
const PATIENCE: Duration = Duration::from_secs(30);
/// Polling interval.
const GLANCE: Duration = Duration::from_millis(5);
/// Interval between status queries to the members.
const QUESTION: Duration = Duration::from_millis(100);
/// Packets needed in each direction for traffic to count as flowing.
const FLOWING: usize = 100;
/// Undisturbed traffic before each kill and after the last.
const CALM: Duration = Duration::from_secs(1);
/// Time allowed for packets in flight to arrive.
const DRAIN: Duration = Duration::from_millis(300);
/// Default limit on the gap caused by a takeover.
const LONGEST_GAP: Duration = Duration::from_secs(1);

/// The running demo. Field order matters: the processes are dropped before the network.
struct Stage {
    members: Vec<Gateway>,
    peers: Vec<Peer>,
    /// Name and version of the peers' program.
    peer: String,
    traffic: Option<Traffic>,
    /// Absent with the console, because the checker remembers every packet.
    capture: Option<Capture>,
    network: Network,
    progress: Progress,
    kills: (usize, usize),
    /// The gap of the last kill.
    gap: Option<Duration>,
    active: Option<Active>,
    asked: Option<Instant>,
}

/// The member that serves the virtual gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Active {
    /// Index of the member.
    index: usize,
    /// The epoch in which it serves.
    epoch: u32,
}

/// Runs the scenario, with all files in `root`.
pub(crate) async fn play(args: &Args, root: &Path) -> Result<Report> {
    let began = Instant::now();
    let topology = Topology::new(args.members, args.peers);
    let mut stage = Stage::set(args, &topology, root)?;
    let (before, handshakes) = match stage.establish(&topology).await {
        Ok(seen) => seen,
        Err(error) => {
            stage.show_logs();
            return Err(error);
        }
    };
    let mut kills = Vec::new();
    // From here on, errors become part of the report.
    let mut failure = stage.kill_again_and_again(&mut kills).await.err();
    let after = match stage.picture().await {
        Ok(after) => after,
        Err(error) => {
            failure.get_or_insert(error);
            SaSnapshot::default()
        }
    };
    let mut rekeyed = 0;
    if failure.is_none() {
        let exchanged = stage.exchange(&mut rekeyed).await;
        failure = exchanged
            .context("the SAs exist, but cannot be rekeyed")
            .err();
    }
    if failure.is_some() {
        stage.show_logs();
    }
    stage.progress.clear();
    let mut traffic = stage.traffic.take().context("there was no traffic")?;
    traffic.stop_sending()?;
    tokio::time::sleep(DRAIN).await;
    let totals = traffic.finish()?;
    let (wire, frames_missed) = stage.capture.context("there was no capture")?.finish()?;
    let begun_anew = (wire.begun.len() - handshakes) as u64;
    let given = args.max_gap.map(|ms| Duration::from_millis(ms.into()));
    Ok(Report::new(Facts {
        members: stage.members.len(),
        peers: stage.peers.len(),
        peer: stage.peer,
        kills,
        gap_limit: given.or(topology.is_cluster().then_some(LONGEST_GAP)),
        failure: failure.map(|error| format!("{error:#}")),
        totals,
        same_spis: before.same_spis(&after),
        reauthentications: begun_anew.max(before.authenticated_again(&after)),
        before: before.summary(),
        after: after.summary(),
        rekeyed,
        wire,
        frames_missed,
        took: began.elapsed(),
    }))
}

impl Stage {
    /// Creates namespaces, links and files, and starts only the capture.
    fn set(args: &Args, topology: &Topology, root: &Path) -> Result<Self> {
        let mut progress = Progress::new(!args.console);
        let secrets = topology.peers.iter().map(|_| secret());
        let agreement = Agreement {
            encap: args.encap,
            secrets: secrets.collect::<Result<_>>()?,
        };
        if topology.is_cluster() {
            check_nftables()?;
        }
        let network = Network::new(topology)?;
        let capture = (!args.console).then(|| Capture::start(&network.internet));
        let capture = capture.transpose()?;
        make_cluster(topology, &root.join(CLUSTER_DIR))?;
        let mut members = Vec::new();
        for (member, ns) in topology.members.iter().zip(&network.members) {
            let config = topology.member_config(member, &agreement, root);
            members.push(Gateway::new(&member.name, ns, root, &config)?);
        }
        let (peers, peer) = peer::make(args.peer, topology, &network, &agreement, root)?;
        progress.event(&format!(
            "namespaces made for {} member(s), {} peer(s) ({peer}) and the hosts behind them",
            members.len(),
            peers.len()
        ));
        Ok(Self {
            members,
            peers,
            peer,
            traffic: None,
            capture,
            network,
            progress,
            kills: (0, usize::from(args.kills)),
            gap: None,
            active: None,
            asked: None,
        })
    }

    /// Starts the processes and waits for traffic to flow. Returns the SAs and the number of
    /// handshakes so far.
    async fn establish(&mut self, topology: &Topology) -> Result<(SaSnapshot, usize)> {
        self.start_all().await?;
        self.traffic = Some(Traffic::start(&self.pairs(topology))?);
        let flows = self.wait_for_traffic(0).await;
        flows.context("no traffic through the new tunnels")?;
        let before = self.picture().await?;
        let handshakes = self.capture.as_ref().map(|c| c.findings().begun.len());
        Ok((before, handshakes.unwrap_or(0)))
    }

    async fn kill_again_and_again(&mut self, kills: &mut Vec<Kill>) -> Result<()> {
        for _ in 0..self.kills.1 {
            self.calm().await?;
            self.measure(kills)?;
            let active = self.wait_for_active().await?;
            let kill = self.kill(active).await?;
            self.gap = Some(kill.gap);
            kills.push(kill);
        }
        self.calm().await?;
        self.measure(kills)
    }

    /// Checks that IKE still works in both directions after the kills: first the peers rekey their
    /// Child SAs, then the active member does.
    async fn exchange(&mut self, rekeyed: &mut u64) -> Result<()> {
        for peer in &mut self.peers {
            *rekeyed += peer.rekey().await?;
        }
        self.wait_for_agreement().await?;
        let active = self.wait_for_active().await?;
        *rekeyed += self.members[active.index].rekey().await?;
        self.wait_for_agreement().await?;
        let since = self.now()?;
        self.wait_for_traffic(since).await
    }

    /// Attributes any gap up to now to the last kill: traffic must not stall when the killed member
    /// rejoins either.
    fn measure(&mut self, kills: &mut [Kill]) -> Result<()> {
        if let Some(last) = kills.last_mut() {
            last.gap = self.gap(last.at)?;
            self.gap = Some(last.gap);
        }
        Ok(())
    }

    /// Starts all members at once, then the peers, which initiate.
    async fn start_all(&mut self) -> Result<()> {
        for member in &mut self.members {
            member.start()?;
        }
        for index in 0..self.members.len() {
            self.wait_for_member(index).await?;
        }
        let active = self.wait_for_active().await?;
        if self.members.len() > 1 {
            let text = format!(
                "{} members form a cluster; {} is active",
                self.members.len(),
                self.members[active.index].name()
            );
            self.progress.event(&text);
        }
        for peer in &mut self.peers {
            peer.start()?;
        }
        for peer in &mut self.peers {
            peer.initiate().await?;
        }
        self.wait_for_agreement().await?;
        let text = format!(
            "{} tunnel(s) up; a packet each way every millisecond",
            self.peers.len()
        );
        self.progress.event(&text);
        Ok(())
    }

    /// Kills the active member. A single member is restarted immediately; in a cluster, another
    /// must take over first.
    async fn kill(&mut self, active: Active) -> Result<Kill> {
        let alone = self.members.len() == 1;
        let led = !alone && self.members[active.index].leads().await?;
        let at = self.now()?;
        self.members[active.index].kill()?;
        self.active = None;
        self.kills.0 += 1;
        if alone {
            self.restarted(active, at).await
        } else {
            self.taken_over(active, led, at).await
        }
    }

    /// Restarts a single member and waits for traffic.
    async fn restarted(&mut self, active: Active, at: u64) -> Result<Kill> {
        let begun = self.now()?;
        self.members[active.index].start()?;
        self.wait_for_traffic_again(begun).await?;
        let traffic = self.traffic.as_ref().context("no traffic")?;
        let first = traffic.first_packets(begun).context("no packet")?;
        let kill = Kill {
            at,
            member: self.members[active.index].name().to_owned(),
            gap: self.gap(at)?,
            restart: Restart::Alone {
                first_packet: Duration::from_nanos(first.saturating_sub(begun)),
            },
        };
        self.progress.event(&format!(
            "kill {} of {}: {} killed with SIGKILL and started again: a gap of {} ms",
            self.kills.0,
            self.kills.1,
            kill.member,
            kill.gap.as_millis()
        ));
        Ok(kill)
    }

    /// Waits for another member to take over, then restarts the killed one and waits for it to
    /// rejoin.
    async fn taken_over(&mut self, active: Active, led: bool, at: u64) -> Result<Kill> {
        self.wait_for_traffic_again(at).await?;
        let now = self.wait_for_active().await?;
        ensure!(
            now.epoch > active.epoch,
            "the epoch did not grow: {} after {}",
            now.epoch,
            active.epoch
        );
        let member = self.members[active.index].name().to_owned();
        let successor = self.members[now.index].name().to_owned();
        let gap = self.gap(at)?;
        self.progress.event(&format!(
            "kill {} of {}: {member}{} killed with SIGKILL; {successor} took over, epoch {}: a gap of {} ms",
            self.kills.0,
            self.kills.1,
            if led { ", the leader," } else { "" },
            now.epoch,
            gap.as_millis()
        ));
        let begun = Instant::now();
        self.members[active.index].start()?;
        self.wait_for_member(active.index).await?;
        let rejoined = begun.elapsed();
        self.progress.event(&format!(
            "{member} is a member again after {} ms",
            rejoined.as_millis()
        ));
        Ok(Kill {
            at,
            member,
            gap,
            restart: Restart::Cluster {
                led,
                successor,
                epoch: now.epoch,
                rejoined,
            },
        })
    }

    /// Waits until a member serves its administration API, which it does once it has joined the
    /// cluster.
    async fn wait_for_member(&mut self, index: usize) -> Result<()> {
        let end = Instant::now() + PATIENCE;
        let what = format!("{} is part of the cluster", self.members[index].name());
        while !self.members[index].serves().await {
            self.glance(end, &what).await?;
        }
        Ok(())
    }

    /// Waits until both ends have the same SAs.
    async fn wait_for_agreement(&mut self) -> Result<()> {
        let end = Instant::now() + PATIENCE;
        while !self
            .picture()
            .await
            .is_ok_and(|p| p.complete(self.peers.len()))
        {
            self.glance(end, "both ends have the same SAs").await?;
        }
        Ok(())
    }

    async fn wait_for_active(&mut self) -> Result<Active> {
        let end = Instant::now() + PATIENCE;
        loop {
            self.asked = None;
            self.glance(end, "a member is active").await?;
            if let Some(active) = self.active {
                return Ok(active);
            }
        }
    }

    async fn wait_for_traffic_again(&mut self, since: u64) -> Result<()> {
        let flows = self.wait_for_traffic(since).await;
        flows.with_context(|| format!("no traffic after kill {}", self.kills.0))
    }

    /// Waits until packets that were sent after `since` arrive everywhere.
    async fn wait_for_traffic(&mut self, since: u64) -> Result<()> {
        let end = Instant::now() + PATIENCE;
        while !self
            .traffic
            .as_ref()
            .is_some_and(|t| t.flows(since, FLOWING))
        {
            self.glance(end, "packets arrive in both directions")
                .await?;
        }
        Ok(())
    }

    /// Lets traffic run undisturbed for a while.
    async fn calm(&mut self) -> Result<()> {
        let until = Instant::now() + CALM;
        while Instant::now() < until {
            self.glance(until + PATIENCE, "the pause ends").await?;
        }
        Ok(())
    }

    /// Updates the progress display and sleeps briefly.
    async fn glance(&mut self, end: Instant, what: &str) -> Result<()> {
        if Instant::now() > end {
            bail!(
                "timed out after {} seconds waiting until {what}",
                PATIENCE.as_secs()
            );
        }
        for member in &mut self.members {
            member.check()?;
        }
        for peer in &mut self.peers {
            peer.check()?;
        }
        if self.asked.is_none_or(|at| at.elapsed() >= QUESTION) {
            self.active = self.ask().await;
            self.asked = Some(Instant::now());
        }
        let scene = StatusLine {
            active: self.active.map(|a| (self.members[a.index].name(), a.epoch)),
            kills: self.kills,
            gap: self.gap,
            traffic: self.traffic.as_ref(),
        };
        self.progress.tick(&scene);
        tokio::time::sleep(GLANCE).await;
        Ok(())
    }

    /// Returns the member that reports being active. If several do, the highest epoch wins.
    async fn ask(&self) -> Option<Active> {
        let mut active: Option<Active> = None;
        for (index, member) in self.members.iter().enumerate() {
            let Some(epoch) = member.active_in().await else {
                continue;
            };
            if active.is_none_or(|a| a.epoch < epoch) {
                active = Some(Active { index, epoch });
            }
        }
        active
    }

    fn pairs(&self, topology: &Topology) -> Vec<(Host, Host)> {
        let office = Host {
            ns: self.network.office.clone(),
            address: OFFICE,
        };
        let behind = topology.peers.iter().zip(&self.network.peer_hosts);
        let pair = behind.map(|(peer, ns)| Host {
            ns: ns.clone(),
            address: peer.host,
        });
        pair.map(|host| (office.clone(), host)).collect()
    }

    fn now(&self) -> Result<u64> {
        self.traffic
            .as_ref()
            .map(Traffic::now)
            .context("no traffic")
    }

    /// Returns the longest gap after `since`, including one still in progress.
    fn gap(&self, since: u64) -> Result<Duration> {
        let traffic = self.traffic.as_ref().context("no traffic")?;
        Ok(traffic.longest_gap(since).max(traffic.silence()))
    }

    async fn picture(&self) -> Result<SaSnapshot> {
        SaSnapshot::take(&self.members, &self.peers).await
    }

    /// Prints the logs of the members and the first peer.
    fn show_logs(&mut self) {
        let members = self.members.iter().map(Gateway::log);
        for log in members.chain(self.peers.first().map(Peer::log)) {
            self.progress.event(&log);
        }
    }
}

/// Creates the cluster key, and certificates if there are several members.
fn make_cluster(topology: &Topology, dir: &Path) -> Result<()> {
    gateway::make_key(dir)?;
    if topology.is_cluster() {
        pki::init(dir)?;
        for member in &topology.members {
            pki::issue_in(dir, &member.name)?;
        }
    }
    Ok(())
}

/// Checks for nftables, which members that share addresses need for the dead-man switch. Failing
/// here gives a clearer error.
fn check_nftables() -> Result<()> {
    let config = DeadManConfig {
        table: "evergate".to_owned(),
        devices: vec!["lo".to_owned()],
    };
    let made = NetNs::new()?.run(|| Ok(DeadMan::install(config, &[])?));
    made.map(drop).context(
        "members of a cluster need nftables, which blocks the traffic of a dead member: load the kernel module (modprobe nf_tables), \
         or see a single member that is started again (evergate demo --members 1)",
    )
}

/// A new pre-shared key, as hexadecimal digits.
fn secret() -> Result<String> {
    let mut bytes = [0_u8; 32];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| anyhow!("the random number generator failed"))?;
    Ok(base16ct::lower::encode_string(&bytes))
}
