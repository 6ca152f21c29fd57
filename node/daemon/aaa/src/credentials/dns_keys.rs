//! Peers' keys from DNS (RFC 4025), and the limits on their lookups.
//!
//! A lookup happens before authentication, so any peer that completes IKE_SA_INIT can cause one.
//! Handshakes that claim the same name share a lookup and its result. That bounds the lookups of
//! names that the policy lists literally. Names that only match a pattern can be made up, and share
//! a few slots.

use crate::Connections;
use evergate_dns::dnssec::{DnssecError, SecureQuery};
use evergate_ike::ipseckey::{self, DnsKeyError, KeyAnswer, KeyQuery};
use evergate_sync::Mutex;
use evergate_tasks::Task;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until, timeout},
};

evergate_catalog::limits! {
    /// Concurrent DNS lookups of names that only match a pattern of the policy. Unauthenticated
    /// peers can make up such names.
    const MAX_LOOKUPS: usize = 16;
    /// Minimum time for which the lookup of a name that only matches a pattern keeps its slot. This
    /// bounds the rate of such lookups.
    const SLOT_TIME: Duration = Duration::from_millis(250);
    /// Timeout of the lookup of a key, and of the wait for a slot before it. A chain of zones takes
    /// several queries.
    const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
    /// Names that only match a pattern, and are cached or wait for their lookup. This bounds their
    /// memory.
    const MAX_NAMES: usize = 1024;
    /// Maximum cache time of a key from DNS, whatever its TTL. A removed key soon stops working.
    const MAX_KEPT: Duration = Duration::from_secs(300);
    /// Cache time of a failed lookup of a key, and minimum cache time of a key. A peer that retries
    /// costs no further queries.
    const MIN_KEPT: Duration = Duration::from_secs(2);
}

/// Looks up a name, and returns how long its keys may be used.
type LookUp = dyn Fn(KeyQuery) -> BoxFuture<'static, (KeyAnswer, Duration)> + Send + Sync;

/// The result of a lookup.
#[derive(Clone)]
struct Known {
    answer: KeyAnswer,
    until: Instant,
}

/// A lookup that may be under way.
type Lookup = Shared<BoxFuture<'static, Known>>;

/// The keys that this member has from DNS.
pub(super) struct DnsKeyCache {
    look_up: Box<LookUp>,
    lookups: Mutex<HashMap<KeyQuery, Lookup>>,
    slots: Arc<Semaphore>,
}

impl DnsKeyCache {
    pub(super) fn over(connections: Arc<dyn Connections>) -> Self {
        let look_up = move |query| in_dns(query, connections.mark()).boxed();
        Self::new(Box::new(look_up))
    }

    fn new(look_up: Box<LookUp>) -> Self {
        Self {
            look_up,
            lookups: Mutex::default(),
            slots: Arc::new(Semaphore::new(MAX_LOOKUPS)),
        }
    }

    /// The keys of a name, from DNS unless they are cached.
    pub(super) async fn get(&self, query: &KeyQuery) -> KeyAnswer {
        self.lookup(query)?.await.answer
    }

    /// Makes the next use of each key look it up again.
    pub(super) fn refresh(&self) {
        self.lookups
            .lock()
            .retain(|_, lookup| lookup.peek().is_none());
    }

    fn lookup(&self, query: &KeyQuery) -> Result<Lookup, DnsKeyError> {
        let mut lookups = self.lookups.lock();
        let now = Instant::now();
        let is_current = |lookup: &Lookup| lookup.peek().is_none_or(|known| now < known.until);
        if let Some(lookup) = lookups.get(query).filter(|lookup| is_current(lookup)) {
            return Ok(lookup.clone());
        }
        lookups.retain(|_, lookup| is_current(lookup));
        let unnamed = || lookups.iter().filter(|(query, _)| !query.is_configured);
        if !query.is_configured && unnamed().count() >= MAX_NAMES {
            // Cached results are evicted to make room, so that names with a long TTL cannot block
            // other names.
            let done = unnamed().filter_map(|(query, lookup)| Some((lookup.peek()?.until, query)));
            let (_, first) = done
                .min_by_key(|(until, _)| *until)
                .ok_or(DnsKeyError::Busy)?;
            let first = first.clone();
            lookups.remove(&first);
        }
        let slots = (!query.is_configured).then(|| Arc::clone(&self.slots));
        let lookup = limited((self.look_up)(query.clone()), slots)
            .boxed()
            .shared();
        // The lookup must end and free its slot even if its handshake has ended.
        Task::contained("dns-key-lookup").spawn(lookup.clone());
        lookups.insert(query.clone(), lookup.clone());
        Ok(lookup)
    }
}

