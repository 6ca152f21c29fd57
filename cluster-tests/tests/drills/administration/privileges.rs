//! Least privilege: what a member keeps, and what its hooks can reach.

use anyhow::{Context, ensure};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::{Family::V4, Lab};
use evergate_cluster_tests::member::{CONTAINED, Member, POD_USER, RESTARTED};
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// `CAP_NET_BIND_SERVICE`, `CAP_NET_ADMIN` and `CAP_NET_RAW`.
const NETWORK: u64 = 1 << 10 | 1 << 12 | 1 << 13;
const DAC_OVERRIDE: u64 = 1 << 1;
const IPC_LOCK: u64 = 1 << 14;
const SYS_ADMIN: u64 = 1 << 21;

/// A hook that writes the names of the attempts that succeed. $1 is the member's directory.
const PROBE: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
can() { name=$1; shift; "$@" >/dev/null && printf '%s ' "$name"; }
{
    can key cat "$1/key"
    can file cat "$1/evergate.toml"
    can state cat "$1/state/meta"
    can socket python3 -c "import socket, time
for _ in range(200): # The first hooks may run before the member listens.
    try: socket.socket(socket.AF_UNIX).connect('$1/admin.sock'); exit(0)
    except (FileNotFoundError, ConnectionRefusedError): time.sleep(0.02)
exit(1)"
    can memory sh -c ": </proc/$PPID/mem"
    can detour cat "/proc/$PPID/root$1/key"
    can system sh -c ': >>/etc/passwd'
    can ip ip route replace blackhole 203.0.113.0/24
    can nft nft add table inet mine
} >draft
mv draft report
"#;

/// What a hook is there for.
const OF_USE: &str = "ip nft ";

fn give(directory: &Path, user: u32) -> Result<()> {
    let directory = directory.to_str().context("path")?;
    run(&["chown", "-R", &format!("{user}:{user}"), directory]).map(drop)
}

/// The values of a field of `/proc/PID/task/*/status`, as hexadecimal numbers.
fn of_threads(pid: u32, field: &str) -> Result<Vec<u64>> {
    let mut values = Vec::new();
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        // It may have ended.
        let Ok(status) = fs::read_to_string(thread?.path().join("status")) else {
            continue;
        };
        let value = status.lines().find_map(|line| line.strip_prefix(field));
        let value = value.with_context(|| format!("no {field}"))?;
        values.push(u64::from_str_radix(value.trim(), 16)?);
    }
    ensure!(!values.is_empty());
    Ok(values)
}

fn keeps_only(member: &mut Member, capabilities: u64) -> Result<()> {
    let pid = member.process()?.pid();
    // On a machine with swap, a member may keep the right to lock its memory. Then it uses it.
    let locks = of_threads(pid, "CapEff:")?[0] & IPC_LOCK;
    if locks != 0 {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let locked = status.lines().find_map(|line| line.strip_prefix("VmLck:"));
        ensure!(locked.context("no VmLck")?.trim() != "0 kB", "{status}");
        ensure!(fs::read_to_string("/proc/swaps")?.lines().count() > 1);
    }
    let capabilities = capabilities | locks;
    for (field, expected) in [
        ("CapEff:", capabilities),
        ("CapPrm:", capabilities),
        ("CapBnd:", capabilities),
        ("CapInh:", 0),
        ("CapAmb:", 0),
        ("NoNewPrivs:", 1),
        ("Seccomp:", 2),
    ] {
        let found = of_threads(pid, field)?;
        ensure!(found.iter().all(|v| *v == expected), "{field} {found:x?}");
    }
    Ok(())
}

#[drill(quick)]
fn every_thread_of_a_member_that_root_starts_keeps_only_what_it_needs() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let mut member = Member::start(&lab, "gw", &[Setup::new(V4).gateway], &[])?;
    keeps_only(&mut member, NETWORK)?;
    ensure!(member.log()?.contains("landlock=true seccomp=true"));

    // The files of a member that usually runs as a service.
    member.stop()?;
    give(member.dir(), POD_USER)?;
    member.start_again(&[])?;
    keeps_only(&mut member, NETWORK | DAC_OVERRIDE)?;

    member.stop()?;
    member.start_again(&[(RESTARTED, "")])?;
    let of_parent = of_threads(member.process()?.pid(), "CapPrm:")?;
    ensure!(of_parent.iter().all(|held| held & SYS_ADMIN == 0));
    member.stop()?;
    lab.passed();
    Ok(())
}

