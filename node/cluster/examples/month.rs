//! Prints the size of a member's store, day by day, under a month's load.
//!
//! `cargo xtask measure store` runs this program.
//!
//! By default a month is thirty days of 72 MiB: the records of a thousand SAs rekeyed every hour.
//! The state is 3 MiB.

#![allow(clippy::print_stdout, clippy::unwrap_used, missing_docs)]

use evergate_cluster::{Replica, ReplicaConfig, raft::RaftConfig};
use evergate_ike::policy::{Policy, SharedSecret};
use evergate_model::{Secret, UnixMillis};
use evergate_state::{Command, SecretPurpose};
use evergate_store::{ClusterKey, Storage};
use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// Entry size in bytes: a batch of many small records.
const ENTRY: usize = 64 << 10;

/// Bytes of the state; it must fit into an entry.
const STATE: usize = 3 << 20;

/// A state of roughly the given size.
fn policy(bytes: usize) -> Command {
    let secret = |n| SharedSecret {
        name: format!("s{n}"),
        ids: vec![],
        secret: Secret::new(vec![1; 1000]),
    };
    Command::SetPolicy {
        author: String::new(),
        expected: 0,
        policy: Arc::new(Policy {
            secrets: (0..bytes / 1024).map(secret).collect(),
            ..Policy::default()
        }),
    }
}

fn entry() -> Command {
    Command::RotateSecret {
        purpose: SecretPurpose::Cookies,
        expected: 0,
        secret: Secret::new(vec![2; ENTRY]),
    }
}

/// Disk usage of a directory, in bytes.
fn size(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).unwrap().filter_map(Result::ok);
    let of = |e: fs::DirEntry| match e.metadata() {
        Ok(meta) if meta.is_dir() => size(&e.path()),
        Ok(meta) => meta.blocks() * 512,
        // A file that was removed meanwhile.
        Err(_) => 0,
    };
    entries.map(of).sum()
}

#[derive(clap::Parser)]
struct Args {
    /// Size of a day's log entries, in MiB
    daily: usize,
    /// The directory for the store
    directory: Option<std::path::PathBuf>,
}

#[tokio::main]
async fn main() {
    let Args { daily, directory } = clap::Parser::parse();
    let day = daily << 20;
    let made = tempfile::tempdir().unwrap();
    let dir = directory.as_deref().unwrap_or(made.path()).join("month");
    let now = AtomicU64::new(0);
    let config = ReplicaConfig::new(ClusterKey::from_bytes([7; 32]), move || {
        UnixMillis(now.fetch_add(1, Ordering::Relaxed))
    });
    let storage = Storage::Directory(dir.clone());
    let replica = Replica::join(RaftConfig::single(config, storage, "m1"));
    let replica = replica.await.unwrap();
    replica.propose(vec![policy(STATE)]).await.unwrap();
    println!("day  logged MiB  snapshots  store MiB");
    let mut most = 0;
    for n in 1..=30 {
        for _ in 0..day / ENTRY {
            replica.propose(vec![entry()]).await.unwrap();
            most = most.max(size(&dir));
        }
        let now = size(&dir);
        most = most.max(now);
        let snapshots = replica.stats().snapshots;
        println!(
            "{n:>3}  {:>10}  {snapshots:>9}  {:>9.1}",
            (n * day) >> 20,
            mib(now)
        );
    }
    println!("at most {:.1} MiB", mib(most));
    replica.close().await;
}

#[allow(clippy::cast_precision_loss)]
fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
