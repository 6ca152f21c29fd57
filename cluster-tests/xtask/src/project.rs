//! The project's directories, and the start of its scripts and of cargo.

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use std::{
    env,
    ffi::OsStr,
    fs, io,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The selection of `cluster-tests/scripts/build`. A build with another selection gives libraries
/// other features, and compiles them again.
pub(crate) const ALL_PACKAGES: [&str; 3] = ["--workspace", "--features", "drills"];

/// The root of the repository.
pub(crate) fn top() -> &'static Path {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.ancestors().nth(2).unwrap_or(own)
}

/// A path in cargo's output directory.
pub(crate) fn target(path: &str) -> PathBuf {
    let directory = env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    top().join(directory).join(path)
}

/// A path in the directory where tests keep their tools and logs.
pub(crate) fn kept(path: &str) -> PathBuf {
    top().join("target/cluster-tests").join(path)
}

/// This program. Unlike [`env::current_exe`], the path stays valid when cargo replaces the file.
pub(crate) fn xtask() -> PathBuf {
    target("debug/xtask")
}

/// Parses a path on the command line, for programs that run in another directory.
pub(crate) fn absolute(path: &str) -> io::Result<PathBuf> {
    std::path::absolute(path)
}

/// A command without the variables by which `cargo run` describes this package. Build scripts watch
/// some of them, so a cargo that inherited them would compile libraries again.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Cargo, in the root of the repository.
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let mut cargo = command("cargo");
    cargo.current_dir(top()).args(arguments);
    cargo
}

/// The path of a file in `cluster-tests/scripts`.
pub(crate) fn script_path(name: &str) -> PathBuf {
    top().join("cluster-tests/scripts").join(name)
}

/// A script in `cluster-tests/scripts`.
pub(crate) fn script(name: &str) -> Command {
    command(script_path(name))
}

/// Runs a command, and fails if the command fails.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| name_of(command))?;
    ensure!(status.success(), "{}: {status}", name_of(command));
    Ok(())
}

/// Runs a command as [`run`] does, and returns its standard output without the last line feed.
pub(crate) fn stdout_of(command: &mut Command) -> Result<String> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| name_of(command))?;
    ensure!(
        output.status.success(),
        "{}: {}",
        name_of(command),
        output.status
    );
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}

/// Replaces this process by a command, which then gets the signals and sets the status.
pub(crate) fn exec(command: &mut Command) -> Result<()> {
    Err(command.exec()).with_context(|| name_of(command))
}

fn name_of(command: &Command) -> String {
    command.get_program().display().to_string()
}

/// Builds all tests and the programs that they start.
pub(crate) fn build_tests() -> Result<()> {
    run(&mut script("build"))
}

/// The hash of the commit that is checked out.
pub(crate) fn head() -> Result<String> {
    stdout_of(&mut git(&["rev-parse", "HEAD"]))
}

/// Git, in the root of the repository.
pub(crate) fn git(arguments: &[&str]) -> Command {
    let mut git = command("git");
    git.current_dir(top()).args(arguments);
    git
}

/// Whether the work tree is that of a commit, in the files that these pathspecs select. A commit
/// that this clone does not have counts as different.
pub(crate) fn is_unchanged_since(commit: &str, paths: &[impl AsRef<OsStr>]) -> Result<bool> {
    let mut diff = git(&["diff", "--quiet", commit, "--"]);
    let is_same = diff.args(paths).stderr(Stdio::null()).status()?.success();
    let mut others = git(&["ls-files", "--others", "--exclude-standard", "--"]);
    Ok(is_same && stdout_of(others.args(paths))?.is_empty())
}

/// Writes the files of a commit to a new directory, and downloads its libraries. The files get the
/// present time, so that cargo takes nothing that it has built before for theirs.
pub(crate) fn unpack(commit: &str, tree: &Path) -> Result<()> {
    let archive = tree.with_extension("tar");
    fs::create_dir(tree)?;
    run(git(&["archive", commit, "--output"]).arg(&archive))?;
    run(command("tar").current_dir(tree).arg("-xmf").arg(&archive))?;
    run(cargo(&["fetch", "--quiet"]).current_dir(tree))
}

/// Fails unless this process may make network namespaces.
pub(crate) fn need_root() -> Result<()> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "this task makes network namespaces, so it needs root"
    );
    Ok(())
}

/// Values as they are spelt on the command line.
pub(crate) fn names(values: &[impl ValueEnum]) -> Vec<String> {
    let values = values.iter().filter_map(ValueEnum::to_possible_value);
    values.map(|value| value.get_name().to_owned()).collect()
}
