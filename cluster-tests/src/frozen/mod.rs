//! The state directory, backup and configuration of a release: how a real member makes them, and
//! how a member of this build opens them.
//!
//! ```text
//! config/        evergate.toml, the files that it names, and the cluster key
//! state.tar.gz   the state directory; an archive, because sled's file is mostly zeros
//! cluster.backup
//! users.txt      the users, and
//! tunnels.txt    the SAs and leases, as the member listed them before it stopped
//! ```
//! No date matters: the cluster's clock stands still while no member runs, the policy's
//! certificates last until 2120, and the member's own certificate is issued for each start.

pub mod checksums;
pub mod full;

use crate::cluster::{host, wire};
use crate::connection::{Connection, SECRET};
use crate::duo::C1;
use crate::eap::{Eap, PASSWORD, USER};
use crate::flow::Flow;
use crate::lab::{Family::V4, Lab, PROTECTED, inside, walk};
use crate::member::{Member, binary};
use crate::pki::{Key, Pki};
use crate::process::run;
use crate::sa::{Endpoint, Spis};
use crate::strongswan::{Esp, StrongSwan};
use crate::{Result, millis, patience, secs, until};
use anyhow::{Context, ensure};
use evergate_testkit::frozen::entries;
use nix::sys::signal::Signal;
use serde_json::Value;
use std::{fs, os::unix::fs::PermissionsExt, path::Path};

const CONFIG: &str = "evergate.toml";
const STATE: &str = "state.tar.gz";
const BACKUP: &str = "cluster.backup";
const USERS: &str = "users.txt";
const TUNNELS: &str = "tunnels.txt";

/// The way in which this build opens the state of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opening {
    /// As it is, with its SAs.
    InPlace,
    /// By a migration, which ends the SAs.
    Migrated,
}

/// Runs a member with real peers, and writes what it leaves to the directory `release`.
pub fn make(release: &Path) -> Result<()> {
    let mut lab = new_lab()?;
    let config = release.join("config");
    let pki = Pki::new("Company", Key::P256)?;
    let [site, laptop] = configure(&config, &pki)?;
    let mut member = install(&lab, &config)?;
    start(&mut member)?;
    let peers = [("peer1", site), ("peer3", laptop)];
    let [site, laptop] = peers.map(|(host, c)| StrongSwan::start(&lab, host, Esp::InUdp, &[c]));
    let site = site?;
    let laptop = laptop?;

    let password = lab.dir().join("password");
    fs::write(&password, PASSWORD)?;
    let add = ["user", "add", USER, "--group", "staff", "--password-file"];
    member.ctl(&[&add[..], &[text(&password)?]].concat())?;
    laptop.initiate("c3", "c3")?;
    take_snapshot(std::slice::from_mut(&mut member))?;
    // What follows is only in the log.
    site.initiate(C1, C1)?;
    let ends = (("peer1", &*inside(1)[0]), ("host", PROTECTED[0]));
    Flow::start(&lab, ends.0, ends.1, millis(10), 200)?.runs(20, secs(20))?;
    member.ctl(&["user", "add", "dave", "--no-password"])?;
    member.ctl(&["user", "disable", "dave"])?;
    member.ctl(&["backup", text(&release.join(BACKUP))?])?;
    let live = Spis::of(&member.sas()?);
    ensure!(live.ike.len() == 2 && live.child.len() == 2, "{live:?}");
    fs::write(release.join(USERS), users(&member)?)?;
    fs::write(release.join(TUNNELS), tunnels(&member)?)?;
    member.stop()?;

    fs::copy(member.dir().join("cluster.key"), config.join("cluster.key"))?;
    archive_state(&member, release)?;
    drop((site, laptop));
    lab.passed();
    Ok(())
}

