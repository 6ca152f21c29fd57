//! Connects session resumption (RFC 5723) to the replicated state.

use crate::{admission::counters::IkeDrop, service::GatewayService};
use evergate_ike::{
    policy::User,
    record::{HeldTicket, Proof},
    sa::{TicketError, TicketStore},
};
use evergate_model::{SaId, Secret, UnixMillis};
use evergate_state::SecretPurpose;
use std::sync::Arc;

impl TicketStore for GatewayService {
    fn current_key(&self) -> Option<(u64, Secret)> {
        self.parts.log.read(|state| {
            let ring = state.secrets().of(SecretPurpose::Tickets);
            Some((ring.serial(), ring.current()?.clone()))
        })
    }

    fn key(&self, serial: u64) -> Option<Secret> {
        self.parts.log.read(|state| {
            let ring = state.secrets().of(SecretPurpose::Tickets);
            let age = usize::try_from(ring.serial().checked_sub(serial)?).ok()?;
            ring.valid().nth(age).cloned()
        })
    }

    fn issued(&self, sa: SaId) -> Option<Arc<Proof>> {
        self.parts
            .log
            .read(|state| state.issued_ticket(sa).cloned())
    }

    fn held(&self, connection: &str) -> Option<HeldTicket> {
        self.parts
            .log
            .read(|state| state.held_ticket(connection).cloned())
    }

    fn user(&self, name: &str) -> Option<User> {
        self.parts.log.read(|state| state.user(name).cloned())
    }

    fn owner_of(&self, device: &str) -> Option<String> {
        self.parts.log.read(|state| state.device_owner(device))
    }

    fn calendar(&self) -> UnixMillis {
        self.parts.local.clock.calendar()
    }
}

impl From<TicketError> for IkeDrop {
    fn from(error: TicketError) -> Self {
        match error {
            TicketError::Invalid => Self::TicketInvalid,
            TicketError::Expired => Self::TicketExpired,
            TicketError::Spent => Self::TicketSpent,
            TicketError::Outdated
            | TicketError::OtherConnection
            | TicketError::NatUnknown
            | TicketError::Identity => Self::TicketMismatch,
        }
    }
}
