//! Bidirectional flows of numbered datagrams between two hosts, with delivery statistics.

use crate::checker::MARKER;
use crate::drops::{Dropped, Queues};
use crate::invariant::Invariant;
use crate::lab::Lab;
use crate::strongswan::StrongSwan;
use crate::{Result, millis, patience, secs, until};
use anyhow::ensure;
use evergate_sync::Mutex;
use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// One end of a flow: the host and its address.
pub type End<'a> = (&'a str, &'a str);

/// Traffic that runs until it is stopped or dropped. A datagram that has arrived twice or changed
/// by then breaks [`Invariant::Delivery`], whatever the drill asks of the flow.
#[derive(Debug)]
pub struct Flow {
    sides: [Side; 2],
    senders: Vec<JoinHandle<()>>,
    receivers: Vec<JoinHandle<()>>,
    stop_sending: Arc<AtomicBool>,
    stop_receiving: Arc<AtomicBool>,
    started: Instant,
    interval: Duration,
    /// Queue monitors for the hosts at both ends.
    queues: [Queues; 2],
}

/// Datagrams sent by one end and their arrivals at the other.
#[derive(Debug, Clone, Default)]
struct Side {
    sent: Arc<Mutex<Vec<Duration>>>,
    arrived: Arc<Mutex<Vec<(u64, Duration)>>>,
    refused: Arc<Mutex<Vec<String>>>,
    foreign: Arc<AtomicU64>,
}

/// One direction of a flow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Direction {
    /// Datagrams that the sender's kernel took.
    pub sent: u64,
    /// Send errors from the kernel, each with its time since the start of the flow.
    pub refused: Vec<String>,
    /// Distinct datagrams that arrived.
    pub received: u64,
    /// Sent, and never arrived.
    pub lost: u64,
    /// Packets of any flow that the kernels at both ends dropped meanwhile because a queue was full
    /// ([`crate::drops`]).
    pub dropped_at_ends: u64,
    /// Arrivals of a datagram that had arrived before.
    pub duplicated: u64,
    /// Arrivals with a lower number than one before.
    pub reordered: u64,
    /// Arrivals from another address than the sender's, or with wrong contents.
    pub foreign: u64,
    /// The longest time without an arrival, up to the end.
    pub longest_gap: Duration,
    /// The longest gap, excluding time in which a machine stall kept the sender from sending.
    pub longest_outage: Duration,
    /// Send times of the lost datagrams, since the start of the flow.
    pub lost_at: Vec<Duration>,
    /// Time of the last arrival, since the start of the flow.
    pub last_arrival: Duration,
}

/// Both directions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// From the first end to the second.
    pub forth: Direction,
    /// From the second end to the first.
    pub back: Direction,
}

static PORT: AtomicU16 = AtomicU16::new(7000);

impl Flow {
    /// Starts datagrams of `size` bytes every `interval`, or [`patience`] times that, both ways.
    pub fn start(
        lab: &Lab,
        a: End<'_>,
        b: End<'_>,
        interval: Duration,
        size: usize,
    ) -> Result<Self> {
        ensure!(size >= HEADER, "a datagram needs {HEADER} bytes");
        let interval = interval * patience();
        let port = PORT.fetch_add(1, Ordering::Relaxed);
        let started = Instant::now();
        let queues = [
            Queues::of(&lab.namespace(a.0))?,
            Queues::of(&lab.namespace(b.0))?,
        ];
        let mut flow = Self {
            queues,
            sides: [Side::default(), Side::default()],
            senders: Vec::new(),
            receivers: Vec::new(),
            stop_sending: Arc::default(),
            stop_receiving: Arc::default(),
            started,
            interval,
        };
        let at =
            |end: End<'_>| -> Result<SocketAddr> { Ok((end.1.parse::<IpAddr>()?, port).into()) };
        let addresses = [at(a)?, at(b)?];
        // Both listen before either sends.
        let open = |host: &str, own| lab.on(host, move || Ok(UdpSocket::bind(own)?));
        let sockets = [open(a.0, addresses[0])?, open(b.0, addresses[1])?];
        for (index, socket) in sockets.into_iter().enumerate() {
            let other = addresses[1 - index];
            socket.set_read_timeout(Some(millis(50)))?;
            let receiving = socket.try_clone()?;
            let sends = flow.sides[index].clone();
            let receives = flow.sides[1 - index].clone();
            let stop = Arc::clone(&flow.stop_sending);
            let without_route = if StrongSwan::is_on(lab, [a.0, b.0][index]) {
                ROUTE_REPLACED
            } else {
                Duration::ZERO
            };
            flow.senders.push(std::thread::spawn(move || {
                let send = |datagram: &[u8]| routed(&socket, datagram, other, without_route);
                send_all(send, interval, size, &sends, &stop, started);
            }));
            let stop = Arc::clone(&flow.stop_receiving);
            flow.receivers.push(std::thread::spawn(move || {
                receive(&receiving, other, size, &receives, &stop, started);
            }));
        }
        Ok(flow)
    }

