//! Debian's FreeRADIUS on a host of the lab, run by hand, its `radclient`, and a proxy before it.

use crate::lab::{Lab, walk};
use crate::pki::Certificate;
use crate::process::{Process, output, run, tail};
use crate::{Result, patience, secs, until};
use anyhow::{Context, ensure};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

/// The secret that it shares with the members of a cluster.
pub const SECRET: &str = "a secret of the drills' RADIUS";

/// The settings of a server group that goes through [the proxy](FreeRadius::start_proxy).
pub const BY_PROXY: &str = "auth_port = 11812\nacct_port = 11812";

/// The configuration that the package ships.
const SHIPPED: &str = "/etc/freeradius/3.0";

/// An accounting record as the detail log has it: values by the names of their attributes.
pub type Detail = BTreeMap<String, String>;

/// A server, which may be running.
#[derive(Debug)]
pub struct FreeRadius {
    process: Option<Process>,
    /// The `slapd` on its host, if there is one.
    directory: Option<Process>,
    /// The `radsecproxy` on its host, if there is one.
    proxy: Option<Process>,
    namespace: String,
    dir: PathBuf,
}

impl FreeRadius {
    /// Adds the host `peerN` with a server that has this `users` file and this certificate for
    /// EAP-TLS. It is not started yet. Its clients are the members' own IPv4 addresses, and
    /// `2001:db8:5::/64`.
    pub fn new(lab: &mut Lab, n: u8, users: &str, certificate: &Certificate) -> Result<Self> {
        let host = lab.add_peer(n)?;
        let dir = lab.dir_of(&host)?;
        fs::write(dir.join("radiusd.conf"), include_str!("freeradius.conf"))?;
        let secret = format!("shared_secret = \"{SECRET}\"\n");
        fs::write(dir.join("secret.conf"), secret)?;
        fs::write(dir.join("users"), users)?;
        fs::write(dir.join("stops"), "answered")?;
        fs::copy(&certificate.key, dir.join("key.pem"))?;
        fs::copy(&certificate.chain, dir.join("chain.pem"))?;
        let authorities = [
            fs::read(&certificate.root)?,
            fs::read(&certificate.between)?,
        ];
        fs::write(dir.join("authorities.pem"), authorities.concat())?;
        Ok(Self {
            process: None,
            directory: None,
            proxy: None,
            namespace: lab.namespace(&host),
            dir,
        })
    }

    /// Adds the host `peerN` with a server that is configured as its package ships it, but for
    /// these users and the outer network as a client. It is not started yet.
    pub fn shipped(lab: &mut Lab, n: u8, users: &str) -> Result<Self> {
        let host = lab.add_peer(n)?;
        let server = Self {
            process: None,
            directory: None,
            proxy: None,
            namespace: lab.namespace(&host),
            dir: lab.dir_of(&host)?,
        };
        let copy = server.dir.join("shipped");
        run(&["cp", "-a", SHIPPED, copy.to_str().context("path")?])?;
        let log = server.dir.join("log");
        fs::create_dir(&log)?;
        run(&["chown", "freerad:", log.to_str().context("path")?])?;
        let client = format!("client members {{\nipaddr = 192.0.2.0/24\nsecret = \"{SECRET}\"\n}}");
        server.insert("clients.conf", "", &client)?;
        server.insert("mods-config/files/authorize", "", users)?;
        Ok(server)
    }

    /// Inserts lines into a file of the shipped configuration, where a text first occurs.
    pub fn insert(&self, file: &str, after: &str, lines: &str) -> Result<()> {
        let path = self.dir.join("shipped").join(file);
        let text = fs::read_to_string(&path)?;
        ensure!(text.contains(after), "{file} has no {after:?}");
        let text = text.replacen(after, &format!("{after}\n{lines}\n"), 1);
        Ok(fs::write(path, text)?)
    }

    /// Enables the shipped site for RADIUS over TLS, with this certificate, for the outer network.
    pub fn enable_tls(&self, certificate: &Certificate) -> Result<()> {
        let shipped = self.dir.join("shipped");
        let mut site = fs::read_to_string(shipped.join("sites-available/tls"))?;
        for (example, own, name) in [
            (
                "/etc/ssl/private/ssl-cert-snakeoil.key",
                &certificate.key,
                "own.key",
            ),
            (
                "/etc/ssl/certs/ssl-cert-snakeoil.pem",
                &certificate.chain,
                "own.pem",
            ),
            (
                "/etc/ssl/certs/ca-certificates.crt",
                &certificate.root,
                "root.pem",
            ),
        ] {
            fs::write(shipped.join(name), fs::read(own)?)?;
            site = site.replace(example, &format!("{SHIPPED}/{name}"));
        }
        let site = site.replacen("ipaddr = 127.0.0.1", "ipaddr = 192.0.2.0/24", 1);
        Ok(fs::write(shipped.join("sites-enabled/tls"), site)?)
    }

