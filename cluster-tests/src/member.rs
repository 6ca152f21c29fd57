//! A member: a real `evergate` process on a host of the lab.

use crate::connection::Connection;
use crate::lab::{GATEWAY_INSIDE, Lab};
use crate::process::{Process, output, run};
use crate::sa::{ChildSa, Endpoint, IkeSa};
use crate::suite::has_key_log;
use crate::{Result, secs, until};
use anyhow::{Context, bail};
use evergate_sync::Mutex;
use nix::sys::signal::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// A pool of virtual addresses.
#[derive(Debug, Clone)]
pub struct Pool {
    /// Its name.
    pub name: String,
    /// A prefix.
    pub addrs: String,
    /// DNS servers, announced with it.
    pub dns: Vec<String>,
}

/// The name of a member's log.
pub(crate) const LOG: &str = "evergate.log";

/// The name of the directory with a member's key log.
const KEY_LOG: &str = "keys";

/// Environment variable naming the production binary. If it is set, drills run that binary wherever
/// they need no fault and no key log.
pub const PRODUCTION: &str = "EVERGATE_PRODUCTION_BIN";

/// The environment variables that only a build with the feature `drills` knows (`evergate-faults`).
const FAULTS: [&str; 7] = [
    "EVERGATE_PLANT",
    "EVERGATE_FAILPOINT",
    "EVERGATE_CLOCK_AHEAD",
    "EVERGATE_SLOW_DISK",
    "EVERGATE_SLOW_INSTALL",
    "EVERGATE_STALL",
    "EVERGATE_LEVEL",
];

/// Environment variable naming a file to mount as a member's `/etc/hosts`.
pub const HOSTS: &str = "EVERGATE_DRILL_HOSTS";

/// Environment variable naming a file to mount as a member's `/etc/resolv.conf`.
pub const RESOLV_CONF: &str = "EVERGATE_DRILL_RESOLV_CONF";

/// Runs a command with the file $1 in place of $2.
const WITH_FILE: &str = r#"f=$1 t=$2; shift 2; mount --bind "$f" "$t" && exec "$@""#;

/// Environment variable with mount options for a private in-memory disk that holds a member's
/// state. Its contents vanish with the process.
pub const DISK: &str = "EVERGATE_DRILL_DISK";

/// Runs a command with a disk with options $1 in the directory $2.
const WITH_DISK: &str =
    r#"o=$1 d=$2; shift 2; mkdir -p "$d" && mount -t tmpfs -o "$o" none "$d" && exec "$@""#;

/// Environment variable that, if present, runs a member as a pod does: as [`POD_USER`] with three
/// capabilities, and with a read-only `/proc/sys`.
pub const CONTAINED: &str = "EVERGATE_DRILL_CONTAINED";

/// The user and group of a contained member.
pub const POD_USER: u32 = 65_532;

/// Runs a program as user $1. It, its daemon and the TUN device are put within that user's reach.
const CONTAIN: &str = r#"u=$1 p=$2; shift 2; c=-all,+net_admin,+net_raw,+net_bind_service
mount --bind -o ro /proc/sys /proc/sys && mount -t tmpfs none /dev/net &&
mknod -m 666 /dev/net/tun c 10 200 && : >/dev/net/evergate && mount --bind "$p" /dev/net/evergate &&
{ [ ! -e "$p"d ] || { : >/dev/net/evergated && mount --bind "$p"d /dev/net/evergated; }; } &&
exec setpriv --reuid "$u" --regid "$u" --clear-groups --inh-caps $c --ambient-caps $c \
    --bounding-set $c /dev/net/evergate "$@""#;

/// Environment variable that chooses a member's fencer. It is `off` unless a drill or its caller
/// sets it, so that drills show the takeover by leases, which every other one falls back on.
pub const FENCER: &str = "EVERGATE_FENCER";

/// The environment of a member with the fencer that it has by default.
pub const WITH_FENCER: (&str, &str) = (FENCER, "child");

/// An environment variable that runs a member with `--console`.
pub const WITH_CONSOLE: (&str, &str) = ("EVERGATE_DRILL_CONSOLE", "yes");

/// The name of a member's socket for the console.
pub(crate) const CONSOLE_SOCKET: &str = "console.sock";

/// An environment variable that runs a member with `--portal`.
pub const WITH_PORTAL: (&str, &str) = ("EVERGATE_DRILL_PORTAL", "yes");

/// The name of a member's socket for the portal.
pub const PORTAL_SOCKET: &str = "portal.sock";

/// Environment variable that, if present, runs a member with `--restart`.
pub const RESTARTED: &str = "EVERGATE_DRILL_RESTARTED";

