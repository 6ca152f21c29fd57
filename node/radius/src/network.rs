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

/// The host's resolver, and its say in how packets are routed.
pub trait Network: Send + Sync {
    /// Sets options on a new socket, before it is bound.
    fn prepare(&self, socket: &Socket);

    /// Resolves a host name.
    fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>>;
}

/// Opens a socket on all addresses of one family. Port 0 is any.
pub(crate) fn bind(network: &dyn Network, ipv6: bool, port: u16) -> io::Result<UdpSocket> {
    let any = match ipv6 {
        true => SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)),
        false => SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)),
    };
    let socket = Socket::new(Domain::for_address(any), Type::DGRAM, None)?;
    if ipv6 {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    network.prepare(&socket);
    socket.bind(&any.into())?;
    UdpSocket::from_std(socket.into())
}
