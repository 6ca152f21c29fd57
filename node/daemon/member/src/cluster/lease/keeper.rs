//! Continuously renews this process's leases and enforces them.
//!
//! This runs on a dedicated thread, so that workers cannot delay a renewal.

use super::{
    KeeperMessage,
    holdover::Holdovers,
    request::{Asked, CarriedGrant, CarriedRequests, prepare},
};
use crate::{
    addresses::addresses,
    cluster::{
        Coordinator, MemberContext, leader,
        message::{LeaderRequest, decode, encode},
        now,
        supervisor::SupervisorMessage,
    },
    error::CoordinationError,
    gateways::Gateways,
    health::Health,
    machine::ConflictDetector,
};
use anyhow::Context as _;
use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_gateway::service::GatewayService;
use evergate_host::{
    Switch,
    drift::{DriftPart, DriftTracker},
};
use evergate_model::GatewayId;
use evergate_ownership::{
    Promise,
    leadership::Renewal,
    lease::{BootTime, Permission},
};
use evergate_tasks::Task;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};
use tokio::{
    runtime,
    time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until},
};
use tokio_util::sync::{CancellationToken, DropGuard};

evergate_catalog::limits! {
    /// Lease requests in flight. Covers a whole lease period.
    const OUTSTANDING: usize = 12;
}

/// Initial retry delay after a refusal, doubled each time. A new leader grants nothing until it has
/// applied all earlier commits.
const ASK_AGAIN: Duration = Duration::from_millis(5);

/// Retry delay just after a fence proof, when a takeover waits for this request.
const HURRY: Duration = Duration::from_millis(1);

evergate_catalog::limits! {
    /// Time after which a cluster member stops serving if its dead-man switch cannot be set. Either
    /// the switch already blocks its addresses, or the switch could not block them when needed.
    /// Other members can serve instead.
    const SWITCHLESS: Duration = Duration::from_secs(3);
}

/// Duration of a write from which the disk of the only voter counts as hung. Leases do not reveal
/// this failure.
const HUNG_DISK: Duration = Duration::from_secs(3);

/// Starts the thread that renews leases, and another for the leader's duties, which wait for the
/// replicated state. Both threads are stopped once all gateways are released; `ended` signals that
/// the dead-man switch is cleaned up and no lease is granted any more.
///
/// # Errors
/// If a thread cannot be spawned.
pub(in crate::cluster) fn spawn(
    context: &MemberContext,
    switch: Option<Box<dyn Switch>>,
    detector: Option<Box<dyn ConflictDetector>>,
    rebalance: bool,
    stop: &CancellationToken,
    ended: &CancellationToken,
) -> anyhow::Result<()> {
    let timing = context.coordinator.timing;
    let leases = &context.coordinator.leases;
    let keeper = LeaseKeeper {
        holdovers: Holdovers::new(timing, leases.holdover, detector),
        coordinator: Arc::clone(&context.coordinator),
        replica: context.replica.clone(),
        gateways: Arc::clone(&context.gateways),
        drift: Arc::clone(&context.drift),
        health: context.health.clone(),
        carried: CarriedRequests::new(context),
        switch,
        contested: BTreeSet::new(),
        guarded: BTreeSet::new(),
        live: BTreeMap::new(),
        refreshed: None,
        silent: BTreeSet::new(),
        switchless: None,
        again: None,
        backoff: ASK_AGAIN,
        answered: None,
        in_contact: BootTime::default(),
    };
    let ended = Arc::new(ended.clone().drop_guard());
    let leading = leader::run(context.clone(), rebalance, stop.clone());
    on_own_thread("placement", context, &ended, leading)?;
    on_own_thread("leases", context, &ended, keeper.run(stop.clone()))
}

/// Runs a future on a new thread, with real-time priority if that is wanted. The thread holds
/// `ended` until the future is done.
fn on_own_thread(
    name: &'static str,
    context: &MemberContext,
    ended: &Arc<DropGuard>,
    work: impl Future<Output = ()> + Send + 'static,
) -> anyhow::Result<()> {
    let runtime = runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .with_context(|| format!("cannot create the runtime for {name}"))?;
    let realtime = context.coordinator.realtime.clone();
    let ended = Arc::clone(ended);
    Task::essential(name)
        .spawn_thread(move || {
            realtime.raise_thread();
            runtime.block_on(work);
            drop(ended);
        })
        .with_context(|| format!("cannot start the thread for {name}"))?;
    Ok(())
}

