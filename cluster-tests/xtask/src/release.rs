//! The arguments of `packaging/build`, and the builds for it.

use crate::project::{absolute, cargo, exec, names, run, script, target};
use anyhow::{Result, ensure};
use clap::ValueEnum;
use std::path::PathBuf;

const AARCH64: &str = "aarch64-unknown-linux-gnu";

/// The crates whose unit tests need nothing that qemu-user lacks, such as seccomp or nf_tables.
const PORTABLE: [&str; 14] = [
    "catalog",
    "model",
    "sync",
    "files",
    "crypto",
    "eap",
    "radius",
    "ike",
    "esp",
    "state",
    "ownership",
    "config",
    "provision",
    "store",
];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// What to make [default: all; with --target, all but the image]
    artefacts: Vec<Artefact>,
    /// Take evergate and evergated, and for the image evergate-kubernetes, from this directory
    /// instead of compiling them
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    binaries: Option<PathBuf>,
    /// Cross-compile, on x86-64
    #[arg(long, value_parser = [AARCH64])]
    target: Option<String>,
    /// The directory for the results [default: target/dist]
    #[arg(long, value_name = "DIR", value_parser = absolute)]
    output: Option<PathBuf>,
    /// The project's home page, for the packages
    #[arg(long, env = "EVERGATE_URL")]
    url: Option<String>,
    /// The packages' maintainer, as a name and an e-mail address in angle brackets [default: the
    /// author of the last commit]
    #[arg(long, env = "EVERGATE_MAINTAINER")]
    maintainer: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Artefact {
    /// A package for Debian and Ubuntu, checked with lintian
    Deb,
    /// A package for Fedora and RHEL, checked with rpmlint
    Rpm,
    /// A tarball to unpack in /usr/local
    Tarball,
    /// The container image, as an OCI archive
    Image,
    /// The packaged Helm chart
    Chart,
}

impl Args {
    pub(crate) fn run(mut self) -> Result<()> {
        if self.artefacts.is_empty() {
            self.artefacts = Artefact::value_variants().to_vec();
            if self.target.is_some() {
                self.artefacts.retain(|made| *made != Artefact::Image);
            }
        }
        ensure!(
            self.target.is_none() || !self.artefacts.contains(&Artefact::Image),
            "the image has this machine's libraries, so it cannot be made with --target"
        );
        let binaries = match self.binaries.clone() {
            Some(directory) => directory,
            None => self.compile()?,
        };
        let mut build = script("release");
        build.arg("--binary").arg(binaries.join("evergate"));
        let output = self.output.unwrap_or_else(|| target("dist"));
        build.arg("--output").arg(output);
        build.args(self.url.map(|url| format!("--url={url}")));
        build.args(self.maintainer.map(|who| format!("--maintainer={who}")));
        exec(build.args(names(&self.artefacts)))
    }

    /// Compiles the programs that the artefacts have, and returns their directory.
    fn compile(&self) -> Result<PathBuf> {
        let has_program = self.artefacts.iter().any(|made| *made != Artefact::Chart);
        let has_image = self.artefacts.contains(&Artefact::Image);
        // One by one, so that the controller adds no features to the gateway's libraries.
        let programs = [
            (&["--package=evergate-kubernetes"][..], has_image),
            (&["--package=evergate", "--package=evergated"], has_program),
        ];
        for (packages, _) in programs.into_iter().filter(|(_, is_needed)| *is_needed) {
            let mut build = match self.target {
                Some(_) => script("aarch64"),
                None => cargo(&[]),
            };
            run(build
                .args(["build", "--release", "--locked"])
                .args(packages))?;
        }
        let below = target(self.target.as_deref().unwrap_or_default());
        // The budget has the megabytes of x86-64.
        if has_program && self.target.is_none() && cfg!(target_arch = "x86_64") {
            run(script("sizes").arg(below.join("release")))?;
        }
        Ok(below.join("release"))
    }
}

pub(crate) fn test_aarch64() -> Result<()> {
    let packages = PORTABLE.map(|name| format!("--package=evergate-{name}"));
    let mut test = script("aarch64");
    exec(test.args(["test", "--lib", "--locked"]).args(packages))
}
