//! Reverse path filtering (RFC 3704 §2.2, §2.4) beside protected prefixes. The kernel looks up the
//! route back to a packet's source without a mark. If a protected prefix contains a peer, the
//! lookup finds the tunnel device, and a strict filter drops the peer's IKE and ESP packets.

use crate::{HostError, RouteLookup, forwarding::set_ipv4, refused, rtnl::Rtnl};
use netlink_packet_route::link::InetDevConf;
use nix::net::if_::if_nametoindex;
use std::{collections::BTreeSet, fs, net::IpAddr};

const STRICT: i32 = 1;
const LOOSE: i32 = 2;

/// Makes the filter loose on the links by which packets with `mark` leave for these peers, where it
/// is strict. Returns the names of those links.
///
/// # Errors
/// If the kernel refuses.
pub fn loosen_filters(peers: &[IpAddr], mark: u32) -> Result<Vec<String>, HostError> {
    let filter = |link: &str| {
        let value = fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{link}/rp_filter"));
        value.ok().and_then(|v| v.trim().parse::<i32>().ok())
    };
    let loosen = || {
        let mut routes = RouteLookup::open()?;
        let links = peers
            .iter()
            .filter_map(|peer| routes.marked_device(None, *peer, mark));
        let mut links = Vec::from_iter(BTreeSet::from_iter(links));
        // The larger of the two values counts.
        links.retain(|link| link != "lo" && filter("all").max(filter(link)) == Some(STRICT));
        let mut settings = InetDevConf::default();
        settings.rp_filter = LOOSE;
        for link in &links {
            set_ipv4(&mut Rtnl::open()?, if_nametoindex(&link[..])?, settings)?;
        }
        Ok(links)
    };
    loosen().map_err(|e| refused("loosen the reverse path filter", e))
}
