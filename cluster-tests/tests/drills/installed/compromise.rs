//! An attacker copies the disk of a member, and the operator follows the manual.

use super::{ALL, Branch, CLUSTER, PHONE, install, is_well};
use anyhow::ensure;
use evergate_cluster_tests::hosts::Hosts;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, invariant, portal::Laptop, secs, until};
use std::fs;

const COMPROMISE: &str = "operate/compromise.md";
const KEYS: &str = "operate/keys.md";

/// Calls the API of m1 with a credential from the stolen disk. The caller trusts m1's present CA.
const CALL: &str = "evergate ctl --server m1=127.0.0.1:4512 --ca /etc/evergate/cluster/ca.pem";

/// What the attacker makes of the disk. The profiles stand for the users' hashes and CA.
struct Loot {
    by_password: Laptop,
    by_certificate: Laptop,
    /// A join token that was open.
    invitation: String,
}

fn laptop(hosts: &mut Hosts, host: &str, login: &str) -> Result<Laptop> {
    let profile = format!(
        "evergate ctl profile {login} --format strongswan --password-file - --out - >{host}.tar"
    );
    hosts.run("m1", &profile)?;
    let archive = hosts.home("m1")?.join(format!("{host}.tar"));
    Laptop::install(&hosts.lab, host, &archive)
}

fn set_up() -> Result<Hosts> {
    let mut hosts = Hosts::boot()?;
    hosts.lab.add_peer(4)?;
    ALL.into_iter()
        .try_for_each(|name| install(&mut hosts, name))?;
    for (page, heading) in [
        (CLUSTER, "Start the first member"),
        (CLUSTER, "Join the other two"),
        (CLUSTER, "Add a tunnel"),
        (PHONE, "Enable remote access"),
        (PHONE, "Add a user"),
    ] {
        hosts.follow("", page, heading)?;
    }
    let serve = "printf '[admin]\\nlisten = \"127.0.0.1:4512\"\\n' >>/etc/evergate/evergate.toml
        systemctl restart evergate; evergate ctl wait --voters 3";
    hosts.run("m1", serve)?;
    Ok(hosts)
}

/// Copies the disk of m3, and shows that each credential in it works.
fn steal(hosts: &mut Hosts) -> Result<Loot> {
    let make = "evergate ctl ca issue dave@example.org --password-file -
        evergate ctl token create stolen --role administrator >token
        cp -r /etc/evergate/cluster stolen
        evergate pki issue --name eve --role administrator stolen
        evergate ctl member invite; evergate ctl move default m3";
    hosts.run("m1", make)?;
    for credential in API_CREDENTIALS {
        hosts.run("m1", &format!("{CALL} {credential} members"))?;
    }
    let certificate = "--user dave@example.org --certificate dave@example.org.pem";
    let loot = Loot {
        by_password: laptop(hosts, "peer3", "--user carol")?,
        by_certificate: laptop(hosts, "peer4", certificate)?,
        invitation: hosts.token.clone(),
    };
    loot.by_password.connect()?;
    loot.by_certificate.connect()?;
    let copy = "evergate ctl backup before.backup; systemctl kill --signal=STOP evergate
        tar -C / -cf disk.tar etc/evergate etc/sysctl.d var/lib/evergate var/cache/evergate
        systemctl kill --signal=CONT evergate";
    hosts.run("m3", copy)?;
    until(secs(60), "all is well", || {
        is_well(hosts, "m1").map(|()| true)
    })?;
    Ok(loot)
}

const API_CREDENTIALS: [&str; 2] = [
    "--token-file token",
    "--cert stolen/eve.pem --key stolen/eve.key",
];

