//! Libreswan as peer 1. Its package conflicts with strongSwan's, so `cluster-tests/scripts/peers`
//! only unpacks it. It has ESP only in the kernel: outside `cargo xtask guest` its Child SAs are
//! negotiated, but carry nothing.

use crate::connection::{PPK, SECRET};
use crate::lab::Lab;
use crate::pki::Certificate;
use crate::process::{Process, run};
use crate::sa::{Endpoint, Spis};
use crate::strongswan::{IN_ROOT, forky_root};
use crate::{Result, secs, until};
use anyhow::{Context, ensure};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Starts pluto with its files in the directory $0. A library there is preloaded from /run, since
/// that directory may forbid programs. A resolv.conf there replaces the machine's.
const START: &str = r#"mount -t tmpfs run /run && mkdir /run/pluto && cd "$0" &&
certutil -N -d "sql:$0" --empty-password &&
if [ -e own.p12 ]; then
    certutil -A -d "sql:$0" -n root -t CT,, -i root.pem && pk12util -d "sql:$0" -i own.p12 -W ""
fi &&
if [ -e resolv.conf ]; then mount --bind resolv.conf /etc/resolv.conf; fi &&
if [ -e without_esp.so ]; then cp without_esp.so /run && export LD_PRELOAD=/run/without_esp.so; fi &&
exec /usr/libexec/ipsec/pluto --nofork --stderrlog --config "$0/ipsec.conf" \
    --secretsfile "$0/ipsec.secrets" --ipsecdir "$0" --nssdir "$0""#;

/// Runs a command with the programs of the package in $1 where pluto looks for its helpers.
const UNPACKED: &str = r#"mount --bind "$1/usr/libexec" /usr/libexec && shift 2 && exec "$@""#;

/// The common beginning of every drill's connection.
const CONF: &str = "conn c1
    auto=add
    leftid=@peer1.test
    leftupdown=/bin/true
    right=192.0.2.2
";

/// A release of Libreswan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// 4.10 of Debian 12.
    V4,
    /// 5.2 of Debian forky.
    V5,
}

/// A pluto that is not started yet.
#[derive(Debug, Clone)]
pub struct Setup<'a> {
    /// Its release.
    pub release: Release,
    /// The lines of its connection `c1`, apart from identities and the gateway's address.
    pub lines: &'a [&'a str],
    /// The lines of its `config setup`.
    pub options: &'a [&'a str],
    /// The gateway's identity.
    pub gateway: &'a str,
    /// Its certificate, which `leftcert=own` names. The root of that is trusted.
    pub certificate: Option<&'a Certificate>,
    /// Whether the kernel has ESP. Otherwise pluto is made to believe so.
    pub has_esp: bool,
}

impl<'a> Setup<'a> {
    /// A peer with these lines, on a kernel without ESP.
    #[must_use]
    pub fn new(release: Release, lines: &'a [&'a str]) -> Self {
        Self {
            release,
            lines,
            options: &["dnssec-enable=no"],
            gateway: "gw.test",
            certificate: None,
            has_esp: false,
        }
    }

    fn write(&self, dir: &Path) -> Result<()> {
        let path = |name: &str| dir.join(name).display().to_string();
        let lines = self.lines.join("\n    ");
        let options = self.options.join("\n    ");
        let gateway = self.gateway;
        let conf =
            format!("config setup\n    {options}\n{CONF}    rightid=@{gateway}\n    {lines}\n");
        fs::write(path("ipsec.conf"), conf)?;
        let mut secret = format!("@peer1.test @{gateway} : PSK \"{SECRET}\"\n");
        if lines.contains("ppk=") {
            secret += &format!("@peer1.test @{gateway} : PPKS {:?} {:?}\n", PPK.0, PPK.1);
        }
        fs::write(path("ipsec.secrets"), secret)?;
        if let Some(own) = self.certificate {
            fs::copy(&own.root, path("root.pem"))?;
            let [chain, key] = [&own.chain, &own.key].map(|p| p.display().to_string());
            let export = [
                "openssl", "pkcs12", "-export", "-passout", "pass:", "-name", "own",
            ];
            let files = ["-in", &chain, "-inkey", &key, "-out", &path("own.p12")];
            run(&[&export[..], &files].concat())?;
        }
        if !self.has_esp {
            let source = path("without_esp.c");
            let library = path("without_esp.so");
            fs::write(&source, include_str!("libreswan/without_esp.c"))?;
            run(&["cc", "-shared", "-fPIC", "-o", &library, &source])?;
        }
        Ok(())
    }
}

/// A running pluto.
#[derive(Debug)]
pub struct Libreswan {
    process: Process,
    release: Release,
}

