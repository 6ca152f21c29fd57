//! Paced echo requests on every SA, and their statistics.

use super::window::{Gaps, Window};
use crate::{
    echo::Tunnel,
    ivs::{IkeIvs, Numbers},
    load::Load,
};
use evergate_esp::{EspOpenError, spi_of};
use std::{
    collections::HashMap,
    net::Ipv4Addr,
    ops::Range,
    time::{Duration, Instant},
};

/// Maximum requests per cycle in one loop iteration, so that replies are read promptly.
const BURST: usize = 32;

/// An SA with its traffic.
struct Stream {
    tunnel: Tunnel,
    /// Received sequence numbers.
    numbers: Numbers,
    /// Count of requests sent, which is also the next request's number.
    sent: u32,
    /// Arrival time of the latest reply.
    last: Instant,
    /// Request numbers of the current window. The following fields refer to this window too.
    window: Range<u32>,
    answered: u32,
    /// The longest time between two answers.
    longest: Duration,
    /// Arrival time of the window's first reply.
    first: Option<Instant>,
}

/// A group of SAs probed round-robin, each once per interval.
#[derive(Debug)]
struct Cycle {
    streams: Range<usize>,
    next: usize,
    /// Requests per second. `sent` counts the requests due since `began`.
    rate: f64,
    began: Instant,
    sent: f64,
}

impl Cycle {
    fn new(streams: Range<usize>, interval: Duration) -> Self {
        Self {
            next: streams.start,
            rate: streams.len() as f64 / interval.as_secs_f64(),
            streams,
            began: Instant::now(),
            sent: 0.0,
        }
    }

    /// Returns the stream that is due to send, if any. Does not catch up on missed requests.
    fn due(&mut self, now: Instant) -> Option<usize> {
        let due = (now - self.began).as_secs_f64() * self.rate;
        self.sent = self.sent.max(due - BURST as f64);
        if self.streams.is_empty() || self.sent >= due {
            return None;
        }
        self.sent += 1.0;
        let this = self.next;
        self.next += 1;
        if self.next >= self.streams.end {
            self.next = self.streams.start;
        }
        Some(this)
    }
}

/// The traffic of all SAs.
pub(super) struct Flow {
    streams: Vec<Stream>,
    by_spi: HashMap<u32, usize>,
    to: Ipv4Addr,
    /// The first cycle holds the closely monitored SAs.
    cycles: [Cycle; 2],
    /// Number of duplicate sequence numbers.
    twice: u64,
    /// Packets that failed authentication, and packets too old for the replay window.
    forged: u64,
    late: u64,
}

impl Flow {
    /// Creates traffic for all established SAs. The first `close` SAs are probed at the first
    /// interval, the rest at the second.
    ///
    /// # Errors
    /// If an SA is not for IPv4.
    pub(super) fn new(
        load: &Load<'_>,
        to: Ipv4Addr,
        close: usize,
        intervals: [Duration; 2],
    ) -> anyhow::Result<Self> {
        let now = Instant::now();
        let mut streams = Vec::new();
        let mut by_spi = HashMap::new();
        for (link, child) in load.children() {
            let tunnel = Tunnel::new(link, child)?;
            by_spi.insert(tunnel.spi(), streams.len());
            streams.push(Stream {
                tunnel,
                numbers: Numbers::default(),
                sent: 0,
                last: now,
                window: 0..u32::MAX,
                answered: 0,
                longest: Duration::ZERO,
                first: None,
            });
        }
        let close = close.min(streams.len());
        let all = streams.len();
        Ok(Self {
            streams,
            by_spi,
            to,
            cycles: [
                Cycle::new(0..close, intervals[0]),
                Cycle::new(close..all, intervals[1]),
            ],
            twice: 0,
            forged: 0,
            late: 0,
        })
    }

    /// Returns the number of SAs.
    pub(super) fn len(&self) -> usize {
        self.streams.len()
    }

    /// Sends due requests and handles received replies.
    ///
    /// # Errors
    /// If an SA has no more sequence numbers, or the sockets fail.
    pub(super) fn turn(&mut self, load: &mut Load<'_>) -> anyhow::Result<()> {
        let now = Instant::now();
        for cycle in 0..self.cycles.len() {
            for _ in 0..BURST {
                let Some(i) = self.cycles[cycle].due(now) else {
                    break;
                };
                let stream = &mut self.streams[i];
                let packet = stream.tunnel.request(self.to, stream.sent)?;
                stream.sent += 1;
                load.send_esp(stream.tunnel.link, &packet);
            }
        }
        load.serve(&mut |packet| self.take(packet))
    }