    /// Number of datagrams received so far in each direction.
    #[must_use]
    pub fn arrived(&self) -> (usize, usize) {
        let count = |side: &Side| side.arrived.lock().len();
        (count(&self.sides[0]), count(&self.sides[1]))
    }

    /// Waits until `more` further datagrams have arrived each way.
    pub fn runs(&self, more: usize, timeout: Duration) -> Result<()> {
        let (forth, back) = self.arrived();
        until(timeout, "traffic arrives both ways", || {
            let now = self.arrived();
            if now.0 >= forth + more && now.1 >= back + more {
                return Ok(true);
            }
            anyhow::bail!("{forth}/{back} at first, now {}/{}", now.0, now.1)
        })
    }

    /// For each datagram that has arrived, in either direction: when it was sent, since the start
    /// of the flow, and how long it took.
    #[must_use]
    pub fn delays(&self) -> Vec<(Duration, Duration)> {
        let mut all = Vec::new();
        for side in &self.sides {
            let sent = side.sent.lock();
            let arrived = side.arrived.lock();
            all.extend(arrived.iter().filter_map(|(number, at)| {
                let sent = *sent.get(usize::try_from(*number).ok()?)?;
                Some((sent, at.saturating_sub(sent)))
            }));
        }
        all
    }

    /// Time since the start of the flow, which is the report's time base.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Stops sending, lets the last datagrams arrive, and reports.
    #[must_use]
    pub fn stop(mut self) -> Report {
        self.stop_sending.store(true, Ordering::Relaxed);
        for thread in self.senders.drain(..) {
            let _ = thread.join();
        }
        let end = self.started.elapsed();
        std::thread::sleep(millis(500) * patience());
        // Datagrams stay in flight longer on a stalling machine. If the last one was lost, this
        // times out.
        let arrive = until(secs(3), "the last datagrams arrive", || {
            Ok(self.sides.iter().all(Side::has_all_behind))
        });
        arrive.ok();
        // Read the counters while the sockets are still open.
        let dropped = self
            .queues
            .each_ref()
            .map(|q| q.dropped().unwrap_or_default());
        self.stop_receiving.store(true, Ordering::Relaxed);
        for thread in self.receivers.drain(..) {
            let _ = thread.join();
        }
        let [forth, back] = &self.sides;
        let [first, second] = dropped;
        let at = |sender: Dropped, receiver: Dropped| sender.by_devices + receiver.by_sockets;
        let stall = STALL + 2 * self.interval;
        Report {
            forth: Direction {
                dropped_at_ends: at(first, second),
                ..forth.direction(end, stall)
            },
            back: Direction {
                dropped_at_ends: at(second, first),
                ..back.direction(end, stall)
            },
        }
    }
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.stop_sending.store(true, Ordering::Relaxed);
        self.stop_receiving.store(true, Ordering::Relaxed);
        for thread in self.senders.drain(..).chain(self.receivers.drain(..)) {
            let _ = thread.join();
        }
        let direction = |side: &Side| side.direction(self.elapsed(), STALL);
        let [forth, back] = self.sides.each_ref().map(direction);
        let _reported = Report { forth, back }.has_no_duplicate();
    }
}

impl Direction {
    /// Counts loss bursts. Lost datagrams sent less than `apart` after one another form one burst.
    pub fn losses(&self, apart: Duration) -> usize {
        let follows = |pair: &&[Duration]| pair[1] - pair[0] < apart;
        self.lost_at.len() - self.lost_at.windows(2).filter(follows).count()
    }
}

