//! The words in which scenarios are written.

mod api;
mod cluster;
mod member;
mod tests;

pub(crate) use anyhow::Result;
pub(crate) use api::{Caller, refused};
pub(crate) use cluster::{Cluster, Cut};
pub(crate) use evergate_cluster_tests::{millis, secs};
pub(crate) use evergate_simulation::directed::{Setup, heal, now, pass};
pub(crate) use member::Member;

use anyhow::{Context, ensure};
use evergate_cluster_tests::log::is_readable;
use evergate_simulation::directed;
use std::time::Duration;

/// The gateway of the peer.
pub(crate) const G: &str = "g1";

/// The longest gap in the traffic that a takeover may cause with the default timers.
pub(crate) const TAKEOVER: Duration = secs(1);

/// The interval at which a condition is checked.
const POLL: Duration = millis(50);

/// Plays a story with these hosts. Call it once, as the whole body of a `#[test]`.
pub(crate) fn scenario(setup: Setup, story: impl Fn(&Cluster) -> Result<()>) -> Result<()> {
    play(setup, &story).map(drop)
}

/// Plays a story, and returns a line with the digest of the run.
fn play(setup: Setup, story: &dyn Fn(&Cluster) -> Result<()>) -> Result<String> {
    directed::run(&setup, api::serve, &|members, peer| {
        let cluster = Cluster {
            setup,
            members: members.into_iter().map(Member).collect(),
            peer: Member(peer),
        };
        story(&cluster)?;
        let mut members = cluster.members.iter();
        members.try_for_each(|member| is_readable(&member.log()))
    })
}

/// Lets time pass until `check` succeeds, and returns its result.
///
/// # Errors
/// The last error of `check`, if it does not succeed within the limit.
pub(crate) fn until<T>(
    limit: Duration,
    what: &str,
    mut check: impl FnMut() -> Result<T>,
) -> Result<T> {
    let end = now() + limit;
    loop {
        let checked = check();
        if checked.is_ok() || now() > end {
            return checked.with_context(|| format!("not within {limit:?}: {what}"));
        }
        pass(POLL);
    }
}

/// A measurement of the traffic in the peer's tunnel.
pub(crate) struct Traffic(directed::Traffic);

impl Traffic {
    /// Begins a measurement, and waits until packets arrive.
    pub(crate) fn start() -> Result<Self> {
        let traffic = Self(directed::Traffic::measure());
        traffic.runs(50)?;
        Ok(traffic)
    }

    /// Waits until this many more packets have arrived in each direction.
    pub(crate) fn runs(&self, more: usize) -> Result<()> {
        let wanted = self.0.arrived() + more;
        until(secs(10), "traffic arrives both ways", || {
            ensure!(self.0.arrived() >= wanted);
            Ok(())
        })
    }

    /// Ends the measurement, and fails if a packet was lost.
    pub(crate) fn lost_nothing(self) -> Result<()> {
        let report = self.0.stop();
        ensure!(report.lost == 0, "packets were lost: {report:?}");
        Ok(())
    }

    /// Ends the measurement, and fails if either direction has paused for this long.
    pub(crate) fn paused_less_than(self, limit: Duration) -> Result<()> {
        let report = self.0.stop();
        ensure!(report.longest_gap < limit, "a long gap: {report:?}");
        Ok(())
    }
}