    fn take(&mut self, packet: &mut [u8]) {
        let found = spi_of(packet).and_then(|spi| self.by_spi.get(&spi));
        let Some(stream) = found.and_then(|i| self.streams.get_mut(*i)) else {
            return; // of an SA that is only being set up
        };
        match stream.tunnel.open(packet) {
            Ok(answer) => {
                let Some(answer) = answer else { return };
                self.twice += u64::from(!stream.numbers.see(answer.seq));
                stream.answer(answer.number);
            }
            Err(EspOpenError::Replayed(_)) => {
                let seq = packet.get(4..8).and_then(|b| b.try_into().ok());
                match seq.is_some_and(|seq| stream.numbers.has(u32::from_be_bytes(seq))) {
                    true => self.twice += 1,
                    false => self.late += 1,
                }
            }
            Err(_) => self.forged += 1,
        }
    }

    /// Starts a window. Earlier requests do not count, but a gap already in progress does.
    pub(super) fn begin(&mut self) {
        for stream in &mut self.streams {
            stream.window = stream.sent..u32::MAX;
            (stream.answered, stream.longest, stream.first) = (0, Duration::ZERO, None);
        }
    }

    /// Stops counting new requests. Replies to earlier ones still count.
    pub(super) fn stop_counting(&mut self) {
        for stream in &mut self.streams {
            stream.window.end = stream.sent;
        }
    }

    /// Returns the number of SAs without a reply in this window.
    pub(super) fn silent(&self) -> usize {
        self.streams.iter().filter(|s| s.first.is_none()).count()
    }

    /// Returns the statistics of this window.
    pub(super) fn found(&self, began: Instant, ivs: Option<&IkeIvs>) -> Window {
        let now = Instant::now();
        let gap = |s: &Stream| s.longest.max(now - s.last);
        let of = |range: &Range<usize>| self.streams[range.clone()].iter();
        let requests = |s: &Stream| u64::from(s.window.end.min(s.sent) - s.window.start);
        let first = |s: &Stream| s.first.map(|at| at - began);
        let soonest = self.streams.iter().filter_map(first).min();
        Window {
            sas: self.streams.len(),
            seconds: began.elapsed().as_secs_f64(),
            gaps: Gaps::of(self.streams.iter().map(gap).collect()),
            close_gaps: Gaps::of(of(&self.cycles[0].streams).map(gap).collect()),
            first_answer: Gaps::of(self.streams.iter().filter_map(first).collect()),
            soonest_ms: soonest.unwrap_or_default().as_secs_f64() * 1000.0,
            missing: self.silent(),
            requests: self.streams.iter().map(requests).sum(),
            unanswered: self
                .streams
                .iter()
                .map(|s| requests(s).saturating_sub(u64::from(s.answered)))
                .sum(),
            unanswered_close: of(&self.cycles[0].streams)
                .map(|s| requests(s).saturating_sub(u64::from(s.answered)))
                .sum(),
            numbers_twice: self.twice,
            ike_ivs_twice: ivs.map_or(0, |ivs| ivs.twice),
            ivs_unchecked: ivs.map_or(0, |ivs| ivs.unchecked),
            forged: self.forged,
            late: self.late,
        }
    }
}

impl Stream {
    fn answer(&mut self, number: u32) {
        let now = Instant::now();
        self.longest = self.longest.max(now - self.last);
        self.last = now;
        if self.window.contains(&number) {
            self.answered += 1;
            self.first.get_or_insert(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everybody_is_asked_once_in_an_interval_and_nothing_is_made_up_for() {
        let mut cycle = Cycle::new(3..7, Duration::from_millis(100));
        let ms = |n| Duration::from_millis(n);
        let at = cycle.began + ms(101);
        let asked: Vec<_> = std::iter::from_fn(|| cycle.due(at)).collect();
        assert_eq!(asked, [3, 4, 5, 6, 3]);
        let much_later = cycle.began + ms(60_000);
        let count = std::iter::from_fn(|| cycle.due(much_later)).count();
        assert_eq!(count, BURST);
        let mut nobody = Cycle::new(7..7, ms(100));
        assert_eq!(nobody.due(nobody.began + ms(1000)), None);
    }
}
