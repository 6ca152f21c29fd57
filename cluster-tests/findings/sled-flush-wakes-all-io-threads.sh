#!/bin/bash
# sled with one writer: does a flush wake one of its I/O threads?
#
# Seen with sled 0.34.7: it wakes the whole pool of seven, although there is one write to do. The
# program below inserts and flushes 1,000 times, a millisecond apart, and counts how often the
# pool's threads went back to sleep:
#
#   1000 flushes: each of 7 threads slept at least 1146 times
#
# A small commit thus costs many context switches, which is one reason why Evergate spaces out its
# log entries under load (node/replication/cluster/src/group_commit.rs).
#
# Needs Rust and Linux. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat >Cargo.toml <<'END'
[package]
name = "finding"
edition = "2024"

[dependencies]
sled = "=0.34.7"
END
cat >src/main.rs <<'END'
use std::{fs, thread, time::Duration};

const FLUSHES: u64 = 1000;

fn main() {
    let db = sled::Config::new().path("db").flush_every_ms(None).open().unwrap();
    for n in 0..FLUSHES {
        db.insert(n.to_be_bytes(), &[0; 100][..]).unwrap();
        db.flush().unwrap();
        thread::sleep(Duration::from_millis(1));
    }
    let mut sleeps = Vec::new();
    for task in fs::read_dir("/proc/self/task").unwrap() {
        let status = fs::read_to_string(task.unwrap().path().join("status")).unwrap();
        let field = |name| status.lines().find_map(|l| l.strip_prefix(name)).unwrap().trim();
        if field("Name:").starts_with("sled-io") {
            sleeps.push(field("voluntary_ctxt_switches:").parse::<u64>().unwrap());
        }
    }
    let fewest = sleeps.iter().min().unwrap();
    println!("{FLUSHES} flushes: each of {} threads slept at least {fewest} times", sleeps.len());
    assert!(sleeps.len() >= 7 && *fewest > FLUSHES * 3 / 4);
}
END
cargo run --quiet --target-dir "$work/target"