/// Environment variable that, if present, makes a member the first process of a PID namespace. It
/// ends only by [`Member::kill9`], which kills all that is in there.
pub const OWN_PIDS: &str = "EVERGATE_DRILL_OWN_PIDS";

/// A member, running or killed.
#[derive(Debug)]
pub struct Member {
    process: Option<Process>,
    namespace: String,
    dir: PathBuf,
    /// The binary that it runs, if not the one under test.
    program: Option<String>,
    /// The binary for its `ctl` and its other commands, if not the one under test.
    tools: Option<String>,
}

impl Member {
    /// Starts a member on `host` and waits until it serves.
    pub fn start(
        lab: &Lab,
        host: &str,
        connections: &[Connection],
        pools: &[Pool],
    ) -> Result<Self> {
        Self::start_with(lab, host, connections, pools, &[])
    }

    /// The same with these environment variables.
    pub fn start_with(
        lab: &Lab,
        host: &str,
        connections: &[Connection],
        pools: &[Pool],
        env: &[(&str, &str)],
    ) -> Result<Self> {
        let dir = lab.dir_of(&format!("{host}-member"))?;
        let member = Self {
            process: None,
            namespace: lab.namespace(host),
            dir,
            program: None,
            tools: None,
        };
        member.make_key()?;
        member.write_config(connections, pools)?;
        let mut member = member;
        member.start_again(env)?;
        Ok(member)
    }

    /// A member on `host` with this configuration, which is not started yet. `{dir}` in it stands
    /// for the member's directory.
    pub fn with_config(lab: &Lab, host: &str, config: &str) -> Result<Self> {
        let dir = lab.dir_of(&format!("{host}-member"))?;
        let text = config.replace("{dir}", &dir.display().to_string());
        std::fs::write(dir.join("evergate.toml"), text)?;
        Ok(Self {
            process: None,
            namespace: lab.namespace(host),
            dir,
            program: None,
            tools: None,
        })
    }

    /// Writes a cluster key to the file `key` in its directory.
    pub fn make_key(&self) -> Result<()> {
        run(&[&binary()?, "keygen", "--out", &self.path("key")?]).map(drop)
    }

    /// Has the member run another binary from its next start on.
    pub fn use_program(&mut self, program: &str) {
        self.program = Some(program.to_owned());
    }

    /// Like [`Self::use_program`], and has that binary run the member's commands too.
    pub fn install(&mut self, program: &str) {
        self.use_program(program);
        self.tools = Some(program.to_owned());
    }

    /// The binary that runs its commands.
    pub(crate) fn tools(&self) -> Result<String> {
        self.tools.clone().map_or_else(binary, Ok)
    }

    fn write_config(&self, connections: &[Connection], pools: &[Pool]) -> Result<()> {
        let mut text = format!(
            "[member]\nname = \"m1\"\nstate_dir = \"{dir}/state\"\nkey_file = \"{dir}/key\"\nadmin_socket = \"{dir}/admin.sock\"\n\
             {more}{dataplane}",
            dir = self.dir.display(),
            more = connections.first().map_or("", Connection::member_toml),
            dataplane = connections.first().map_or_else(String::new, |c| {
                format!("{}{}", c.plane.toml(), c.dataplane)
            })
        );
        for connection in connections {
            text.push_str(&connection.toml());
        }
        for pool in pools {
            let dns: Vec<String> = pool.dns.iter().map(|d| format!("\"{d}\"")).collect();
            let _ = writeln!(
                text,
                "[pools.{}]\naddrs = \"{}\"\ndns = [{}]",
                pool.name,
                pool.addrs,
                dns.join(", ")
            );
        }
        std::fs::write(self.dir.join("evergate.toml"), text)?;
        Ok(())
    }

    /// Replaces text in the member's file, which it reads when it starts.
    pub fn reconfigure(&self, old: &str, new: &str) -> Result<()> {
        let path = self.dir.join("evergate.toml");
        let text = std::fs::read_to_string(&path)?;
        anyhow::ensure!(text.contains(old), "no {old:?} in {text}");
        Ok(std::fs::write(&path, text.replace(old, new))?)
    }

    /// Starts the process (again) with these environment variables, and waits
    /// until it serves.
    pub fn start_again(&mut self, env: &[(&str, &str)]) -> Result<()> {
        self.spawn(env)?;
        until(secs(60), "the member serves", || {
            if let Some(process) = &mut self.process
                && let Some(status) = process.ended()?
            {
                bail!("the member ended: {status}");
            }
            self.ctl(&["status", "--json"]).map(|_| true)
        })
    }

