//! `evergate demo` as a user runs it. It needs root, or a kernel that allows user namespaces.
#![allow(clippy::unwrap_used)]

use evergate_netns::{Need, is_left_out};
use evergate_testkit::invariant::Invariant;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    path::Path,
    process::{Child, ChildStderr, Command, Output, Stdio},
    thread,
    time::{Duration, Instant},
};

/// A generous limit for busy machines; the one-second bound is measured on an idle one. A hung
/// takeover, or peers that reconnect, take longer than this.
const LONGEST_GAP_MS: u32 = 5000;

/// A demo that keeps its files in a directory of the test.
struct Demo {
    process: Child,
    events: BufReader<ChildStderr>,
}

impl Demo {
    fn start(dir: &Path, members: u32, kills: u32) -> Self {
        Self::with_peer("evergate", dir, members, kills)
    }

    fn with_peer(peer: &str, dir: &Path, members: u32, kills: u32) -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_evergate"))
            .args(["demo", "--json", "--members", &members.to_string()])
            .args(["--kills", &kills.to_string(), "--peer", peer])
            .args(["--max-gap", &LONGEST_GAP_MS.to_string()])
            .arg("--keep")
            .arg(dir)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let events = BufReader::new(process.stderr.take().unwrap());
        Self { process, events }
    }

    /// Waits for an event that has this text.
    fn wait_for(&mut self, text: &str) {
        let mut all = String::new();
        while !all.contains(text) {
            let read = self.events.read_line(&mut all).unwrap();
            assert_ne!(read, 0, "no {text:?} in:\n{all}");
        }
    }

    fn finish(mut self) -> (Output, Value) {
        let mut events = String::new();
        while self.events.read_line(&mut events).unwrap() != 0 {}
        let output = self.process.wait_with_output().unwrap();
        let report = serde_json::from_slice(&output.stdout);
        let report = report.unwrap_or_else(|e| panic!("{e}: {output:?}\n{events}"));
        (output, report)
    }
}

/// Processes whose command line names this directory.
fn processes_of(dir: &Path) -> usize {
    let dir = dir.to_str().unwrap();
    let all = fs::read_dir("/proc").unwrap().flatten();
    let lines = all.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    let named = lines.filter(|line| String::from_utf8_lossy(line).contains(dir));
    named.count()
}

/// Waits for this number of processes. There may briefly be more, as a process appears twice
/// between fork and exec.
fn await_processes(dir: &Path, count: usize) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while processes_of(dir) != count {
        let left = processes_of(dir);
        assert!(Instant::now() < deadline, "{left} processes, not {count}");
        thread::sleep(Duration::from_millis(5));
    }
}

/// Checks the invariants after two kills, whichever member took over.
fn assert_held(output: &Output, report: &Value) {
    for (invariant, count) in [
        (Invariant::Ivs, "iv_reuse"),
        (Invariant::Secrecy, "in_clear"),
        (Invariant::Delivery, "packets_duplicated"),
        (Invariant::Sas, "reauthentications"),
    ] {
        let is_kept = report[count].as_u64().is_none_or(|count| count == 0);
        invariant.kept(is_kept, report).unwrap();
    }
    assert!(output.status.success(), "{report:#}");
    for (name, value) in [
        ("kills", 2),
        ("sas_before", 2),
        ("sas_after", 2),
        ("reauthentications", 0),
        ("rekeyed_after", 2),
        ("iv_reuse", 0),
        ("in_clear", 0),
        ("packets_duplicated", 0),
    ] {
        assert_eq!(report[name], value, "{name} in {report:#}");
    }
    assert_eq!(report["same_spis"], true);
    assert_eq!(report["spis_before"], report["spis_after"]);
    assert!(report["esp_checked"].as_u64() > Some(1000), "{report:#}");
    let gap = report["gap_ms_max"].as_f64();
    assert!(gap > Some(0.0) && gap < Some(LONGEST_GAP_MS.into()));
}

