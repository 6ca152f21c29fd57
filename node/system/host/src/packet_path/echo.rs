//! An echo request that ends at the far gateway of a tunnel.

use super::{Packet, packet::cookie};
use socket2::{Domain, Socket, Type};
use std::{
    io::{self, Read},
    net::{IpAddr, SocketAddr},
};

/// The ICMP messages among which the answer is looked for.
const MOST_MESSAGES: usize = 256;

/// An echo request with a hop limit of 1. The gateway that decrypts it cannot forward it, and may
/// answer with Time Exceeded (RFC 792, RFC 4443 §3.3), or with a reply if the address is its own.
pub struct Echo {
    socket: Socket,
    identifier: [u8; 2],
}

impl Echo {
    /// Sends the request from an address of this host, padded to `size` bytes with its IP header.
    ///
    /// # Errors
    /// If the host lacks that address or a route, or its firewall drops the request.
    pub fn send(from: IpAddr, to: IpAddr, size: usize) -> io::Result<Self> {
        let cookie = cookie();
        let identifier = [cookie[0], cookie[1]];
        let (protocol, header_len) = if to.is_ipv4() { (1, 20) } else { (58, 40) };
        let to = SocketAddr::new(to, 0);
        let socket = Socket::new(
            Domain::for_address(to),
            Type::RAW.nonblocking(),
            Some(i32::from(protocol).into()),
        )?;
        socket.bind(&SocketAddr::new(from, 0).into())?;
        match to {
            SocketAddr::V4(_) => socket.set_ttl_v4(1)?,
            SocketAddr::V6(_) => socket.set_unicast_hops_v6(1)?,
        }
        let packet = Packet::first((from, u16::from_be_bytes(identifier)).into(), to, protocol);
        let mut bytes = packet.bytes(&cookie);
        // Zeros change no checksum of ICMP, and the kernel computes that of ICMPv6.
        bytes.resize(size.max(bytes.len()), 0);
        socket.send_to(&bytes[header_len..], &to.into())?;
        Ok(Self { socket, identifier })
    }

    /// Whether a reply, or an error about the request, has arrived.
    pub fn is_answered(mut self) -> bool {
        let mut buffer = [0; 128];
        for _ in 0..MOST_MESSAGES {
            let Ok(len) = self.socket.read(&mut buffer) else {
                break;
            };
            // The socket gives the IP header of IPv4 only. An error quotes the request's.
            let at = match buffer[..len] {
                [0x45, ..] if buffer[20] == 0 => 20 + 4,
                [0x45, ..] => 20 + 8 + 20 + 4,
                [129, ..] => 4,
                _ => 8 + 40 + 4,
            };
            if buffer[..len].get(at..at + 2) == Some(&self.identifier) {
                return true;
            }
        }
        false
    }
}
