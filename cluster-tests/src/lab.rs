//! Hosts in network namespaces around one "internet" segment.
//!
//! ```text
//! peer1 192.0.2.1, 2001:db8::1 ──┐
//!   lo 10.10.1.1, fd00:10:1::1   │
//!                                ├── bridge ── gw 192.0.2.2, 2001:db8::2
//! peer3 192.0.2.3, 2001:db8::3 ──┘              │ 10.10.2.1, fd00:10:2::1
//!   lo 10.10.3.1, fd00:10:3::1                  └── host 10.10.2.10, fd00:10:2::10
//! ```

use crate::Result;
use crate::capture::judge;
use crate::invariant::Invariant;
use crate::member::LOG;
use crate::process::{run, tail};
use anyhow::{Context, ensure};
use nix::sched::{CloneFlags, setns};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use tempfile::{NamedTempFile, TempDir};

/// The outer address family of a drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// 192.0.2.0/24.
    V4,
    /// 2001:db8::/64.
    V6,
}

impl Family {
    /// The address of host number `n` on the internet segment.
    #[must_use]
    pub fn outer(self, n: u8) -> String {
        match self {
            Self::V4 => format!("192.0.2.{n}"),
            Self::V6 => format!("2001:db8::{n}"),
        }
    }
}

/// The number of the gateway on the internet segment.
pub const GATEWAY: u8 = 2;
/// The host in the protected network behind the gateway.
pub const PROTECTED: [&str; 2] = ["10.10.2.10", "fd00:10:2::10"];
/// The address of a host behind a NAT.
pub const BEHIND_NAT: &str = "172.16.0.2";
/// The gateway's own addresses in its protected network.
pub const GATEWAY_INSIDE: [&str; 2] = ["10.10.2.1", "fd00:10:2::1"];

/// The addresses that host number `n` protects on its loopback.
#[must_use]
pub fn inside(n: u8) -> [String; 2] {
    [format!("10.10.{n}.1"), format!("fd00:10:{n}::1")]
}

/// A set of namespaces and a directory, both removed on drop.
#[derive(Debug)]
pub struct Lab {
    id: String,
    dir: TempDir,
    hosts: Vec<String>,
    mtu: u32,
    passed: bool,
    attacked: AtomicBool,
}

/// The parent directory for labs: in memory, if there is room. A member replies only once its log
/// is on disk, which on a busy disk can take half a minute, longer than peers wait. Either way, a
/// kill loses no written data.
fn scratch() -> &'static str {
    const ROOM: u64 = 1 << 30;
    const MEMORY: &str = "/dev/shm";
    let has_room = statfs(MEMORY).is_ok_and(|fs| {
        let block = u64::try_from(fs.block_size()).unwrap_or(0);
        fs.filesystem_type() == TMPFS_MAGIC && fs.blocks_available() * block >= ROOM
    });
    if has_room { MEMORY } else { "/tmp" }
}

static NEXT: AtomicU32 = AtomicU32::new(0);

impl Lab {
    /// The internet segment, the gateway, and the host behind it.
    ///
    /// # Errors
    /// Without root, or when the kernel refuses namespaces.
    pub fn new(mtu: u32) -> Result<Self> {
        ensure!(
            nix::unistd::geteuid().is_root(),
            "the drills make network namespaces: run them as root (sudo -E cluster-tests/run)"
        );
        // A run that was killed may have left namespaces under this process ID.
        let id = std::iter::repeat_with(|| NEXT.fetch_add(1, Ordering::Relaxed))
            .map(|serial| format!("eg{}-{serial}", std::process::id()))
            .find(|id| !Path::new(&format!("/run/netns/{id}-inet")).exists())
            .context("no name for the namespaces")?;
        let mut lab = Self {
            id: id.clone(),
            // Keep it short: Unix socket paths are limited to 107 bytes.
            dir: tempfile::Builder::new().prefix(&id).tempdir_in(scratch())?,
            hosts: Vec::new(),
            mtu,
            passed: false,
            attacked: AtomicBool::new(false),
        };
        lab.add_namespace("inet")?;
        lab.ip("inet", "link add br0 type bridge mcast_snooping 0")?;
        lab.ip("inet", &format!("link set br0 up mtu {mtu}"))?;
        lab.add_outer("gw", GATEWAY)?;
        lab.add_protected()?;
        Ok(lab)
    }