    /// Starts the process without waiting for it.
    pub fn spawn(&mut self, env: &[(&str, &str)]) -> Result<()> {
        self.process = None;
        let keys = self.dir.join(KEY_LOG);
        std::fs::create_dir_all(&keys)?;
        let usual = binary();
        let other = self
            .program
            .clone()
            .filter(|program| usual.as_ref().ok() != Some(program));
        let program = other.map_or_else(|| binary_for(env), Ok)?;
        let config = self.path("evergate.toml")?;
        let mut command = vec!["ip", "netns", "exec", &self.namespace];
        // In a mount namespace of its own, so that nothing of this machine changes.
        for (variable, at) in [(HOSTS, "/etc/hosts"), (RESOLV_CONF, "/etc/resolv.conf")] {
            if let Some((_, file)) = env.iter().find(|(name, _)| *name == variable) {
                command.extend(["unshare", "-m", "sh", "-c", WITH_FILE, "-", file, at]);
            }
        }
        let state = self.path("state")?;
        if let Some((_, options)) = env.iter().find(|(name, _)| *name == DISK) {
            command.extend(["unshare", "-m", "sh", "-c", WITH_DISK, "-", options, &state]);
        }
        let user = POD_USER.to_string();
        if env.iter().any(|(name, _)| *name == CONTAINED) {
            command.extend(["unshare", "-m", "sh", "-c", CONTAIN, "-", &user]);
        }
        if env.iter().any(|(name, _)| *name == OWN_PIDS) {
            command.extend(["unshare", "--pid", "--mount-proc", "--kill-child"]);
        }
        command.extend([&program, "run", "--config", &config]);
        if env.iter().any(|(name, _)| *name == RESTARTED) {
            command.push("--restart");
        }
        let console = self.path(CONSOLE_SOCKET)?;
        if env.contains(&WITH_CONSOLE) {
            command.extend(["--console", &console]);
        }
        let portal = self.path(PORTAL_SOCKET)?;
        if env.contains(&WITH_PORTAL) {
            command.extend(["--portal", &portal]);
        }
        let fencer = std::env::var(FENCER).unwrap_or_else(|_| "off".to_owned());
        let mut all = vec![
            ("EVERGATE_KEYLOG", keys.to_str().context("path")?),
            ("RUST_BACKTRACE", "1"),
            (FENCER, &fencer),
        ];
        all.extend(env);
        self.process = Some(Process::start(&command, &all, &self.log_path())?);
        Ok(())
    }

    fn path(&self, name: &str) -> Result<String> {
        Ok(self.dir.join(name).to_str().context("path")?.to_owned())
    }

    /// Its log.
    #[must_use]
    pub fn log_path(&self) -> PathBuf {
        self.dir.join(LOG)
    }

    /// Reads the member's log.
    pub fn log(&self) -> Result<String> {
        Ok(std::fs::read_to_string(self.log_path())?)
    }

    /// Its directory: configuration, state, log and key log.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The directory with the keys of all its SAs, in Wireshark's tables.
    ///
    /// # Errors
    /// Unless the drill has declared [`key_log`](crate::class::Class::key_log).
    pub fn key_log(&self) -> Result<PathBuf> {
        anyhow::ensure!(has_key_log(), "the drill needs `#[drill(key_log)]`");
        Ok(self.dir.join(KEY_LOG))
    }

    /// The running process.
    pub fn process(&mut self) -> Result<&mut Process> {
        self.process.as_mut().context("the member is not running")
    }

    /// Has the member commit the replay edges of its gateways, so that traffic writes to the log of
    /// every member. No packet may have arrived yet.
    pub fn write_log_with_traffic(&mut self) -> Result<()> {
        let pid = self.process()?.pid();
        let state = self.path("state")?;
        Ok(std::fs::create_dir(format!(
            "/proc/{pid}/root{state}/replay-edges"
        ))?)
    }

    /// Leaves no room on the member's [`DISK`], which is in a mount namespace of its own.
    pub fn fill_disk(&mut self) -> Result<()> {
        let pid = self.process()?.pid();
        let state = self.path("state")?;
        let mut file = std::fs::File::create(format!("/proc/{pid}/root{state}/filler"))?;
        let block = [0x55; 4096];
        let is_full = (0..8192).any(|_| std::io::Write::write_all(&mut file, &block).is_err());
        anyhow::ensure!(is_full, "the disk is not small");
        Ok(())
    }

    /// Undoes [`Self::fill_disk`].
    pub fn free_disk(&mut self) -> Result<()> {
        let pid = self.process()?.pid();
        let state = self.path("state")?;
        Ok(std::fs::remove_file(format!(
            "/proc/{pid}/root{state}/filler"
        ))?)
    }

