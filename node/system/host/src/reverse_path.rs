//! Reverse path filtering (RFC 3704 §2.2, §2.4) beside protected prefixes. The kernel looks up the
//! route back to a packet's source without a mark. If a protected prefix contains a peer, the
//! lookup finds the tunnel device, and a strict filter drops the peer's IKE and ESP packets.

use crate::{HostError, RouteLookup, forwarding::set_ipv4, refused, rtnl::Rtnl};
use evergate_catalog::log;
use netlink_packet_route::link::InetDevConf;
use nix::net::if_::if_nametoindex;
use std::{collections::BTreeSet, fs, net::IpAddr};

const STRICT: i32 = 1;
const LOOSE: i32 = 2;

/// Makes the filter loose on the links by which packets with `mark` leave for these hosts, where it
/// is strict.
pub fn let_in(hosts: &[IpAddr], mark: u32) {
    if hosts.is_empty() {
        return;
    }
    match loosen_filters(hosts, mark) {
        Ok(links) => links.iter().for_each(|link| {
            log!(RpFilterLoosened, link, "set rp_filter of {link} to 2: a remote_ts contains hosts that also send outside the tunnel, whose packets a strict filter would drop");
        }),
        Err(error) => log!(RpFilterFailed, "{error}"),
    }
}

/// Returns the names of the links that were changed.
fn loosen_filters(peers: &[IpAddr], mark: u32) -> Result<Vec<String>, HostError> {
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
