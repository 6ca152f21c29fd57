//! The status of peers' certificates, from CRLs (RFC 5280 §5) and OCSP responders (RFC 6960). What
//! one member verifies is committed, so that no takeover or restart forgets it (invariant 20).
//!
//! URIs come only from the configuration, from certificates with a validated chain, and from CRLs
//! with a verified signature. Only a redirect is not signed, and its [reach] is limited.

mod backlog;
mod cache;
mod complaints;
mod copies;
mod crls;
mod fetch;
mod held;
mod load;
mod ocsp;
mod outage;
mod reach;
mod safekeeping;
mod substitutes;
#[cfg(test)]
pub(crate) mod tests;
mod uncommitted;

use crate::Connections;
use complaints::{Complaint, Complaints};
use crls::CrlCache;
use evergate_gateway::log::ReplicatedLog;
use evergate_ike::certificate::{
    CertificateError, CertificateRef, CertificateStatus, Crl, RevocationCheck, RevocationData,
    RevocationSources, StatusSource,
};
use evergate_model::UnixMillis;
use evergate_sync::Mutex;
use fetch::Fetcher;
use held::HeldCrls;
use ocsp::OcspCache;
use std::{path::PathBuf, sync::Arc, time::Duration};
use substitutes::Substitutes;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};
use uncommitted::Uncommitted;

evergate_catalog::limits! {
    /// Maximum cache time of a fetched CRL or OCSP response. New revocations should take effect
    /// soon.
    const REFRESH: Duration = Duration::from_secs(3600);
    /// Longest delay before a failed server of CRLs or OCSP is tried again. Rejected peers retry
    /// immediately.
    const BACK_OFF: Duration = Duration::from_secs(30);
}

/// All that a member knows about revocations.
pub(crate) struct Revocations {
    pub(crate) crls: CrlCache,
    pub(crate) held: HeldCrls,
    pub(crate) uncommitted: Uncommitted,
    responders: OcspCache,
    complaints: Complaints,
    log: ReplicatedLog,
    connections: Arc<dyn Connections>,
    state_dir: PathBuf,
    /// The gateways' epochs at which this member has last asked for the others' backlogs.
    caught_up_at: tokio::sync::Mutex<Option<Vec<u32>>>,
    /// Whether the copies on the disk have been read.
    is_restored: watch::Sender<bool>,
    /// Notified when a check may have verified a CRL.
    examined: Notify,
    /// The calendar time of the last reload. Responses from before it are due.
    reloaded_at: Mutex<UnixMillis>,
    reloads: watch::Sender<()>,
}

/// The revocation data for some paths.
#[derive(Clone)]
pub(crate) struct Evidence {
    fetched: Vec<Arc<Crl>>,
    outdated: Vec<Arc<Crl>>,
    held: Vec<Arc<Crl>>,
    answers: Vec<CertificateStatus>,
    substitutes: Option<Substitutes>,
}

/// The result of a check.
pub(crate) struct Findings {
    result: Result<(), CertificateError>,
    statuses: Vec<CertificateStatus>,
    complaint: Complaint,
    /// For each certificate, the flaws of its issuer's CRLs.
    flaws: Vec<(CertificateRef, Vec<String>)>,
    /// Whether a status is lacking although CRLs were fetched.
    has_useless_lists: bool,
    /// The failing URIs of CRLs, and whether other sources make up for them.
    spare: Vec<(String, bool)>,
}

impl Revocations {
    /// `crl_bytes` is the maximum size of one CRL.
    pub(crate) fn new(
        log: ReplicatedLog,
        connections: Arc<dyn Connections>,
        crl_bytes: usize,
        state_dir: PathBuf,
    ) -> Self {
        let fetcher = Fetcher::new(Arc::clone(&connections), log.clone());
        let revocations = Self {
            crls: CrlCache::new(fetcher.clone(), crl_bytes),
            held: HeldCrls::default(),
            uncommitted: Uncommitted::new(log.clone()),
            responders: OcspCache::new(fetcher),
            complaints: Complaints::new(log.clone()),
            log,
            connections,
            state_dir,
            caught_up_at: tokio::sync::Mutex::default(),
            is_restored: watch::Sender::default(),
            examined: Notify::new(),
            reloaded_at: Mutex::default(),
            reloads: watch::Sender::default(),
        };
        revocations.restore_backlog();
        revocations
    }