    /// `kill -9`.
    pub fn kill9(&mut self) -> Result<()> {
        self.process()?.kill9()?;
        self.process = None;
        Ok(())
    }

    /// SIGTERM, and the exit status must be clean.
    pub fn stop(&mut self) -> Result<()> {
        let status = self.process()?.stop(Signal::SIGTERM)?;
        self.process = None;
        anyhow::ensure!(status.success(), "after SIGTERM: {status}");
        Ok(())
    }

    /// Waits until the process has ended by itself.
    pub fn wait_for_end(&mut self) -> Result<()> {
        let process = self.process.as_mut().context("the member is not running")?;
        until(secs(60), "the member ends", || {
            Ok(process.ended()?.is_some())
        })?;
        self.process = None;
        Ok(())
    }

    /// Waits until the process killed itself at a failure point.
    pub fn wait_for_failpoint(&mut self) -> Result<()> {
        let process = self.process.as_mut().context("the member is not running")?;
        until(secs(60), "the failure point kills the member", || {
            Ok(process.ended()?.is_some())
        })?;
        self.process = None;
        Ok(())
    }

    /// `evergate ctl ARGS` against this member.
    pub fn ctl(&self, args: &[&str]) -> Result<String> {
        self.diagnosis(args).map(|(text, _)| text)
    }

    /// Like [`Self::ctl`], and returns whether `doctor` or `trace` has found a fault.
    pub fn diagnosis(&self, args: &[&str]) -> Result<(String, bool)> {
        let program = self.tools()?;
        let socket = self.path("admin.sock")?;
        let mut command = vec![program.as_str(), "ctl", "--socket", &socket];
        command.extend(args);
        let output = output(&command, &[])?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        // The doctor's findings are its result, whatever their severity.
        let has_findings =
            matches!(args, ["doctor" | "trace", ..]) && output.status.code() == Some(3);
        if !output.status.success() && !has_findings {
            bail!(
                "ctl {args:?}: {text}{}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok((text, has_findings))
    }

    /// Runs `evergate COMMAND --config … ARGS` on the host of a stopped member and returns all its
    /// output.
    pub fn offline(&self, arguments: &[&str]) -> Result<String> {
        let program = self.tools()?;
        let config = self.path("evergate.toml")?;
        let (command, arguments) = arguments.split_first().context("no command")?;
        let in_namespace = ["ip", "netns", "exec", &self.namespace, &program];
        let all = [
            &in_namespace[..],
            &[command, "--config", &config],
            arguments,
        ]
        .concat();
        let output = output(&all, &[])?;
        let said = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&said).into_owned();
        anyhow::ensure!(output.status.success(), "{command}: {text}");
        Ok(text)
    }

    /// Runs `evergate check` on the member's file.
    pub fn check(&self) -> Result<String> {
        let in_namespace = ["ip", "netns", "exec", &self.namespace];
        let check = [&self.tools()?, "check", &self.path("evergate.toml")?];
        run(&[&in_namespace[..], &check].concat())
    }

    /// `ctl status --json`.
    pub fn status(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.ctl(&["status", "--json"])?)?)
    }

    /// A local address inside the protected network, for its own traffic.
    #[must_use]
    pub fn inside(&self) -> [&'static str; 2] {
        GATEWAY_INSIDE
    }

    fn find_ike(&self, connection: &str) -> Result<String> {
        let all = self.listing()?;
        let found = all
            .iter()
            .find(|sa| sa["connection"] == *connection && phase(sa).contains("established"));
        Ok(number(&found.context("no such IKE SA")?["id"]).to_string())
    }

    /// Reauthenticates, replacing this connection's IKE SA.
    pub fn reauthenticate(&self, connection: &str) -> Result<()> {
        self.ctl(&["rekey", "--ike", &self.find_ike(connection)?, "--reauth"])
            .map(drop)
    }

    fn find_child(&self, child: &str) -> Result<String> {
        for sa in self.listing()? {
            for found in sa["children"].as_array().into_iter().flatten() {
                if found["name"] == *child && lower(&found["state"]).contains("live") {
                    return Ok(number(&found["spi_in"]).to_string());
                }
            }
        }
        bail!("no live child {child}")
    }

    fn listing(&self) -> Result<Vec<Value>> {
        match serde_json::from_str(&self.ctl(&["sas", "--json"])?)? {
            Value::Array(list) => Ok(list),
            other => bail!("not a list: {other}"),
        }
    }
}

impl Endpoint for Member {
    fn sas(&self) -> Result<Vec<IkeSa>> {
        Ok(self.listing()?.iter().map(ike_sa).collect())
    }

