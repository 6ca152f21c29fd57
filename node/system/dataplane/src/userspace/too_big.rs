//! ICMP errors that report a smaller path MTU (RFC 1191, RFC 8201).
//!
//! Such an error can arrive at any member, because routers hash it by its own source. Only the
//! kernel of the sender can use it, so it is relayed, and the owner sends it to itself.

use super::context::PlaneContext;
use crate::{PlaneEvent, counters::EventRateLimit};
use socket2::{Domain, Protocol, SockAddr, SockFilter, Socket, Type};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    os::fd::{AsFd, OwnedFd},
    time::Instant,
};

/// The length of an ICMP header, which the quoted packet follows.
const HEADER: usize = 8;

/// No ICMP error is longer (RFC 4443 §2.4).
const LONGEST: usize = 1280;

/// Errors that are read at a time, so that a flood cannot starve the other sockets.
const AT_ONCE: usize = 16;

/// A raw socket for each family that the host has. `UdpSocket` serves as a safe interface to any
/// datagram socket.
pub(crate) struct TooBigSockets(Vec<(bool, UdpSocket)>);

impl TooBigSockets {
    pub(crate) fn open(mark: u32) -> io::Result<Self> {
        let mut sockets = Vec::new();
        for (is_ipv4, domain, protocol) in [
            (true, Domain::IPV4, Protocol::ICMPV4),
            (false, Domain::IPV6, Protocol::ICMPV6),
        ] {
            let socket = match Socket::new(domain, Type::RAW, Some(protocol)) {
                Err(e) if e.raw_os_error() == Some(libc::EAFNOSUPPORT) => continue,
                socket => socket?,
            };
            socket.attach_filter(&filter(is_ipv4))?;
            socket.set_mark(mark)?;
            socket.set_nonblocking(true)?;
            sockets.push((is_ipv4, OwnedFd::from(socket).into()));
        }
        Ok(Self(sockets))
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = &dyn AsFd> {
        self.0.iter().map(|(_, socket)| socket as &dyn AsFd)
    }

    /// Reports the errors that have arrived from the network.
    pub(crate) fn read(&self, shared: &PlaneContext, limit: &mut EventRateLimit, now: Instant) {
        let mut buffer = [0; LONGEST];
        for (is_ipv4, socket) in &self.0 {
            for _ in 0..AT_ONCE {
                let Ok((len, from)) = socket.recv_from(&mut buffer) else {
                    break;
                };
                // Raw IPv4 sockets deliver the IP header too.
                let start = usize::from(*is_ipv4) * usize::from(buffer[0] & 0x0f) * 4;
                let message = buffer.get(start..len).unwrap_or_default();
                // An error from the quoted source is one that this host has sent to itself.
                if let Some((local, remote)) = quoted_addresses(*is_ipv4, message)
                    && local != from.ip()
                    && limit.admit((local, remote), now)
                {
                    // Advisory: the next large packet causes another error.
                    let message = message.to_vec();
                    let _ = shared.events.emit(PlaneEvent::TooBig { local, message });
                }
            }
        }
    }

    /// Gives an error about a packet from one of this host's addresses to the kernel.
    pub(crate) fn inject(&self, local: IpAddr, message: &[u8]) -> io::Result<()> {
        let quoted = quoted_addresses(local.is_ipv4(), message).map(|(source, _)| source);
        let mut sockets = self
            .0
            .iter()
            .filter(|(is_ipv4, _)| *is_ipv4 == local.is_ipv4());
        let Some((_, socket)) = sockets.next().filter(|_| quoted == Some(local)) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let to = SockAddr::from(SocketAddr::new(local, 0));
        socket2::SockRef::from(socket)
            .send_to(message, &to)
            .map(drop)
    }
}

/// The type and code of "fragmentation needed" or "packet too big".
fn kind(is_ipv4: bool) -> [u8; 2] {
    if is_ipv4 { [3, 4] } else { [2, 0] }
}

/// A socket filter that passes only these errors.
fn filter(is_ipv4: bool) -> [SockFilter; 5] {
    let op = |what: u32, skip, k| SockFilter::new(u16::try_from(what).unwrap_or(0), 0, skip, k);
    let start = match is_ipv4 {
        true => libc::BPF_B | libc::BPF_MSH,
        false => libc::BPF_IMM,
    };
    let kind = u16::from_be_bytes(kind(is_ipv4)).into();
    [
        op(libc::BPF_LDX | start, 0, 0),
        op(libc::BPF_LD | libc::BPF_H | libc::BPF_IND, 0, 0),
        op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, kind),
        op(libc::BPF_RET | libc::BPF_K, 0, u32::MAX),
        op(libc::BPF_RET | libc::BPF_K, 0, 0),
    ]
}

/// The source and destination of the packet that such an error quotes.
fn quoted_addresses(is_ipv4: bool, message: &[u8]) -> Option<(IpAddr, IpAddr)> {
    let quoted = message
        .get(HEADER..)
        .filter(|_| message.starts_with(&kind(is_ipv4)))?;
    let v4 = |at| Some(Ipv4Addr::from(*quoted.get(at..)?.first_chunk::<4>()?).into());
    let v6 = |at| Some(Ipv6Addr::from(*quoted.get(at..)?.first_chunk::<16>()?).into());
    match is_ipv4 {
        true => v4(12).zip(v4(16)),
        false => v6(8).zip(v6(24)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_error_of_the_right_kind_names_addresses() {
        let mut error = [&[3, 4][..], &[0; 18], &[192, 0, 2, 2, 192, 0, 2, 1]].concat();
        let ends = ([192, 0, 2, 2].into(), [192, 0, 2, 1].into());
        assert_eq!(quoted_addresses(true, &error), Some(ends));
        assert!((0..error.len()).all(|len| quoted_addresses(true, &error[..len]).is_none()));
        assert_eq!(quoted_addresses(false, &error), None);
        error[1] = 3;
        assert_eq!(quoted_addresses(true, &error), None);
    }
}
