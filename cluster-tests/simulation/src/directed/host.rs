//! What a test can do to a host, and see of it.

use super::{Port, Side, nanos};
use crate::{
    conductor,
    fencer::FencerFault,
    host::{self, Host},
    network::HostId,
    routing::Misdelivery,
    script::Act,
    trace::{self, say},
    world::world,
};
use evergate_store::Disk;
use std::{fs, path::PathBuf, time::Duration};

/// The host of a member or of the peer. No process starts on it unless the test says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimulatedHost(pub(super) HostId);

impl SimulatedHost {
    fn with<T>(self, work: impl FnOnce(&mut Host) -> T) -> T {
        work(&mut world().scene().hosts[self.0])
    }

    /// The name of its member.
    pub fn name(self) -> String {
        self.with(|host| host.name.clone())
    }

    /// The addresses at which other members reach it.
    pub fn address(self) -> String {
        self.with(|host| host.listens.join(","))
    }

    /// Its state directory, which is real. The log and the snapshots are not in it.
    pub fn directory(self) -> PathBuf {
        self.with(|host| host.directory.clone())
    }

    /// The text of its configuration file.
    pub fn configuration(self) -> String {
        self.with(|host| host.text.clone())
    }

    /// Replaces the configuration file, for the next start.
    pub fn configure(self, text: String) {
        self.with(|host| host.text = text);
    }

    /// Sets its wall clock ahead, from the next start on.
    pub fn set_clock_ahead(self, by: Duration) {
        let by = i64::try_from(nanos(by)).expect("less than centuries");
        self.with(|host| host.clock_ahead = by);
    }

    /// Makes the next starts go as if the policy had come just after the member read the state.
    pub fn miss_policy(self) {
        self.with(|host| host.misses_policy = true);
    }

    /// Puts a join token where a spare looks for it.
    pub fn give_token(self, token: &str) {
        host::write_token(&self.directory(), token);
    }

    /// Gives a host without a process an empty disk. Its token is lost too.
    pub fn wipe(self) {
        assert!(!self.has_process(), "{} runs", self.name());
        say!("wipe {}", self.name());
        self.with(|host| host.disk = Disk::new());
        let directory = self.directory();
        let emptied = fs::remove_dir_all(&directory).and_then(|()| fs::create_dir(&directory));
        emptied.expect("an empty directory");
    }

    /// Starts a process, and does not wait for it.
    pub fn spawn(self) {
        assert!(!self.has_process(), "{} runs", self.name());
        Host::start(world(), self.0);
    }

    /// Asks the process to stop, as SIGTERM does, and does not wait for it.
    pub fn ask_to_stop(self) {
        Act::Stop(self.0).perform(world());
    }

    /// Kills the process. Its fencer blocks the addresses, and tells the other members.
    pub fn kill(self) {
        say!("kill {}", self.name());
        Host::kill(world(), self.0, false);
    }

    /// Kills the process and its fencer, so that a takeover has to wait for the lease.
    pub fn kill_with_fencer(self) {
        if self.with(|host| host.fence_order.is_some()) {
            world().scene().next_fencer = Some(FencerFault::Absent);
        }
        self.kill();
        // The fencer takes its fault before another process can die.
        world().run_until(conductor::now());
    }

    /// Powers the machine off, so that not even its connections are closed.
    pub fn power_off(self) {
        say!("machine off: {}", self.name());
        Host::kill(world(), self.0, true);
        self.with(|host| host.is_off = true);
    }

    /// Suspends the process for a while, as SIGSTOP does.
    pub fn pause(self, span: Duration) {
        let host = self.0;
        let span = nanos(span);
        Act::Pause { host, span }.perform(world());
    }

    /// Drops all that this host sends to another, until [`heal`](super::heal).
    pub fn cut_towards(self, other: Self) {
        let ways = vec![(self.0, other.0)];
        Act::Cut { ways, cut: true }.perform(world());
    }

    /// Connects one of its ports to something else, until [`heal`](super::heal).
    pub fn connect(self, side: Side, port: Port) {
        crate::splits::connect(world(), self.0, side, port);
    }

    /// Has the routers send all packets of the tunnel to this host from now on.
    pub fn attract_packets(self) {
        Act::Misdeliver(Some(Misdelivery::to(self.0))).perform(world());
    }

    /// Whether a process exists, in whatever state.
    pub fn has_process(self) -> bool {
        self.with(|host| host.process.is_some())
    }

    /// Whether its process has finished its start, and serves the admin API. An arbiter has none.
    pub fn has_api(self) -> bool {
        self.with(|host| host.member.is_some())
    }

    /// Whether its process has finished its start.
    pub fn has_started(self) -> bool {
        self.with(|host| host.member.is_some() || host.arbiter.is_some())
    }

    /// Whether its process is suspended.
    pub fn is_paused(self) -> bool {
        let process = self.with(|host| host.process);
        process.and_then(conductor::paused_until).is_some()
    }

    /// The time at which it has last sent IKE or ESP.
    pub fn last_sent(self) -> Duration {
        Duration::from_nanos(self.with(|host| host.last_sent))
    }

    /// The lines that its processes have logged, with their times.
    pub fn log_lines(self) -> Vec<(Duration, String)> {
        let lines = trace::log_of(&self.name()).into_iter();
        let timed = lines.map(|(at, line)| (Duration::from_nanos(at), line));
        timed.collect()
    }
}
