//! The context of a step in progress: the next version of the record and its effects.

use super::{
    Effect, Env, Failure, IkeEvent, IvCounter, Question, RecordChange, Step, auth::Authenticated,
    ending::inbound_grace, runtime::SaRuntime,
};
use crate::{
    crypto::{self, IkeKeys, IkeSuite},
    record::{
        AnyPhase, ChildRecord, CloseReason, Established, PendingRequest, Phase, Record,
        RequestKind, Role, Tombstone,
    },
    wire::{ExchangeType, Header, Notify, NotifyType, Payload, Protocol},
};
use evergate_model::{Endpoints, Secret, Transport, UnixMillis};
use std::{net::SocketAddr, time::Duration};

evergate_catalog::limits! {
    /// How long a closed IKE SA answers retransmissions. Longer than a peer retransmits a request.
    const TOMBSTONE: Duration = Duration::from_secs(180);
}

/// The replication required before a step's effects may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Durability {
    Nothing,
    Lazy,
    Barrier,
}

/// A step in progress. Handlers modify `record`, a copy that takes effect only once committed.
///
/// `P` is the SA's phase, known at run time ([`Phase`]) or at compile time
/// ([`EstablishedContext`]).
pub(super) struct StepContext<'t, 'e, P = Phase> {
    pub(super) runtime: &'t mut SaRuntime,
    pub(super) env: &'t mut Env<'e>,
    pub(super) record: Record<P>,
    pub(super) effects: Vec<Effect>,
    /// Records of other SAs that this step creates.
    pub(super) created: Vec<Record>,
    /// A request could not be made because the window is full.
    pub(super) window_full: bool,
    /// Local and remote address of the request being answered, which its response uses (RFC
    /// 7296 §2.11).
    pub(super) arrived: Option<(SocketAddr, SocketAddr)>,
    /// The transport of the message being processed, or the SA's transport for other inputs.
    pub(super) transport: Transport,
    /// Set once both ends are authenticated; the step then continues with an established SA.
    pub(super) authenticated: Option<Authenticated<'e>>,
    /// The tombstone, if the SA closes in this step.
    closed: Option<Box<Tombstone>>,
    durability: Durability,
    revision: u64,
}

/// A step of an established SA. Handlers that need this phase are methods of this type, so they
/// cannot run in another. An SA closed during the step loses its Child SAs but is otherwise
/// unchanged until the step ends.
pub(super) type EstablishedContext<'t, 'e> = StepContext<'t, 'e, Box<Established>>;

/// A point within a step to roll back to.
pub(super) struct Savepoint<P> {
    record: Record<P>,
    effects: usize,
    created: usize,
}

impl<'t, 'e, P> StepContext<'t, 'e, P> {
    pub(super) fn new(runtime: &'t mut SaRuntime, record: Record<P>, env: &'t mut Env<'e>) -> Self {
        Self {
            runtime,
            env,
            effects: Vec::new(),
            created: Vec::new(),
            window_full: false,
            arrived: None,
            transport: record.path.transport,
            authenticated: None,
            closed: None,
            durability: Durability::Nothing,
            revision: record.revision,
            record,
        }
    }

    /// Continues the step in another phase.
    pub(super) fn into_phase<Q>(self, phase: Q) -> StepContext<'t, 'e, Q> {
        StepContext {
            runtime: self.runtime,
            env: self.env,
            record: self.record.replace_phase(phase).0,
            effects: self.effects,
            created: self.created,
            window_full: self.window_full,
            arrived: self.arrived,
            transport: self.transport,
            authenticated: self.authenticated,
            closed: self.closed,
            durability: self.durability,
            revision: self.revision,
        }
    }

    pub(super) fn finish(self) -> Step
    where
        P: Into<Phase>,
    {
        self.runtime.shrink();
        let (record, phase) = self.record.replace_phase(());
        let phase = self.closed.map_or_else(|| phase.into(), Phase::Closed);
        let (mut record, ()) = record.replace_phase(phase);
        let change = match self.durability {
            Durability::Nothing => RecordChange::None,
            Durability::Lazy => RecordChange::Lazy(Box::new(record)),
            Durability::Barrier => {
                record.revision = self.revision + 1;
                let mut records = vec![record];
                records.extend(self.created);
                RecordChange::Barrier(records)
            }
        };
        Step {
            change,
            effects: self.effects,
        }
    }

    /// Captures the current state for [`Self::undo`].
    pub(super) fn savepoint(&self) -> Savepoint<P>
    where
        P: Clone,
    {
        Savepoint {
            record: self.record.clone(),
            effects: self.effects.len(),
            created: self.created.len(),
        }
    }

    /// Rolls the record and effects back to a savepoint.
    pub(super) fn undo(&mut self, since: Savepoint<P>) {
        self.record = since.record;
        self.effects.truncate(since.effects);
        self.created.truncate(since.created);
        self.closed = None;
    }

    /// Whether the SA ends in this step.
    pub(super) fn is_closed(&self) -> bool {
        self.closed.is_some()
    }

    /// The change must be committed before the effects.
    pub(super) fn commit(&mut self) {
        self.durability = Durability::Barrier;
    }