/// Starts a member from a copy of the release's state, and then from its backup.
pub fn open(release: &Path, opening: Opening) -> Result<()> {
    let mut lab = new_lab()?;
    let mut member = install(&lab, &release.join("config"))?;
    let archive = release.join(STATE);
    let backup = release.join(BACKUP);
    run(&["tar", "-C", text(member.dir())?, "-xzf", text(&archive)?])?;
    let has_tunnels = |member: &Member| match opening {
        Opening::InPlace => same(&release.join(TUNNELS), &tunnels(member)?),
        Opening::Migrated => is_migrated(member),
    };
    start(&mut member)?;
    has_configuration(&member, release).context("from the state")?;
    has_tunnels(&member)?;
    member.ctl(&["upgrade", "--finalize"])?;
    member.stop()?;
    start(&mut member)?;
    has_tunnels(&member).context("after the upgrade was finalised")?;
    member.stop()?;

    fs::remove_dir_all(member.dir().join("state"))?;
    member.offline(&["restore", "--the-others-are-gone", text(&backup)?])?;
    start(&mut member)?;
    has_configuration(&member, release).context("from the backup")?;
    member.stop()?;
    lab.passed();
    Ok(())
}

/// Checks that a running member has no SAs, and has kept the files of the earlier release.
pub fn is_migrated(member: &Member) -> Result<()> {
    let sas = member.sas()?;
    ensure!(sas.is_empty(), "SAs have outlasted the migration: {sas:?}");
    let kept = walk(&member.dir().join("state/before-migration")).context("before-migration")?;
    ensure!(!kept.is_empty(), "the old files are gone");
    Ok(())
}

/// Of the members that have printed these reports of `evergate recover`, the index of the one that
/// the operator is told to choose.
pub fn most_advanced(reports: &[String]) -> Result<usize> {
    let mut ends = Vec::new();
    for report in reports {
        let number = |before: &str| -> Option<u64> {
            let (_, rest) = report.split_once(before)?;
            rest.split([' ', ',']).next()?.parse().ok()
        };
        let end = number(" of term ").zip(number("ends with entry "));
        ends.push(end.with_context(|| format!("no end of the log in {report}"))?);
    }
    (0..ends.len())
        .max_by_key(|n| ends[*n])
        .context("no report")
}

fn new_lab() -> Result<Lab> {
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    lab.add_peer(3)?;
    wire(&mut lab, 1)?;
    Ok(lab)
}

/// Writes the member's configuration, and returns the connections of a site and of a laptop.
fn configure(config: &Path, pki: &Pki) -> Result<[Connection; 2]> {
    let mut laptop = Connection::peer(3, V4);
    Eap::password().log_in(&mut laptop, pki)?;
    laptop.local_ts.clear();
    laptop.vips = vec!["0.0.0.0".to_owned()];
    let own = laptop.remote_auth.certificate().context("no certificate")?;
    fs::create_dir_all(config)?;
    fs::write(config.join(CONFIG), include_str!("evergate.toml"))?;
    fs::write(config.join("c1.psk"), SECRET)?;
    fs::copy(&own.chain, config.join("gw.pem"))?;
    fs::copy(&own.key, config.join("gw.key"))?;
    fs::copy(&own.root, config.join("company-ca.pem"))?;
    let key = config.join("cluster.key");
    run(&[&binary()?, "keygen", "--out", text(&key)?])?;
    Ok([Connection::peer(1, V4), laptop])
}

/// Sets up a member with a copy of a configuration, and with a new certificate.
fn install(lab: &Lab, config: &Path) -> Result<Member> {
    let member = Member::with_config(lab, &host(0), &fs::read_to_string(config.join(CONFIG))?)?;
    for file in entries(config)?.iter().filter(|f| !f.ends_with(CONFIG)) {
        let copy = member.dir().join(file.strip_prefix(config)?);
        fs::copy(file, &copy)?;
        // Git keeps no modes.
        fs::set_permissions(copy, fs::Permissions::from_mode(0o600))?;
    }
    let program = binary()?;
    let pki = member.dir().join("pki");
    run(&[&program, "pki", "init", text(&pki)?])?;
    run(&[&program, "pki", "issue", "--name", "m1", text(&pki)?])?;
    Ok(member)
}

fn start(member: &mut Member) -> Result<()> {
    member.spawn(&[])?;
    let seconds = (60 * patience()).to_string();
    member.ctl(&["wait", "--timeout", &seconds]).map(drop)
}

