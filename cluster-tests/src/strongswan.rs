//! strongSwan as a peer: charon-systemd and swanctl from Debian packages, run
//! by hand, with ESP in user space or in the kernel.

use crate::connection::{Connection, Plane};
use crate::lab::Lab;
use crate::process::{Process, output};
use crate::sa::{Endpoint, IkeSa};
use crate::{Result, patience, secs, until};
use anyhow::{Context, bail};
use evergate_observer::strongswan::sas;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

/// Settings of charon for transmissions at 0, 0.5, 1.5, 3.5 and 7.5 s, and the end of the IKE SA at
/// 15.5 s.
pub const AS_IMPATIENT_AS_ANDROID: &str =
    "retransmit_timeout = 0.5\nretransmit_base = 2\nretransmit_tries = 4";

/// The peer's ESP implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Esp {
    /// strongSwan of this machine, which can only do UDP encapsulation.
    InUdp,
    /// strongSwan 6.1 from a root directory, which sends plain ESP.
    Plain,
    /// This machine's strongSwan with kernel ESP, which is plain unless there is a NAT. If the
    /// kernel lacks ESP, these drills need `cargo xtask guest`.
    Kernel,
    /// strongSwan 6.1 with kernel ESP, for drills that run on `cluster-tests/scripts/newer-kernel`.
    NewerKernel,
}

/// A running charon.
#[derive(Debug)]
pub struct StrongSwan {
    process: Process,
    dir: PathBuf,
    vici: String,
    esp: Esp,
}

/// charon's configuration file, in its host's directory.
const CONF: &str = "strongswan.conf";

/// An explicit list, so that nothing depends on what else is installed. Where
/// kernel-libipsec comes before kernel-netlink, it gets to do ESP.
const PLUGINS: &str = "random nonce openssl x509 revocation constraints pubkey pkcs1 pkcs8 pem \
    kdf drbg mgf1 sha1 sha2 aes hmac cmac xcbc ctr gcm ccm chapoly curve25519 gmp";

/// Enters the root directory $1 with the lab's directory $2 in it. The mounts
/// are private to the process, and /tmp and /dev of the root are covered, so that
/// several peers share one root and leave nothing in it.
pub(crate) const IN_ROOT: &str = r#"r=$1 d=$2; shift 2
mount --rbind /dev "$r/dev" && mount -t tmpfs lab "$r/tmp" && mkdir -p "$r$d" &&
mount --bind "$d" "$r$d" && mount -t proc proc "$r/proc" && exec chroot "$r" "$@""#;

impl StrongSwan {
    /// Starts charon on `host` with these connections loaded.
    pub fn start(lab: &Lab, host: &str, esp: Esp, connections: &[Connection]) -> Result<Self> {
        Self::start_with(lab, host, esp, connections, &[])
    }

    /// The same with these lines in charon's own section of strongswan.conf.
    pub fn start_with(
        lab: &Lab,
        host: &str,
        esp: Esp,
        connections: &[Connection],
        charon: &[String],
    ) -> Result<Self> {
        let dir = lab.dir_of(host)?;
        let vici = format!("unix://{}/vici.sock", dir.display());
        std::fs::write(dir.join(CONF), conf(&dir, &vici, esp, connections, charon))?;
        // When it reauthenticates, charon drops the packets that its threads for ESP have yet to
        // read (cluster-tests/findings/strongswan-drops-late-esp-after-a-reauthentication.sh). They
        // must not wait for a CPU that other drills use.
        let reauthenticates = connections.iter().any(|c| c.make_before_break);
        let priority: &[&str] = match reauthenticates {
            true => &["nice", "-n", "-15"],
            false => &[],
        };
        let peer = Self::run(lab, host, esp, priority)?;
        peer.load(connections)?;
        Ok(peer)
    }

    /// Starts charon with the settings and plugins of its packages, and loads this swanctl.conf.
    pub fn shipped(lab: &Lab, host: &str, esp: Esp, swanctl: &str) -> Result<Self> {
        Self::shipped_with(lab, host, esp, swanctl, "")
    }

    /// The same with these lines in charon's own section of strongswan.conf.
    pub fn shipped_with(
        lab: &Lab,
        host: &str,
        esp: Esp,
        swanctl: &str,
        charon: &str,
    ) -> Result<Self> {
        Self::shipped_in(lab, host, esp, swanctl, charon, &[])
    }

