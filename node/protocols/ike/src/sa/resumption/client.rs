//! The client's part: getting tickets, presenting them, and falling back to a full handshake
//! (RFC 5723 §4.2, §4.3).

use crate::{
    crypto::NoncesAndSpis,
    policy::Connection,
    record::{
        CloseReason, Established, HeldTicket, Negotiated, Opening, Phase, RequestKind,
        SavedSession, TicketState,
    },
    sa::{
        Effect, Env, Failure, IkeEvent,
        context::{EstablishedContext, StepContext, find_notify, notify, only},
        init_client::{key_exchange, make_request, opening_record},
        next_address::readdress,
    },
    wire::{self, ExchangeType, Message, NotifyType, Payload},
};
use evergate_model::{SaId, UnixMillis};
use std::time::Duration;

evergate_catalog::limits! {
    /// Length of a ticket that we keep, in bytes. The ticket is replicated; those of Libreswan have
    /// 856 bytes.
    const MAX_HELD_TICKET: usize = 4096;
}

/// Tickets with a shorter lifetime are not renewed: their session is about to end.
const MIN_RENEWED_LIFETIME: Duration = Duration::from_secs(600);

/// The ticket with which to initiate this connection, if any.
pub(in crate::sa) fn usable_ticket(config: &Connection, env: &Env<'_>) -> Option<Box<HeldTicket>> {
    let held = env.tickets.held(&config.name)?;
    held.session.connection(env).is_ok().then(|| Box::new(held))
}

/// The TICKET_REQUEST notify.
pub(in crate::sa) fn ticket_request() -> Payload {
    notify(NotifyType::TICKET_REQUEST, Vec::new())
}

/// Returns the time to ask for a ticket in an INFORMATIONAL exchange, if ever.
pub(in crate::sa) fn renewal_time(e: &Established) -> Option<UnixMillis> {
    match e.resumable()?.ticket {
        TicketState::Missing if e.initiated => Some(UnixMillis(0)),
        TicketState::Held { renew_at, .. } => renew_at,
        TicketState::Missing | TicketState::Issued { .. } => None,
    }
}

impl StepContext<'_, '_> {
    /// Derives the keys from the response to our IKE_SESSION_RESUME.
    pub(in crate::sa) fn negotiate_resumed(
        &self,
        nonce_i: &[u8],
        session: &SavedSession,
        response: &Message<'_>,
        bytes: &[u8],
    ) -> Result<Negotiated, Failure> {
        let exchanged = NoncesAndSpis {
            nonce_i,
            nonce_r: only!(response.payloads, Nonce).map_err(Failure::Invalid)?,
            spi_i: self.record.id.0,
            spi_r: response.header.responder_spi,
        };
        if exchanged.spi_r == 0 {
            return Err(Failure::Invalid("the responder's SPI is zero"));
        }
        session.check_nat(&response.payloads, self.record.path.ends())?;
        Ok(session
            .clone()
            .negotiate(exchanged, self.first_request(), bytes.to_vec()))
    }

    /// Replaces a failed resumption with a full handshake.
    pub(in crate::sa) fn fall_back_to_handshake(&mut self, why: Failure) -> Result<(), Failure> {
        let config = self.env.policy.connection(&self.record.connection);
        let Some(config) = config.filter(|_| self.record.resumes().is_some()) else {
            return Err(why);
        };
        let opening = key_exchange(config, self.env.rng)?;
        let Some(by) = self.reopen(config, opening, why == Failure::Silent) else {
            return Err(why);
        };
        self.abandon_attempt(by, IkeEvent::NotResumed { by, why });
        Ok(())
    }

    /// Presents the ticket one last time when a gateway that did not answer the ticket answers
    /// IKE_SA_INIT: the gateway may have been unreachable. The ticket is unused until it
    /// establishes an SA (RFC 5723 §4.3.1).
    pub(in crate::sa) fn return_to_ticket(&mut self, config: &Connection) -> bool {
        if !self.record.keeps_ticket() || self.record.resumes().is_some() {
            return false;
        }
        let opening = usable_ticket(config, self.env).map(Opening::Ticket);
        let Some(by) = opening.and_then(|opening| self.reopen(config, opening, false)) else {
            return false;
        };
        self.abandon_attempt(by, IkeEvent::Resuming { by });
        true
    }

