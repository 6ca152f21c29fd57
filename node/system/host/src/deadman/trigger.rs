//! Closes the dead-man switch of a dead process from another process, before the switch's timeouts
//! expire.

use super::{DeadMan, LIVE};
use crate::{
    HostError,
    nftables::{NftFamily, Nftables, Transaction},
    refused,
};
use std::os::fd::{AsFd, OwnedFd};

/// The resources needed to close a switch. They can be sent to another process.
///
/// The trigger shares the switch's socket, because no other socket may change tables that this one
/// owns. Waiting for the kernel to close that socket would take longer than the rest of a takeover.
/// For as long as a trigger exists, no later process can replace owned tables, so the trigger
/// cannot affect a later process's tables.
#[derive(Debug)]
pub struct DeadManTrigger {
    /// The socket that made the tables.
    pub socket: OwnedFd,
    /// The name of the tables.
    pub table: String,
    /// Whether there is a table for packet sockets.
    pub guards_packet_sockets: bool,
}

impl DeadMan {
    /// Returns a trigger for this switch.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn trigger(&self) -> Result<DeadManTrigger, HostError> {
        let socket = self.nftables.as_fd().try_clone_to_owned();
        Ok(DeadManTrigger {
            socket: socket.map_err(|e| refused("share the dead-man switch", e))?,
            table: self.config.table.clone(),
            guards_packet_sockets: self.guards_packet_sockets(),
        })
    }
}

impl DeadManTrigger {
    /// Blocks all guarded addresses in one transaction. The thread that refreshed the switch must
    /// be dead.
    ///
    /// # Errors
    /// If the kernel refuses, or the tables are gone. The addresses may then still be able to send.
    pub fn pull(&self) -> Result<(), HostError> {
        let mut transaction = Transaction::default();
        transaction.empty_set(NftFamily::Arp, &self.table, LIVE[0]);
        for set in LIVE {
            transaction.empty_set(NftFamily::Inet, &self.table, set);
            if self.guards_packet_sockets {
                transaction.empty_set(NftFamily::Netdev, &self.table, set);
            }
        }
        let nftables = self.socket.try_clone().map(Nftables::adopt);
        let closed = nftables.and_then(|mut nftables| nftables.commit(transaction));
        closed.map_err(|e| refused("close the dead-man switch", e))
    }
}
