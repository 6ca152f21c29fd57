//! One IKE SA in a worker.

use crate::{
    admission::{half_open::Permit, inits::InitClaim},
    events::trace::HandshakeTrace,
};
use evergate_ike::{
    certificate::{CertificateError, VerifiedIdentity},
    crypto::BadPublicValue,
    eap::EapAnswer,
    record::{AnyPhase, Phase, Record},
    sa::{self, Effect, IkeSa, Input, NoAddress, PathCandidates},
    wire::{GatewayIdentity, Header},
};
use evergate_model::{Endpoints, SaId, Secret, Transport, UnixMillis};
use std::{
    collections::VecDeque,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

evergate_catalog::limits! {
    /// Datagrams that wait for one SA's commit. A peer has no reason to send this many.
    const MAX_QUEUED: usize = 32;

    /// Queued inputs of one SA up to which commands and route changes are accepted. These inputs
    /// are never retransmitted, so they have room that datagrams cannot fill; answers to the SA's
    /// own questions are never dropped.
    const MAX_QUEUED_LOCAL: usize = 256;

    /// Queued inputs of one SA up to which a command that ends an SA is accepted. There is room for
    /// one such command for each Child SA that a peer may have, however many other inputs wait
    /// (invariant 11).
    const MAX_QUEUED_ENDS: usize = 2048;

    /// Wait for a commit before a request is answered without one. A slow disk needs the time, and
    /// Android's last transmission, at 7.5 s, still makes up for a lost response.
    const COMMIT_PATIENCE: Duration = Duration::from_secs(6);
}

/// An owned input that can be queued.
#[derive(Debug)]
pub(super) enum QueuedInput {
    Datagram {
        bytes: Vec<u8>,
        ends: Endpoints,
    },
    Addresses(Result<sa::Assignment, NoAddress>),
    Verified(Result<Box<VerifiedIdentity>, CertificateError>),
    Revalidated(Result<(), CertificateError>),
    Signed(Option<Vec<u8>>),
    Eap(Box<EapAnswer>),
    Exists(SaId, bool),
    Replacement(Option<Arc<Record>>),
    Placed(Option<GatewayIdentity>),
    Located(Vec<(IpAddr, IpAddr)>),
    Recognized(Option<String>),
    Exchanged(Option<Result<(Vec<u8>, Secret), BadPublicValue>>),
    Command(sa::SaCommand),
    Roam(PathCandidates),
    EspFrom(SocketAddr, Transport),
    Connected(SocketAddr, SocketAddr),
    NotUnique(SaId),
    /// The established record was refused, because its ticket was used or withdrawn meanwhile.
    TicketSpent,
}

impl QueuedInput {
    /// Whether this input may join a queue of the given length.
    fn fits_behind(&self, waiting: usize) -> bool {
        match self {
            Self::Datagram { .. } | Self::EspFrom(..) | Self::Connected(..) => waiting < MAX_QUEUED,
            Self::Command(sa::SaCommand::End(_) | sa::SaCommand::EndChild(..)) => {
                waiting < MAX_QUEUED_ENDS
            }
            Self::Command(_) | Self::Roam(_) => waiting < MAX_QUEUED_LOCAL,
            // Answers are bounded by the SA's questions, and the SA asks none during a commit.
            Self::Addresses(_)
            | Self::Verified(_)
            | Self::Revalidated(_)
            | Self::Signed(_)
            | Self::Eap(_)
            | Self::Exists(..)
            | Self::Replacement(_)
            | Self::Placed(_)
            | Self::Located(_)
            | Self::Recognized(_)
            | Self::Exchanged(_)
            | Self::TicketSpent
            | Self::NotUnique(_) => true,
        }
    }

    /// The Message ID, if this is a request of the peer.
    fn request_id(&self) -> Option<u32> {
        let Self::Datagram { bytes, .. } = self else {
            return None;
        };
        let header = Header::parse(bytes).ok().filter(|h| !h.is_response)?;
        Some(header.message_id)
    }

    pub(super) fn as_input(&self) -> Input<'_> {
        match self {
            Self::Datagram { bytes, ends } => Input::Datagram { bytes, ends: *ends },
            Self::Addresses(answer) => Input::Addresses(answer.clone()),
            Self::Verified(answer) => Input::Verified(answer.clone()),
            Self::Revalidated(answer) => Input::Revalidated(answer.clone()),
            Self::Signed(answer) => Input::Signed(answer.clone()),
            Self::Eap(answer) => Input::Eap(answer.clone()),
            Self::Exists(sa, exists) => Input::Exists(*sa, *exists),
            Self::Replacement(record) => Input::Replacement(record.clone()),
            Self::Placed(to) => Input::Placed(to.clone()),
            Self::Located(pairs) => Input::Located(pairs.clone()),
            Self::Recognized(own) => Input::Recognized(own.clone()),
            Self::Exchanged(answer) => Input::Exchanged(answer.clone()),
            Self::Command(command) => Input::Command(command.clone()),
            Self::Roam(ways) => Input::Roam(ways.clone()),
            Self::EspFrom(remote, transport) => Input::EspFrom(*remote, *transport),
            Self::Connected(local, remote) => Input::Connected {
                local: *local,
                remote: *remote,
            },
            Self::TicketSpent => Input::TicketSpent,
            Self::NotUnique(kept) => Input::NotUnique(*kept),
        }
    }
}

