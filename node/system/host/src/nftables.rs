//! A minimal nf_tables client: tables, base chains, sets with timeouts, a few expressions, and
//! transactions.

mod counter;
mod expression;
mod lasting_table;
mod maps;
mod origin;
mod prefixes;
mod ranges;
mod removals;
mod tables;
pub(crate) mod trace;
mod transaction;

pub(crate) use expression::{ADDRESS_OFFSETS, FAMILIES, octets, within};
pub use expression::{Base, Expression, FlowSet, PortRange};
#[cfg(test)]
pub(crate) use lasting_table::has_table;
pub use lasting_table::remove_lasting_tables;
pub(crate) use lasting_table::{LastingTable, TablePurpose};
pub use origin::Origin;
pub use prefixes::Prefix;
pub(crate) use ranges::ranges;
pub(crate) use removals::TableRemovals;
pub(crate) use transaction::Hook;
pub use transaction::Transaction;

use crate::rtnl;
use netlink_sys::{Socket, protocols::NETLINK_NETFILTER};
use nix::sys::socket::{MsgFlags, recv};
use std::{
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
};

/// Maximum transaction size in bytes, enough for about 50,000 prefixes.
pub(crate) const ROOM: i32 = 16 << 20;

const SUBSYSTEM: u16 = 10;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
const NEW_TABLE: u16 = 0;
const GET_TABLE: u16 = 1;
const DELETE_TABLE: u16 = 2;
const NEW_CHAIN: u16 = 3;
const DELETE_CHAIN: u16 = 5;
const NEW_RULE: u16 = 6;
const DELETE_RULE: u16 = 8;
const NEW_SET: u16 = 9;
const DELETE_SET: u16 = 11;
const NEW_ELEMENT: u16 = 12;
const DELETE_ELEMENT: u16 = 14;

const REQUEST: u16 = 1;
const ACK: u16 = 4;
const CREATE: u16 = 0x400;
const APPEND: u16 = 0x800;
const EXCLUSIVE: u16 = 0x200;
const NESTED: u16 = 0x8000;

const ERROR: u16 = 2;
const DONE: u16 = 3;
const SET_INTERVAL: u32 = 4;
const SET_TIMEOUT: u32 = 0x10;
/// Element flag: the exclusive end of an interval.
const INTERVAL_END: u32 = 1;
/// The multicast group of changes.
const CHANGES: u32 = 7;
/// Table flag: only the creating socket can change the table, which is removed when that socket
/// closes.
const TABLE_OWNER: u32 = 2;
/// Table flag: the table outlives that socket, after which anyone can change it.
const TABLE_PERSIST: u32 = 4;
const ACCEPT: u32 = 1;
/// The type of named objects that are counters.
const COUNTER: u32 = 1;

/// The family of packets that a table sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NftFamily {
    /// IPv4 and IPv6.
    Inet = 1,
    /// ARP.
    Arp = 3,
    /// All traffic on one interface.
    Netdev = 5,
}

/// The key type of a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NftKeyType {
    /// IPv4 addresses.
    V4,
    /// IPv6 addresses.
    V6,
}

impl NftKeyType {
    fn type_number(self) -> u32 {
        match self {
            Self::V4 => 7,
            Self::V6 => 8,
        }
    }

    fn len(self) -> u32 {
        match self {
            Self::V4 => 4,
            Self::V6 => 16,
        }
    }
}

/// A socket to nf_tables of the network namespace in which it was made.
pub struct Nftables {
    socket: Socket,
    sequence: u32,
}

