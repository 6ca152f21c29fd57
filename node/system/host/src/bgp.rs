//! The TCP connections of a routing daemon's BGP sessions, and how to end them at either end.

use crate::{checksum, rtnl::NetlinkClient};
use netlink_packet_core::{NetlinkDeserializable, NetlinkHeader, NetlinkSerializable};
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    io,
    net::{IpAddr, SocketAddr},
};

const PORT: u16 = 179;
const TCP: u8 = 6;

/// Message types, address families and the state mask of `sock_diag(7)`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
const INET: u8 = 2;
const INET6: u8 = 10;
const ESTABLISHED: u32 = 1 << 1;

/// A `struct inet_diag_sockid`.
type SocketId = [u8; 48];

/// An established connection of this host from or to the port of BGP.
#[derive(Clone, Copy, Debug)]
pub struct BgpSocket {
    /// This host's end.
    pub local: SocketAddr,
    /// The neighbour's end.
    pub remote: SocketAddr,
    family: u8,
    id: SocketId,
}

impl BgpSocket {
    /// Parses a `struct inet_diag_msg`.
    fn parse(message: &[u8]) -> Option<Self> {
        let family = *message.first()?;
        let id: SocketId = message.get(4..52)?.try_into().ok()?;
        let end = |port: usize, at: usize| {
            let address = match family {
                INET => IpAddr::from(*id[at..].first_chunk::<4>()?),
                _ => IpAddr::from(*id[at..].first_chunk::<16>()?),
            };
            let port = u16::from_be_bytes([id[port], id[port + 1]]);
            Some(SocketAddr::new(address.to_canonical(), port))
        };
        let local = end(0, 4)?;
        let remote = end(2, 20)?;
        (local.port() == PORT || remote.port() == PORT).then_some(Self {
            local,
            remote,
            family,
            id,
        })
    }
}

/// Lists and aborts the BGP connections of other processes.
pub struct BgpSockets(NetlinkClient<Diag>);

impl BgpSockets {
    /// Opens a socket in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If the kernel lacks `CONFIG_SOCK_DIAG`.
    pub fn open() -> io::Result<Self> {
        NetlinkClient::open_for(NETLINK_SOCK_DIAG).map(Self)
    }

    /// The established connections.
    ///
    /// # Errors
    /// If the kernel lacks `CONFIG_INET_DIAG`.
    pub fn list(&mut self) -> io::Result<Vec<BgpSocket>> {
        let mut found = Vec::new();
        for family in [INET, INET6] {
            let question = Diag::request(SOCK_DIAG_BY_FAMILY, family, &[0; 48]);
            let answers = self.0.dump(question)?;
            found.extend(answers.iter().filter_map(|a| BgpSocket::parse(&a.payload)));
        }
        Ok(found)
    }

    /// Aborts a connection, as `ss --kill` does. Its daemon sees a failure of TCP, which unlike an
    /// expired hold timer is not held against the neighbour.
    ///
    /// # Errors
    /// If the kernel lacks `CONFIG_INET_DIAG_DESTROY`. A connection that is gone is no error.
    pub fn abort(&mut self, socket: &BgpSocket) -> io::Result<()> {
        let request = Diag::request(SOCK_DESTROY, socket.family, &socket.id);
        match self.0.request(request, 0) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            aborted => aborted,
        }
    }
}

/// Makes a neighbour reset a connection that another host had with it from the address `local`,
/// which this host has too.
///
/// Only a reset with the exact sequence number counts, and that number is not known here. So this
/// sends a SYN through `device`. The neighbour answers with a challenge ACK (RFC 5961 §4.2), and
/// this host's kernel, which has no such connection, with the reset (RFC 9293 §3.5.1). A neighbour
/// that expects TCP-MD5 or TCP-AO ignores the SYN.
///
/// # Errors
/// If the process lacks `CAP_NET_RAW`, or the device or the address is missing.
pub fn provoke_reset(device: &str, local: SocketAddr, remote: SocketAddr) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(local), Type::RAW, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    socket.bind_device(Some(device.as_bytes()))?;
    socket.bind(&SocketAddr::new(local.ip(), 0).into())?;
    let to = SocketAddr::new(remote.ip(), 0);
    socket.send_to(&syn(local, remote), &to.into()).map(drop)
}

