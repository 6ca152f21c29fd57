//! A cluster with default settings whose members are far apart, or have slow disks.

use super::{MEMBERS, Pace, Trio, host, place};
use crate::duo::C1;
use crate::lab::Family::V4;
use crate::process::{Process, run};
use crate::sa::Endpoint;
use crate::{Result, secs, until};
use anyhow::Context;
use std::{fs, time::Duration};

const G: &str = "g1";

/// The network and the disks of a cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    /// The round-trip time between members.
    pub round_trip: Duration,
    /// Whether that applies to the third member alone, and the first two are side by side.
    pub third_alone: bool,
    /// Whether the third member is an arbiter.
    pub arbiter: bool,
    /// The time that each `fsync` and `fdatasync` of a member takes.
    pub sync: Duration,
}

/// A cluster under such conditions.
#[derive(Debug)]
pub struct ImpairedCluster {
    /// What delays the connections to each member. Few kernels of test machines have netem.
    relays: Vec<Process>,
    /// The members and their peer.
    pub trio: Trio,
}

impl Conditions {
    /// The longest gap after the death of a host that is promised.
    #[must_use]
    pub fn longest_gap(&self) -> Duration {
        Pace::Usual.longest_gap() + (self.round_trip + self.sync) * 10
    }

    /// Starts a cluster, which has these conditions from the beginning.
    pub fn start(&self) -> Result<ImpairedCluster> {
        let mut trio = Trio::with_defaults()?;
        if self.arbiter {
            trio.make_arbiter(true)?;
        }
        let mut relays = Vec::new();
        for n in (0..MEMBERS).filter(|_| !self.round_trip.is_zero()) {
            relays.push(self.relay(&trio, n)?);
        }
        let library = self.library(&trio)?;
        for member in &mut trio.members {
            member.spawn(&[("LD_PRELOAD", &library)])?;
        }
        until(
            secs(60) + self.sync * 120,
            "all members have started",
            || {
                let mut members = trio.members.iter().filter(|m| !m.is_arbiter());
                members
                    .try_for_each(|m| m.status().map(drop))
                    .map(|()| true)
            },
        )?;
        // A distant founder may find the cluster formed, and then joins it as a learner.
        until(secs(60) + self.sync * 120, "all members vote", || {
            let leader = trio.leader()?;
            for name in ["m1", "m2", "m3"] {
                let member = trio.member(leader, name)?;
                anyhow::ensure!(member["acknowledged_ms"].is_u64(), "{member}");
            }
            trio.has_voters(leader, &["m1", "m2", "m3"]).map(|()| true)
        })?;
        trio.active(G)?;
        Ok(ImpairedCluster { relays, trio })
    }

    /// Moves member `n` to the next port, and delays what arrives at its own.
    fn relay(&self, trio: &Trio, n: usize) -> Result<Process> {
        let address = |n: usize| format!("10.77.0.{}", 11 + n);
        let listen = |port: u16| format!("listen = \"{}:{port}\"", address(n));
        trio.members[n].reconfigure(&listen(4510), &listen(4511))?;
        let far = (0..MEMBERS).filter(|other| !self.third_alone || n.max(*other) == 2);
        let one_way = self.round_trip.as_secs_f64() / 2.0;
        let delays: Vec<_> = far.map(|m| format!("{}={one_way}", address(m))).collect();
        let namespace = trio.lab.namespace(&host(n));
        let own = address(n);
        let mut command = vec!["ip", "netns", "exec", &namespace, "python3", "-c"];
        command.extend([include_str!("distance.py"), &own, "4510"]);
        command.extend(delays.iter().map(String::as_str));
        let log = trio.lab.dir().join(format!("distance{n}.log"));
        Process::start(&command, &[], &log)
    }

    /// Compiles the library that slows the disks, and returns its path, for `LD_PRELOAD`. The disk
    /// of a member hangs while the file exists that its variable `SYNC_HANGS` names.
    pub fn library(&self, trio: &Trio) -> Result<String> {
        let source = trio.lab.dir().join("slow_sync.c");
        fs::write(&source, include_str!("slow_sync.c"))?;
        let source = source.to_str().context("path")?;
        let library = format!("{source}.so");
        let time = format!("-DSYNC_MS={}", self.sync.as_millis());
        run(&["cc", "-shared", "-fPIC", &time, "-o", &library, source])?;
        Ok(library)
    }
}

impl ImpairedCluster {
    /// Sets a tunnel up, lets the host of its owner die, and returns the gap in its traffic. The
    /// owner is the leader unless that is the third member alone, whose help is needed then.
    ///
    /// # Errors
    /// If the tunnel does not go on with the same SAs, or cannot be rekeyed afterwards.
    pub fn gap_after_death(mut self, conditions: &Conditions) -> Result<Duration> {
        let trio = &mut self.trio;
        let leader = trio.leader()?;
        let owner = match conditions.third_alone && leader == 2 {
            true => trio.move_to(leader, G, 0).map(|()| 0)?,
            false => place(&mut trio.members, G, true)?,
        };
        let up = trio.up(G)?;
        let flow = trio.traffic(V4, 10)?;
        flow.runs(20, secs(10))?;
        trio.cut(owner, true)?;
        trio.members[owner].kill9()?;
        flow.runs(100, secs(60))?;
        let report = flow.stop();
        trio.keeps(G, &up)?;
        trio.peer.rekey_child(C1)?;
        trio.agree_on(G, 1, |now| now.child != up.child)?;
        drop(self.relays);
        self.trio.finish()?;
        Ok(report.forth.longest_outage.max(report.back.longest_outage))
    }
}
