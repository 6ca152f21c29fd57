//! Measures the disk writes caused by a flood of logins with a wrong secret, and whether other
//! peers behind the same address can still connect.

use super::gateway::Alone;
use anyhow::Context;
use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::lab::{Family, GATEWAY};
use evergate_cluster_tests::member::bench_binary;
use evergate_cluster_tests::process::{Process, output};
use evergate_cluster_tests::{Result, secs};
use serde_json::{Value, json};

/// Number of login attempts, unless the time limit below is reached first.
const LOGINS: &str = "10000";
const SECONDS: &str = "60";

/// Runs the measurement and returns one result line.
pub(crate) fn measure() -> Result<Value> {
    let mut alone = Alone::start(&[1])?;
    let (bytes, lines) = (written(alone.member.process()?)?, lines(&alone)?);
    let many = [
        "--count",
        LOGINS,
        "--concurrency",
        "8",
        "--timeout",
        SECONDS,
    ];
    let (failing, other) = std::thread::scope(|scope| -> Result<_> {
        let failing = scope.spawn(|| handshakes(&alone, "wrong", &many));
        std::thread::sleep(secs(10));
        let other = handshakes(&alone, SECRET, &["--count", "1", "--timeout", "40"])?;
        let failing = failing.join();
        Ok((
            failing.map_err(|_| anyhow::anyhow!("the logins panicked"))??,
            other,
        ))
    })?;
    let line = json!({
        "failing": failing, "other": other,
        "bytes": written(alone.member.process()?)? - bytes, "lines": self::lines(&alone)? - lines,
    });
    alone.lab.passed();
    Ok(line)
}

/// Handshakes from one address with this secret.
fn handshakes(alone: &Alone, secret: &str, arguments: &[&str]) -> Result<Value> {
    let program = bench_binary()?;
    let (namespace, gateway) = (alone.lab.namespace("peer1"), Family::V4.outer(GATEWAY));
    let own = ["ip", "netns", "exec", &namespace, &program, "handshake"];
    let what = [
        "--against",
        &gateway,
        "--remote-ts",
        "10.10.2.0/24",
        "--local-net",
        "10.128.0.0/9",
        "--json",
    ];
    // The bench reports failure on exit if no handshake succeeds.
    let said = output(
        &[&own[..], &what, arguments].concat(),
        &[("EVERGATE_BENCH_PSK", secret)],
    )?;
    let text = String::from_utf8_lossy(&said.stdout).into_owned();
    serde_json::from_str(&text)
        .with_context(|| format!("{text}{}", String::from_utf8_lossy(&said.stderr)))
}

/// Lines of the gateway's log.
fn lines(alone: &Alone) -> Result<usize> {
    Ok(alone.member.log()?.lines().count())
}

/// Bytes that a process has written to files so far, discounting the eight-byte writes of its
/// thread wakers.
pub(crate) fn written(process: &Process) -> Result<u64> {
    let path = format!("/proc/{}/io", process.pid());
    let text = std::fs::read_to_string(path)?;
    let number = |name: &str| -> Result<u64> {
        let value = text.lines().find_map(|l| l.strip_prefix(name));
        Ok(value.context(name.to_owned())?.trim().parse()?)
    };
    Ok(number("wchar:")?.saturating_sub(8 * number("syscw:")?))
}
