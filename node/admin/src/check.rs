//! Host checks of `evergate check`: whether a member could run on this host.

use crate::host;
use evergate_cluster::KeyRing;
use evergate_config::{ClusterConfig, Config, MemberTable, PlaneKind};
use evergate_member::{ports, reload};
use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr, UdpSocket},
    path::Path,
};

/// Lists the problems and routing changes to expect if the member ran on this host.
pub fn check_host(config: &Config, member: &MemberTable) -> Vec<String> {
    let (policy, plane) = (&config.policy, &config.dataplane);
    let mut found = ports::taken(&[member.ike_port, member.nat_port]);
    if let Err(error) = KeyRing::from_file(&member.key_file) {
        found.push(error.to_string());
    }
    if let Some(cluster) = &config.cluster {
        found.extend(credentials(cluster, &member.name));
    }
    if plane.kind == PlaneKind::Userspace && !Path::new("/dev/net/tun").exists() {
        found.push("there is no /dev/net/tun: the kernel lacks the module tun".to_owned());
    }
    let (members, way) = (members(config), (&plane.tun[..], plane.route_table));
    found.extend(host::reached_otherwise(policy, &members, way));
    let peers: Vec<(IpAddr, IpAddr)> = host::peers(policy, source).into_iter().collect();
    let mut picture = host::look(policy, &plane.tun, &peers, &members);
    picture.heed_priority(plane.route_table);
    let judged = host::judge(&picture, policy, &plane.tun).into_iter();
    found.extend(judged.map(|finding| finding.text));
    found
}

/// Returns the members' IP addresses, skipping host names.
fn members(config: &Config) -> BTreeSet<IpAddr> {
    let cluster = config.cluster.iter();
    let named = cluster.flat_map(|c| c.members.iter().map(|m| &m.address).chain(&c.join));
    let addresses = named.filter_map(|at| at.parse().ok());
    addresses.map(|at: SocketAddr| at.ip()).collect()
}

/// Returns the source address this host uses for a destination.
fn source(to: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(("0.0.0.0", 0)).ok()?;
    socket.connect((to, 500)).ok()?;
    socket.local_addr().ok().map(|at| at.ip())
}

/// Checks the member's credential files and returns the problem, if any.
fn credentials(cluster: &ClusterConfig, name: &str) -> Option<String> {
    let credentials = match reload::credentials(cluster) {
        Ok(credentials) => credentials,
        Err(error) => return Some(format!("{error:#}")),
    };
    let wrong = credentials.check(name).err()?;
    Some(format!(
        "{} cannot be used: {wrong}",
        cluster.cert.display()
    ))
}