impl Report {
    /// Fails if either direction has more than `times` loss bursts ([`Direction::losses`]). Queue
    /// overflows at the ends do not count against the member.
    pub fn lost_at_most(&self, times: usize, apart: Duration) -> Result<()> {
        for (name, way) in [("forth", &self.forth), ("back", &self.back)] {
            let losses = way.losses(apart);
            ensure!(
                losses as u64 <= times as u64 + way.dropped_at_ends,
                "{name}: {losses} times something was lost, where {times} would be right: {:?}",
                way.lost_at
            );
        }
        Ok(())
    }

    /// Fails unless every datagram arrived exactly once. Queue overflows in the kernels at the ends
    /// do not count against the member.
    pub fn is_lossless(&self) -> Result<()> {
        self.has_no_duplicate()?;
        for (name, way) in [("forth", &self.forth), ("back", &self.back)] {
            ensure!(
                way.sent > 0 && way.lost <= way.dropped_at_ends && way.refused.is_empty(),
                "{name}: {} sent, {} received, refused: {:?}, {} dropped in full queues of the ends; lost at {:?}",
                way.sent,
                way.received,
                first(&way.refused),
                way.dropped_at_ends,
                first(&way.lost_at)
            );
        }
        Ok(())
    }

    /// Breaks [`Invariant::Delivery`] if a datagram arrived twice, or not as it was sent.
    pub fn has_no_duplicate(&self) -> Result<()> {
        for (name, way) in [("forth", &self.forth), ("back", &self.back)] {
            Invariant::Delivery.kept(
                way.duplicated == 0 && way.foreign == 0,
                format_args!(
                    "{name}: {} arrived twice, and {} changed",
                    way.duplicated, way.foreign
                ),
            )?;
        }
        Ok(())
    }
}

/// A sender delayed by more than this counts as stalled.
const STALL: Duration = millis(50);

/// Header length: marker and sequence number.
const HEADER: usize = MARKER.len() + 8;

/// Maximum time a route may be missing on a strongSwan host, which removes and reinstalls its route
/// during a rekey.
const ROUTE_REPLACED: Duration = millis(100);

/// Sends a datagram, retrying for up to `without_route` while there is no route.
fn routed(
    socket: &UdpSocket,
    datagram: &[u8],
    to: SocketAddr,
    without_route: Duration,
) -> io::Result<usize> {
    let begun = Instant::now();
    loop {
        match socket.send_to(datagram, to) {
            Err(error)
                if error.kind() == io::ErrorKind::NetworkUnreachable
                    && begun.elapsed() < without_route =>
            {
                std::thread::sleep(millis(1));
            }
            result => return result,
        }
    }
}

fn send_all(
    send: impl Fn(&[u8]) -> io::Result<usize>,
    interval: Duration,
    size: usize,
    side: &Side,
    stop: &AtomicBool,
    started: Instant,
) {
    let mut datagram = vec![0x5a; size];
    datagram[..MARKER.len()].copy_from_slice(MARKER);
    let mut next = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let number = side.sent.lock().len() as u64;
        datagram[MARKER.len()..HEADER].copy_from_slice(&number.to_be_bytes());
        let now = started.elapsed();
        match send(&datagram) {
            Ok(_) => side.sent.lock().push(now),
            Err(error) => side.refused.lock().push(format!("{now:?}: {error}")),
        }
        // Do not catch up with a burst after a stall: that would overflow queues, which is a
        // different test.
        next = (next + interval).max(Instant::now());
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
    }
}

fn receive(
    socket: &UdpSocket,
    from: SocketAddr,
    size: usize,
    side: &Side,
    stop: &AtomicBool,
    started: Instant,
) {
    let mut buffer = vec![0; 65536];
    while !stop.load(Ordering::Relaxed) {
        let Ok((length, source)) = socket.recv_from(&mut buffer) else {
            continue;
        };
        let datagram = &buffer[..length];
        let intact = length == size
            && datagram.starts_with(MARKER)
            && datagram[HEADER..].iter().all(|&byte| byte == 0x5a);
        if source != from || !intact {
            side.foreign.fetch_add(1, Ordering::Relaxed);
            continue;
        }
        let mut number = [0; 8];
        number.copy_from_slice(&datagram[MARKER.len()..HEADER]);
        side.arrived
            .lock()
            .push((u64::from_be_bytes(number), started.elapsed()));
    }
}

impl Side {
    /// Whether the last datagram sent has arrived.
    fn has_all_behind(&self) -> bool {
        let Some(last) = (self.sent.lock().len() as u64).checked_sub(1) else {
            return true;
        };
        let arrived = self.arrived.lock();
        arrived.iter().rev().any(|(number, _)| *number == last)
    }

