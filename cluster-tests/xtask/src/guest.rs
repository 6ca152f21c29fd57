//! Commands and drills in the guest: a virtual machine whose kernel has ESP.

use crate::{
    project::{absolute, exec, script},
    runner::{
        self, built, play,
        report::{self, Stages},
        task::Part,
        tiers,
    },
};
use anyhow::{Result, ensure};
use evergate_cluster_tests::class::Kernel;
use std::{ffi::OsString, path::PathBuf, process::ExitCode, thread};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A directory in which the command's changes are kept; repeatable
    #[arg(long, short, value_name = "DIR", value_parser = absolute)]
    writable: Vec<PathBuf>,
    /// Time limit, including the boot
    #[arg(long, short, value_name = "SECONDS", default_value_t = 900)]
    timeout: u32,
    /// Memory of the machine
    #[arg(long, short, value_name = "MIB", default_value_t = 2048)]
    memory: u32,
    /// Number of processors
    #[arg(long, short, value_name = "N", default_value_t = 2)]
    cpus: u32,
    /// A directory with the boot/ and lib/modules/ of another kernel, as `cargo xtask install
    /// newer-kernel` makes it
    #[arg(long, env = "EVERGATE_GUEST_KERNEL", value_name = "DIR", value_parser = absolute)]
    kernel: Option<PathBuf>,
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true)]
    command: Vec<OsString>,
}

impl Args {
    pub(crate) fn run(self) -> Result<()> {
        let mut guest = script("guest");
        for directory in self.writable {
            guest.arg("-w").arg(directory);
        }
        for (option, value) in [("-t", self.timeout), ("-m", self.memory), ("-c", self.cpus)] {
            guest.args([option, &value.to_string()]);
        }
        guest.envs(self.kernel.map(|kernel| ("EVERGATE_GUEST_KERNEL", kernel)));
        exec(guest.arg("--").args(self.command))
    }
}

/// Drills that make no sense with the kernel's data plane: the starts of their names, and the
/// reason.
const LEFT_OUT: [(&[&str], &str); 14] = [
    (
        &["harness::selfcheck::", "administration::documents::"],
        "they have no member",
    ),
    (
        &["failover::fencer::what_a_peer_sends"],
        "the kernel cannot hold ESP back",
    ),
    (
        &["failover::fencer::a_standby"],
        "the kernel's data plane has no warm standby",
    ),
    (
        &["scaling::shared::"],
        "the kernel's data plane relays no ESP",
    ),
    (
        &["data_plane::iptfs::"],
        "the kernel's data plane has no IP-TFS",
    ),
    (&["ike::tcp::"], "the kernel's data plane has no ESP in TCP"),
    (
        &["monitoring::capturing::"],
        "the member does not see the packets in the kernel",
    ),
    (
        &["data_plane::transport::"],
        "the kernel's data plane has no transport mode: see kernel_plane",
    ),
    (
        &[
            "data_plane::wesp::wireshark",
            "data_plane::wesp::it_outlasts",
            "data_plane::wesp::strongswan",
        ],
        "the kernel has no WESP",
    ),
    (
        &["data_plane::sizes::ipv6_datagrams"],
        "the kernel drops IPv6 packets if the tunnel's MTU is below 1280",
    ),
    (
        &["data_plane::sizes::tcp_through"],
        "TCP segment sizes are changed in user space only",
    ),
    (
        &["ike::reauthentication::by_the_member"],
        "the kernel drops packets that arrive before their SA",
    ),
    (
        &["ike::flood::"],
        "they test IKE alone, within times that emulated processors cannot keep",
    ),
    (
        &[
            "cluster::disk::",
            "failover::exchanges::",
            "failover::features::",
            "failover::fragments::",
            "failover::hooks::",
            "failover::hybrid::",
            "cluster::keys::",
            "failover::kills::",
            "failover::many::",
            "cluster::membership::",
            "administration::operators::",
            "failover::reauthentication::",
            "cluster::recovery::",
            "failover::roaming::",
            "cluster::secrets::",
            "failover::tcp::",
            "failover::transport::",
            "failover::unique::",
            "cluster::upgrade::",
            "failover::volume::",
            "failover::window::",
        ],
        "cluster::cut, failover::kernel and failover::takeover test clusters on the kernel",
    ),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Drills {
    /// Run only drills whose name contains one of these; all take hours on emulated processors
    names: Vec<String>,
}

impl Drills {
    pub(crate) fn run(self) -> Result<ExitCode> {
        let mut tasks = tiers::drills(&built::prepare("drills")?)?;
        tasks.retain(|task| task.part != Part::Planted && task.class.kernel != Kernel::NewerGuest);
        for (starts, reason) in LEFT_OUT {
            for start in starts {
                let count = tasks
                    .extract_if(.., |task| task.name.starts_with(start))
                    .count();
                ensure!(count > 0, "no drill is called {start} any more");
                eprintln!("{start} is left out: {reason}");
            }
        }
        let names = &self.names;
        tasks.retain(|task| names.is_empty() || names.iter().any(|name| task.name.contains(name)));
        ensure!(!tasks.is_empty(), "no drill is left to run");
        for task in &mut tasks {
            task.part = Part::Guest;
            task.environment = vec![("EVERGATE_DRILL_DATAPLANE".to_owned(), "xfrm".to_owned())];
        }
        play::expect(tasks.len());
        let machines = thread::available_parallelism()?.get();
        let mut stages = Stages::default();
        let played = stages.time("guest", || runner::guest::play(&tasks, machines));
        Ok(report::say(&played, &stages))
    }
}
