//! Installation of the programs that tests need.

use crate::project::{exec, script};
use anyhow::Result;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// What to install
    tools: Tools,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Tools {
    /// strongSwan, Libreswan and other Debian packages, and newer peers under target/
    Peers,
    /// QEMU and Debian's kernel, for `cargo xtask guest`
    Guest,
    /// The kernel of Debian forky with IP-TFS (400 MB); prints its directory
    NewerKernel,
    /// Kubernetes, etcd and Helm from conda-forge; prints their directory
    Kubernetes,
    /// grpcurl from conda-forge; prints its path
    Grpcurl,
}

impl Args {
    pub(crate) fn run(self) -> Result<()> {
        match self.tools {
            Tools::Peers => exec(&mut script("peers")),
            Tools::Guest => exec(script("guest").arg("--prepare")),
            Tools::NewerKernel => exec(&mut script("newer-kernel")),
            Tools::Kubernetes => exec(&mut script("kubernetes-tools")),
            Tools::Grpcurl => exec(&mut script("grpcurl")),
        }
    }
}
