//! Numbered packets between protected hosts, and their delivery statistics.

use crate::network::NetNs;
use anyhow::{Result, ensure};
use evergate_observer::checker::MARKER;
use evergate_sync::{Mutex, MutexGuard};
use std::{
    collections::HashSet,
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// Interval between packets in each direction.
pub(crate) const INTERVAL: Duration = Duration::from_millis(1);
/// Payload length in bytes.
const LENGTH: usize = 128;
/// The port of the first flow.
const PORT: u16 = 40_000;
/// Interval at which a thread checks its stop flag.
const PATIENCE: Duration = Duration::from_millis(50);

/// An endpoint of a flow.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    /// The host's namespace.
    pub(crate) ns: NetNs,
    /// The host's address.
    pub(crate) address: Ipv4Addr,
}

/// Nanoseconds since the traffic began.
type Nanos = u64;

/// A packet that arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Arrival {
    number: u64,
    sent: Nanos,
    at: Nanos,
}

/// One direction of a flow.
#[derive(Debug, Default)]
struct Direction {
    sent: AtomicU64,
    arrivals: Mutex<Vec<Arrival>>,
    damaged: AtomicU64,
}

/// All flows.
pub(crate) struct Traffic {
    begin: Instant,
    directions: Vec<Arc<Direction>>,
    senders: Switch,
    receivers: Switch,
}

/// A group of threads with a common stop flag.
#[derive(Default)]
struct Switch {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

/// Packet counts over all flows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) sent: u64,
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    /// Packets that arrived with altered contents.
    pub(crate) damaged: u64,
}

impl Traffic {
    /// Starts a flow both ways for each pair of hosts.
    pub(crate) fn start(pairs: &[(Host, Host)]) -> Result<Self> {
        let mut traffic = Self {
            begin: Instant::now(),
            directions: Vec::new(),
            senders: Switch::default(),
            receivers: Switch::default(),
        };
        for (port, (a, b)) in (PORT..).zip(pairs) {
            let ends = [a, b].map(|host| -> Result<_> {
                let address = SocketAddr::from((host.address, port));
                let socket = host.ns.run(|| Ok(UdpSocket::bind(address)?))?;
                socket.set_read_timeout(Some(PATIENCE))?;
                Ok((Arc::new(socket), address))
            });
            let [a, b] = ends;
            let a = a?;
            let b = b?;
            traffic.direction(a.clone(), b.clone())?;
            traffic.direction(b, a)?;
        }
        Ok(traffic)
    }

    fn direction(
        &mut self,
        (from, source): (Arc<UdpSocket>, SocketAddr),
        (to, destination): (Arc<UdpSocket>, SocketAddr),
    ) -> Result<()> {
        let direction = Arc::new(Direction::default());
        self.directions.push(direction.clone());
        let begin = self.begin;
        let theirs = direction.clone();
        self.receivers
            .spawn(move |stop| theirs.receive(&to, source, begin, stop))?;
        self.senders
            .spawn(move |stop| direction.send(&from, destination, begin, stop))
    }

    /// Returns the current time on the clock that all traffic timestamps use.
    pub(crate) fn now(&self) -> Nanos {
        nanos(self.begin)
    }

    /// Packets sent, and packets that arrived, until now.
    pub(crate) fn counts(&self) -> (u64, u64) {
        let count =
            |d: &Arc<Direction>| (d.sent.load(Ordering::Relaxed), d.arrivals().len() as u64);
        let all = self.directions.iter().map(count);
        all.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    }

    /// Returns the longest ongoing silence of any direction.
    pub(crate) fn silence(&self) -> Duration {
        let last = |d: &Arc<Direction>| d.arrivals().last().map_or(0, |a| a.at);
        let oldest = self.directions.iter().map(last).min().unwrap_or(0);
        Duration::from_nanos(self.now().saturating_sub(oldest))
    }

    /// Whether, in each direction, at least `packets` packets sent after `since` have arrived.
    pub(crate) fn flows(&self, since: Nanos, packets: usize) -> bool {
        self.directions.iter().all(|d| {
            let arrivals = d.arrivals();
            let recent = arrivals.iter().rev().take_while(|a| a.at >= since);
            recent.filter(|a| a.sent >= since).take(packets).count() == packets
        })
    }

