//! People with strongSwan as its packages ship it, and a gateway for them.

use anyhow::Context;
use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::lab::{Lab, PROTECTED};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, patience, secs, until};
use serde_json::Value;

/// The connection `people` with these further lines, and its secret. Each of the users `carol` and
/// `dave` has its name as its password.
pub(crate) fn policy(lines: &str) -> String {
    format!(
        "[secrets.gw]\nsecret = '{SECRET}'\n\
         [connections.people]\nlocal.id = 'gw.test'\nremote.eap_id = '%any'\n\
         children.net.local_ts = ['10.10.2.0/24']\n{lines}\n"
    )
}

/// The line and the tables for local users.
pub(crate) const LOCAL: &str = "remote.auth = 'eap-mschapv2'";
pub(crate) const USERS: &str = "[users.dave]\npassword = 'password of dave'\n\
                                [users.carol]\npassword = 'password of carol'\n";

/// Runs `evergate ctl` with these words, for JSON.
pub(crate) fn ctl(member: &Member, line: &str) -> Result<Value> {
    let words: Vec<&str> = line.split(' ').chain(["--json"]).collect();
    Ok(serde_json::from_str(&member.ctl(&words)?)?)
}

/// Applies a policy, and waits until all members have it.
pub(crate) fn apply(members: &[Member], policy: &str) -> Result<()> {
    let file = members[0].dir().join("policy.toml");
    std::fs::write(&file, policy)?;
    let applied = ctl(
        &members[0],
        &format!("config apply --force {}", file.display()),
    )?;
    until(secs(30), "all members have the policy", || {
        let has = |m: &Member| {
            m.status()
                .is_ok_and(|s| s["policy_version"] == applied["version"])
        };
        Ok(members.iter().all(has))
    })
}

/// A person's computer.
pub(crate) struct Laptop {
    pub(crate) charon: StrongSwan,
    host: String,
}

impl Laptop {
    /// Adds host number `n`, whose user leaves the EAP method open. Like Windows, it has its
    /// address as its IKE identity.
    pub(crate) fn of(lab: &mut Lab, n: u8, esp: Esp, user: &str) -> Result<Self> {
        let host = lab.add_peer(n)?;
        let swanctl = format!(
            "connections {{ home {{\n remote_addrs = 192.0.2.2\n vips = 0.0.0.0\n\
             local {{ auth = eap\n eap_id = {user} }}\n remote {{ auth = psk\n id = gw.test }}\n\
             children {{ home {{ remote_ts = 10.10.2.0/24 }} }} }} }}\n\
             secrets {{ ike {{ secret = \"{SECRET}\" }}\n\
             eap {{ id = {user}\n secret = \"password of {user}\" }} }}"
        );
        let charon = StrongSwan::shipped(lab, &host, esp, &swanctl)?;
        Ok(Self { charon, host })
    }

    /// Connects. A redirect makes `swanctl` report a failure, so only the outcome tells.
    pub(crate) fn connect(&self) {
        drop(self.charon.initiate_within("home", 30 * patience()));
    }

    /// Waits until it has one tunnel, with an address that begins so, and pings pass in both
    /// directions. Returns the address.
    pub(crate) fn works(&self, lab: &Lab, prefix: &str) -> Result<String> {
        let mut address = String::new();
        until(
            secs(30),
            &format!("{} works from {prefix}", self.host),
            || {
                let sas = self.charon.sas()?;
                let [sa] = &sas[..] else {
                    anyhow::bail!("{sas:?}");
                };
                let child = sa.children.last().context("no Child SA")?;
                address = child.local_ts.concat().replace("/32", "");
                anyhow::ensure!(address.starts_with(prefix), "{address}");
                lab.exec(&self.host, &["ping", "-c1", "-W1", PROTECTED[0]])?;
                lab.exec("host", &["ping", "-c1", "-W1", &address])?;
                Ok(true)
            },
        )?;
        Ok(address)
    }
}
