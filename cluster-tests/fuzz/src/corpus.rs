//! Replays the committed inputs of each target, without libFuzzer and without instrumentation.

use crate::sa::plant::Plant;
use std::{
    fs::{self, File},
    io::Read,
    panic::catch_unwind,
    path::{Path, PathBuf},
};

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus")
}

/// The inputs in a target's archive, each with its name.
fn inputs(target: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let file = File::open(directory().join(target).with_extension("tar")).unwrap();
    let mut inputs = Vec::new();
    for entry in tar::Archive::new(file).entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut input = Vec::new();
        entry.read_to_end(&mut input).unwrap();
        inputs.push((entry.path().unwrap().into_owned(), input));
    }
    assert!(!inputs.is_empty(), "{target} has no corpus");
    inputs
}

macro_rules! replays {
    ($($target:ident)*) => {
        $(#[test]
        fn $target() {
            for (file, input) in inputs(stringify!($target)) {
                let played = catch_unwind(|| crate::$target(&input));
                assert!(played.is_ok(), "a finding: {}", file.display());
            }
        })*

        #[test]
        fn every_corpus_is_replayed() {
            let archives = fs::read_dir(directory()).unwrap();
            let mut names = Vec::from_iter(archives.map(|entry| entry.unwrap().file_name()));
            names.sort();
            assert_eq!(names, [$(concat!(stringify!($target), ".tar")),*]);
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
    let shows = |(_, input): &(PathBuf, Vec<u8>)| {
        let Err(panic) = catch_unwind(|| crate::sa(input)) else {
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
