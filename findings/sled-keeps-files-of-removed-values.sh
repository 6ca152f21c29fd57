#!/bin/bash
# sled as a log, with ascending keys and the oldest removed: does its size follow what it holds?
#
# Seen with sled 0.34.7: no. A leaf of 128 KiB or more gets a file in blobs/, although each value is
# small. Some of these files are never deleted, not even when the database is empty and is opened
# again. The program below writes and removes 2,000 values of up to 40 kB in each of ten rounds:
#
#   files of an empty database after each round: 0 1 2 3 4 5 6 14 15 18
#
# Evergate therefore replaces its database at times (node/replication/store/src/storage/sled.rs).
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

[profile.dev]
opt-level = 1
debug = false
END
cat >src/main.rs <<'END'
fn main() {
    let db = sled::Config::new().path("db").flush_every_ms(None).open().unwrap();
    assert!(db.is_empty());
    for n in 0..2000_u64 {
        let size = (n * n * 7919 % 40_000) as usize;
        db.insert(db.generate_id().unwrap().to_be_bytes(), vec![1; size]).unwrap();
    }
    db.clear().unwrap();
    // sled deletes files when it completes a segment of 512 KiB, so complete some.
    for _ in 0..2000 {
        db.insert("other", vec![2; 1000]).unwrap();
        db.remove("other").unwrap();
    }
    db.flush().unwrap();
}
END
cargo build --quiet --target-dir "$work/target"
files=()
for _ in $(seq 10); do
    target/debug/finding
    files+=("$(find db/blobs -type f | wc -l)")
done
echo "files of an empty database after each round: ${files[*]}"
((files[4] > files[0] && files[9] > files[4]))