    /// Returns the time by which every direction had received a packet sent after `since`.
    pub(crate) fn first_packets(&self, since: Nanos) -> Option<Nanos> {
        let first = |d: &Arc<Direction>| first_after(&d.arrivals(), since);
        self.directions
            .iter()
            .map(first)
            .collect::<Option<Vec<_>>>()?
            .into_iter()
            .max()
    }

    /// The longest time without a packet in some direction, from `since` on.
    pub(crate) fn longest_gap(&self, since: Nanos) -> Duration {
        let gap = |d: &Arc<Direction>| longest_gap(&d.arrivals(), since);
        Duration::from_nanos(self.directions.iter().map(gap).max().unwrap_or(0))
    }

    /// Drops the record of all arrivals but the last of each direction. Counts and totals are
    /// meaningless afterwards, and gaps can be measured only from now on.
    pub(crate) fn forget(&self) {
        for direction in &self.directions {
            let mut arrivals = direction.arrivals();
            let old = arrivals.len().saturating_sub(1);
            arrivals.drain(..old);
        }
    }

    /// Stops sending. Packets in flight still arrive.
    pub(crate) fn stop_sending(&mut self) -> Result<()> {
        self.senders.end()
    }

    /// Stops the traffic and returns the totals.
    pub(crate) fn finish(mut self) -> Result<Totals> {
        self.senders.end()?;
        self.receivers.end()?;
        let mut totals = Totals::default();
        for direction in &self.directions {
            let arrivals = direction.arrivals();
            let different: HashSet<u64> = arrivals.iter().map(|a| a.number).collect();
            let sent = direction.sent.load(Ordering::Relaxed);
            let different = different.len() as u64;
            let all = arrivals.len() as u64;
            totals.sent += sent;
            totals.lost += sent.saturating_sub(different);
            totals.duplicated += all - different;
            totals.damaged += direction.damaged.load(Ordering::Relaxed);
        }
        Ok(totals)
    }
}

impl Switch {
    fn spawn(&mut self, work: impl FnOnce(&AtomicBool) + Send + 'static) -> Result<()> {
        let stop = self.stop.clone();
        let name = "traffic".to_owned();
        let thread = thread::Builder::new()
            .name(name)
            .spawn(move || work(&stop))?;
        self.threads.push(thread);
        Ok(())
    }

    fn end(&mut self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            ensure!(thread.join().is_ok(), "a thread of the traffic panicked");
        }
        Ok(())
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl Direction {
    fn arrivals(&self) -> MutexGuard<'_, Vec<Arrival>> {
        self.arrivals.lock()
    }

    fn send(&self, socket: &UdpSocket, to: SocketAddr, begin: Instant, stop: &AtomicBool) {
        let mut next = Instant::now();
        while !stop.load(Ordering::Relaxed) {
            let number = self.sent.fetch_add(1, Ordering::Relaxed);
            // A send error counts as packet loss.
            let _ = socket.send_to(&content(number, nanos(begin)), to);
            next += INTERVAL;
            thread::sleep(next.saturating_duration_since(Instant::now()));
        }
    }

    fn receive(&self, socket: &UdpSocket, from: SocketAddr, begin: Instant, stop: &AtomicBool) {
        // The buffer is larger than a packet, to detect oversized ones.
        let mut buffer = [0; 2 * LENGTH];
        loop {
            match socket.recv_from(&mut buffer) {
                Ok((length, source)) => {
                    let at = nanos(begin);
                    match numbers(&buffer[..length]) {
                        Some((number, sent)) if source == from => {
                            self.arrivals().push(Arrival { number, sent, at });
                        }
                        _ => {
                            self.damaged.fetch_add(1, Ordering::Relaxed);
                        }
                    }
                }
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                }
                Err(_) => thread::sleep(INTERVAL),
            }
        }
    }
}

