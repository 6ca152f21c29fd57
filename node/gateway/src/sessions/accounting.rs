//! Sends the accounting records that a gateway's sessions owe.
//!
//! Only the holder of the gateway's lease sends, one record of a session at a time, and only what
//! is committed. So counters never go back, nothing follows a Stop, and a Stop that has to be
//! repeated says the same from any member.

use super::{Rounds, accounting_on, command};
use crate::{service::GatewayService, volume::report};
use evergate_ike::policy::Policy;
use evergate_model::{SaId, UnixMillis};
use evergate_state::{AccountingSession, EndCause, SessionStage, SessionUpdate};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep_until, timeout};
use tokio_util::sync::CancellationToken;

evergate_catalog::limits! {
    /// Accounting records of one gateway in flight to one RADIUS group. The rest wait in the
    /// replicated state.
    const MAX_UNDER_WAY: usize = 256;
}

/// Pause for a group after none of its servers has answered.
const BACK_OFF: Duration = Duration::from_secs(1);

/// Time that a handover waits for acknowledgements, so that the successor repeats nothing.
const DRAIN: Duration = Duration::from_millis(250);

/// Takes records to RADIUS servers.
pub trait Accounting: Send + Sync {
    /// Resolves to whether the record is dealt with. If not, it will be offered again.
    fn send(&self, policy: Arc<Policy>, record: AccountingRecord) -> BoxFuture<'static, bool>;

    /// Sends Accounting-On for a NAS address to a group. Resolves like [`Self::send`].
    fn announce(&self, policy: Arc<Policy>, group: &str, nas: IpAddr) -> BoxFuture<'static, bool>;
}

/// One accounting record (RFC 2866).
#[derive(Clone, Debug)]
pub struct AccountingRecord {
    /// The kind of event reported.
    pub kind: RecordKind,
    /// The session's first IKE SA.
    pub id: SaId,
    /// The session.
    pub session: AccountingSession,
    /// Wall-clock time of the event.
    pub at: UnixMillis,
    /// Duration of the session at the time of the event.
    pub duration: Duration,
    /// Time elapsed since the event.
    pub delay: Duration,
}

/// The kind of event that an accounting record reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// The session has begun.
    Start,
    /// It goes on.
    Interim,
    /// It has ended.
    Stop(EndCause),
}

/// The record that a session owes, and the time of what that reports.
fn owed(
    session: &AccountingSession,
    policy: &Policy,
    now: UnixMillis,
) -> Option<(RecordKind, UnixMillis)> {
    let group = session.accounted_by.as_deref()?;
    match (session.accounted_at, session.stage) {
        (None, _) => Some((RecordKind::Start, session.started)),
        (_, SessionStage::Settled(cause, at)) => Some((RecordKind::Stop(cause), at)),
        (Some(last), SessionStage::Live) => {
            // What is configured here overrides the server (RFC 2869 §2.1).
            let configured = policy.radius_group(group)?.interim_interval;
            let interval = configured.or(session.interim_interval)?;
            (!interval.is_zero() && last + interval <= now).then_some((RecordKind::Interim, now))
        }
        _ => None,
    }
}

/// The sessions that wait for one group. Each has its own, so that a silent one delays no other.
#[derive(Default)]
struct Queue {
    waiting: VecDeque<SaId>,
    /// A NAS address whose Accounting-On comes before the sessions, and whether it is under way.
    first: Option<(IpAddr, bool)>,
    under_way: usize,
    paused_until: Option<Instant>,
}

struct Outbox<'s> {
    service: &'s GatewayService,
    queues: BTreeMap<String, Queue>,
    /// The sessions that wait or are under way.
    known: HashSet<SaId>,
    /// Each resolves to its group, its session unless it is an Accounting-On, and whether it was
    /// acknowledged.
    under_way: FuturesUnordered<BoxFuture<'s, (String, Option<SaId>, bool)>>,
    /// Cancelled when the lease runs out, which ends retransmissions.
    leased: CancellationToken,
}