#[test]
fn another_member_goes_on_with_the_tunnels_of_a_killed_one() {
    if is_left_out(&[Need::Namespaces]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let keep = dir.path().join("demo");
    let (output, report) = Demo::start(&keep, 3, 2).finish();
    assert_held(&output, &report);
    assert_eq!(report["members"], 3);
    let takeovers = report["takeovers"].as_array().unwrap();
    assert_eq!(takeovers.len(), 2);
    for takeover in takeovers {
        assert_ne!(takeover["killed"], takeover["successor"], "{report:#}");
    }
    let [first, second] = [0, 1].map(|n| takeovers[n]["epoch"].as_u64().unwrap());
    assert!(first < second);
    // The second kill hit the first successor, unless a machine stall cost that member its lease.
    if second == first + 1 {
        assert_eq!(takeovers[0]["successor"], takeovers[1]["killed"]);
    }
    assert_eq!(processes_of(&keep), 0);
}

#[test]
fn a_killed_member_that_is_alone_goes_on_with_its_tunnels() {
    if is_left_out(&[Need::Namespaces]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let keep = dir.path().join("demo");
    let (output, report) = Demo::start(&keep, 1, 2).finish();
    assert_held(&output, &report);
    assert!(report.get("takeovers").is_none(), "{report:#}");
    assert!(report["restart_to_first_packet_ms_max"].as_f64() > Some(0.0));
    assert_eq!(processes_of(&keep), 0);
}

#[cfg_attr(
    not(feature = "drills"),
    ignore = "needs strongSwan: cluster-tests/run runs it"
)]
#[test]
fn strongswan_keeps_its_tunnels_too() {
    let dir = tempfile::tempdir().unwrap();
    let keep = dir.path().join("demo");
    let (output, report) = Demo::with_peer("strongswan", &keep, 3, 2).finish();
    assert_held(&output, &report);
    let peer = report["peer"].as_str().unwrap();
    assert!(peer.starts_with("strongSwan "), "{report:#}");
    assert_eq!(report["takeovers"].as_array().unwrap().len(), 2);
    assert!(report["frames_checked"].as_u64() > report["esp_checked"].as_u64());
    assert_eq!(processes_of(&keep), 0);
}

#[cfg_attr(
    not(feature = "drills"),
    ignore = "needs strongSwan: cluster-tests/run runs it"
)]
#[test]
fn an_interrupted_demo_takes_strongswan_along() {
    let dir = tempfile::tempdir().unwrap();
    let keep = dir.path().join("demo");
    let mut demo = Demo::with_peer("strongswan", &keep, 3, 100);
    demo.wait_for("up;");
    await_processes(&keep, 6);
    let pid = Pid::from_raw(demo.process.id().try_into().unwrap());
    kill(pid, Signal::SIGINT).unwrap();
    assert_eq!(demo.process.wait().unwrap().code(), Some(130));
    assert_eq!(processes_of(&keep), 0);
}

/// Sends a request to the console, and returns the whole response. A form makes it a POST.
fn http(address: &str, path: &str, cookie: &str, form: &str) -> String {
    let method = if form.is_empty() { "GET" } else { "POST" };
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nCookie: {cookie}\r\n\
         Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
        form.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// The text between the first `before` and the next `after`.
fn between<'a>(text: &'a str, before: &str, after: &str) -> &'a str {
    let found = text
        .split_once(before)
        .and_then(|(_, rest)| rest.split_once(after));
    found
        .unwrap_or_else(|| panic!("no {before:?} in:\n{text}"))
        .0
}