/// Follows the page, and checks that the doctor warns until its end.
fn recover(hosts: &mut Hosts, loot: &Loot, branch: &Branch) -> Result<()> {
    let said = hosts.follow("", COMPROMISE, "Declaring the compromise")?;
    for secret in [
        "cluster CA",
        "a cluster key that is held by: m1, m2",
        "the users' CA",
        "the pre-shared keys: branch",
        "the private keys",
        "of the users: carol",
    ] {
        ensure!(said.contains(secret), "{secret} is not listed: {said}");
    }
    let again = "evergate ctl member compromised m3 --yes";
    hosts.refuses("m1", again, "declared compromised already")?;
    until(secs(30), "the keys on the disk protect no tunnel", || {
        let now = Spis::of(&branch.peer.sas()?);
        Ok(now.ike.is_disjoint(&branch.sas.ike) && now.child.is_disjoint(&branch.sas.child))
    })?;
    loot.by_password.loses_its_tunnel()?;
    invariant::refused(loot.by_password.connect())?;
    // The attacker stays connected for as long as the CA is trusted.
    loot.by_certificate.loses_its_tunnel()?;
    loot.by_certificate.connect()?;

    hosts.follow("", KEYS, "Replacing the cluster CA")?;
    hosts.replace(2)?;
    install(hosts, "m3")?;
    let late = format!("evergate join {}", loot.invitation);
    invariant::refused(hosts.run("m3", &late))?;
    hosts.follow("", COMPROMISE, "Replacing the cluster's own keys")?;
    let doctor = hosts.run("m2", "evergate ctl doctor; true")?;
    ensure!(doctor.contains("knows the pre-shared keys (branch)"));
    ensure!(doctor.contains("there is no usable backup"), "{doctor}");

    // The section's last command asks for a password, and gets the exposed one here.
    let page = hosts.follow("", COMPROMISE, "Replacing the credentials of people");
    let refusal = format!("{:#}", invariant::refused(page)?);
    ensure!(refusal.contains("knows that password"), "{refusal}");
    let passwd = "echo 'one that is new' | evergate ctl user passwd carol --password-file -";
    hosts.run("m1", passwd)?;
    hosts.follow("", COMPROMISE, "Replacing the keys of sites")?;
    until(secs(60), "nothing is left", || {
        let left = hosts.follow("", COMPROMISE, "Seeing what is left")?;
        Ok(left.contains("No secret that it knew is in use"))
    })?;
    hosts.follow("", COMPROMISE, "Making a clean backup")?;
    until(secs(60), "the doctor is content", || {
        let doctor = hosts.run("m2", "evergate ctl doctor; true")?;
        Ok(!doctor.contains("compromised"))
    })
}

fn nobody_gets_in(hosts: &mut Hosts, loot: &Loot, branch: &Branch) -> Result<()> {
    loot.by_certificate.loses_its_tunnel()?;
    for laptop in [&loot.by_password, &loot.by_certificate] {
        invariant::refused(laptop.connect())?;
    }
    for credential in API_CREDENTIALS {
        invariant::refused(hosts.run("m1", &format!("{CALL} {credential} members")))?;
    }
    hosts.refuses("m1", "evergate ctl config rollback", "brings back a secret")?;
    until(secs(60), "the former key of the site is refused", || {
        Ok(branch.peer.sas()?.is_empty() && branch.peer.logged("AUTH_FAILED")? > 0)
    })
}

/// Starts the stolen disk in the place of m3, with m3's addresses.
fn the_disk_opens_nothing_new(hosts: &mut Hosts) -> Result<()> {
    hosts.run("m3", "evergate ctl backup after.backup")?;
    hosts.replace(2)?;
    install(hosts, "m3")?;
    hosts.run("m3", "tar -C / -xf disk.tar")?;
    hosts.run("m3", "evergate restore --rehearse before.backup")?;
    invariant::refused(hosts.run("m3", "evergate restore --rehearse after.backup"))?;
    hosts.run("m3", "systemctl start --no-block evergate")?;
    until(secs(60), "the members refuse each other", || {
        let log = hosts.run("m3", "journalctl --unit evergate")?;
        Ok(log.contains("certificate"))
    })?;
    invariant::refused(hosts.run("m3", "evergate ctl --timeout 5 user disable carol"))?;
    hosts.run("m1", "evergate ctl user enable carol").map(drop)
}

#[drill(everything, long)]
fn a_stolen_disk_opens_nothing_new_and_admits_nobody() -> Result<()> {
    let mut hosts = set_up()?;
    let loot = steal(&mut hosts)?;
    let branch = Branch::connect(&hosts)?;
    recover(&mut hosts, &loot, &branch)?;
    nobody_gets_in(&mut hosts, &loot, &branch)?;

    let settings = hosts.run("m1", "evergate ctl site settings branch 2>/dev/null")?;
    let key = fs::read_to_string(hosts.home("m1")?.join("branch.psk"))?;
    branch
        .peer
        .load_text(&settings.replace("<THE-KEY>", key.trim()))?;
    branch.flow.runs(10, secs(90))?;
    the_disk_opens_nothing_new(&mut hosts)?;
    branch.flow.runs(10, secs(60))?;
    drop((branch, loot));
    hosts.finish();
    Ok(())
}