    fn initiate(&self, connection: &str, child: &str) -> Result<()> {
        self.ctl(&["initiate", connection, child]).map(drop)
    }

    fn rekey_child(&self, child: &str) -> Result<()> {
        self.ctl(&["rekey", "--child", &self.find_child(child)?])
            .map(drop)
    }

    fn rekey_ike(&self, connection: &str) -> Result<()> {
        self.ctl(&["rekey", "--ike", &self.find_ike(connection)?])
            .map(drop)
    }

    fn terminate(&self, connection: &str) -> Result<()> {
        self.ctl(&["terminate", "--connection", connection])
            .map(drop)
    }

    fn terminate_child(&self, child: &str) -> Result<()> {
        self.ctl(&["terminate", "--child", &self.find_child(child)?])
            .map(drop)
    }
}

/// The binaries that a measurement has chosen, by the names of their programs.
static CHOSEN: Mutex<BTreeMap<&str, PathBuf>> = Mutex::new(BTreeMap::new());

/// Makes [`binary`] or [`bench_binary`] return this path from now on. `name` is `evergate` or
/// `evergate-bench`.
pub fn choose_binary(name: &'static str, path: &Path) {
    let mut chosen = CHOSEN.lock();
    chosen.insert(name, path.to_owned());
}

/// The binary under test: that of [`PRODUCTION`], of `EVERGATE_BIN`, or of this build.
pub fn binary() -> Result<String> {
    match std::env::var_os(PRODUCTION) {
        Some(_) => program("evergate", PRODUCTION),
        None => program("evergate", "EVERGATE_BIN"),
    }
}

/// The binary for a member with this environment. The production binary would ignore a fault, and
/// the drill might then pass without it.
fn binary_for(env: &[(&str, &str)]) -> Result<String> {
    let is_given = |fault: &&str| env.iter().any(|(name, _)| name == fault);
    let is_inherited = |fault: &&str| std::env::var_os(fault).is_some();
    match has_key_log() || FAULTS.iter().any(is_given) || FAULTS.iter().any(is_inherited) {
        true => program("evergate", "EVERGATE_BIN"),
        false => binary(),
    }
}

/// The program `evergate-bench`, which plays many peers: that of this build, or of `BENCH_BIN`.
pub fn bench_binary() -> Result<String> {
    program("evergate-bench", "BENCH_BIN")
}

fn program(name: &str, variable: &str) -> Result<String> {
    let chosen = CHOSEN.lock();
    let named = || std::env::var_os(variable).map(PathBuf::from);
    let path = match chosen.get(name).cloned().or_else(named) {
        Some(path) => path,
        None => {
            // Cargo locks the directory of a profile, and puts the programs into it.
            let own = std::env::current_exe()?;
            own.ancestors()
                .find(|directory| directory.join(".cargo-lock").exists())
                .context("no target directory")?
                .join(name)
        }
    };
    anyhow::ensure!(
        path.exists(),
        "{} is missing: run `cargo xtask build`, or set {variable}",
        path.display()
    );
    Ok(path.to_str().context("path")?.to_owned())
}

fn ike_sa(sa: &Value) -> IkeSa {
    let own = number(&sa["id"]);
    let other = number(&sa["remote_spi"]);
    let initiator = sa["initiator"] == true;
    IkeSa {
        name: sa["connection"].as_str().unwrap_or_default().to_owned(),
        spis: if initiator {
            (own, other)
        } else {
            (other, own)
        },
        established: phase(sa).contains("established"),
        children: sa["children"]
            .as_array()
            .into_iter()
            .flatten()
            .map(child_sa)
            .collect(),
    }
}

fn child_sa(child: &Value) -> ChildSa {
    let spi = |key: &str| u32::try_from(number(&child[key])).unwrap_or(0);
    let list = |key: &str| {
        let all = child[key].as_array().into_iter().flatten();
        all.filter_map(Value::as_str).map(str::to_owned).collect()
    };
    ChildSa {
        name: child["name"].as_str().unwrap_or_default().to_owned(),
        spi_in: spi("spi_in"),
        spi_out: spi("spi_out"),
        installed: lower(&child["state"]).contains("live"),
        local_ts: list("local_ts"),
        remote_ts: list("remote_ts"),
    }
}

fn phase(sa: &Value) -> String {
    lower(&sa["phase"])
}

fn lower(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_lowercase()
}

/// An SPI, which is a decimal string if it has 64 bits.
pub(crate) fn number(value: &Value) -> u64 {
    match value {
        Value::String(text) => text.parse().unwrap_or(0),
        other => other.as_u64().unwrap_or(0),
    }
}
