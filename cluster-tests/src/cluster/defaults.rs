//! A cluster and a peer with default settings, and the metrics that show their faults.

use super::{Gateway, MEMBERS, Pace, Plan, Trio, host};
use crate::connection::Connection;
use crate::lab::Lab;
use crate::prometheus::{scrape, value};
use crate::strongswan::{Esp, StrongSwan};
use crate::{Result, secs, until};
use anyhow::ensure;
use std::ops::RangeBounds;

impl Trio {
    /// Starts strongSwan as it is shipped, and sets up members with default settings that serve
    /// metrics. [`Self::start_members`] follows.
    pub fn with_defaults() -> Result<Self> {
        Self::with_defaults_but("")
    }

    /// The same with these lines in charon's section of strongswan.conf.
    pub fn with_defaults_but(charon: &str) -> Result<Self> {
        let start = |lab: &Lab, connection: &Connection| {
            let (connection, secret) = connection.swanctl();
            let text = format!("connections {{\n{connection}}}\nsecrets {{\n{secret}}}\n");
            StrongSwan::shipped_with(lab, "peer1", Esp::InUdp, &text, charon)
        };
        let plan = Plan {
            hosts: MEMBERS,
            forming: MEMBERS,
            pace: Pace::Usual,
        };
        let plain = |connection: &mut Connection| connection.by_default = true;
        let trio = Self::set_up(plan, &[Gateway::usual()], plain, |_| None, start)?;
        trio.serve_metrics()?;
        Ok(trio)
    }

    /// Has all members serve metrics from their next start on.
    pub fn serve_metrics(&self) -> Result<()> {
        let table = "[telemetry]\nmetrics = '0.0.0.0:9451'\n[cluster]";
        self.members
            .iter()
            .try_for_each(|member| member.reconfigure("[cluster]", table))
    }

    /// Starts all members with this environment, and waits until the gateway is served.
    pub fn start_members(&mut self, env: &[(&str, &str)]) -> Result<()> {
        self.members.iter_mut().try_for_each(|m| m.spawn(env))?;
        self.all_serve()?;
        self.active(&Gateway::usual().name).map(drop)
    }

    /// Waits until a series of member `n`, named without `evergate_`, has a value in this range.
    pub fn has_metric(&self, n: usize, series: &str, range: impl RangeBounds<f64>) -> Result<()> {
        until(secs(30), "a metric shows it", || {
            let found = value(&scrape(&self.lab, &host(n))?, &format!("evergate_{series}"))?;
            ensure!(range.contains(&found), "{series} is {found}");
            Ok(true)
        })
    }
}
