//! Reports the traffic of sessions, ends sessions that have timed out, and settles ended sessions
//! by reporting their final traffic.

use crate::{children::counters::ChildCounters, service::GatewayService};
use evergate_ike::record::Record;
use evergate_model::{SaId, UnixMillis};
use evergate_state::{
    AccountingSession, Command, EndCause, SessionStage, SessionUpdate, State, Traffic,
};
use std::time::Duration;
use tokio::{task::yield_now, time::sleep};

/// Sessions whose traffic is read in one period, on average. If there are more, they take turns,
/// because each busy session costs data plane queries and space in every member's log.
const READ_AT_ONCE: usize = 16_384;

/// Sessions that are settled before other tasks get their turn.
const YIELD_AFTER: usize = 256;

/// Minimum time between two passes over the sessions that are triggered by changes. Changes within
/// this time are coalesced.
pub(super) const COALESCE: Duration = Duration::from_millis(100);

/// Updates in one command, which must fit into a log entry.
const AT_ONCE: usize = 32_768;

type Updates = Vec<(SaId, SessionUpdate)>;

/// A value that changes when a session opens or changes its stage or terms. The value also changes
/// with the policy, which can move sessions from one gateway to another.
pub(super) fn version(state: &State) -> (u64, u64) {
    (state.session_changes(), state.policy_version())
}

/// The sweep's check of open sessions. A takeover loses a session's traffic since its last report.
#[derive(Default)]
pub(crate) struct SessionCheck {
    /// The number of rounds so far.
    rounds: u64,
    /// The number of sessions that were not settled when this round began.
    sessions: usize,
    updates: Updates,
}

impl SessionCheck {
    /// Begins a round. Returns whether the gateway has a session that is not settled.
    pub(crate) fn begin(&mut self, service: &GatewayService) -> bool {
        self.rounds += 1;
        self.sessions = service.parts.log.read(|state| {
            let all = state.sessions_of(service.gateway);
            all.filter(|(_, session)| !is_settled(session)).count()
        });
        self.sessions > 0
    }

    /// Checks the session of an IKE SA. Returns whether the SA has a session that is metered or
    /// expires.
    pub(crate) fn visit(
        &mut self,
        service: &GatewayService,
        record: &Record,
        counters: &mut ChildCounters<'_>,
    ) -> bool {
        let session = service.parts.log.read(|state| {
            let id = state.session_of(record.id)?;
            Some(Outline::of(id, state.session((service.gateway, id))?))
        });
        let Some(session) = session else {
            return false;
        };
        let has_turn = has_turn(session.id, self.sessions, self.rounds);
        self.updates
            .extend(session.updates(service, counters, has_turn));
        session.traffic.is_some() || session.expires_at.is_some()
    }

    /// Commits the updates of this round.
    pub(crate) async fn finish(&mut self, service: &GatewayService) {
        commit(service, &std::mem::take(&mut self.updates)).await;
        forget_settled(service);
    }
}

/// Reports the final traffic of each session that ends, after which its Stop can be sent. Never
/// returns.
pub(super) async fn settle(service: &GatewayService) {
    loop {
        // The pause also lets the workers remove the Child SAs, so that no packet is left out.
        sleep(COALESCE).await;
        let seen = service.parts.log.read(version);
        let ended = outlines(service, |session| {
            matches!(session.stage, SessionStage::Ended(..))
        });
        let mut updates = Updates::new();
        for some in ended.chunks(YIELD_AFTER) {
            for session in some {
                let counters = &mut ChildCounters::new(&*service.parts.plane);
                updates.extend(session.updates(service, counters, true));
            }
            yield_now().await;
        }
        commit(service, &updates).await;
        service.wait_for(None, |state| version(state) != seen).await;
    }
}

/// The traffic that is not yet reported, for the entry that ends the epoch.
pub fn last_report(service: &GatewayService) -> Option<Command> {
    let sessions = outlines(service, |session| !is_settled(session));
    let news = sessions.iter().filter_map(|session| {
        let counters = &mut ChildCounters::new(&*service.parts.plane);
        session.news(service, counters, session.is_ended())
    });
    let updates: Updates = news.take(AT_ONCE).collect();
    (!updates.is_empty()).then(|| command(service, &updates))
}

/// The traffic of an IKE SA's session, if it has a session that is metered.
pub(crate) fn traffic_so_far(service: &GatewayService, sa: SaId) -> Option<Traffic> {
    let session = service.parts.log.read(|state| {
        let id = state.session_of(sa)?;
        Some(Outline::of(id, state.session((service.gateway, id))?))
    });
    let id = session.filter(|session| session.traffic.is_some())?.id;
    let counters = &mut ChildCounters::new(&*service.parts.plane);
    service.meter.read(counters, &id, true)
}

