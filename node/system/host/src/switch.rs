//! The dead-man switch as a trait, so that a simulation can supply its own.

use crate::{Addresses, AddressesConfig, DeadMan, HostError};
use evergate_catalog::log;
use std::{net::IpAddr, time::Duration};

/// The dead-man switch. A guarded address can send only until its last refresh expires.
pub trait Switch: Send {
    /// Guards more addresses.
    ///
    /// # Errors
    /// If the kernel refuses.
    fn guard(&mut self, addresses: &[IpAddr]) -> Result<(), HostError>;

    /// Allows each address to send for the given time from now. A time of zero blocks the address.
    ///
    /// # Errors
    /// If the kernel refuses.
    fn refresh(&mut self, changes: &[(IpAddr, Duration)]) -> Result<(), HostError>;

    /// Recreates the switch if another program removed it, and returns whether that was the case.
    ///
    /// # Errors
    /// If the kernel refuses.
    fn restore(&mut self) -> Result<bool, HostError> {
        Ok(false)
    }

    /// Removes the switch if none of its addresses remains on this host.
    fn close(self: Box<Self>);
}

impl Switch for DeadMan {
    fn guard(&mut self, addresses: &[IpAddr]) -> Result<(), HostError> {
        Self::guard(self, addresses)
    }

    fn refresh(&mut self, changes: &[(IpAddr, Duration)]) -> Result<(), HostError> {
        Self::refresh(self, changes)
    }

    fn restore(&mut self) -> Result<bool, HostError> {
        Self::restore(self)
    }

    fn close(self: Box<Self>) {
        close(*self);
    }
}

/// Removes the dead-man switch once the process has stopped sending and its addresses are gone. If
/// an address remains, because we failed to remove it or another program added it, the switch stays
/// to block that address.
fn close(switch: DeadMan) {
    let removed = Addresses::open(AddressesConfig::default())
        .and_then(|mut addresses| switch.remove_after(&mut addresses));
    match removed {
        Ok(left) if left.is_empty() => {
            log!(
                SwitchRemoved,
                "removed all gateway addresses and the dead-man switch"
            );
        }
        Ok(left) => log!(
            SwitchKept,
            addresses = left
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" "),
            "addresses of gateways are still on an interface: the dead-man switch remains, and blocks them"
        ),
        Err(e) => log!(SwitchKept, "cannot remove the dead-man switch: {e}"),
    }
}
