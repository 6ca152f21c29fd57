//! Session resumption state that outlives one IKE SA.

use crate::{
    policy::User,
    record::{HeldTicket, Proof},
};
use evergate_model::{SaId, Secret, UnixMillis};
use std::{collections::BTreeMap, sync::Arc};

/// Read access to ticket keys and to the tickets that are still valid.
pub trait TicketStore {
    /// The key that seals new tickets, with its serial number.
    fn current_key(&self) -> Option<(u64, Secret)>;

    /// The key with this serial number, if it is still valid.
    fn key(&self, serial: u64) -> Option<Secret>;

    /// The credentials that the peer has proved for the ticket that we issued for an SA; `None` if
    /// the ticket was used or withdrawn.
    fn issued(&self, sa: SaId) -> Option<Arc<Proof>>;

    /// The ticket that is left of an interrupted IKE SA of this connection.
    fn held(&self, connection: &str) -> Option<HeldTicket>;

    /// The local user of this name, which is disabled if it was removed or is suspended. A ticket
    /// holds only while its user is unchanged.
    fn user(&self, name: &str) -> Option<User>;

    /// The owner of the device of the portal that has this login name.
    fn owner_of(&self, device: &str) -> Option<String>;

    /// The calendar time, by which certificates expire.
    fn calendar(&self) -> UnixMillis;
}

/// A [`TicketStore`] for callers without replicated state, who keep it up to date themselves.
#[derive(Clone, Debug, Default)]
pub struct MemoryTickets {
    /// The only ticket key.
    pub key: Option<Secret>,
    /// The unused tickets that we issued.
    pub issued: BTreeMap<SaId, Arc<Proof>>,
    /// The ticket to present next.
    pub held: Option<HeldTicket>,
    /// The local users.
    pub users: BTreeMap<String, User>,
    /// The owner and the NT hash of each device of the portal.
    pub devices: BTreeMap<String, (String, Secret)>,
    /// The calendar time.
    pub calendar: UnixMillis,
}

impl TicketStore for MemoryTickets {
    fn current_key(&self) -> Option<(u64, Secret)> {
        Some((0, self.key.clone()?))
    }

    fn key(&self, serial: u64) -> Option<Secret> {
        self.key.clone().filter(|_| serial == 0)
    }

    fn issued(&self, sa: SaId) -> Option<Arc<Proof>> {
        self.issued.get(&sa).cloned()
    }

    fn held(&self, connection: &str) -> Option<HeldTicket> {
        let held = self.held.clone();
        held.filter(|ticket| ticket.session.connection == connection)
    }

    fn user(&self, name: &str) -> Option<User> {
        self.users.get(name).cloned()
    }

    fn owner_of(&self, device: &str) -> Option<String> {
        self.devices.get(device).map(|(owner, _)| owner.clone())
    }

    fn calendar(&self) -> UnixMillis {
        self.calendar
    }
}
