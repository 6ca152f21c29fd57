//! Ends the SAs that have lost their access (invariant 11). All SAs are [checked](Judge) when the
//! service starts. A change of the policy, a user, a CRL or a certificate's status has those
//! checked that it can affect. Each record is also checked when it changes, since a login may
//! complete after the change that would have refused it.

use crate::service::{GatewayService, authenticator::FetchedCrls, mailbox::WorkerMessage};
use evergate_catalog::log;
use evergate_ike::{
    certificate::KnownCrls,
    policy::Policy,
    record::{AnyPhase, CloseReason, Deadline, Record},
    sa::{Judge, Loss, SaCommand, SaLabel, Withdrawal, labels_affected, labels_revoked},
};
use evergate_model::SaId;
use evergate_state::{State, Topic};
use futures::future::join_all;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{
    sync::{oneshot, watch},
    task::yield_now,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

/// Records checked at a time. The check shares its runtime with the IKE workers.
pub(super) const PIECE: usize = 64;

/// Minimum time between two checks. Changes from a busy log are coalesced meanwhile.
const PAUSE: Duration = Duration::from_millis(20);

evergate_catalog::limits! {
    /// CRLs that a gateway keeps current for its established SAs. Fewer than a member caches;
    /// others are fetched at logins.
    const MAX_FOLLOWED_CRLS: usize = 48;
}

/// Runs until the service stops.
pub(crate) async fn run(service: Arc<GatewayService>, stop: CancellationToken) {
    let (uris, wanted) = watch::channel(BTreeSet::new());
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = service.passive.cancelled() => {}
        () = Reauthorizer::new(&service, uris).run() => {}
        () = follow_crls(&service, wanted) => {}
        () = super::rechecks::run(&service) => {}
    }
}

/// Fetches the CRLs of established SAs when they are due, since there may be no login that triggers
/// the fetch.
async fn follow_crls(service: &GatewayService, mut wanted: watch::Receiver<BTreeSet<String>>) {
    loop {
        let uris = Vec::from_iter(wanted.borrow_and_update().iter().cloned());
        let now = service.parts.local.clock.calendar();
        tokio::select! {
            biased;
            Ok(()) = wanted.changed() => {}
            () = service.parts.authenticator.follow_crls(uris, now) => {}
        }
    }
}

/// The state of a service's reauthorization checks.
struct Reauthorizer<'a> {
    service: &'a GatewayService,
    judge: Judge,
    fetched: watch::Receiver<FetchedCrls>,
    /// The number of changes of users so far, and the cursor of the journal that names them.
    users_seen: (u64, u64),
    /// Whether a change since the last check of all records began may affect any SA.
    is_stale: bool,
    /// The SAs that the changes since the last check may have affected.
    affected: BTreeSet<SaId>,
    /// The IKE SAs and Child SAs that were sent the command to end.
    told: BTreeSet<(SaId, Option<u32>)>,
    /// The SAs whose workers did not know them yet, as just after a rekey.
    missed: BTreeSet<SaId>,
    /// The CRLs of the SAs that were seen since the last check of all records began.
    crls: BTreeSet<String>,
    followed: watch::Sender<BTreeSet<String>>,
}

impl<'a> Reauthorizer<'a> {
    fn new(service: &'a GatewayService, followed: watch::Sender<BTreeSet<String>>) -> Self {
        Self {
            service,
            judge: Judge::new(Arc::default(), KnownCrls::default()),
            fetched: service.parts.authenticator.fetched_crls(),
            users_seen: (0, 0),
            is_stale: true,
            affected: BTreeSet::new(),
            told: BTreeSet::new(),
            missed: BTreeSet::new(),
            crls: BTreeSet::new(),
            followed,
        }
    }