    /// The change may be replicated later.
    pub(super) fn commit_lazily(&mut self) {
        self.durability = self.durability.max(Durability::Lazy);
    }

    pub(super) fn now(&self) -> UnixMillis {
        self.env.now
    }

    /// Emits a question for the caller.
    pub(super) fn ask(&mut self, question: Question) {
        self.effects.push(Effect::Ask(question));
    }

    pub(super) fn report(&mut self, event: IkeEvent) {
        self.effects.push(Effect::Report(event));
    }

    pub(super) fn fail(&mut self, what: Failure) {
        self.report(IkeEvent::Failed { what });
    }

    pub(super) fn ignore(&mut self, what: Failure) {
        self.report(IkeEvent::Ignored { what });
    }
}

impl EstablishedContext<'_, '_> {
    /// The SA's established state.
    pub(super) fn established(&mut self) -> &mut Established {
        &mut self.record.phase
    }
}

impl<P: AnyPhase> StepContext<'_, '_, P> {
    /// Suite and keys, once there are any.
    pub(super) fn protection(&self) -> Option<(IkeSuite, &IkeKeys)> {
        self.record.phase.protection()
    }

    /// The key that opens the peer's messages.
    pub(super) fn opening_key<'k>(&self, keys: &'k IkeKeys) -> &'k Secret {
        match self.record.role {
            Role::Initiator => &keys.er,
            Role::Responder => &keys.ei,
        }
    }

    /// Seals a message without fragmenting it. Returns `None` if there are no keys or no IVs left,
    /// in which case nothing may be sent.
    pub(super) fn seal_whole(
        &mut self,
        exchange: ExchangeType,
        is_response: bool,
        message_id: u32,
        payloads: &[Payload],
    ) -> Option<Vec<u8>> {
        let header = header(&self.record, exchange, is_response, message_id);
        let (suite, keys) = self.protection()?;
        let key = match self.record.role {
            Role::Initiator => &keys.ei,
            Role::Responder => &keys.er,
        };
        let iv = match (exchange, payloads) {
            (ExchangeType::INFORMATIONAL, []) => IvCounter::of_empty(message_id, is_response),
            _ => self.env.ivs.next()?,
        };
        Some(crypto::seal(suite.cipher(), key, iv, &header, payloads))
    }

    /// Queues a message to the peer for sending.
    pub(super) fn send(&mut self, datagrams: &[Vec<u8>]) {
        let ends = self.record.path.ends();
        self.send_to(datagrams, ends);
        if let Some(remote) = self.second_destination() {
            self.send_to(datagrams, Endpoints { remote, ..ends });
        }
    }

    /// Queues a message for sending between these addresses.
    pub(super) fn send_to(&mut self, datagrams: &[Vec<u8>], ends: Endpoints) {
        let each = datagrams.iter().map(|datagram| Effect::Send {
            datagram: datagram.clone(),
            ends,
        });
        self.effects.extend(each);
    }

    /// Answers the peer's request `id`: the response is kept for retransmissions.
    pub(super) fn respond(&mut self, exchange: ExchangeType, id: u32, payloads: &[Payload]) {
        let Some(datagrams) = self.seal(exchange, true, id, payloads) else {
            return;
        };
        let path = self.record.path;
        let (local, remote) = self.arrived.unwrap_or((path.local, path.remote));
        let ends = Endpoints {
            local,
            remote,
            transport: self.transport,
        };
        self.send_to(&datagrams, ends);
        self.record.inbound.answer(id, datagrams);
    }

    /// Queues a request. The caller must commit it in full before it is first sent.
    pub(super) fn request(
        &mut self,
        exchange: ExchangeType,
        payloads: &[Payload],
        task: RequestKind,
    ) {
        if !self.record.outbound.has_room_without(None) {
            self.window_full = true;
            return;
        }
        let id = self.record.outbound.next;
        let Some(datagrams) = self.seal(exchange, false, id, payloads) else {
            return;
        };
        self.send(&datagrams);
        self.runtime.probe_due = false;
        self.runtime.observation_due = false;
        if self.record.outbound.pending.is_empty() {
            self.runtime.requests.since = self.env.now;
        }
        self.record.outbound.push(PendingRequest {
            id,
            datagrams,
            task,
            deleted: Vec::new(),
        });
        self.restart_retransmit_timer();
    }

    /// Restarts the last request's retransmission timer, on first transmission or while its
    /// response is being processed.
    pub(super) fn restart_retransmit_timer(&mut self) {
        let id = self.record.outbound.last_id();
        let wait = self.env.policy.retransmit.wait(1).unwrap_or_default();
        let repeat = super::runtime::RetransmitState {
            sent: 1,
            at: self.env.now + wait,
        };
        self.runtime.requests.retransmits.insert(id, repeat);
    }

    /// Removes and returns an answered request.
    pub(super) fn complete(&mut self, id: u32) -> Option<PendingRequest> {
        self.runtime.requests.retransmits.remove(&id);
        self.record.outbound.take(id)
    }

    /// Closes the SA, leaving a tombstone and notifying the data plane.
    pub(super) fn close(&mut self, reason: CloseReason) {
        let protection = self.protection().map(|(suite, keys)| (suite, keys.clone()));
        if let Some(e) = self.record.phase.established_mut() {
            let last_packets: Vec<_> = e.children.iter().map(|c| e.last_packet_of(c)).collect();
            let gone = std::mem::take(&mut e.children);
            let addresses = std::mem::take(&mut e.our_vips);
            for (ChildRecord { name, spi_in, .. }, last) in gone.into_iter().zip(last_packets) {
                // Packets that the peer sent before switching IKE SAs or deleting this one may
                // arrive after its request.
                let grace = match reason {
                    CloseReason::DeletedByPeer
                    | CloseReason::Reauthenticated
                    | CloseReason::Redirected => inbound_grace(last, self.env.now),
                    _ => Duration::ZERO,
                };
                self.effects.push(Effect::RemoveChild { spi_in, grace });
                self.report(IkeEvent::ChildClosed {
                    name,
                    spi_in,
                    reason,
                });
            }
            if !addresses.is_empty() {
                self.effects.push(Effect::ReleaseAddresses { addresses });
            }
        }
        self.record.outbound.pending.clear();
        self.runtime.requests.forget();
        self.runtime.setup.pending_auth = None;
        self.runtime.setup.tls = None;
        self.runtime.pacing.keepalive_at = None;
        self.closed = Some(Box::new(Tombstone {
            protection,
            reason,
            expires_at: self.env.now + TOMBSTONE,
        }));
        self.report(IkeEvent::IkeClosed { reason });
        self.commit();
    }
}

