//! Moves IKE SAs to the sibling gateway at whose member their peers' packets arrive.
//!
//! - `decision`: when an SA should move, and to which member.
//! - `placement`: which SAs can move, and to which gateway.

mod decision;
mod placement;

use super::departure::Departure;
use crate::gateways::Gateways;
use decision::{ChildArrival, Decision};
use evergate_catalog::log;
use evergate_dataplane::{Directory, HoldScope, LastPackets};
use evergate_gateway::moves;
use evergate_ike::record::{AnyPhase, Record};
use evergate_model::{GatewayId, SaId};
use evergate_tasks::Task;
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant, SystemTime},
};
use tokio::{
    task::block_in_place,
    time::{sleep, timeout},
};

evergate_catalog::limits! {
    /// Child SAs at which a move of IKE SAs to a sibling is full. Their packets wait for its
    /// commit.
    const BATCH: usize = 256;

    /// Time for which packets wait for the commit of a move of SAs. Then the owner goes on
    /// forwarding them, because the majority may be lost.
    const LONGEST_HOLD: Duration = Duration::from_millis(500);
}

/// Least time between two rounds, each with one batch for each pair of gateways.
const PAUSE: Duration = Duration::from_millis(50);

/// The same on a forwarded address, where a new SA should move before its peer's first packet.
const SHORT_PAUSE: Duration = Duration::from_millis(1);

/// Time after its authentication for which an SA that has carried nothing moves without hysteresis.
const NEW: Duration = Duration::from_secs(5);

/// Interval at which SAs with a detour that cannot move are checked again.
const RECHECK: Duration = Duration::from_secs(1);

/// Time for which the former owner passes on what members with an older state relay to it.
const LINGER: Duration = Duration::from_secs(1);

/// No SA leaves a gateway this soon after the gateway came here. Its former owner, which may have
/// the sibling, first removes the Child SAs from its data plane.
const SETTLE: Duration = Duration::from_secs(2);

/// A gateway of this process, and the sibling that gets its SAs, each with its epoch.
type Route = ((GatewayId, u32), (GatewayId, u32));

/// The SAs whose detour had lasted long enough in the last round, each with the detour's member.
/// They stay due while that detour lasts. An SA cannot move during a rekey, and the new Child SA's
/// detour starts from zero, so frequent rekeys would otherwise prevent the move for ever.
type Due = BTreeMap<SaId, String>;

/// SAs that are due for a move, each with its next hold-down time.
#[derive(Default)]
struct Batch {
    sas: BTreeMap<SaId, Duration>,
    children: usize,
    /// The SAs that are due only because they have carried nothing yet.
    unused: BTreeSet<SaId>,
}

impl Gateways {
    /// The number of IKE SAs that this process has moved to siblings.
    pub fn moved_sas(&self) -> u64 {
        self.moves.moved.load(Ordering::Relaxed)
    }
}

/// Serves the SAs that have moved to gateways of this process. Their Child SAs are installed when
/// this function returns.
pub(crate) fn adopt(gateways: &Gateways) {
    complete(gateways);
    for service in gateways.all() {
        moves::adopt(&service);
    }
}

/// Completes the proposed move if it is applied. Call this function before installing the SAs of
/// other gateways, which may include the moved ones.
pub(crate) fn complete(gateways: &Gateways) {
    let mut departure = gateways.moves.departure.lock();
    if let Some(moved) = departure.take_if(|departure| departure.sas.have_moved()) {
        moved.leave(gateways);
    }
}

/// Moves SAs for as long as the future is polled. `masquerades` is `masquerade` of `[dataplane]`.
pub(crate) async fn run(gateways: Arc<Gateways>, masquerades: bool) {
    let Some(directory) = gateways.parts.plane.directory() else {
        return;
    };
    let mut due = Due::new();
    loop {
        let began = Instant::now();
        let (batches, next) = plan(&gateways, directory, masquerades, &mut due);
        // Many detours that cannot end must not keep a CPU busy.
        let policy = gateways.parts.policy.load_full();
        let is_urgent = policy
            .gateways
            .iter()
            .any(|g| g.shared && g.forwarded.is_some());
        let least = if is_urgent { SHORT_PAUSE } else { PAUSE };
        let pause = least.max(began.elapsed() * 20);
        let before = gateways.moved_sas();
        for (route, batch) in batches {
            // In a task of its own, a move is completed even if this future is dropped.
            let _ = Task::essential("sa-move")
                .spawn(move_batch(Arc::clone(&gateways), route, batch))
                .await;
        }
        sleep(pause).await;
        match next {
            _ if gateways.moved_sas() > before => {}
            Some(next) => drop(timeout(next, directory.detour_began()).await),
            None => directory.detour_began().await,
        }
    }
}