    async fn run(mut self) {
        let service = self.service;
        let mut applied = service.follow(Topic::Sas);
        let mut loaded = self.fetched.clone();
        let mut cursor = 0;
        loop {
            self.update().await;
            let changed = service.parts.log.read(|state| {
                let since = std::mem::replace(&mut cursor, state.changes());
                state.changed_since(since).map(BTreeSet::from_iter)
            });
            let missed = std::mem::take(&mut self.missed);
            let affected = std::mem::take(&mut self.affected);
            let began = Instant::now();
            let sas = match changed.filter(|_| !self.is_stale) {
                Some(changed) => {
                    let sas = self.judge_some(Vec::from_iter(affected)).await;
                    self.judge_some(Vec::from_iter(&changed | &missed)).await;
                    sas
                }
                None => self.judge_all().await,
            };
            if sas > 0 {
                let gateway = service.name();
                let micros = began.elapsed().as_micros();
                log!(
                    SasRechecked,
                    gateway,
                    sas,
                    micros,
                    "checked {sas} IKE SAs against the policy"
                );
            }
            let is_other = |old: &mut BTreeSet<String>| {
                *old != self.crls && {
                    old.clone_from(&self.crls);
                    true
                }
            };
            self.followed.send_if_modified(is_other);
            sleep(PAUSE).await;
            if !self.is_stale && self.missed.is_empty() && self.affected.is_empty() {
                tokio::select! {
                    biased;
                    Ok(()) = applied.changed() => {}
                    Ok(()) = loaded.changed() => {}
                    else => return,
                }
            }
        }
    }

    /// Updates the inputs of the check.
    async fn update(&mut self) {
        let read = |state: &State| (self.policies_since(state), self.users_since(state));
        let (policies, (users_seen, users)) = self.service.parts.log.read(read);
        self.users_seen = users_seen;
        self.note_affected(users);
        let has_new_crls = self.fetched.has_changed().unwrap_or(false);
        let statuses = self.service.parts.log.read(|state| {
            let mut new = state.statuses().revoked_since(&self.judge.crls().statuses);
            new.next().map(|_| state.statuses().clone())
        });
        let policy = Arc::clone(&policies[0]);
        if Arc::ptr_eq(&policy, self.judge.policy()) && !has_new_crls && statuses.is_none() {
            return;
        }
        let is_complete = policies.iter().any(|p| Arc::ptr_eq(p, self.judge.policy()));
        self.is_stale |= !is_complete;
        // A user whom one version adds and the next removes is barred, so each version counts.
        for pair in policies.windows(2) {
            if !self.is_stale {
                self.note_affected(labels_affected(&pair[1], &pair[0]));
            }
        }
        let fetched = self.fetched.borrow_and_update().clone();
        let crls = KnownCrls {
            held: self.service.parts.authenticator.held_crls(&policy).await,
            fetched,
            statuses: statuses.unwrap_or_else(|| self.judge.crls().statuses.clone()),
        };
        if !self.is_stale {
            self.note_affected(labels_revoked(self.judge.crls(), &crls));
        }
        self.judge = Judge::new(policy, crls);
    }

    /// The versions of the policy from the present one back to the judge's, or all that are kept.
    fn policies_since(&self, state: &State) -> Vec<Arc<Policy>> {
        let mut policies = Vec::new();
        for revision in state.revisions() {
            policies.push(Arc::clone(&revision.policy));
            if Arc::ptr_eq(&revision.policy, self.judge.policy()) {
                break;
            }
        }
        policies
    }

    /// The next value of `users_seen`, and the users that have changed; `None` if any may have.
    fn users_since(&self, state: &State) -> ((u64, u64), Option<BTreeSet<SaLabel>>) {
        let (changes, cursor) = self.users_seen;
        let now = (state.users_version().1, state.access_changes());
        if now.0 == changes {
            return (now, Some(BTreeSet::new()));
        }
        let names = state.access_changed_since(cursor);
        (
            now,
            names.map(|names| names.cloned().map(SaLabel::Peer).collect()),
        )
    }

    /// Notes that the SAs with these labels are to be checked; with `None`, all SAs.
    fn note_affected(&mut self, labels: Option<BTreeSet<SaLabel>>) {
        let log = &self.service.parts.log;
        match labels {
            Some(labels) if labels.is_empty() => {}
            Some(labels) => self
                .affected
                .extend(log.read(|state| state.sas_labelled(&labels))),
            None => self.is_stale = true,
        }
    }

    /// Checks all SAs of the gateway, and returns their number.
    async fn judge_all(&mut self) -> usize {
        let mut after = None;
        let mut sas = 0;
        self.is_stale = false;
        self.crls.clear();
        loop {
            let read = |state: &State| state.sas_after(after).take(PIECE).cloned().collect();
            let piece: Vec<Arc<Record>> = self.service.parts.log.read(read);
            let Some(last) = piece.last() else {
                break;
            };
            after = Some(last.id);
            sas += self.judge_piece(piece).await;
        }
        let log = &self.service.parts.log;
        let exists = |(sa, _): &(SaId, Option<u32>)| log.read(|state| state.sa(*sa).is_some());
        self.told.retain(exists);
        sas
    }

