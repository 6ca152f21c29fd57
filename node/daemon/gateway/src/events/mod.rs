//! A single stream of events about virtual gateways and their SAs.
//!
//! Each event is published once, by the worker it occurs on, and publishing never waits for
//! subscribers. The stream is bounded: a lagging subscriber learns how many events it missed and
//! reads the replicated state, which is never older than the events.
//!
//! Two consumers must not lag, so they are called synchronously:
//! - the log (`log`), whose lines follow the order of outgoing messages and appear before a peer
//!   can learn of the event;
//! - callers waiting for the outcome of a command (`watchers`), which must never miss it.
//!
//! Failures of unauthenticated peers are kept off the stream. A few become a [`Notice`].

mod connections;
mod failures;
mod log;
mod logins;
mod notices;
#[cfg(test)]
pub(crate) mod samples;
pub mod trace;
mod watchers;

pub use connections::{ConnectionFailures, LastFailure};
pub use failures::FailureLog;
pub(crate) use log::missed;
pub use log::reason_name;
pub use notices::{Notice, NoticeListener};
pub(crate) use watchers::OutcomeWatcher;

use crate::{admission::AdmissionControl, events::trace::HandshakeSampler};
use evergate_ike::{record::Record, sa};
use evergate_limiter::RateLimit;
use evergate_model::{GatewayId, SaId};
use evergate_sync::{Mutex, MutexGuard};
use notices::Notices;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::broadcast::{
    self,
    error::{RecvError, TryRecvError},
};
use watchers::Watchers;

evergate_catalog::limits! {
    /// Events by which a subscriber may lag. Enough for a few thousand SAs closing at once.
    const MAX_LAG: usize = 8192;
}

/// An event of a virtual gateway that this process serves.
#[derive(Clone, Debug)]
pub enum GatewayEvent {
    /// This process serves the gateway from now on.
    Served {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch under which it is served.
        epoch: u32,
        /// The IKE SAs set up by earlier processes or other members.
        sas: Vec<Arc<Record>>,
    },
    /// This process no longer serves the gateway. The gateway's SAs continue in another process.
    Released {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch that is over.
        epoch: u32,
    },
    /// IKE SAs have moved to the gateway from a sibling.
    MovedIn {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch under which it is served.
        epoch: u32,
        /// The IKE SAs.
        sas: Vec<Arc<Record>>,
    },
    /// IKE SAs have moved from the gateway to a sibling, where they continue.
    MovedOut {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch under which it is served.
        epoch: u32,
        /// The IKE SAs before the move.
        sas: Vec<Arc<Record>>,
    },
    /// An event of an IKE SA that we initiated or whose peer has authenticated.
    Sa(SaEvent),
}

/// An event of an IKE SA or one of its Child SAs.
#[derive(Clone, Debug)]
pub struct SaEvent {
    /// The epoch under which its gateway is served.
    pub epoch: u32,
    /// The IKE SA after the event.
    pub record: Arc<Record>,
    /// The IKE SA before the change that closed it. A closed record no longer names its peer.
    pub ended: Option<Arc<Record>>,
    /// The event.
    pub what: sa::IkeEvent,
}

/// The process-wide event bus.
#[derive(Debug)]
pub struct EventBus {
    stream: broadcast::Sender<Arc<GatewayEvent>>,
    /// The served gateways and their epochs, according to the events so far.
    served: Mutex<BTreeMap<GatewayId, u32>>,
    watchers: Watchers,
    notices: Notices,
    established: AtomicU64,
    /// Counts and logs failures, also those of unauthenticated peers, which are not on the stream.
    pub failures: FailureLog,
    /// Decides which handshakes are traced.
    pub sampler: HandshakeSampler,
    /// The number of times that a reservation of sequence numbers was extended.
    pub extensions: AtomicU64,
    /// Limits log lines caused by unauthenticated peers.
    unauth_log_limit: Arc<RateLimit>,
}

impl EventBus {
    /// Creates a bus without subscribers. `admission` limits log lines caused by unauthenticated
    /// peers.
    pub fn new(admission: &AdmissionControl) -> Self {
        Self::with(Arc::clone(&admission.unauth_log_limit))
    }

    fn with(unauth_log_limit: Arc<RateLimit>) -> Self {
        Self {
            stream: broadcast::Sender::new(MAX_LAG),
            served: Mutex::default(),
            watchers: Watchers::default(),
            notices: Notices::new(),
            established: AtomicU64::new(0),
            failures: FailureLog::default(),
            sampler: HandshakeSampler::default(),
            extensions: AtomicU64::new(0),
            unauth_log_limit,
        }
    }

    /// Publishes that this process serves a gateway from now on, and the IKE SAs that it has taken
    /// over.
    pub(crate) fn serve(&self, gateway: GatewayId, epoch: u32, sas: Vec<Arc<Record>>) {
        let mut served = self.served_now();
        served.insert(gateway, epoch);
        self.send(GatewayEvent::Served {
            gateway,
            epoch,
            sas,
        });
    }

    /// Publishes that a gateway is no longer served, if it was being served.
    pub fn release(&self, gateway: GatewayId) {
        let mut served = self.served_now();
        if let Some(epoch) = served.remove(&gateway) {
            self.send(GatewayEvent::Released { gateway, epoch });
        }
    }

