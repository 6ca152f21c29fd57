//! Counters, and the queue of events.

use crate::{DropReason, Drops, PlaneEvent, Totals};
use evergate_esp::packet::PacketSelectors;
use evergate_limiter::{Rate, TokenBucket};
use evergate_model::Endpoints;
use std::{
    cell::Cell,
    hash::{BuildHasher, Hash, RandomState},
    ops::Deref,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// An atomic counter with relaxed ordering.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, n: u64) {
        self.0.store(n, Ordering::Relaxed);
    }
}

/// Packets and bytes, in and out, and drops: of a Child SA, or of the plane.
#[derive(Debug, Default)]
pub(crate) struct TrafficCounters {
    pub(crate) packets_in: Counter,
    pub(crate) bytes_in: Counter,
    pub(crate) packets_out: Counter,
    pub(crate) bytes_out: Counter,
    /// Allocated lazily, since most Child SAs never drop a packet.
    drops: OnceLock<Box<DropCounters>>,
}

type DropCounters = [Counter; DropReason::ALL.len()];

impl TrafficCounters {
    pub(crate) fn received(&self, packets: usize, bytes: usize) {
        self.packets_in.add(packets as u64);
        self.bytes_in.add(bytes as u64);
    }

    pub(crate) fn sent(&self, packets: usize, bytes: usize) {
        self.packets_out.add(packets as u64);
        self.bytes_out.add(bytes as u64);
    }

    pub(crate) fn dropped(&self, reason: DropReason) {
        self.dropped_many(reason, 1);
    }

    pub(crate) fn dropped_many(&self, reason: DropReason, packets: usize) {
        let drops = self
            .drops
            .get_or_init(|| Box::new(std::array::from_fn(|_| Counter::default())));
        drops[reason as usize].add(packets as u64);
    }

    pub(crate) fn drops(&self) -> Drops {
        let drops = self.drops.get();
        Drops::from_counts(std::array::from_fn(|i| drops.map_or(0, |d| d[i].get())))
    }
}

