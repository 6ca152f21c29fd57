//! Answers DHCPINFORM in tunnels. Windows does not derive routes from traffic selectors, and
//! requests them by DHCPINFORM instead.
//!
//! The socket is a raw one on the tunnel device. It occupies no port, so a DHCP server may run on
//! the same host, and it can answer from any address that the peer's selectors admit.

use super::receiver;
use crate::gateways::Gateways;
use anyhow::Context;
use evergate_aaa::dhcp::inform::{Inform, Parameters};
use evergate_catalog::log;
use evergate_ike::{
    policy::{Policy, PoolClient, common_networks},
    record::Record,
};
use evergate_model::rights::DHCP_SERVER_PORT;
use evergate_model::selector::TrafficSelector;
use ipnet::{IpNet, Ipv4Net};
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};
use tokio::net::UdpSocket;

const UDP: u8 = 17;

/// Answers until the future is dropped, or the socket fails.
pub(super) async fn run(gateways: &Gateways, tun: &str) -> anyhow::Result<!> {
    let socket = open(tun).context("cannot open a raw socket on the tunnel device")?;
    let mut packet = vec![0; 1500];
    loop {
        let len = socket.recv(&mut packet).await?;
        if let Some((client, answer)) = answer(gateways, &packet[..len])
            && let Err(e) = socket.send_to(&answer, (client, 0)).await
        {
            log!(DhcpInformFailed, %client, "cannot answer DHCPINFORM: {e}");
        }
    }
}

/// Opens the socket, whose datagrams are whole IP packets.
fn open(tun: &str) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    socket.set_header_included_v4(true)?;
    socket.bind_device(Some(tun.as_bytes()))?;
    socket.bind(&SocketAddr::from((Ipv4Addr::BROADCAST, 0)).into())?;
    UdpSocket::from_std(socket.into())
}

fn answer(gateways: &Gateways, packet: &[u8]) -> Option<(Ipv4Addr, Vec<u8>)> {
    let inform = Inform::parse(packet)?;
    let record = receiver(gateways, inform.client.into())?;
    let parts = &gateways.parts;
    let own = parts.local.addresses.load();
    let parameters = parameters(&parts.policy.load(), &record, inform.client, &own)?;
    Some((inform.client, inform.acknowledge(&parameters)))
}

/// Returns the parameters for a peer, if its pool has `dhcp_inform`. `own` are this host's
/// addresses.
fn parameters(
    policy: &Policy,
    record: &Record,
    address: Ipv4Addr,
    own: &[IpAddr],
) -> Option<Parameters> {
    let client = PoolClient::of(policy, record)?;
    let pool = client
        .home_of(address.into())
        .filter(|pool| pool.dhcp_inform)?;
    let selectors = record.children().iter().flat_map(|child| &child.local_ts);
    let is_unicast = |ts: &&TrafficSelector| ts.start.is_ipv4() && ts.start != Ipv4Addr::BROADCAST;
    let selectors: Vec<&TrafficSelector> = selectors.filter(is_unicast).collect();
    let mut routes = of_ipv4(pool.subnets.iter().copied());
    let carried = Vec::from_iter(selectors.iter().flat_map(|ts| ts.networks()));
    if client.connection.has_routes_by_rules() {
        routes = of_ipv4(common_networks(&pool.subnets, &carried).into_iter());
    }
    if routes.is_empty() {
        routes = of_ipv4(carried.iter().copied());
    }
    let v4 = |address: IpAddr| match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    };
    // The answer passes the tunnel only if it comes from within the selectors.
    let passes = |a: &IpAddr| {
        selectors
            .iter()
            .any(|ts| ts.matches(*a, UDP, Some(DHCP_SERVER_PORT)))
    };
    let inner = policy
        .gateway(record.gateway)
        .into_iter()
        .flat_map(|g| &g.inner);
    let own = inner.map(IpNet::addr).chain(own.iter().copied());
    let any = routes
        .iter()
        .filter_map(|net| net.hosts().next())
        .map(IpAddr::V4);
    // The peer reaches our outer address outside the tunnel.
    let mut sources = own.filter(|a| *a != record.path.local.ip()).chain(any);
    Some(Parameters {
        server: sources.find(passes).and_then(v4)?,
        routes,
        dns: client.dns(&[pool]).into_iter().filter_map(v4).collect(),
        nbns: pool.nbns.clone(),
        domain: pool.domains.first().cloned(),
    })
}

/// The IPv4 networks among these, aggregated into as few prefixes as possible.
fn of_ipv4(all: impl Iterator<Item = IpNet>) -> Vec<Ipv4Net> {
    let v4 = all.filter_map(|net| match net {
        IpNet::V4(net) => Some(net),
        IpNet::V6(_) => None,
    });
    Ipv4Net::aggregate(&v4.collect())
}