    /// The same with these variables in its environment.
    pub fn shipped_in(
        lab: &Lab,
        host: &str,
        esp: Esp,
        swanctl: &str,
        charon: &str,
        environment: &[(&str, &str)],
    ) -> Result<Self> {
        let variables = Vec::from_iter(
            environment
                .iter()
                .map(|(name, value)| format!("{name}={value}")),
        );
        let wrapper = Vec::from_iter(
            ["env"]
                .into_iter()
                .chain(variables.iter().map(String::as_str)),
        );
        let dir = lab.dir_of(host)?;
        let conf = include_str!("strongswan.conf").replace("{dir}", dir.to_str().context("path")?);
        let raw = if esp == Esp::Plain { "yes" } else { "no" };
        let conf = format!("{conf}charon {{\n{charon}\n}}\n");
        std::fs::write(dir.join(CONF), conf.replace("{raw}", raw))?;
        let peer = Self::run(lab, host, esp, &wrapper)?;
        peer.load_text(swanctl)?;
        Ok(peer)
    }

    /// Starts charon with the strongswan.conf in its host's directory, behind the words of
    /// `wrapper`.
    fn run(lab: &Lab, host: &str, esp: Esp, wrapper: &[&str]) -> Result<Self> {
        let dir = lab.dir_of(host)?;
        let vici = format!("unix://{}/vici.sock", dir.display());
        let namespace = lab.namespace(host);
        let root = forky_root();
        let lab_dir = lab.dir().to_str().context("path")?;
        let mut command = [wrapper, &["ip", "netns", "exec", &namespace]].concat();
        if matches!(esp, Esp::Plain | Esp::NewerKernel) {
            let root = root.to_str().context("path")?;
            command.extend(["unshare", "-m", "sh", "-c", IN_ROOT, "-", root, lab_dir]);
        }
        command.push("/usr/sbin/charon-systemd");
        // Left behind by a killed charon.
        let _ = std::fs::remove_file(dir.join("vici.sock"));
        let conf = dir.join(CONF);
        let env = [("STRONGSWAN_CONF", conf.to_str().context("path")?)];
        let process = Process::start(&command, &env, &dir.join("charon-out.log"))?;
        let peer = Self {
            process,
            dir,
            vici,
            esp,
        };
        let socket = peer.dir.join("vici.sock");
        // The socket exists shortly before it accepts connections.
        until(secs(60), "charon listens", || {
            Ok(UnixStream::connect(&socket).is_ok())
        })?;
        Ok(peer)
    }

    /// Whether charon was started on this host.
    pub(crate) fn is_on(lab: &Lab, host: &str) -> bool {
        lab.dir().join(host).join(CONF).exists()
    }

    /// Replaces all connections.
    pub fn load(&self, connections: &[Connection]) -> Result<()> {
        let mut all = String::new();
        let mut secrets = String::new();
        for connection in connections {
            connection.install(&self.dir)?;
            let mut connection = connection.clone();
            connection.encap |= self.esp == Esp::InUdp;
            let (connection, secret) = connection.swanctl();
            all.push_str(&connection);
            secrets.push_str(&secret);
        }
        self.load_text(&format!(
            "connections {{\n{all}}}\nsecrets {{\n{secrets}}}\n"
        ))
    }

    /// Loads this swanctl.conf in place of all that is loaded.
    pub fn load_text(&self, text: &str) -> Result<()> {
        std::fs::write(self.dir.join("swanctl.conf"), text)?;
        self.swanctl(&["--load-all", "--noprompt"]).map(drop)
    }

    /// Replaces all connections and credentials by those that something else has written to the
    /// directory of its host.
    pub fn load_files(&self) -> Result<()> {
        // As in the file of the package.
        std::fs::write(self.dir.join("swanctl.conf"), "include conf.d/*.conf\n")?;
        self.swanctl(&["--load-all", "--clear", "--noprompt"])
            .map(drop)
    }

    /// Reads charon's log.
    pub fn log(&self) -> Result<String> {
        Ok(std::fs::read_to_string(self.dir.join("charon.log"))?)
    }

    /// Counts the occurrences of `text` in the log.
    pub fn logged(&self, text: &str) -> Result<usize> {
        Ok(self.log()?.matches(text).count())
    }

    /// Virtual addresses that this peer got.
    pub fn virtual_addresses(&self) -> Result<Vec<String>> {
        let log = self.log()?;
        let got = log.lines().filter_map(|line| {
            let (_, rest) = line.split_once("installing new virtual IP ")?;
            Some(rest.trim().to_owned())
        });
        Ok(got.collect())
    }

    /// The process, for signals.
    #[must_use]
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Initiates a child. If the peer refuses, the error contains the log of the attempt.
    pub fn initiate_within(&self, child: &str, seconds: u32) -> Result<String> {
        let seconds = seconds.to_string();
        self.swanctl(&["--initiate", "--child", child, "--timeout", &seconds])
    }

