//! Hosts whose links are narrow, or whose kernels filter by the reverse path.

use crate::credentials::openssl::Files;
use anyhow::ensure;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::connection::{Plane, SECRET};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::{Family, Lab, PROTECTED};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use nix::sys::socket::{getsockopt, sockopt::TcpMaxSeg};
use std::net::{TcpListener, TcpStream};

#[drill]
fn a_full_tunnel_comes_up_under_a_strict_filter() -> Result<()> {
    let files = Files::made_by("")?;
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    lab.sysctl(&host, &["net.ipv4.conf.all.rp_filter=1"])?;
    let secret = format!("[secrets.s]\nsecret = '{SECRET}'\n[connections.c]\n");
    let gateway =
        "pools = ['p']\nchildren.all.local_ts = ['0.0.0.0/0']\n[pools.p]\naddrs = '10.99.0.0/24'";
    let _gateway = files.member(&lab, "gw", &format!("{secret}{gateway}"))?;
    let client =
        "remote_addrs = ['192.0.2.2']\nvips = ['0.0.0.0']\nchildren.all.remote_ts = ['0.0.0.0/0']";
    let client = files.member(&lab, &host, &format!("{secret}{client}"))?;
    client.initiate("c", "all")?;
    lab.exec(&host, &["ping", "-c1", "-W10", PROTECTED[0]])?;
    let filter = |link: &str| {
        lab.exec(
            &host,
            &["cat", &format!("/proc/sys/net/ipv4/conf/{link}/rp_filter")],
        )
    };
    assert_eq!([filter("up0")?, filter("all")?], ["2\n", "1\n"]);
    lab.passed();
    Ok(())
}

const OUTER_MTU: u32 = 1300;

/// Whether the segments of the client, and those of the server, fit the link in a connection whose
/// SYN is the first packet of the tunnel.
fn first_connection_fits(plane: Plane) -> Result<[bool; 2]> {
    /// IP, UDP, ESP with its trailer, IP and TCP.
    const HEADERS: u32 = 20 + 8 + 34 + 20 + 20;
    let mut setup = Setup::new(Family::V4);
    (setup.mtu, setup.esp, setup.gateway.plane) = (OUTER_MTU, Esp::InUdp, plane);
    let mut duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    let address = (PROTECTED[0], 9000);
    let listener = duo.lab.on("host", || Ok(TcpListener::bind(address)?))?;
    let client = duo.lab.on("peer1", || Ok(TcpStream::connect(address)?))?;
    let (server, _) = listener.accept()?;
    let sizes = [
        getsockopt(&client, TcpMaxSeg)?,
        getsockopt(&server, TcpMaxSeg)?,
    ];
    duo.lab.passed();
    Ok(sizes.map(|size| size + HEADERS <= OUTER_MTU))
}

#[drill]
fn the_first_tcp_connection_fits_a_narrow_link() -> Result<()> {
    ensure!(first_connection_fits(Plane::Userspace)? == [true; 2]);
    Ok(())
}

#[drill(everything, guest)]
fn the_kernel_clamps_the_mss_too() -> Result<()> {
    ensure!(first_connection_fits(Plane::Kernel)?[0]);
    Ok(())
}
