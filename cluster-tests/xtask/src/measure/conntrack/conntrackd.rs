//! conntrackd on a member's host, with its reliable protocol (FTFW) by multicast.

use anyhow::Context;
use evergate_cluster_tests::cluster::host;
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::process::Process;
use evergate_cluster_tests::{Result, secs, until};

/// Where a standby keeps its copies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Copies {
    /// In conntrackd's external cache, which a script has to commit to the kernel at a takeover.
    InCache,
    /// In the kernel, as Evergate does.
    InKernel,
}

/// A running conntrackd.
pub(super) struct Conntrackd {
    process: Process,
    host: String,
    config: String,
}

impl Conntrackd {
    /// Starts it on the host of member `n`, and waits until it answers.
    pub(super) fn start(lab: &Lab, n: usize, copies: Copies) -> Result<Self> {
        let (host, dir) = (host(n), lab.dir_of(&format!("conntrackd{n}"))?);
        let path = dir.to_str().context("path")?;
        let direct = match copies {
            Copies::InCache => "off",
            Copies::InKernel => "on",
        };
        let text = include_str!("conntrackd.conf")
            .replace("{direct}", direct)
            .replace("{address}", &format!("10.77.0.{}", 11 + n))
            .replace("{dir}", path);
        let (config, namespace) = (format!("{path}/conntrackd.conf"), lab.namespace(&host));
        std::fs::write(&config, text)?;
        let command = [
            "ip",
            "netns",
            "exec",
            &namespace,
            "conntrackd",
            "-C",
            &config,
        ];
        let process = Process::start(&command, &[], &dir.join("conntrackd.log"))?;
        let daemon = Self {
            process,
            host,
            config,
        };
        until(secs(10), "conntrackd answers", || {
            daemon.ask(lab, "-s").map(|_| true)
        })?;
        Ok(daemon)
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// The number of entries in its external cache for a server's port.
    pub(super) fn cached(&self, lab: &Lab, port: u16) -> Result<usize> {
        let entries = self.ask(lab, "-e")?;
        Ok(entries.matches(&format!(" dport={port} ")).count())
    }

    fn ask(&self, lab: &Lab, option: &str) -> Result<String> {
        lab.exec(&self.host, &["conntrackd", "-C", &self.config, option])
    }
}