/// A request of the peer that waits for the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingRequest {
    id: u32,
    /// The end of its wait, which counts from its first transmission.
    pub(super) overdue_at: UnixMillis,
}

/// An input in the queue of an SA.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) input: QueuedInput,
    /// Set if the input is a request of the peer.
    pub(super) request: Option<WaitingRequest>,
    /// Whether [`SaSlot::next_overdue`] has returned it.
    was_overdue: bool,
}

impl Queued {
    /// The time at which to try an answer without a commit.
    fn timeout(&self) -> Option<UnixMillis> {
        let request = self.request.filter(|_| !self.was_overdue)?;
        Some(request.overdue_at)
    }
}

/// A change being committed, and its deferred effects.
#[derive(Debug)]
pub(super) struct Committing {
    pub(super) records: Vec<Arc<Record>>,
    pub(super) effects: Vec<Effect>,
    /// The record that the change replaces, if requests may be answered while it is undecided.
    pub(super) before: Option<Arc<Record>>,
}

/// One IKE SA in a worker.
#[derive(Debug)]
pub(super) struct SaSlot {
    pub(super) sa: IkeSa,
    /// The pending commit. Inputs are queued while a commit is pending.
    pub(super) committing: Option<Box<Committing>>,
    /// Whether a move of the SA to a sibling is undecided. Inputs are queued meanwhile.
    pub(super) is_released: bool,
    /// Whether we set the SA up in place of one whose peer does not answer.
    pub(super) is_substitute: bool,
    /// The former record, while the effects of the change that closed the SA are performed.
    pub(super) ended: Option<Arc<Record>>,
    queue: VecDeque<Queued>,
    /// While the SA waits: the request that it has last processed, or answered without a commit.
    pub(super) last_request: Option<Box<WaitingRequest>>,
    /// The half-open permit. A failed SA keeps it until it is removed. Boxed, because an
    /// established SA has none.
    pub(super) permit: Option<Box<Permit>>,
    /// Keeps the SA's IKE_SA_INIT request from creating a second SA.
    pub(super) claim: Option<InitClaim>,
    /// Timers are suspended until this time after a refused change.
    pub(super) not_before: UnixMillis,
    /// The Child SAs with deadlines up to this time have been stopped.
    pub(super) enforced_until: UnixMillis,
    /// The inbound and outbound Message IDs last proposed.
    pub(super) proposed: (u32, u32),
    /// The trace of the SA's handshake, while the handshake lasts.
    pub(super) trace: HandshakeTrace,
}

impl SaSlot {
    pub(super) fn new(sa: IkeSa) -> Self {
        let proposed = (sa.record().inbound.next, sa.record().outbound.accounted());
        Self {
            sa,
            committing: None,
            is_released: false,
            is_substitute: false,
            ended: None,
            queue: VecDeque::new(),
            last_request: None,
            permit: None,
            claim: None,
            not_before: UnixMillis::default(),
            enforced_until: UnixMillis::default(),
            proposed,
            trace: HandshakeTrace::default(),
        }
    }

    /// The wait of an input that arrives `now`, if it is a request of the peer.
    pub(super) fn wait_of(&self, input: &QueuedInput, now: UnixMillis) -> Option<WaitingRequest> {
        let id = input.request_id()?;
        let queued = self.queue.iter().filter_map(|queued| queued.request);
        let mut earlier = queued.chain(self.last_request.as_deref().copied());
        let overdue_at = now + COMMIT_PATIENCE;
        let first = earlier.find(|request| request.id == id);
        first.or(Some(WaitingRequest { id, overdue_at }))
    }

    /// The time at which the next queued request is overdue.
    pub(super) fn overdue_at(&self) -> Option<UnixMillis> {
        self.queue.iter().filter_map(Queued::timeout).min()
    }

