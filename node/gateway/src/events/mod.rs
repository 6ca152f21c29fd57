//! A single stream of events about virtual gateways and their SAs.
//!
//! Each event is published once, by the worker it occurs on, and publishing never waits for
//! subscribers. The stream is bounded: a lagging subscriber learns how many events it missed and
//! reads the replicated state, which is never older than the events.
//!
//! Two consumers must not lag, so they are called synchronously:
//! - the log ([`log`]), whose lines follow the order of outgoing messages and appear before a peer
//!   can learn of the event;
//! - callers waiting for the outcome of a command ([`watchers`]), which must never miss it.

mod log;
#[cfg(test)]
pub(crate) mod samples;
mod watchers;

pub(crate) use log::{missed, reason_name};
pub(crate) use watchers::Watcher;

use crate::{admission::Admission, rate::RateLimit};
use evergate_ike::{record::Record, sa};
use evergate_model::{GatewayId, SaId};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::broadcast::{
    self,
    error::{RecvError, TryRecvError},
};
use watchers::Watchers;

/// Maximum subscriber lag, in events. Enough for a few thousand SAs closing at once.
const BEHIND: usize = 8192;

/// An event of a virtual gateway that this process serves.
#[derive(Clone, Debug)]
pub enum Event {
    /// This process serves the gateway from now on.
    Served {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch under which it is served.
        epoch: u32,
        /// The IKE SAs set up by earlier processes or other members.
        sas: Vec<Arc<Record>>,
    },
    /// This process no longer serves the gateway. Its SAs continue in another process.
    Released {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch that is over.
        epoch: u32,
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
    /// The event.
    pub what: sa::Event,
}

/// The process-wide event bus.
#[derive(Debug)]
pub struct Events {
    stream: broadcast::Sender<Arc<Event>>,
    /// The served gateways and their epochs, according to the events so far.
    served: Mutex<BTreeMap<GatewayId, u32>>,
    watchers: Watchers,
    /// Limits log lines caused by unauthenticated peers.
    stranger_lines: Arc<RateLimit>,
}

impl Events {
    /// Creates a bus without subscribers. `admission` limits log lines caused by unauthenticated
    /// peers.
    pub fn new(admission: &Admission) -> Self {
        Self::with(Arc::clone(&admission.stranger_lines))
    }

    fn with(stranger_lines: Arc<RateLimit>) -> Self {
        Self {
            stream: broadcast::Sender::new(BEHIND),
            served: Mutex::default(),
            watchers: Watchers::default(),
            stranger_lines,
        }
    }

    /// Publishes that this process serves a gateway from now on, and the IKE SAs that it has taken
    /// over.
    pub(crate) fn serve(&self, gateway: GatewayId, epoch: u32, sas: Vec<Arc<Record>>) {
        let mut served = self.served_now();
        served.insert(gateway, epoch);
        self.send(Event::Served {
            gateway,
            epoch,
            sas,
        });
    }

    /// Publishes that a gateway is served no longer, if it was.
    pub fn release(&self, gateway: GatewayId) {
        let mut served = self.served_now();
        if let Some(epoch) = served.remove(&gateway) {
            self.send(Event::Released { gateway, epoch });
        }
    }

    /// Publishes an IKE SA event. An unauthenticated peer can cause any number of events, so those
    /// go only to the rate-limited log and to command watchers. Otherwise junk could make
    /// subscribers miss real events.
    pub(crate) fn publish(&self, event: SaEvent, is_stranger: bool) {
        log::write(&event, is_stranger, &self.stranger_lines);
        self.watchers.tell(event.record.id, &event.what);
        if !is_stranger && !matches!(event.what, sa::Event::Ignored { .. }) {
            self.send(Event::Sa(event));
        }
    }

    /// Subscribes to all future events.
    pub fn subscribe(&self) -> Subscription {
        Subscription(self.stream.subscribe())
    }

    /// The gateways that are served, with their epochs.
    pub(crate) fn served(&self) -> BTreeMap<GatewayId, u32> {
        self.served_now().clone()
    }