    /// Adds a host on the internet segment that protects its own loopback
    /// addresses ([`inside`]).
    pub fn add_peer(&mut self, n: u8) -> Result<String> {
        let host = format!("peer{n}");
        self.add_outer(&host, n)?;
        self.add_inside(&host, n)?;
        Ok(host)
    }

    /// Adds a host behind a NAT whose outer side is number `n` on the internet
    /// segment; the host itself has [`BEHIND_NAT`].
    pub fn add_peer_behind_nat(&mut self, n: u8) -> Result<String> {
        let nat = format!("nat{n}");
        let host = format!("peer{n}");
        self.add_outer(&nat, n)?;
        self.add_namespace(&host)?;
        let nat_ns = self.namespace(&nat);
        let host_ns = self.namespace(&host);
        run(&words(&format!(
            "ip link add in0 netns {nat_ns} type veth peer name up0 netns {host_ns}"
        )))?;
        self.ip(&nat, "addr add 172.16.0.1/24 dev in0")?;
        self.ip(&nat, "link set in0 up")?;
        self.ip(&host, &format!("addr add {BEHIND_NAT}/24 dev up0"))?;
        self.ip(&host, "link set up0 gso_max_segs 1 up")?;
        self.ip(&host, "route add 192.0.2.0/24 via 172.16.0.1")?;
        self.add_inside(&host, n)?;
        self.sysctl(&nat, &["net.ipv4.ip_forward=1"])?;
        self.exec(&nat, &["nft", "add table ip nat"])?;
        self.exec(
            &nat,
            &[
                "nft",
                "add chain ip nat post { type nat hook postrouting priority 100 ; }",
            ],
        )?;
        // Translate ports, as most NATs do with more than one host.
        let rule =
            "add rule ip nat post oifname up0 udp sport { 500, 4500 } masquerade to :20000-30000";
        self.exec(&nat, &["nft", rule])?;
        Ok(host)
    }

    /// Adds a host behind peer number `n`, which routes for it. It has the addresses that end in 10
    /// in the networks of the peer's [`inside`] addresses.
    pub fn add_host_behind(&mut self, n: u8) -> Result<String> {
        let peer = format!("peer{n}");
        let host = format!("host{n}");
        self.add_namespace(&host)?;
        let peer_ns = self.namespace(&peer);
        let host_ns = self.namespace(&host);
        run(&words(&format!(
            "ip link add in0 netns {peer_ns} type veth peer name eth0 netns {host_ns}"
        )))?;
        for (ns, dev, last) in [(&peer, "in0", 2), (&host, "eth0", 10)] {
            self.ip_batch(
                ns,
                &[
                    &format!("addr add 10.10.{n}.{last}/24 dev {dev}"),
                    &format!("addr add fd00:10:{n}::{last}/64 dev {dev} nodad"),
                    &format!("link set {dev} up"),
                ],
            )?;
        }
        self.sysctl(
            &peer,
            &["net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"],
        )?;
        self.ip_batch(
            &host,
            &[
                &format!("route add 10.0.0.0/8 via 10.10.{n}.2"),
                &format!("route add fd00::/8 via fd00:10:{n}::2"),
            ],
        )?;
        Ok(host)
    }

    fn add_namespace(&mut self, host: &str) -> Result<()> {
        run(&["ip", "netns", "add", &self.namespace(host)])?;
        self.hosts.push(host.to_owned());
        self.ip(host, "link set lo up")?;
        self.sysctl(
            host,
            &[
                "net.ipv6.conf.all.accept_dad=0",
                "net.ipv6.conf.default.accept_dad=0",
                "net.ipv6.conf.default.router_solicitations=0",
                "net.ipv4.conf.all.rp_filter=0",
                "net.ipv4.conf.default.rp_filter=0",
            ],
        )?;
        Ok(())
    }

