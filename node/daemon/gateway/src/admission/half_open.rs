//! Limits on half-open IKE SAs, per process and per source.

use evergate_limiter::RateLimit;
use evergate_model::source;
use evergate_sync::{Mutex, MutexGuard};
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, hash_map::Entry},
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

/// The limit of a /56 as a multiple of that of a /64. Providers assign at most a /56 to one
/// customer, or share it among 256 customers.
const PER_SITE: usize = 4;

evergate_catalog::limits! {
    /// Half-open IKE SAs of a source, as a multiple of `block_threshold`. One more evicts the
    /// source's oldest, so that logins which are kept open do not lock out other peers behind the
    /// same address.
    const MOST_PER_SOURCE: usize = 10;

    /// Interval between half-open IKE SAs from a source at its limit. Other peers may share the
    /// offender's address.
    const NEXT: Duration = Duration::from_secs(1);

    /// Interval between half-open IKE SAs from a source at its limit, for a peer that keeps
    /// retransmitting. A client that keeps retrying its login starts over instead, so it does not
    /// block others behind the same address.
    const NEXT_OF_PATIENT: Duration = Duration::from_millis(100);
    /// Time for which a peer must retransmit, after it got its cookie, to get the shorter interval.
    /// Implementations retransmit IKE_SA_INIT after 0.5 to 4 s.
    const PATIENT: Duration = Duration::from_millis(500);

    /// Messages per second for an unauthenticated IKE SA. One maximally fragmented message and one
    /// retransmission.
    const MESSAGES_PER_SECOND: u32 = 256;
}

/// Limits on half-open IKE SAs. Zero disables any of the first three.
#[derive(Clone, Debug)]
pub struct HalfOpenConfig {
    /// Total count at which cookies are required (RFC 7296 §2.6).
    pub cookie_threshold: usize,
    /// Per-address count at which that address must return cookies.
    pub cookie_threshold_ip: usize,
    /// Maximum number per address.
    pub block_threshold: usize,
    /// Maximum number in total.
    pub half_open: usize,
    /// Time a half-open SA waits for IKE_AUTH.
    pub timeout: Duration,
    /// Addresses that many peers share. Only the total limits apply to them.
    pub shared_addresses: Vec<IpNet>,
}

/// Callback that evicts an IKE SA, if still possible. The callback runs while another SA is
/// admitted and must not block.
pub(crate) type EvictFn = Box<dyn Fn() + Send + Sync>;

/// Counts the process's half-open IKE SAs, including those that failed while half-open.
#[derive(Debug)]
pub(crate) struct HalfOpenLimits {
    limits: HalfOpenConfig,
    counts: Mutex<HalfOpenCounts>,
}

#[derive(Default)]
struct HalfOpenCounts {
    total: usize,
    by_source: HashMap<Source, SourceCount>,
    /// Source addresses of the failed SAs.
    failed: HashMap<SocketAddr, usize>,
    /// All SAs with their source addresses, in order of arrival.
    in_order: BTreeMap<u64, (IpAddr, EvictFn)>,
    /// The keys of `in_order` for each origin.
    by_origin: HashMap<Origin, BTreeSet<u64>>,
    /// Number of SAs admitted so far.
    ever: u64,
}

impl fmt::Debug for HalfOpenCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HalfOpenCounts")
            .field("total", &self.total)
            .finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct SourceCount {
    count: usize,
    /// Time of the last admission beyond the limit.
    last: Option<Instant>,
}

/// An IPv4 address, or an IPv6 network that a single host may control.
type Source = IpNet;

/// A source, or a shared address with the port that tells its peers apart.
type Origin = (Source, Option<u16>);

/// Returns the sources an address counts towards, each with its limit multiplier.
fn sources(address: IpAddr) -> impl Iterator<Item = (Source, usize)> {
    let host = source::host(address);
    let site = source::site(address);
    std::iter::once((host, 1)).chain((site != host).then_some((site, PER_SITE)))
}

