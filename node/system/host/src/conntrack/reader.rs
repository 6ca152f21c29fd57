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
    poll::{PollFd, PollFlags, poll},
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

/// The traffic of a flow in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlowCount {
    /// Packets.
    pub packets: u64,
    /// Bytes, with the IP headers.
    pub bytes: u64,
}

/// All that a notification says about a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlowNotice {
    /// The flow.
    pub key: FlowKey,
    /// The flow's latest state.
    pub state: FlowState,
    /// Whether the entry was removed.
    pub has_ended: bool,
    /// Whether a program has made the change, and not a packet or a timeout.
    pub is_by_program: bool,
    /// The traffic in the original direction, and the answers. The kernel sends them with a
    /// removal, if `nf_conntrack_acct` is set.
    pub counts: [Option<FlowCount>; 2],
}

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

    /// Starts to listen for new and removed entries, whoever has made them.
    ///
    /// # Errors
    /// If the kernel has no netfilter sockets.
    pub fn open_for_log() -> io::Result<Self> {
        let events = Self::open(0)?;
        events.socket.add_membership(CHANGES[0])?;
        Ok(events)
    }

    /// Blocks the thread until there is a notification, for at most this many milliseconds.
    pub fn wait(&self, millis: u16) {
        // An interrupted wait is only a shorter one.
        let _ = poll(&mut [PollFd::new(self.as_fd(), PollFlags::POLLIN)], millis);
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
        let own_port = self.own_port;
        self.receive(most, |message| {
            if message.port_number() != own_port {
                changes.extend(change(message));
            }
        })
    }

    /// Reads up to `most` notifications without waiting, and leaves none out.
    pub fn read_notices(&mut self, most: usize, notices: &mut Vec<FlowNotice>) -> Reading {
        self.receive(most, |message| notices.extend(notice(message)))
    }

    fn receive(&mut self, most: usize, mut take: impl FnMut(NetlinkBuffer<&[u8]>)) -> Reading {
        for _ in 0..most {
            match recv(
                self.socket.as_raw_fd(),
                &mut self.buffer,
                MsgFlags::MSG_DONTWAIT,
            ) {
                Ok(len) => messages(&self.buffer[..len]).for_each(&mut take),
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
        let socket = rtnl::open(NETLINK_NETFILTER)?;
        let mut request = Vec::new();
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
    notice(message).map(|notice| (notice.key, (!notice.has_ended).then_some(notice.state)))
}

fn notice(message: NetlinkBuffer<&[u8]>) -> Option<FlowNotice> {
    let is_by_program = message.port_number() != 0;
    let header = NetlinkHeader::parse(&message).ok()?;
    let message = NetfilterMessage::deserialize(&header, message.payload()).ok()?;
    let (attributes, has_ended) = match message.inner {
        NetfilterMessageInner::Conntrack(ConntrackMessage::New(all)) => (all, false),
        NetfilterMessageInner::Conntrack(ConntrackMessage::Delete(all)) => (all, true),
        _ => return None,
    };
    let (key, state) = codec::decode(&attributes)?;
    Some(FlowNotice {
        key,
        state,
        has_ended,
        is_by_program,
        counts: codec::decode_counts(&attributes),
    })
}
