//! Credential operations for IKE SAs: signing with our private keys and verifying peers.
//!
//! Both can take milliseconds, so they run on separate threads, at most one per CPU, while the
//! calling worker continues with its other SAs.

mod dns_keys;
mod keys;
mod revocation;
mod rsa_sha1;
#[cfg(test)]
mod tests;

pub use keys::{KeyStore, SignError};

use crate::radius::Radius;
use dns_keys::DnsKeyCache;
use evergate_catalog::log;
use evergate_gateway::service::authenticator::{Authenticator, FetchedCrls};
use evergate_ike::{
    certificate::{
        CertificateError, Crl, Revalidation, RevocationData, RevocationSources, Verification,
        VerifiedIdentity,
        ocsp::{CertificateId, OcspStatus},
    },
    eap::{EapAnswer, LoginFailure, RelayAnswer, RelayRequest, TlsStep},
    ipseckey::{KeyAnswer, KeyQuery},
    policy::Policy,
    signature::Scheme,
};
use evergate_model::UnixMillis;
use evergate_tasks::Task;
use futures::{FutureExt, future::BoxFuture};
use revocation::{CrlCache, OcspCache};
use std::{sync::Arc, thread};
use tokio::sync::{Semaphore, watch};

/// Creates signatures and verifies peers' certificates.
pub struct MemberAuthenticator {
    keys: Arc<KeyStore>,
    revocations: Arc<CrlCache>,
    responders: Arc<OcspCache>,
    dns_keys: Arc<DnsKeyCache>,
    radius: Arc<Radius>,
    threads: Arc<Threads>,
}

/// Limits the number of busy threads.
struct Threads {
    free: Semaphore,
    /// Each operation that waits for a thread holds a reference.
    waiting: Arc<()>,
}

impl MemberAuthenticator {
    /// `crl_bytes` is the maximum size of one CRL.
    pub(crate) fn new(crl_bytes: u32, radius: Arc<Radius>) -> Self {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        Self {
            keys: Arc::default(),
            revocations: Arc::new(CrlCache::new(crl_bytes as usize)),
            responders: Arc::default(),
            dns_keys: Arc::default(),
            radius,
            threads: Arc::new(Threads {
                free: Semaphore::new(processors),
                waiting: Arc::default(),
            }),
        }
    }

    /// Fetches CRLs to find out whether they are available.
    pub async fn fetch_crls(&self, uris: &[String], now: UnixMillis) {
        self.revocations.at(uris, now).await;
    }

    /// Makes the next use of each CRL and OCSP response fetch it again; the CRLs of established SAs
    /// are fetched at once. Cached copies are kept, in case the fetch fails.
    pub async fn refresh_revocations(&self) {
        self.revocations.refresh().await;
        self.responders.refresh().await;
    }

    /// Describes problems with the CRLs requested so far.
    pub fn failures(&self, now: UnixMillis) -> Vec<String> {
        self.revocations.failures(now)
    }
}

impl Authenticator for MemberAuthenticator {
    fn backlog(&self) -> usize {
        Arc::strong_count(&self.threads.waiting) - 1
    }

