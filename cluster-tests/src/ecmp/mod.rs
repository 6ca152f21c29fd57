//! Members between two routers that spread packets over them by equal-cost multipath (ECMP).
//!
//! ```text
//! peers 192.0.2.N ── bridge ── peer9, the outer router: 203.0.113.10 via the members
//!                               │ a segment for each member: 198.51.100.0/30, .4/30 ...
//!                              m1, m2, m3 ...
//!                               │ 10.10.2.11 ...
//! host 10.10.2.10 ──────────── gw 10.10.2.9, the inner router: 10.0.0.0/8 via the members
//! ```
//! The routes are static, so a drill decides when the network follows.

mod peers;

pub use peers::WindowsClients;

use crate::capture::Capture;
use crate::cluster::{Gateway, MEMBERS, Pace, Plan, Trio, configure, host, wire};
use crate::connection::Connection;
use crate::lab::{Family, Lab};
use crate::strongswan::{Esp, StrongSwan};
use crate::{Result, secs, until};
use anyhow::Context;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The outer address of every gateway.
pub const ADDRESS: &str = "203.0.113.10";

const OUTER_ROUTER: &str = "peer9";
const INNER_ROUTER: &str = "gw";

/// The route of a host on the internet segment to [`ADDRESS`].
const TO_GATEWAY: &str = "route add 203.0.113.0/24 via 192.0.2.9";

/// The routing table that leads to the first member alone. Those of the others follow.
const FIRST_TABLE: usize = 100;

/// The gateways of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gateways {
    /// Three siblings, `g1` to `g3`, which share [`ADDRESS`].
    Shared,
    /// One routed gateway, `g1`.
    Ordinary,
}

/// The cluster and its routers, which hash by addresses.
#[derive(Debug)]
pub struct Ecmp {
    /// The members, and strongSwan on `peer1`, which has the connection `c1`.
    pub trio: Trio,
    gateways: Vec<Gateway>,
}

impl Ecmp {
    /// Sets up `hosts` members, of which three form the cluster and are the routers' next hops.
    /// `change` is for [`Self::for_all`]. [`Self::start`] follows.
    pub fn unstarted(
        pace: Pace,
        hosts: usize,
        kind: Gateways,
        esp: Esp,
        change: impl FnOnce(&Lab, &mut Connection) -> Result<()>,
    ) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        wire(&mut lab, hosts)?;
        wire_routers(&mut lab, hosts)?;
        lab.ip("peer1", TO_GATEWAY)?;
        let mut served = Self::for_all();
        change(&lab, &mut served)?;
        let count = if kind == Gateways::Shared { MEMBERS } else { 1 };
        let gateways: Vec<Gateway> = (1..=count).map(gateway).collect();
        let plan = Plan {
            hosts,
            forming: MEMBERS,
            pace,
        };
        let trio = Trio {
            members: configure(&lab, plan, &gateways, &served, |_| None)?,
            capture: Capture::start(&lab)?,
            peer: StrongSwan::start(&lab, "peer1", esp, &[Self::peer(1)])?,
            lab,
        };
        trio.serve_metrics()?;
        for gateway in gateways.iter().filter(|_| kind == Gateways::Shared) {
            trio.configure_all(&format!("gateways.{}", gateway.name), "shared = true")?;
        }
        let ecmp = Self { trio, gateways };
        ecmp.route(&[0, 1, 2])?;
        Ok(ecmp)
    }

    /// The connection of peer number `n`, from its view.
    #[must_use]
    pub fn peer(n: u8) -> Connection {
        Connection {
            remote: ADDRESS.into(),
            ..Connection::peer(n, Family::V4)
        }
    }

    /// The members' connection for all peers that have the pre-shared key.
    #[must_use]
    pub fn for_all() -> Connection {
        let networks = [
            "10.10.1.0/24",
            "10.10.3.0/24",
            "10.10.4.0/22",
            "10.128.0.0/9",
        ];
        Connection {
            name: "all".into(),
            remote: "%any".into(),
            remote_id: "*.test".into(),
            remote_ts: networks.map(String::from).into(),
            mobike: true,
            ..Self::peer(1).mirrored()
        }
    }

    /// Starts the first three members, and waits until no member serves two gateways.
    pub fn start(&mut self, env: &[(&str, &str)]) -> Result<()> {
        for member in &mut self.trio.members[..MEMBERS] {
            member.spawn(env)?;
        }
        self.trio.all_serve()?;
        self.gateways_are_spread()
    }

    /// Joins the remaining members, and adds a sibling for each. The routes stay as they are.
    pub fn grow(&mut self) -> Result<()> {
        for n in MEMBERS..self.trio.members.len() {
            let name = format!("m{}", n + 1);
            let address = format!("10.77.0.{}:4510", 11 + n);
            self.trio.join(n, 0, &["add", &name, &address])?;
            until(secs(60), "the new member votes", || {
                let member = self.trio.member(0, &name)?;
                Ok(member["stage"] == "MEMBER_STAGE_UNSPECIFIED" && member["voter"] == true)
            })?;
            self.gateways.push(gateway(n + 1));
        }
        let table = |gateway: &Gateway| {
            let name = &gateway.name;
            format!("[gateways.{name}]\nouter = ['{ADDRESS}/32']\nshared = true\n")
        };
        let path = self.trio.lab.dir().join("gateways.toml");
        std::fs::write(&path, self.gateways.iter().map(table).collect::<String>())?;
        self.trio.members[0].ctl(&["config", "apply", path.to_str().context("path")?])?;
        self.gateways_are_spread()
    }

    fn gateways_are_spread(&mut self) -> Result<()> {
        let Self { trio, gateways } = self;
        until(secs(60), "no member serves two gateways", || {
            let owners = gateways.iter().map(|gateway| trio.active(&gateway.name));
            Ok(owners.collect::<Result<BTreeSet<_>>>()?.len() == gateways.len())
        })
    }

    /// Makes these members the next hops of both routers. Their order decides which flows each
    /// gets, so a rotation gives every flow to another member.
    pub fn route(&self, members: &[usize]) -> Result<()> {
        self.route_outer(members)?;
        self.route_inner("10.0.0.0/8", members)
    }

    /// The same for the outer router alone.
    pub fn route_outer(&self, members: &[usize]) -> Result<()> {
        let hops = members.iter().map(|n| on_segment(*n, 2));
        self.trio.lab.ip(OUTER_ROUTER, &multipath(ADDRESS, hops))
    }

    /// The same for one prefix of the inner router.
    pub fn route_inner(&self, prefix: &str, members: &[usize]) -> Result<()> {
        let hops = members.iter().map(|n| format!("10.10.2.{}", 11 + n));
        self.trio.lab.ip(INNER_ROUTER, &multipath(prefix, hops))
    }

    /// Has the outer router send the packets that match the selector of an `ip rule` to one member.
    /// A later rule takes precedence.
    pub fn pin(&self, selector: &str, member: usize) -> Result<()> {
        let rule = format!("rule add {selector} lookup {}", FIRST_TABLE + member);
        self.trio.lab.ip(OUTER_ROUTER, &rule)
    }

    /// Gives the path from the outer router to `peer1` this MTU.
    pub fn narrow_path(&self, mtu: u16) -> Result<()> {
        let route = format!("route add 192.0.2.1/32 dev up0 mtu lock {mtu}");
        self.trio.lab.ip(OUTER_ROUTER, &route)
    }

    /// The index of the member that serves each established IKE SA, by the peer's identity, as
    /// member `through` knows it.
    pub fn owners(&self, through: usize) -> Result<BTreeMap<String, usize>> {
        let text = self.trio.members[through].ctl(&["sas", "--json"])?;
        let sas: Vec<Value> = serde_json::from_str(&text)?;
        let owner = |sa: &Value| {
            let phase = sa["phase"].as_str()?.to_lowercase();
            let number: usize = sa["member"].as_str()?.strip_prefix('m')?.parse().ok()?;
            let peer = sa["remote_id"].as_str()?.to_owned();
            phase.contains("established").then_some((peer, number - 1))
        };
        Ok(sas.iter().filter_map(owner).collect())
    }

    /// The packets of a kind (`esp`, `ike`, `protected`, `replies`) that these members have relayed
    /// to others since they started.
    pub fn relayed(&self, members: &[usize], kind: &str) -> Result<u64> {
        self.counted(members, &format!("/relaying/sent/{kind}"))
    }

    /// The sum of a counter of these members, by its JSON pointer in `ctl status`.
    pub fn counted(&self, members: &[usize], pointer: &str) -> Result<u64> {
        let count = |n: &usize| -> Result<u64> {
            let status = self.trio.members[*n].status()?;
            Ok(status.pointer(pointer).and_then(Value::as_u64).unwrap_or(0))
        };
        members.iter().map(count).sum()
    }
}

