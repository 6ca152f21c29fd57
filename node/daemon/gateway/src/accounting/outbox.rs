//! Sends the accounting records that are due for a gateway's sessions.
//!
//! Only the holder of the gateway's lease sends, one record of a session at a time, and only what
//! is committed. So counters never go back, nothing follows a Stop, and a Stop that has to be
//! repeated has the same content, whichever member sends it.

use super::{
    accounting_on,
    record::{AccountingRecord, RecordKind},
    supervision::{COALESCE, command, version},
};
use crate::service::GatewayService;
use evergate_ike::policy::Policy;
use evergate_model::{SaId, UnixMillis};
use evergate_state::{AccountingSession, SessionStage, SessionUpdate};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

evergate_catalog::limits! {
    /// Accounting records of one gateway in flight to one RADIUS group. The rest wait in the
    /// replicated state.
    const MAX_UNDER_WAY: usize = 256;
}

/// Pause for a group after none of its servers has answered.
const BACK_OFF: Duration = Duration::from_secs(1);

/// Least time between two passes over the sessions for interim updates and retries.
const RESCAN: Duration = Duration::from_secs(1);

/// Interval at which the gateway's lease and the back-offs are checked while records are pending.
const RECHECK: Duration = Duration::from_millis(100);

/// Time that a handover waits for acknowledgements, so that the successor repeats nothing.
const DRAIN: Duration = Duration::from_millis(250);

/// The record that is due for a session, and the time of the event that it reports.
fn owed(
    session: &AccountingSession,
    policy: &Policy,
    now: UnixMillis,
) -> Option<(RecordKind, UnixMillis)> {
    session.accounted_by.as_ref()?;
    match (session.accounted_at, session.stage) {
        (None, _) => Some((RecordKind::Start, session.started)),
        (_, SessionStage::Settled(cause, at)) => Some((RecordKind::Stop(cause), at)),
        _ => (next_interim(session, policy)? <= now).then_some((RecordKind::Interim, now)),
    }
}

/// The time at which the next interim update of a live session is due.
fn next_interim(session: &AccountingSession, policy: &Policy) -> Option<UnixMillis> {
    let last = session
        .accounted_at
        .filter(|_| session.stage == SessionStage::Live)?;
    // The local configuration overrides the server's interval (RFC 2869 §2.1).
    let configured = policy
        .radius_group(session.accounted_by.as_deref()?)?
        .interim_interval;
    let interval = configured.or(session.interim_interval)?;
    (!interval.is_zero()).then(|| last + interval)
}

/// The last pass over the sessions, which decides when the next one is due.
#[derive(Clone, Copy)]
struct Pass {
    /// The [`version`] of the sessions that the pass saw.
    seen: (u64, u64),
    /// The earliest time of the next pass, if a change causes it.
    rests_until: Instant,
    /// The earliest time of the next pass, if `owed_at` causes it.
    rescan_at: UnixMillis,
    /// The time from which a record may be due even if the version has not changed.
    owed_at: Option<UnixMillis>,
}

impl Pass {
    /// Resolves when the next pass is due.
    async fn next_is_due(self, service: &GatewayService) {
        sleep_until(self.rests_until.into()).await;
        let deadline = self.owed_at.map(|at| at.max(self.rescan_at));
        service
            .wait_for(deadline, |state| version(state) != self.seen)
            .await;
    }
}

/// The sessions that wait for one RADIUS group. Each group has its own queue, so that an
/// unresponsive group does not delay the others.
#[derive(Default)]
struct Queue {
    waiting: VecDeque<SaId>,
    /// A NAS address whose Accounting-On must precede the sessions' records, and whether that
    /// request is in flight.
    first: Option<(IpAddr, bool)>,
    /// The time since which records have waited for Accounting-On, of one address or several.
    held_since: Option<Instant>,
    /// Cancelled once they have waited for long enough.
    overdue: CancellationToken,
    under_way: usize,
    paused_until: Option<Instant>,
}

