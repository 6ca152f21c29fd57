//! The latest events of the whole cluster, and the alerts that are raised.
//!
//! Apply numbers the events, so a number means the same event on every member. An event of apply
//! itself (members, assignments, the policy, alerts) is noted there, exactly once. An event in a
//! process is reported by that process afterwards, in batches.

use crate::{
    command::{Outcome, Refusal},
    limits::{MAX_ALERTS, MAX_EVENTS},
    state::State,
};
use evergate_model::{GatewayId, SaId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{
    collections::VecDeque,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

/// Bytes that hold most encoded events.
const USUAL_LEN: usize = 256;

macro_rules! event_kinds {
    ($($(#[$doc:meta])* $kind:ident = $label:literal,)*) => {
        /// The kind of an event. Its command is encoded by position: new kinds go to the end.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum EventKind {
            $($(#[$doc])* $kind,)*
        }

        impl EventKind {
            /// Every kind.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// The event kind's name in the API.
            pub fn label(self) -> &'static str {
                match self {
                    $(Self::$kind => $label,)*
                }
            }
        }
    };
}

event_kinds! {
    /// An IKE SA was established.
    IkeUp = "ike-up",
    /// An IKE SA ended.
    IkeDown = "ike-down",
    /// An IKE SA was replaced by rekeying.
    IkeRekeyed = "ike-rekeyed",
    /// Reauthentication began, or the peer was asked for it.
    IkeReauthenticating = "ike-reauthenticating",
    /// An outer address or port of an IKE SA changed.
    IkeMoved = "ike-moved",
    /// A redirect was sent or followed.
    IkeRedirected = "ike-redirected",
    /// An exchange of an IKE SA failed.
    IkeFailed = "ike-failed",
    /// A peer did not get past authentication.
    AuthenticationRefused = "authentication-refused",
    /// A Child SA was established.
    ChildUp = "child-up",
    /// A Child SA ended.
    ChildDown = "child-down",
    /// A Child SA was replaced by rekeying.
    ChildRekeyed = "child-rekeyed",
    /// A virtual gateway got a new epoch and owner.
    GatewayAssigned = "gateway-assigned",
    /// The new owner has installed the gateway's SAs.
    GatewayPrepared = "gateway-prepared",
    /// The new owner has the lease, and serves the gateway.
    GatewayServed = "gateway-served",
    /// A process no longer serves a gateway.
    GatewayReleased = "gateway-released",
    /// The lease of a served gateway ran out.
    LeaseLost = "lease-lost",
    /// The lease of a served gateway was granted again.
    LeaseRegained = "lease-regained",
    /// A member's first process registered.
    MemberJoined = "member-joined",
    /// A later process of a member registered.
    MemberRestarted = "member-restarted",
    /// A member is drained, or no longer.
    MemberDrained = "member-drained",
    /// A member was removed.
    MemberRemoved = "member-removed",
    /// A member became the leader.
    MemberLeads = "member-leads",
    /// The policy has a new version.
    ConfigApplied = "config-applied",
    /// An alert was raised.
    AlertRaised = "alert-raised",
    /// An alert was cleared.
    AlertCleared = "alert-cleared",
    /// A member could not keep up with reporting its events.
    EventsLost = "events-lost",
}

/// Something that happened in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The time of the event, on the cluster's clock.
    pub at: UnixMillis,
    /// The kind of event.
    pub kind: EventKind,
    /// The member where the event happened or that it concerns; empty if none.
    pub member: String,
    /// The virtual gateway and its epoch.
    pub gateway: Option<(GatewayId, u32)>,
    /// The SA.
    pub sa: Option<EventSa>,
    /// The cause in a word; may be empty.
    pub reason: String,
    /// A one-sentence description of the event.
    pub text: String,
}

/// The SA of an event, as it was then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventSa {
    /// The IKE SA, or [`Self::NONE`].
    pub ike: SaId,
    /// The SA's connection.
    pub connection: String,
    /// The peer's address and port.
    pub remote: SocketAddr,
    /// The peer's proven identity; empty if there is none.
    pub remote_id: String,
    /// The virtual addresses leased to the peer.
    pub peer_vips: Vec<IpAddr>,
    /// The name and our SPI of the Child SA, if the event concerns one.
    pub child: Option<(String, u32)>,
}

impl EventSa {
    /// Stands for the SA that a refused IKE_SA_INIT request did not get. No SA has the SPI zero
    /// (RFC 7296 §3.1).
    pub const NONE: SaId = SaId(0);
}

impl Event {
    /// An event without gateway, SA or reason.
    pub fn new(at: UnixMillis, kind: EventKind, member: &str, text: String) -> Self {
        Self {
            at,
            kind,
            member: member.to_owned(),
            gateway: None,
            sa: None,
            reason: String::new(),
            text,
        }
    }

    /// Sets the reason.
    #[must_use]
    pub fn because(mut self, reason: &str) -> Self {
        reason.clone_into(&mut self.reason);
        self
    }

    /// Sets the gateway and its epoch.
    #[must_use]
    pub fn of_gateway(mut self, gateway: GatewayId, epoch: u32) -> Self {
        self.gateway = Some((gateway, epoch));
        self
    }
}

/// An event as the state keeps it: encoded, in a third of the memory. It is serialised as an
/// [`Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Event", into = "Event")]
pub struct PackedEvent {
    kind: EventKind,
    encoded: Arc<[u8]>,
}

impl PackedEvent {
    fn new(event: &Event) -> Self {
        let mut encoded = Vec::with_capacity(USUAL_LEN);
        postcard::to_extend(event, &mut encoded).expect("an event can be encoded");
        Self {
            kind: event.kind,
            encoded: encoded.into(),
        }
    }

    /// The kind of event.
    pub fn kind(&self) -> EventKind {
        self.kind
    }

    /// Decodes the event.
    pub fn unpack(&self) -> Event {
        postcard::from_bytes(&self.encoded).expect("the bytes are those of an event")
    }
}

impl From<Event> for PackedEvent {
    fn from(event: Event) -> Self {
        Self::new(&event)
    }
}

impl From<PackedEvent> for Event {
    fn from(packed: PackedEvent) -> Self {
        packed.unpack()
    }
}

/// A lasting condition that needs an operator. Name and subject identify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// The condition, in a word.
    pub name: String,
    /// The affected object: a member, a gateway, a pool or a certificate.
    pub subject: String,
    /// The condition when the alert was raised, in a sentence.
    pub text: String,
    /// The time when the alert was raised.
    pub since: UnixMillis,
}

impl Alert {
    /// Whether both alerts have the same name and subject.
    pub fn is_same(&self, other: &Self) -> bool {
        self.name == other.name && self.subject == other.subject
    }
}

/// The latest events, oldest first.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventLog {
    /// Number of events that are no longer kept.
    forgotten: u64,
    latest: VecDeque<PackedEvent>,
}

