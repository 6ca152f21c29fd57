//! `cargo demo`. The demo needs two programs, and `cargo run` builds only one.

use std::{
    env, io,
    os::unix::process::CommandExt,
    process::{Command, ExitCode},
};

fn main() -> io::Result<ExitCode> {
    let mut build = Command::new(env!("CARGO"));
    build.args([
        "build",
        "--profile=demo",
        "--package=evergate-demo-only",
        "--package=evergated",
    ]);
    if !build.status()?.success() {
        return Ok(ExitCode::FAILURE);
    }
    // This program has the same profile, and so the same directory.
    let mut demo = Command::new(env::current_exe()?.with_file_name("evergate-demo-only"));
    Err(demo.arg("demo").args(env::args_os().skip(1)).exec())
}
