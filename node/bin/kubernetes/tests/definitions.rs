//! The chart's custom resource definitions are generated from the schema of the configuration.

use std::{env, fs, process::Command};

#[test]
fn the_chart_has_the_current_definitions() {
    let program = env!("CARGO_BIN_EXE_evergate-kubernetes");
    let generated = Command::new(program).arg("crds").output().unwrap();
    assert!(generated.status.success());
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../helm/evergate/crds/crds.yaml"
    );
    if env::var_os("EVERGATE_REWRITE").is_some() {
        fs::write(path, &generated.stdout).unwrap();
    }
    assert!(
        fs::read(path).unwrap() == generated.stdout,
        "crds.yaml is outdated: EVERGATE_REWRITE=1 cargo test -p evergate-kubernetes"
    );
}
