//! Port 67 of one address, also on a host whose own DHCP server has bound that port.

use evergate_model::rights::DHCP_SERVER_PORT;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};
use tokio::net::UdpSocket;

const UDP_HEADER: usize = 8;

/// Classic BPF that passes the IPv4 packets for port 67. The address may get all ESP in UDP too.
const ONLY_DHCP: [SockFilter; 5] = [
    SockFilter::new(0xb1, 0, 0, 0), // ldxb 4*([0]&0xf)
    SockFilter::new(0x48, 0, 0, 2), // ldh [x+2]
    SockFilter::new(0x15, 0, 1, DHCP_SERVER_PORT as u32), // jeq
    SockFilter::new(0x06, 0, 0, u32::MAX), // ret
    SockFilter::new(0x06, 0, 0, 0), // ret
];

/// A UDP socket, or a raw one if the port is taken. That gets copies of the port's datagrams.
pub(super) struct RelaySocket {
    socket: UdpSocket,
    is_raw: bool,
}

impl RelaySocket {
    pub(super) fn open(address: Ipv4Addr) -> io::Result<Self> {
        let local = SocketAddr::from((address, DHCP_SERVER_PORT)).into();
        let mut socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
        let is_raw = match socket.bind(&local) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => true,
            bound => bound.map(|()| false)?,
        };
        if is_raw {
            socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP))?;
            socket.attach_filter(&ONLY_DHCP)?;
            socket.bind(&local)?;
        }
        // Before the bind, this option would let us take the datagrams of a server that runs.
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.set_broadcast(true)?;
        let socket = UdpSocket::from_std(socket.into())?;
        Ok(Self { socket, is_raw })
    }

    pub(super) async fn send(&self, message: &[u8], server: Ipv4Addr) -> io::Result<()> {
        let mut packet = Vec::new();
        if self.is_raw {
            let length = u16::try_from(UDP_HEADER + message.len()).map_err(io::Error::other)?;
            // The checksum is optional (RFC 768).
            let header = [DHCP_SERVER_PORT, DHCP_SERVER_PORT, length, 0];
            packet.extend(header.into_iter().flat_map(u16::to_be_bytes));
        }
        packet.extend(message);
        let sent = self.socket.send_to(&packet, (server, DHCP_SERVER_PORT));
        sent.await.map(drop)
    }

    /// Receives one message, which is empty if its datagram is too short.
    pub(super) async fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        let end = self.socket.recv(buffer).await?;
        let first = buffer.first().filter(|_| self.is_raw);
        let start = first.map_or(0, |byte| usize::from(byte & 0xf) * 4 + UDP_HEADER);
        Ok(buffer.get(start..end).unwrap_or_default())
    }
}