/// A permit for one half-open IKE SA, released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    limits: Arc<HalfOpenLimits>,
    /// Source of the IKE_SA_INIT request.
    remote: SocketAddr,
    number: u64,
    failed: bool,
    messages: RateLimit,
}

fn reached(limit: usize, count: usize) -> bool {
    limit != 0 && count >= limit
}

impl HalfOpenCounts {
    /// Returns the sources of an address whose count has reached the limit times the source's
    /// multiplier.
    fn with(&self, address: IpAddr, limit: usize) -> impl Iterator<Item = Source> {
        sources(address).filter_map(move |(source, times)| {
            let count = self.by_source.get(&source).map_or(0, |s| s.count);
            reached(limit.saturating_mul(times), count).then_some(source)
        })
    }
}

impl HalfOpenLimits {
    pub(crate) fn new(limits: HalfOpenConfig) -> Arc<Self> {
        Arc::new(Self {
            limits,
            counts: Mutex::default(),
        })
    }

    /// Returns the time a half-open IKE SA waits for IKE_AUTH.
    pub(crate) fn timeout(&self) -> Duration {
        self.limits.timeout
    }

    fn counts(&self) -> MutexGuard<'_, HalfOpenCounts> {
        self.counts.lock()
    }

    pub(crate) fn is_shared(&self, address: IpAddr) -> bool {
        let mut shared = self.limits.shared_addresses.iter();
        shared.any(|net| net.contains(&address.to_canonical()))
    }

    /// The networks for which [`Self::is_shared`] holds.
    pub(super) fn shared_addresses(&self) -> &[IpNet] {
        &self.limits.shared_addresses
    }

    /// Returns the sources that are charged for an SA from this address.
    fn counted(&self, address: IpAddr) -> impl Iterator<Item = Source> {
        let own = (!self.is_shared(address)).then(|| sources(address));
        own.into_iter().flatten().map(|(source, _)| source)
    }

    /// Returns the origins of an SA, each with its limit multiplier.
    fn origins(&self, remote: SocketAddr) -> impl Iterator<Item = (Origin, usize)> {
        let port = self.is_shared(remote.ip()).then_some(remote.port());
        let all = sources(remote.ip()).take(if port.is_some() { 1 } else { 2 });
        all.map(move |(source, times)| ((source, port), times))
    }

    /// Evicts the oldest SA of each origin of this address that has too many.
    fn make_room_at(&self, remote: SocketAddr) {
        let most = self.limits.block_threshold.saturating_mul(MOST_PER_SOURCE);
        for (origin, times) in self.origins(remote) {
            let mut counts = self.counts();
            let all = counts.by_origin.get_mut(&origin);
            let full = all.filter(|all| reached(most.saturating_mul(times), all.len() - 1));
            let oldest = full.and_then(BTreeSet::pop_first);
            let oldest = oldest.and_then(|number| counts.in_order.remove(&number));
            drop(counts);
            if let Some((_, evict)) = oldest {
                evict();
            }
        }
    }

    /// Whether a request from this address must return a cookie (RFC 7296 §2.6), because there are
    /// many half-open IKE SAs in total or from its source.
    pub(crate) fn wants_cookie(&self, remote: IpAddr) -> bool {
        let counts = self.counts();
        let limits = &self.limits;
        let of_source = |limit| counts.with(remote, limit).next().is_some();
        reached(limits.cookie_threshold, counts.total)
            || counts.total >= limits.half_open
            || of_source(limits.cookie_threshold_ip)
            || of_source(limits.block_threshold)
    }

    /// Admits an SA if the limits of its source allow it. `waited` is the age of the cookie the
    /// peer returned. `evict` evicts the IKE SA when there are too many.
    pub(crate) fn admit(
        self: &Arc<Self>,
        remote: SocketAddr,
        waited: Duration,
        evict: EvictFn,
        now: Instant,
    ) -> Option<Permit> {
        let mut counts = self.counts();
        let crowded = counts.with(remote.ip(), self.limits.block_threshold);
        let crowded: Vec<Source> = crowded.collect();
        let next = match waited >= PATIENT {
            true => NEXT_OF_PATIENT,
            false => NEXT,
        };
        let too_soon = |source: &Source| {
            let last = counts.by_source.get(source).and_then(|s| s.last);
            last.is_some_and(|last| now.saturating_duration_since(last) < next)
        };
        if !crowded.is_empty()
            && (counts.failed.contains_key(&remote) || crowded.iter().any(too_soon))
        {
            return None;
        }
        for source in crowded {
            counts.by_source.entry(source).or_default().last = Some(now);
        }
        drop(counts);
        let permit = self.permit(remote, evict);
        self.make_room_at(remote);
        Some(permit)
    }

    /// Issues a permit regardless of the limits.
    pub(crate) fn permit(self: &Arc<Self>, remote: SocketAddr, evict: EvictFn) -> Permit {
        let mut counts = self.counts();
        counts.total += 1;
        counts.ever += 1;
        let number = counts.ever;
        counts
            .in_order
            .insert(number, (remote.ip().to_canonical(), evict));
        for source in self.counted(remote.ip()) {
            counts.by_source.entry(source).or_default().count += 1;
        }
        for (origin, _) in self.origins(remote) {
            counts.by_origin.entry(origin).or_default().insert(number);
        }
        Permit {
            limits: Arc::clone(self),
            remote,
            number,
            failed: false,
            messages: RateLimit::per_second(MESSAGES_PER_SECOND),
        }
    }

    /// Evicts the oldest SA if there are too many. Each SA is notified only once.
    pub(crate) fn make_room(&self) {
        let mut counts = self.counts();
        let too_many = counts.in_order.len() > self.limits.half_open;
        let oldest = too_many.then(|| counts.in_order.pop_first()).flatten();
        drop(counts);
        if let Some((_, (_, evict))) = oldest {
            evict();
        }
    }

    /// The sources that are at their limit, each with its number of SAs.
    pub(crate) fn blocked(&self) -> Vec<(IpNet, usize)> {
        let counts = self.counts();
        let full = counts.by_source.iter().filter(|(source, of_source)| {
            let times = if source.prefix_len() == 56 {
                PER_SITE
            } else {
                1
            };
            reached(
                self.limits.block_threshold.saturating_mul(times),
                of_source.count,
            )
        });
        let mut all: Vec<_> = full.map(|(source, of)| (*source, of.count)).collect();
        drop(counts);
        all.sort_unstable();
        all
    }

    /// Evicts the SAs from these addresses, and returns their number.
    pub(crate) fn unblock(&self, network: IpNet) -> usize {
        let mut counts = self.counts();
        let from_there = |_: &u64, sa: &mut (IpAddr, EvictFn)| network.contains(&sa.0);
        let evicted: Vec<_> = counts.in_order.extract_if(.., from_there).collect();
        drop(counts);
        evicted.iter().for_each(|(_, (_, evict))| evict());
        evicted.len()
    }
}

