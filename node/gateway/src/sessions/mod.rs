//! The sessions that RADIUS knows of, as the owner of their gateway serves them: it reports their
//! traffic, ends those whose time is over, and sends their accounting records.
//!
//! Every decision is committed before it takes effect, so a successor only has to look at the
//! replicated sessions and go on.

mod accounting;
mod accounting_on;
mod meter;

pub use accounting::{Accounting, AccountingRecord, RecordKind};
pub(crate) use meter::Meter;

use crate::{service::GatewayService, volume::report};
use evergate_catalog::log;
use evergate_dataplane::ChildStats;
use evergate_model::{SaId, UnixMillis};
use evergate_state::{
    AccountingSession, Command, EndCause, SessionStage, SessionUpdate, State, Traffic,
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{task::yield_now, time::sleep};
use tokio_util::sync::CancellationToken;

/// Interval between reports of traffic. A takeover loses what a session has had since its last.
const REPORT_PERIOD: Duration = Duration::from_secs(1);

/// Sessions whose traffic is read in one period, on average. More take turns, because each that is
/// busy costs queries of the data plane and room in every member's log.
const READ_AT_ONCE: usize = 16_384;

/// Sessions that are looked at before other tasks get their turn.
const YIELD_AFTER: usize = 256;

/// Interval between looks at whether a session has begun or ended.
const TICK: Duration = Duration::from_millis(100);

/// Updates in one command, which must fit into a log entry.
const AT_ONCE: usize = 32_768;

type Updates = Vec<(SaId, SessionUpdate)>;

/// Serves the sessions until the service stops.
pub(crate) async fn run(service: Arc<GatewayService>, stop: CancellationToken) {
    let supervise = stop.run_until_cancelled(supervise(&service));
    let both = async { tokio::join!(supervise, accounting::run(&service, &stop)) };
    service.passive.run_until_cancelled(both).await;
}

/// Counts a Child SA that is installed, if it belongs to a session. `so_far` is what it has carried
/// before this service knew it.
pub(crate) fn watch(service: &GatewayService, spi_in: u32, so_far: Option<&ChildStats>) {
    let session = service.log.read(|state| {
        let id = state.session_of_child(spi_in)?;
        Some((id, state.session((service.gateway, id))?.traffic))
    });
    if let Some(session) = session {
        let so_far = so_far.map(meter::counters).unwrap_or_default();
        service.meter.watch(session, spi_in, so_far);
    }
}

/// The traffic that is not yet reported, for the entry that ends the epoch.
pub fn last_report(service: &GatewayService) -> Option<Command> {
    let sessions = outlines(service, true);
    let news = (sessions.iter()).filter_map(|s| s.news(service, s.is_ended()));
    let updates: Updates = news.take(AT_ONCE).collect();
    (!updates.is_empty()).then(|| command(service, &updates))
}

fn command(service: &GatewayService, updates: &[(SaId, SessionUpdate)]) -> Command {
    Command::UpdateSessions {
        gateway: service.gateway,
        epoch: service.epoch,
        updates: updates.to_vec(),
    }
}

/// Tells when to go through the sessions: once in each [`REPORT_PERIOD`], and when one has changed.
struct Rounds {
    changes: u64,
    next: Instant,
}

impl Rounds {
    fn new() -> Self {
        Self {
            changes: 0,
            next: Instant::now(),
        }
    }

    /// `None` if no round is due, and else whether it is the periodic one.
    fn due(&mut self, service: &GatewayService) -> Option<bool> {
        let changes = service.log.read(State::session_changes);
        let has_changed = std::mem::replace(&mut self.changes, changes) != changes;
        let now = Instant::now();
        let is_periodic = now >= self.next;
        if is_periodic {
            self.next = now + REPORT_PERIOD;
        }
        (has_changed || is_periodic).then_some(is_periodic)
    }

    /// The pause before the next look. A cluster that has never had a session is left in peace.
    fn pause(&self) -> Duration {
        match self.changes {
            0 => REPORT_PERIOD,
            _ => TICK,
        }
    }
}

async fn supervise(service: &GatewayService) {
    let (mut rounds, mut period) = (Rounds::new(), 0);
    loop {
        sleep(rounds.pause()).await;
        let Some(is_periodic) = rounds.due(service) else {
            continue;
        };
        let (sessions, now) = (outlines(service, is_periodic), service.local.clock.now());
        let mut updates = Updates::new();
        for some in sessions.chunks(YIELD_AFTER) {
            for session in some {
                let has_turn = has_turn(session.id, sessions.len(), period);
                updates.extend(session.updates(service, now, has_turn));
            }
            yield_now().await;
        }
        for some in updates.chunks(AT_ONCE) {
            if !report(service, command(service, some)).await {
                return;
            }
        }
        if is_periodic {
            forget_settled(service);
            period += 1;
        }
    }
}

/// Whether the traffic of one of so many sessions is read in this period. The upper half of an SPI
/// is random.
fn has_turn(id: SaId, sessions: usize, period: u64) -> bool {
    let turns = sessions.div_ceil(READ_AT_ONCE).max(1) as u64;
    (id.0 >> 32) % turns == period % turns
}

/// Logs why the session of an IKE SA ends, if its end is the session's doing.
pub(crate) fn log_ending(service: &GatewayService, sa: SaId) {
    let session = service.log.read(|state| {
        let id = state.session_of(sa)?;
        Some((id, state.session((service.gateway, id))?.stage))
    });
    if let Some((session, SessionStage::Ending(cause))) = session {
        let why = match cause {
            EndCause::IdleTimeout => "it has had no traffic for its Idle-Timeout",
            EndCause::SessionTimeout => "its Session-Timeout is over",
            _ => "a Disconnect-Request asks for it",
        };
        log!(SessionEnding, %sa, %session, "ending a session: {why}");
    }
}

fn forget_settled(service: &GatewayService) {
    let mut gone = service.meter.sessions();
    service.log.read(|state| {
        let is_settled = |s: &AccountingSession| matches!(s.stage, SessionStage::Settled(..));
        gone.retain(|id| state.session((service.gateway, *id)).is_none_or(is_settled));
    });
    for id in gone {
        service.meter.forget(id);
    }
}

/// The session data that a round needs, so that the state is not held while the data plane is
/// asked.
struct Outline {
    id: SaId,
    stage: SessionStage,
    /// The reported traffic; `None` if nothing depends on it.
    traffic: Option<Traffic>,
    expires_at: Option<UnixMillis>,
    idle_at: Option<UnixMillis>,
}

/// The sessions that are ending or have ended, and if so wanted those that are live.
fn outlines(service: &GatewayService, with_live: bool) -> Vec<Outline> {
    let is_wanted = |(_, session): &(SaId, &AccountingSession)| match session.stage {
        SessionStage::Live => with_live,
        SessionStage::Ending(_) | SessionStage::Ended(..) => true,
        SessionStage::Settled(..) => false,
    };
    let outline = |(id, s): (SaId, &AccountingSession)| Outline {
        id,
        stage: s.stage,
        traffic: (s.accounted_by.is_some() || s.idle_timeout.is_some()).then_some(s.traffic),
        expires_at: s.expires_at,
        idle_at: s.idle_at(),
    };
    service.log.read(|state| {
        let wanted = state.sessions_of(service.gateway).filter(is_wanted);
        wanted.map(outline).collect()
    })
}

impl Outline {
    fn is_ended(&self) -> bool {
        matches!(self.stage, SessionStage::Ended(..))
    }

    /// Its traffic, if that is more than was reported.
    fn news(&self, service: &GatewayService, exact: bool) -> Option<(SaId, SessionUpdate)> {
        let reported = self.traffic?;
        let traffic = service.meter.read(&*service.plane, self.id, exact)?;
        (traffic != reported).then_some((self.id, SessionUpdate::Traffic(traffic)))
    }

    fn updates(
        &self,
        service: &GatewayService,
        now: UnixMillis,
        has_turn: bool,
    ) -> impl Iterator<Item = (SaId, SessionUpdate)> + use<> {
        let is_past = |at: Option<UnixMillis>| at.is_some_and(|at| at <= now);
        let exact = self.is_ended() || is_past(self.idle_at);
        let news = match exact || has_turn {
            true => self.news(service, exact),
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