pub(super) async fn run(service: &GatewayService, stop: &CancellationToken) {
    let mut outbox = Outbox {
        service,
        queues: BTreeMap::new(),
        known: HashSet::new(),
        under_way: FuturesUnordered::new(),
        leased: CancellationToken::new(),
    };
    let (mut rounds, mut next) = (Rounds::new(), Instant::now());
    loop {
        tokio::select! {
            () = stop.cancelled() => break,
            Some(done) = outbox.under_way.next() => outbox.finish(done),
            () = sleep_until(next.into()) => {
                if rounds.due(service).is_some() {
                    outbox.collect();
                }
                next = Instant::now() + rounds.pause();
            }
        }
        outbox.dispatch();
    }
    let _ = timeout(DRAIN, outbox.under_way.count()).await;
}

impl Outbox<'_> {
    /// Queues the sessions that owe a record. One that failed goes to the end, so that a record
    /// which the servers will never take holds up no other.
    fn collect(&mut self) {
        let service = self.service;
        let now = service.local.clock.now();
        service.log.read(|state| {
            for (group, nas) in accounting_on::owed(service, state) {
                let queue = self.queues.entry(group).or_default();
                queue.first.get_or_insert((nas, false));
            }
            for (id, session) in state.sessions_of(service.gateway) {
                if let Some(group) = &session.accounted_by
                    && owed(session, state.policy(), now).is_some()
                    && self.known.insert(id)
                {
                    let queue = self.queues.entry(group.clone()).or_default();
                    queue.waiting.push_back(id);
                }
            }
        });
    }

    fn dispatch(&mut self) {
        let service = self.service;
        if !service.may_send() {
            return std::mem::take(&mut self.leased).cancel();
        }
        for (group, queue) in &mut self.queues {
            if let Some((nas, is_sent @ false)) = &mut queue.first {
                *is_sent = true;
                let (group, nas, leased) = (group.clone(), *nas, self.leased.clone());
                let sent = async move {
                    let sent = accounting_on::send(service, &group, nas);
                    let is_done = leased.run_until_cancelled(sent).await == Some(true);
                    (group, None, is_done)
                };
                self.under_way.push(sent.boxed());
            }
            while queue.first.is_none()
                && queue.under_way < MAX_UNDER_WAY
                && queue.paused_until.is_none_or(|end| end <= Instant::now())
                && let Some(id) = queue.waiting.pop_front()
            {
                queue.under_way += 1;
                let (group, sent) = (group.clone(), send(service, id, self.leased.clone()));
                let sent = sent.map(move |is_done| (group, Some(id), is_done));
                self.under_way.push(sent.boxed());
            }
        }
    }

    fn finish(&mut self, (group, id, is_done): (String, Option<SaId>, bool)) {
        let queue = self.queues.entry(group).or_default();
        let Some(id) = id else {
            queue.first = None;
            // Another address may be next, and no Start may get ahead of it.
            return self.collect();
        };
        self.known.remove(&id);
        queue.under_way = queue.under_way.saturating_sub(1);
        queue.paused_until = (!is_done).then(|| Instant::now() + BACK_OFF);
    }
}

/// Sends the record that a session owes, and commits its acknowledgement.
async fn send(service: &GatewayService, id: SaId, leased: CancellationToken) -> bool {
    let clock = &service.local.clock;
    let now = clock.now();
    let record = service.log.read(|state| {
        let session = state.session((service.gateway, id))?;
        let (kind, at) = owed(session, state.policy(), now)?;
        let record = AccountingRecord {
            kind,
            id,
            session: session.clone(),
            at: UnixMillis(clock.shown(at)),
            duration: at.since(session.started),
            delay: now.since(at),
        };
        Some((Arc::clone(state.policy()), record))
    });
    let Some((policy, record)) = record else {
        return true;
    };
    let update = match record.kind {
        RecordKind::Start | RecordKind::Interim => SessionUpdate::Accounted,
        RecordKind::Stop(_) => SessionUpdate::Stopped,
    };
    let sent = leased.run_until_cancelled(service.accounting.send(policy, record));
    sent.await == Some(true) && report(service, command(service, &[(id, update)])).await
}