    /// Returns a copy of a queued request that is overdue, once for each datagram.
    pub(super) fn next_overdue(&mut self, now: UnixMillis) -> Option<QueuedInput> {
        let mut all = self.queue.iter_mut();
        let queued = all.find(|queued| queued.timeout().is_some_and(|at| at <= now))?;
        queued.was_overdue = true;
        let QueuedInput::Datagram { bytes, ends } = &queued.input else {
            return None;
        };
        let bytes = bytes.clone();
        Some(QueuedInput::Datagram { bytes, ends: *ends })
    }

    /// Queues an input until the commit completes. Returns false if the queue is full.
    pub(super) fn enqueue(&mut self, input: QueuedInput, now: UnixMillis) -> bool {
        // A command that ends an SA is repeated until the end is committed.
        if let QueuedInput::Command(end @ (sa::SaCommand::End(_) | sa::SaCommand::EndChild(..))) =
            &input
            && self.commands().any(|queued| queued == end)
        {
            return true;
        }
        let room = input.fits_behind(self.queue.len());
        if room {
            let request = self.wait_of(&input, now);
            self.queue.push_back(Queued {
                input,
                request,
                was_overdue: false,
            });
        }
        room
    }

    /// Removes the earlier transmissions of a request that has been answered.
    pub(super) fn discard_copies_of(&mut self, request: WaitingRequest) {
        self.queue
            .retain(|queued| queued.request.is_none_or(|other| other.id != request.id));
        self.last_request = Some(Box::new(request));
    }

    fn commands(&self) -> impl Iterator<Item = &sa::SaCommand> {
        self.queue.iter().filter_map(|queued| match &queued.input {
            QueuedInput::Command(command) => Some(command),
            _ => None,
        })
    }

    /// The inbound SPI of each Child SA whose packets must stop, and the time: by the record, by
    /// the change that is being committed, or by a command that waits.
    pub(super) fn child_deadlines(&self) -> impl Iterator<Item = (u32, UnixMillis)> {
        let current = self.sa.record().phase.established();
        let next = self.committing.as_ref().and_then(|c| c.records.first());
        self.sa.record().children().iter().filter_map(move |child| {
            let proposed = next.and_then(|next| {
                let same = next.children().iter().find(|c| c.spi_in == child.spi_in)?;
                next.phase.established()?.last_packet_of(same)
            });
            let commanded = self.commands().filter_map(|command| match command {
                sa::SaCommand::End(end) => Some(end.at),
                sa::SaCommand::EndChild(spi, end) if *spi == child.spi_in => Some(end.at),
                _ => None,
            });
            let all = commanded
                .chain(proposed)
                .chain(current?.last_packet_of(child));
            Some((child.spi_in, all.min()?))
        })
    }

    /// Returns the next queued input.
    pub(super) fn dequeue(&mut self) -> Option<Queued> {
        let next = self.queue.pop_front();
        if self.queue.is_empty() {
            // Few SAs ever use the queue again.
            self.queue.shrink_to_fit();
        }
        next
    }

    pub(super) fn is_half_open(&self) -> bool {
        matches!(self.sa.record().phase, Phase::HalfOpen(_))
    }

    /// Whether the peer initiated the SA and has not authenticated to this process.
    pub(super) fn is_unauthenticated(&self) -> bool {
        self.permit.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::record::{CloseReason, Deadline};

    #[test]
    fn a_slot_stays_small() {
        // There is one for each IKE SA: box a field that few SAs use.
        let size = size_of::<SaSlot>();
        assert!(size <= 640, "{size} bytes");
    }

    #[test]
    fn datagrams_leave_room_for_commands_and_answers() {
        let address = "192.0.2.1:500".parse().unwrap();
        let datagram = QueuedInput::Datagram {
            bytes: Vec::new(),
            ends: Endpoints::udp(address, address),
        };
        assert!(datagram.fits_behind(MAX_QUEUED - 1));
        assert!(!datagram.fits_behind(MAX_QUEUED));
        let command = QueuedInput::Command(sa::SaCommand::Delete);
        assert!(command.fits_behind(MAX_QUEUED));
        assert!(!command.fits_behind(MAX_QUEUED_LOCAL));
        let deadline = Deadline::after_delete(UnixMillis(1), CloseReason::Expired);
        let end = QueuedInput::Command(sa::SaCommand::EndChild(7, deadline));
        assert!(end.fits_behind(MAX_QUEUED_LOCAL + 512));
        assert!(QueuedInput::Signed(None).fits_behind(MAX_QUEUED_LOCAL));
    }
}