/// Runs a lookup within the time limit, in one of these slots if there are any.
async fn limited(
    lookup: BoxFuture<'static, (KeyAnswer, Duration)>,
    slots: Option<Arc<Semaphore>>,
) -> Known {
    let known = |answer, ttl: Duration| Known {
        answer,
        until: Instant::now() + ttl.clamp(MIN_KEPT, MAX_KEPT),
    };
    let slot = match slots {
        Some(slots) => match timeout(LOOKUP_TIMEOUT, slots.acquire_owned()).await {
            Ok(Ok(slot)) => Some(slot),
            _ => return known(Err(DnsKeyError::Busy), MIN_KEPT),
        },
        None => None,
    };
    let free_at = Instant::now() + SLOT_TIME;
    let (answer, ttl) = timeout(LOOKUP_TIMEOUT, lookup).await.unwrap_or_else(|_| {
        let late = DnsKeyError::Unavailable("the DNS lookup timed out".to_owned());
        (Err(late), MIN_KEPT)
    });
    Task::contained("dns-key-lookup").spawn(async move {
        sleep_until(free_at).await;
        drop(slot);
    });
    known(answer, ttl)
}

async fn in_dns(query: KeyQuery, mark: u32) -> (KeyAnswer, Duration) {
    let mut anchors = Vec::new();
    for anchor in &query.source.trust_anchors {
        anchors.push((&anchor.zone[..], anchor.algorithm, &anchor.key[..]));
    }
    let query = SecureQuery {
        owner: &query.owner,
        kind: ipseckey::RECORD_TYPE,
        anchors,
        servers: &query.source.name_servers,
    };
    let error = match query.run(mark).await {
        Ok(found) => {
            let keys = ipseckey::keys(found.rdata.iter().map(Vec::as_slice));
            return (keys, found.ttl);
        }
        Err(DnssecError::NoRecords) => DnsKeyError::NoKey,
        Err(DnssecError::Insecure) => DnsKeyError::Insecure,
        Err(DnssecError::Bogus) => DnsKeyError::Bogus,
        Err(DnssecError::Unavailable(why)) => DnsKeyError::Unavailable(why),
    };
    (Err(error), MIN_KEPT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::ipseckey::DnsKeySource;
    use futures::future::{join_all, pending};
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use tokio::time::sleep;

    /// A cache and its count of lookups. Names have a key for a day, but those with "brief" have
    /// no TTL, and those with "slow" get no answer.
    fn cache() -> (DnsKeyCache, Arc<AtomicUsize>) {
        let count = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&count);
        let cache = DnsKeyCache::new(Box::new(move |query: KeyQuery| {
            let count = Arc::clone(&counted);
            let lookup = async move {
                count.fetch_add(1, Relaxed);
                if query.owner.contains("slow") {
                    pending::<()>().await;
                }
                let ttl = if query.owner == "brief" { 0 } else { 86_400 };
                (Ok(vec![vec![1]]), Duration::from_secs(ttl))
            };
            lookup.boxed()
        }));
        (cache, count)
    }

    fn query(owner: &str, is_configured: bool) -> KeyQuery {
        KeyQuery {
            owner: owner.to_owned(),
            source: DnsKeySource::default(),
            is_configured,
        }
    }

    #[tokio::test]
    async fn handshakes_share_a_lookup_until_its_result_is_old() {
        let (cache, count) = cache();
        let [lasting, brief] = ["a", "brief"].map(|n| query(n, true));
        let answers = join_all((0..100).map(|_| cache.get(&lasting))).await;
        assert!(answers.iter().all(Result::is_ok));
        let kept = cache.lookup(&lasting).unwrap().await.until;
        assert!(kept <= Instant::now() + MAX_KEPT);
        cache.get(&brief).await.unwrap();
        assert_eq!(count.load(Relaxed), 2);
        sleep(MIN_KEPT).await;
        cache.get(&lasting).await.unwrap();
        cache.get(&brief).await.unwrap();
        assert_eq!(count.load(Relaxed), 3);
    }

    #[tokio::test]
    async fn made_up_names_are_limited_in_rate() {
        let (cache, _) = cache();
        let began = Instant::now();
        for n in 0..=2 * MAX_LOOKUPS {
            cache.get(&query(&n.to_string(), false)).await.unwrap();
        }
        assert!(began.elapsed() >= 2 * SLOT_TIME);
    }

    #[tokio::test]
    async fn a_flood_of_made_up_names_is_bounded_and_keeps_no_configured_one_out() {
        let (cache, count) = cache();
        cache.get(&query("makes room", false)).await.unwrap();
        let flood = (0..2 * MAX_NAMES).map(|n| cache.lookup(&query(&format!("slow{n}"), false)));
        assert_eq!(flood.filter(Result::is_ok).count(), MAX_NAMES);
        assert_eq!(cache.lookups.lock().len(), MAX_NAMES);
        sleep(2 * SLOT_TIME).await;
        assert!(count.load(Relaxed) < MAX_NAMES / 4);
        assert_eq!(cache.get(&query("b", false)).await, Err(DnsKeyError::Busy));
        cache.get(&query("a", true)).await.unwrap();
    }
}
