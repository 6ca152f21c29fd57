//! The CRLs from files and servers, cached until they are due.

use super::{
    BACK_OFF, REFRESH,
    cache::{Entry, FetchCache, SharedEntry},
    fetch::Fetcher,
    load::load,
    outage::Outage,
};
use evergate_catalog::log;
use evergate_gateway::service::authenticator::FetchedCrls;
use evergate_ike::{
    certificate::{Crl, is_http},
    policy::Policy,
};
use evergate_model::UnixMillis;
use evergate_state::{CrlRecord, MAX_CRL_RECORDS};
use evergate_sync::Mutex;
use evergate_tasks::Task;
use evergate_text::moment;
use futures::future::join_all;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

evergate_catalog::limits! {
    /// Cache time of a CRL file. Avoids a file read per handshake.
    pub(super) const REREAD: Duration = Duration::from_secs(10);
}
/// Minimum interval between two checks of the CRLs of established SAs.
const LEAST_WAIT: Duration = Duration::from_secs(1);

/// The state of the fetches from one URI.
#[derive(Default)]
pub(super) struct CachedCrl {
    pub(super) crl: Option<Arc<Crl>>,
    /// A hash of the bytes that the CRL was read from. It avoids parsing a long, unchanged CRL
    /// again.
    pub(super) hash: Vec<u8>,
    /// Time of the last fetch.
    looked: UnixMillis,
}

/// What is known of one URI. It can be read during a fetch.
#[derive(Default)]
struct Place {
    /// The CRL that this member has fetched last, and a verified one that it does not displace.
    own: Vec<Arc<Crl>>,
    /// The CRLs that the cluster has, or had last, in force.
    copies: Vec<(CrlRecord, Arc<Crl>)>,
    /// Set if the last fetch gave nothing current.
    failure: Option<Outage>,
    /// The CRL that is the cause of that failure, until it is [proven](CrlCache::prove).
    unproven: Option<Arc<Crl>>,
    /// Whether other sources make up for that failure, which is then no outage.
    is_spare: bool,
}

impl Place {
    fn fail(&mut self, why: String, now: UnixMillis) {
        self.failure = Some(Outage::after(self.failure.take(), why, now));
    }

    /// The failure, unless nobody misses this place.
    fn outage(&self, now: UnixMillis) -> Option<&Outage> {
        (self.failure.as_ref()).filter(|outage| !self.is_spare && outage.matters(now))
    }

    /// Whether a CRL is verified, and belongs here. Every check gets the CRLs of all `crl_uris`, so
    /// it also verifies one that was put in the place of another CA's.
    fn is_proven(&self, crl: &Arc<Crl>) -> bool {
        crl.signer().is_some() && self.unproven.as_ref() != Some(crl)
    }

    fn lists(&self) -> Vec<Arc<Crl>> {
        let copies = self.copies.iter().map(|(_, crl)| crl);
        let others = copies.filter(|copy| !self.own.contains(copy));
        self.own.iter().chain(others).cloned().collect()
    }
}

/// The CRL cache.
pub(crate) struct CrlCache {
    fetcher: Fetcher,
    /// Maximum size of one CRL, in bytes.
    limit: usize,
    pub(super) entries: FetchCache<String, CachedCrl, MAX_CRL_RECORDS>,
    places: Mutex<BTreeMap<String, Place>>,
    /// The CRLs of those places.
    fetched: watch::Sender<FetchedCrls>,
    /// Notified when every entry was made due.
    refreshed: Notify,
    /// The policy at the last check.
    policy: Mutex<Arc<Policy>>,
}