    /// Registers a watcher for the outcome of a command to an IKE SA. Returns false if it has too
    /// many.
    pub(crate) fn watch(&self, sa: SaId, watcher: Watcher) -> bool {
        self.watchers.watch(sa, watcher)
    }

    /// Notifies the watchers of an IKE SA that it is no longer served.
    pub(crate) fn unwatch(&self, sa: SaId) {
        self.watchers.forget(sa);
    }

    fn served_now(&self) -> MutexGuard<'_, BTreeMap<GatewayId, u32>> {
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, event: Event) {
        // Without subscribers the event is discarded.
        let _ = self.stream.send(Arc::new(event));
    }
}

/// An item received by a subscriber.
#[derive(Clone, Debug)]
pub enum Heard {
    /// The next event.
    Event(Arc<Event>),
    /// The subscriber lagged and lost this many events. The state reflects their effects.
    Missed(u64),
}

/// A subscriber's end of the event stream.
#[derive(Debug)]
pub struct Subscription(broadcast::Receiver<Arc<Event>>);

impl Subscription {
    /// Waits for the next event, or returns `None` once the stream is closed. Cancel safe.
    pub async fn next(&mut self) -> Option<Heard> {
        match self.0.recv().await {
            Ok(event) => Some(Heard::Event(event)),
            Err(RecvError::Lagged(missed)) => Some(Heard::Missed(missed)),
            Err(RecvError::Closed) => None,
        }
    }

    /// Returns the next event if one is ready.
    pub(crate) fn try_next(&mut self) -> Option<Heard> {
        match self.0.try_recv() {
            Ok(event) => Some(Heard::Event(event)),
            Err(TryRecvError::Lagged(missed)) => Some(Heard::Missed(missed)),
            Err(TryRecvError::Empty | TryRecvError::Closed) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::{record::CloseReason, sa::Failure};

    fn events() -> Events {
        Events::with(Arc::new(RateLimit::new(1)))
    }

    fn closed(id: u64) -> SaEvent {
        SaEvent {
            epoch: 1,
            record: Arc::new(samples::established(id, Vec::new())),
            what: sa::Event::IkeClosed {
                reason: CloseReason::Expired,
            },
        }
    }

    #[tokio::test]
    async fn a_slow_subscriber_is_told_how_much_it_has_missed_and_nobody_waits_for_it() {
        let events = events();
        let mut slow = events.subscribe();
        let all = u64::try_from(BEHIND).unwrap() + 7;
        (0..all).for_each(|id| events.publish(closed(id), false));
        assert!(matches!(slow.next().await, Some(Heard::Missed(7))));
        let rest = std::iter::from_fn(|| slow.try_next());
        let ids = rest.map(|heard| match heard {
            Heard::Event(event) => match &*event {
                Event::Sa(event) => event.record.id.0,
                other => panic!("{other:?}"),
            },
            Heard::Missed(more) => panic!("{more} more"),
        });
        assert!(ids.eq(7..all));
        drop(events);
        assert!(slow.next().await.is_none());
    }

    #[test]
    fn what_strangers_cause_is_for_no_subscriber() {
        let events = events();
        let mut all = events.subscribe();
        events.publish(closed(1), true);
        let ignored = SaEvent {
            what: sa::Event::Ignored {
                what: Failure::NoIkeProposal,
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
        let (events, gateway) = (events(), GatewayId(7));
        let mut all = events.subscribe();
        events.release(gateway);
        events.serve(gateway, 3, Vec::new());
        assert_eq!(events.served(), [(gateway, 3)].into());
        for _ in 0..2 {
            events.release(gateway);
        }
        assert!(events.served().is_empty());
        let heard: Vec<Heard> = std::iter::from_fn(|| all.try_next()).collect();
        let [Heard::Event(first), Heard::Event(last)] = &heard[..] else {
            panic!("{heard:?}");
        };
        assert!(matches!(**first, Event::Served { epoch: 3, .. }));
        assert!(matches!(**last, Event::Released { epoch: 3, .. }));
    }
}