impl Queue {
    fn limit_head_start(&mut self) {
        if self.first.is_none() || self.waiting.is_empty() {
            if self.held_since.take().is_some() {
                self.overdue = CancellationToken::new();
            }
            return;
        }
        let since = self.held_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= accounting_on::HEAD_START {
            self.overdue.cancel();
        }
    }
}

struct Outbox<'s> {
    service: &'s GatewayService,
    queues: BTreeMap<String, Queue>,
    /// The sessions whose records are queued or in flight.
    known: HashSet<SaId>,
    /// The requests in flight. Each resolves to its group, its session (none for an Accounting-On),
    /// and whether it was acknowledged.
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
    let mut pass = outbox.collect();
    loop {
        outbox.dispatch();
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = pass.next_is_due(service) => pass = outbox.collect(),
            Some(done) = outbox.under_way.next() => outbox.finish(done, &mut pass),
            () = sleep(RECHECK), if outbox.has_pending() => {}
        }
    }
    let _ = timeout(DRAIN, outbox.under_way.count()).await;
}

impl Outbox<'_> {
    /// Queues the sessions that have a record due. A session whose record failed goes to the end of
    /// the queue, so that a record which the servers never accept does not block the others.
    fn collect(&mut self) -> Pass {
        let service = self.service;
        let now = service.parts.local.clock.now();
        service.parts.log.read(|state| {
            for (group, nas) in accounting_on::owed(service, state) {
                let queue = self.queues.entry(group).or_default();
                queue.first.get_or_insert((nas, false));
            }
            let mut owed_at = None;
            for (id, session) in state.sessions_of(service.gateway) {
                let Some(group) = &session.accounted_by else {
                    continue;
                };
                if owed(session, state.policy(), now).is_none() {
                    owed_at = owed_at
                        .into_iter()
                        .chain(next_interim(session, state.policy()))
                        .min();
                } else if self.known.insert(id) {
                    let queue = self.queues.entry(group.clone()).or_default();
                    queue.waiting.push_back(id);
                }
            }
            Pass {
                seen: version(state),
                rests_until: Instant::now() + COALESCE,
                rescan_at: now + RESCAN,
                owed_at,
            }
        })
    }

    /// Whether a record is queued or in flight.
    fn has_pending(&self) -> bool {
        !self.known.is_empty() || self.queues.values().any(|queue| queue.first.is_some())
    }

    fn dispatch(&mut self) {
        let service = self.service;
        if !service.may_send() {
            return std::mem::take(&mut self.leased).cancel();
        }
        for (group, queue) in &mut self.queues {
            queue.limit_head_start();
            if let Some((nas, is_sent @ false)) = &mut queue.first {
                *is_sent = true;
                let group = group.clone();
                let nas = *nas;
                let leased = self.leased.clone();
                let overdue = queue.overdue.clone();
                let sent = async move {
                    let sent = accounting_on::send(service, &group, nas, &overdue);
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
                let group = group.clone();
                let sent = send(service, id, self.leased.clone());
                let sent = sent.map(move |is_done| (group, Some(id), is_done));
                self.under_way.push(sent.boxed());
            }
        }
    }

    fn finish(&mut self, (group, id, is_done): (String, Option<SaId>, bool), pass: &mut Pass) {
        let queue = self.queues.entry(group).or_default();
        let Some(id) = id else {
            queue.first = None;
            // Another address may need Accounting-On next, and that must precede every Start.
            *pass = self.collect();
            return;
        };
        // The same record may be due again, or the session's next record.
        pass.owed_at = Some(pass.rescan_at);
        self.known.remove(&id);
        queue.under_way = queue.under_way.saturating_sub(1);
        queue.paused_until = (!is_done).then(|| Instant::now() + BACK_OFF);
    }
}

/// Sends the record that is due for a session, and commits the acknowledgement.
async fn send(service: &GatewayService, id: SaId, leased: CancellationToken) -> bool {
    let clock = &service.parts.local.clock;
    let now = clock.now();
    let record = service.parts.log.read(|state| {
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
    let sent = leased.run_until_cancelled(service.parts.accounting.send(policy, record));
    sent.await == Some(true) && service.report(command(service, &[(id, update)])).await
}
