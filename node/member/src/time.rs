//! The time that all members of a cluster have in common.

use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_gateway::{clock::ClusterClock, log::ReplicatedLog};
use evergate_model::UnixMillis;
use evergate_proto::forward::{
    CallRequest, ReadinessRequest, call_reply::Result as Answer, call_request::Call,
};
use evergate_state::{Command, RecordOrder, State};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Maximum interval between timestamps in the log, so that a starting process learns the time.
const TIMESTAMP_INTERVAL: Duration = Duration::from_secs(60);

/// Interval between checks for a stale timestamp.
const POLL_INTERVAL: Duration = Duration::from_secs(20);

/// The difference in milliseconds from which the leader corrects the state's calendar.
const CALENDAR_TOLERANCE_MS: u64 = 2000;

evergate_catalog::limits! {
    /// Difference up to which two clocks confirm each other's date. Nothing is issued or expires by
    /// a system clock that is further off.
    const DATE_TOLERANCE: Duration = Duration::from_secs(3600);
}

/// Time that a member gets to tell its date, and the pause before it is asked again.
const DATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Minimum time between two looks at the next expiry of a user.
const EXPIRY_PAUSE: Duration = Duration::from_millis(200);

/// Keeps the members' clocks in sync until cancelled. A process that starts on an idle log lags
/// behind, and must have caught up when it learns of a deadline (invariant 11).
pub(crate) async fn keep(
    log: ReplicatedLog,
    replica: Replica,
    clock: Arc<ClusterClock>,
    stop: CancellationToken,
) {
    let written = || {
        log.read(|state| {
            // A later step of the system clocks must not change the date of this entry.
            compare_calendars(state, &clock);
            state.clock()
        })
    };
    let following = follow(replica.applied(), written, &clock);
    let expiring = expire_users(&log, replica.applied(), &clock);
    let all = futures::future::join3(following, record(&log, &replica, &clock), expiring);
    stop.run_until_cancelled(all).await;
}

/// Commits a no-op entry when a user expires, because the state knows the time only from entries.
async fn expire_users(
    log: &ReplicatedLog,
    mut applied: watch::Receiver<u64>,
    clock: &ClusterClock,
) {
    loop {
        applied.mark_unchanged();
        let Some(at) = log.read(State::next_expiry) else {
            if applied.changed().await.is_err() {
                return;
            }
            continue;
        };
        if at <= clock.now() {
            // A failure of the log is reported where it is observed.
            let _ = log.propose(Command::nothing()).await;
        } else {
            let _ = timeout(at.since(clock.now()), applied.changed()).await;
        }
        sleep(EXPIRY_PAUSE).await;
    }
}

/// This host's calendar time, if something else confirms it: the date in the state, or a majority
/// of the members that are no arbiters. Ask this before any step that a corrected clock would not
/// undo.
pub async fn confirmed_date(replica: &Replica, clock: &ClusterClock) -> Option<UnixMillis> {
    let own = clock.calendar();
    let agrees = |other: UnixMillis| own.since(other).max(other.since(own)) <= DATE_TOLERANCE;
    if agrees(replica.read(|state| state.calendar_time(clock.now()))) {
        return Some(own);
    }
    let cluster = replica.cluster();
    let members = cluster.serving_members();
    let others = members.iter().filter(|member| member.id != cluster.id());
    let dates = others.map(|member| async {
        let call = Some(Call::Readiness(ReadinessRequest {}));
        let reply = cluster
            .forward(&member.name, CallRequest { call }, DATE_TIMEOUT)
            .await;
        match reply.ok()?.result? {
            Answer::Readiness(readiness) => readiness.unix_ms.map(UnixMillis),
            _ => None,
        }
    });
    let dates = futures::future::join_all(dates).await.into_iter().flatten();
    let agreeing = 1 + dates.filter(|date| agrees(*date)).count();
    (agreeing > members.len() / 2).then_some(own)
}

/// The difference between the state's calendar and this host's, if the state needs a correction.
/// Otherwise the clock notes their agreement.
fn compare_calendars(state: &State, clock: &ClusterClock) -> Option<Duration> {
    let difference = state
        .calendar_time(clock.now())
        .0
        .abs_diff(clock.calendar().0);
    if difference > CALENDAR_TOLERANCE_MS && state.keeps_records() {
        return Some(Duration::from_millis(difference));
    }
    clock.note_calendar_agrees();
    None
}

/// Sets the state's calendar to this host's. Returns false if that is needed, but the date is not
/// [confirmed](confirmed_date). A small difference needs no confirmation by other members, and is
/// therefore left to the leader.
pub async fn correct_calendar(
    log: &ReplicatedLog,
    replica: &Replica,
    clock: &ClusterClock,
) -> bool {
    let difference = log.read(|state| compare_calendars(state, clock));
    if !difference.is_some_and(|by| by > DATE_TOLERANCE || replica.cluster().is_leader()) {
        return true;
    }
    let offset = clock.calendar().0.wrapping_sub(clock.now().0).cast_signed();
    if confirmed_date(replica, clock).await.is_none() {
        return false;
    }
    let since = clock.calendar_agreed();
    let order = RecordOrder::SetCalendarOffset { offset, since };
    // A failure of the log is reported where it is observed.
    let _ = log.propose(Command::OrderRecords(Box::new(order))).await;
    true
}

/// Advances the clock to the time of each entry that is applied.
async fn follow(
    mut applied: watch::Receiver<u64>,
    written: impl Fn() -> UnixMillis,
    clock: &ClusterClock,
) {
    applied.mark_changed();
    while applied.changed().await.is_ok() {
        clock.observe(written());
    }
}

/// Records the time with a no-op entry whenever the log has been idle for a while. The leader also
/// records how the calendar differs from it.
async fn record(log: &ReplicatedLog, replica: &Replica, clock: &ClusterClock) {
    let mut period = tokio::time::interval(POLL_INTERVAL);
    let mut leader = replica.cluster().leader();
    let mut is_reported = false;
    loop {
        // After an outage, tokens count as younger than they are until the calendar is corrected.
        tokio::select! {
            biased;
            _ = period.tick() => {}
            Ok(()) = leader.changed() => {}
        }
        if !replica.cluster().is_leader() || correct_calendar(log, replica, clock).await {
            is_reported = false;
        } else {
            period.reset_after(DATE_TIMEOUT);
            if !std::mem::replace(&mut is_reported, true) {
                log!(
                    DateUnconfirmed,
                    "no majority confirms the date of this host's clock"
                );
            }
        }
        if clock.now().since(log.read(State::clock)) >= TIMESTAMP_INTERVAL {
            // A failure of the log is reported where it is observed.
            let _ = log.propose(Command::nothing()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_clock_that_lags_catches_up_with_the_next_entry() {
        let (clock, time) = (ClusterClock::unset(), watch::Sender::new(1_000_000));
        let written = || UnixMillis(*time.borrow());
        clock.resume(written(), false);
        let mut following = Box::pin(follow(time.subscribe(), written, &clock));
        for at in [2_000_000, 3_000_000] {
            time.send_replace(at);
            assert!(following.as_mut().now_or_never().is_none());
            assert!(clock.now().0 >= at - 1);
        }
    }
}
