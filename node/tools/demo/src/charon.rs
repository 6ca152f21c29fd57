//! strongSwan as a peer: the installed charon-systemd, run directly in its own namespace and
//! controlled with swanctl.
//!
//! strongSwan's kernel-libipsec plugin handles ESP in user space, as we do, so it works in user
//! namespaces and on any kernel.

use crate::{
    gateway::{ANSWER, Sa},
    network::NetNs,
    process::Process,
};
use anyhow::{Context, Result, bail, ensure};
use evergate_observer::strongswan::sas;
use std::{
    env, fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// The required Debian packages.
const PACKAGES: &str = "charon-systemd strongswan-swanctl libcharon-extra-plugins libstrongswan-standard-plugins libstrongswan-extra-plugins";
/// System program directories, which the user's search path may omit.
const SYSTEM: [&str; 3] = ["/usr/sbin", "/usr/local/sbin", "/sbin"];
/// Plugins to load, listed explicitly to exclude any others that are installed. kernel-libipsec is
/// required, and precedes kernel-netlink so that it handles ESP.
const PLUGINS: &str = "random nonce openssl kdf drbg sha1 sha2 aes hmac ctr gcm curve25519 kernel-libipsec! kernel-netlink socket-default vici!";
/// Name of charon's log file.
const LOG: &str = "charon.log";
/// Timeout for charon to start listening.
const PATIENCE: Duration = Duration::from_secs(20);
/// Polling interval.
const GLANCE: Duration = Duration::from_millis(10);

/// The installed strongSwan.
#[derive(Clone, Debug)]
pub(crate) struct Programs {
    charon: PathBuf,
    swanctl: PathBuf,
}

impl Programs {
    /// Locates the programs.
    ///
    /// # Errors
    /// If one is missing; the error names the packages to install.
    pub(crate) fn find() -> Result<Self> {
        let path = env::var_os("PATH").unwrap_or_default();
        let places = env::split_paths(&path).chain(SYSTEM.iter().map(PathBuf::from));
        Self::among(&places.collect::<Vec<_>>())
    }

    fn among(places: &[PathBuf]) -> Result<Self> {
        let find = |name: &str| {
            let mut candidates = places.iter().map(|place| place.join(name));
            candidates.find(|file| is_program(file)).with_context(|| {
                format!("--peer strongswan needs {name}, which is not installed. Debian's packages are: {PACKAGES}")
            })
        };
        Ok(Self {
            charon: find("charon-systemd")?,
            swanctl: find("swanctl")?,
        })
    }

    /// Copies both programs into a directory. Distributions use path-based AppArmor profiles to
    /// confine the installed ones to files in /etc.
    pub(crate) fn copy(&self, dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let copy = |from: &Path, name: &str| {
            let to = dir.join(name);
            let copied = fs::copy(from, &to);
            copied.with_context(|| format!("cannot copy {}", from.display()))?;
            anyhow::Ok(to)
        };
        Ok(Self {
            charon: copy(&self.charon, "charon-systemd")?,
            swanctl: copy(&self.swanctl, "swanctl")?,
        })
    }

    /// strongSwan's name and version.
    pub(crate) fn version(&self) -> String {
        // swanctl prints its version even if it cannot reach a daemon.
        let said = Command::new(&self.swanctl).arg("--version").output();
        let said = said.map_or_else(|_| Vec::new(), |o| [o.stdout, o.stderr].concat());
        version(&String::from_utf8_lossy(&said))
    }
}

/// Extracts the version from a line such as `strongSwan 5.9.8 swanctl`.
fn version(said: &str) -> String {
    let line = said.lines().find(|line| line.starts_with("strongSwan"));
    let mut words = line.unwrap_or_default().split_whitespace();
    let number = words.find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    ["strongSwan"]
        .into_iter()
        .chain(number)
        .collect::<Vec<_>>()
        .join(" ")
}

fn is_program(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o111 != 0)
}

/// A peer running charon.
pub(crate) struct Charon {
    process: Process,
    programs: Programs,
}

impl Charon {
    /// Writes charon's files to the directory `name` in `root`. `config` is its swanctl.conf.
    pub(crate) fn new(
        name: &str,
        ns: &NetNs,
        root: &Path,
        config: &str,
        programs: &Programs,
    ) -> Result<Self> {
        let process = Process::new(name, ns, root, LOG)?;
        fs::write(process.path("swanctl.conf"), config)?;
        let charon = Self {
            process,
            programs: programs.clone(),
        };
        fs::write(charon.settings(), charon.strongswan_conf())?;
        Ok(charon)
    }

    /// Starts charon, which stays idle until [`Charon::load`].
    pub(crate) fn start(&mut self) -> Result<()> {
        let mut command = Command::new(&self.programs.charon);
        command.env("STRONGSWAN_CONF", self.settings());
        self.process.start(&mut command)
    }

