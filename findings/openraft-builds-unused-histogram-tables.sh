#!/bin/bash
# openraft without its feature `runtime-stats`: do its statistics cost nothing then?
#
# Seen with openraft 0.10.0-alpha.37 and base2histogram 0.2.3: they cost 26 MB in every process.
# openraft depends on the histograms whatever its features are, and a Raft node makes several.
# The first one computes bucket tables for all sixteen widths of the library, although it uses only
# one of the smallest. The tables are never freed.
#
#   openraft depends on base2histogram, which keeps 26208 kB after one histogram is dropped
#
# Evergate patches the library out for this reason (node/replication/cluster/no-histograms).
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
base2histogram = "=0.2.3"
openraft = { version = "=0.10.0-alpha.37", default-features = false, features = ["tokio-rt"] }
END
cat >src/main.rs <<'END'
fn anonymous_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:"));
    line.unwrap().split_whitespace().nth(1).unwrap().parse().unwrap()
}

fn main() {
    let before = anonymous_kb();
    drop(base2histogram::Histogram::<()>::new());
    println!("{}", anonymous_kb() - before);
}
END
# The node's statistics are private, so their dependency is shown, and then measured by itself.
cargo tree --quiet --edges normal --invert base2histogram | grep -q 'openraft v0.10.0-alpha.37'
sed -i '/^openraft/d' Cargo.toml
kept=$(cargo run --quiet --target-dir "$work/target")
echo "openraft depends on base2histogram, which keeps $kept kB after one histogram is dropped"
[ "$kept" -gt 20000 ]