    fn add_outer(&mut self, host: &str, n: u8) -> Result<()> {
        self.add_namespace(host)?;
        let mtu = self.mtu;
        let host_ns = self.namespace(host);
        let inet_ns = self.namespace("inet");
        run(&words(&format!(
            "ip link add up0 mtu {mtu} netns {host_ns} type veth peer name p{n} mtu {mtu} netns {inet_ns}"
        )))?;
        // Captures must show packets as on a real wire, not coalesced.
        let port = format!("link set p{n} master br0 gso_max_segs 1 up");
        self.ip("inet", &port)?;
        self.ip_batch(
            host,
            &[
                &format!("addr add {}/24 dev up0", Family::V4.outer(n)),
                &format!("addr add {}/64 dev up0 nodad", Family::V6.outer(n)),
                "link set up0 gso_max_segs 1 up",
            ],
        )
    }

    fn add_inside(&self, host: &str, n: u8) -> Result<()> {
        let [v4, v6] = inside(n).map(|address| format!("addr add {address} dev lo"));
        self.ip_batch(host, &[&v4, &v6])
    }

    fn add_protected(&mut self) -> Result<()> {
        self.add_namespace("host")?;
        let gw = self.namespace("gw");
        let host = self.namespace("host");
        run(&words(&format!(
            "ip link add in0 netns {gw} type veth peer name eth0 netns {host}"
        )))?;
        for (ns, dev, [v4, v6]) in [("gw", "in0", GATEWAY_INSIDE), ("host", "eth0", PROTECTED)] {
            self.ip_batch(
                ns,
                &[
                    &format!("addr add {v4}/24 dev {dev}"),
                    &format!("addr add {v6}/64 dev {dev} nodad"),
                    &format!("link set {dev} up"),
                ],
            )?;
        }
        self.sysctl(
            "gw",
            &["net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"],
        )?;
        // Inner networks only: there is no route to the internet segment from here.
        let [v4, v6] = GATEWAY_INSIDE;
        self.ip_batch(
            "host",
            &[
                &format!("route add 10.0.0.0/8 via {v4}"),
                &format!("route add fd00::/8 via {v6}"),
            ],
        )
    }

    /// The name of a host's namespace.
    #[must_use]
    pub fn namespace(&self, host: &str) -> String {
        format!("{}-{host}", self.id)
    }

    /// The directory for all of this lab's files.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// A directory of its own for `name`.
    pub fn dir_of(&self, name: &str) -> Result<PathBuf> {
        let path = self.dir.path().join(name);
        std::fs::create_dir_all(&path)?;
        Ok(path)
    }

    /// `ip -n HOST ARGS`.
    pub fn ip(&self, host: &str, args: &str) -> Result<()> {
        let namespace = self.namespace(host);
        let mut command = vec!["ip", "-n", &namespace];
        command.extend(words(args));
        run(&command).map(drop)
    }

    /// Runs several `ip` commands in one process: starting one is expensive in the guest.
    pub fn ip_batch(&self, host: &str, commands: &[&str]) -> Result<()> {
        let file = NamedTempFile::new_in(self.dir())?;
        std::fs::write(&file, commands.join("\n") + "\n")?;
        self.ip(host, &format!("-batch {}", file.path().display()))
            .with_context(|| commands.join("; "))
    }

    /// Sets kernel parameters of `host`, each given as `net.NAME=VALUE`.
    pub fn sysctl(&self, host: &str, settings: &[&str]) -> Result<()> {
        self.on(host, || {
            for setting in settings {
                let (name, value) = setting.split_once('=').context("expected NAME=VALUE")?;
                let path = Path::new("/proc/sys").join(name.replace('.', "/"));
                std::fs::write(path, value).with_context(|| format!("{host}: {setting}"))?;
            }
            Ok(())
        })
    }

    /// Runs a short command on `host`.
    pub fn exec(&self, host: &str, command: &[&str]) -> Result<String> {
        let namespace = self.namespace(host);
        let mut all = vec!["ip", "netns", "exec", &namespace];
        all.extend(command);
        run(&all)
    }

