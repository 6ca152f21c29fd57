//! Delivers the cluster's termination decisions to the SAs concerned (invariant 11). Each decision
//! has its deadline already, so neither this task's delay nor a takeover moves the end. An SA whose
//! address is contested ends only if its peer does not answer.

use crate::{accounting, children, service::GatewayService};
use evergate_ike::{
    record::{AnyPhase, ChildRecord, Deadline, Record},
    sa::SaCommand,
};
use evergate_model::{SaId, UnixMillis};
use evergate_state::{SaKey, State, Topic};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Minimum time between two checks. Most of the time before a deadline must remain for the Delete
/// exchange.
const PERIOD: Duration = Duration::from_millis(250);

/// Runs until the service stops. The command is repeated until the SA's record has the deadline.
pub(crate) async fn run(service: Arc<GatewayService>, stop: CancellationToken) {
    let tell = async {
        let mut told = BTreeSet::new();
        let mut applied = service.follow(Topic::Sas);
        let mut asked = BTreeSet::new();
        loop {
            applied.mark_unchanged();
            asked = ask_contested(&service, &asked).await;
            let untold = service.parts.log.read(|state| untold(&service, state));
            let before = std::mem::take(&mut told);
            for (key, sa, deadline) in untold {
                if key == SaKey::Ike(sa) && !before.contains(&key) {
                    accounting::log_ending(&service, sa);
                }
                told.insert(key);
                end(&service, sa, key, deadline).await;
            }
            sleep(PERIOD).await;
            if told.is_empty() {
                // If the log has stopped, so does this task in a moment.
                let _ = applied.changed().await;
            }
        }
    };
    let until_passive = service.passive.run_until_cancelled(tell);
    stop.run_until_cancelled(until_passive).await;
}

/// Gives the IKE SA `sa`, or the Child SA in it that `key` names, a deadline. The packets stop then
/// even if nothing can be committed.
pub async fn end(service: &GatewayService, sa: SaId, key: SaKey, deadline: Deadline) {
    let command = match key {
        SaKey::Ike(_) => SaCommand::End(deadline),
        SaKey::Child(spi) => SaCommand::EndChild(spi, deadline),
    };
    service.workers.command(sa, command).await;
}

/// Starts a liveness check on each contested SA, once per contest. Returns the contests.
async fn ask_contested(
    service: &GatewayService,
    asked: &BTreeSet<(SaId, UnixMillis)>,
) -> BTreeSet<(SaId, UnixMillis)> {
    let contests: BTreeSet<_> = service
        .parts
        .log
        .read(|s| s.contested(service.gateway).collect());
    let now = service.parts.local.clock.now();
    for (sa, _) in contests.difference(asked).filter(|(_, until)| *until > now) {
        service.workers.command(*sa, SaCommand::ProveAlive).await;
    }
    contests
}

/// The decisions for this gateway that are not in the records yet.
fn untold(service: &GatewayService, state: &State) -> Vec<(SaKey, SaId, Deadline)> {
    let recorded = |key, sa| {
        let e = state.sa(sa)?.phase.established()?;
        match key {
            SaKey::Ike(_) => e.deadline,
            SaKey::Child(spi) => e.children.iter().find(|c| c.spi_in == spi)?.deadline,
        }
    };
    let own = state
        .endings()
        .filter(|(_, _, gateway, _)| *gateway == service.gateway);
    own.map(|(key, sa, _, deadline)| (key, sa, deadline))
        .filter(|(key, sa, deadline)| recorded(*key, *sa).is_none_or(|r| r.at > deadline.at))
        .collect()
}

/// Stops the packets of each Child SA at its deadline, or at most `slack` later. This is needed
/// while a gateway still forwards but its workers are stopping and run no timers. Never returns.
pub async fn enforce_deadlines(service: &GatewayService, slack: Duration) {
    let version = |state: &State| (state.changes(), Vec::from_iter(state.endings()));
    // Workers usually end at once, and then a handover does not pay for a pass over all SAs.
    sleep(slack).await;
    loop {
        let seen = service.parts.log.read(version);
        let next = stop_overdue(service);
        sleep(slack).await;
        service.wait_for(next, |state| version(state) != seen).await;
    }
}

/// Stops the packets of all Child SAs that have reached their deadline. Returns the next deadline.
fn stop_overdue(service: &GatewayService) -> Option<UnixMillis> {
    let now = service.parts.local.clock.now();
    let deadlines: Vec<(u32, UnixMillis)> = service.parts.log.read(|state| {
        let sas = state.sas_of(service.gateway);
        let all = sas.flat_map(|sa| sa.children().iter().map(move |child| (sa, child)));
        all.filter_map(|(sa, child)| Some((child.spi_in, deadline_of(state, sa, child)?)))
            .collect()
    });
    for (spi_in, _) in deadlines.iter().filter(|(_, at)| *at <= now) {
        // The Child SA may be gone already.
        let _ = children::remove(service, *spi_in, Duration::ZERO);
    }
    deadlines
        .into_iter()
        .map(|(_, at)| at)
        .filter(|at| *at > now)
        .min()
}

/// Whether a Child SA must no longer carry packets.
pub(crate) fn is_overdue(
    state: &State,
    record: &Record,
    child: &ChildRecord,
    now: UnixMillis,
) -> bool {
    deadline_of(state, record, child).is_some_and(|at| at <= now)
}

/// The time at which a Child SA's packets stop, by its record or by a decision that the record does
/// not have yet.
fn deadline_of(state: &State, record: &Record, child: &ChildRecord) -> Option<UnixMillis> {
    let recorded = record
        .phase
        .established()
        .and_then(|e| e.last_packet_of(child));
    let keys = [SaKey::Ike(record.id), SaKey::Child(child.spi_in)];
    let decided = keys.into_iter().filter_map(|key| state.ending(key));
    decided.map(|deadline| deadline.at).chain(recorded).min()
}
