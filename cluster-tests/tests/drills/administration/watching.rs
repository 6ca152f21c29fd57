//! `ctl --watch`, while a member restarts and a tunnel comes up.

use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::process::Process;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};
use std::fs;

fn prints(process: &Process, text: &str, times: usize) -> Result<()> {
    until(secs(60), text, || {
        let output = fs::read(process.log_path())?;
        Ok(String::from_utf8_lossy(&output).matches(text).count() >= times)
    })
}

#[drill]
fn a_watch_shows_changes_and_outlasts_the_member() -> Result<()> {
    let mut duo = Duo::start(&Setup::new(V4))?;
    let socket = duo.member.dir().join("admin.sock").display().to_string();
    let command = [
        &binary()?,
        "ctl",
        "sas",
        "--json",
        "--watch",
        "--interval",
        "100ms",
    ];
    let env = [("EVERGATE_SOCKET", socket.as_str())];
    let watch = Process::start(&command, &env, &duo.lab.dir().join("watch.log"))?;
    prints(&watch, "[]\n", 1)?;
    duo.member.kill9()?;
    prints(&watch, "cannot reach a member", 1)?;
    duo.member.start_again(&[])?;
    duo.peer.initiate(C1, C1)?;
    prints(&watch, "peer1.test", 1)?;

    let refused = duo
        .member
        .ctl(&["terminate", "--connection", C1, "--watch"]);
    assert!(refused.is_err_and(|e| e.to_string().contains("only repeats")));
    duo.agree(1)?;
    drop(watch);
    duo.finish().map(drop)
}