#[drill(quick)]
fn a_member_that_starts_without_a_hook_has_no_thread_that_can_run_a_program() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let mut member = Member::start(&lab, "gw", &[Setup::new(V4).gateway], &[])?;
    let has_launcher = |member: &mut Member| {
        let filters = of_threads(member.process()?.pid(), "Seccomp_filters:")?;
        anyhow::Ok(filters.iter().min() != filters.iter().max())
    };
    until(secs(30), "all threads have the last filter", || {
        Ok(!has_launcher(&mut member)?)
    })?;
    let file = member.dir().join("evergate.toml").display().to_string();
    let hook = "\nupdown = '/bin/true'\nlocal_ts";
    member.reconfigure("\nlocal_ts", hook)?;
    let said = member.ctl(&["config", "apply", "--dry-run", "--json", &file])?;
    ensure!(
        said.contains("runs no hook: the policy had no hook"),
        "{said}"
    );
    member.reconfigure(hook, "\nlocal_ts")?;
    member.stop()?;
    member.reconfigure("[member]\n", "[member]\nhooks = 'confined'\n")?;
    member.start_again(&[])?;
    ensure!(has_launcher(&mut member)?);
    member.stop()?;
    lab.passed();
    Ok(())
}

#[drill]
fn a_hook_reaches_no_secret_unless_it_is_trusted_and_can_be_switched_off() -> Result<()> {
    let own = tempfile::tempdir()?;
    let program = own.path().join("probe");
    let report = own.path().join("report");
    fs::write(&program, PROBE)?;
    fs::set_permissions(&program, Permissions::from_mode(0o755))?;
    let mut setup = Setup::new(V4).both(|connection| {
        connection.local_ts.truncate(1);
        connection.remote_ts.truncate(1);
    });
    setup.gateway.actions += &format!("\nupdown = \"{} DIRECTORY\"", program.display());
    let mut duo = Duo::start(&setup)?;
    let directory = duo.member.dir().to_owned();
    let shown = directory.display().to_string();
    duo.member.reconfigure("DIRECTORY", &shown)?;
    duo.member.kill9()?;
    duo.member.start_again(&[])?;
    let succeeded = || {
        until(secs(30), "the hook has run", || Ok(report.exists()))?;
        let text = fs::read_to_string(&report)?;
        fs::remove_file(&report)?;
        anyhow::Ok(text)
    };
    duo.peer.initiate(C1, C1)?;
    assert_eq!(succeeded()?, OF_USE);

    // Each start takes the Child SA over, and runs the hook.
    let member = &mut duo.member;
    member.kill9()?;
    member.reconfigure("[member]\n", "[member]\nhooks = 'trusted'\n")?;
    member.start_again(&[])?;
    assert!(succeeded()?.starts_with("key file state socket "));

    member.kill9()?;
    member.reconfigure("'trusted'", "'off'")?;
    member.start_again(&[])?;
    until(secs(30), "the hook is refused", || {
        Ok(member.log()?.contains("[member] has hooks"))
    })?;
    let said = member.ctl(&["doctor"]).unwrap_or_else(|e| e.to_string());
    ensure!(said.contains("none is run here"), "{said}");
    ensure!(!report.exists());

    member.kill9()?;
    member.reconfigure("'off'", "'confined'")?;
    fs::set_permissions(duo.lab.dir(), Permissions::from_mode(0o755))?;
    give(&directory, POD_USER)?;
    give(own.path(), POD_USER)?;
    member.start_again(&[(CONTAINED, "")])?;
    assert_eq!(succeeded()?, OF_USE);
    duo.lab.passed();
    Ok(())
}