impl CrlCache {
    /// A cache for CRLs of up to `limit` bytes each.
    pub(super) fn new(fetcher: Fetcher, limit: usize) -> Self {
        Self {
            fetcher,
            limit,
            entries: FetchCache::default(),
            places: Mutex::default(),
            fetched: watch::Sender::default(),
            refreshed: Notify::new(),
            policy: Mutex::default(),
        }
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the available CRLs at these URIs, and the delta CRLs that they announce if they are
    /// signed by one of the `issuer_keys` or were verified earlier. Concurrent requests for one URI
    /// share a fetch.
    pub(crate) async fn at(
        &self,
        uris: &[String],
        issuer_keys: &[Vec<u8>],
        now: UnixMillis,
    ) -> Vec<Arc<Crl>> {
        let each = uris
            .iter()
            .map(|uri| self.with_deltas(uri, issuer_keys, now));
        join_all(each).await.into_iter().flatten().collect()
    }

    /// The CRLs that are at hand, by URI.
    pub(crate) fn fetched(&self) -> watch::Receiver<FetchedCrls> {
        self.fetched.subscribe()
    }

    /// Fetches the given CRLs if they are due, and waits until the next one is due, or may be due
    /// sooner because a check has fetched another CRL.
    pub(crate) async fn follow(&self, uris: &[String], now: UnixMillis) {
        let refreshed = self.refreshed.notified();
        let lists = self.at(uris, &[], now).await;
        let mut fetched = self.fetched();
        // A check of a peer may verify such a CRL soon.
        let may_lead_on = lists.iter().any(|crl| has_unproven_deltas(crl));
        let mut wait = if may_lead_on { BACK_OFF } else { REFRESH };
        for uri in uris.iter().chain(&delta_uris(&lists)) {
            wait = wait.min(match self.entry(uri) {
                Some(entry) => entry.lock().await.due.since(now),
                None => BACK_OFF,
            });
        }
        tokio::select! {
            biased;
            () = refreshed => {}
            _ = fetched.changed() => {}
            () = sleep(wait.max(LEAST_WAIT)) => {}
        }
    }

    /// Makes every entry due.
    pub(super) async fn refresh(&self) {
        self.entries.expire_all().await;
        self.refreshed.notify_waiters();
    }

    /// Makes every entry due if the policy has got a new CA, which may publish where a former one
    /// did.
    pub(super) async fn follow_authorities(&self) {
        let present = self.fetcher.policy();
        let former = std::mem::replace(&mut *self.policy.lock(), Arc::clone(&present));
        let is_known = |der: &Vec<u8>| former.all_authorities().any(|ca| ca.certificate == *der);
        if !Arc::ptr_eq(&former, &present)
            && former.all_authorities().next().is_some()
            && !present
                .all_authorities()
                .all(|ca| is_known(&ca.certificate))
        {
            self.refresh().await;
        }
    }

    /// Those of these URIs that give nothing current, and of the URIs of the delta CRLs that
    /// `issuer_keys` have announced in `lists`. The policy's own URIs are never spare: the operator
    /// can remove them, and they may be of another CA.
    pub(super) fn failing(
        &self,
        uris: &[String],
        lists: &[Arc<Crl>],
        issuer_keys: &[Vec<u8>],
    ) -> Vec<String> {
        let is_issuers = |key: &[u8]| issuer_keys.iter().any(|own| own == key);
        let own = lists
            .iter()
            .filter(|crl| crl.signer().is_some_and(is_issuers));
        let all = uris.iter().chain(own.flat_map(|crl| crl.delta_uris()));
        let fails = |uri: &&String| {
            let places = self.places.lock();
            places
                .get(*uri)
                .is_some_and(|place| place.failure.is_some())
        };
        self.named_by_ca(all.filter(fails))
    }

    /// Whether one of these URIs is in the `crl_uris` of a CA among the `issuer_keys`.
    pub(super) fn has_own_uri(&self, uris: &[String], issuer_keys: &[Vec<u8>]) -> bool {
        let mut configured = uris.iter().filter(|uri| self.fetcher.is_configured(uri));
        configured.any(|uri| self.fetcher.belongs_to(uri, issuer_keys))
    }

    /// Those of these URIs that the policy does not have.
    pub(super) fn named_by_ca<'a>(
        &self,
        uris: impl IntoIterator<Item = &'a String>,
    ) -> Vec<String> {
        let mut all = Vec::from_iter(uris.into_iter().cloned());
        all.retain(|uri| !self.fetcher.is_configured(uri));
        all
    }

    /// Makes the URIs of a check that lacks a status due as soon as failing ones. Their servers
    /// answer, but may have had the wrong file, or one from before the CA's new key.
    pub(super) fn hasten(&self, uris: &[String]) {
        let lists = Vec::from_iter(uris.iter().flat_map(|uri| self.lists(uri)));
        for uri in uris.iter().chain(&delta_uris(&lists)) {
            // An entry that is locked is being fetched.
            if let Some(entry) = self.entry(uri)
                && let Ok(mut entry) = entry.try_lock()
                && entry.value.crl.is_some()
            {
                entry.due = entry.due.min(entry.value.looked + BACK_OFF);
            }
        }
    }

