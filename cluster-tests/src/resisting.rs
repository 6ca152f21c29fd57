//! Peers that do not want to leave (`cluster-tests/devices/resist.py`), three members, and the
//! ways in which an operator takes access away.

use crate::cluster::Pace;
use crate::crowd::Crowd;
use crate::member::binary;
use crate::process::{Process, run, tail};
use crate::{Result, secs, until};
use anyhow::{Context, bail};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// All that a peer can do to stay. See the script.
pub const ALL_TRICKS: &str = "sync child ike move resume";

/// The same for a peer whose IKE SA keeps its SPI until the gateway deletes it.
pub const LATE_TRICKS: &str = "sync child move then ike resume";

/// The password of every user, and the pre-shared key.
const PASSWORD: &str = "what a thief has found";

/// Seconds for which a peer gets no answer while another does, before it counts as gone. It tries
/// all its tricks within that time.
const QUIET: f64 = 2.0;

/// How a peer logs in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Login {
    /// By EAP-MSCHAPv2, at the connection `passwords`.
    Password,
    /// By signature, at the connection `certificates`.
    Certificate,
    /// By pre-shared key. The name `NAME.CONNECTION` chooses the connection.
    Key,
}

/// A way to take access away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Withdrawal {
    /// `ctl terminate --ike`.
    TerminateIke,
    /// `ctl terminate` with this option and the peer's name.
    Terminate(&'static str),
    /// `ctl user disable`.
    Disable,
    /// `ctl config apply` with a CRL that lists the peer's certificate.
    Revoke,
}

/// What a peer has seen. Times are seconds of Unix time, and zero for never.
#[derive(Debug, Clone, Deserialize)]
pub struct Report {
    /// The time of this report.
    pub now: f64,
    /// When the peer had logged in.
    pub up: f64,
    /// The last answer to a ping.
    pub answered: f64,
    /// The last answer to a ping that was sent with the keys of its first Child SA.
    pub first_keys: f64,
    /// The last Delete for its IKE SA.
    pub deleted: f64,
    /// The gateway's SPI of its newest IKE SA, in hexadecimal.
    pub sa: String,
    /// How often each trick has succeeded.
    pub done: BTreeMap<String, u32>,
}

/// A running peer.
#[derive(Debug)]
pub struct Resister {
    /// Its user name and identity.
    pub name: String,
    tricks: &'static str,
    process: Process,
}

impl Resister {
    /// Its latest report.
    ///
    /// # Errors
    /// If there is none yet, or the peer has ended.
    pub fn report(&mut self) -> Result<Report> {
        let log = self.process.log_path().to_owned();
        if self.process.ended()?.is_some() {
            bail!("{} has ended: {}", self.name, tail(&log, 20));
        }
        Ok(serde_json::from_slice(&fs::read(
            log.with_extension("json"),
        )?)?)
    }

    /// Waits until pings are answered and each trick that needs no Delete has succeeded.
    pub fn is_at_work(&mut self) -> Result<()> {
        until(secs(30), &format!("{} is at work", self.name), || {
            let report = self.report()?;
            let mut early = self.tricks.split(' ').take_while(|word| *word != "then");
            let has_done_all = early.all(|trick| report.done.contains_key(trick));
            anyhow::ensure!(has_done_all && report.answered > 0.0, "{report:?}");
            Ok(true)
        })
    }
}

/// A `ctl` command under way.
#[derive(Debug)]
pub struct Order {
    /// When it was started, in seconds of Unix time.
    pub at: f64,
    process: Process,
}

impl Order {
    /// Whether it has ended.
    pub fn is_over(&mut self) -> Result<bool> {
        Ok(self.process.ended()?.is_some())
    }

    /// Waits for its end. Returns whether it has succeeded, and what it has said.
    pub fn outcome(&mut self) -> Result<(bool, String)> {
        until(secs(30), "ctl ends", || self.is_over())?;
        let status = self.process.ended()?.context("ctl runs")?;
        Ok((status.success(), tail(self.process.log_path(), 20)))
    }
}

/// The members, and a bystander whose answers show that the gateway is served.
#[derive(Debug)]
pub struct WithdrawalScenario {
    bystander: Option<Resister>,
    /// The members.
    pub crowd: Crowd,
    directory: String,
    interval: Duration,
    /// The end of the last takeover, in seconds of Unix time.
    served_since: f64,
}

impl WithdrawalScenario {
    /// Starts the members and the bystander. Peers ping every `interval`. `keyed` has the name and
    /// further lines of each connection for pre-shared keys, beside `keys`.
    pub fn start(pace: Pace, interval: Duration, keyed: &[(&str, &str)]) -> Result<Self> {
        let crowd = Crowd::start(pace, |_| {})?;
        let directory = crowd.lab.dir_of("office")?.display().to_string();
        let mut scenario = Self {
            bystander: None,
            crowd,
            directory,
            interval,
            served_since: 0.0,
        };
        fs::write(scenario.path("password"), PASSWORD)?;
        scenario.pki("init", &["--name", "Drill", "--unlimited"])?;
        scenario.pki("gateway", &["--name", "vpn.example"])?;
        let file = scenario.path("policy.toml");
        fs::write(&file, policy(&scenario.directory, keyed))?;
        scenario.ctl(&["config", "apply", "--force", &file])?;
        scenario.bystander = Some(scenario.peer(Login::Key, "bystander.keys", "sync")?);
        scenario.bystander()?.is_at_work()?;
        Ok(scenario)
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }

    fn pki(&self, command: &str, options: &[&str]) -> Result<()> {
        let program = binary()?;
        let pki = self.path("pki");
        run(&[&[&program, "pki", "user", command, &pki], options].concat()).map(drop)
    }

