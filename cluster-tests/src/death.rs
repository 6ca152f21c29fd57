//! The ways in which a member dies.

use crate::Result;
use crate::crowd::Crowd;
use anyhow::{Context, bail};
use nix::sys::signal::Signal;
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// The table that cuts a host off.
const CUT: &str = "table netdev gone";

/// A kind of death.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// SIGKILL.
    Kill,
    /// SIGABRT.
    Abort,
    /// SIGILL, for which the kernel dumps core. A member forbids that, so none is written.
    Crash,
    /// The out-of-memory killer of its control group.
    OutOfMemory,
    /// The same, if the memory was wanted for refreshing the dead-man switch. The kernel then takes
    /// an RCU grace period to abort that transaction, and the fencer can fence only afterwards.
    OutOfMemoryInRefresh,
    /// Its control group is killed, as a container runtime does it. A fencer is outside.
    Container,
    /// Its host neither sends nor receives, with no link going down.
    HostGone,
}

/// Each kind with its name.
const NAMES: [(Death, &str); 7] = [
    (Death::Kill, "kill"),
    (Death::Abort, "abort"),
    (Death::Crash, "crash"),
    (Death::OutOfMemory, "oom"),
    (Death::OutOfMemoryInRefresh, "oom-refresh"),
    (Death::Container, "container"),
    (Death::HostGone, "host"),
];

impl Death {
    /// Its name on command lines and in results.
    #[must_use]
    pub fn name(self) -> &'static str {
        let found = NAMES.iter().find(|(death, _)| *death == self);
        found.map_or("", |(_, name)| name)
    }

    /// The signal that is all of it, if there is one.
    #[must_use]
    pub fn signal(self) -> Option<Signal> {
        match self {
            Self::Kill => Some(Signal::SIGKILL),
            Self::Abort => Some(Signal::SIGABRT),
            Self::Crash => Some(Signal::SIGILL),
            Self::OutOfMemory | Self::OutOfMemoryInRefresh | Self::Container | Self::HostGone => {
                None
            }
        }
    }

    /// Does whatever takes time before member `n` can die in this way.
    pub fn prepare(self, crowd: &mut Crowd, n: usize) -> Result<DyingMember> {
        let pid = crowd.pid(n)?;
        let group = match self {
            Self::OutOfMemory | Self::OutOfMemoryInRefresh => Some(Group::without_memory(pid)?),
            Self::Container => Some(Group::around(pid)?),
            _ => None,
        };
        if self == Self::HostGone {
            let chains = ["ingress", "egress"].map(|hook| {
                format!("chain {hook}es {{ type filter hook {hook} devices = {{ up0, in0, raft0 }} priority -500; }};")
            });
            nft(crowd, n, &format!("{CUT} {{ {} }}", chains.concat()))?;
        }
        Ok(DyingMember {
            death: self,
            n,
            group,
        })
    }
}

impl FromStr for Death {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        match NAMES.iter().find(|(_, name)| *name == text) {
            Some((death, _)) => Ok(*death),
            None => bail!("{text:?} is not one of {:?}", NAMES.map(|(_, name)| name)),
        }
    }
}

/// A member that is about to die.
#[derive(Debug)]
pub struct DyingMember {
    death: Death,
    n: usize,
    group: Option<Group>,
}

impl DyingMember {
    /// Causes the death, at one stroke.
    pub fn strike(&self, crowd: &mut Crowd) -> Result<()> {
        match (self.death.signal(), &self.group) {
            (Some(signal), _) => crowd.members[self.n].process()?.signal(signal),
            (_, Some(group)) if self.death == Death::Container => group.set("cgroup.kill", 1),
            (_, Some(group)) => {
                group.set("cgroup.procs", crowd.pid(self.n)?)?;
                // Left alone, a member needs memory for nothing but its next refresh. If that has
                // come first, the connection fails.
                if self.death == Death::OutOfMemory {
                    let _ = UnixStream::connect(crowd.members[self.n].dir().join("admin.sock"));
                }
                Ok(())
            }
            (None, None) => {
                let rules =
                    "add rule netdev gone ingresses drop; add rule netdev gone egresses drop";
                nft(crowd, self.n, rules)
            }
        }
    }

    /// Waits until the process is gone, and leaves its host ready for another.
    pub fn bury(self, crowd: &mut Crowd) -> Result<()> {
        if self.death != Death::HostGone {
            return crowd.members[self.n].wait_for_end();
        }
        crowd.members[self.n].kill9()?;
        nft(crowd, self.n, &format!("delete {CUT}"))
    }
}

fn nft(crowd: &Crowd, n: usize, commands: &str) -> Result<()> {
    crowd.lab.exec(&crowd.host(n), &["nft", commands]).map(drop)
}

/// A control group of our own. Dropping it removes it, once it is empty.
#[derive(Debug)]
struct Group(PathBuf);

impl Group {
    const MOUNTS: &str = "/sys/fs/cgroup";

    fn new(hierarchy: &Path, pid: u32) -> Result<Self> {
        let path = hierarchy.join(format!("evergate-{pid}"));
        fs::create_dir(&path).with_context(|| path.display().to_string())?;
        Ok(Self(path))
    }

    /// A group of version 2 with this process in it.
    fn around(pid: u32) -> Result<Self> {
        let mounts = Path::new(Self::MOUNTS);
        let hybrid = Path::new(Self::MOUNTS).join("unified");
        let group = Self::new(if hybrid.exists() { &hybrid } else { mounts }, pid)?;
        group.set("cgroup.procs", pid)?;
        Ok(group)
    }

    /// An empty group, in which this process would be killed for the first page that it needs.
    fn without_memory(pid: u32) -> Result<Self> {
        fs::write(format!("/proc/{pid}/oom_score_adj"), "1000")?;
        let version_1 = Path::new(Self::MOUNTS).join("memory");
        let (hierarchy, limit) = match version_1.exists() {
            true => (version_1.as_path(), "memory.limit_in_bytes"),
            false => (Path::new(Self::MOUNTS), "memory.max"),
        };
        let group = Self::new(hierarchy, pid)?;
        group.set(limit, 0)?;
        Ok(group)
    }

    fn set(&self, file: &str, value: u32) -> Result<()> {
        let path = self.0.join(file);
        fs::write(&path, value.to_string()).with_context(|| path.display().to_string())
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
