//! Reads the kernel's entries: their changes as they happen, or all of them.

use super::{FlowKey, FlowState, codec, messages, put};
use crate::{rtnl, sys::set_option};
use netlink_packet_core::{
    NLM_F_DUMP, NetlinkBuffer, NetlinkDeserializable, NetlinkHeader, Parseable,
};
use netlink_packet_netfilter::{
    NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily, conntrack::ConntrackMessage,
};
use netlink_sys::{Socket, protocols::NETLINK_NETFILTER};
use nix::{
    errno::Errno,
    sys::socket::{MsgFlags, recv},
};
use std::{
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd},
};

evergate_catalog::limits! {
    /// Bytes of the kernel's memory for notifications of connection tracking that wait, which is
    /// room for about ten thousand. After an overflow, all entries are read again.
    const NOTIFICATION_ROOM: usize = 8 << 20;
}

/// The multicast groups for new and changed entries, and that for removed ones.
const CHANGES: [u32; 2] = [1, 2];
const REMOVALS: u32 = 3;
/// The size of the largest datagram of a dump.
const DATAGRAM: usize = 32 << 10;

/// A flow with its state, or with `None` if its entry was removed.
pub type FlowChange = (FlowKey, Option<FlowState>);

/// The outcome of reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// Nothing is left.
    Done,
    /// More is waiting.
    More,
    /// Something was lost, and more may be waiting.
    Incomplete,
}

/// Notifications of changed entries, in the network namespace in which it was opened.
pub struct FlowEvents {
    socket: Socket,
    buffer: Vec<u8>,
    /// The port whose changes are left out.
    own_port: u32,
}

impl FlowEvents {
    /// Starts to listen for removals. Changes from [this port](super::Conntrack::port) are left
    /// out.
    ///
    /// # Errors
    /// If the kernel has no netfilter sockets.
    pub fn open(own_port: u32) -> io::Result<Self> {
        let socket = rtnl::listen(NETLINK_NETFILTER, &[REMOVALS])?;
        let room = i32::try_from(NOTIFICATION_ROOM).unwrap_or(i32::MAX);
        let set = |option| set_option(socket.as_fd(), libc::SOL_SOCKET, option, room);
        // In a user namespace the size is capped at `rmem_max`.
        set(libc::SO_RCVBUFFORCE).or_else(|_| set(libc::SO_RCVBUF))?;
        Ok(Self {
            socket,
            buffer: vec![0; DATAGRAM],
            own_port,
        })
    }

    /// Starts or ends listening for new and changed entries. Removals are always listened for: by
    /// default, the kernel never reports on an entry that was made while nobody listened at all.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn listen(&self, is_wanted: bool) -> io::Result<()> {
        CHANGES.into_iter().try_for_each(|group| match is_wanted {
            true => self.socket.add_membership(group),
            false => self.socket.drop_membership(group),
        })
    }

    /// Reads up to `most` notifications without waiting.
    pub fn read(&mut self, most: usize, changes: &mut Vec<FlowChange>) -> Reading {
        for _ in 0..most {
            match recv(
                self.socket.as_raw_fd(),
                &mut self.buffer,
                MsgFlags::MSG_DONTWAIT,
            ) {
                Ok(len) => {
                    let all = messages(&self.buffer[..len]);
                    let others = all.filter(|message| message.port_number() != self.own_port);
                    changes.extend(others.filter_map(change));
                }
                Err(Errno::ENOBUFS) => return Reading::Incomplete,
                Err(_) => return Reading::Done,
            }
        }
        Reading::More
    }
}

impl AsFd for FlowEvents {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// A walk through all entries, in the network namespace in which it was begun.
pub struct FlowDump(Socket);

impl FlowDump {
    /// Begins the walk.
    ///
    /// # Errors
    /// If the kernel has no netfilter sockets.
    pub fn begin() -> io::Result<Self> {
        let (socket, mut request) = (rtnl::open(NETLINK_NETFILTER)?, Vec::new());
        let all = ConntrackMessage::Get(Vec::new());
        put(
            &mut request,
            NetfilterProtoFamily::Unspec,
            all,
            NLM_F_DUMP,
            0,
        );
        socket.send(&request, 0)?;
        Ok(Self(socket))
    }

    /// Reads the next entries, some hundred at most. Returns whether they were the last.
    ///
    /// # Errors
    /// If the kernel has no ctnetlink, or ends the walk.
    pub fn read(&mut self, entries: &mut Vec<FlowChange>) -> io::Result<bool> {
        let mut buffer = vec![0; DATAGRAM];
        // The kernel makes the next datagram while this one is read.
        let len = recv(self.0.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT)?;
        for message in messages(&buffer[..len]) {
            match super::outcome(&message) {
                Some(outcome) => return outcome.map(|()| true),
                None => entries.extend(change(message)),
            }
        }
        Ok(false)
    }
}

fn change(message: NetlinkBuffer<&[u8]>) -> Option<FlowChange> {
    let header = NetlinkHeader::parse(&message).ok()?;
    let message = NetfilterMessage::deserialize(&header, message.payload()).ok()?;
    match message.inner {
        NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) => {
            codec::decode(&attributes).map(|(key, state)| (key, Some(state)))
        }
        NetfilterMessageInner::Conntrack(ConntrackMessage::Delete(attributes)) => {
            codec::decode(&attributes).map(|(key, _)| (key, None))
        }
        _ => None,
    }
}
