//! Network namespaces for the tests of single crates.
//!
//! The tests need no root: [`privileged`] gives them a user namespace. Where the kernel refuses
//! that, or a program is missing, they are [left out](is_left_out). Every function here panics on
//! an error, which fails the test that called it.

mod hosts;
mod needs;

pub use hosts::{Capture, Host, PATIENCE, wire};
pub use needs::{LEAVE_NOTHING_OUT, Need, is_left_out};

use nix::sched::{CloneFlags, unshare};
use std::{env, panic::resume_unwind, thread};

/// Runs the body of a test with the right to make network namespaces. Call it from the thread of
/// the test.
///
/// Without root, the test is started again in a new process as root of a user namespace, because a
/// process with several threads cannot enter one.
pub fn privileged(body: impl FnOnce()) {
    if is_left_out(&[Need::Namespaces, Need::Program("ip"), Need::Program("nft")]) {
        return;
    }
    if nix::unistd::geteuid().is_root() {
        return body();
    }
    let name = needs::test_name();
    let output = needs::unshare()
        .arg(env::current_exe().expect("the test program has a path"))
        .args([&name, "--exact", "--include-ignored", "--nocapture"])
        .output()
        .expect("unshare of util-linux is installed");
    let printed = String::from_utf8_lossy(&output.stdout);
    eprint!("{printed}{}", String::from_utf8_lossy(&output.stderr));
    // A name that selects no test would also give the status 0.
    assert!(
        output.status.success() && printed.contains(" 1 passed;"),
        "{name} has failed in a user namespace"
    );
}

/// Runs the body of a test in an empty network namespace, as [`privileged`] does.
pub fn in_namespace(body: impl FnOnce() + Send + 'static) {
    privileged(|| {
        let inside = thread::spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).expect("make a network namespace");
            body();
        });
        inside.join().unwrap_or_else(|panic| resume_unwind(panic));
    });
}
