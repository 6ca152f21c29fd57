//! The exit status of the program. An integration test also makes `cargo test` build the program,
//! which the drills rely on.

use anyhow::{Result, ensure};
use std::process::Command;

#[test]
fn a_wrong_proposal_is_named_and_sets_the_status() -> Result<()> {
    let output = Command::new(env!("CARGO_BIN_EXE_evergate-bench"))
        .args([
            "handshake",
            "--against",
            "127.0.0.1",
            "--local",
            "127.0.0.1",
        ])
        .args(["--psk", "unused", "--proposal", "nonsense"])
        .output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(1), "{output:?}");
    ensure!(said.contains("proposal \"nonsense\""), "{said}");
    Ok(())
}
