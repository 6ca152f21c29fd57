//! Debian's Knot DNS on a host of the lab, with a signed root of its own and zones below it.

use crate::lab::Lab;
use crate::process::{Process, run, tail};
use crate::{Result, secs, until};
use anyhow::{Context, ensure};
use std::fmt::Write;
use std::fs;
use std::path::PathBuf;

/// The way in which a zone is signed. Its parent has its DS record, unless said otherwise.
#[derive(Debug, Clone, Copy)]
pub enum Signing<'a> {
    /// As it should be.
    Valid,
    /// Not at all, and the parent has no DS record.
    Unsigned,
    /// Properly, but the parent has no DS record.
    Island,
    /// With signatures that expired years ago.
    Expired,
    /// Its signatures are removed.
    Stripped,
    /// The first text is replaced by the second after signing.
    Forged(&'a str, &'a str),
}

/// A zone below the root: its name with the final dot, how it is signed, and its records.
pub type Zone<'a> = (&'a str, Signing<'a>, &'a str);

/// The beginning of every zone.
const APEX: &str = "$TTL 60\n@ SOA ns. admin. 1 60 60 60 60\n@ NS ns.\n";

/// A time in 2023, for expired signatures.
const LONG_AGO: &str = "1700000000";

/// A name server, which may be running. It answers for all zones itself, as a recursive one would.
#[derive(Debug)]
pub struct Knot {
    process: Option<Process>,
    namespace: String,
    dir: PathBuf,
    /// Its address.
    pub address: String,
}

impl Knot {
    /// Adds the host `peerN`, and makes the keys of the root. Nothing is served yet.
    pub fn new(lab: &mut Lab, n: u8) -> Result<Self> {
        let host = lab.add_peer(n)?;
        let knot = Self {
            process: None,
            namespace: lab.namespace(&host),
            dir: lab.dir_of(&host)?,
            address: format!("192.0.2.{n}"),
        };
        fs::create_dir(knot.dir.join("signed"))?;
        knot.sign(".", "", &[])?;
        Ok(knot)
    }

    /// Writes a trust anchor, and returns the file: for the root its key-signing key, and for an
    /// island all its keys.
    pub fn trust_anchor(&self, zone: &str) -> Result<PathBuf> {
        let signed = fs::read_to_string(self.dir.join("signed").join(file_of(zone)))?;
        let mark = if zone == "." {
            "\tDNSKEY\t257"
        } else {
            "\tDNSKEY\t"
        };
        let keys = signed.split_inclusive('\n').filter(|l| l.contains(mark));
        let path = self.dir.join(format!("{}.key", file_of(zone)));
        fs::write(&path, keys.collect::<String>())?;
        Ok(path)
    }

    /// Signs these zones and the root, and waits until they are served.
    pub fn serve(&mut self, zones: &[Zone<'_>]) -> Result<()> {
        let mut delegations = String::new();
        for (name, signing, records) in zones {
            writeln!(delegations, "{name} NS ns.")?;
            delegations += &self.prepare(name, *signing, records)?;
        }
        self.sign(".", &delegations, &[])?;
        let dir = self.dir.display();
        let address = &self.address;
        let mut conf = format!(
            "server:\n rundir: {dir}\n listen: {address}@53\n udp-workers: 1\n tcp-workers: 1\n \
             background-workers: 1\ndatabase:\n storage: {dir}\nzone:\n"
        );
        for name in zones.iter().map(|zone| zone.0).chain(["."]) {
            let file = file_of(name);
            writeln!(conf, " - domain: {name}\n   file: {dir}/signed/{file}")?;
        }
        let path = format!("{dir}/knot.conf");
        let log = self.dir.join("knot.log");
        fs::write(&path, conf)?;
        let server = ["/usr/sbin/knotd", "-c", &path];
        let command = [&["ip", "netns", "exec", &self.namespace], &server[..]].concat();
        self.process = Some(Process::start(&command, &[], &log)?);
        until(secs(60), "Knot serves", || {
            let said = fs::read_to_string(&log)?;
            let has_all = said.matches("] loaded, serial").count() > zones.len();
            ensure!(
                has_all && said.contains("server started"),
                "{}",
                tail(&log, 10)
            );
            Ok(true)
        })
    }

    /// Writes a zone as it is to be served, and returns the DS records for its parent.
    fn prepare(&self, name: &str, signing: Signing<'_>, records: &str) -> Result<String> {
        let served = self.dir.join("signed").join(file_of(name));
        let delegation = match signing {
            Signing::Expired => self.sign(name, records, &["--time", LONG_AGO])?,
            _ => self.sign(name, records, &[])?,
        };
        let signed = fs::read_to_string(&served)?;
        let text = match signing {
            Signing::Valid | Signing::Island | Signing::Expired => signed,
            Signing::Unsigned => format!("{APEX}{records}\n"),
            Signing::Stripped => {
                let lines = signed.split_inclusive('\n');
                lines.filter(|line| !line.contains("\tRRSIG\t")).collect()
            }
            Signing::Forged(old, new) => {
                ensure!(signed.contains(old), "no {old:?} in {signed}");
                signed.replace(old, new)
            }
        };
        fs::write(served, text)?;
        let has_none = matches!(signing, Signing::Unsigned | Signing::Island);
        Ok(if has_none { String::new() } else { delegation })
    }

    /// Signs a zone, with new keys unless it has some, and returns its DS records.
    fn sign(&self, name: &str, records: &str, options: &[&str]) -> Result<String> {
        let dir = self.dir.to_str().context("path")?;
        let file = file_of(name);
        fs::write(self.dir.join(&file), format!("{APEX}{records}\n"))?;
        let conf = format!("{dir}/sign.conf");
        let out = format!("{dir}/signed");
        let text = format!(
            "database:\n storage: {dir}\nzone:\n - domain: {name}\n   file: {dir}/{file}\n   dnssec-signing: on\n"
        );
        fs::write(&conf, text)?;
        run(&[&["kzonesign", "-c", &conf, "-o", &out], options, &[name]].concat())?;
        run(&["/usr/sbin/keymgr", "-c", &conf, name, "ds"])
    }
}

fn file_of(zone: &str) -> String {
    match zone {
        "." => "root.zone".to_owned(),
        zone => format!("{zone}zone"),
    }
}
