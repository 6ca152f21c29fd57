//! The exit status of the program. An integration test also makes `cargo test` build the program,
//! which `cluster-tests/run` relies on.

use std::process::Command;

fn status(arguments: &[&str]) -> Option<i32> {
    let output = Command::new(env!("CARGO_BIN_EXE_xtask"))
        .args(arguments)
        .output();
    output.ok()?.status.code()
}

#[test]
fn a_command_under_load_sets_the_status() {
    assert_eq!(status(&["beside-load", "sh", "-c", "exit 7"]), Some(7));
    assert_eq!(status(&["beside-load", "/no/such/program"]), Some(1));
}
