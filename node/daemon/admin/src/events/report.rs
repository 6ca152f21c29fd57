//! Reports this process's events to the replicated state.
//!
//! Events are gathered for a moment and proposed lazily: under load they join an entry that is
//! written anyway, and no handshake waits for them. Events that are not reported yet are lost when
//! the process dies.

use super::describe::describe;
use evergate_api::error::clipped;
use evergate_gateway::events::{GatewayEvent, Notice, StreamItem};
use evergate_host::until_tick;
use evergate_member::cluster::MemberContext;
use evergate_model::GatewayId;
use evergate_state::{Command, Event, EventKind, EventSa, Topic};
use futures::FutureExt;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{MissedTickBehavior, interval};

evergate_catalog::limits! {
    /// Interval at which a member reports its events. Handshakes share the commit.
    const REPORT_INTERVAL: Duration = Duration::from_millis(200);
}

/// Events at which a report is sent before the interval ends. This many fit into one log entry,
/// even at their maximum length.
const MAX_BATCH: usize = 512;

struct Reporter {
    node: Arc<MemberContext>,
    batch: Vec<Arc<Event>>,
    /// Events that could not be reported since the last report.
    lost: u64,
    /// The epoch of each served gateway, and whether it had its lease at the last check.
    served: BTreeMap<GatewayId, (u32, bool)>,
    leads: bool,
}

/// Subscribes at once, and returns the task that reports until the member stops.
pub(crate) fn start(node: Arc<MemberContext>) -> impl Future<Output = ()> {
    let bus = &node.gateways.parts.events;
    let mut events = bus.subscribe();
    let mut notices = bus.notices();
    let stop = node.stopping.clone();
    let before = node.gateways.all();
    let mut reporter = Reporter {
        node,
        batch: Vec::new(),
        lost: 0,
        served: BTreeMap::new(),
        leads: false,
    };
    for service in before.iter().filter(|service| service.may_send()) {
        reporter.serves(
            service.gateway,
            service.epoch,
            "the gateway is served".into(),
        );
    }
    async move {
        let mut period = interval(REPORT_INTERVAL);
        period.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let node = Arc::clone(&reporter.node);
        let mut applied = node.replica.follow(Topic::Cluster);
        let mut served = node.gateways.served();
        let mut leader = node.replica.cluster().leader();
        // A holdover changes this value, but not the served gateways.
        let mut can_commit = node.coordinator.can_commit();
        let mut is_idle = false;
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Some(item) = events.next() => {
                    // A gateway is prepared before it is served, and the two streams have no order.
                    while let Some(Some(notice)) = notices.next().now_or_never() {
                        reporter.on_notice(notice);
                    }
                    reporter.on_item(item);
                }
                Some(notice) = notices.next() => reporter.on_notice(notice),
                Ok(()) = applied.changed(), if is_idle => {}
                Ok(()) = served.changed(), if is_idle => {}
                Ok(()) = leader.changed(), if is_idle => {}
                Ok(()) = can_commit.changed(), if is_idle => {}
                _ = period.tick(), if !is_idle => {
                    reporter.look();
                    reporter.report();
                    is_idle = reporter.is_settled() && *can_commit.borrow();
                    continue;
                }
            }
            if std::mem::take(&mut is_idle) {
                period.reset_after(until_tick(REPORT_INTERVAL));
            }
        }
        while let Some(item) = events.try_next() {
            reporter.on_item(item);
        }
        reporter.report();
    }
}

impl Reporter {
    fn event(&self, kind: EventKind, text: String) -> Event {
        let now = self.node.clock.now();
        Event::new(now, kind, &self.node.name, text)
    }

    fn add(&mut self, event: Event) {
        self.batch.push(Arc::new(event));
        if self.batch.len() >= MAX_BATCH {
            self.report();
        }
    }

    fn add_of_gateway(
        &mut self,
        kind: EventKind,
        (gateway, epoch): (GatewayId, u32),
        text: String,
    ) {
        self.add(self.event(kind, text).of_gateway(gateway, epoch));
    }

    fn serves(&mut self, gateway: GatewayId, epoch: u32, text: String) {
        let known = self.served.insert(gateway, (epoch, true));
        if known.is_none_or(|(known, _)| known != epoch) {
            self.add_of_gateway(EventKind::GatewayServed, (gateway, epoch), text);
        }
    }

