//! The harness of the drills: hosts in network namespaces, real gateways and
//! peers, numbered traffic, faults on the wire, and a checker over everything
//! that crossed the segment between them.
//!
//! A drill builds a [`lab::Lab`], starts a member ([`member::Member`]) and
//! peers ([`strongswan::StrongSwan`], or a second member), runs traffic
//! ([`flow::Flow`]) and ends with the verdict of the [`capture::Capture`] over
//! the wire. [`duo::Duo`] is the usual pair, put together.
//!
//! A drill is a function with the attribute `#[drill]`, which declares its [`class`].
//!
//! Nothing leaves the namespaces: there is no uplink and no default route, so
//! traffic between protected hosts can only arrive through a tunnel.

pub mod account;
pub mod bad_changes;
pub mod bgp;
pub mod browser;
pub mod calendar;
pub mod capture;
pub mod class;
pub mod cluster;
pub mod collector;
pub mod connection;
pub mod console;
pub mod crowd;
pub mod death;
pub mod decrypt;
pub mod drops;
pub mod duo;
pub mod eap;
pub mod earlier;
pub mod ecmp;
pub mod fencer;
pub mod fleet;
pub mod flow;
pub mod freeradius;
pub mod frozen;
pub mod hook;
pub mod host_firewall;
pub mod hosts;
pub mod inner;
pub mod knot;
pub mod kubernetes;
pub mod lab;
pub mod libreswan;
pub mod log;
pub mod logins;
pub mod member;
pub mod ocsp;
pub mod oidc;
pub mod outage;
pub mod overload;
pub mod pages;
pub mod pebble;
pub mod pings;
pub mod pki;
pub mod portal;
pub mod process;
pub mod prometheus;
pub mod raw;
pub mod remote;
pub mod resisting;
pub mod sa;
pub mod secrets;
pub mod strongswan;
pub mod suite;
pub mod wire;

pub use evergate_observer::{checker, packet, streams};
pub use evergate_testkit::{invariant, verdict::Verdict};

use std::time::{Duration, Instant};

/// The result of every step of the harness.
pub type Result<T> = anyhow::Result<T>;

/// The environment variable that scales a drill's timeouts ([`patience`]).
pub const PATIENCE: &str = "EVERGATE_PATIENCE";

/// The timeout multiplier relative to an idle, reasonably fast machine. It is fixed in
/// `cargo xtask guest`, where CPUs are emulated, and read from [`PATIENCE`] elsewhere.
#[must_use]
pub fn patience() -> u32 {
    if std::path::Path::new("/run/guest/machine").exists() {
        return EMULATED;
    }
    let said = std::env::var(PATIENCE).ok().and_then(|n| n.parse().ok());
    said.unwrap_or(1)
}

/// [`patience`] on emulated CPUs.
pub(crate) const EMULATED: u32 = 8;

/// Retries an interrupted call. A call with a timeout can be interrupted even without a signal
/// handler.
///
/// # Errors
/// Any other error from the call.
pub fn uninterrupted<T>(mut call: impl FnMut() -> std::io::Result<T>) -> std::io::Result<T> {
    loop {
        match call() {
            Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Polls `condition` until it holds, and fails with `what` after `timeout`, or [`patience`] times
/// that.
pub fn until(
    timeout: Duration,
    what: &str,
    mut condition: impl FnMut() -> Result<bool>,
) -> Result<()> {
    let timeout = timeout * patience();
    let started = Instant::now();
    let end = started + timeout;
    loop {
        let asked = Instant::now();
        let outcome = condition();
        if matches!(outcome, Ok(true)) {
            return Ok(());
        }
        if Instant::now() >= end {
            let text = format!("not within {timeout:?}: {what}");
            return Err(match outcome {
                Err(error) => error.context(text),
                Ok(_) => anyhow::anyhow!(text),
            });
        }
        // Polling puts load on the target and often spawns a process, so poll less often when it is
        // slow.
        let pause = asked.elapsed() * 4;
        // A condition that has taken seconds is not worth asking for fifty times a second.
        let pause = pause.max((started.elapsed() / 10).min(millis(300)));
        std::thread::sleep(pause.clamp(millis(20), secs(1) * patience()));
    }
}

/// Seconds, for short.
#[must_use]
pub const fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Milliseconds, for short.
#[must_use]
pub const fn millis(n: u64) -> Duration {
    Duration::from_millis(n)
}