fn nanos(begin: Instant) -> Nanos {
    u64::try_from(begin.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// Builds a payload: marker, number, timestamp, and filler derived from the number.
fn content(number: u64, sent: Nanos) -> [u8; LENGTH] {
    let filler = number.to_le_bytes()[0];
    let mut bytes = [filler; LENGTH];
    let fields = [MARKER, &number.to_be_bytes(), &sent.to_be_bytes()].concat();
    bytes[..fields.len()].copy_from_slice(&fields);
    bytes
}

/// Returns a payload's number and timestamp, if it is intact.
fn numbers(bytes: &[u8]) -> Option<(u64, Nanos)> {
    let field = |at: usize| Some(u64::from_be_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
    let number = field(MARKER.len())?;
    let sent = field(MARKER.len() + 8)?;
    (bytes == content(number, sent)).then_some((number, sent))
}

fn first_after(arrivals: &[Arrival], since: Nanos) -> Option<Nanos> {
    let begin = arrivals.partition_point(|a| a.at < since);
    let first = arrivals[begin..].iter().find(|a| a.sent >= since);
    first.map(|a| a.at)
}

/// The longest time between two arrivals, of which the second came after `since`.
fn longest_gap(arrivals: &[Arrival], since: Nanos) -> Nanos {
    let begin = arrivals.partition_point(|a| a.at < since);
    let pairs = arrivals[begin.saturating_sub(1)..].windows(2);
    pairs.map(|pair| pair[1].at - pair[0].at).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrival(number: u64, sent: Nanos, at: Nanos) -> Arrival {
        Arrival { number, sent, at }
    }

    #[test]
    fn gaps_are_those_after_the_given_time() {
        let arrivals =
            [(0, 0), (1, 900), (2, 1000), (3, 1500), (4, 1510)].map(|(n, at)| arrival(n, at, at));
        assert_eq!(longest_gap(&arrivals, 0), 900);
        assert_eq!(longest_gap(&arrivals, 950), 500);
        assert_eq!(longest_gap(&arrivals, 1200), 500);
        assert_eq!(longest_gap(&arrivals, 1505), 10);
        assert_eq!(longest_gap(&arrivals, 2000), 0);
        assert_eq!(longest_gap(&[], 0), 0);
    }

    #[test]
    fn what_was_sent_before_is_no_sign_of_life() {
        let arrivals = [
            arrival(0, 10, 20),
            arrival(1, 90, 120),
            arrival(2, 130, 140),
        ];
        assert_eq!(first_after(&arrivals, 100), Some(140));
        assert_eq!(first_after(&arrivals, 131), None);
    }

    #[test]
    fn damaged_contents_have_no_number() {
        let good = content(513, 7);
        assert_eq!(numbers(&good), Some((513, 7)));
        for i in 0..LENGTH {
            let mut bad = good;
            bad[i] ^= 1;
            // Changes to the timestamp or the number's upper bytes go undetected; all others are
            // caught.
            let unnoticed = (24..31).contains(&i) || (32..40).contains(&i);
            assert_eq!(numbers(&bad).is_some(), unnoticed, "{i}");
        }
        assert_eq!(numbers(&good[..LENGTH - 1]), None);
        assert_eq!(numbers(&[]), None);
    }

    /// Sends packets over loopback, then a duplicate and a foreign packet, and returns the totals.
    fn over_loopback() -> Totals {
        let socket = || {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            socket.set_read_timeout(Some(PATIENCE)).unwrap();
            let address = socket.local_addr().unwrap();
            (Arc::new(socket), address)
        };
        let a = socket();
        let b = socket();
        let mut traffic = Traffic {
            begin: Instant::now(),
            directions: Vec::new(),
            senders: Switch::default(),
            receivers: Switch::default(),
        };
        traffic.direction(a.clone(), b.clone()).unwrap();
        let deadline = Instant::now() + Duration::from_secs(30);
        while !traffic.flows(0, 20) && Instant::now() < deadline {
            thread::sleep(PATIENCE);
        }
        assert!(traffic.flows(0, 20));
        assert!(!traffic.flows(traffic.now() + 1_000_000_000, 1));
        a.0.send_to(&content(3, 0), b.1).unwrap();
        a.0.send_to(b"something else", b.1).unwrap();
        let totals = traffic.finish().unwrap();
        assert!(totals.sent >= 20);
        totals
    }

    #[test]
    fn packets_over_loopback_all_arrive_and_a_copy_is_noticed() {
        let is_right = |t: &Totals| (t.lost, t.duplicated, t.damaged) == (0, 1, 1);
        let mut all = Vec::new();
        // After a machine stall the sender catches up in a burst that overflows the socket. Such a
        // run proves nothing, so retry.
        while !all.last().is_some_and(is_right) {
            assert!(all.len() < 5, "{all:?}");
            all.push(over_loopback());
        }
    }
}
