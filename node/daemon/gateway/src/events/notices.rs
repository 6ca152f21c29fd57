//! Notices for operators, on which no subscriber acts.
//!
//! Notices have a stream of their own, so that unauthenticated peers cannot crowd out events.

use super::{EventBus, SaEvent};
use evergate_ike::{
    policy::Policy,
    sa::{Failure, IkeEvent},
};
use evergate_limiter::Rate;
use evergate_limiter::RateLimit;
use evergate_model::{Endpoints, GatewayId};
use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};
use tokio::sync::broadcast::{self, error::RecvError};

/// Consecutive refusals that become notices, and the interval between further notices; other
/// refusals are only counted. Anyone can cause refusals, and the cluster keeps a limited number of
/// events.
const REFUSALS: Rate = Rate::with_burst(20, REFUSAL_INTERVAL);
const REFUSAL_INTERVAL: Duration = Duration::from_secs(30);

/// Maximum lag of a listener, in notices.
const MAX_LAG: usize = 256;

/// A notice.
#[derive(Clone, Debug)]
pub enum Notice {
    /// An IKE SA failed before its peer had authenticated.
    Refused {
        /// The failure.
        event: SaEvent,
        /// Refusals since the previous notice for which no notice was published.
        suppressed: u64,
    },
    /// An IKE_SA_INIT request from the address of a connection's peer was refused. Anybody can
    /// forge that address.
    InitRefused {
        /// The connection.
        connection: String,
        /// The source of the request.
        remote: SocketAddr,
        /// The reason.
        failure: Failure,
    },
    /// The SAs of a gateway are installed, and the gateway waits for its lease.
    Prepared {
        /// The gateway.
        gateway: GatewayId,
        /// The gateway's new epoch.
        epoch: u32,
        /// Duration of the installation.
        took: Duration,
    },
    /// The listener lagged, and missed this many notices.
    Missed(u64),
}

/// A listener to notices.
#[derive(Debug)]
pub struct NoticeListener(broadcast::Receiver<Notice>);

impl NoticeListener {
    /// Waits for the next notice. Returns `None` once the bus is gone.
    pub async fn next(&mut self) -> Option<Notice> {
        match self.0.recv().await {
            Ok(notice) => Some(notice),
            Err(RecvError::Lagged(missed)) => Some(Notice::Missed(missed)),
            Err(RecvError::Closed) => None,
        }
    }
}

#[derive(Debug)]
pub(super) struct Notices {
    stream: broadcast::Sender<Notice>,
    refusals: RateLimit,
    /// Apart from `refusals`, so that forged requests hide no failed login.
    init_refusals: RateLimit,
}

impl Notices {
    pub(super) fn new() -> Self {
        Self {
            stream: broadcast::Sender::new(MAX_LAG),
            refusals: RateLimit::new(REFUSALS),
            init_refusals: RateLimit::new(REFUSALS),
        }
    }

    /// Publishes an event of an unauthenticated peer as a notice, if the event is a failure.
    pub(super) fn of_unauthenticated_peer(&self, event: &SaEvent) {
        if matches!(event.what, IkeEvent::Failed { .. })
            && let Some(suppressed) = self.refusals.pass(Instant::now())
        {
            let event = event.clone();
            let _ = self.stream.send(Notice::Refused { event, suppressed });
        }
    }
}

impl EventBus {
    /// Reports the refusal of an IKE_SA_INIT request.
    pub(crate) fn init_refused(
        &self,
        failure: &Failure,
        policy: &Policy,
        ends: Endpoints,
        limit: &RateLimit,
    ) {
        if let Some(connection) = self.failures.init_refused(failure, policy, ends, limit)
            && self.notices.init_refusals.pass(Instant::now()).is_some()
        {
            let _ = self.notices.stream.send(Notice::InitRefused {
                connection: connection.to_owned(),
                remote: ends.remote,
                failure: failure.clone(),
            });
        }
    }

    /// Publishes that the SAs of a gateway are installed.
    pub fn prepared(&self, gateway: GatewayId, epoch: u32, took: Duration) {
        let _ = self.notices.stream.send(Notice::Prepared {
            gateway,
            epoch,
            took,
        });
    }

    /// Listens to all future notices.
    pub fn notices(&self) -> NoticeListener {
        NoticeListener(self.notices.stream.subscribe())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[tokio::test]
    async fn a_slow_listener_learns_how_many_it_missed() {
        let bus = EventBus::with(Arc::new(RateLimit::per_second(1)));
        let mut listener = bus.notices();
        for _ in 0..MAX_LAG + 3 {
            bus.prepared(GatewayId(1), 1, Duration::ZERO);
        }
        assert!(matches!(listener.next().await, Some(Notice::Missed(3))));
        let next = listener.next().await;
        assert!(matches!(next, Some(Notice::Prepared { .. })));
    }

    #[test]
    fn after_a_burst_refusals_are_told_rarely_and_counted() {
        let budget = RateLimit::new(REFUSALS);
        let now = Instant::now();
        assert_eq!((0..25).filter_map(|_| budget.pass(now)).count(), 20);
        assert_eq!(budget.pass(now + REFUSAL_INTERVAL), Some(5));
        assert_eq!(budget.pass(now + REFUSAL_INTERVAL), None);
    }
}