/// The header of a message of ours.
pub(super) fn header<P>(
    record: &Record<P>,
    exchange: ExchangeType,
    is_response: bool,
    message_id: u32,
) -> Header {
    let (initiator_spi, responder_spi) = match record.role {
        Role::Initiator => (record.id.0, record.remote_spi),
        Role::Responder => (record.remote_spi, record.id.0),
    };
    Header {
        initiator_spi,
        responder_spi,
        minor_version: 0,
        exchange,
        from_initiator: record.role == Role::Initiator,
        is_response,
        higher_version: false,
        message_id,
    }
}

/// A notify about no particular SA.
pub(super) fn notify(kind: NotifyType, data: Vec<u8>) -> Payload {
    Payload::Notify(Notify {
        protocol: Protocol::NONE,
        spi: Vec::new(),
        kind,
        data,
    })
}

/// The first notify of this type.
pub(super) fn find_notify(payloads: &[Payload], kind: NotifyType) -> Option<&Notify> {
    payloads.iter().find_map(|p| match p {
        Payload::Notify(n) if n.kind == kind => Some(n),
        _ => None,
    })
}

/// The first notify that reports an error.
pub(super) fn find_error(payloads: &[Payload]) -> Option<&Notify> {
    payloads.iter().find_map(|p| match p {
        Payload::Notify(n) if n.kind.is_error() => Some(n),
        _ => None,
    })
}

/// A refusal of the peer's request: the notify to send and the failure to report.
#[derive(Debug)]
pub(super) struct Refused {
    pub(super) notify: Notify,
    pub(super) failure: Failure,
}

impl Refused {
    pub(super) fn new(kind: NotifyType, failure: Failure) -> Self {
        Self::with_data(kind, Vec::new(), failure)
    }

    pub(super) fn with_data(kind: NotifyType, data: Vec<u8>, failure: Failure) -> Self {
        let notify = Notify {
            protocol: Protocol::NONE,
            spi: Vec::new(),
            kind,
            data,
        };
        Self { notify, failure }
    }

    /// The request lacks a payload, has one too many, or one that does not belong there (RFC 7296
    /// §2.21).
    pub(super) fn syntax(what: &'static str) -> Self {
        Self::syntax_because(Failure::Invalid(what))
    }

    /// An INVALID_SYNTAX refusal with a specific failure.
    pub(super) fn syntax_because(failure: Failure) -> Self {
        Self::new(NotifyType::INVALID_SYNTAX, failure)
    }
}

/// Extracts the only payload of a kind; more than one, or none, is a syntax error.
macro_rules! only {
    ($payloads:expr, $variant:ident) => {{
        let mut found = $payloads.iter().filter_map(|p| match p {
            wire::Payload::$variant(x) => Some(x),
            _ => None,
        });
        match (found.next(), found.next()) {
            (Some(x), None) => Ok(x),
            (None, _) => Err(concat!("no ", stringify!($variant), " payload")),
            (Some(_), Some(_)) => Err(concat!("two ", stringify!($variant), " payloads")),
        }
    }};
}
pub(super) use only;

/// Extracts the payload of a kind that may be absent; more than one is a syntax error.
macro_rules! at_most_one {
    ($payloads:expr, $variant:ident) => {{
        let mut found = $payloads.iter().filter_map(|p| match p {
            wire::Payload::$variant(x) => Some(x),
            _ => None,
        });
        match (found.next(), found.next()) {
            (x, None) => Ok(x),
            (_, Some(_)) => Err(concat!("two ", stringify!($variant), " payloads")),
        }
    }};
}
pub(super) use at_most_one;
