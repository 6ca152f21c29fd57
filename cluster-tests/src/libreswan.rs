//! Libreswan as peer 1, from the root directory of Debian forky. It has ESP only in the kernel, so
//! drills use just its IKE SA.

use crate::connection::SECRET;
use crate::lab::Lab;
use crate::process::{Process, run};
use crate::strongswan::{IN_ROOT, forky_root};
use crate::{Result, secs, until};
use anyhow::Context;
use std::fs;

/// Starts pluto with its files in the directory $0.
const START: &str = r#"mount -t tmpfs run /run && mkdir /run/pluto &&
certutil -N -d "sql:$0" --empty-password &&
exec /usr/libexec/ipsec/pluto --nofork --stderrlog --config "$0/ipsec.conf" \
    --secretsfile "$0/ipsec.secrets" --ipsecdir "$0" --nssdir "$0""#;

/// No gateway accepts these selectors, so no Child SA has to be installed.
const CONF: &str = "config setup
    dnssec-enable=no
conn c1
    auto=add
    authby=secret
    session-resumption=yes
    ike=aes_gcm256-sha2_384-dh31
    left=192.0.2.1
    leftid=@peer1.test
    leftsubnet=10.99.1.0/24
    leftupdown=/bin/true
    right=192.0.2.2
    rightid=@gw.test
    rightsubnet=10.99.2.0/24
";

/// A running pluto.
#[derive(Debug)]
pub struct Libreswan {
    process: Process,
}

impl Libreswan {
    /// Starts pluto on `peer1`, and waits until it has loaded its connection.
    pub fn start(lab: &Lab) -> Result<Self> {
        let dir = lab.dir_of("peer1")?;
        fs::write(dir.join("ipsec.conf"), CONF)?;
        let secret = format!("@peer1.test @gw.test : PSK \"{SECRET}\"\n");
        fs::write(dir.join("ipsec.secrets"), secret)?;
        let (namespace, root) = (lab.namespace("peer1"), forky_root());
        let (root, files) = root.to_str().zip(dir.to_str()).context("path")?;
        let mut command = vec!["ip", "netns", "exec", &namespace, "unshare", "-m"];
        command.extend(["sh", "-c", IN_ROOT, "-", root, files]);
        command.extend(["sh", "-c", START, files]);
        let process = Process::start(&command, &[], &dir.join("pluto.log"))?;
        let peer = Self { process };
        peer.logs("added IKEv2 connection", 1)?;
        peer.logs("loading secrets", 1)?;
        Ok(peer)
    }

    /// Starts an operation on the connection, such as `--initiate`.
    pub fn whack(&self, operation: &str) -> Result<()> {
        let pid = self.process.pid().to_string();
        let enter = ["nsenter", "--target", &pid, "--mount", "--root"];
        let whack = [
            "/usr/libexec/ipsec/whack",
            "--asynchronous",
            "--name",
            "c1",
            operation,
        ];
        run(&[enter, whack].concat()).map(drop)
    }

    /// Waits until the log has this text so many times.
    pub fn logs(&self, text: &str, times: usize) -> Result<()> {
        until(secs(30), text, || {
            let log = fs::read_to_string(self.process.log_path())?;
            Ok(log.matches(text).count() >= times)
        })
    }
}