    /// Checks those of these SAs that belong to the gateway, and returns their number.
    async fn judge_some(&mut self, sas: Vec<SaId>) -> usize {
        let mut count = 0;
        for ids in sas.chunks(PIECE) {
            let read = |state: &State| ids.iter().map(|id| state.sa(*id).cloned()).collect();
            let piece: Vec<Option<Arc<Record>>> = self.service.parts.log.read(read);
            for (id, _) in ids.iter().zip(&piece).filter(|(_, found)| found.is_none()) {
                let of_sa = self.told.range((*id, None)..=(*id, Some(u32::MAX)));
                for gone in Vec::from_iter(of_sa.copied()) {
                    self.told.remove(&gone);
                }
            }
            let records = piece.into_iter().flatten().collect();
            count += self.judge_piece(records).await;
        }
        count
    }

    /// Checks those of these records that belong to the gateway, and returns their number.
    async fn judge_piece(&mut self, mut piece: Vec<Arc<Record>>) -> usize {
        let service = self.service;
        piece.retain(|record| record.gateway == service.gateway && record.identities().is_some());
        // A record must not be checked against an older policy than the one that admitted it.
        self.update().await;
        let now = service.parts.local.clock.calendar();
        let mut lost = Vec::new();
        for record in &piece {
            self.note_crls(record);
            let users = |name: &str| service.parts.log.read(|state| state.user(name).cloned());
            let owners = |name: &str| service.parts.log.read(|state| state.device_owner(name));
            let judged = evergate_tasks::contain("authorization", || {
                self.judge.losses(record, &users, &owners, now)
            });
            let unjudged = || {
                vec![Loss {
                    child: None,
                    reason: Withdrawal::Unjudged,
                }]
            };
            let losses = judged.unwrap_or_else(unjudged).into_iter();
            let new = losses.filter(|loss| !self.told.contains(&(record.id, loss.child)));
            lost.extend(new.map(|loss| (&**record, loss)));
        }
        let ending = lost.iter().map(|(record, loss)| end(service, record, loss));
        let ending: Vec<_> = ending.collect();
        for ((record, loss), is_told) in lost.iter().zip(join_all(ending).await) {
            match is_told {
                true => self.told.insert((record.id, loss.child)),
                false => self.missed.insert(record.id),
            };
        }
        yield_now().await;
        piece.len()
    }

    /// Records the URIs of the CRLs that may list the certificates of a record.
    fn note_crls(&mut self, record: &Record) {
        let proof = record.phase.established().map(|sa| &sa.proof);
        let Some(proof) = proof.filter(|proof| proof.has_certificates()) else {
            return;
        };
        for uri in self.judge.crl_uris().iter().chain(proof.crl_uris()) {
            if self.crls.len() < MAX_FOLLOWED_CRLS && !self.crls.contains(uri) {
                self.crls.insert(uri.clone());
            }
        }
    }
}

/// Sends an SA the command to end. Returns whether the SA's worker knows the SA.
pub(super) async fn end(
    service: &GatewayService,
    record: &Record,
    Loss { child, reason }: &Loss,
) -> bool {
    let sa = record.id;
    let (reply, is_known) = oneshot::channel();
    let end = Deadline::after_delete(service.parts.local.clock.now(), CloseReason::Withdrawn);
    let message = WorkerMessage::Command {
        sa,
        command: child.map_or(SaCommand::End(end), |spi| SaCommand::EndChild(spi, end)),
        watcher: None,
        reply: Some(reply),
    };
    if let Some(worker) = service.workers.of(sa) {
        let _ = worker.send(message).await;
    }
    let is_known = is_known.await.unwrap_or(false);
    if let Some((_, peer)) = record.identities().filter(|_| is_known) {
        let what = child.map_or("the IKE SA".to_owned(), |spi| {
            format!("Child SA {spi:#010x}")
        });
        let connection = &record.connection;
        log!(AccessWithdrawn, %sa, connection, "ending {what} of {peer}: {reason}");
    }
    is_known
}
