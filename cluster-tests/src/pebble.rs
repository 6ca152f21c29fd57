//! Debian's pebble, the ACME server that Let's Encrypt makes for tests, on a host of the lab.

use crate::lab::Lab;
use crate::pki::{Key, Pki};
use crate::process::Process;
use crate::{Result, secs, until};
use rcgen::SanType;
use serde_json::json;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// A running CA, for which every host name leads to the gateway's IPv4 address.
#[derive(Debug)]
pub struct Pebble {
    server: Process,
    _name_server: Process,
    /// Its host.
    pub host: String,
    /// The URL of its ACME directory.
    pub directory: String,
    /// The root of its own certificate for TLS.
    pub tls_root: PathBuf,
    /// The root of the certificates that it issues.
    pub root: PathBuf,
}

impl Pebble {
    /// Adds the host `peerN`, and starts a CA whose certificates have this lifetime.
    pub fn start(lab: &mut Lab, n: u8, lifetime: Duration) -> Result<Self> {
        let host = lab.add_peer(n)?;
        let dir = lab.dir_of(&host)?;
        let namespace = lab.namespace(&host);
        let pki = Pki::new("Pebble", Key::P256)?;
        let address = format!("192.0.2.{n}");
        let name = SanType::IpAddress(address.parse()?);
        let tls = pki.issue_with("pebble", Key::P256, |p| p.subject_alt_names = vec![name])?;
        let tls_root = dir.join("tls-root.pem");
        let root = dir.join("root.pem");
        fs::copy(&tls.root, &tls_root)?;
        for (from, to) in [(&tls.chain, "tls.pem"), (&tls.key, "tls.key")] {
            fs::copy(from, dir.join(to))?;
        }
        let settings = json!({ "pebble": {
            "listenAddress": format!("{address}:443"),
            "managementListenAddress": format!("{address}:15000"),
            "certificate": dir.join("tls.pem"),
            "privateKey": dir.join("tls.key"),
            "httpPort": 80,
            "certificateValidityPeriod": lifetime.as_secs(),
        }});
        let config = dir.join("pebble.json").display().to_string();
        fs::write(&config, settings.to_string())?;
        let run = |line: &str, env: &[(&str, &str)], log: &str| {
            let line = format!("ip netns exec {namespace} {line}");
            Process::start(&Vec::from_iter(line.split(' ')), env, &dir.join(log))
        };
        let only_names = "-defaultIPv4=192.0.2.2 -defaultIPv6= -http01= -https01= -tlsalpn01=";
        let name_server = run(&format!("pebble-challtestsrv {only_names}"), &[], "dns.log")?;
        let env = [
            ("PEBBLE_VA_NOSLEEP", "1"),
            ("PEBBLE_AUTHZREUSE", "0"),
            ("PEBBLE_WFE_NONCEREJECT", "0"),
        ];
        let line = format!("pebble -config={config} -dnsserver=127.0.0.1:8053");
        let server = run(&line, &env, "pebble.log")?;
        let fetch = format!(
            "curl --fail --noproxy * --cacert {} --output {} https://{address}:15000/roots/0",
            tls_root.display(),
            root.display()
        );
        until(secs(30), "pebble serves", || {
            lab.exec(&host, &Vec::from_iter(fetch.split(' ')))?;
            Ok(true)
        })?;
        Ok(Self {
            server,
            _name_server: name_server,
            host,
            directory: format!("https://{address}/dir"),
            tls_root,
            root,
        })
    }

    /// The numbers of accounts, orders and certificates so far.
    pub fn counts(&self) -> Result<[usize; 3]> {
        let log = fs::read_to_string(self.server.log_path())?;
        let marks = ["accounts in memory", "Added order", "Issued certificate"];
        Ok(marks.map(|mark| log.matches(mark).count()))
    }

    /// For each order so far: whether its certificate was issued, and whether it became invalid.
    /// Both can be true (cluster-tests/findings/pebble-invalidates-an-order-after-issuing.sh).
    pub fn outcomes(&self) -> Result<Vec<(bool, bool)>> {
        let log = fs::read_to_string(self.server.log_path())?;
        let added = log.split("Added order \"").skip(1);
        let ids = added.filter_map(|rest| Some(rest.split_once('"')?.0));
        let outcome = |id| {
            let [issued, invalid] = [format!("for order {id}"), format!("order {id} set INVALID")];
            (log.contains(&issued), log.contains(&invalid))
        };
        Ok(ids.map(outcome).collect())
    }
}
