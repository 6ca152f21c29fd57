//! Makes lease requests: for the keeper's calls, and for the answers to lease heartbeats.

use crate::cluster::{
    Coordinator, MemberContext,
    message::{LeaderRequest, encode},
    now,
};
use crate::health::Health;
use bytes::Bytes;
use evergate_cluster::raft::GrantHandler;
use evergate_model::wire::Added;
use evergate_ownership::{election::RaftNode, lease::BootTime};
use evergate_sync::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::Instant};

/// A request for leases.
#[derive(Clone, Copy)]
pub(super) struct Asked {
    /// The number of gateways requested.
    pub(super) gateways: usize,
    /// The end of the requested lease.
    pub(super) until: BootTime,
}

/// Makes a request for the gateways assigned to this process, to the leader at these addresses.
pub(super) fn prepare(coordinator: &Coordinator, leader: &str) -> Option<(Asked, Bytes)> {
    let own = coordinator.owners.of(&coordinator.me);
    // Two threads make requests. The clock is read under the lock, so that their times ascend.
    let mut holder = coordinator.leases.holder();
    let sent = now();
    let mut request = holder.request(sent, own);
    drop(holder);
    let asked = Asked {
        gateways: request.gateways.len(),
        until: sent.after(request.lease),
    };
    // An answer that is still in flight does not mean that this member cannot hear the leader.
    let under_way = coordinator.cluster.round_trip(leader);
    request.unheard = request
        .unheard
        .saturating_sub(under_way.min(request.lease / 3));
    let uplink_health = coordinator.uplinks.uplink_health();
    let verdicts = Added(coordinator.surveys.report());
    let encoded = encode(&LeaderRequest::Leases(request, uplink_health, verdicts)).ok()?;
    Some((asked, encoded))
}

/// The leader's reply to a request that the answer to a lease heartbeat has carried.
pub(super) struct CarriedGrant {
    pub(super) asked: Asked,
    /// The time of the request.
    pub(super) sent: Instant,
    /// The leader's term.
    pub(super) term: u64,
    pub(super) reply: Bytes,
}

/// The keeper's end of the requests that answers to lease heartbeats carry. Each request needs the
/// keeper's permit, so a process whose keeper hangs loses its leases.
pub(super) struct CarriedRequests {
    source: Arc<Source>,
    grants: mpsc::Receiver<CarriedGrant>,
}

/// The part that the thread of lease heartbeats uses.
struct Source {
    coordinator: Arc<Coordinator>,
    health: Health,
    schedule: Mutex<Schedule>,
    grants: mpsc::Sender<CarriedGrant>,
}

impl CarriedRequests {
    /// Lets lease heartbeats carry requests for as long as the returned value exists.
    pub(super) fn new(context: &MemberContext) -> Self {
        let (sender, grants) = mpsc::channel(2);
        let source = Arc::new(Source {
            coordinator: Arc::clone(&context.coordinator),
            health: context.health.clone(),
            schedule: Mutex::default(),
            grants: sender,
        });
        let weak = Arc::downgrade(&source);
        let request = move |leader: &RaftNode, term: u64, interval: Duration| {
            weak.upgrade()?.request(leader, term, interval)
        };
        context
            .coordinator
            .cluster
            .on_lease_heartbeat(Arc::new(request));
        Self { source, grants }
    }

    /// Permits one request to this member, as the leader of this term.
    pub(super) fn permit(&self, leader: String, term: u64) {
        self.source.schedule.lock().permit = Some((leader, term));
    }

    /// Waits for the next reply.
    pub(super) async fn grant(&mut self) -> Option<CarriedGrant> {
        self.grants.recv().await
    }
}

impl Source {
    fn request(
        &self,
        leader: &RaftNode,
        term: u64,
        interval: Duration,
    ) -> Option<(Bytes, GrantHandler)> {
        let coordinator = &self.coordinator;
        let sent = Instant::now();
        let intervals = (interval, coordinator.timing.renew);
        let is_due = self
            .schedule
            .lock()
            .take((leader.name.as_str(), term), intervals, sent);
        // The keeper announces a shutdown before each request.
        if !is_due || self.health.has_failed() || coordinator.is_leaving() {
            return None;
        }
        let (asked, request) = prepare(coordinator, &leader.address)?;
        let grants = self.grants.clone();
        let handler: GrantHandler = Box::new(move |reply: Bytes| {
            // A keeper that misses a grant calls the leader.
            let _ = grants.try_send(CarriedGrant {
                asked,
                sent,
                term,
                reply,
            });
        });
        Some((request, handler))
    }
}

/// Decides which answers to lease heartbeats carry a request.
#[derive(Default)]
struct Schedule {
    /// The name and term of the leader to which one request may be sent.
    permit: Option<(String, u64)>,
    /// The time of the last request.
    last: Option<Instant>,
}

impl Schedule {
    /// Uses up the permit if the next lease heartbeat would be too late for a renewal. A quarter of
    /// the heartbeat's interval is allowed for jitter.
    fn take(
        &mut self,
        leader: (&str, u64),
        (heartbeat, renew): (Duration, Duration),
        now: Instant,
    ) -> bool {
        let permit = self.permit.as_ref();
        let is_due = permit.is_some_and(|(name, term)| (name.as_str(), *term) == leader)
            && heartbeat <= renew
            && self
                .last
                .is_none_or(|last| now + heartbeat * 3 / 4 >= last + renew);
        if is_due {
            (self.permit, self.last) = (None, Some(now));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Returns the times of the requests in 120 ms, with a keeper that permits each.
    fn requests(heartbeat: u64, renew: u64) -> Vec<u64> {
        let mut schedule = Schedule::default();
        let start = Instant::now();
        let beats = (0..=120 / heartbeat).map(|n| n * heartbeat);
        let carries = |at: &u64| {
            schedule.permit = Some(("m1".to_owned(), 7));
            schedule.take(("m1", 7), (ms(heartbeat), ms(renew)), start + ms(*at))
        };
        beats.filter(carries).collect()
    }

    #[test]
    fn carried_requests_are_as_frequent_as_renewals_or_there_are_none() {
        assert_eq!(requests(20, 40), [0, 40, 80, 120]);
        assert_eq!(requests(20, 50), [0, 40, 80, 120]);
        assert_eq!(requests(30, 40), [0, 30, 60, 90, 120]);
        assert!(requests(60, 40).is_empty());
    }

    #[test]
    fn a_permit_is_for_one_request_to_one_leader() {
        let mut schedule = Schedule::default();
        let start = Instant::now();
        let intervals = (ms(20), ms(40));
        schedule.permit = Some(("m1".to_owned(), 7));
        assert!(!schedule.take(("m2", 7), intervals, start));
        assert!(!schedule.take(("m1", 8), intervals, start));
        assert!(schedule.take(("m1", 7), intervals, start));
        assert!(!schedule.take(("m1", 7), intervals, start + ms(40)));
    }
}
