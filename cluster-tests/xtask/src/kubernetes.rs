//! The arguments of `cluster-tests/scripts/kubernetes`, which runs the Helm chart on real nodes.

use crate::{
    binaries::Peers,
    earlier,
    project::{absolute, exec, names, need_root, script, target},
};
use anyhow::Result;
use clap::ValueEnum;
use evergate_cluster_tests::earlier::OLDER;
use std::{ffi::OsString, path::PathBuf};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The parts to run
    #[arg(default_values = ["hostNetwork", "service", "external", "small", "recovery", "migration"])]
    parts: Vec<Part>,
    /// Take evergate and evergate-kubernetes from this directory instead of compiling them
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    binaries: Option<PathBuf>,
    /// Run only these steps in each of the chart's modes
    #[arg(long, value_delimiter = ',', value_parser = STEPS, default_values = STEPS)]
    steps: Vec<String>,
    /// Multiply the members' timers by this, on a machine that has other work
    #[arg(long, value_name = "N", default_value_t = 1)]
    pace: u32,
    /// Number of kills of each kind in the part `takeover`
    #[arg(long, value_name = "N", default_value_t = 6)]
    kills: u32,
    #[command(flatten)]
    peers: Peers,
    /// A command, such as kubectl or helm, to run in the cluster that `up` has started
    #[arg(last = true)]
    command: Vec<OsString>,
}

/// The steps in `cluster-tests/scripts/kube/story.py`.
const STEPS: [&str; 10] = [
    "test", "kill", "delete", "cut", "api", "drain", "scale", "upgrade", "volume", "key",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "camelCase")]
enum Part {
    /// All steps, with members in the network of their nodes
    HostNetwork,
    /// All steps, with members behind a Service
    Service,
    /// All steps, with an address that a router sends to the active member
    External,
    /// Begin with one member, and scale to two with an arbiter, to three, and back
    Small,
    /// Lose two volumes of three, and start again from the third
    Recovery,
    /// Install a release before 0.2.0, and migrate its state
    Migration,
    /// Spread peers over the members behind a Service, and kill, drain and scale those
    Shared,
    /// Measure the gap after a kill, with Kubernetes and without
    Takeover,
    /// Count the packets that an upgrade loses under 1,000 tunnels
    Upgrade,
    /// Start a cluster that is kept between runs
    Up,
    /// Remove that cluster
    Down,
}

impl Args {
    pub(crate) fn run(self) -> Result<()> {
        need_root()?;
        let mut kubernetes = script("kubernetes");
        if !self.command.is_empty() {
            return exec(kubernetes.arg("--").args(self.command));
        }
        let with_bench = [Part::Shared, Part::Takeover, Part::Upgrade];
        if self.parts.iter().any(|part| with_bench.contains(part)) {
            let directory = self.binaries.clone().unwrap_or_else(|| target("release"));
            kubernetes.env("BENCH_BIN", self.peers.beside(&directory.join("evergate"))?);
        }
        if self.parts.contains(&Part::Migration) {
            kubernetes.arg("--older").arg(earlier::build(OLDER)?);
        }
        if let Some(directory) = self.binaries {
            kubernetes.arg("--binaries").arg(directory);
        }
        exec(
            kubernetes
                .args(["--steps", &self.steps.join(",")])
                .args(["--pace", &self.pace.to_string()])
                .args(["--kills", &self.kills.to_string()])
                .args(names(&self.parts)),
        )
    }
}
