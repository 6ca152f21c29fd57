//! Network namespaces for unit tests.

use nix::sched::{CloneFlags, unshare};

/// Runs a test in its own network namespace. Skips it without root.
pub(crate) fn in_namespace(test: impl FnOnce() + Send + 'static) {
    let tested = std::thread::spawn(move || match unshare(CloneFlags::CLONE_NEWNET) {
        Ok(()) => test(),
        Err(error) => eprintln!("skipped: no network namespace: {error}"),
    });
    tested.join().expect("it holds");
}
