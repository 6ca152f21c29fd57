//! Two clusters that are each other's peer.

use super::{Gateway, MEMBERS, Pace, Plan, active, host, setup::configure_from, wire};
use crate::Result;
use crate::capture::Capture;
use crate::connection::Connection;
use crate::lab::{Family, Lab};
use crate::member::Member;

/// The inner address of the second cluster's gateway.
const FAR_INNER: &str = "10.10.1.254";

/// The usual cluster in front of `host`, and a second one in front of `peer1`.
#[derive(Debug)]
pub struct TwoSites {
    /// The members of both clusters. Each has one gateway, `g1`.
    pub sites: [Vec<Member>; 2],
    /// Everything on the wire.
    pub capture: Capture,
    /// The hosts.
    pub lab: Lab,
}

impl TwoSites {
    /// Starts both, and waits until they serve. `change` is for the second cluster's connection.
    pub fn start(change: impl Fn(&mut Connection)) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        wire(&mut lab, 2 * MEMBERS)?;
        wire_far_network(&lab)?;
        let mut far = Connection::peer(1, Family::V4);
        far.local = Family::V4.outer(30);
        change(&mut far);
        let far_gateway = Gateway {
            outer: vec![format!("{}/24", far.local)],
            inner: vec![format!("{FAR_INNER}/24")],
            ..Gateway::usual()
        };
        let plan = Plan {
            hosts: MEMBERS,
            forming: MEMBERS,
            pace: Pace::Patient,
        };
        let mut sites = [
            configure_from(&lab, 0, plan, &[Gateway::usual()], &far.mirrored(), |_| {
                None
            })?,
            configure_from(&lab, MEMBERS, plan, &[far_gateway], &far, |_| None)?,
        ];
        let capture = Capture::start(&lab)?;
        for member in sites.iter_mut().flatten() {
            member.spawn(&[])?;
        }
        for site in &mut sites {
            active(site, "g1")?;
        }
        Ok(Self {
            sites,
            capture,
            lab,
        })
    }
}

/// Moves the second cluster's inner interfaces to a switch of their own, with `peer1`.
fn wire_far_network(lab: &Lab) -> Result<()> {
    lab.ip("gw", "link add far up type bridge")?;
    for n in MEMBERS..2 * MEMBERS {
        lab.ip("gw", &format!("link set ip{n} master far"))?;
        lab.ip(&host(n), "addr flush dev in0")?;
        lab.ip(&host(n), &format!("addr add 10.10.1.{}/24 dev in0", 11 + n))?;
    }
    let behind = lab.namespace("peer1");
    lab.ip(
        "gw",
        &format!("link add behind type veth peer name in0 netns {behind}"),
    )?;
    lab.ip("gw", "link set behind master far up")?;
    lab.ip("peer1", "addr add 10.10.1.2/24 dev in0")?;
    lab.ip("peer1", "link set in0 up")?;
    lab.ip("peer1", &format!("route add 10.10.2.0/24 via {FAR_INNER}"))
}