    /// Reauthenticates a connection.
    pub fn reauthenticate(&self, connection: &str) -> Result<()> {
        self.swanctl(&["--rekey", "--ike", connection, "--reauth"])
            .map(drop)
    }

    /// Deletes the IKE SA of a connection, whether or not the other side answers.
    pub fn forget(&self, connection: &str) -> Result<()> {
        self.swanctl(&["--terminate", "--ike", connection, "--force"])
            .map(drop)
    }

    fn swanctl(&self, args: &[&str]) -> Result<String> {
        let (command, args) = args.split_first().context("no command")?;
        let mut all = vec!["/usr/sbin/swanctl", command, "--uri", &self.vici];
        all.extend(args);
        let env = [
            ("STRONGSWAN_CONF", self.dir.join(CONF)),
            ("SWANCTL_DIR", self.dir.clone()),
        ];
        let env = env
            .each_ref()
            .map(|(k, v)| (*k, v.to_str().unwrap_or_default()));
        let output = output(&all, &env)?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            bail!("swanctl {args:?}: {text}{error}");
        }
        Ok(text)
    }
}

impl Endpoint for StrongSwan {
    fn sas(&self) -> Result<Vec<IkeSa>> {
        sas(&self.swanctl(&["--list-sas", "--raw"])?)
    }

    fn initiate(&self, _connection: &str, child: &str) -> Result<()> {
        self.initiate_within(child, 30 * patience()).map(drop)
    }

    fn rekey_child(&self, child: &str) -> Result<()> {
        self.swanctl(&["--rekey", "--child", child]).map(drop)
    }

    fn rekey_ike(&self, connection: &str) -> Result<()> {
        self.swanctl(&["--rekey", "--ike", connection]).map(drop)
    }

    fn terminate(&self, connection: &str) -> Result<()> {
        let seconds = answered_within();
        self.swanctl(&["--terminate", "--ike", connection, "--timeout", &seconds])
            .map(drop)
    }

    fn terminate_child(&self, child: &str) -> Result<()> {
        let seconds = answered_within();
        self.swanctl(&["--terminate", "--child", child, "--timeout", &seconds])
            .map(drop)
    }
}

/// Response timeout in seconds, long enough for the other side to restart.
fn answered_within() -> String {
    (30 * patience()).to_string()
}

/// The root directory of strongSwan 6.1 and its libraries, created by `cluster-tests/run`.
#[must_use]
pub fn forky_root() -> PathBuf {
    match std::env::var_os("EVERGATE_FORKY_ROOT") {
        Some(path) => path.into(),
        None => Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/cluster-tests/forky"),
    }
}

fn conf(dir: &Path, vici: &str, esp: Esp, connections: &[Connection], charon: &[String]) -> String {
    // These settings apply to all connections.
    let fragment_size = connections.iter().map(|c| c.fragment_size).min();
    let make_before_break = connections.iter().any(|c| c.make_before_break);
    let make_before_break = if make_before_break { "yes" } else { "no" };
    let raw = if esp == Esp::Plain { "yes" } else { "no" };
    // If the member uses kernel ESP, so does the peer. The wire format is unchanged.
    let kernel = match esp {
        Esp::InUdp | Esp::Plain if Plane::usual() == Plane::Userspace => {
            "kernel-libipsec kernel-netlink"
        }
        _ => "kernel-netlink",
    };
    // Without connections, it is to load files that may need anything.
    let logs_in = connections.is_empty() || connections.iter().any(|c| c.logins().next().is_some());
    let eap = if logs_in { crate::eap::PLUGINS } else { "" };
    // Without systemd there is no journal: the log is a file. Retransmissions
    // come fast and for long, so that a drill need not wait for them.
    format!(
        "charon-systemd {{\n load = {PLUGINS} {eap} {kernel} socket-default vici updown attr\n retransmit_tries = 12\n retransmit_timeout = 1.0\n retransmit_base = 1.2\n \
         half_open_timeout = 60\n fragment_size = {fragment_size}\n make_before_break = {make_before_break}\n {charon}\n \
         filelog {{\n log {{\n path = {dir}/charon.log\n time_format = %H:%M:%S\n time_add_ms = yes\n default = 1\n flush_line = yes\n }}\n }}\n \
         journal {{\n default = -1\n }}\n \
         plugins {{\n vici {{\n socket = {vici}\n }}\n kernel-libipsec {{\n allow_peer_ts = yes\n raw_esp = {raw}\n }}\n }}\n}}\n\
         swanctl {{\n load = pem pkcs1 x509 pubkey pkcs7 pkcs8 pkcs12 openssl hmac random nonce sha1 sha2\n}}\n",
        fragment_size = fragment_size.unwrap_or(1280),
        charon = charon.join("\n "),
        dir = dir.display()
    )
}