/// Returns the SAs that are due, and the time until more may be; `None` if no SA of a shared
/// gateway has a detour.
fn plan(
    gateways: &Gateways,
    directory: &Directory,
    masquerades: bool,
    due: &mut Due,
) -> (BTreeMap<Route, Batch>, Option<Duration>) {
    let was_due = std::mem::take(due);
    let log = &gateways.parts.log;
    let policy = gateways.parts.policy.load_full();
    let mut batches = BTreeMap::<Route, Batch>::new();
    let mut next = None;
    if !policy.gateways.iter().any(|gateway| gateway.shared) {
        return (batches, next);
    }
    let mut seen = BTreeSet::new();
    for detour in directory.detours() {
        let record = log.read(|state| state.sa(state.spi_owner(detour.spi_in)?).cloned());
        let Some(record) = record.filter(|r| policy.is_shared(r.gateway) && seen.insert(r.id))
        else {
            continue;
        };
        let next = next.get_or_insert(RECHECK);
        let service = gateways.get(record.gateway);
        let service = service.filter(|service| gateways.is_served(service));
        let is_unused = is_new(gateways, &record) && is_unused(gateways, &record);
        let decision = match is_unused {
            true => Some(Decision::at_once(detour.member)),
            false => decide(gateways, directory, &record),
        };
        let Some((service, decision)) = service.zip(decision) else {
            continue;
        };
        let wait = match was_due.get(&record.id) == Some(&decision.member) {
            true => Duration::ZERO,
            false => decision.wait,
        };
        let wait = wait.max(SETTLE.saturating_sub(moves::age(&service)));
        if !wait.is_zero() {
            *next = wait.min(*next);
            continue;
        }
        let to = log.read(|state| {
            placement::target(state, &record, &decision.member, (masquerades, is_unused))
        });
        if let Some(to) = to {
            if !is_unused {
                due.insert(record.id, decision.member);
            }
            let route = ((service.gateway, service.epoch), to);
            let batch = batches.entry(route).or_default();
            if batch.children < BATCH {
                batch.children += record.children().len();
                batch.sas.insert(record.id, decision.hold_down);
                batch.unused.extend(is_unused.then_some(record.id));
            }
        }
    }
    (batches, next)
}

/// Whether the peer of an SA has only just authenticated.
fn is_new(gateways: &Gateways, record: &Record) -> bool {
    let now = gateways.parts.local.clock.now();
    let established = record.phase.established();
    established.is_some_and(|e| now.since(e.authenticated) < NEW)
        && gateways
            .parts
            .log
            .read(|state| state.last_move(record.id).is_none())
}

/// Whether the Child SAs of an IKE SA have carried no packet here.
fn is_unused(gateways: &Gateways, record: &Record) -> bool {
    let mut children = record.children().iter();
    children.all(|c| gateways.parts.plane.last_packets(c.spi_in) == Some(LastPackets::default()))
}

fn decide(gateways: &Gateways, directory: &Directory, record: &Record) -> Option<Decision> {
    let parts = &gateways.parts;
    let now = SystemTime::now();
    let children = record.children().iter().filter_map(|child| {
        let last = parts.plane.last_packets(child.spi_in)?.inbound?;
        let detour = directory.detour_of(child.spi_in);
        Some(ChildArrival {
            silence: now.duration_since(last).unwrap_or_default(),
            detour: detour.map(|detour| (detour.member, detour.since.elapsed())),
        })
    });
    let has_return_path =
        record.path.transport.is_tcp() || parts.policy.load().is_forwarded(record.gateway);
    let last = parts.log.read(|state| state.last_move(record.id));
    let last = last.map(|last| (parts.local.clock.now().since(last.at), last.hold_down));
    decision::decide(&Vec::from_iter(children), has_return_path, last)
}

async fn move_batch(gateways: Arc<Gateways>, ((from, epoch), to): Route, batch: Batch) {
    let Some(service) = gateways.get(from).filter(|service| service.epoch == epoch) else {
        return;
    };
    let sas = moves::release(&service, &batch.sas).await;
    if sas.records().is_empty() || !service.may_send() {
        return sas.stay();
    }
    let plane = &gateways.parts.plane;
    let slot = &gateways.moves.departure;
    let scope = HoldScope::of_children(sas.spis());
    let hold = plane.queue();
    block_in_place(|| plane.hold(&scope, &hold));
    let was_used = |r: &Arc<Record>| batch.unused.contains(&r.id) && !is_unused(&gateways, r);
    if sas.records().iter().any(was_used) {
        block_in_place(|| plane.resume(&scope, &hold));
        return sas.stay();
    }
    let mut commit = pin!(sas.commit(to));
    *slot.lock() = Some(Departure {
        sas,
        from,
        to: to.0,
        scope,
        hold: Some(hold),
    });
    let have_moved = match timeout(LONGEST_HOLD, &mut commit).await {
        Ok(have_moved) => have_moved,
        Err(_) => {
            // The reservations are disjoint, so sending is safe whatever the outcome.
            if let Some(departure) = slot.lock().as_mut() {
                departure.resume(&gateways);
            }
            commit.await
        }
    };
    let mut slot = slot.lock();
    match slot.take() {
        Some(departure) if have_moved => departure.leave(&gateways),
        Some(mut departure) => {
            departure.resume(&gateways);
            departure.sas.stay();
        }
        None => {}
    }
}

impl Departure {
    /// Processes the held packets, and holds no more.
    fn resume(&mut self, gateways: &Gateways) {
        if let Some(hold) = self.hold.take() {
            block_in_place(|| gateways.parts.plane.resume(&self.scope, &hold));
        }
    }

    /// Removes the SAs, and relays their packets to the new owner.
    fn leave(self, gateways: &Gateways) {
        let Self {
            sas,
            from,
            to,
            scope,
            hold,
        } = self;
        let plane = Arc::clone(&gateways.parts.plane);
        let queue = gateways.relays.queue(to);
        let count = sas.records().len();
        let pass_on = || hold.iter().for_each(|hold| hold.pass_to(&queue));
        block_in_place(|| {
            sas.leave(|| {
                pass_on();
                plane.hold(&scope, &queue);
                pass_on();
            });
        });
        Task::essential("sa-move").spawn(async move {
            sleep(LINGER).await;
            block_in_place(|| plane.unhold(&scope, &queue));
        });
        let moved = &gateways.moves.moved;
        moved.fetch_add(count as u64, Ordering::Relaxed);
        let [gateway, to] = [from, to].map(|id| gateways.parts.gateway_name(id));
        log!(
            SasMoved,
            gateway,
            to,
            sas = count,
            "moved {count} IKE SAs from gateway {gateway} to gateway {to}"
        );
    }
}
