//! A power cut loses nothing that was acknowledged, and leaves a disk from which a member starts.
//!
//! `kill -9` cannot show this, since the page cache survives it. So a [workload](workloads) runs
//! under strace, its [system calls](trace) become a [history] of changes and syncs, and a new
//! process starts from [images](image) that a cut in that history could leave.

#![allow(clippy::disallowed_methods, reason = "tests start plain tasks")]
#![allow(clippy::print_stdout, reason = "the test reports its counts")]
#![allow(clippy::unwrap_used, reason = "helpers of tests unwrap too")]

mod child;
mod history;
mod image;
mod progress;
mod trace;
mod workloads;

use child::Job;
use evergate_netns::{Need, is_left_out};
use history::History;
use image::{Files, Image};
use progress::Progress;
use std::{env, fs, ops::Range, path::Path};
use workloads::Workload;

/// Limits a run to the image with this seed.
const SEED: &str = "EVERGATE_CUT_SEED";

/// Limits a run to the workload with this name.
const WORKLOAD: &str = "EVERGATE_CUT_WORKLOAD";

#[test]
fn a_sample_of_power_cuts_loses_nothing() {
    cut_all(0..16);
}

#[test]
#[ignore = "slow; `cluster-tests/run everything` runs it"]
fn many_power_cuts_lose_nothing() {
    cut_all(16..316);
}

/// Tries an image of each workload for each seed.
fn cut_all(seeds: Range<u64>) {
    if is_left_out(&[Need::Program("strace")]) {
        return;
    }
    let seeds = env::var(SEED).map_or(seeds, |seed| {
        let seed = seed.parse().unwrap();
        seed..seed + 1
    });
    let chosen = env::var(WORKLOAD).map(|name| workloads::named(&name));
    let all = chosen.map_or(workloads::ALL, std::slice::from_ref);
    let failures: usize = all.iter().map(|w| cut(w, seeds.clone())).sum();
    let images = all.len() * seeds.count();
    println!("{images} images, {failures} failures");
    assert_eq!(failures, 0);
}

/// Returns the number of images that fail.
fn cut(workload: &Workload, seeds: Range<u64>) -> usize {
    let history = record(workload);
    let name = workload.name;
    let mut failures = 0;
    for seed in seeds.clone() {
        let image = Image::new(&history, seed);
        let disk = tempfile::tempdir().unwrap();
        image.write_to(disk.path());
        let Err(output) = child::run(workload, Job::Check(image.progress()), disk.path()) else {
            continue;
        };
        println!("FAILED with {WORKLOAD}={name} {SEED}={seed}: {image}\n{output}");
        if failures == 0 {
            keep(&image, &format!("power-cut-{name}"));
        }
        failures += 1;
    }
    println!("{name}: {failures} of {} images fail", seeds.count());
    failures
}

fn record(workload: &Workload) -> History {
    let disk = tempfile::tempdir().unwrap();
    let disk = disk.path();
    let prepared = child::run(workload, Job::Prepare, disk);
    let prepared = prepared.unwrap_or_else(|output| panic!("{output}"));
    let progress = prepared.lines().filter_map(Progress::parse).next_back();
    let mut history = History::starting_from(disk, progress.unwrap_or_default());
    history.extend(trace::record(workload, disk));
    // A system call that the history does not know would make all images wrong.
    let traced = without_trailing_zeros(Image::without_cut(&history).files());
    let is_complete = traced == without_trailing_zeros(image::files_in(disk));
    assert!(is_complete, "the trace of {} lacks a change", workload.name);
    history
}

/// sled sets the length of its file in several threads at once, and the trace cannot tell which of
/// them was last. The orders differ only in zeros at the end.
fn without_trailing_zeros(mut files: Files) -> Files {
    for content in files.values_mut().flatten() {
        let last = content.iter().rposition(|byte| *byte != 0);
        content.truncate(last.map_or(0, |last| last + 1));
    }
    files
}

/// Threads interleave differently in each recording, so a seed may not give the same image again.
fn keep(image: &Image<'_>, name: &str) {
    let kept = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    if kept.exists() {
        fs::remove_dir_all(&kept).unwrap();
    }
    image.write_to(&kept);
    println!("the image is in {}", kept.display());
}
