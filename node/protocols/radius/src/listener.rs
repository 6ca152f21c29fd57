//! A socket for requests to any address of this host. A client accepts a response only from the
//! address to which it sent the request, and routing alone may choose another source address.

use crate::{
    network::{any, bind},
    packet::MAX_PACKET,
};
use nix::{
    libc::{in_pktinfo, in6_pktinfo},
    sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg,
        setsockopt, sockopt,
    },
};
use std::{
    io::{self, IoSlice, IoSliceMut},
    net::SocketAddr,
    os::fd::AsRawFd,
};
use tokio::{io::Interest, net::UdpSocket};

/// A UDP port on all addresses of one family.
pub struct Listener(UdpSocket);

/// A datagram that a [`Listener`] has received.
pub struct Datagram {
    /// The datagram's content.
    pub bytes: Vec<u8>,
    /// The datagram's source.
    pub from: SocketAddr,
    to: Destination,
}

enum Destination {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

impl Listener {
    /// Opens the port.
    ///
    /// # Errors
    /// If the port is in use, or the host lacks the address family.
    pub fn bind(ipv6: bool, port: u16) -> io::Result<Self> {
        let socket = bind(SocketAddr::new(any(ipv6), port))?;
        match ipv6 {
            true => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
            false => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
        }
        Ok(Self(socket))
    }

    /// Waits for a datagram.
    ///
    /// # Errors
    /// If the kernel fails.
    pub async fn receive(&self) -> io::Result<Datagram> {
        self.0.async_io(Interest::READABLE, || self.read()).await
    }

    /// Answers a datagram from the address to which it was sent.
    ///
    /// # Errors
    /// If that address has left this host, or the socket's buffer is full.
    pub fn reply(&self, request: &Datagram, response: &[u8]) -> io::Result<()> {
        let source = match &request.to {
            Destination::V4(info) => ControlMessage::Ipv4PacketInfo(info),
            Destination::V6(info) => ControlMessage::Ipv6PacketInfo(info),
        };
        let to = SockaddrStorage::from(request.from);
        let content = IoSlice::new(response);
        let flags = MsgFlags::empty();
        sendmsg(self.0.as_raw_fd(), &[content], &[source], flags, Some(&to))?;
        Ok(())
    }

    fn read(&self) -> io::Result<Datagram> {
        let mut bytes = vec![0; MAX_PACKET];
        let mut control = nix::cmsg_space!(in6_pktinfo);
        let mut buffers = [IoSliceMut::new(&mut bytes)];
        let socket = self.0.as_raw_fd();
        let flags = MsgFlags::empty();
        let message = recvmsg::<SockaddrStorage>(socket, &mut buffers, Some(&mut control), flags)?;
        // Without an interface, the response is routed like any packet.
        let to = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::Ipv4PacketInfo(info) => Some(Destination::V4(in_pktinfo {
                ipi_ifindex: 0,
                ..info
            })),
            ControlMessageOwned::Ipv6PacketInfo(info) => Some(Destination::V6(in6_pktinfo {
                ipi6_ifindex: 0,
                ..info
            })),
            _ => None,
        });
        let from = message.address.and_then(|from| {
            let v4 = from.as_sockaddr_in().map(|a| SocketAddr::from(*a));
            v4.or_else(|| from.as_sockaddr_in6().map(|a| SocketAddr::from(*a)))
        });
        let length = message.bytes;
        let (from, to) = from.zip(to).ok_or(io::ErrorKind::InvalidData)?;
        bytes.truncate(length);
        Ok(Datagram { bytes, from, to })
    }
}