    /// The CRLs of the URIs whose last fetch has succeeded.
    pub(super) fn current(&self) -> Vec<Arc<Crl>> {
        let places = self.places.lock();
        let working = places.values().filter(|place| place.failure.is_none());
        working.flat_map(Place::lists).collect()
    }

    /// Notes whether other sources make up for a failing URI. A spare one is seldom tried, since
    /// logins would wait for it.
    pub(super) async fn set_spare(&self, uri: &str, is_spare: bool) {
        let mut was_spare = is_spare;
        self.change(uri, |place| {
            was_spare = std::mem::replace(&mut place.is_spare, is_spare);
        });
        if was_spare != is_spare
            && let Some(entry) = self.entry(uri)
        {
            let mut entry = entry.lock().await;
            entry.due = self.next_attempt(uri, entry.value.looked);
        }
    }

    /// The time at which a URI is due after a failure.
    fn next_attempt(&self, uri: &str, failed_at: UnixMillis) -> UnixMillis {
        let places = self.places.lock();
        let needed = places.get(uri).filter(|place| !place.is_spare);
        let back_off = needed.map_or(REFRESH, |place| {
            (place.failure.as_ref()).map_or(BACK_OFF, |outage| outage.back_off(failed_at))
        });
        failed_at + back_off
    }

    /// Tries the URIs with an outage again, if they are due, and those that were in use before a
    /// reload. Their servers may be down when the next peer comes.
    pub(super) async fn retry(&self, now: UnixMillis) {
        let mut uris: Vec<String> = {
            let places = self.places.lock();
            let missed = places
                .iter()
                .filter(|(_, place)| place.outage(now).is_some());
            missed.map(|(uri, _)| uri.clone()).collect()
        };
        for (uri, entry) in self.entries.all() {
            if let Ok(entry) = entry.try_lock()
                && entry.due == UnixMillis::default()
                && now <= entry.value.looked + REFRESH
            {
                uris.push(uri);
            }
        }
        join_all(uris.iter().map(|uri| self.fetch_if_due(uri, now, false))).await;
    }

    async fn with_deltas(
        &self,
        uri: &str,
        issuer_keys: &[Vec<u8>],
        now: UnixMillis,
    ) -> Vec<Arc<Crl>> {
        let mut lists = self.one(uri, now, false).await;
        self.prove(uri, issuer_keys).await;
        for crl in lists.iter().filter(|crl| has_unproven_deltas(crl)) {
            // The CRL remembers the key that fits.
            is_signed_by_any(crl, issuer_keys).await;
        }
        let announced = delta_uris(&lists);
        let deltas = join_all(announced.iter().map(|uri| self.one(uri, now, false))).await;
        let deltas = Vec::from_iter(deltas.into_iter().flatten());
        // The issuer has published a new complete CRL ahead of its time.
        let lacks_base = |delta: &Arc<Crl>| !lists.iter().any(|base| delta.updates(base));
        if deltas.iter().any(lacks_base) {
            lists = self.one(uri, now, true).await;
        }
        lists.extend(deltas);
        lists
    }

    /// Accepts a URI's new signer, if it is among the `issuer_keys` of a check, and has the name of
    /// an earlier signer or is under a CA that the URI belongs to.
    async fn prove(&self, uri: &str, issuer_keys: &[Vec<u8>]) {
        let unproven = (self.places.lock().get(uri)).and_then(|place| place.unproven.clone());
        let Some(crl) = unproven else { return };
        let has_new_key = (self.proven(uri).iter()).any(|earlier| earlier.has_issuer_of(&crl));
        if (has_new_key || self.fetcher.belongs_to(uri, issuer_keys))
            && is_signed_by_any(&crl, issuer_keys).await
        {
            self.change(uri, |place| {
                if place.unproven.as_ref() == Some(&crl) {
                    place.failure = None;
                }
            });
        }
    }

    /// The CRLs of a URI that are [proven](Place::is_proven).
    fn proven(&self, uri: &str) -> Vec<Arc<Crl>> {
        self.places.lock().get(uri).map_or_default(|place| {
            let mut lists = place.lists();
            lists.retain(|crl| place.is_proven(crl));
            lists
        })
    }

    /// The CRLs of one URI, for a check or an SA that needs them.
    async fn one(&self, uri: &str, now: UnixMillis, is_behind: bool) -> Vec<Arc<Crl>> {
        self.fetch_if_due(uri, now, is_behind).await;
        if let Some(outage) = (self.places.lock().get_mut(uri)).and_then(|p| p.failure.as_mut()) {
            outage.needed_at = now;
        }
        self.lists(uri)
    }

