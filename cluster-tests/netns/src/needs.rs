//! What a test needs of its machine, and leaving it out where that is missing.

use std::{
    env,
    fs::File,
    io::{self, Write},
    process::Command,
    thread,
};

/// If this variable is set, a test that cannot run fails. `cluster-tests/run` sets it.
pub const LEAVE_NOTHING_OUT: &str = "EVERGATE_LEAVE_NOTHING_OUT";

/// Something that a machine with only Rust and a C compiler may lack.
#[derive(Clone, Copy, Debug)]
pub enum Need {
    /// The right to make network namespaces, and TUN devices in them.
    Namespaces,
    /// A program on the path.
    Program(&'static str),
}

impl Need {
    fn is_met(self) -> bool {
        match self {
            Self::Namespaces => {
                let tun = File::options().read(true).write(true).open("/dev/net/tun");
                let entered = unshare().args(["--mount", "true"]).output();
                tun.is_ok() && entered.is_ok_and(|output| output.status.success())
            }
            Self::Program(name) => env::split_paths(&path()).any(|dir| dir.join(name).exists()),
        }
    }

    fn in_words(self) -> String {
        match self {
            Self::Namespaces => "/dev/net/tun, and root or user namespaces".to_owned(),
            Self::Program(name) => format!("the program {name}"),
        }
    }
}

/// Whether the calling test must return at once, because it cannot run here. If so, this says which
/// test is left out and why. Call it from the thread of the test.
///
/// # Panics
/// If a need is not met, and [`LEAVE_NOTHING_OUT`] is set.
pub fn is_left_out(needs: &[Need]) -> bool {
    let Some(missing) = needs.iter().find(|need| !need.is_met()) else {
        return false;
    };
    let why = format!("{} needs {}", test_name(), missing.in_words());
    assert!(env::var_os(LEAVE_NOTHING_OUT).is_none(), "{why}");
    // The harness would hide what `eprintln!` prints in a test that passes.
    let line = format!("LEFT OUT: {why}\n");
    io::stderr().write_all(line.as_bytes()).expect("write");
    true
}

pub(crate) fn test_name() -> String {
    let test = thread::current();
    let name = test.name().expect("the thread has the name of its test");
    name.to_owned()
}

/// An ordinary user's path lacks programs such as nft.
fn path() -> String {
    env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin"
}

/// The command that runs its arguments as root of a new network namespace.
pub(crate) fn unshare() -> Command {
    let mut unshare = Command::new("unshare");
    if !nix::unistd::geteuid().is_root() {
        unshare.args(["--user", "--map-root-user"]);
    }
    unshare.arg("--net").env("PATH", path());
    unshare
}