    /// Starts OpenLDAP on its host with the entries of `slapd.ldif`, and enables this `ldap`
    /// module in the shipped configuration. The module is to ask `ldap://127.0.0.1`.
    pub fn enable_ldap(&mut self, module: &str) -> Result<()> {
        fs::write(self.dir.join("shipped/mods-enabled/ldap"), module)?;
        fs::write(self.dir.join("slapd.conf"), include_str!("slapd.conf"))?;
        fs::write(self.dir.join("slapd.ldif"), include_str!("slapd.ldif"))?;
        let line = "cd \"$0\" && mkdir entries && /usr/sbin/slapadd -f slapd.conf -l slapd.ldif \
                    && exec /usr/sbin/slapd -f slapd.conf -h ldap://127.0.0.1 -d none";
        let dir = self.dir.to_str().context("path")?;
        let command = [
            "ip",
            "netns",
            "exec",
            &self.namespace,
            "sh",
            "-c",
            line,
            dir,
        ];
        let log = self.dir.join("slapd.log");
        let slapd = self.directory.insert(Process::start(&command, &[], &log)?);
        until(secs(60), "OpenLDAP serves", || {
            let said = tail(slapd.log_path(), 10);
            ensure!(said.contains("slapd starting"), "{said}");
            Ok(true)
        })
    }

    /// Starts Debian's radsecproxy on its host. It passes the requests of the outer network on to a
    /// server that has the shipped configuration.
    pub fn start_proxy(&mut self) -> Result<()> {
        let config = self.dir.join("radsecproxy.conf");
        let text = include_str!("radsecproxy.conf").replace("$SECRET", SECRET);
        fs::write(&config, text)?;
        let config = config.to_str().context("path")?;
        let inside = ["ip", "netns", "exec", &self.namespace];
        let command = [&inside[..], &["/usr/sbin/radsecproxy", "-f", "-c", config]].concat();
        let log = self.dir.join("radsecproxy.log");
        self.proxy = Some(Process::start(&command, &[], &log)?);
        until(secs(60), "radsecproxy serves", || {
            let said = tail(&log, 10);
            ensure!(said.contains("listening for udp"), "{said}");
            Ok(true)
        })
    }

    /// Starts it, and waits until it serves.
    pub fn start(&mut self) -> Result<()> {
        const READY: &str = "Ready to process requests";
        let dir = self.dir.to_str().context("path")?;
        let log = self.dir.join("radius.log");
        let before = self.logged(READY);
        let server = "exec /usr/sbin/freeradius -f -l stdout";
        // The shipped files name their own directory. `ip netns exec` keeps the mount private.
        let line = match self.dir.join("shipped").exists() {
            true => format!(
                "mount --bind \"$0/shipped\" {SHIPPED} && mount --bind \"$0/log\" /var/log/freeradius && {server}"
            ),
            false => format!("{server} -d \"$0\""),
        };
        let server = ["sh", "-c", &line, dir];
        let command = [&["ip", "netns", "exec", &self.namespace], &server[..]].concat();
        self.process = Some(Process::start(&command, &[], &log)?);
        until(secs(60), "FreeRADIUS serves", || {
            ensure!(self.logged(READY) > before, "{}", tail(&log, 10));
            Ok(true)
        })
    }

    /// From now on it books Stops without acknowledging them.
    pub fn answer_no_stops(&self) -> Result<()> {
        Ok(fs::write(self.dir.join("stops"), "lost")?)
    }

    /// `kill -9`.
    pub fn kill(&mut self) -> Result<()> {
        self.process.take().context("it does not run")?.kill9()
    }

    /// Counts the occurrences of `text` in its log.
    #[must_use]
    pub fn logged(&self, text: &str) -> usize {
        let log = fs::read_to_string(self.dir.join("radius.log"));
        log.unwrap_or_default().matches(text).count()
    }

    /// The accounting records of one Acct-Status-Type that it has booked, or all for "".
    #[must_use]
    pub fn records(&self, status: &str) -> Vec<Detail> {
        let mut files = walk(&self.dir.join("log")).unwrap_or_default();
        files.retain(|file| file.to_string_lossy().contains("/detail-"));
        files.push(self.dir.join("detail"));
        let text: String = files
            .iter()
            .filter_map(|file| fs::read_to_string(file).ok())
            .collect();
        let complete = text.split_inclusive("\n\n").filter(|r| r.ends_with("\n\n"));
        let records = complete.map(|record| {
            let pairs = record.lines().filter_map(|l| l.trim().split_once(" = "));
            let pairs = pairs.map(|(name, value)| (name.into(), value.trim_matches('"').into()));
            pairs.collect::<Detail>()
        });
        let wanted = records.filter(|r| r["Acct-Status-Type"].starts_with(status));
        wanted.collect()
    }

    /// Waits for the record of this type that follows `seen` others.
    pub fn record(&self, status: &str, seen: usize) -> Result<Detail> {
        until(secs(60), &format!("a {status} is booked"), || {
            Ok(self.records(status).len() > seen)
        })?;
        Ok(self.records(status).swap_remove(seen))
    }

    /// Sends a request of this `kind` ("coa" or "disconnect") from its host, and returns all that
    /// `radclient` prints.
    pub fn request(&self, to: &str, kind: &str, attributes: &str) -> Result<String> {
        let file = self.dir.join("request");
        fs::write(&file, format!("{attributes}\n"))?;
        let file = file.to_str().context("path")?;
        let tries = (15 * patience()).to_string();
        let to = format!("{to}:3799");
        let client = ["radclient", "-x", "-t", "2", "-r", &tries, "-f", file];
        let inside = ["ip", "netns", "exec", &self.namespace];
        let said = output(&[&inside[..], &client, &[&to, kind, SECRET]].concat(), &[])?;
        Ok(String::from_utf8_lossy(&[said.stdout, said.stderr].concat()).into_owned())
    }
}