    /// Dumps the addresses, routes and XFRM state of `host`, without keys. With XFRM on both ends,
    /// no log shows what happens to a packet.
    #[must_use]
    pub fn kernel(&self, host: &str) -> String {
        const LOOK: &str = "ip -brief addr; ip route show table all | grep -v 'table local'; \
                            ip -s xfrm state | grep -vE 'auth|enc|aead'; ip xfrm policy; \
                            grep -v '[^0-9]0$' /proc/net/xfrm_stat; true";
        let found = self.exec(host, &["sh", "-c", LOOK]);
        format!("{host}: {}", found.unwrap_or_else(|e| format!("{e:#}")))
    }

    /// Runs `open` on a thread in the namespace of `host`. Sockets it creates stay in that
    /// namespace wherever they are used.
    pub fn on<T: Send>(&self, host: &str, open: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let path = format!("/run/netns/{}", self.namespace(host));
        std::thread::scope(|scope| {
            scope
                .spawn(move || {
                    let namespace = File::open(&path).with_context(|| path.clone())?;
                    setns(namespace, CloneFlags::CLONE_NEWNET)?;
                    open()
                })
                .join()
                .map_err(|_| anyhow::anyhow!("the thread on {host} panicked"))?
        })
    }

    /// Marks the drill as passed. Otherwise the end of every log is printed when the lab is
    /// dropped.
    pub fn passed(&mut self) {
        self.passed = true;
    }

    /// Checks that the log of each member [is readable](crate::log::is_readable).
    pub(crate) fn logs_are_readable(&self) -> Result<()> {
        let files = walk(self.dir.path()).unwrap_or_default();
        for path in files.iter().filter(|path| path.ends_with(LOG)) {
            crate::log::is_readable(&String::from_utf8_lossy(&std::fs::read(path)?))?;
        }
        Ok(())
    }

    /// Reports a broken invariant for each member that panicked.
    fn any_panicked(&self) -> bool {
        let logs = walk(self.dir.path()).unwrap_or_default();
        let mut any = false;
        for path in logs.iter().filter(|path| path.ends_with(LOG)) {
            let log = std::fs::read(path).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let is_expected = |line: &str| {
                line.contains("an expected panic")
                    || (line.contains("ended too early") && log.contains("cannot read the TUN"))
            };
            // The message of a panic is in the line after its place.
            let mut lines = log.lines().zip(log.lines().skip(1).chain([""]));
            if let Some((line, _)) = lines.find(|(line, next)| {
                line.contains("panicked at") && ![line, next].iter().any(|l| is_expected(l))
            }) {
                let _said = Invariant::Sound.broken(format_args!("{}: {line}", path.display()));
                any = true;
            }
        }
        any
    }

    /// Notes that the drill sends arbitrary packets, so not every sender in the capture can be
    /// checked.
    pub(crate) fn is_attacked(&self) {
        self.attacked.store(true, Ordering::Relaxed);
    }

    /// Prints the end of every log of the lab.
    fn print_logs(&self) {
        let Ok(entries) = walk(self.dir.path()) else {
            return;
        };
        for path in entries {
            if path.extension().is_some_and(|e| e == "log") {
                eprintln!("==== {} ====\n{}", path.display(), tail(&path, 80));
            }
        }
    }
}

/// All files below `dir`.
pub fn walk(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(walk(&path)?);
        } else if path.is_file() {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn words(text: &str) -> Vec<&str> {
    text.split_whitespace().collect()
}

impl Drop for Lab {
    fn drop(&mut self) {
        let sound = !self.any_panicked();
        if !self.passed || !sound || std::thread::panicking() {
            self.print_logs();
            if !self.passed && !self.attacked.load(Ordering::Relaxed) {
                judge(self.dir.path());
            }
            if std::env::var_os("EVERGATE_KEEP").is_some() {
                self.dir.disable_cleanup(true);
                eprintln!("kept: {}", self.dir.path().display());
            }
        }
        for host in &self.hosts {
            let _ = run(&["ip", "netns", "del", &self.namespace(host)]);
        }
        assert!(sound || std::thread::panicking(), "a member panicked");
    }
}
