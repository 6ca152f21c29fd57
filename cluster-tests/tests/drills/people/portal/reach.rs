//! What a client reaches through its tunnel, as shown by TCP connections.

use super::ctl;
use anyhow::ensure;
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::lab::Lab;
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::{Result, millis, patience, secs};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

/// A service that the first rule of each drill allows.
pub(crate) const WIKI: &str = "10.10.2.10:8001";

/// The destination of that rule.
pub(super) const TO_WIKI: &str = "to=10.10.2.10[tcp/8001]";

/// Another port of that host.
pub(crate) const DATABASE: &str = "10.10.2.10:8002";

/// The port of the pool's DNS server.
pub(super) const RESOLVER: &str = "10.10.2.53:53";

/// The time within which a change applies to open tunnels.
pub(crate) const AT_ONCE: Duration = secs(2);

/// A client on a host of the lab.
#[derive(Clone, Copy)]
pub(crate) struct Reach<'a>(pub(crate) &'a Lab, pub(crate) &'a str);

impl Reach<'_> {
    /// Whether a connection comes about within this time. A server listens meanwhile.
    fn connects(self, to: &str, within: Duration) -> Result<bool> {
        let Self(lab, client) = self;
        let to = to.parse::<SocketAddr>()?;
        let _server = lab.on("host", || match TcpListener::bind(to) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => Ok(None),
            bound => Ok(Some(bound?)),
        })?;
        let within = within * patience();
        lab.on(client, || {
            Ok(TcpStream::connect_timeout(&to, within).is_ok())
        })
    }

    /// Checks a destination that no rule has ever allowed. No delay excuses reaching it.
    pub(super) fn never(self, to: &str) -> Result<()> {
        let is_reached = self.connects(to, millis(400))?;
        Invariant::Rights.kept(!is_reached, format_args!("{to} is reached"))
    }

    /// Checks now that the client reaches the first destinations and none of the second.
    pub(crate) fn only(self, open: &[&str], closed: &[&str]) -> Result<()> {
        for to in closed {
            ensure!(!self.connects(to, millis(400))?, "{to} is reached");
        }
        for to in open {
            ensure!(self.connects(to, secs(5))?, "{to} is not reached");
        }
        Ok(())
    }

    /// Waits until a destination is reached, and returns the time that this took.
    pub(super) fn opens(self, to: &str, within: Duration) -> Result<Duration> {
        self.becomes(to, true, within)
    }

    /// Waits until a destination is not reached, and returns the time until the first attempt that
    /// failed.
    pub(crate) fn closes(self, to: &str, within: Duration) -> Result<Duration> {
        self.becomes(to, false, within)
    }

    /// This does not use `until`, whose pauses grow too long for a measurement.
    fn becomes(self, to: &str, is_open: bool, within: Duration) -> Result<Duration> {
        let began = Instant::now();
        loop {
            let asked = began.elapsed();
            if self.connects(to, millis(300))? == is_open {
                // Less than a millisecond means that the first attempt has shown the change.
                return Ok(asked - Duration::from_nanos((asked.subsec_nanos() % 1_000_000).into()));
            }
            let state = if is_open { "not reached" } else { "reached" };
            ensure!(
                asked < within * patience(),
                "{to} is still {state} after {asked:?}"
            );
            std::thread::sleep(millis(20));
        }
    }

    /// As [`Self::only`], and `ctl access explain` must say the same about this user.
    pub(super) fn as_explained(
        self,
        (member, user): (&Member, &str),
        open: &[&str],
        closed: &[&str],
    ) -> Result<()> {
        self.only(open, closed)?;
        for (word, destinations) in [("allowed", open), ("denied", closed)] {
            for to in destinations {
                let said = ctl(member, &format!("access explain {user} {to}"))?;
                ensure!(said.starts_with(word), "{to} is {word}, but: {said}");
            }
        }
        Ok(())
    }
}
