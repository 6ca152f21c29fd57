//! What a service manager and a package need of the program, shown without a service manager.

use anyhow::{Context, ensure};
use evergate_cluster_tests::duo::{Duo, Setup};
use evergate_cluster_tests::lab::{Family::V4, walk};
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::process::{output, run};
use evergate_cluster_tests::{Result, secs};
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::net::UnixDatagram;
use std::process::Output;

/// A user ID that stands for the service's.
const SERVICE: u32 = 4711;

fn receive(manager: &UnixDatagram) -> Result<String> {
    let mut message = [0; 512];
    let len = manager.recv(&mut message).context("no notification")?;
    Ok(String::from_utf8_lossy(&message[..len]).into_owned())
}

/// Runs `evergate` with a file of the member's directory as the value of the last argument.
fn evergate(arguments: &[&str], member: &Member, file: &str) -> Result<Output> {
    let program = binary()?;
    let path = member.dir().join(file).display().to_string();
    output(
        &[&[program.as_str()], arguments, &[path.as_str()]].concat(),
        &[],
    )
}

/// The rules, routes and tables of the gateway's host.
fn kernel_state(duo: &Duo) -> Result<String> {
    let list = "ip rule; ip -6 rule; ip route show table all; nft list tables";
    duo.lab.exec("gw", &["sh", "-ec", list])
}

#[drill]
fn a_member_reports_to_its_manager_and_can_be_cleaned_up_after() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let socket = directory.path().join("notify");
    let manager = UnixDatagram::bind(&socket)?;
    manager.set_read_timeout(Some(secs(60)))?;
    let socket = socket.to_str().context("path")?;
    let env = [("NOTIFY_SOCKET", socket), ("WATCHDOG_USEC", "30000000")];
    let mut duo = Duo::start_with(&Setup::new(V4), &env)?;
    let mut missing = vec![
        "READY=1\nSTATUS=Only member; active for default",
        "WATCHDOG=1",
    ];
    for _ in 0..60 {
        let message = receive(&manager)?;
        missing.retain(|wanted| *wanted != message);
        if missing.is_empty() {
            break;
        }
    }
    ensure!(missing.is_empty(), "{missing:?} never came");
    drop(manager);

    let backup = evergate(
        &["ctl", "backup", "--out", "-", "--socket"],
        &duo.member,
        "admin.sock",
    )?;
    ensure!(backup.status.success(), "{backup:?}");
    let key = duo.member.dir().join("key");
    fs::rename(&key, key.with_extension("kept"))?;
    let doctor = evergate(&["ctl", "doctor", "--socket"], &duo.member, "admin.sock")?;
    let said = String::from_utf8_lossy(&doctor.stdout);
    ensure!(said.contains("a restart would fail: cluster key"), "{said}");
    ensure!(doctor.status.code() == Some(3), "{doctor:?}");
    let start = evergate(&["run", "--config"], &duo.member, "evergate.toml")?;
    ensure!(start.status.code() == Some(78), "{start:?}");
    fs::rename(key.with_extension("kept"), &key)?;

    ensure!(duo.member.offline(&["cleanup"]).is_err(), "the member runs");
    duo.member.kill9()?;
    let traces = ["lookup 220", "table 220", "evergate"];
    let left = kernel_state(&duo)?;
    ensure!(traces.iter().all(|trace| left.contains(trace)), "{left}");
    duo.member.offline(&["cleanup"])?;
    let left = kernel_state(&duo)?;
    ensure!(!traces.iter().any(|trace| left.contains(trace)), "{left}");

    root_restores_for_the_service(&duo.member, &backup.stdout)?;
    duo.lab.passed();
    Ok(())
}

#[drill]
fn the_package_and_the_workflow_pass_their_linters() -> Result<()> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/check-packaging");
    run(&[script, &binary()?]).map(drop)
}

fn root_restores_for_the_service(member: &Member, backup: &[u8]) -> Result<()> {
    let state = tempfile::tempdir()?;
    let file = member.dir().join("backup");
    chown(state.path(), Some(SERVICE), Some(SERVICE))?;
    fs::write(&file, backup)?;
    let former = member.dir().join("state").display().to_string();
    member.reconfigure(&former, state.path().to_str().context("path")?)?;
    member.offline(&[
        "restore",
        "--the-others-are-gone",
        file.to_str().context("path")?,
    ])?;
    let files = walk(state.path())?;
    ensure!(files.len() > 2, "{files:?}");
    for file in files {
        ensure!(fs::metadata(&file)?.uid() == SERVICE, "{}", file.display());
    }
    Ok(())
}