/// Rotates the cluster key, which makes the members take a snapshot and purge their logs.
fn take_snapshot(members: &mut [Member]) -> Result<()> {
    let key = members[0].dir().join("cluster.key");
    run(&[&members[0].tools()?, "keygen", "--rotate", text(&key)?])?;
    for member in &members[1..] {
        fs::copy(&key, member.dir().join("cluster.key"))?;
    }
    for member in &mut *members {
        member.process()?.signal(Signal::SIGHUP)?;
    }
    until(secs(60), "only the new key is needed", || {
        let keys: Vec<Value> = serde_json::from_str(&members[0].ctl(&["keys", "--json"])?)?;
        let is_rotated = keys.iter().all(|key| key["needed"] == key["first"]);
        Ok(keys.len() == 2 * members.len() && is_rotated)
    })?;
    let snapshots = entries(&members[0].dir().join("state/snapshots"))?;
    ensure!(!snapshots.is_empty(), "the member has taken no snapshot");
    Ok(())
}

/// Writes the state directory of a stopped member to its archive in `directory`.
fn archive_state(member: &Member, directory: &Path) -> Result<()> {
    let archive = directory.join(STATE);
    let from = text(member.dir())?;
    let tar = ["tar", "--sparse", "--owner=0", "--group=0", "-C", from];
    run(&[&tar[..], &["-czf", text(&archive)?, "state"]].concat()).map(drop)
}

/// Checks the users, and that this build reads the file as the policy that the release made of it.
fn has_configuration(member: &Member, release: &Path) -> Result<()> {
    let file = member.dir().join(CONFIG);
    let said = member.ctl(&["config", "diff", "--json", text(&file)?])?;
    let difference: Value = serde_json::from_str(&said)?;
    let is_same = difference["changes"].as_array().is_some_and(Vec::is_empty);
    ensure!(is_same, "the configuration has another meaning now: {said}");
    // A member that found no policy would have taken that of the file.
    let applied = member.log()?.contains("event=\"policy-applied\"");
    ensure!(!applied, "the stored policy was lost");
    same(&release.join(USERS), &users(member)?)
}

fn same(frozen: &Path, listed: &str) -> Result<()> {
    let expected = fs::read_to_string(frozen)?;
    ensure!(listed == expected, "expected:\n{expected}found:\n{listed}");
    Ok(())
}

fn users(member: &Member) -> Result<String> {
    let keys = ["name", "groups", "addresses", "disabled", "has_password"];
    lines(member, &["user", "list", "--json"], &keys)
}

fn tunnels(member: &Member) -> Result<String> {
    let keys = ["address", "pool", "identity", "ikes"];
    let mut all = lines(member, &["leases", "--json"], &keys)?;
    for sa in member.sas()?.iter().filter(|sa| sa.established) {
        all += &format!("{} {:016x} {:016x}\n", sa.name, sa.spis.0, sa.spis.1);
        for child in sa.children.iter().filter(|child| child.installed) {
            let name = &child.name;
            let spi_in = child.spi_in;
            let spi_out = child.spi_out;
            let local = child.local_ts.join(",");
            let remote = child.remote_ts.join(",");
            all += &format!("  {name} {spi_in:08x} {spi_out:08x} {local} {remote}\n");
        }
    }
    Ok(all)
}

/// These keys of a listing, with a line for each item.
fn lines(member: &Member, command: &[&str], keys: &[&str]) -> Result<String> {
    let mut items: Vec<Value> = serde_json::from_str(&member.ctl(command)?)?;
    ensure!(!items.is_empty(), "ctl {command:?} lists nothing");
    // The frozen files have SPIs in hexadecimal.
    let lists = items
        .iter_mut()
        .filter_map(|item| item["ikes"].as_array_mut());
    for spi in lists.flatten() {
        *spi = format!("{:#018x}", crate::member::number(spi)).into();
    }
    let line = |item: &Value| {
        let values: Vec<String> = keys.iter().map(|key| item[*key].to_string()).collect();
        values.join(" ") + "\n"
    };
    Ok(items.iter().map(line).collect())
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("path")
}
