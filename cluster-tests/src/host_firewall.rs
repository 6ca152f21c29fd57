//! ufw and firewalld as Debian ships them, each with its own files, on a host of a lab.

use crate::lab::Lab;
use crate::process::{Process, run};
use crate::strongswan::forky_root;
use crate::{Result, secs, until};

/// A firewall that is turned on, and admits the ports that the manual lists.
pub struct HostFirewall {
    namespace: String,
    /// The shell commands that lead the firewall's programs to its files.
    prelude: String,
    daemons: Vec<Process>,
}

impl HostFirewall {
    /// Enables ufw.
    pub fn ufw(lab: &Lab, host: &str) -> Result<Self> {
        let (firewall, dir) = Self::new(lab, host, "mount --bind DIR /etc/ufw")?;
        run(&["cp", "-aT", "/etc/ufw", &dir])?;
        std::fs::write(
            format!("{dir}/applications.d/evergate"),
            include_str!("../../packaging/firewall/ufw"),
        )?;
        firewall.run("ufw allow Evergate; ufw allow 'Evergate Cluster'; ufw --force enable")?;
        Ok(firewall)
    }

    /// Starts firewalld, with a message bus of its own.
    pub fn firewalld(lab: &Lab, host: &str) -> Result<Self> {
        let root = forky_root()
            .with_file_name("firewalld")
            .display()
            .to_string();
        let prelude = format!(
            "export PATH={root}/usr/bin:{root}/usr/sbin:$PATH DBUS_SYSTEM_BUS_ADDRESS=unix:abstract=firewalld"
        );
        let (mut firewall, dir) = Self::new(lab, host, &prelude)?;
        let files = format!("--system-config {dir} --default-config {root}/usr/lib/firewalld");
        let shipped = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/firewall");
        firewall.run(&format!("cp -aT {root}/etc/firewalld {dir}; cp {shipped}/*.xml {dir}/services; firewall-offline-cmd {files} --add-service evergate --add-service evergate-cluster"))?;
        for (daemon, is_ready) in [
            (
                "dbus-daemon --session --address $DBUS_SYSTEM_BUS_ADDRESS".to_owned(),
                "ss -xl | grep @firewalld",
            ),
            (
                format!("firewalld --nofork --nopid --log-target console {files}"),
                "firewall-cmd --state",
            ),
        ] {
            let script = format!("{prelude}; exec {daemon}");
            let log = lab.dir().join(format!("{host}-firewalld.log"));
            let process = Process::start(&firewall.command(&script), &[], &log)?;
            firewall.daemons.push(process);
            until(secs(60), "the firewall starts", || {
                Ok(firewall.run(is_ready).is_ok())
            })?;
        }
        Ok(firewall)
    }

    /// Sets the rules by which Docker stops all other forwarding.
    pub fn as_docker(lab: &Lab, host: &str) -> Result<Self> {
        let (firewall, _) = Self::new(lab, host, "true")?;
        firewall.run("for p in iptables ip6tables; do $p -N DOCKER-USER; $p -A FORWARD -j DOCKER-USER; $p -P FORWARD DROP; done")?;
        Ok(firewall)
    }

    /// Runs shell commands as the host's operator would.
    pub fn run(&self, commands: &str) -> Result<String> {
        run(&self.command(&format!("{}; {commands}", self.prelude)))
    }

    fn new(lab: &Lab, host: &str, prelude: &str) -> Result<(Self, String)> {
        let dir = lab
            .dir_of(&format!("{host}-firewall"))?
            .display()
            .to_string();
        let firewall = Self {
            namespace: lab.namespace(host),
            prelude: prelude.replace("DIR", &dir),
            daemons: Vec::new(),
        };
        Ok((firewall, dir))
    }

    /// `ip netns exec` gives each command its own mounts.
    fn command<'a>(&'a self, script: &'a str) -> [&'a str; 7] {
        ["ip", "netns", "exec", &self.namespace, "sh", "-ec", script]
    }
}
