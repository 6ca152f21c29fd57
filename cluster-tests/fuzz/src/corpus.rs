//! Replays the committed inputs of each target, without libFuzzer and without instrumentation.

use crate::sa::plant::Plant;
use std::{
    fs,
    panic::catch_unwind,
    path::{Path, PathBuf},
};

/// The files of a target's corpus, in the order of their names.
fn inputs(target: &str) -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let entries = fs::read_dir(directory.join(target)).unwrap();
    let mut files = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    assert!(!files.is_empty(), "{target} has no corpus");
    files.sort();
    files
}

macro_rules! replays {
    ($($target:ident)*) => {
        $(#[test]
        fn $target() {
            for file in inputs(stringify!($target)) {
                let input = fs::read(&file).unwrap();
                let played = catch_unwind(|| crate::$target(&input));
                assert!(played.is_ok(), "a finding: {}", file.display());
            }
        })*

        #[test]
        fn every_corpus_is_replayed() {
            let names = inputs("").into_iter().map(|d| d.file_name().unwrap().to_owned());
            assert_eq!(Vec::from_iter(names), [$(stringify!($target)),*]);
        }
    };
}

replays! {
    certificates configuration dhcp eap enrolment esp import ipseckey message ocsp oidc payloads
    radius relay replicated sa unauthenticated web
}

/// Fails unless an input of the target `sa` shows a planted bug, by this finding.
fn finds(plant: Plant, finding: &str) {
    plant.plant();
    let shows = |file: &PathBuf| {
        let input = fs::read(file).unwrap();
        let Err(panic) = catch_unwind(|| crate::sa(&input)) else {
            return false;
        };
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied());
        text.is_some_and(|text| text.contains(finding))
    };
    assert!(inputs("sa").iter().any(shows), "no input shows {plant:?}");
}

#[test]
fn a_reused_epoch_is_found() {
    finds(Plant::Epoch, "an IV was used twice");
}

#[test]
fn a_message_before_its_commit_is_found() {
    finds(Plant::Early, "the ends have other Child SAs");
}

#[test]
fn a_forgotten_response_is_found() {
    finds(Plant::Forgetful, "the same message in other words");
}

#[test]
fn a_child_sa_that_stays_in_the_data_plane_is_found() {
    finds(Plant::Plane, "the data plane has other Child SAs");
}

#[test]
fn a_deadline_that_is_taken_back_is_found() {
    finds(Plant::Consent, "an SA has outlived its deadline");
}