    fn ctl(&mut self, arguments: &[&str]) -> Result<()> {
        let leader = self.crowd.leader()?;
        self.crowd.members[leader].ctl(arguments).map(drop)
    }

    fn bystander(&mut self) -> Result<&mut Resister> {
        self.bystander.as_mut().context("no bystander")
    }

    /// Gives a peer its credentials, and starts it.
    pub fn peer(&mut self, login: Login, name: &str, tricks: &'static str) -> Result<Resister> {
        let password = self.path("password");
        let login = match login {
            Login::Password => {
                self.ctl(&["user", "add", name, "--password-file", &password])?;
                "password"
            }
            Login::Certificate => {
                self.pki("issue", &["--name", name, "--password-file", &password])?;
                "certificate"
            }
            Login::Key => "key",
        };
        let namespace = self.crowd.lab.namespace("peer1");
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/devices/resist.py");
        let interval = self.interval.as_millis().to_string();
        let mut command = vec!["ip", "netns", "exec", &namespace, "/usr/bin/python3", "-B"];
        command.extend([script, &self.directory, login, name, &interval]);
        command.extend(tricks.split(' '));
        let log = self.path(&format!("{name}.log"));
        Ok(Resister {
            name: name.to_owned(),
            tricks,
            process: Process::start(&command, &[], log.as_ref())?,
        })
    }

    /// Starts the command that takes a peer's access away, at member `n`.
    pub fn withdraw(&self, n: usize, peer: &mut Resister, how: Withdrawal) -> Result<Order> {
        let sa = format!("0x{}", peer.report()?.sa);
        let policy = self.path("policy.toml");
        // Names are compared without case.
        let upper = peer.name.to_uppercase();
        let in_domain = format!("CORP\\{upper}");
        let arguments = match how {
            Withdrawal::TerminateIke => ["terminate", "--ike", &sa],
            Withdrawal::Terminate("--user") => ["terminate", "--user", &in_domain],
            Withdrawal::Terminate(option) => ["terminate", option, &upper],
            Withdrawal::Disable => ["user", "disable", &peer.name],
            Withdrawal::Revoke => {
                self.pki("revoke", &["--name", &peer.name])?;
                ["config", "apply", &policy]
            }
        };
        self.order(n, &peer.name, &arguments)
    }

    /// Starts `ctl ARGUMENTS` at member `n`. `name` is for its log.
    pub fn order(&self, n: usize, name: &str, arguments: &[&str]) -> Result<Order> {
        let socket = self.crowd.members[n].dir().join("admin.sock");
        let program = binary()?;
        let socket = socket.display().to_string();
        let command = [&[&program, "ctl", "--socket", &socket], arguments].concat();
        let log = self.path(&format!("{name}.ctl.log"));
        let at = now();
        let process = Process::start(&command, &[], log.as_ref())?;
        Ok(Order { at, process })
    }

    /// After a kill, waits until a successor serves the gateway and answers the bystander.
    pub fn is_served_again(&mut self) -> Result<()> {
        self.crowd.active()?;
        let since = now();
        self.served_since = since;
        until(secs(30), "the bystander is answered", || {
            Ok(self.bystander()?.report()?.answered > since)
        })
    }

    /// Waits until the time that `last` picks from a peer's report stands still, although the
    /// bystander is answered. Returns that time, or `None` once it is later than `limit`.
    pub fn last_answer(
        &mut self,
        peer: &mut Resister,
        last: fn(&Report) -> f64,
        limit: f64,
    ) -> Result<Option<f64>> {
        let began = now();
        let mut at = 0.0;
        let wait = Duration::try_from_secs_f64(limit - began).unwrap_or_default() + secs(30);
        until(wait, &format!("{} stays or goes", peer.name), || {
            let served = self.bystander()?.report()?.answered;
            let report = peer.report()?;
            at = last(&report);
            let quiet = served.min(report.now) - at.max(self.served_since);
            Ok(at > limit || quiet > QUIET)
        })?;
        Ok((at <= limit).then_some(at))
    }
}

/// The time in seconds of Unix time.
#[must_use]
pub fn now() -> f64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_secs_f64()
}

/// Connections for passwords, certificates and pre-shared keys, all with tickets.
fn policy(directory: &str, keyed: &[(&str, &str)]) -> String {
    let gateway = format!("{directory}/pki/gateways/vpn.example");
    let connection = |name: &str, lines: &str| {
        format!(
            "[connections.{name}]\npools = ['people']\nsession_resumption = true\n{lines}\n\
             children.office.local_ts = ['10.10.2.0/24']\n"
        )
    };
    let certified = |name, remote: &str| {
        let local = format!("local = {{ auth = 'pubkey', certs = ['{gateway}.pem'] }}");
        connection(name, &format!("{local}\n{remote}"))
    };
    let mut text = String::new();
    for (name, lines) in [("keys", "")].iter().chain(keyed) {
        let ids = format!("local.id = 'vpn.example'\nremote.id = '*.{name}'");
        let secret = format!("[secrets.{name}]\nids = ['*.{name}']\nsecret = '{PASSWORD}'\n");
        text += &(connection(name, &format!("{ids}\n{lines}")) + &secret);
    }
    let by_signature =
        format!("remote = {{ auth = 'pubkey', cacerts = ['{directory}/pki/ca.pem'] }}");
    text + &certified("passwords", "remote.auth = 'eap-mschapv2'")
        + &certified("certificates", &by_signature)
        + &format!(
            "[pools.people]\naddrs = '10.99.0.0/24'\n[secrets.gateway]\nfile = '{gateway}.key'\n\
             [authorities.users]\ncacert = '{directory}/pki/ca.pem'\n\
             crl = '{directory}/pki/crl.pem'\n"
        )
}
