//! Connects session resumption (RFC 5723) to the replicated state.

use crate::{counters::IkeDrop, mailbox::WorkerMessage, service::GatewayService};
use evergate_ike::{
    certificate::RevocablePath,
    record::HeldTicket,
    sa::{Displaced, SaCommand, TicketError, TicketStore},
};
use evergate_model::{SaId, Secret, UnixMillis};
use evergate_state::SecretPurpose;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Interval between checks for SAs that were resumed at another virtual gateway.
const PERIOD: Duration = Duration::from_millis(250);

impl TicketStore for GatewayService {
    fn current_key(&self) -> Option<(u64, Secret)> {
        self.log.read(|state| {
            let ring = state.secrets().of(SecretPurpose::Tickets);
            Some((ring.serial(), ring.current()?.clone()))
        })
    }

    fn key(&self, serial: u64) -> Option<Secret> {
        self.log.read(|state| {
            let ring = state.secrets().of(SecretPurpose::Tickets);
            let age = usize::try_from(ring.serial().checked_sub(serial)?).ok()?;
            ring.valid().nth(age).cloned()
        })
    }

    fn issued(&self, sa: SaId) -> Option<Vec<RevocablePath>> {
        self.log
            .read(|state| state.issued_ticket(sa).map(Vec::from))
    }

    fn held(&self, connection: &str) -> Option<HeldTicket> {
        self.log
            .read(|state| state.held_ticket(connection).cloned())
    }

    fn calendar(&self) -> UnixMillis {
        self.local.clock.calendar()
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

/// Closes the SAs whose sessions were resumed at another virtual gateway (RFC 5723 §4.3.4). Within
/// one gateway, the worker of the new SA sees to that.
pub(crate) async fn close_resumed(service: Arc<GatewayService>, stop: CancellationToken) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = service.passive.cancelled() => return,
            () = sleep(PERIOD) => {}
        }
        let gateway = service.gateway;
        let sas: Vec<SaId> = service.log.read(|s| s.forgotten_at(gateway).collect());
        for sa in sas {
            if let Some(worker) = service.workers.of(sa) {
                // If the queue is full, the next check finds the SA again.
                let _ = worker.try_send(WorkerMessage::Command {
                    sa,
                    command: SaCommand::Displace(Displaced::Forgotten),
                    watcher: None,
                    reply: None,
                });
            }
        }
    }
}
