//! The chart's custom resource definitions are generated from the types.

use std::{fs, process::Command};

#[test]
fn the_chart_has_the_current_definitions() {
    let program = env!("CARGO_BIN_EXE_evergate-kubernetes");
    let generated = Command::new(program).arg("crds").output().unwrap();
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../helm/evergate/crds/crds.yaml"
    );
    assert!(
        fs::read(path).unwrap() == generated.stdout,
        "run: evergate-kubernetes crds >helm/evergate/crds/crds.yaml"
    );
}