#[test]
fn the_button_of_the_console_causes_a_takeover() {
    /// Ends the demo, which otherwise runs forever, if the test fails.
    struct Running(Demo);
    impl Drop for Running {
        fn drop(&mut self) {
            let _ = self.0.process.kill();
            let _ = self.0.process.wait();
        }
    }

    if is_left_out(&[Need::Namespaces]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let keep = dir.path().join("demo");
    let mut process = Command::new(env!("CARGO_BIN_EXE_evergate"))
        .args(["demo", "--console", "--console-port", "0", "--keep"])
        .arg(&keep)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut links = BufReader::new(process.stdout.take().unwrap()).lines();
    let events = BufReader::new(process.stderr.take().unwrap());
    let mut running = Running(Demo { process, events });
    let demo = &mut running.0;
    demo.wait_for("Enter prints");
    let first = links.next().unwrap().unwrap();
    let keys = demo.process.stdin.as_mut().unwrap();
    keys.write_all(b"\n").unwrap();
    let link = links.next().unwrap().unwrap();
    assert_ne!(link, first);
    let address = between(&link, "Console: http://", "/");
    assert!(address.starts_with("127.0.0.1:"), "{link}");
    let code = link.split_once("/sign-in?code=").unwrap().1;

    let signed_in = http(address, "/sign-in", "a=b", &format!("credential={code}"));
    let name = "__Host-evergate-session=";
    let cookie = format!("{name}{}", between(&signed_in, name, ";"));
    let overview = http(address, "/", &cookie, "");
    let csrf = between(&overview, r#"name="csrf" value=""#, "\"");
    let takeovers = || {
        http(address, "/cluster", &cookie, "")
            .matches("data-takeover")
            .count()
    };
    let before = takeovers();
    let killed = http(address, "/demo/kill", &cookie, &format!("csrf={csrf}"));
    let deadline = Instant::now() + Duration::from_secs(30);
    while takeovers() <= before {
        assert!(Instant::now() < deadline, "no takeover after:\n{killed}");
        thread::sleep(Duration::from_millis(100));
    }
    demo.wait_for("killed with SIGKILL");

    let pid = Pid::from_raw(demo.process.id().try_into().unwrap());
    kill(pid, Signal::SIGINT).unwrap();
    assert_eq!(demo.process.wait().unwrap().code(), Some(130));
    assert_eq!(processes_of(&keep), 0);
    assert!(TcpStream::connect(address).is_err());
}

/// A gap above the limit fails the demo.
#[test]
fn a_gap_that_is_too_long_fails_the_demo() {
    if is_left_out(&[Need::Namespaces]) {
        return;
    }
    let output = Command::new(env!("CARGO_BIN_EXE_evergate"))
        .args(["demo", "--json", "--members", "1", "--kills", "1"])
        .args(["--max-gap", "1"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["ok"], false);
    assert_eq!(report["same_spis"], true, "{report:#}");
}

/// The planted bug begins the IVs of IKE anew in each epoch.
#[cfg_attr(
    not(feature = "drills"),
    ignore = "needs planted bugs: cluster-tests/run runs it"
)]
#[test]
fn ivs_that_are_used_again_are_found() {
    let output = Command::new(env!("CARGO_BIN_EXE_evergate"))
        .args(["demo", "--json", "--members", "1", "--kills", "2"])
        .env("EVERGATE_PLANT", "iv")
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["iv_reuse"].as_u64() > Some(0), "{report:#}");
    assert_eq!(report["ok"], false);
    assert_eq!(report["kills"], 2);
}

#[test]
fn an_interrupted_demo_leaves_nothing_behind() {
    if is_left_out(&[Need::Namespaces]) {
        return;
    }
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGKILL] {
        let dir = tempfile::tempdir().unwrap();
        let keep = dir.path().join("demo");
        let mut demo = Demo::start(&keep, 3, 100);
        demo.wait_for("up;");
        // The command, its inner copy, the members and the peer.
        await_processes(&keep, 6);
        let pid = Pid::from_raw(demo.process.id().try_into().unwrap());
        kill(pid, signal).unwrap();
        let status = demo.process.wait().unwrap();
        let expected = if signal == Signal::SIGKILL {
            None
        } else {
            Some(130)
        };
        assert_eq!(status.code(), expected);
        // A killed process cannot wait for its children.
        await_processes(&keep, 0);
    }
}
