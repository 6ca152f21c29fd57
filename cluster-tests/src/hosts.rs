//! Three hosts with systemd as PID 1, on which the manual's commands run as they are printed.
//!
//! The hosts `m1`, `m2` and `m3` are containers on the networks of a
//! [`Trio`](crate::cluster::Trio). Each has a signed release, with the binary of the tests in its
//! Debian package, in `/root`. That is also the manual's APT repository, `/srv/evergate`.

use crate::cluster::{MEMBERS, host, wire};
use crate::lab::Lab;
use crate::member::binary;
use crate::pages::section;
use crate::process::{Process, run};
use crate::{Result, earlier, secs, until};
use anyhow::{Context, ensure};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// The answer to any command that asks for a password.
pub const PASSWORD: &str = "a password of a drill";

/// The owner of the key that has signed the release.
pub const PUBLISHER: &str = "publisher@example.org";

/// Stands in the pages for the join token that was printed last.
const TOKEN: &str = "TOKEN";

const TOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// A running container. Dropping it is a power cut.
struct Container {
    process: Option<Process>,
    /// The process ID of its systemd.
    init: String,
    namespace: String,
}

impl Container {
    fn boot(name: &str, namespace: String, directory: &Path) -> Result<Self> {
        let script = format!("{TOP}/cluster-tests/scripts/container");
        let path = directory.to_str().context("path")?;
        // systemd would outlive a killed systemd-nspawn, but not the end of this PID namespace.
        let unshare = ["unshare", "--pid", "--kill-child", "--mount-proc"];
        let command = [&unshare[..], &[&script, name, &namespace, path]].concat();
        let process = Process::start(&command, &[], &directory.join("container.log"))?;
        let outermost = process.pid().to_string();
        let child_of = |pid: &str| {
            let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
            children.map(|child| child.trim().to_owned())
        };
        let mut container = Self {
            process: Some(process),
            init: String::new(),
            namespace,
        };
        until(secs(120), "systemd has booted", || {
            container.init = child_of(&child_of(&outermost)?)?;
            let name = fs::read_to_string(format!("/proc/{}/comm", container.init))?;
            let is_up = || container.shell("systemctl is-active multi-user.target");
            Ok(name == "systemd\n" && is_up()?.status.success())
        })?;
        Ok(container)
    }

    /// The words that run a line in root's shell.
    fn entry(&self) -> String {
        let path = "PATH=/usr/sbin:/usr/bin";
        format!(
            "nsenter --all --wdns=/root --target {} env -i {path} HOME=/root bash -ec",
            self.init
        )
    }

    fn shell(&self, line: &str) -> Result<Output> {
        shell(
            &format!("echo '{PASSWORD}' | {} \"$1\"", self.entry()),
            line,
        )
    }
}

fn shell(script: &str, argument: &str) -> Result<Output> {
    let mut command = Command::new("bash");
    let command = command.args(["-ec", script, "-", argument]);
    Ok(command.stdin(Stdio::null()).output()?)
}

impl Drop for Container {
    fn drop(&mut self) {
        self.process = None;
        let remove = "for top in $(findmnt -rn -t cgroup,cgroup2 -o TARGET); do
            [ ! -d \"$top/$1\" ] || find \"$top/$1\" -type d -delete; done";
        let removed = until(secs(60), "the container's processes have ended", || {
            Ok(shell(remove, &self.namespace)?.status.success())
        });
        removed.unwrap_or_else(|error| eprintln!("{error}"));
    }
}

/// The hosts, and their lab, which also has `peer1` and `peer3`.
pub struct Hosts {
    containers: BTreeMap<String, Container>,
    /// The namespaces and the directory.
    pub lab: Lab,
    /// The join token that was printed last.
    pub token: String,
}

impl Hosts {
    /// Boots the hosts. Nothing is installed on them yet.
    pub fn boot() -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        wire(&mut lab, MEMBERS)?;
        for peer in [1, 3] {
            lab.add_peer(peer)?;
        }
        let mut hosts = Self {
            containers: BTreeMap::new(),
            lab,
            token: String::new(),
        };
        // Each installation copies the programs, and most of them is information for debuggers.
        run(&["strip", "-o", &hosts.program(), &binary()?])?;
        run(&["strip", "-o", &(hosts.program() + "d"), &(binary()? + "d")])?;
        hosts.provide_release(env!("CARGO_PKG_VERSION"), PUBLISHER)?;
        (0..MEMBERS).try_for_each(|n| hosts.replace(n))?;
        Ok(hosts)
    }

    fn program(&self) -> String {
        self.lab.dir().join("evergate").display().to_string()
    }

