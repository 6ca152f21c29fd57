//! Tests that the seed fully determines a run, and that a run leaves no files.

use nix::{
    sched::{CpuSet, sched_getaffinity, sched_setaffinity},
    unistd::Pid,
};
use std::process::Command;

/// Runs a seed and returns its summary: statistics and a digest of all events.
fn play(seed: &str) -> String {
    let played = Command::new(env!("CARGO_BIN_EXE_simulate"))
        .args(["--quiet", "--seed", seed])
        .output()
        .expect("it starts");
    let said = String::from_utf8_lossy(&played.stdout).into_owned();
    assert!(played.status.success(), "{said}");
    said
}

/// Pins this thread, and everything it starts from now on, to one CPU.
fn have_one_processor() {
    let this = Pid::from_raw(0);
    let all = sched_getaffinity(this).expect("they can be asked for");
    let first = (0..CpuSet::count()).find(|n| all.is_set(*n) == Ok(true));
    let mut one = CpuSet::new();
    one.set(first.expect("there is one")).expect("it is one");
    sched_setaffinity(this, &one).expect("one of ours");
}

#[test]
fn a_seed_played_twice_is_the_same_to_the_last_line() {
    let first = play("1");
    assert!(first.contains("digest"), "{first}");
    have_one_processor();
    assert_eq!(
        first,
        play("1"),
        "what happens depends on the processors that there are"
    );
    assert_ne!(first, play("3"));
}

#[test]
fn a_simulation_that_fails_or_is_killed_leaves_no_files() {
    // The first write to a file fails, or kills the process if it does not ignore the signal.
    for script in [
        "trap '' XFSZ; exec \"$0\" --seed 1",
        "exec \"$0\" --seeds 1",
    ] {
        let directory = tempfile::tempdir().expect("there is room");
        let played = Command::new("sh")
            .args(["-c", &format!("ulimit -c 0; ulimit -f 0; {script}")])
            .arg(env!("CARGO_BIN_EXE_simulate"))
            .env("TMPDIR", directory.path())
            .output()
            .expect("it starts");
        assert_eq!(played.status.code(), Some(1), "{played:?}");
        let left = std::fs::read_dir(directory.path()).expect("it is there");
        assert_eq!(left.count(), 0, "{script}");
    }
}