    /// Fetches from a URI if it is due, or sooner if it `is_behind`.
    async fn fetch_if_due(&self, uri: &str, now: UnixMillis, is_behind: bool) {
        if let Some(entry) = self.entry(uri) {
            let mut entry = entry.lock().await;
            let Entry { value: cached, due } = &mut *entry;
            // A calendar that was set back must not hold up the next fetch.
            let is_due = *due <= now || now + REFRESH < cached.looked;
            if is_due || (is_behind && cached.looked + BACK_OFF <= now) {
                *due = self.fetch(uri, cached, now).await;
            }
        }
    }

    /// Fetches a CRL, and returns the time of the next fetch. After a failure the previous CRL
    /// stays: its age is judged where it is used.
    async fn fetch(&self, uri: &str, cached: &mut CachedCrl, now: UnixMillis) -> UnixMillis {
        cached.looked = now;
        let (crl, hash) = match load(&self.fetcher, uri, self.limit, cached).await {
            Ok(loaded) => loaded,
            Err(e) => {
                log!(CrlFailed, uri, "cannot fetch a CRL: {e}");
                let text = format!("the CRL at {uri} cannot be fetched: {}", e.summary());
                let is_of_ca = !self.fetcher.is_configured(uri);
                self.change(uri, |place| {
                    // An address that has never worked is missed only once a check lacks a status.
                    let is_new = place.failure.is_none() && place.lists().is_empty();
                    place.is_spare = is_of_ca && (place.is_spare || is_new);
                    place.fail(text, now);
                });
                return self.next_attempt(uri, now);
            }
        };
        let earlier = self.proven(uri);
        // A check must not see the CRL before it is known whether that is proven.
        let has_other_signer = has_other_signer(&crl, &earlier).await;
        let mut own = None;
        if cached.hash != hash {
            log!(CrlLoaded, uri, "loaded a CRL");
            let new = Arc::clone(&crl);
            let kept = move || {
                let kept = earlier.into_iter().filter(|old| old.outlasts(&new));
                kept.max_by_key(|old| old.this_update())
            };
            let kept = Task::contained("crl").spawn_blocking(kept).await;
            let all = std::iter::once(Arc::clone(&crl)).chain(kept.ok().flatten());
            own = Some(all.collect());
        }
        (cached.crl, cached.hash) = (Some(Arc::clone(&crl)), hash);
        let next = crl.next_update();
        let failure = match next.filter(|next| *next < now) {
            _ if has_other_signer => Some("is not signed by the key of the earlier ones".into()),
            Some(end) => Some(format!(
                "ended on {}, and there is no newer one",
                moment(end.0)
            )),
            None => None,
        };
        self.change(uri, |place| {
            if let Some(own) = own {
                place.own = own;
            }
            place.unproven = has_other_signer.then_some(crl);
            match failure {
                Some(what) => place.fail(format!("the CRL at {uri} {what}"), now),
                None => place.failure = None,
            }
        });
        if has_other_signer {
            return self.next_attempt(uri, now);
        }
        let until = now + if is_http(uri) { REFRESH } else { REREAD };
        next.map_or(until, |next| until.min(next.max(now + BACK_OFF)))
    }

    /// Describes the outages.
    pub(super) fn failures(&self, now: UnixMillis) -> Vec<String> {
        let places = self.places.lock();
        let all = places.values().filter_map(|place| place.outage(now));
        all.map(|outage| outage.why.clone()).collect()
    }

    /// The CRLs that this member has fetched and verified, each with its record for the cluster.
    pub(super) fn verified(&self) -> Vec<(CrlRecord, Arc<Crl>)> {
        let mut all = Vec::new();
        for (uri, place) in &*self.places.lock() {
            let proven = place.own.iter().filter(|crl| place.is_proven(crl));
            all.extend(proven.filter_map(|crl| {
                let record = CrlRecord {
                    uri: uri.clone(),
                    signer: crl.signer()?.to_vec(),
                    digest: crl.digest(),
                    this_update: crl.this_update(),
                };
                Some((record, Arc::clone(crl)))
            }));
        }
        all
    }

    /// The CRL with this SHA-256, from whichever URI.
    pub(super) fn with_digest(&self, digest: &[u8]) -> Option<Arc<Crl>> {
        let fetched = self.fetched.borrow();
        let mut all = fetched.values().flatten();
        all.find(|crl| crl.digest() == digest).cloned()
    }