    /// Does all work that no check waits for, until the log stops.
    pub(crate) async fn keep(
        &self,
        applied: watch::Receiver<u64>,
        calendar: impl Fn() -> UnixMillis,
    ) {
        tokio::select! {
            biased;
            () = self.keep_copies(applied) => {}
            () = self.uncommitted.commit() => {}
            () = self.keep_backlog() => {}
            () = self.retry(calendar) => {}
        }
    }

    /// Queries OCSP responders first, since their responses are small and fresh, and falls back to
    /// CRLs.
    pub(crate) async fn gather(&self, sources: &RevocationSources, now: UnixMillis) -> Evidence {
        self.catch_up().await;
        self.crls.follow_authorities().await;
        let answers = self.answers(sources, now).await;
        let is_settled = |certificate: &CertificateRef| {
            let mut said = answers.iter().filter(|answer| answer.of == *certificate);
            // Only a CRL can end the hold that a CRL has announced.
            !(said.clone()).any(|s| s.source == StatusSource::Crl && s.revoked)
                && said.any(|s| s.source == StatusSource::Ocsp && now <= s.until)
        };
        let held = self.held.all(&sources.held_crls).await;
        let mut uris = Vec::new();
        if !sources.certificates.iter().all(is_settled) {
            uris.clone_from(&sources.crl_uris);
            uris.extend(held.iter().flat_map(|crl| crl.delta_uris()).cloned());
        }
        if !self.uncommitted.crls_in_force().is_empty() {
            // The sender lives as long as `self`.
            let _ = self.is_restored.subscribe().wait_for(|so| *so).await;
        }
        let fetched = self.crls.at(&uris, &sources.issuer_keys, now).await;
        let in_force = self.uncommitted.crls_in_force();
        let mut evidence = Evidence {
            outdated: self.crls.outdated(&in_force),
            fetched,
            held,
            answers,
            substitutes: None,
        };
        evidence.substitutes = self.substitutes(sources, &evidence, now);
        evidence
    }

    /// What the cluster has about the certificates, and the responses of OCSP where it has no
    /// recent one.
    async fn answers(
        &self,
        sources: &RevocationSources,
        now: UnixMillis,
    ) -> Vec<CertificateStatus> {
        let certificates = sources.certificates.iter();
        let mut all =
            Vec::from_iter(certificates.flat_map(|c| self.uncommitted.statuses_about(*c)));
        let mut queries = sources.ocsp_queries.clone();
        queries.retain(|query| {
            !all.iter()
                .any(|s| s.of == query.of && self.is_recent(s, now))
        });
        all.extend(self.responders.ask(&queries, now).await);
        all
    }

    /// Whether a status is a response of OCSP that is not due yet.
    fn is_recent(&self, status: &CertificateStatus, now: UnixMillis) -> bool {
        status.source == StatusSource::Ocsp
            && status.checked >= *self.reloaded_at.lock()
            && (status.checked..status.until.min(status.checked + REFRESH)).contains(&now)
    }

