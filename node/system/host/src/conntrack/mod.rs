//! The kernel's connection tracking, by ctnetlink: reads entries, and writes those of another host.
//!
//! The kernel tracks connections only for firewall and NAT rules, or for [`Tracking`].

mod codec;
mod flow;
mod reader;
mod tracking;

pub use flow::{FlowKey, FlowState, FlowTuple, ProtocolState};
pub use reader::{FlowChange, FlowCount, FlowDump, FlowEvents, FlowNotice, Reading};
pub use tracking::Tracking;

use crate::rtnl;
use netlink_packet_core::{
    NLM_F_CREATE, NLM_F_EXCL, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer, NetlinkMessage,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterProtoFamily, conntrack::ConntrackMessage,
};
use netlink_sys::{Socket, protocols::NETLINK_NETFILTER};
use nix::{
    errno::Errno,
    sys::socket::{MsgFlags, recv},
};
use std::{fs, io, os::fd::AsRawFd};

/// Requests in one datagram. The refusals of all must fit into a socket's default buffer.
const AT_ONCE: usize = 64;

/// A flow to write, with its timeout in seconds.
pub type TimedFlow = (FlowKey, FlowState, u32);

/// Reads `net.netfilter.nf_conntrack_NAME` in the calling thread's network namespace. Returns
/// `None` if the kernel has no connection tracking.
pub fn setting(name: &str) -> Option<u32> {
    let path = format!("/proc/sys/net/netfilter/nf_conntrack_{name}");
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Writes entries, in the network namespace in which it was opened.
///
/// A written TCP entry accepts any sequence number, because the kernel has no way to read or set
/// its windows.
pub struct Conntrack(Socket);

/// A request about a flow, and its flags.
type Request = (FlowKey, ConntrackMessage, u16);

impl Conntrack {
    /// Opens the socket.
    ///
    /// # Errors
    /// If the kernel has no netfilter sockets.
    pub fn open() -> io::Result<Self> {
        rtnl::open(NETLINK_NETFILTER).map(Self)
    }

    /// Returns the port that appears in the notifications of this socket's changes.
    pub fn port(&self) -> u32 {
        rtnl::port(&self.0).unwrap_or(0)
    }

    /// Creates entries with their translations, in place of any that match the same packets. A
    /// translation only takes effect while there is a NAT chain, which may be empty.
    ///
    /// # Errors
    /// The kernel's first refusal. The other entries are created.
    pub fn replace(&mut self, flows: &[TimedFlow]) -> io::Result<()> {
        let create = |(key, state, timeout): &TimedFlow| {
            let message = ConntrackMessage::New(codec::creation(key, state, *timeout));
            (*key, message, NLM_F_CREATE | NLM_F_EXCL)
        };
        let (taken, outcome) = self.request(flows.iter().map(create), Errno::EEXIST);
        let again = taken.into_iter().flat_map(|index| {
            let (key, state, _) = &flows[index];
            let remove = |name| (*key, ConntrackMessage::Delete(name), 0);
            let original = codec::by_original(key);
            let reply = codec::by_reply(key, state);
            [remove(original), remove(reply), create(&flows[index])]
        });
        outcome.and(self.request(again, Errno::ENOENT).1)
    }

    /// Sets the timeouts of entries without disturbing their packets. Returns the flows that have
    /// no entry.
    ///
    /// # Errors
    /// The kernel's first refusal. The other entries are renewed.
    pub fn renew(&mut self, flows: &[TimedFlow]) -> io::Result<Vec<TimedFlow>> {
        let renew = |(key, state, timeout): &TimedFlow| {
            (
                *key,
                ConntrackMessage::New(codec::renewal(key, state, *timeout)),
                0,
            )
        };
        let (missing, outcome) = self.request(flows.iter().map(renew), Errno::ENOENT);
        outcome.map(|()| missing.into_iter().map(|index| flows[index]).collect())
    }

    /// Removes entries. A missing entry is no error.
    ///
    /// # Errors
    /// The kernel's first refusal. The other entries are removed.
    pub fn remove(&mut self, keys: &[FlowKey]) -> io::Result<()> {
        let remove = |key: &FlowKey| (*key, ConntrackMessage::Delete(codec::by_original(key)), 0);
        self.request(keys.iter().map(remove), Errno::ENOENT).1
    }

    /// Sends requests. Returns the indices of those that failed as `expected`, and the first other
    /// failure.
    fn request(
        &mut self,
        requests: impl Iterator<Item = Request>,
        expected: Errno,
    ) -> (Vec<usize>, io::Result<()>) {
        let mut requests = (0..).zip(requests).peekable();
        let mut indices = Vec::new();
        let mut result = Ok(());
        let mut datagram = Vec::new();
        let mut answer = [0; 1024];
        while requests.peek().is_some() {
            datagram.clear();
            for (index, (key, message, flags)) in requests.by_ref().take(AT_ONCE) {
                let family = match key.original.source.0.is_ipv4() {
                    true => NetfilterProtoFamily::IPv4,
                    false => NetfilterProtoFamily::IPv6,
                };
                put(&mut datagram, family, message, flags, index);
            }
            result = result.and(self.0.send(&datagram, 0).map(drop));
            // The kernel has answered by now, and only what it refuses.
            while let Ok(len) = recv(self.0.as_raw_fd(), &mut answer, MsgFlags::MSG_DONTWAIT) {
                for message in messages(&answer[..len]) {
                    match outcome(&message) {
                        Some(Err(e)) if e.raw_os_error() == Some(expected as i32) => {
                            indices.push(message.sequence_number() as usize);
                        }
                        other => result = result.and(other.unwrap_or(Ok(()))),
                    }
                }
            }
        }
        (indices, result)
    }
}

/// Appends a request to a datagram.
fn put(
    datagram: &mut Vec<u8>,
    family: NetfilterProtoFamily,
    message: ConntrackMessage,
    flags: u16,
    sequence: u32,
) {
    let header = NetfilterHeader::new(family, 0, 0);
    let mut message = NetlinkMessage::from(NetfilterMessage::new(header, message));
    message.header.flags = NLM_F_REQUEST | flags;
    message.header.sequence_number = sequence;
    message.finalize();
    let start = datagram.len();
    datagram.resize(start + message.header.length as usize, 0);
    message.serialize(&mut datagram[start..]);
}

/// The messages in a datagram from the kernel.
fn messages(mut datagram: &[u8]) -> impl Iterator<Item = NetlinkBuffer<&[u8]>> {
    std::iter::from_fn(move || {
        let message = NetlinkBuffer::new_checked(datagram).ok()?;
        let len = (message.length() as usize).next_multiple_of(4);
        datagram = datagram.get(len..).unwrap_or_default();
        Some(message)
    })
}

/// The outcome of a request, if the message reports one.
fn outcome(message: &NetlinkBuffer<&[u8]>) -> Option<io::Result<()>> {
    let is_end = [NLMSG_DONE, NLMSG_ERROR].contains(&message.message_type());
    let code = message.payload().first_chunk().filter(|_| is_end)?;
    Some(match i32::from_ne_bytes(*code) {
        0.. => Ok(()),
        code => Err(io::Error::from_raw_os_error(code.wrapping_neg())),
    })
}

#[cfg(test)]
mod tests;