fn syn(from: SocketAddr, to: SocketAddr) -> [u8; 20] {
    let octets = |end: SocketAddr| match end.ip() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let mut segment = [0_u8; 20];
    segment[..2].copy_from_slice(&from.port().to_be_bytes());
    segment[2..4].copy_from_slice(&to.port().to_be_bytes());
    // Five words of header, and the flag.
    segment[12..14].copy_from_slice(&[0x50, 0x02]);
    let sum = checksum::of(&[&octets(from), &octets(to), &segment], u32::from(TCP) + 20);
    segment[16..18].copy_from_slice(&sum.to_be_bytes());
    segment
}

/// A message of `sock_diag(7)`.
struct Diag {
    kind: u16,
    payload: Vec<u8>,
}

impl Diag {
    /// A `struct inet_diag_req_v2`.
    fn request(kind: u16, family: u8, id: &SocketId) -> Self {
        let mut payload = vec![family, TCP, 0, 0];
        payload.extend(ESTABLISHED.to_ne_bytes());
        payload.extend(id);
        Self { kind, payload }
    }
}

impl NetlinkSerializable for Diag {
    fn message_type(&self) -> u16 {
        self.kind
    }

    fn buffer_len(&self) -> usize {
        self.payload.len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        buffer[..self.payload.len()].copy_from_slice(&self.payload);
    }
}

impl NetlinkDeserializable for Diag {
    type Error = !;

    fn deserialize(header: &NetlinkHeader, payload: &[u8]) -> Result<Self, !> {
        Ok(Self {
            kind: header.message_type,
            payload: payload.to_vec(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_netns::{Host, wire};
    use std::{
        io::Read,
        net::{TcpListener, TcpStream},
        time::Duration,
    };

    #[test]
    fn a_connection_that_one_end_has_lost_is_reset_at_the_other() {
        evergate_netns::privileged(|| {
            for (ours, theirs, length) in [("10.0.0.2", "10.0.0.1", 24), ("fd00::2", "fd00::1", 64)]
            {
                let near = Host::new();
                let far = Host::new();
                wire(&near, "near", &far, "far");
                near.address(&format!("{ours}/{length}"), "near");
                far.address(&format!("{theirs}/{length}"), "far");
                let remote = SocketAddr::new(theirs.parse().unwrap(), PORT);
                let listener = far.run(move || TcpListener::bind(remote).unwrap());
                let mut own = near.run(move || TcpStream::connect(remote).unwrap());
                let (mut other, local) = listener.accept().unwrap();

                // The reset that the abort sends must not arrive.
                near.ip(&format!("route add blackhole {theirs}"));
                near.run(move || {
                    let mut sockets = BgpSockets::open().unwrap();
                    let found = sockets.list().unwrap();
                    let ends: Vec<_> = found.iter().map(|s| (s.local, s.remote)).collect();
                    assert_eq!(ends, [(local, remote)]);
                    sockets.abort(&found[0]).unwrap();
                    sockets.abort(&found[0]).unwrap();
                });
                let aborted = own.read(&mut [0]).unwrap_err();
                assert_eq!(aborted.kind(), io::ErrorKind::ConnectionAborted);
                near.ip(&format!("route del blackhole {theirs}"));
                assert!(other.take_error().unwrap().is_none());

                near.run(move || provoke_reset("near", local, remote).unwrap());
                other
                    .set_read_timeout(Some(Duration::from_secs(10)))
                    .unwrap();
                let reset = other.read(&mut [0]).unwrap_err();
                assert_eq!(reset.kind(), io::ErrorKind::ConnectionReset);
            }
        });
    }
}