/// Sleeps until the given time, or forever if there is none.
pub(in crate::cluster) async fn at(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => futures::future::pending().await,
    }
}

fn every(first: Instant, period: Duration) -> Interval {
    let mut interval = interval_at(first, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// Returns one change for each address: the longest time that is `permitted`, or zero for an
/// address that is only among the `former` ones.
fn switch_changes<'a>(
    permitted: &[(IpAddr, BootTime)],
    former: impl Iterator<Item = &'a IpAddr>,
    now: BootTime,
) -> Vec<(IpAddr, Duration)> {
    let mut changes: BTreeMap<IpAddr, Duration> = former.map(|a| (*a, Duration::ZERO)).collect();
    for (address, until) in permitted {
        let left = changes.entry(*address).or_default();
        *left = now.until(*until).max(*left);
    }
    changes.into_iter().collect()
}

/// Renews leases.
struct LeaseKeeper {
    coordinator: Arc<Coordinator>,
    replica: Replica,
    gateways: Arc<Gateways>,
    drift: Arc<DriftTracker>,
    health: Health,
    carried: CarriedRequests,
    /// The dead-man switch, absent if there is no address to block.
    switch: Option<Box<dyn Switch>>,
    holdovers: Holdovers,
    /// The gateways that the leader has last asked to be surveyed.
    contested: BTreeSet<GatewayId>,
    /// The addresses that the switch guards.
    guarded: BTreeSet<IpAddr>,
    /// The addresses that the switch allows to send, by gateway.
    live: BTreeMap<GatewayId, Vec<IpAddr>>,
    /// The deadlines that the switch has, and the time at which they were set.
    refreshed: Option<(Vec<(IpAddr, BootTime)>, BootTime)>,
    /// The gateways whose lease expiry was logged.
    silent: BTreeSet<GatewayId>,
    /// The time since which setting the switch has failed.
    switchless: Option<Instant>,
    /// Time and delay of the next retry after an incomplete grant.
    again: Option<Instant>,
    backoff: Duration,
    /// The term and time of the last grant.
    answered: Option<(u64, Instant)>,
    /// The end of the lease that the last grant gave, or would have given to an owner.
    in_contact: BootTime,
}

/// A pending reply, with its request.
type PendingRenewal = BoxFuture<'static, (Asked, Result<Renewal, CoordinationError>)>;

/// A pending request for promises, with the time before it was sent.
type PendingPromise = BoxFuture<'static, (BootTime, Option<Promise>)>;

impl LeaseKeeper {
    async fn run(mut self, stop: CancellationToken) {
        let coordinator = Arc::clone(&self.coordinator);
        let renew = coordinator.timing.renew;
        let mut period = every(Instant::now(), renew);
        let mut leader = coordinator.cluster.leader();
        let mut answers: FuturesUnordered<PendingRenewal> = FuturesUnordered::new();
        let mut promises: FuturesUnordered<PendingPromise> = FuturesUnordered::new();
        loop {
            let again = self.again.into_iter().chain(self.early_renewal()).min();
            tokio::select! {
                () = stop.cancelled() => break,
                Some((asked, answer)) = answers.next(), if !answers.is_empty() => {
                    self.enforce(asked, answer);
                    continue;
                }
                Some(CarriedGrant { asked, sent, term, reply }) = self.carried.grant() => {
                    if leader.borrow().as_ref().is_some_and(|l| l.term == term) {
                        // This thread calls the leader again only if the next grant is late. A
                        // timer that is reset would still wake the thread at its former time.
                        period = every(sent + renew + renew / 4, renew);
                        self.enforce(asked, decode(&reply));
                        self.bound();
                        coordinator.quorum.look(&coordinator, &self.replica);
                    }
                    continue;
                }
                () = self.holdovers.conflict() => {
                    self.apply();
                    continue;
                }
                Some((asked, promise)) = promises.next(), if !promises.is_empty() => {
                    if let Some(promise) = promise {
                        coordinator.leases.holder().promised(promise, asked, now());
                        self.apply();
                    }
                    continue;
                }
                due = period.tick() => {
                    coordinator.leases.note_delay(due.elapsed());
                    promises.extend(self.ask_for_promises());
                }
                () = coordinator.leases.mailbox.arrival() => {}
                () = at(again), if again.is_some() => {}
                // Holdover goes on after Raft has ended.
                Ok(()) = leader.changed() => {
                    // Replies from the previous leader are irrelevant, and may never come if it is
                    // dead.
                    answers.clear();
                    self.backoff = ASK_AGAIN;
                }
            }
            self.again = None;
            self.bound();
            coordinator.quorum.look(&coordinator, &self.replica);
            if answers.len() < OUTSTANDING {
                answers.extend(self.ask());
            }
            self.apply();
        }
        // All gateways were released.
        if let Some(switch) = self.switch.take() {
            switch.close();
        }
    }

    /// When a leader renews, if its own [shorter](Self::bound) lease might not last for `renew`.
    fn early_renewal(&self) -> Option<Instant> {
        let timing = self.coordinator.timing;
        let is_rare = timing.renew > timing.election_timeout_max;
        (is_rare && !self.coordinator.is_alone() && self.coordinator.leads())
            .then(|| Instant::now() + timing.election_timeout_max / 2)
    }

    /// A leader's own leases end with its quorum lease.
    fn bound(&self) {
        let mut holder = self.coordinator.leases.holder();
        if !self.coordinator.leads() {
            return holder.follow();
        }
        if let Some(until) = self.coordinator.quorum_until() {
            holder.lead(until);
        }
    }

    /// Requests leases for the gateways assigned to us. A failed member requests none, so that
    /// other members take over its gateways.
    fn ask(&self) -> Option<PendingRenewal> {
        if self.health.has_failed() {
            return None;
        }
        let coordinator = &self.coordinator;
        let leader = coordinator.cluster.leader().borrow().clone()?;
        let (asked_for, ask) = prepare(coordinator, &leader.address)?;
        let cluster = coordinator.cluster.clone();
        let deadline = coordinator.timing.grant;
        let leave = coordinator
            .is_leaving()
            .then(|| LeaderRequest::Leave(coordinator.me.clone()));
        let leave = leave.and_then(|leave| encode(&leave).ok());
        let asked = async move {
            // The leader keeps the request to leave only in memory, so a new leader must receive it
            // before it considers this process a candidate.
            if let Some(leave) = leave
                && let Err(e) = cluster.renew_leases(&leader, leave, deadline).await
            {
                return (asked_for, Err(e.into()));
            }
            let answer = cluster.renew_leases(&leader, ask, deadline).await;
            let answer = answer.map_err(CoordinationError::from);
            (asked_for, answer.and_then(|a| decode(&a)))
        };
        Some(asked.boxed())
    }

    /// Asks the voters for promises if a grant is overdue, and a gateway could not detect a
    /// successor. The deadline bounds the number of these requests.
    fn ask_for_promises(&self) -> Option<PendingPromise> {
        let coordinator = &self.coordinator;
        let policy = self.gateways.parts.policy.load();
        let overdue = coordinator.timing.renew * 3 / 2;
        let is_overdue = self.answered.is_some_and(|(_, at)| at.elapsed() > overdue);
        if !is_overdue || !coordinator.holds_over() {
            return None;
        }
        let is_routed = |service: &Arc<GatewayService>| {
            let config = policy.gateway(service.gateway);
            !service.passive.is_cancelled()
                && config.is_some_and(|g| !coordinator.watches_for_successor(g))
        };
        if !(self.gateways.all().iter().any(is_routed) || self.holdovers.is_any_unwatchable()) {
            return None;
        }
        let cluster = coordinator.cluster.clone();
        let asked = now();
        let deadline = coordinator.timing.grant + cluster.measured().round_trip;
        Some(async move { (asked, cluster.gather_promises(deadline).await) }.boxed())
    }

    /// Acts on the leader's answer. After a grant, a lease heartbeat may carry the next request.
    fn enforce(&mut self, asked: Asked, answer: Result<Renewal, CoordinationError>) {
        let grant = answer.as_ref().ok().map(|renewal| &renewal.grant);
        let grantor = grant.map(|grant| (grant.leader.member.clone(), grant.term));
        self.answered(asked, answer);
        self.apply();
        if let Some((leader, term)) = grantor {
            self.carried.permit(leader, term);
        }
    }

    fn answered(&mut self, asked_for: Asked, answer: Result<Renewal, CoordinationError>) {
        if answer
            .as_ref()
            .is_ok_and(|a| a.grant.gateways.len() >= asked_for.gateways)
        {
            self.backoff = ASK_AGAIN;
        } else if self.coordinator.deaths.is_recent() {
            self.again = Some(Instant::now() + HURRY);
        } else {
            self.again = Some(Instant::now() + self.backoff);
            self.backoff = (self.backoff * 2).min(self.coordinator.timing.renew);
        }
        match answer {
            Ok(answer) => {
                self.coordinator.quorum.heard();
                self.in_contact = self.in_contact.max(asked_for.until);
                self.note_delay(answer.grant.term);
                self.coordinator.leases.holder().granted(&answer.grant);
                self.contested = answer.contested.0.unwrap_or_default();
                if !answer.hand_over.is_empty() {
                    // Stalled workers cannot drain, and may block the task that hands over.
                    if self.coordinator.uplinks.progress().is_stalled {
                        self.health.fail(&"this member's workers make no progress");
                    }
                    let wanted = SupervisorMessage::HandOver(answer.hand_over);
                    self.coordinator.supervisor.send(wanted);
                }
            }
            Err(e) => log!(LeaseDenied, "the leader granted no lease: {e}"),
        }
    }

    /// Records by how much a grant is late. An election does not count as a delay, because the
    /// election timeout is derived from the lease.
    fn note_delay(&mut self, term: u64) {
        let before = self.answered.replace((term, Instant::now()));
        if let Some((_, at)) = before.filter(|(then, _)| *then == term) {
            let delay = at.elapsed().saturating_sub(self.coordinator.timing.renew);
            self.coordinator.leases.note_delay(delay);
        }
    }

    /// Opens the gates and the dead-man switch for the duration of the leases.
    fn apply(&mut self) {
        let policy = self.gateways.parts.policy.load_full();
        // Take the waiters before reading the services: each waiter stopped its service before it
        // started waiting.
        let waiting = self.coordinator.leases.mailbox.take();
        let services = self.gateways.all();
        let mut live = BTreeMap::new();
        let mut opening = Vec::new();
        let mut permitted: Vec<(IpAddr, BootTime)> = Vec::new();
        self.holdovers.retain(&services);
        for service in &services {
            let Some(until) = self.permitted_until(service) else {
                service.gate.close();
                continue;
            };
            match self.live.contains_key(&service.gateway) {
                true => service.gate.open_until(until.0),
                false => opening.push((&service.gate, until)),
            }
            let config = policy.gateway(service.gateway).into_iter();
            let networks = config.flat_map(|g| g.outer.iter().chain(&g.inner));
            let addresses: Vec<IpAddr> = networks.map(ipnet::IpNet::addr).collect();
            permitted.extend(addresses.iter().map(|a| (*a, until)));
            live.insert(service.gateway, addresses);
        }
        self.tell_workers();
        self.log_changes(&services, &live);
        let news = live.keys().ne(self.live.keys());
        // A member sends from a shared address without a gateway too: the replies that it relays.
        if now() < self.in_contact {
            let shared = policy.gateways.iter().filter(|g| g.shared);
            let shared = shared.flat_map(|g| &g.outer);
            permitted.extend(shared.map(|net| (net.addr(), self.in_contact)));
        }
        if self.refresh(&policy, permitted) {
            for message in waiting {
                if let KeeperMessage::Silence(reply) = message {
                    let _ = reply.send(());
                }
            }
        }
        // If a gate opened before the dead-man switch, the switch would drop the first
        // announcements.
        for (gate, until) in opening {
            gate.open_until(until.0);
        }
        self.live = live;
        for gateway in self.holdovers.take_resumed() {
            self.coordinator.announce(gateway);
        }
        let roles = self.holdovers.roles(&self.contested);
        self.coordinator.surveys.set_roles(roles);
        if news {
            self.coordinator
                .supervisor
                .send(SupervisorMessage::LeasesChanged);
        }
    }

    /// Returns the time until which a service may send, with its lease or in holdover.
    fn permitted_until(&mut self, service: &GatewayService) -> Option<BootTime> {
        if service.passive.is_cancelled() {
            return None;
        }
        let at = now();
        let holder = self.coordinator.leases.holder();
        let lease = holder.remaining(service.gateway, service.epoch, at);
        let promised = holder.promised_for(service.gateway, service.epoch, at);
        drop(holder);
        let surveys = &self.coordinator.surveys;
        let permission = self
            .holdovers
            .permission(service, at, (lease, promised), surveys);
        // A member whose log has failed gets no further lease, and would not learn of a successor
        // from the log.
        if permission == Permission::Silent && self.health.has_failed() {
            service.stop_sending();
        }
        permission.span().map(|span| at.after(span))
    }

    /// Notifies the IKE workers when commits become impossible, and possible again.
    fn tell_workers(&self) {
        let Coordinator {
            cluster, leases, ..
        } = &*self.coordinator;
        let is_hung = cluster.was_only_voter() && cluster.measured().usual_write > HUNG_DISK;
        let can_commit = !(is_hung || self.health.has_failed() || self.holdovers.is_any_active());
        if *leases.can_commit.borrow() != can_commit {
            leases.can_commit.send_replace(can_commit);
        }
    }

    /// Logs the expiry and recovery of leases for gateways that are still ours.
    fn log_changes(
        &mut self,
        services: &[Arc<GatewayService>],
        live: &BTreeMap<GatewayId, Vec<IpAddr>>,
    ) {
        for service in services {
            let gateway = service.gateway;
            let epoch = service.epoch;
            let was = self.live.contains_key(&gateway);
            let is = live.contains_key(&gateway);
            let has_lease = || !self.coordinator.lease_left(gateway, epoch).is_zero();
            if was && !is && !service.passive.is_cancelled() && !has_lease() {
                self.silent.insert(gateway);
                let name = service.name();
                log!(
                    LeaseExpired,
                    gateway = name,
                    epoch,
                    "the lease for gateway {name} expired: nothing is sent for the gateway until the lease is renewed"
                );
            } else if is && self.silent.contains(&gateway) && has_lease() {
                self.silent.remove(&gateway);
                let name = service.name();
                log!(
                    LeaseRestored,
                    gateway = name,
                    epoch,
                    "gateway {name} has a lease again"
                );
            }
        }
    }

    /// Gives the dead-man switch these deadlines, and returns whether it has them. The same
    /// deadlines are set again only now and then: the kernel's timeouts pause during a suspend.
    fn refresh(
        &mut self,
        policy: &evergate_ike::policy::Policy,
        permitted: Vec<(IpAddr, BootTime)>,
    ) -> bool {
        let at = now();
        let lasts = self.coordinator.timing.renew * 2;
        let kept = self.refreshed.take();
        let kept = kept.filter(|(set, since)| *set == permitted && at < since.after(lasts));
        let changes = match kept {
            Some(_) => Vec::new(),
            None => switch_changes(&permitted, self.live.values().flatten(), at),
        };
        let is_set = self.switch(policy, &changes);
        if is_set {
            self.refreshed = kept.or(Some((permitted, at)));
        }
        is_set
    }

    /// Updates the dead-man switch. Returns whether it succeeded.
    fn switch(
        &mut self,
        policy: &evergate_ike::policy::Policy,
        changes: &[(IpAddr, Duration)],
    ) -> bool {
        let Some(switch) = &mut self.switch else {
            return true;
        };
        let all: BTreeSet<IpAddr> = addresses(policy).map(|n| n.addr()).collect();
        let more: Vec<IpAddr> = all.difference(&self.guarded).copied().collect();
        let set = switch.guard(&more).and_then(|()| switch.refresh(changes));
        // Another program may have removed the switch, even if there was nothing to update.
        let done = set.and_then(|()| switch.restore());
        match &done {
            Ok(restored) => {
                self.guarded.extend(more);
                self.switchless = None;
                let back = restored.then(|| "the tables of the dead-man switch".to_owned());
                let (back, failed): (Vec<String>, &[String]) = (back.into_iter().collect(), &[]);
                self.drift.note(DriftPart::Switch, &back, failed);
            }
            Err(e) => {
                if !self.drift.is_broken(DriftPart::Switch) {
                    log!(SwitchFailed, "cannot refresh the dead-man switch: {e}");
                }
                self.drift.note(DriftPart::Switch, &[], &[e]);
                let since = *self.switchless.get_or_insert_with(Instant::now);
                if since.elapsed() > SWITCHLESS && !self.coordinator.is_alone() {
                    self.health
                        .fail(&format_args!("the dead-man switch cannot be set: {e}"));
                }
            }
        }
        done.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_address_sends_for_the_longest_of_its_leases_and_outlasts_a_sibling() {
        let [shared, inner] = [[192, 0, 2, 2], [198, 51, 100, 2]].map(IpAddr::from);
        let ms = Duration::from_millis;
        let permitted = [300, 450, 50].map(|until| (shared, BootTime(ms(until))));
        let changes = switch_changes(&permitted, [shared, inner].iter(), BootTime(ms(100)));
        assert_eq!(changes, [(shared, ms(350)), (inner, ms(0))]);
    }
}