impl Libreswan {
    /// Starts pluto on `peer1`, and waits until it has loaded its connection.
    pub fn start(lab: &Lab, setup: &Setup<'_>) -> Result<Self> {
        let dir = lab.dir_of("peer1")?;
        setup.write(&dir)?;
        let (enter, root) = match setup.release {
            Release::V4 => (UNPACKED, forky_root().with_file_name("libreswan-4")),
            Release::V5 => (IN_ROOT, forky_root()),
        };
        let namespace = lab.namespace("peer1");
        let (root, files) = root.to_str().zip(dir.to_str()).context("path")?;
        let mut command = vec!["ip", "netns", "exec", &namespace, "unshare", "-m"];
        command.extend(["sh", "-c", enter, "-", root, files]);
        command.extend(["sh", "-c", START, files]);
        let process = Process::start(&command, &[], &dir.join("pluto.log"))?;
        let peer = Self {
            process,
            release: setup.release,
        };
        peer.logs("added IKEv", 1)?;
        peer.logs("loading secrets", 1)?;
        Ok(peer)
    }

    /// Starts an operation on the connection, such as `--initiate`.
    pub fn whack(&self, operation: &str) -> Result<()> {
        self.ask(&["--asynchronous", "--name", "c1", operation])
            .map(drop)
    }

    /// Starts a rekey of its Child SA.
    pub fn rekey_child(&self) -> Result<()> {
        self.whack(match self.release {
            Release::V4 => "--rekey-ipsec",
            Release::V5 => "--rekey-child",
        })
    }

    /// Ends its SAs, and replaces its `--impair` switches. It does not try again after a failure.
    pub fn impair(&self, switches: &[&str]) -> Result<()> {
        self.ask(&["--impair", "none", "--impair", "revival"])?;
        self.ask(&["--name", "c1", "--terminate"])?;
        let mut all = switches.iter();
        all.try_for_each(|switch| self.ask(&["--impair", switch]).map(drop))
    }

    /// Its log so far.
    pub fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.process.log_path())?)
    }

    /// Its key as `showhostkey` prints it for a zone file, without the owner's name.
    pub fn ipseckey(&self) -> Result<String> {
        let dir = self.process.log_path().parent().and_then(Path::to_str);
        let database = ["--nssdir", dir.context("path")?];
        let show = |what: &[&str]| self.helper("showhostkey", &[what, &database].concat());
        let list = show(&["--list"])?;
        let id = list.split_whitespace().last().context("it has no key")?;
        let line = show(&["--ipseckey", "--ckaid", id])?;
        let (_, record) = line.split_once(char::is_whitespace).context("no record")?;
        Ok(record.to_owned())
    }

    fn ask(&self, arguments: &[&str]) -> Result<String> {
        self.helper("whack", arguments)
    }

    /// Runs one of its programs where pluto runs.
    fn helper(&self, program: &str, arguments: &[&str]) -> Result<String> {
        let program = format!("/usr/libexec/ipsec/{program}");
        let pid = self.process.pid().to_string();
        let enter = ["nsenter", "--target", &pid, "--mount", "--root"];
        run(&[&enter[..], &[&program], arguments].concat())
    }

    /// The SPIs of its Child SAs as the gateway sees them: inbound, then outbound.
    fn children(&self) -> Result<BTreeSet<(u32, u32)>> {
        let spis = |line: &str| {
            let mut spis = line.split(" esp.").skip(1).map(|rest| {
                let (spi, _) = rest.split_once('@')?;
                u32::from_str_radix(spi, 16).ok()
            });
            spis.next()?.zip(spis.next()?)
        };
        let states = self.ask(&["--showstates"])?;
        Ok(states.lines().filter_map(spis).collect())
    }

    /// Waits until the gateway has one IKE SA, both ends have the same `children` Child SAs, and
    /// the gateway's SAs satisfy `so`. Returns those.
    pub fn agrees(
        &self,
        gateway: &impl Endpoint,
        children: usize,
        so: impl Fn(&Spis) -> bool,
    ) -> Result<Spis> {
        let mut ours = Spis::default();
        until(secs(60), "both sides agree on their SAs", || {
            ours = Spis::of(&gateway.sas()?);
            let theirs = self.children()?;
            let are_same = ours.child == theirs && theirs.len() == children;
            ensure!(are_same && ours.ike.len() == 1, "{ours:x?}, {theirs:x?}");
            Ok(so(&ours))
        })?;
        Ok(ours)
    }

    /// Waits until the log has this text so many times.
    pub fn logs(&self, text: &str, times: usize) -> Result<()> {
        until(secs(30), text, || {
            Ok(self.log()?.matches(text).count() >= times)
        })
    }
}
