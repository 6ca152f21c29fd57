//! The host services that RADIUS needs.

use futures::future::BoxFuture;
use socket2::{Domain, Socket, Type};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};
use tokio::net::UdpSocket;

/// The receive buffer that a socket asks for, in bytes: 256 answers may arrive at once.
const RECEIVE_BUFFER: usize = 1 << 20;

/// The host's resolver.
pub trait Network: Send + Sync {
    /// Resolves a host name.
    fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>>;
}

/// The address that stands for all of one family.
pub(crate) fn any(ipv6: bool) -> IpAddr {
    match ipv6 {
        true => Ipv6Addr::UNSPECIFIED.into(),
        false => Ipv4Addr::UNSPECIFIED.into(),
    }
}

/// The address to send from to a server: the first of these that has its family and that this host
/// has now. If none has its family, the routes choose.
pub(crate) fn source_for(server: IpAddr, configured: &[IpAddr]) -> io::Result<IpAddr> {
    let mut of_family = configured
        .iter()
        .copied()
        .filter(|source| source.is_ipv4() == server.is_ipv4())
        .peekable();
    if of_family.peek().is_none() {
        return Ok(any(server.is_ipv6()));
    }
    let missing = || io::Error::other("this host has none of source_addrs");
    of_family
        .find(|source| is_local(*source))
        .ok_or_else(missing)
}

/// Whether this host has an address.
pub fn is_local(address: IpAddr) -> bool {
    std::net::UdpSocket::bind((address, 0)).is_ok()
}

/// Opens a UDP socket. Port 0 is any.
pub(crate) fn bind(at: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(at), Type::DGRAM, None)?;
    if at.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    socket.bind(&at.into())?;
    UdpSocket::from_std(socket.into())
}