    fn sign(
        &self,
        policy: Arc<Policy>,
        key: String,
        scheme: Scheme,
        octets: Vec<u8>,
    ) -> BoxFuture<'static, Option<Vec<u8>>> {
        let keys = Arc::clone(&self.keys);
        let work = move || {
            let signed = keys.sign_by_name(&policy, &key, scheme, &octets);
            if let Err(e) = &signed {
                log!(SigningFailed, key, %scheme, "the private key cannot be used: {e}");
            }
            signed.ok()
        };
        let signed = run_blocking(Arc::clone(&self.threads), work);
        signed.map(Option::flatten).boxed()
    }

    /// Fetches revocation data only after all other checks pass. Keys from DNS are needed first.
    fn verify(
        &self,
        policy: Arc<Policy>,
        now: UnixMillis,
        question: Verification,
    ) -> BoxFuture<'static, Result<Box<VerifiedIdentity>, CertificateError>> {
        let threads = Arc::clone(&self.threads);
        let revocations = Arc::clone(&self.revocations);
        let responders = Arc::clone(&self.responders);
        let dns_keys = Arc::clone(&self.dns_keys);
        let key_queries = question.key_queries(&policy);
        let question = Arc::new(question);
        let shared = Arc::clone(&threads);
        let run = move |keys: Vec<(KeyQuery, KeyAnswer)>, fetched: Option<FetchedRevocations>| {
            let policy = Arc::clone(&policy);
            let question = Arc::clone(&question);
            let work = move || -> Result<(Box<VerifiedIdentity>, Option<RevocationSources>), CertificateError> {
                let verified = match &fetched {
                    Some(fetched) => fetched.with(|known| question.run_with_keys(&policy, now, Some(known), &keys))?,
                    None => question.run_with_keys(&policy, now, None, &keys)?,
                };
                let sources = question.sources(&verified, &policy);
                Ok((Box::new(verified), sources))
            };
            run_blocking(Arc::clone(&threads), work).map(|answer| {
                let died = "the verification was aborted".to_owned();
                answer.unwrap_or(Err(CertificateError::Chain(died)))
            })
        };
        let verified = async move {
            let mut keys = Vec::new();
            for query in key_queries {
                let answer = dns_keys.get(&query).await;
                keys.push((query, answer));
            }
            let (mut verified, mut more) = run(keys.clone(), None).await?;
            let mut asked: Option<RevocationSources> = None;
            // Revocation data may lead to a different chain, which needs data of its own.
            while let Some(sources) = more {
                let first = asked.is_none();
                let all = asked.get_or_insert_default();
                if !all.add(sources) && !first {
                    break;
                }
                let fetched = FetchedRevocations::find(all, &responders, &revocations, now).await;
                fetched.complain(&shared, &revocations, verified, now).await;
                (verified, more) = run(keys.clone(), Some(fetched)).await?;
            }
            Ok(verified)
        };
        verified.boxed()
    }

    fn revalidate(
        &self,
        policy: Arc<Policy>,
        now: UnixMillis,
        question: Revalidation,
    ) -> BoxFuture<'static, Result<(), CertificateError>> {
        let threads = Arc::clone(&self.threads);
        let revocations = Arc::clone(&self.revocations);
        let responders = Arc::clone(&self.responders);
        let checked = async move {
            let check = question.prepare(&policy)?;
            let fetched =
                FetchedRevocations::find(&check.sources, &responders, &revocations, now).await;
            let work = move || fetched.with(|known| check.run(known, now));
            let answer = run_blocking(threads, work).await;
            answer.unwrap_or(Err(CertificateError::RevocationUnknown))
        };
        checked.boxed()
    }

    fn held_crls(&self, policy: &Policy) -> BoxFuture<'static, Vec<Arc<Crl>>> {
        let revocations = Arc::clone(&self.revocations);
        let crls = policy.held_crls();
        async move { revocations.held(&crls).await }.boxed()
    }

    fn fetched_crls(&self) -> watch::Receiver<FetchedCrls> {
        self.revocations.fetched()
    }

    fn follow_crls(&self, uris: Vec<String>, now: UnixMillis) -> BoxFuture<'static, ()> {
        let revocations = Arc::clone(&self.revocations);
        async move { revocations.follow(&uris, now).await }.boxed()
    }

    fn tls(&self, step: TlsStep) -> BoxFuture<'static, EapAnswer> {
        let answer = run_blocking(Arc::clone(&self.threads), move || step.run());
        let lost = EapAnswer::Failed(LoginFailure::Interrupted);
        answer.map(|answer| answer.unwrap_or(lost)).boxed()
    }

    fn relay(&self, policy: Arc<Policy>, request: RelayRequest) -> BoxFuture<'static, RelayAnswer> {
        self.radius.relay(policy, request)
    }
}

/// Revocation data for a chain.
#[derive(Clone)]
struct FetchedRevocations {
    crls: Vec<Arc<Crl>>,
    answers: Vec<Arc<OcspStatus>>,
}

impl FetchedRevocations {
    /// Queries OCSP responders first, since their responses are small and fresh, and falls back to
    /// CRLs.
    async fn find(
        sources: &RevocationSources,
        responders: &OcspCache,
        revocations: &CrlCache,
        now: UnixMillis,
    ) -> Self {
        let answers = responders.ask(&sources.ocsp_queries, now).await;
        let fetched = |id: &CertificateId| answers.iter().any(|a| a.id == *id && now <= a.until);
        let mut crls = match sources.certificates.iter().all(fetched) {
            true => Vec::new(),
            false => revocations.at(&sources.crl_uris, now).await,
        };
        crls.extend(revocations.held(&sources.held_crls).await);
        Self { crls, answers }
    }

    /// Logs the CRLs that were fetched for a chain but turned out to be unusable.
    async fn complain(
        &self,
        threads: &Arc<Threads>,
        cache: &CrlCache,
        chain: Box<VerifiedIdentity>,
        now: UnixMillis,
    ) {
        if self.crls.is_empty() {
            return;
        }
        let fetched = self.clone();
        let work = move || fetched.with(|known| known.useless_lists(&chain, now));
        let found = run_blocking(Arc::clone(threads), work).await;
        found
            .into_iter()
            .flatten()
            .for_each(|text| cache.complain(text));
    }

    fn with<T>(&self, use_it: impl FnOnce(RevocationData<'_>) -> T) -> T {
        let crls: Vec<&Crl> = self.crls.iter().map(|c| &**c).collect();
        let answers: Vec<&OcspStatus> = self.answers.iter().map(|a| &**a).collect();
        use_it(RevocationData {
            crls: &crls,
            answers: &answers,
        })
    }
}

/// Runs work on a blocking thread. Returns `None` if it panics or the process is stopping.
async fn run_blocking<T: Send + 'static>(
    threads: Arc<Threads>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let waiting = Arc::clone(&threads.waiting);
    let _permit = threads.free.acquire().await.ok()?;
    drop(waiting);
    Task::contained("credentials")
        .spawn_blocking(work)
        .await
        .ok()
}