async fn commit(service: &GatewayService, updates: &[(SaId, SessionUpdate)]) {
    for some in updates.chunks(AT_ONCE) {
        if !service.report(command(service, some)).await {
            return;
        }
    }
}

pub(super) fn command(service: &GatewayService, updates: &[(SaId, SessionUpdate)]) -> Command {
    Command::UpdateSessions {
        gateway: service.gateway,
        epoch: service.epoch,
        updates: updates.to_vec(),
    }
}

/// Whether a session's traffic is read in this period, given the number of sessions. The choice
/// uses the upper half of the SPI, which is random.
fn has_turn(id: SaId, sessions: usize, period: u64) -> bool {
    let turns = sessions.div_ceil(READ_AT_ONCE).max(1) as u64;
    (id.0 >> 32) % turns == period % turns
}

fn is_settled(session: &AccountingSession) -> bool {
    matches!(session.stage, SessionStage::Settled(..))
}

fn forget_settled(service: &GatewayService) {
    let mut gone = service.meter.keys();
    service.parts.log.read(|state| {
        gone.retain(|id| state.session((service.gateway, *id)).is_none_or(is_settled));
    });
    for id in gone {
        service.meter.forget(&id);
    }
}

/// The session data that a round needs, so that the state is not locked while the data plane is
/// queried.
struct Outline {
    id: SaId,
    stage: SessionStage,
    /// The reported traffic; `None` if nothing depends on it.
    traffic: Option<Traffic>,
    expires_at: Option<UnixMillis>,
    idle_at: Option<UnixMillis>,
}

/// The gateway's sessions that meet a condition.
fn outlines(service: &GatewayService, is_wanted: fn(&AccountingSession) -> bool) -> Vec<Outline> {
    service.parts.log.read(|state| {
        let wanted = state
            .sessions_of(service.gateway)
            .filter(|(_, s)| is_wanted(s));
        wanted
            .map(|(id, session)| Outline::of(id, session))
            .collect()
    })
}

impl Outline {
    fn of(id: SaId, session: &AccountingSession) -> Self {
        let is_metered = session.accounted_by.is_some() || session.idle_timeout.is_some();
        Self {
            id,
            stage: session.stage,
            traffic: is_metered.then_some(session.traffic),
            expires_at: session.expires_at,
            idle_at: session.idle_at(),
        }
    }

    fn is_ended(&self) -> bool {
        matches!(self.stage, SessionStage::Ended(..))
    }

    /// The session's traffic, if it exceeds the reported traffic.
    fn news(
        &self,
        service: &GatewayService,
        counters: &mut ChildCounters<'_>,
        exact: bool,
    ) -> Option<(SaId, SessionUpdate)> {
        let reported = self.traffic?;
        let traffic = service.meter.read(counters, &self.id, exact)?;
        (traffic != reported).then_some((self.id, SessionUpdate::Traffic(traffic)))
    }

    fn updates(
        &self,
        service: &GatewayService,
        counters: &mut ChildCounters<'_>,
        has_turn: bool,
    ) -> impl Iterator<Item = (SaId, SessionUpdate)> + use<> {
        let now = service.parts.local.clock.now();
        let is_past = |at: Option<UnixMillis>| at.is_some_and(|at| at <= now);
        let exact = self.is_ended() || is_past(self.idle_at);
        let news = match exact || has_turn {
            true => self.news(service, counters, exact),
            false => None,
        };
        let next = match self.stage {
            SessionStage::Ended(..) => Some(SessionUpdate::Settle),
            SessionStage::Live if is_past(self.expires_at) => {
                Some(SessionUpdate::Terminate(EndCause::SessionTimeout))
            }
            SessionStage::Live if is_past(self.idle_at) && news.is_none() => {
                Some(SessionUpdate::Terminate(EndCause::IdleTimeout))
            }
            _ => None,
        };
        news.into_iter().chain(next.map(|next| (self.id, next)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_sessions_take_turns_and_none_is_left_out() {
        let ids = || (1..=100_000).map(|n| SaId(n << 32));
        let read = |period| ids().filter(|id| has_turn(*id, 100_000, period)).count();
        assert!((0..7).all(|period| read(period) <= READ_AT_ONCE));
        assert!(ids().all(|id| (3..10).any(|period| has_turn(id, 100_000, period))));
        assert!(ids().all(|id| has_turn(id, READ_AT_ONCE, 5)));
    }
}
