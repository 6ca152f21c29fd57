//! `cargo xtask`: the test runner, measurements and other tasks of developers.
//!
//! Every task and argument is declared here or in the module of its task. Recipes that are mostly
//! calls of other programs are in `cluster-tests/scripts`, and get their settings from these
//! declarations.

// The output is meant for humans.
#![allow(clippy::print_stdout)]

mod binaries;
mod coverage;
mod earlier;
mod freeze;
mod fuzz;
mod guest;
mod install;
mod kubernetes;
mod load;
mod measure;
mod progress;
mod project;
mod release;
mod runner;
mod screenshot;
mod simulate;
#[cfg(test)]
mod tests;
mod upgrade_from;

use anyhow::Result;
use clap::Parser;
use project::{absolute, exec, script};
use std::{path::PathBuf, process::ExitCode};

/// Tests, measurements and other tasks of Evergate's developers.
///
/// To run all tests, use cluster-tests/run. Tasks that start gateways need root. They run in
/// network namespaces and directories of their own, which are removed afterwards.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum Task {
    /// Build all tests and the programs that they start, as cluster-tests/run does
    Build,
    /// Run the tests that are built; cluster-tests/run ends with this task
    RunBuilt(runner::Args),
    /// Run drills inside the guest, for the runner outside
    #[command(hide = true)]
    RunInGuest(runner::InGuest),
    /// Simulate whole clusters under faults, in virtual time; needs neither root nor network
    Simulate(simulate::Args),
    /// Fuzz the input that unauthenticated peers, peers, operators and disks can give to a gateway
    Fuzz(fuzz::Args),
    /// Print the line coverage of each crate by the tests that need no root, or by those of CI
    Coverage(coverage::Args),
    /// Build the manual into target/book
    ///
    /// Links to source files lead to the repository on GitHub that EVERGATE_URL names. Without that
    /// variable they become plain text.
    Book,
    /// Take a screenshot of the console of the demo after a takeover, for the README
    ///
    /// Needs chromium and chromium-driver, and whatever the demo needs.
    Screenshot(screenshot::Args),
    /// Build the packages, the tarball, the image and the chart, with checksums and a bill of
    /// materials
    ///
    /// Needs Debian and root, to install the tools and to make the image. The results are in
    /// target/dist. Without --sign-with, nothing is signed.
    Release(release::Args),
    /// Cross-compile the unit tests that need no kernel for aarch64, and run them under qemu-user
    TestAarch64,
    /// Run a command as root under Debian's kernel, in a virtual machine
    ///
    /// The command sees this machine's files at the same paths, and its changes to them are
    /// discarded. The machine has no network, and its processors are emulated unless
    /// EVERGATE_GUEST_ACCEL=kvm is set. The status is that of the command, 124 after the time
    /// limit, or 125 if the machine has failed.
    Guest(guest::Args),
    /// Run the drills in the guest, with the kernel's data plane in members and peers
    GuestDrills(guest::Drills),
    /// Install the Helm chart in a Kubernetes cluster of five nodes, and inject faults
    ///
    /// A strongSwan outside sends through a tunnel while pods are killed, nodes are cut off and
    /// drained, and the cluster is scaled and upgraded. The run fails unless the same SAs carry
    /// traffic after every step. Needs Debian. Logs are under target/cluster-tests/kubernetes.
    Kubernetes(kubernetes::Args),
    /// Upgrade a cluster from a commit to this tree under traffic, roll it back, and upgrade again
    ///
    /// Owners are killed while the builds are mixed, and the upgrade is finalised in the end. The
    /// run fails unless the same SAs carry a strongSwan's traffic throughout, and prints the
    /// losses.
    UpgradeFrom(upgrade_from::Args),
    /// Build the programs of an earlier commit, for the drills that upgrade its packages
    ///
    /// They are kept in target/cluster-tests/earlier, or in the directory that EVERGATE_EARLIER
    /// names, under the first eight digits of the hash. Programs that are there are used as they
    /// are.
    BuildEarlier {
        /// The commit or tag
        commit: String,
    },
    /// Write a release's state, backup, configuration and messages to cluster-tests/frozen
    ///
    /// Run it once, on the commit of the release. Tests then open these files with every later
    /// build. A release that is frozen is never written again.
    Freeze(freeze::Args),
    /// Write a full state and backup of an earlier commit to cluster-tests/frozen/full
    ///
    /// The programs are those of build-earlier. A state that is frozen is never written again.
    FreezeEarlier(freeze::Earlier),
    /// Import the configuration of every host in strongSwan's IKEv2 test scenarios
    ///
    /// Prints how often each note of the import occurs, and fails if a file gives no valid policy.
    ImportScenarios {
        #[command(flatten)]
        gateway: binaries::Gateway,
        /// A directory with strongSwan's source [default: fetched by `apt-get source`, which needs
        /// deb-src among apt's sources]
        #[arg(long, value_name = "DIR", value_parser = absolute)]
        source: Option<PathBuf>,
    },
    /// Measure Evergate; docs/judge/performance.md has the methods and results
    ///
    /// Each measurement shows its progress, and then prints one table. The status tells whether all
    /// cases could be measured; a missed target does not affect it.
    Measure(measure::Args),
    /// Run a command beside two busy loops and a writer to the disk
    BesideLoad(load::Args),
    /// Install programs that tests need; cluster-tests/run does so by itself
    Install(install::Args),
}

fn main() -> Result<ExitCode> {
    match Task::parse() {
        Task::RunBuilt(args) => return args.run(),
        Task::BesideLoad(args) => return args.run(),
        Task::GuestDrills(args) => return args.run(),
        Task::Build => project::build_tests(),
        Task::RunInGuest(args) => args.run(),
        Task::Simulate(args) => args.run(),
        Task::Fuzz(args) => args.run(),
        Task::Coverage(args) => args.run(),
        Task::Book => exec(&mut script("book")),
        Task::Screenshot(args) => args.run(),
        Task::Release(args) => args.run(),
        Task::TestAarch64 => release::test_aarch64(),
        Task::Guest(args) => args.run(),
        Task::Kubernetes(args) => args.run(),
        Task::UpgradeFrom(args) => args.run(),
        Task::BuildEarlier { commit } => earlier::build(&commit).map(drop),
        Task::Freeze(args) => args.run(),
        Task::FreezeEarlier(args) => args.run(),
        Task::ImportScenarios { gateway, source } => exec(
            script("import-scenarios")
                .arg(gateway.release()?)
                .args(source),
        ),
        Task::Measure(args) => args.run(),
        Task::Install(args) => args.run(),
    }?;
    Ok(ExitCode::SUCCESS)
}