    /// Returns the intervals in which the sender paused for longer than `stall`.
    fn stalls(&self, stall: Duration) -> Vec<(Duration, Duration)> {
        let sent = self.sent.lock();
        let pauses = sent.windows(2).map(|two| (two[0], two[1]));
        pauses.filter(|(from, to)| *to - *from > stall).collect()
    }

    fn direction(&self, end: Duration, stall: Duration) -> Direction {
        let stalls = self.stalls(stall);
        let outage = |from: Duration, to: Duration| {
            let within = |&(begun, over): &(Duration, Duration)| {
                over.min(to).saturating_sub(begun.max(from))
            };
            let stalled: Duration = stalls.iter().map(within).sum();
            to.saturating_sub(from).saturating_sub(stalled)
        };
        let sent = self.sent.lock();
        let arrived = self.arrived.lock();
        let mut seen = HashSet::new();
        let mut duplicated = 0;
        let mut reordered = 0;
        let mut highest = None;
        let mut last = Duration::ZERO;
        let mut longest_gap = Duration::ZERO;
        let mut longest_outage = Duration::ZERO;
        for &(number, at) in arrived.iter() {
            if !seen.insert(number) {
                duplicated += 1;
            } else if Some(number) < highest {
                reordered += 1;
            }
            highest = highest.max(Some(number));
            longest_gap = longest_gap.max(at.saturating_sub(last));
            longest_outage = longest_outage.max(outage(last, at));
            last = at;
        }
        let lost_at: Vec<Duration> = (0_u64..)
            .zip(sent.iter())
            .filter(|(number, _)| !seen.contains(number))
            .map(|(_, &at)| at)
            .collect();
        Direction {
            sent: sent.len() as u64,
            refused: self.refused.lock().clone(),
            received: seen.len() as u64,
            lost: lost_at.len() as u64,
            dropped_at_ends: 0,
            duplicated,
            reordered,
            foreign: self.foreign.load(Ordering::Relaxed),
            longest_gap: longest_gap.max(end.saturating_sub(last)),
            longest_outage: longest_outage.max(outage(last, end)),
            lost_at,
            last_arrival: last,
        }
    }
}

/// Returns the first few items, enough for diagnosis.
fn first<T>(list: &[T]) -> &[T] {
    &list[..list.len().min(10)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_duplicates_and_gaps_are_counted() {
        let side = Side::default();
        side.sent.lock().extend((0..6).map(|n| millis(n * 10)));
        side.arrived.lock().extend([
            (0, millis(1)),
            (2, millis(21)),
            (1, millis(22)),
            (2, millis(23)),
            (5, millis(90)),
        ]);
        let way = side.direction(millis(100), STALL);
        assert_eq!((way.sent, way.received, way.lost), (6, 4, 2));
        assert_eq!((way.duplicated, way.reordered), (1, 1));
        assert_eq!(way.lost_at, [millis(30), millis(40)]);
        assert_eq!((way.losses(millis(11)), way.losses(millis(10))), (1, 2));
        assert_eq!(way.longest_gap, millis(67));
    }

    #[test]
    fn a_flow_that_stopped_arriving_has_a_gap_up_to_its_end() {
        let side = Side::default();
        side.sent.lock().push(millis(0));
        side.arrived.lock().push((0, millis(1)));
        let way = side.direction(millis(500), STALL);
        assert_eq!(way.longest_gap, millis(499));
        assert_eq!(way.longest_outage, millis(499));
    }

    #[test]
    fn when_the_sender_stalls_nothing_is_out() {
        let side = Side::default();
        side.sent.lock().extend([0, 10, 20, 1000, 1010].map(millis));
        let arrived = [(0, 1), (1, 11), (2, 21), (3, 1002), (4, 1012)];
        side.arrived
            .lock()
            .extend(arrived.map(|(number, at)| (number, millis(at))));
        let way = side.direction(millis(1020), STALL);
        assert_eq!(way.longest_gap, millis(981));
        assert_eq!(way.longest_outage, millis(10));
        assert!(side.has_all_behind());
        // While the sender keeps sending, the whole gap counts.
        side.sent.lock().extend((102..152).map(|n| millis(n * 10)));
        let way = side.direction(millis(1520), STALL);
        assert_eq!(way.longest_outage, millis(508));
        assert!(!side.has_all_behind());
    }
}