    /// Tells the cluster what a check has found, and returns the result of that check.
    pub(crate) async fn conclude(
        &self,
        findings: Findings,
        now: UnixMillis,
    ) -> Result<(), CertificateError> {
        self.examined.notify_one();
        for (uri, is_spare) in &findings.spare {
            self.crls.set_spare(uri, *is_spare).await;
        }
        let (complaint, mut flaws) = (findings.complaint, findings.flaws);
        let sources = &complaint.check.sources;
        // A certificate that names no source needs no status, but the operator expects one.
        let lacks_own_list = findings.statuses.is_empty()
            && (self.crls).has_own_uri(&sources.crl_uris, &sources.issuer_keys);
        let is_unexplained = (findings.has_useless_lists || lacks_own_list)
            && flaws.iter().all(|(_, texts)| texts.is_empty())
            && self.outages(now).is_empty();
        if is_unexplained && let Some((_, texts)) = flaws.first_mut() {
            texts.push(self.useless_lists(&complaint.check));
        }
        self.complaints.note(flaws, &complaint);
        if complaint.is_refusal || lacks_own_list {
            self.crls.hasten(&complaint.check.sources.crl_uris);
        }
        self.uncommitted.report(findings.statuses).await;
        findings.result
    }

    /// Makes every CRL and response due.
    pub(crate) async fn refresh(&self, now: UnixMillis) {
        *self.reloaded_at.lock() = now;
        self.crls.refresh().await;
        self.responders.refresh().await;
        self.reloads.send_replace(());
    }

    /// Tries failing servers and checks again, so that an outage ends even if no peer comes, and
    /// fetches after a reload. `calendar` tells the time. Never returns.
    async fn retry(&self, calendar: impl Fn() -> UnixMillis) {
        let mut reloads = self.reloads();
        loop {
            let _ = timeout(BACK_OFF, reloads.changed()).await;
            let now = calendar();
            tokio::join!(self.crls.retry(now), self.responders.retry(now));
            self.repeat_checks(now).await;
        }
    }

    /// Changes with each [refresh](Self::refresh).
    pub(crate) fn reloads(&self) -> watch::Receiver<()> {
        self.reloads.subscribe()
    }

    /// Describes the servers that give nothing current.
    pub(crate) fn outages(&self, now: UnixMillis) -> Vec<String> {
        [self.crls.failures(now), self.responders.failures(now)].concat()
    }

    /// Describes the other reasons why certificates have no status.
    pub(crate) fn complaints(&self, now: UnixMillis) -> Vec<String> {
        let all = self.complaints.current(now).into_iter();
        all.map(|(text, _)| text).collect()
    }

    /// Describes one of those reasons for which peers are refused.
    pub(crate) fn refusal(&self, now: UnixMillis) -> Option<String> {
        let mut all = self.complaints.current(now).into_iter();
        all.find_map(|(text, complaint)| complaint.is_refusal.then_some(text))
    }
}

impl Evidence {
    /// Calls a function with all data.
    pub(crate) fn with<T>(&self, use_it: impl FnOnce(RevocationData<'_>) -> T) -> T {
        self.with_lists(self.fetched.iter().chain(&self.held), use_it)
    }

    fn with_lists<'a, T>(
        &self,
        lists: impl Iterator<Item = &'a Arc<Crl>>,
        use_it: impl FnOnce(RevocationData<'_>) -> T,
    ) -> T {
        use_it(RevocationData {
            crls: &Vec::from_iter(lists.map(|crl| &**crl)),
            outdated: &Vec::from_iter(self.outdated.iter().map(|crl| &**crl)),
            answers: &self.answers,
        })
    }

    /// Runs a check. It may verify the signatures of long CRLs.
    pub(crate) fn examine(&self, check: Arc<RevocationCheck>, now: UnixMillis) -> Findings {
        // The policy's CRLs are replicated already, and a rollback may take one back.
        let mut statuses = self.with_lists(self.fetched.iter(), |known| check.verdicts(known, now));
        statuses.extend(&self.answers);
        let substitutes = self.substitutes.as_ref();
        self.with(|known| {
            let result = check.run(known, now);
            let is_refusal = result.as_ref().is_err_and(|e| e.is_status_unknown());
            Findings {
                result,
                statuses,
                flaws: check.complaints(known, now),
                has_useless_lists: !self.fetched.is_empty() && !check.is_answered_by(known, now),
                spare: substitutes.map_or_default(|others| others.judge(&check, now)),
                complaint: Complaint {
                    check,
                    is_refusal,
                    needed_at: now,
                },
            }
        })
    }
}