impl EventLog {
    fn push(&mut self, event: &Event) {
        if self.latest.len() >= MAX_EVENTS {
            self.latest.pop_front();
            self.forgotten = self.forgotten.saturating_add(1);
        }
        self.latest.push_back(PackedEvent::new(event));
    }
}

impl State {
    /// The number of the latest event. The first is 1.
    pub fn last_event(&self) -> u64 {
        let log = &self.body.events;
        log.forgotten.saturating_add(log.latest.len() as u64)
    }

    /// The kept events with a higher number, in order, each with its number.
    pub fn events_after(&self, number: u64) -> impl Iterator<Item = (u64, &PackedEvent)> {
        let log = &self.body.events;
        let seen = usize::try_from(number.saturating_sub(log.forgotten)).unwrap_or(usize::MAX);
        let seen = seen.min(log.latest.len());
        let numbers = log.forgotten.saturating_add(seen as u64 + 1)..=u64::MAX;
        numbers.zip(log.latest.range(seen..))
    }

    /// The alerts that are raised, oldest first.
    pub fn alerts(&self) -> &[Alert] {
        &self.body.alerts
    }

    pub(crate) fn note(&mut self, event: Event) {
        self.body.events.push(&event);
    }

    /// Notes an event of a member. `what` continues a sentence that begins with the member's name.
    pub(crate) fn note_member(&mut self, kind: EventKind, member: &str, what: &str) {
        let text = format!("{member} {what}");
        self.note(Event::new(self.clock(), kind, member, text));
    }

    pub(crate) fn record_events(&mut self, events: &[Arc<Event>]) -> Outcome {
        for event in events {
            self.body.events.push(event);
        }
        Outcome::Applied
    }

    pub(crate) fn set_alerts(&mut self, alerts: &[Alert]) -> Result<Outcome, Refusal> {
        if alerts.len() > MAX_ALERTS {
            return Err(Refusal::Limit("alerts"));
        }
        let now = self.clock();
        let before = std::mem::take(&mut self.body.alerts).into_iter();
        let (mut raised, cleared): (Vec<_>, Vec<_>) =
            before.partition(|old| alerts.iter().any(|new| new.is_same(old)));
        for alert in cleared {
            let text = format!("no longer true: {}", alert.text);
            self.note(Event::new(now, EventKind::AlertCleared, "", text).because(&alert.name));
        }
        for alert in alerts {
            if !raised.iter().any(|old| old.is_same(alert)) {
                let event = Event::new(now, EventKind::AlertRaised, "", alert.text.clone());
                self.note(event.because(&alert.name));
                raised.push(alert.clone());
            }
        }
        self.body.alerts = raised;
        Ok(Outcome::Applied)
    }
}