impl Permit {
    /// Whether the SA was chosen for eviction as the oldest.
    pub(crate) fn is_evicted(&self) -> bool {
        !self.limits.counts().in_order.contains_key(&self.number)
    }

    /// Whether the rate limit allows another message for the SA.
    pub(crate) fn allows_message(&self, now: Instant) -> bool {
        self.messages.pass(now).is_some()
    }

    /// The peer has failed to authenticate.
    pub(crate) fn fail(&mut self) {
        if !std::mem::replace(&mut self.failed, true) {
            let mut counts = self.limits.counts();
            *counts.failed.entry(self.remote).or_default() += 1;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.limits.counts();
        counts.total -= 1;
        let evict = counts.in_order.remove(&self.number);
        for source in self.limits.counted(self.remote.ip()) {
            if let Entry::Occupied(mut of_source) = counts.by_source.entry(source) {
                of_source.get_mut().count -= 1;
                if of_source.get().count == 0 {
                    of_source.remove();
                }
            }
        }
        for (origin, _) in self.limits.origins(self.remote) {
            if let Entry::Occupied(mut all) = counts.by_origin.entry(origin) {
                all.get_mut().remove(&self.number);
                if all.get().is_empty() {
                    all.remove();
                }
            }
        }
        if self.failed
            && let Entry::Occupied(mut failed) = counts.failed.entry(self.remote)
        {
            *failed.get_mut() -= 1;
            if *failed.get() == 0 {
                failed.remove();
            }
        }
        // Unlock first: the callback may hold the last handle of a queue that contains other
        // permits.
        drop(counts);
        drop(evict);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: HalfOpenConfig = HalfOpenConfig {
        cookie_threshold: 30,
        cookie_threshold_ip: 3,
        block_threshold: 10,
        half_open: 10_000,
        timeout: Duration::from_secs(30),
        shared_addresses: Vec::new(),
    };

    fn limits(cookie: usize, block: usize, all: usize) -> Arc<HalfOpenLimits> {
        HalfOpenLimits::new(HalfOpenConfig {
            cookie_threshold: cookie,
            cookie_threshold_ip: 0,
            block_threshold: block,
            half_open: all,
            ..USUAL
        })
    }

    /// An eviction callback that does nothing.
    fn stays() -> EvictFn {
        Box::new(|| {})
    }

    fn at(text: &str) -> SocketAddr {
        SocketAddr::new(text.parse().unwrap(), 500)
    }

    #[test]
    fn cookies_are_demanded_from_the_thresholds_on() {
        let limits = HalfOpenLimits::new(USUAL);
        let wants = |address: &str| limits.wants_cookie(at(address).ip());
        let mut permits: Vec<Permit> = (0..3)
            .map(|_| {
                assert!(!wants("192.0.2.1"));
                limits.permit(at("192.0.2.1"), stays())
            })
            .collect();
        assert!(wants("192.0.2.1") && !wants("192.0.2.2"));
        permits.extend((3..30).map(|n| limits.permit(at(&format!("192.0.2.{n}")), stays())));
        assert!(wants("192.0.2.99"));
        permits.clear();
        assert!(!wants("192.0.2.1"));
        assert!(limits.counts().by_source.is_empty());
    }

    #[test]
    fn a_shared_address_is_limited_only_by_the_totals() {
        let limits = HalfOpenLimits::new(HalfOpenConfig {
            shared_addresses: vec!["192.0.2.0/25".parse().unwrap()],
            ..USUAL
        });
        let now = Instant::now();
        let failing = |from: &str, count: usize| -> Vec<Permit> {
            let admit = |_| limits.admit(at(from), Duration::ZERO, stays(), now);
            let failed = |mut permit: Permit| {
                permit.fail();
                permit
            };
            (0..count).filter_map(admit).map(failed).collect()
        };
        assert_eq!(failing("192.0.2.200", 29).len(), USUAL.block_threshold);
        let shared = failing("192.0.2.1", 29);
        assert!(shared.len() == 29 && !limits.wants_cookie(at("192.0.2.1").ip()));
        let last = failing("192.0.2.1", 1);
        assert!(last.len() == 1 && limits.wants_cookie(at("192.0.2.1").ip()));
    }

    #[test]
    fn a_source_keeps_only_its_newest_logins_open() {
        let limits = HalfOpenLimits::new(HalfOpenConfig {
            shared_addresses: vec!["192.0.2.0/25".parse().unwrap()],
            ..USUAL
        });
        let mut now = Instant::now();
        let mut open = |address: &str, ports: u16| {
            let admit = |n: u16| {
                now += NEXT;
                let remote = SocketAddr::new(address.parse().unwrap(), n % ports);
                limits.admit(remote, PATIENT, stays(), now).unwrap()
            };
            let permits: Vec<Permit> = (0..300).map(admit).collect();
            assert!(!permits[299].is_evicted());
            permits.iter().filter(|p| !p.is_evicted()).count()
        };
        assert_eq!(open("192.0.2.200", 300), 100);
        assert_eq!([open("192.0.2.1", 1), open("192.0.2.1", 300)], [100, 300]);
        assert!(limits.counts().by_origin.is_empty());
    }

    #[test]
    fn zero_switches_thresholds_off() {
        let limits = limits(0, 0, 100);
        let remote = at("192.0.2.1");
        let now = Instant::now();
        let admit = || limits.admit(remote, Duration::ZERO, stays(), now).unwrap();
        let mut permits: Vec<Permit> = (0..99).map(|_| admit()).collect();
        assert!(!limits.wants_cookie(remote.ip()));
        permits.push(admit());
        assert!(limits.wants_cookie(remote.ip()));
    }

    /// A client that keeps failing blocks no one else, even behind the same address.
    #[test]
    fn a_source_that_has_enough_gets_one_after_the_other() {
        let limits = limits(0, 2, 100);
        let began = Instant::now();
        let mut permits = Vec::new();
        let mut admit = |port: u16, waited: Duration, after: u64| {
            let remote = SocketAddr::new([192, 0, 2, 1].into(), port);
            let now = began + Duration::from_millis(after);
            let permit = limits.admit(remote, waited, stays(), now);
            let admitted = permit.is_some();
            permits.extend(permit);
            if port == 1 {
                permits.iter_mut().for_each(Permit::fail);
            }
            admitted
        };
        let soon = Duration::from_millis(10);
        assert!(admit(1, soon, 0) && admit(1, soon, 0));
        assert!(!admit(1, soon, 5000) && !admit(1, PATIENT, 5000));
        assert!(admit(2, soon, 5000));
        assert!(!admit(3, soon, 5050) && !admit(3, PATIENT, 5050));
        assert!(!admit(3, soon, 5200) && admit(3, PATIENT, 5200));
        assert!(admit(4, soon, 6200));
        let other = at("192.0.2.2");
        assert!(limits.admit(other, soon, stays(), began).is_some());
        permits.clear();
        let counts = limits.counts();
        assert!(counts.by_source.is_empty() && counts.failed.is_empty());
    }

    #[test]
    fn a_network_of_ipv6_counts_as_one_host() {
        let limits = limits(0, 3, 1000);
        let wants = |text: &str| limits.wants_cookie(at(text).ip());
        let in_one = ["2001:db8::1", "2001:db8::2", "2001:db8::ffff:1"];
        let mut permits: Vec<Permit> = in_one
            .iter()
            .map(|a| limits.permit(at(a), stays()))
            .collect();
        assert!(wants("2001:db8::9") && !wants("2001:db8:0:1::9"));
        // An attacker with many of these networks has adjacent ones.
        permits.extend((1..10).map(|n| limits.permit(at(&format!("2001:db8:0:{n}::1")), stays())));
        assert!(wants("2001:db8:0:ff::9") && !wants("2001:db8:0:100::9"));
        assert!(!wants("192.0.2.1"));
        permits.clear();
        assert!(limits.counts().by_source.is_empty());
    }

    #[test]
    fn the_oldest_of_too_many_is_told_to_go_once() {
        let limits = limits(0, 0, 2);
        let gone = Arc::new(Mutex::new(Vec::new()));
        let permit = |n: u32| {
            let gone = Arc::clone(&gone);
            let evict = Box::new(move || gone.lock().push(n));
            limits.permit(at("192.0.2.1"), evict)
        };
        let mut permits: Vec<Permit> = (1..=2).map(permit).collect();
        limits.make_room();
        permits.extend((3..=5).map(permit));
        permits.remove(0);
        limits.make_room();
        assert!(permits[0].is_evicted() && !permits[1].is_evicted());
        (0..3).for_each(|_| limits.make_room());
        assert_eq!(*gone.lock(), [2, 3]);
    }
}