    /// Puts a release of this version into each `/root`, in place of any other. It is signed with a
    /// key for this address, which is made at its first use and ends with the lab.
    pub fn provide_release(&self, version: &str, signer: &str) -> Result<()> {
        let script = r#"export GNUPGHOME=$PWD/gnupg-$1
            trap 'gpgconf --kill all' EXIT
            if [ ! -d "$GNUPGHOME" ]; then
                mkdir -m 700 "$GNUPGHOME"
                gpg --batch --passphrase '' --quick-generate-key "$1" ed25519 sign
            fi
            rm -rf release m?/root/*.deb
            "$2" deb --quick --binary evergate --output release --version "$3" \
                --maintainer "A Drill <$1>" --sign-with "$1"
            for home in "${@:4}"; do ln -f release/* "$home"; done"#;
        let lab = self.lab.dir().to_str().context("path")?;
        let build = format!("{TOP}/packaging/build");
        let homes = (0..MEMBERS).map(|n| Ok(self.home(&name_of(n))?.display().to_string()));
        let homes = homes.collect::<Result<Vec<_>>>()?;
        let mut command = vec!["env", "-C", lab, "bash", "-ec", script, "-"];
        command.extend([signer, &build, version]);
        command.extend(homes.iter().map(String::as_str));
        run(&command).map(drop)
    }

    /// Puts the Debian package of an earlier release into each `/root/earlier`. It has the
    /// [programs](earlier::program) of that commit, and is made by its own packaging.
    pub fn provide_earlier(&self, commit: &str) -> Result<()> {
        let script = r#"mkdir earlier; cd earlier
            git -C "$1" archive "$2" | tar -x
            for program in "$3"*; do strip -o "${program##*/}" "$program"; done
            packaging/build deb --quick --binary evergate --output release --maintainer "$4"
            for home in ../m?/root; do mkdir "$home/earlier"; ln release/*.deb "$home/earlier"; done
            rm -r "$PWD""#;
        let lab = self.lab.dir().to_str().context("path")?;
        let program = earlier::program(commit)?.display().to_string();
        let maintainer = format!("A Drill <{PUBLISHER}>");
        let shell = [
            "env", "-C", lab, "bash", "-eo", "pipefail", "-c", script, "-",
        ];
        run(&[&shell[..], &[TOP, commit, &program, &maintainer]].concat()).map(drop)
    }

    /// Installs packages of Debian on one host, and starts their services. This machine only
    /// downloads them.
    pub fn add_packages(&mut self, name: &str, packages: &str) -> Result<()> {
        let directory = self.home(name)?.join("packages");
        fs::create_dir_all(directory.join("partial"))?;
        let download = format!(
            "apt-get install -qq --download-only --reinstall --no-install-recommends -o Debug::NoLocking=1 \
             -o APT::Sandbox::User=root -o Dir::Cache::archives={} {packages}",
            directory.display()
        );
        run(&["sh", "-c", &download])?;
        let install = "DEBIAN_FRONTEND=noninteractive apt-get install -qq --reinstall ./packages/*.deb >/dev/null";
        self.run(name, install).map(drop)
    }

    /// A host's `/root`, which outlasts the host.
    pub fn home(&self, name: &str) -> Result<PathBuf> {
        self.lab.dir_of(&format!("{name}/root"))
    }

    /// Cuts the power of a host, by its number from 0, and boots a new one with its addresses.
    pub fn replace(&mut self, n: usize) -> Result<()> {
        let name = name_of(n);
        let host = host(n);
        self.containers.remove(&name);
        // The namespace outlasts the host, but what a member has put into it must not.
        let forget = "nft flush ruleset; ip addr del 192.0.2.2/24 dev up0
            ip addr del 10.10.2.1/24 dev in0; sysctl -qw net.ipv4.ip_forward=0";
        self.lab.exec(&host, &["sh", "-c", forget])?;
        let directory = self.lab.dir_of(&name)?;
        let container = Container::boot(&name, self.lab.namespace(&host), &directory)?;
        self.containers.insert(name, container);
        Ok(())
    }

    /// Runs a line on a host, or without one on a workstation that can `ssh` to all.
    fn try_run(&mut self, name: &str, line: &str) -> Result<(bool, String)> {
        let line = line.replace(TOKEN, &self.token);
        let done = match name {
            "" => {
                let all = self.containers.iter();
                let all = all.map(|(name, c)| format!("root@{name}) {} \"${{*:2}}\";;", c.entry()));
                let ssh = format!("ssh() {{ case $1 in {} esac; }}", all.collect::<String>());
                shell(&format!("set -o pipefail; {ssh}; {line}"), "")?
            }
            _ => self
                .containers
                .get(name)
                .context("no such host")?
                .shell(&line)?,
        };
        let said = String::from_utf8([done.stderr, done.stdout].concat())?;
        eprintln!("{name}# {line}\n{said}");
        let mut words = said.split_whitespace();
        if let Some(token) = words.find(|word| word.starts_with("evergate-join-")) {
            token.clone_into(&mut self.token);
        }
        Ok((done.status.success(), said))
    }

    /// Runs a line, and returns its standard error and output.
    pub fn run(&mut self, name: &str, line: &str) -> Result<String> {
        let (is_done, said) = self.try_run(name, line)?;
        ensure!(is_done, "{name}# {line}: {said}");
        Ok(said)
    }

    /// Runs a line that must fail with these words.
    pub fn refuses(&mut self, name: &str, line: &str, words: &str) -> Result<()> {
        let (is_done, said) = self.try_run(name, line)?;
        ensure!(!is_done && said.contains(words), "{name}# {line}: {said}");
        Ok(())
    }

    /// Runs the commands under a heading of a page in `docs`, and returns their output. Those whose
    /// prompt names no host run on `here`, and those for other machines than ours are left out.
    pub fn follow(&mut self, here: &str, page: &str, heading: &str) -> Result<String> {
        let blocks = section(&format!("docs/{page}"), heading)?;
        let mut said = String::new();
        for (name, line) in blocks.iter().flat_map(crate::pages::Block::steps) {
            if name.is_empty() || self.containers.contains_key(&name) {
                said += &self.run(if name.is_empty() { here } else { &name }, &line)?;
            }
        }
        Ok(said)
    }

    /// Notes that the drill has passed.
    pub fn finish(mut self) {
        self.containers.clear();
        self.lab.passed();
    }
}

impl Drop for Hosts {
    /// Keeps the journals for the report of a failure.
    fn drop(&mut self) {
        for container in self.containers.values() {
            drop(container.shell("journalctl --unit 'evergate*' >journal.log"));
        }
    }
}

fn name_of(n: usize) -> String {
    format!("m{}", n + 1)
}