    /// Starts over with another first exchange. That takes a new IKE SA, because the gateway may
    /// have state for our SPI, and so a new TCP connection (RFC 9329 §6.1).
    fn reopen(&mut self, config: &Connection, opening: Opening, is_silent: bool) -> Option<SaId> {
        let mut path = self.record.path;
        let gateway = self.record.gateway;
        let mut pairs = vec![(path.local.ip(), path.remote.ip())];
        let wanted = match &self.record.phase {
            Phase::InitSent(sent) => {
                pairs.extend(sent.others.iter().chain(&sent.silent));
                if is_silent {
                    // No address has answered, so return to the preferred one.
                    pairs.rotate_left(1);
                }
                (&*sent.child, sent.initial_contact)
            }
            Phase::AuthSent(sent) => (&*sent.child.name, sent.initial_contact),
            _ => return None,
        };
        readdress(&mut path, pairs.remove(0), config, self.env.rng);
        let way = (path.transport, (path.local, path.remote));
        let mut new = opening_record(config, opening, wanted, way, &pairs, gateway, self.env);
        new.redirect = self.record.redirect.clone();
        new.set_keeps_ticket(is_silent && self.record.keeps_ticket());
        make_request(&mut new, config, self.env.rng);
        let id = new.id;
        self.created.push(new);
        Some(id)
    }

    fn abandon_attempt(&mut self, by: SaId, event: IkeEvent) {
        self.forward_commands(by);
        self.report(event);
        self.close(CloseReason::SetupFailed);
        self.effects.push(Effect::Forget);
    }
}

impl EstablishedContext<'_, '_> {
    /// Asks for a ticket in an exchange of its own.
    pub(in crate::sa) fn request_ticket(&mut self) {
        let payloads = [ticket_request()];
        self.request(ExchangeType::INFORMATIONAL, &payloads, RequestKind::Ticket);
        self.commit();
    }

    /// Handles the answer to the TICKET_REQUEST in IKE_AUTH. After TICKET_ACK the ticket stays
    /// missing, so it is requested once more.
    pub(in crate::sa) fn note_first_ticket(&mut self, payloads: &[Payload]) {
        if find_notify(payloads, NotifyType::TICKET_ACK).is_none() {
            self.note_ticket(payloads);
        }
    }

    /// Stores the ticket in a response. A gateway that grants none is not asked again.
    pub(in crate::sa) fn note_ticket(&mut self, payloads: &[Payload]) {
        self.commit();
        let granted = self.granted_ticket(payloads);
        let Some(resumable) = &mut self.record.phase.resumption else {
            return;
        };
        match (granted, &mut resumable.ticket) {
            (Some(granted), ticket) => *ticket = granted,
            (None, TicketState::Held { renew_at, .. }) => *renew_at = None,
            (None, _) => self.end_resumption(),
        }
    }

    fn granted_ticket(&self, payloads: &[Payload]) -> Option<TicketState> {
        let granted = find_notify(payloads, NotifyType::TICKET_LT_OPAQUE)?;
        let (seconds, opaque) = granted.data.split_first_chunk()?;
        if !(1..=MAX_HELD_TICKET).contains(&opaque.len()) {
            return None;
        }
        let mut session = self.save_session()?;
        let now = self.env.now;
        let offered = Duration::from_secs(u32::from_be_bytes(*seconds).into());
        let lifetime = offered.min(session.expires_at.since(now));
        session.expires_at = now + lifetime;
        let opaque = opaque.to_vec();
        Some(TicketState::Held {
            ticket: Box::new(HeldTicket { opaque, session }),
            renew_at: (lifetime >= MIN_RENEWED_LIFETIME).then(|| now + lifetime * 19 / 20),
        })
    }
}