thread_local! {
    /// This thread's index into [`ShardedCounters`].
    static LANE: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Plane-wide counters, sharded by thread to avoid contention on cache lines.
#[derive(Debug)]
pub(crate) struct ShardedCounters {
    shards: Box<[CounterShard]>,
    /// Counters for threads without a shard.
    others: Arc<TrafficCounters>,
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct CounterShard(TrafficCounters);

impl ShardedCounters {
    pub(crate) fn new(shards: usize) -> Self {
        Self {
            shards: (0..shards).map(|_| CounterShard::default()).collect(),
            others: Arc::default(),
        }
    }

    /// Assigns a shard to the calling thread.
    pub(crate) fn choose(shard: usize) {
        LANE.set(shard);
    }

    /// Returns the counters shared by threads without a shard.
    pub(crate) fn others(&self) -> &Arc<TrafficCounters> {
        &self.others
    }

    /// Sums all shards.
    pub(crate) fn sum(&self) -> Totals {
        let all = || self.shards.iter().map(|l| &l.0).chain([&*self.others]);
        let sum = |count: fn(&TrafficCounters) -> &Counter| all().map(|t| count(t).get()).sum();
        let drops = all().map(TrafficCounters::drops);
        Totals {
            packets_in: sum(|t| &t.packets_in),
            bytes_in: sum(|t| &t.bytes_in),
            packets_out: sum(|t| &t.packets_out),
            bytes_out: sum(|t| &t.bytes_out),
            drops: drops.fold(Drops::default(), |sum, drops| sum.and(&drops)),
            ..Totals::default()
        }
    }
}

impl Deref for ShardedCounters {
    type Target = TrafficCounters;

    /// Returns the calling thread's shard.
    fn deref(&self) -> &TrafficCounters {
        self.shards.get(LANE.get()).map_or(&*self.others, |l| &l.0)
    }
}

/// The plane's IKE counters.
#[derive(Debug, Default)]
pub(crate) struct IkeCounters {
    pub(crate) ike_in: Counter,
    pub(crate) ike_out: Counter,
    pub(crate) keepalives_in: Counter,
    pub(crate) keepalives_out: Counter,
}

/// The IKE header (RFC 7296 §3.1): nothing shorter is IKE.
const IKE_HEADER_LEN: usize = 28;

evergate_catalog::limits! {
    /// Share of the data plane's event queue that IKE_SA_INIT requests may fill, as one part in
    /// this many. Anyone can send them at any rate, and they must not crowd out or delay messages
    /// from known peers.
    const UNAUTHENTICATED_SHARE: usize = 16;
}

/// Whether a message is an initial request, which has no responder SPI (RFC 7296 §3.1).
fn is_initial_request(message: &[u8]) -> bool {
    const RESPONSE: u8 = 0x20;
    message.get(8..16) == Some(&[0; 8]) && message.get(19).is_some_and(|f| f & RESPONSE == 0)
}

/// Forwards an IKE message to the event queue or drops it, and counts the outcome.
pub(crate) fn forward_ike(
    events: &PlaneEventSender,
    control: &IkeCounters,
    traffic: &TrafficCounters,
    ends: Endpoints,
    message: &[u8],
) {
    if message.len() < IKE_HEADER_LEN {
        return traffic.dropped(DropReason::IkeMalformed);
    }
    let event = PlaneEvent::Ike {
        ends,
        bytes: message.to_vec(),
    };
    let queued = match is_initial_request(message) {
        true => events.emit_unauthenticated(event),
        false => events.emit(event),
    };
    if queued {
        control.ike_in.add(1);
    } else {
        traffic.dropped(DropReason::IkeQueueFull);
    }
}

/// The sending end of the queue of events.
pub(crate) struct PlaneEventSender(pub(crate) mpsc::Sender<PlaneEvent>);

impl PlaneEventSender {
    /// Queues the event, unless the queue is full or closed.
    #[must_use]
    pub(crate) fn emit(&self, event: PlaneEvent) -> bool {
        self.0.try_send(event).is_ok()
    }

    /// Queues an event from an unauthenticated peer, which may use only part of the queue.
    fn emit_unauthenticated(&self, event: PlaneEvent) -> bool {
        let most = self.0.max_capacity();
        let waiting = most - self.0.capacity();
        waiting < most.div_ceil(UNAUTHENTICATED_SHARE) && self.emit(event)
    }
}

/// Limits events that anyone can cause: each subject once a second, all together 100 a second.
/// Memory is fixed; two subjects that share a slot delay each other.
pub(crate) struct EventRateLimit {
    hasher: RandomState,
    slots: Vec<Option<(u64, Instant)>>,
    total: TokenBucket,
}

impl EventRateLimit {
    const SLOTS: usize = 256;
    const PER_SECOND: u32 = 100;
    /// Odd, because message types are multiples of 256.
    const PORT_CLASSES: u16 = 7;
    const PERIOD: Duration = Duration::from_secs(1);

    pub(crate) fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            slots: vec![None; Self::SLOTS],
            total: TokenBucket::new(Rate::per_second(Self::PER_SECOND)),
        }
    }

    /// Creates one of `of` limiters that share the overall rate.
    pub(crate) fn share(of: usize) -> Self {
        let of = u32::try_from(of.max(1)).unwrap_or(u32::MAX);
        Self {
            total: TokenBucket::new(Rate::per_second((Self::PER_SECOND / of).max(1))),
            ..Self::new()
        }
    }

    /// Whether an event with this subject may go out now.
    pub(crate) fn admit(&mut self, subject: impl Hash, now: Instant) -> bool {
        let hash = self.hasher.hash_one(subject);
        let slot = &mut self.slots[usize::from(hash.to_le_bytes()[0])];
        let recent = |at: Instant| now.saturating_duration_since(at) < Self::PERIOD;
        if matches!(slot, Some((h, at)) if *h == hash && recent(*at)) {
            return false;
        }
        if self.total.take(now).is_err() {
            return false;
        }
        *slot = Some((hash, now));
        true
    }

    /// Whether a packet without a Child SA may be reported now. Other traffic between the same
    /// hosts must not hide the packet from the trap for its protocol or port, and a port scan must
    /// not use up the rate, so destination ports fall into a few classes.
    pub(crate) fn admit_packet(&mut self, packet: &PacketSelectors, now: Instant) -> bool {
        let class = packet.ports.map(|(_, port)| port % Self::PORT_CLASSES);
        self.admit(
            (packet.source, packet.destination, packet.protocol, class),
            now,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_limited_by_subject_and_in_total() {
        let start = Instant::now();
        let mut limit = EventRateLimit::new();
        assert!(limit.admit(1, start));
        assert!(!limit.admit(1, start + Duration::from_millis(999)));
        assert!(limit.admit(1, start + Duration::from_secs(1)));
        let later = start + Duration::from_secs(10);
        let admitted = (0..10_000).filter(|i| limit.admit(i, later)).count();
        assert_eq!(admitted, 100);
        assert!(limit.admit(20_000, later + Duration::from_secs(1)));
    }

    #[test]
    fn first_messages_leave_room_for_others() {
        let (sender, mut queue) = mpsc::channel(160);
        let events = PlaneEventSender(sender);
        let control = IkeCounters::default();
        let traffic = TrafficCounters::default();
        let at = "192.0.2.1:500".parse().unwrap();
        let send = |message: &[u8]| {
            forward_ike(&events, &control, &traffic, Endpoints::udp(at, at), message);
        };
        let mut first = [0; 28];
        first[..8].fill(7);
        (0..30).for_each(|_| send(&first));
        let dropped = || traffic.drops().get(DropReason::IkeQueueFull);
        assert_eq!((control.ike_in.get(), dropped()), (10, 20));
        // A response that rejects our initial request has no responder SPI either.
        let mut answer = first;
        answer[19] = 0x20;
        let mut known = first;
        known[8] = 1;
        (0..50).for_each(|_| [answer, known].iter().for_each(|m| send(m)));
        assert_eq!((control.ike_in.get(), dropped()), (110, 20));
        queue.close();
    }

    #[test]
    fn drops_are_counted_by_reason() {
        let traffic = TrafficCounters::default();
        traffic.dropped(DropReason::Replay);
        traffic.dropped(DropReason::Replay);
        traffic.dropped(DropReason::IkeMalformed);
        let drops = traffic.drops();
        assert_eq!(drops.get(DropReason::Replay), 2);
        assert_eq!(drops.get(DropReason::IkeMalformed), 1);
        assert_eq!(drops.total(), 3);
    }
}
