//! The host's networks and ports, from which the addresses of a new member are chosen.

use anyhow::{Context, bail, ensure};
use evergate_host::{ports, probe_address, reachable_addresses};
use ipnet::IpNet;
use std::{
    fmt,
    net::{AddrParseError, IpAddr, SocketAddr, TcpListener},
};

/// The port for the traffic between members, unless another is given.
pub(super) const CLUSTER_PORT: u16 = 4510;

/// The UDP ports of IKE.
pub(super) const IKE_PORTS: [u16; 2] = [500, 4500];

/// How the names of interfaces begin that lead only to tunnels, containers or virtual machines.
const INTERNAL_INTERFACES: [&str; 6] = ["evergate", "docker", "br-", "podman", "cni", "virbr"];

/// Parses an address with or without a port.
pub(super) fn endpoint(text: &str) -> Result<SocketAddr, AddrParseError> {
    let without_port = |_| Ok(SocketAddr::new(text.parse()?, CLUSTER_PORT));
    text.parse().or_else(without_port)
}

/// Parses an address. A prefix length is accepted, though that of the host's network counts.
pub(super) fn address(text: &str) -> Result<IpAddr, AddrParseError> {
    text.parse()
        .map(|net: IpNet| net.addr())
        .or_else(|_| text.parse())
}

/// Whether an address is not routed on the Internet (RFC 1918, RFC 4193).
pub(super) fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

/// The host's addresses that other hosts can reach, with their interfaces.
pub(super) struct Networks(Vec<(String, IpNet)>);

impl Networks {
    pub(super) fn of_host() -> anyhow::Result<Self> {
        let all = reachable_addresses().context("cannot list the host's addresses")?;
        Ok(Self(all))
    }

    pub(super) fn has(&self, address: IpAddr) -> bool {
        self.0.iter().any(|(_, net)| net.addr() == address)
    }

    /// The first private IPv4 address. An IPv6 address may be a temporary one.
    pub(super) fn private_address(&self) -> Option<IpAddr> {
        let mut addresses = self.external().map(|net| net.addr());
        addresses.find(|address| address.is_ipv4() && is_private(*address))
    }

    /// The addresses in IPv4 networks that have room for further members.
    pub(super) fn in_shared_networks(&self) -> impl Iterator<Item = IpAddr> {
        let wide = self
            .external()
            .filter(|net| net.addr().is_ipv4() && net.prefix_len() < 30);
        wide.map(|net| net.addr())
    }

    fn external(&self) -> impl Iterator<Item = IpNet> {
        let is_internal = |name: &str| INTERNAL_INTERFACES.iter().any(|i| name.starts_with(*i));
        let external = self.0.iter().filter(move |(name, _)| !is_internal(name));
        external.map(|(_, net)| *net)
    }

    /// Whether two addresses of this host are on the same interface.
    pub(super) fn share_a_link(&self, one: IpAddr, other: IpAddr) -> bool {
        let link = |address| {
            self.0
                .iter()
                .find(|(_, net)| net.addr() == address)
                .map(|(name, _)| name)
        };
        link(one) == link(other)
    }

    /// This host's address in the network of another address, if it has one.
    pub(super) fn own_beside(&self, address: IpAddr) -> Option<IpAddr> {
        self.beside(address).ok().map(|(_, own)| own.addr())
    }

    /// Another address of this host in the same network, with its interface.
    pub(super) fn beside(&self, address: IpAddr) -> anyhow::Result<&(String, IpNet)> {
        let others = self.0.iter().filter(|(_, net)| net.addr() != address);
        let containing = others.filter(|(_, net)| net.contains(&address));
        containing.max_by_key(|(_, net)| net.prefix_len()).with_context(|| {
            format!(
                "this host needs an address of its own in the network of {address}, which moves between members. It has {self}"
            )
        })
    }

    /// Gives a virtual gateway's address the prefix length of its network.
    pub(super) fn place(&self, address: IpAddr) -> anyhow::Result<IpNet> {
        let own = self.beside(address)?.1;
        let is_reserved = own.max_prefix_len() - own.prefix_len() > 1
            && [own.network(), own.broadcast()].contains(&address);
        ensure!(
            !is_reserved,
            "{address} is the first or last address of {}, expected that of a host",
            own.trunc()
        );
        Ok(IpNet::new(address, own.prefix_len())?)
    }

    /// Checks that no other host has this address.
    pub(super) fn check_free(&self, address: IpNet) -> anyhow::Result<()> {
        let interface = &self.beside(address.addr())?.0;
        ensure!(
            probe_address(address)? != Some(true),
            "another host on {interface} has {}: choose an address that is free. If a cluster has it, run `evergate ctl member invite` there, and `evergate join` here",
            address.addr()
        );
        Ok(())
    }
}

impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = self
            .0
            .iter()
            .map(|(interface, net)| format!("{net} on {interface}"));
        match each.collect::<Vec<_>>().join(", ") {
            all if all.is_empty() => f.write_str("no address"),
            all => f.write_str(&all),
        }
    }
}

/// Checks that no other IKE daemon runs. Starting the service would stop that daemon.
pub(super) fn check_ike_ports() -> anyhow::Result<()> {
    if let Some(taken) = ports::taken(&IKE_PORTS).first() {
        bail!(
            "{taken}. Nothing was changed. Stop and disable that service, as by `systemctl disable --now strongswan`; `evergate import` translates its configuration"
        );
    }
    Ok(())
}

/// Checks that the member can listen for other members there.
pub(super) fn check_listen(listen: SocketAddr) -> anyhow::Result<()> {
    let is_reachable = !listen.ip().is_unspecified() && !listen.ip().is_loopback();
    ensure!(
        is_reachable && listen.port() != 0,
        "other members cannot connect to {listen}: give --listen with one of this host's addresses"
    );
    let bound = TcpListener::bind(listen).map(drop);
    bound.with_context(|| format!("cannot listen for other members on {listen}, see --listen"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateways_address_needs_a_network_in_which_the_host_has_another() {
        let own = [
            ("wan", "192.0.2.11/24"),
            ("lan", "10.0.0.11/8"),
            ("dmz", "10.1.0.11/16"),
        ];
        let networks = Networks(
            own.map(|(name, net)| (name.into(), net.parse().unwrap()))
                .into(),
        );
        let place = |text| {
            let placed = networks.place(address(text).unwrap());
            placed.map_or_else(|error| error.to_string(), |net| net.to_string())
        };
        assert_eq!(networks.private_address(), address("10.0.0.11").ok());
        assert_eq!(place("192.0.2.2"), "192.0.2.2/24");
        assert_eq!(place("10.1.0.1/24"), "10.1.0.1/16");
        assert!(place("192.0.2.255").contains("last address of 192.0.2.0/24"));
        for alone in ["192.0.2.11", "2001:db8::2"] {
            assert!(place(alone).contains("It has 192.0.2.11/24 on wan, "));
        }
    }
}