    /// Keeps the CRL that the cluster has in force, in place of its earlier version.
    pub(super) fn adopt_copy(&self, record: &CrlRecord, crl: Arc<Crl>) {
        self.change(&record.uri, |place| {
            place.copies.retain(|(old, _)| !old.is_version_of(record));
            // The member that has put it in force has proven it.
            if place.unproven.as_ref() == Some(&crl) {
                place.failure = None;
            }
            place.copies.push((record.clone(), crl));
        });
    }

    /// Drops the copies of which the cluster has no version any more.
    pub(super) fn release_copies(&self, in_force: &[CrlRecord]) {
        let uris = Vec::from_iter(self.places.lock().keys().cloned());
        for uri in uris {
            self.change(&uri, |place| {
                let copies = &mut place.copies;
                copies.retain(|(own, _)| in_force.iter().any(|record| record.is_version_of(own)));
            });
        }
    }

    /// The CRLs at hand of which the cluster has a later version, while this member lacks that.
    pub(super) fn outdated(&self, in_force: &[CrlRecord]) -> Vec<Arc<Crl>> {
        let fetched = self.fetched.borrow();
        let mut all = Vec::new();
        for record in in_force {
            let lists = fetched.get(&record.uri).map_or(&[][..], Vec::as_slice);
            if lists.iter().all(|crl| crl.digest() != record.digest) {
                let older = lists.iter().filter(|crl| {
                    crl.this_update() < record.this_update
                        && crl.signer().is_none_or(|key| key == record.signer)
                });
                all.extend(older.cloned());
            }
        }
        all
    }

    /// The CRLs that a URI has given, to this member or to another.
    pub(super) fn lists(&self, uri: &str) -> Vec<Arc<Crl>> {
        self.fetched.borrow().get(uri).cloned().unwrap_or_default()
    }

    /// Changes what is known of a URI, and tells the watchers if its CRLs differ.
    fn change(&self, uri: &str, change: impl FnOnce(&mut Place)) {
        let mut places = self.places.lock();
        let place = places.entry(uri.to_owned()).or_default();
        change(place);
        place.is_spare &= place.failure.is_some();
        place.unproven.take_if(|_| place.failure.is_none());
        let lists = place.lists();
        if lists.is_empty() && place.failure.is_none() {
            places.remove(uri);
        }
        self.fetched.send_if_modified(|all| {
            let before = all.remove(uri).unwrap_or_default();
            let has_changed = before != lists;
            if !lists.is_empty() {
                all.insert(uri.to_owned(), lists);
            }
            has_changed
        });
    }

    fn entry(&self, uri: &str) -> Option<SharedEntry<CachedCrl>> {
        self.entries.entry(&uri.to_owned(), |evicted| {
            self.change(evicted, |place| {
                (place.own, place.failure) = (Vec::new(), None)
            });
        })
    }
}

/// Whether there are `earlier` CRLs, and none of their signers has signed this one.
async fn has_other_signer(crl: &Arc<Crl>, earlier: &[Arc<Crl>]) -> bool {
    let signers = earlier.iter().filter_map(|crl| crl.signer());
    let signers = Vec::from_iter(signers.map(<[u8]>::to_vec));
    !signers.is_empty() && !is_signed_by_any(crl, &signers).await
}

pub(super) async fn is_signed_by_any(crl: &Arc<Crl>, keys: &[Vec<u8>]) -> bool {
    if let Some(signer) = crl.signer() {
        return keys.iter().any(|key| key == signer);
    }
    let (crl, keys) = (Arc::clone(crl), keys.to_vec());
    let verify = move || keys.iter().any(|key| crl.is_signed_by(key));
    let verified = Task::contained("crl").spawn_blocking(verify).await;
    verified.unwrap_or(false)
}

fn has_unproven_deltas(crl: &Crl) -> bool {
    crl.signer().is_none() && !crl.delta_uris().is_empty()
}

/// The URIs of the delta CRLs that the verified ones among these CRLs announce, each once. Anybody
/// on the path to the server may have written the others.
fn delta_uris(lists: &[Arc<Crl>]) -> Vec<String> {
    let verified = lists.iter().filter(|crl| crl.signer().is_some());
    let mut all = Vec::from_iter(verified.flat_map(|crl| crl.delta_uris()).cloned());
    all.sort_unstable();
    all.dedup();
    all
}
