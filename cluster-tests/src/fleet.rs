//! Three members that redirect by load, and many peers that know only the first gateway's address.
//!
//! The peers are connections of one strongSwan 6.1, each with its own identity and selectors. The
//! usual connection of `peer1` is there too, for traffic.

use crate::cluster::{Gateway, MEMBERS, Pace, Plan, active, configure, wire};
use crate::connection::Connection;
use crate::lab::{Family, Lab, inside};
use crate::member::Member;
use crate::strongswan::{Esp, StrongSwan};
use crate::{Result, secs, until};
use anyhow::Context;
use serde_json::Value;
use std::collections::BTreeSet;

/// The members and their peers.
#[derive(Debug)]
pub struct Fleet {
    /// The process of all peers.
    pub charon: StrongSwan,
    /// The members. A killed member keeps its index.
    pub members: Vec<Member>,
    /// The hosts.
    pub lab: Lab,
    peers: BTreeSet<u16>,
}

impl Fleet {
    /// Starts a cluster without peers, and waits until its gateways are spread.
    pub fn start(gateways: usize) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        wire(&mut lab, MEMBERS)?;
        let mut all = Connection {
            local: "192.0.2.0/24".into(),
            remote_id: "*.test".into(),
            redirect: "load",
            // All come from one address.
            limits: "cookie_threshold = 0\ncookie_threshold_ip = 0\nblock_threshold = 0".into(),
            ..usual().mirrored()
        };
        all.local_ts.push("10.20.0.0/16".into());
        let plan = Plan {
            hosts: MEMBERS,
            forming: MEMBERS,
            pace: Pace::Patient,
        };
        let gateways = Gateway::several(gateways);
        let mut members = configure(&lab, plan, &gateways, &all, |_| None)?;
        for member in &mut members {
            member.spawn(&[])?;
        }
        let charon = StrongSwan::start(&lab, "peer1", Esp::Plain, &[usual()])?;
        until(secs(30), "every member has a gateway", || {
            let owners = gateways.iter().map(|g| active(&mut members, &g.name));
            Ok(owners.collect::<Result<BTreeSet<_>>>()?.len() == MEMBERS)
        })?;
        Ok(Self {
            charon,
            members,
            lab,
            peers: BTreeSet::new(),
        })
    }

    /// Lets these peers connect, all at once.
    pub fn connect(&mut self, peers: impl IntoIterator<Item = u16>) -> Result<()> {
        self.peers.extend(peers);
        self.reload()
    }

    /// Lets the numbered peers of a member leave.
    pub fn disconnect_from(&mut self, member: usize) -> Result<()> {
        let sas: Vec<Value> = serde_json::from_str(&self.members[member].ctl(&["sas", "--json"])?)?;
        let own = sas
            .iter()
            .filter(|sa| sa["member"] == format!("m{}", member + 1));
        let ids: BTreeSet<&str> = own.filter_map(|sa| sa["remote_id"].as_str()).collect();
        self.peers
            .retain(|n| !ids.contains(&*numbered(*n).local_id));
        self.reload()
    }

    /// The number of peers that have been told to connect, and not to leave.
    #[must_use]
    pub fn numbered_peers(&self) -> usize {
        self.peers.len()
    }

    /// The IKE SAs of each member, according to `ctl members` on one of them.
    pub fn spread(&self, through: usize) -> Result<Vec<u32>> {
        let all: Vec<Value> =
            serde_json::from_str(&self.members[through].ctl(&["members", "--json"])?)?;
        let sas = |m: &Value| Ok(m["ike_sas"].as_u64().context("ike_sas")?.try_into()?);
        all.iter().map(sas).collect()
    }

    /// The redirects that the peers have followed.
    pub fn redirects(&self) -> Result<usize> {
        self.charon.logged("redirected to ")
    }

    fn reload(&self) -> Result<()> {
        let all = self.peers.iter().copied().map(numbered).chain([usual()]);
        self.charon.load(&all.collect::<Vec<_>>())
    }
}

/// The largest deviation from the mean, as a fraction of it.
#[must_use]
pub fn unevenness(counts: &[u32]) -> f64 {
    let counts = counts.iter().copied().map(f64::from);
    let (sum, n) = counts
        .clone()
        .fold((0.0, 0.0), |(sum, n), count| (sum + count, n + 1.0));
    counts
        .map(|count| (count * n / sum - 1.0).abs())
        .fold(0.0, f64::max)
}

fn usual() -> Connection {
    Connection::peer(1, Family::V4)
}

fn numbered(n: u16) -> Connection {
    let [high, low] = n.to_be_bytes();
    Connection {
        name: format!("n{n}"),
        local_id: format!("n{n}.test"),
        local_ts: vec![format!("{}/32", inside(1)[0])],
        remote_ts: vec![format!("10.20.{high}.{low}/32")],
        starts: true,
        ..usual()
    }
}