fn gateway(number: usize) -> Gateway {
    Gateway {
        name: format!("g{number}"),
        outer: vec![format!("{ADDRESS}/32")],
        inner: Vec::new(),
    }
}

/// The address of the outer router (1) or of the member (2) on the segment of member `n`.
fn on_segment(n: usize, end: usize) -> String {
    format!("198.51.100.{}", 4 * n + end)
}

fn multipath(prefix: &str, hops: impl Iterator<Item = String>) -> String {
    let hops: Vec<String> = hops.collect();
    format!(
        "route replace {prefix} nexthop via {}",
        hops.join(" nexthop via ")
    )
}

fn wire_routers(lab: &mut Lab, hosts: usize) -> Result<()> {
    lab.add_peer(9)?;
    lab.sysctl(OUTER_ROUTER, &["net.ipv4.ip_forward=1"])?;
    // Cleartext that a member sends by its default route must show in the capture.
    lab.ip(OUTER_ROUTER, "route add 10.0.0.0/8 via 192.0.2.1")?;
    for n in 0..hosts {
        let host = host(n);
        let router = on_segment(n, 1);
        let own = on_segment(n, 2);
        let namespace = lab.namespace(&host);
        let table = FIRST_TABLE + n;
        lab.ip(&host, "link del up0")?;
        lab.ip_batch(
            OUTER_ROUTER,
            &[
                &format!("link add seg{n} up type veth peer name up0 netns {namespace}"),
                &format!("addr add {router}/30 dev seg{n}"),
                &format!("route add {ADDRESS} via {own} table {table}"),
            ],
        )?;
        lab.ip_batch(
            &host,
            &[
                &format!("addr add {own}/30 dev up0"),
                "link set up0 gso_max_segs 1 up",
                &format!("route add default via {router}"),
            ],
        )?;
    }
    // The host and the members are on one link, and the host must keep using the router.
    let no_redirects = [
        "net.ipv4.conf.all.send_redirects=0",
        "net.ipv4.conf.inner.send_redirects=0",
    ];
    lab.sysctl(INNER_ROUTER, &no_redirects)?;
    lab.ip(INNER_ROUTER, "addr add 10.10.2.9/24 dev inner")?;
    lab.ip("host", "route replace 10.0.0.0/8 via 10.10.2.9")
}
