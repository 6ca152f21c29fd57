//! Directed runs: a test decides what happens, and the checkers of the invariants watch.
//!
//! This is the optimised half of the scenarios (`docs/internals/simulation.md`). All that concerns
//! the admin API is in their own package, where it is compiled without optimisation.

mod host;
mod traffic;

pub use crate::links::{Port, Side};
pub use host::SimulatedHost;
pub use traffic::{Report, Traffic};

use crate::{
    agreement,
    conductor::{self, Random},
    config::{self, Peer},
    host::HostMembership,
    layout::Layout,
    packet::Esp,
    play, relaying,
    script::Act,
    seeds,
    trace::{self, say},
    world::{World, world},
};
use anyhow::{Context, ensure};
use evergate_member::running::RunningMember;
use futures::future::LocalBoxFuture;
use std::{env, fs, path::Path, process::Command, sync::Arc, thread, time::Duration};

/// The start of the line with which a run that has passed ends.
const PASSED: &str = "passed after ";

/// The hosts of a directed run: members with default timers, and one peer at the first gateway.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// The members `m1`, `m2` and so on that found the cluster.
    pub founders: usize,
    /// Further hosts, which are configured to join with a token.
    pub spares: usize,
    /// Whether the last founder is an arbiter.
    pub has_arbiter: bool,
    /// The round trip between the last founder and the other members.
    pub round_trip: Duration,
    /// The number of gateways, which are named `g1`, `g2` and so on.
    pub gateways: u8,
    /// Whether the gateways are routed, so that an owner cannot see its successor.
    pub is_routed: bool,
    /// Whether the gateways are siblings with one shared address, which is routed.
    pub is_shared: bool,
    /// Whether the cluster starts the tunnel, rather than the peer.
    pub calls_peer: bool,
}

impl Default for Setup {
    /// Three members side by side, with one gateway.
    fn default() -> Self {
        Self {
            founders: 3,
            spares: 0,
            has_arbiter: false,
            round_trip: Duration::ZERO,
            gateways: 1,
            is_routed: false,
            is_shared: false,
            calls_peer: false,
        }
    }
}

/// Serves the admin API of a member or a peer that has just started, on its own runtime.
pub type ServeApi = fn(Arc<RunningMember>) -> LocalBoxFuture<'static, anyhow::Result<()>>;

/// The state of the world that only a directed run has.
pub(crate) struct Direction {
    pub(crate) api: ServeApi,
    /// Each inner packet that was delivered, with the time.
    pub(crate) deliveries: Vec<(u64, Esp)>,
}

/// The story of a test. It gets the hosts of the members and that of the peer, none of them
/// started.
pub type Story<'a> = &'a dyn Fn(Vec<SimulatedHost>, SimulatedHost) -> anyhow::Result<()>;

/// Plays a story, and returns a line with the digest of the run.
///
/// The conductor needs a process for itself. So this starts the test program again for the calling
/// `#[test]` alone, and there the same call plays the story and does not return.
///
/// # Errors
/// If the story fails, an invariant is violated, or any thread panics. The error has the end of the
/// trace.
pub fn run(setup: &Setup, api: ServeApi, story: Story<'_>) -> anyhow::Result<String> {
    let thread = thread::current();
    let test = thread.name().context("this is not the thread of a test")?;
    if let Some(directory) = seeds::given_directory() {
        let Err(error) = play_here(test, &directory, setup, api, story);
        trace::fatal(&format!("{error:#}"));
    }
    let output = tempfile::NamedTempFile::new()?;
    let mut command = Command::new(env::current_exe()?);
    command.args([test, "--exact", "--include-ignored", "--nocapture"]);
    command.args(["--test-threads=1", "--quiet"]);
    command.stdout(output.as_file().try_clone()?);
    command.stderr(output.as_file().try_clone()?);
    let outcome = seeds::supervise(command)?;
    let said = fs::read_to_string(output.path())?;
    ensure!(outcome.is_empty(), "{outcome}:{said}");
    print!("{said}");
    let last = said.lines().last().filter(|line| line.starts_with(PASSED));
    Ok(last.context("the story was not played")?.to_owned())
}

/// Plays a story in this process, and ends the process if it passes.
fn play_here(
    test: &str,
    directory: &Path,
    setup: &Setup,
    api: ServeApi,
    story: Story<'_>,
) -> anyhow::Result<!> {
    seeds::fix_addresses();
    seeds::stay_on_this_processor();
    let seed = env::var("EVERGATE_SEED").map_or(Ok(1), |seed| seed.parse());
    let seed = seed.expect("EVERGATE_SEED is a number");
    let filter = env::var("EVERGATE_TRACE").ok();
    let log = filter.as_deref().unwrap_or("info,openraft=error");
    if play::open(seed, filter.is_some(), log, Some(directory)).is_none() {
        crate::leave(crate::FOUND);
    }
    trace::called(format!("{test}, seed {seed}"));
    trace::keep_logs();
    // A runtime would go on after the panic of a task.
    std::panic::set_hook(Box::new(|panic| trace::fatal(&panic.to_string())));
    let world = create(seed, setup, api, directory)?;
    let members = setup.founders + setup.spares;
    story(
        (0..members).map(SimulatedHost).collect(),
        SimulatedHost(members),
    )?;
    play::search_disks(world);
    relaying::check_replays(world);
    agreement::same_state(world);
    println!("{PASSED}{:.1?}, digest {:016x}", now(), conductor::digest());
    // An ordinary exit, at which a build for coverage writes its counters.
    conductor::end();
    std::process::exit(0)
}

/// Creates the world, with its traffic and its periodic checks.
fn create(
    seed: u64,
    setup: &Setup,
    api: ServeApi,
    directory: &Path,
) -> anyhow::Result<&'static World> {
    let layout = Layout::of(setup);
    let gateways = match setup.is_shared {
        true => config::siblings(setup.gateways),
        false => config::gateways(setup.gateways),
    };
    let first = gateways.first().context("there is no gateway")?;
    let peers = vec![Peer::of_site(first, setup.calls_peer)];
    let members = setup.founders + setup.spares;
    let random = &mut Random::new(seed);
    let mut hosts = play::member_hosts(members, &layout, &gateways, &peers, directory, random)?;
    for host in &mut hosts {
        host.text = config::with_default_lease(&host.text);
        host.part = HostMembership::In;
    }
    hosts.push(play::peer_host(1, &peers[0], directory, random)?);
    let world = World::create(seed, layout, hosts, members, peers);
    world.scene().direction = Some(Direction {
        api,
        deliveries: Vec::new(),
    });
    Act::Traffic(0).perform(world);
    Act::Look.perform(world);
    Ok(world)
}

/// Converts a duration to virtual time.
pub(crate) fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).expect("less than centuries")
}

/// The virtual time since the run began.
pub fn now() -> Duration {
    Duration::from_nanos(conductor::now())
}

/// Lets virtual time pass. Apart from this, the world stands still while the story goes on.
pub fn pass(span: Duration) {
    world().run_until(conductor::now() + nanos(span));
}

/// Ends all cuts.
pub fn heal() {
    say!("all cuts end");
    world().scene().cuts.heal();
}

/// The number of IKE SAs that anybody has begun to set up with a handshake.
pub fn handshakes() -> usize {
    world().scene().responders.len()
}
