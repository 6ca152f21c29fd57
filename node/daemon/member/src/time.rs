//! The time that all members of a cluster have in common.

use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_gateway::{clock::ClusterClock, log::ReplicatedLog};
use evergate_model::UnixMillis;
use evergate_proto::forward::{
    CallRequest, ReadinessRequest, call_reply::Result as Answer, call_request::Call,
};
use evergate_state::{Command, RecordCommand, State, Topic};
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
    let following = follow(replica.follow(Topic::Entries), written, &clock);
    let expiring = expire_users(&log, replica.follow(Topic::People), &clock);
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
    let (offsets, majority) = ask_for_offsets(replica, clock).await;
    let dates = offsets
        .into_iter()
        .map(|by| UnixMillis(clock.now().0.saturating_add_signed(by)));
    (dates.filter(|date| agrees(*date)).count() >= majority).then_some(own)
}

/// The milliseconds by which a calendar that reads `date` now is ahead of the cluster's clock.
fn offset_of(date: UnixMillis, clock: &ClusterClock) -> i64 {
    date.0.wrapping_sub(clock.now().0).cast_signed()
}

/// The offsets of this host and of the members that answer, and the number that makes a majority.
/// Arbiters do not count, nor do learners that have never run here, as after a migration.
async fn ask_for_offsets(replica: &Replica, clock: &ClusterClock) -> (Vec<i64>, usize) {
    let cluster = replica.cluster();
    let mut members = cluster.serving_members();
    replica.read(|state| members.retain(|m| m.voter || state.member(&m.name).is_some()));
    let others = members.iter().filter(|member| member.id != cluster.id());
    let offsets = others.map(|member| async {
        let call = Some(Call::Readiness(ReadinessRequest {}));
        let reply = cluster
            .forward(&member.name, CallRequest { call }, DATE_TIMEOUT)
            .await;
        match reply.ok()?.result? {
            Answer::Readiness(readiness) => Some(offset_of(UnixMillis(readiness.unix_ms?), clock)),
            _ => None,
        }
    });
    let others = futures::future::join_all(offsets)
        .await
        .into_iter()
        .flatten();
    let all = others.chain([offset_of(clock.calendar(), clock)]);
    (all.collect(), members.len() / 2 + 1)
}

/// Moves the `present` offset as far as a majority of the clocks has moved, in either direction.
fn follow_majority(present: i64, mut offsets: Vec<i64>, majority: usize) -> i64 {
    offsets.sort_unstable();
    match offsets.len().checked_sub(majority) {
        Some(spare) => present.max(offsets[spare]).min(offsets[majority - 1]),
        None => present,
    }
}

/// The difference between the state's calendar and this host's, if the state needs a correction.
/// Otherwise the clock notes their agreement.
fn compare_calendars(state: &State, clock: &ClusterClock) -> Option<Duration> {
    let difference = state
        .calendar_time(clock.now())
        .0
        .abs_diff(clock.calendar().0);
    if difference > CALENDAR_TOLERANCE_MS {
        return Some(Duration::from_millis(difference));
    }
    clock.note_calendar_agrees();
    None
}

/// If the state's calendar differs from this host's, sets it to that of a majority. A small
/// difference is left to the leader. Returns false if this host's date remains far off.
pub async fn correct_calendar(
    log: &ReplicatedLog,
    replica: &Replica,
    clock: &ClusterClock,
) -> bool {
    let difference = log.read(|state| compare_calendars(state, clock));
    if !difference.is_some_and(|by| by > DATE_TOLERANCE || replica.cluster().is_leader()) {
        return true;
    }
    let (offsets, majority) = ask_for_offsets(replica, clock).await;
    let has_majority = offsets.len() >= majority;
    let present = log.read(|state| offset_of(state.calendar_time(clock.now()), clock));
    let offset = follow_majority(present, offsets, majority);
    if offset.abs_diff(present) > CALENDAR_TOLERANCE_MS {
        let since = clock.calendar_agreed();
        let change = RecordCommand::SetCalendarOffset { offset, since };
        // A failure of the log is reported where it is observed.
        let _ = log.propose(Command::ChangeRecords(Box::new(change))).await;
    } else if has_majority {
        clock.note_calendar_agrees();
    }
    Duration::from_millis(offset.abs_diff(offset_of(clock.calendar(), clock))) <= DATE_TOLERANCE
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
    fn the_calendar_moves_only_as_far_as_a_majority() {
        for (offsets, expected) in [
            (&[1800, 0, 0][..], 0),
            (&[1800, 60, 61], 61),
            (&[-1800, -60, 7], -60),
            (&[1800, 60], 60),
            (&[-1800, 60], 0),
            (&[1800], 0),
        ] {
            assert_eq!(
                follow_majority(0, offsets.into(), 2),
                expected,
                "{offsets:?}"
            );
        }
    }

    #[test]
    fn a_clock_that_lags_catches_up_with_the_next_entry() {
        let clock = ClusterClock::unset();
        let time = watch::Sender::new(1_000_000);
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
