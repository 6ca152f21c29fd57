//! A standalone gateway with default limits, and clients simulated by `evergate-bench`.

use evergate_cluster_tests::Result;
use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::crowd::Bench;
use evergate_cluster_tests::lab::{Family, GATEWAY, Lab};
use evergate_cluster_tests::member::{Member, bench_binary, binary};
use evergate_cluster_tests::process::run;
use std::fs::File;
use std::process::Command;

/// A configuration that both builds accept: peers from any address, with the default proposals.
const CONFIG: &str = r#"
[member]
name = "m1"
state_dir = "{dir}/state"
key_file = "{dir}/key"
admin_socket = "{dir}/admin.sock"

[dataplane]
tun = "evergate0"

[connections.many]
local_addrs = ["192.0.2.2"]
unique = "never"
local.id = "gw.test"
remote.id = "*.test"

[connections.many.children.many]
local_ts = ["10.10.2.0/24"]
remote_ts = ["10.128.0.0/9"]

[connections.many.children.sites]
local_ts = ["fd00:10:2::/48"]
remote_ts = ["fd00:200::/24"]

[secrets.many]
ids = ["gw.test", "*.test"]
"#;

/// The gateway on `gw` of a new lab. Fields are in drop order.
#[derive(Debug)]
pub(crate) struct Alone {
    pub(crate) member: Member,
    pub(crate) lab: Lab,
}

impl Alone {
    /// Starts the gateway in a lab with these peers.
    pub(crate) fn start(peers: &[u8]) -> Result<Self> {
        Self::start_with(peers, "")
    }

    /// The same with further tables in its configuration.
    pub(crate) fn start_with(peers: &[u8], more: &str) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        for n in peers {
            lab.add_peer(*n)?;
        }
        let config = format!("{CONFIG}secret = \"{SECRET}\"\n{more}");
        let mut member = Member::with_config(&lab, "gw", &config)?;
        let key = member.dir().join("key").display().to_string();
        run(&[&binary()?, "keygen", "--out", &key])?;
        member.start_again(&[])?;
        Ok(Self { member, lab })
    }

    /// Starts `evergate-bench WHAT` with clients on `host`. They take the measurements, so they get
    /// CPU priority.
    pub(crate) fn clients(&self, host: &str, what: &str, arguments: &[&str]) -> Result<Bench> {
        let (namespace, gateway) = (self.lab.namespace(host), Family::V4.outer(GATEWAY));
        let program = bench_binary()?;
        let log = self.lab.dir().join(format!("{host}-bench.log"));
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--", "nice", "-n", "-10"]);
        command.args(["ip", "netns", "exec", &namespace, &program, what]);
        command.args(["--against", &gateway, "--remote-ts", "10.10.2.0/24"]);
        command.args(arguments).env("EVERGATE_BENCH_PSK", SECRET);
        Bench::start(command.stderr(File::create(log)?))
    }
}