    fn on_item(&mut self, item: StreamItem) {
        let event = match item {
            StreamItem::Event(event) => event,
            StreamItem::Missed(missed) => return self.lost += missed,
        };
        match &*event {
            GatewayEvent::Served {
                gateway,
                epoch,
                sas,
            } => {
                let established = sas.iter().filter(|r| r.identities().is_some()).count();
                let text = format!("the gateway is served, with {established} IKE SAs");
                self.serves(*gateway, *epoch, text);
            }
            GatewayEvent::Released { gateway, epoch } => {
                self.served.remove(gateway);
                let text = "the gateway is no longer served here".into();
                self.add_of_gateway(EventKind::GatewayReleased, (*gateway, *epoch), text);
            }
            // The sessions go on, and a change of routes can move thousands.
            GatewayEvent::MovedIn { .. } | GatewayEvent::MovedOut { .. } => {}
            GatewayEvent::Sa(event) => {
                let now = self.node.clock.now();
                if let Some(event) = describe(event, now, &self.node.name) {
                    self.add(event);
                }
            }
        }
    }

    fn on_notice(&mut self, notice: Notice) {
        match notice {
            Notice::Missed(missed) => self.lost += missed,
            Notice::Refused { event, suppressed } => {
                let now = self.node.clock.now();
                if let Some(mut event) = describe(&event, now, &self.node.name) {
                    event.kind = EventKind::AuthenticationRefused;
                    if suppressed > 0 {
                        event.text += &format!(" ({suppressed} earlier refusals have no event)");
                    }
                    self.add(event);
                }
            }
            Notice::InitRefused {
                connection,
                remote,
                failure,
            } => {
                let mut event = self
                    .event(EventKind::IkeFailed, clipped(&failure))
                    .because(failure.reason().label());
                event.sa = Some(EventSa {
                    ike: EventSa::NONE,
                    connection,
                    remote,
                    remote_id: String::new(),
                    peer_vips: Vec::new(),
                    child: None,
                });
                self.add(event);
            }
            Notice::Prepared {
                gateway,
                epoch,
                took,
            } => {
                let text = format!(
                    "the gateway's SAs were installed in {took:.1?}; the gateway waits for its \
                     lease"
                );
                self.add_of_gateway(EventKind::GatewayPrepared, (gateway, epoch), text);
            }
        }
    }

    /// Whether everything is reported, and every served gateway has its lease.
    fn is_settled(&self) -> bool {
        self.lost == 0 && self.served.values().all(|(_, is_leased)| *is_leased)
    }

    /// Checks for the changes that publish no event: those of leases, and of the leader.
    fn look(&mut self) {
        for service in self.node.gateways.all() {
            let holds_over = self.node.coordinator.is_in_holdover(&service);
            let at = (service.gateway, service.epoch);
            let leased = service.may_send() && !holds_over;
            let known = self.served.get_mut(&service.gateway);
            let Some((_, had)) = known.filter(|known| **known == (service.epoch, !leased)) else {
                continue;
            };
            *had = leased;
            match leased {
                true => self.add_of_gateway(
                    EventKind::LeaseRegained,
                    at,
                    "the gateway has a lease again".into(),
                ),
                false if holds_over => self.add_of_gateway(
                    EventKind::LeaseLost,
                    at,
                    "the gateway has no lease, and forwards in holdover".into(),
                ),
                false => self.add_of_gateway(
                    EventKind::LeaseLost,
                    at,
                    "the gateway has no lease, and sends nothing".into(),
                ),
            }
        }
        let coordinator = &self.node.coordinator;
        let leads = coordinator.leads() && !coordinator.is_alone();
        if !std::mem::replace(&mut self.leads, leads) && leads {
            let text = format!("{} is the leader", self.node.name);
            self.add(self.event(EventKind::MemberLeads, text));
        }
    }

    fn report(&mut self) {
        let mut batch = std::mem::take(&mut self.batch);
        let count = batch.len() as u64;
        if self.lost > 0 {
            let text = format!("{} events could not be reported", self.lost);
            batch.push(Arc::new(self.event(EventKind::EventsLost, text)));
        }
        if batch.is_empty() {
            return;
        }
        self.lost = match self
            .node
            .replica
            .propose_lazy(vec![Command::ReportEvents(batch)])
        {
            Ok(()) => 0,
            Err(_) => self.lost + count,
        };
    }
}
