//! Synchronous netlink requests.

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage,
    NetlinkPayload, NetlinkSerializable,
};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    route::{RouteMessage, RouteProtocol},
};
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};
use std::{io, marker::PhantomData, os::fd::AsFd};
use zeroize::Zeroizing;

/// Reply timeout in milliseconds. The kernel replies during the sending call, so this only bounds a
/// fault.
const TIMEOUT_MS: u16 = 2_000;

/// A netlink socket, bound and connected to the kernel, in the network namespace of the thread that
/// calls.
pub(crate) fn open(protocol: isize) -> io::Result<Socket> {
    let mut socket = Socket::new(protocol)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    Ok(socket)
}

/// Opens a non-blocking socket subscribed to these multicast groups, in the calling thread's
/// network namespace.
///
/// # Errors
/// If the kernel returns an error.
pub fn listen(protocol: isize, groups: &[u32]) -> io::Result<Socket> {
    let mut socket = Socket::new(protocol)?;
    socket.bind(&SocketAddr::new(0, 0))?;
    for group in groups {
        socket.add_membership(*group)?;
    }
    socket.set_non_blocking(true)?;
    Ok(socket)
}

/// Waits until the kernel has answered something.
pub(crate) fn wait_readable(socket: &Socket) -> io::Result<()> {
    use nix::poll::{PollFd, PollFlags, poll};
    let mut fds = [PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
    if poll(&mut fds, TIMEOUT_MS)? == 0 {
        return Err(io::Error::from(io::ErrorKind::TimedOut));
    }
    Ok(())
}

/// Returns a socket's port, which appears in notifications of the changes it makes.
pub(crate) fn port(socket: &Socket) -> io::Result<u32> {
    let mut address = SocketAddr::new(0, 0);
    socket.get_address(&mut address)?;
    Ok(address.port_number())
}

/// A request socket for one netlink family.
pub struct NetlinkClient<M> {
    socket: Socket,
    sequence: u32,
    family: PhantomData<fn() -> M>,
}

/// A socket for links, addresses, routes and rules.
pub type Rtnl = NetlinkClient<RouteNetlinkMessage>;

impl Rtnl {
    /// Opens a socket in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn open() -> io::Result<Self> {
        Self::open_for(NETLINK_ROUTE)
    }

    /// Passes the routes of both families and all tables to `each`, or only those of one protocol.
    /// A routing daemon may have installed a million, so they are never collected.
    pub(crate) fn each_route(
        &mut self,
        protocol: Option<RouteProtocol>,
        mut each: impl FnMut(&RouteMessage),
    ) -> io::Result<()> {
        // With strict checking the kernel filters by protocol itself (Linux 4.20).
        let _ = self.socket.set_netlink_get_strict_chk(true);
        let families = [AddressFamily::Inet, AddressFamily::Inet6];
        let listed = families.into_iter().try_for_each(|family| {
            let mut question = RouteMessage::default();
            question.header.address_family = family;
            question.header.protocol = protocol.unwrap_or(RouteProtocol::Unspec);
            let question = RouteNetlinkMessage::GetRoute(question);
            self.send(question, NLM_F_REQUEST | NLM_F_DUMP, |_| {})?;
            self.each_answer(|answer| {
                if let RouteNetlinkMessage::NewRoute(route) = answer
                    && route.header.address_family == family
                    && protocol.is_none_or(|wanted| wanted == route.header.protocol)
                {
                    each(&route);
                }
            })
        });
        let _ = self.socket.set_netlink_get_strict_chk(false);
        listed
    }
}

impl<M: NetlinkSerializable + NetlinkDeserializable> NetlinkClient<M> {
    /// Opens a socket for the given netlink protocol in the calling thread's network namespace.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn open_for(protocol: isize) -> io::Result<Self> {
        Ok(Self {
            socket: open(protocol)?,
            sequence: 0,
            family: PhantomData,
        })
    }

    /// Returns the socket's port, which appears in notifications of the changes it makes. Zero if
    /// unknown.
    pub fn port(&self) -> u32 {
        port(&self.socket).unwrap_or(0)
    }

    /// Sends a request and waits for its acknowledgement.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn request(&mut self, message: M, flags: u16) -> io::Result<()> {
        self.request_with(message, flags, |_| {})
    }

    /// Sends a request and waits for its acknowledgement. Passes the message to `back`, so that its
    /// secrets can be wiped.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn request_with(
        &mut self,
        message: M,
        flags: u16,
        back: impl FnOnce(&mut M),
    ) -> io::Result<()> {
        self.send(message, NLM_F_REQUEST | NLM_F_ACK | flags, back)?;
        self.answers().map(|_| ())
    }

    /// Queries a single object.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn get(&mut self, message: M) -> io::Result<Option<M>> {
        self.send(message, NLM_F_REQUEST | NLM_F_ACK, |_| {})?;
        self.answers().map(|answers| answers.into_iter().next())
    }

    /// Requests a dump.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn dump(&mut self, message: M) -> io::Result<Vec<M>> {
        self.send(message, NLM_F_REQUEST | NLM_F_DUMP, |_| {})?;
        self.answers()
    }

    fn send(&mut self, message: M, flags: u16, back: impl FnOnce(&mut M)) -> io::Result<()> {
        self.sequence = self.sequence.wrapping_add(1);
        let header = NetlinkHeader::default();
        let mut message = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(message));
        message.header.flags = flags;
        message.header.sequence_number = self.sequence;
        message.finalize();
        // The message may contain keys.
        let mut bytes = Zeroizing::new(vec![0; message.buffer_len()]);
        message.serialize(&mut bytes);
        if let NetlinkPayload::InnerMessage(message) = &mut message.payload {
            back(message);
        }
        self.socket.send(&bytes, 0).map(|_| ())
    }

    fn answers(&mut self) -> io::Result<Vec<M>> {
        let mut collected = Vec::new();
        self.each_answer(|answer| collected.push(answer))?;
        Ok(collected)
    }

    /// Passes on the replies to the last request until it ends or fails. Skips late replies to
    /// earlier requests.
    fn each_answer(&mut self, mut each: impl FnMut(M)) -> io::Result<()> {
        loop {
            wait_readable(&self.socket)?;
            let (datagram, _) = self.socket.recv_from_full()?;
            let datagram = Zeroizing::new(datagram);
            let mut rest = &datagram[..];
            while rest.len() >= 16 {
                let message = NetlinkMessage::<M>::deserialize(rest)
                    .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.to_string()))?;
                let len = (message.header.length as usize).next_multiple_of(4);
                rest = rest.get(len.max(16)..).unwrap_or(&[]);
                if message.header.sequence_number != self.sequence {
                    continue;
                }
                match message.payload {
                    NetlinkPayload::Done(_) => return Ok(()),
                    NetlinkPayload::Error(e) if e.code.is_none() => return Ok(()),
                    NetlinkPayload::Error(e) => return Err(e.to_io()),
                    NetlinkPayload::InnerMessage(m) => each(m),
                    _ => {}
                }
            }
        }
    }
}