impl Nftables {
    /// Opens a socket in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            socket: rtnl::open(NETLINK_NETFILTER)?,
            sequence: 0,
        })
    }

    /// Adopts the socket of a dead process. Replies that the process had not read are dropped, so
    /// that none is mistaken for the acknowledgement of a new transaction.
    pub(crate) fn adopt(socket: OwnedFd) -> Self {
        drop_replies(socket.as_fd());
        Self {
            socket: crate::sys::netlink_socket(socket),
            sequence: 0,
        }
    }

    /// Returns the socket's netlink port.
    pub(crate) fn port(&self) -> u32 {
        rtnl::port(&self.socket).unwrap_or(0)
    }

    /// Sets the send buffer size, which limits the size of a transaction.
    pub(crate) fn set_send_buffer(&self, bytes: i32) -> io::Result<()> {
        let socket = self.as_fd();
        let set = |option| crate::sys::set_option(socket, libc::SOL_SOCKET, option, bytes);
        // In a user namespace the size is capped at `wmem_max`.
        set(libc::SO_SNDBUF)?;
        set(libc::SO_SNDBUFFORCE)
    }

    /// Commits a transaction atomically.
    ///
    /// # Errors
    /// The kernel's error for the first rejected message.
    pub fn commit(&mut self, transaction: Transaction) -> io::Result<()> {
        self.commit_all(&[transaction])
    }

    /// Commits transactions as one, or else one after the other if they do not fit the socket's
    /// buffer.
    pub(crate) fn commit_together(&mut self, all: &[Transaction]) -> io::Result<()> {
        match self.commit_all(all) {
            Err(e) if e.raw_os_error() == Some(libc::EMSGSIZE) => {
                all.chunks(1).try_for_each(|one| self.commit_all(one))
            }
            done => done,
        }
    }

    /// Checks that the kernel takes a rule, in a table that is `owned` or not. Nothing remains.
    pub(crate) fn probe(&mut self, owned: bool, rule: &[Expression<'_>]) -> io::Result<()> {
        let (family, name) = (NftFamily::Inet, "probe-of-evergate");
        let mut all = Transaction::default();
        all.replace_table(family, name, owned);
        all.add_regular_chain(family, name, name);
        all.add_rule(family, name, name, rule);
        all.push(
            family,
            DELETE_TABLE,
            0,
            Attributes::default().string(1, name),
        );
        self.commit(all)
    }

    fn commit_all(&mut self, all: &[Transaction]) -> io::Result<()> {
        let messages = Vec::from_iter(all.iter().flat_map(|one| &one.messages));
        let Some(last) = messages.len().checked_sub(1) else {
            return Ok(());
        };
        let mut batch = Vec::with_capacity(messages.len() * 128);
        let first = self.sequence.wrapping_add(1);
        self.put(&mut batch, BATCH_BEGIN, REQUEST, 0, SUBSYSTEM, &[]);
        for (i, message) in messages.iter().enumerate() {
            let flags = message.flags | REQUEST | if i == last { ACK } else { 0 };
            let kind = SUBSYSTEM << 8 | message.kind;
            self.put(&mut batch, kind, flags, message.family, 0, &message.body);
        }
        let acknowledged = self.sequence;
        self.put(&mut batch, BATCH_END, REQUEST, 0, SUBSYSTEM, &[]);
        self.socket.send(&batch, 0)?;
        // The errors of a long transaction fill the buffer, and would displace the next reply.
        let result = self.result(first, acknowledged);
        result.inspect_err(|_| drop_replies(self.as_fd()))
    }

    /// Whether a table of this name exists. Avoids a transaction, which would force concurrent rule
    /// dumps to restart.
    ///
    /// # Errors
    /// If the kernel returns an error.
    pub(crate) fn has_table(&mut self, family: NftFamily, table: &str) -> io::Result<bool> {
        let named = Attributes::default().string(1, table).0;
        let kind = SUBSYSTEM << 8 | GET_TABLE;
        let flags = REQUEST | ACK;
        let mut question = Vec::new();
        self.put(&mut question, kind, flags, family as u8, 0, &named);
        self.socket.send(&question, 0)?;
        match self.result(self.sequence, self.sequence) {
            Err(e) if e.raw_os_error() == Some(libc::ENOENT) => Ok(false),
            answer => answer.map(|()| true),
        }
    }

    fn put(
        &mut self,
        out: &mut Vec<u8>,
        kind: u16,
        flags: u16,
        family: u8,
        resource: u16,
        body: &[u8],
    ) {
        self.sequence = self.sequence.wrapping_add(1);
        let len = u32::try_from(20 + body.len()).unwrap_or(u32::MAX);
        out.extend(len.to_ne_bytes());
        out.extend(kind.to_ne_bytes());
        out.extend(flags.to_ne_bytes());
        out.extend(self.sequence.to_ne_bytes());
        out.extend([0; 4]);
        out.extend([family, 0]);
        out.extend(resource.to_be_bytes());
        out.extend(body);
    }

    /// Reads replies until the last message is acknowledged. That can happen even if an earlier one
    /// failed; a failure of the whole batch is reported for its first message.
    fn result(&self, first: u32, acknowledged: u32) -> io::Result<()> {
        self.replies(first, acknowledged, |_| {})
    }

    /// Like [`Self::result`], and passes on the attributes of the other replies. A dump ends
    /// without an acknowledgement.
    fn replies(
        &self,
        first: u32,
        acknowledged: u32,
        mut each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let mut failed: Option<io::Error> = None;
        loop {
            if let Err(e) = rtnl::wait_readable(&self.socket) {
                return Err(failed.unwrap_or(e));
            }
            let (datagram, _) = self.socket.recv_from_full()?;
            let mut rest = &datagram[..];
            while let Some(answer) = NftReply::parse(&mut rest) {
                let age = answer.sequence.wrapping_sub(first);
                if age > acknowledged.wrapping_sub(first) {
                    continue;
                }
                if answer.kind == DONE {
                    return Ok(());
                }
                if answer.kind != ERROR {
                    each(answer.attributes);
                    continue;
                }
                if answer.code != 0 && failed.is_none() {
                    failed = Some(io::Error::from_raw_os_error(answer.code.wrapping_neg()));
                }
                if answer.sequence == acknowledged || (age == 0 && failed.is_some()) {
                    return failed.map_or(Ok(()), Err);
                }
            }
        }
    }
}

/// Reads all that waits at a socket, and the report of an overflow.
fn drop_replies(socket: BorrowedFd<'_>) {
    let read = || recv(socket.as_raw_fd(), &mut [0], MsgFlags::MSG_DONTWAIT);
    while matches!(read(), Ok(1..) | Err(nix::errno::Errno::ENOBUFS)) {}
}

