//! Hears of the removal of our tables, as by a firewall's reload.

use super::{CHANGES, DELETE_ELEMENT, DELETE_TABLE, NEW_ELEMENT, NftReply, SUBSYSTEM};
use crate::rtnl;
use netlink_sys::{Socket, protocols::NETLINK_NETFILTER};
use socket2::{SockFilter, SockRef};
use std::{
    io,
    os::fd::{AsFd, BorrowedFd},
};

/// The notification that ends each transaction, in a datagram of its own.
const NEW_GENERATION: u16 = 15;
const DESTROY_TABLE: u16 = 26;

/// The beginning of the names of our tables.
const PREFIX: [u8; 4] = *b"ever";

/// Datagrams that are read in one call.
const AT_ONCE: usize = 1024;

/// A socket that becomes readable when nf_tables changes, except for the elements of our sets:
/// each refresh of the dead-man switch would wake the reader.
pub(crate) struct TableRemovals(Socket);

impl TableRemovals {
    pub(crate) fn open() -> io::Result<Self> {
        let socket = rtnl::listen(NETLINK_NETFILTER, &[CHANGES])?;
        SockRef::from(&socket).attach_filter(&without_our_elements())?;
        Ok(Self(socket))
    }

    /// Whether a table of ours may have been removed or replaced since the last call.
    pub(crate) fn any(&self) -> bool {
        let mut is_removed = false;
        for _ in 0..AT_ONCE {
            match self.0.recv_from_full() {
                Ok((datagram, _)) => is_removed |= has_removal(&datagram),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return is_removed,
                // The socket has overflowed.
                Err(_) => is_removed = true,
            }
        }
        // The kernel reports no further overflow until the socket is empty.
        true
    }
}

impl AsFd for TableRemovals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn has_removal(mut messages: &[u8]) -> bool {
    std::iter::from_fn(|| NftReply::parse(&mut messages)).any(|message| {
        // The first attribute is the table's name.
        matches!(message.kind & 0xff, DELETE_TABLE | DESTROY_TABLE)
            && message.attributes.get(4..8) == Some(&PREFIX)
    })
}

/// A socket filter, which sees the first message of each datagram.
fn without_our_elements() -> [SockFilter; 8] {
    const LOAD_WORD: u16 = 0x20;
    const LOAD_HALF: u16 = 0x28;
    const IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    const KIND: u32 = 4;
    const TABLE_NAME: u32 = 24;
    let kind = |message: u16| u32::from((SUBSYSTEM << 8 | message).to_be());
    [
        SockFilter::new(LOAD_HALF, 0, 0, KIND),
        SockFilter::new(IF_EQUAL, 5, 0, kind(NEW_GENERATION)),
        SockFilter::new(IF_EQUAL, 1, 0, kind(NEW_ELEMENT)),
        SockFilter::new(IF_EQUAL, 0, 2, kind(DELETE_ELEMENT)),
        SockFilter::new(LOAD_WORD, 0, 0, TABLE_NAME),
        SockFilter::new(IF_EQUAL, 1, 0, u32::from_be_bytes(PREFIX)),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
        SockFilter::new(RETURN, 0, 0, 0),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nftables::{NftFamily::Inet, NftKeyType, Nftables, Transaction};

    #[test]
    fn the_removal_of_our_table_is_heard_and_a_refresh_wakes_nobody() {
        evergate_netns::in_namespace(|| {
            let mut nftables = Nftables::open().unwrap();
            let mut commit = |fill: &dyn Fn(&mut Transaction)| {
                let mut transaction = Transaction::default();
                fill(&mut transaction);
                nftables.commit(transaction).unwrap();
            };
            commit(&|all| all.replace_table(Inet, "filter", false));
            commit(&|all| all.replace_table(Inet, "evergate", false));
            commit(&|all| all.add_set(Inet, "evergate", "live", NftKeyType::V4, true));
            let removals = TableRemovals::open().unwrap();
            commit(&|all| all.add_element(Inet, "evergate", "live", &[192, 0, 2, 1], None));
            commit(&|all| all.remove_element(Inet, "evergate", "live", &[192, 0, 2, 1]));
            assert!(removals.0.recv_from_full().is_err());
            commit(&|all| all.remove_table(Inet, "filter"));
            assert!(!removals.any());
            commit(&|all| all.remove_table(Inet, "evergate"));
            assert!(removals.any());
        });
    }
}