    /// Publishes an IKE SA event. An unauthenticated peer can cause any number of events, so such
    /// events go only to the rate-limited log and to command watchers. Otherwise junk could make
    /// subscribers miss real events.
    pub(crate) fn publish(&self, event: SaEvent, is_unauthenticated: bool) {
        log::write(&event, is_unauthenticated, self);
        self.watchers.notify(event.record.id, &event.what);
        if is_unauthenticated {
            self.notices.of_unauthenticated_peer(&event);
        }
        if matches!(event.what, sa::IkeEvent::IkeEstablished { .. }) {
            self.established.fetch_add(1, Ordering::Relaxed);
        }
        if !is_unauthenticated && !matches!(event.what, sa::IkeEvent::Ignored { .. }) {
            self.send(GatewayEvent::Sa(event));
        }
    }

    /// The number of IKE SAs that this process has established.
    pub fn established(&self) -> u64 {
        self.established.load(Ordering::Relaxed)
    }

    /// Subscribes to all future events.
    pub fn subscribe(&self) -> Subscription {
        Subscription(self.stream.subscribe())
    }

    /// The gateways that are served, with their epochs.
    pub(crate) fn served(&self) -> BTreeMap<GatewayId, u32> {
        self.served_now().clone()
    }

    /// Registers a watcher for the outcome of a command to an IKE SA. Returns false if the SA has
    /// too many watchers.
    pub(crate) fn watch(&self, sa: SaId, watcher: OutcomeWatcher) -> bool {
        self.watchers.watch(sa, watcher)
    }

    /// Notifies the watchers of an IKE SA that it is no longer served.
    pub(crate) fn unwatch(&self, sa: SaId) {
        self.watchers.forget(sa);
    }

    fn served_now(&self) -> MutexGuard<'_, BTreeMap<GatewayId, u32>> {
        self.served.lock()
    }

    /// Puts an event on the stream. The events of an SA need [`Self::publish`].
    pub(crate) fn send(&self, event: GatewayEvent) {
        // Without subscribers the event is discarded.
        let _ = self.stream.send(Arc::new(event));
    }
}

/// An item received by a subscriber.
#[derive(Clone, Debug)]
pub enum StreamItem {
    /// The next event.
    Event(Arc<GatewayEvent>),
    /// The subscriber lagged and lost this many events. The state reflects their effects.
    Missed(u64),
}

/// A subscriber's end of the event stream.
#[derive(Debug)]
pub struct Subscription(broadcast::Receiver<Arc<GatewayEvent>>);

impl Subscription {
    /// Waits for the next event, or returns `None` once the stream is closed. Cancel safe.
    pub async fn next(&mut self) -> Option<StreamItem> {
        match self.0.recv().await {
            Ok(event) => Some(StreamItem::Event(event)),
            Err(RecvError::Lagged(missed)) => Some(StreamItem::Missed(missed)),
            Err(RecvError::Closed) => None,
        }
    }

    /// Returns the next event if one is ready.
    pub fn try_next(&mut self) -> Option<StreamItem> {
        match self.0.try_recv() {
            Ok(event) => Some(StreamItem::Event(event)),
            Err(TryRecvError::Lagged(missed)) => Some(StreamItem::Missed(missed)),
            Err(TryRecvError::Empty | TryRecvError::Closed) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::{record::CloseReason, sa::Failure};

    fn events() -> EventBus {
        EventBus::with(Arc::new(RateLimit::per_second(1)))
    }

    fn closed(id: u64) -> SaEvent {
        SaEvent {
            epoch: 1,
            ended: None,
            record: Arc::new(samples::established(id, Vec::new())),
            what: sa::IkeEvent::IkeClosed {
                reason: CloseReason::Expired,
            },
        }
    }

    #[tokio::test]
    async fn a_slow_subscriber_is_told_how_much_it_has_missed_and_nobody_waits_for_it() {
        let events = events();
        let mut slow = events.subscribe();
        let all = u64::try_from(MAX_LAG).unwrap() + 7;
        (0..all).for_each(|id| events.publish(closed(id), false));
        assert!(matches!(slow.next().await, Some(StreamItem::Missed(7))));
        let rest = std::iter::from_fn(|| slow.try_next());
        let ids = rest.map(|heard| match heard {
            StreamItem::Event(event) => match &*event {
                GatewayEvent::Sa(event) => event.record.id.0,
                other => panic!("{other:?}"),
            },
            StreamItem::Missed(more) => panic!("{more} more"),
        });
        assert!(ids.eq(7..all));
        drop(events);
        assert!(slow.next().await.is_none());
    }

    #[test]
    fn events_of_unauthenticated_peers_reach_no_subscriber() {
        let events = events();
        let mut all = events.subscribe();
        events.publish(closed(1), true);
        let ignored = SaEvent {
            what: sa::IkeEvent::Ignored {
                what: Failure::Integrity,
            },
            ..closed(2)
        };
        events.publish(ignored, false);
        assert!(all.try_next().is_none());
        events.publish(closed(3), false);
        assert!(all.try_next().is_some());
    }

    #[test]
    fn a_gateway_is_released_once_and_only_if_it_was_served() {
        let events = events();
        let gateway = GatewayId(7);
        let mut all = events.subscribe();
        events.release(gateway);
        events.serve(gateway, 3, Vec::new());
        assert_eq!(events.served(), [(gateway, 3)].into());
        for _ in 0..2 {
            events.release(gateway);
        }
        assert!(events.served().is_empty());
        let heard: Vec<StreamItem> = std::iter::from_fn(|| all.try_next()).collect();
        let [StreamItem::Event(first), StreamItem::Event(last)] = &heard[..] else {
            panic!("{heard:?}");
        };
        assert!(matches!(**first, GatewayEvent::Served { epoch: 3, .. }));
        assert!(matches!(**last, GatewayEvent::Released { epoch: 3, .. }));
    }
}