impl AsFd for Nftables {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Listens for nf_tables changes in the network namespace in which it was opened.
pub(crate) struct NftMonitor(Socket);

/// Changes that other programs made to a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ForeignChange {
    Nothing,
    /// Unknown, because notifications were lost to overflow.
    Unknown,
    Changed,
}

impl NftMonitor {
    pub(crate) fn open() -> io::Result<Self> {
        rtnl::listen(NETLINK_NETFILTER, &[CHANGES]).map(Self)
    }

    /// Returns the changes that other ports made to tables of this name since the last call.
    pub(crate) fn of(&self, table: &str, port: u32) -> ForeignChange {
        let mut seen = ForeignChange::Nothing;
        loop {
            match self.0.recv_from_full() {
                Ok((datagram, _)) if concerns(&datagram, table, port) => {
                    seen = ForeignChange::Changed
                }
                Ok(_) => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return seen,
                Err(e) if e.raw_os_error() == Some(libc::ENOBUFS) => {
                    seen = seen.max(ForeignChange::Unknown);
                }
                Err(_) => return seen.max(ForeignChange::Unknown),
            }
        }
    }
}

/// Whether one of these messages is about something in a table of this name, and was caused by
/// another port.
fn concerns(mut messages: &[u8], table: &str, port: u32) -> bool {
    while let Some(header) = messages.get(..20) {
        let number = |at: usize| u32::from_ne_bytes([0, 1, 2, 3].map(|i| header[at + i]));
        let len = (number(0) as usize).max(20);
        let kind = u16::from_ne_bytes([header[4], header[5]]);
        let of_tables = kind >> 8 == SUBSYSTEM && kind & 0xff <= DELETE_ELEMENT;
        // The first attribute of every object in a table is the table's name.
        let name = messages.get(24..len).unwrap_or(&[]);
        let named = name
            .strip_prefix(table.as_bytes())
            .is_some_and(|r| r.first() == Some(&0));
        if of_tables && named && number(12) != port {
            return true;
        }
        messages = messages.get(len.next_multiple_of(4)..).unwrap_or(&[]);
    }
    false
}

struct NftReply<'a> {
    kind: u16,
    sequence: u32,
    code: i32,
    attributes: &'a [u8],
}

impl<'a> NftReply<'a> {
    fn parse(rest: &mut &'a [u8]) -> Option<Self> {
        let len = u32::from_ne_bytes(rest.get(..4)?.try_into().ok()?) as usize;
        let kind = u16::from_ne_bytes(rest.get(4..6)?.try_into().ok()?);
        let sequence = u32::from_ne_bytes(rest.get(8..12)?.try_into().ok()?);
        let code = rest.get(16..20).and_then(|c| c.try_into().ok());
        let attributes = rest.get(20..len).unwrap_or(&[]);
        *rest = rest.get(len.max(16).next_multiple_of(4)..).unwrap_or(&[]);
        Some(Self {
            kind,
            sequence,
            code: code.map_or(0, i32::from_ne_bytes),
            attributes,
        })
    }
}

/// Netlink attributes, one after the other.
#[derive(Default)]
struct Attributes(Vec<u8>);

impl Attributes {
    fn bytes(mut self, kind: u16, value: &[u8]) -> Self {
        let len = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
        self.0.extend(len.to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    fn string(self, kind: u16, value: &str) -> Self {
        let mut bytes = value.as_bytes().to_vec();
        bytes.push(0);
        self.bytes(kind, &bytes)
    }

    fn number(self, kind: u16, value: u32) -> Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    fn nested(self, kind: u16, inner: Self) -> Self {
        self.bytes(kind | NESTED, &inner.0)
    }

    fn expression(self, name: &str, data: Self) -> Self {
        let expression = Self::default().string(1, name).nested(2, data);
        self.nested(1, expression)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u16, port: u32, table: &str) -> Vec<u8> {
        let body = Attributes::default().string(1, table).number(2, 0).0;
        let len = u32::try_from(20 + body.len()).unwrap();
        let mut bytes = len.to_ne_bytes().to_vec();
        bytes.extend((SUBSYSTEM << 8 | kind).to_ne_bytes());
        bytes.extend([0; 6]);
        bytes.extend(port.to_ne_bytes());
        bytes.extend([1, 0, 0, 0]);
        bytes.extend(body);
        bytes
    }

    #[test]
    fn only_what_others_do_to_the_table_concerns_it() {
        let concerned = |bytes: &[u8]| concerns(bytes, "evergate", 7);
        assert!(concerned(&message(DELETE_TABLE, 8, "evergate")));
        assert!(!concerned(&message(DELETE_TABLE, 7, "evergate")));
        assert!(!concerned(&message(DELETE_TABLE, 8, "evergate2")));
        assert!(!concerned(&message(15, 8, "evergate")), "a generation");
        let both = [
            message(NEW_ELEMENT, 7, "evergate"),
            message(DELETE_ELEMENT, 8, "evergate"),
        ];
        assert!(concerned(&both.concat()));
        assert!(!concerned(&both.concat()[..60]));
        assert!(!concerned(&[0; 40]) && !concerned(&[]));
    }
}