    /// Waits until charon listens, then loads the connection, which charon initiates.
    ///
    /// # Errors
    /// If charon does not start, or refuses its configuration.
    pub(crate) async fn load(&mut self) -> Result<()> {
        let end = Instant::now() + PATIENCE;
        while !self.process.path("vici.sock").exists() {
            let running = self.process.check();
            running.with_context(|| {
                format!("charon does not start; it needs the packages {PACKAGES}")
            })?;
            ensure!(
                Instant::now() < end,
                "timed out waiting for charon to listen"
            );
            sleep(GLANCE).await;
        }
        self.swanctl(&["--load-all", "--noprompt"]).await.map(drop)
    }

    /// Whether charon was started.
    pub(crate) fn is_started(&self) -> bool {
        self.process.is_started()
    }

    /// Checks that charon is still running, if it was started.
    ///
    /// # Errors
    /// If charon exited unexpectedly.
    pub(crate) fn check(&mut self) -> Result<()> {
        self.process.check()
    }

    /// The end of charon's log.
    pub(crate) fn log(&self) -> String {
        self.process.log()
    }

    /// charon's established SAs, with the Child SAs that are installed.
    pub(crate) async fn sas(&self) -> Result<Vec<Sa>> {
        let all = sas(&self.swanctl(&["--list-sas", "--raw"]).await?)?;
        let established = all.iter().filter(|sa| sa.established);
        let seen = established.map(|sa| {
            let installed = sa.children.iter().filter(|child| child.installed);
            let pairs = installed.map(|child| (child.spi_in, child.spi_out));
            Sa::new(sa.spis, None, pairs)
        });
        Ok(seen.collect())
    }

    /// Rekeys all of charon's Child SAs and waits until they are replaced.
    ///
    /// # Errors
    /// If the cluster does not answer, or refuses.
    pub(crate) async fn rekey(&self) -> Result<u64> {
        let children = |sas: Vec<Sa>| sas.into_iter().flat_map(|sa| sa.children);
        let before: Vec<_> = children(self.sas().await?).collect();
        self.swanctl(&["--rekey", "--child", "net"]).await?;
        let replaced = async {
            loop {
                let now: Vec<_> = children(self.sas().await?).collect();
                if now.len() == before.len() && !now.iter().any(|c| before.contains(c)) {
                    return anyhow::Ok(());
                }
                sleep(GLANCE).await;
            }
        };
        let name = self.process.name();
        timeout(ANSWER, replaced)
            .await
            .with_context(|| format!("{name} cannot rekey its SAs"))??;
        Ok(before.len() as u64)
    }

    fn settings(&self) -> PathBuf {
        self.process.path("strongswan.conf")
    }

    fn socket(&self) -> String {
        format!("unix://{}", self.process.path("vici.sock").display())
    }

    /// Renders strongswan.conf. Retransmissions are as quick as ours, because they are what reaches
    /// the successor after an outage.
    fn strongswan_conf(&self) -> String {
        format!(
            r"charon-systemd {{
  load = {PLUGINS}
  retransmit_timeout = 1.0
  retransmit_base = 1.2
  retransmit_tries = 12
  filelog {{
    stderr {{
      time_format = %H:%M:%S
      default = 1
      flush_line = yes
    }}
  }}
  journal {{
    default = -1
  }}
  plugins {{
    vici {{
      socket = {socket}
    }}
    kernel-libipsec {{
      allow_peer_ts = yes
    }}
  }}
}}
swanctl {{
  load = random openssl
}}
",
            socket = self.socket()
        )
    }

    async fn swanctl(&self, arguments: &[&str]) -> Result<String> {
        let (command, options) = arguments.split_first().context("no command")?;
        let socket = self.socket();
        let called = tokio::process::Command::new(&self.programs.swanctl)
            .args([command, "--uri", &socket])
            .args(options)
            .env("STRONGSWAN_CONF", self.settings())
            .env("SWANCTL_DIR", self.process.path(""))
            .stdin(std::process::Stdio::null())
            .kill_on_drop(true)
            .output();
        let name = self.process.name();
        let output = timeout(ANSWER, called)
            .await
            .with_context(|| format!("the charon of {name} does not answer"))??;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            bail!("{name}: swanctl {command}: {text}{error}");
        }
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_found_in_what_swanctl_says() {
        let said = "strongSwan 5.9.8 swanctl\nusage:\n  swanctl --version\n";
        assert_eq!(version(said), "strongSwan 5.9.8");
        assert_eq!(version("strongSwan swanctl 6.1.0\n"), "strongSwan 6.1.0");
        assert_eq!(version(""), "strongSwan");
    }

    #[test]
    fn only_what_can_be_run_is_a_program() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("charon-systemd");
        assert!(!is_program(&file) && !is_program(dir.path()));
        fs::write(&file, "").unwrap();
        assert!(!is_program(&file));
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        assert!(is_program(&file));
        // The second program is missing.
        let error = Programs::among(&[dir.path().to_owned()]).unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains("swanctl") && text.contains(PACKAGES),
            "{text}"
        );
    }
}
