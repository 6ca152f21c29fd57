//! UDP packets of mixed sizes for many destinations, counted and timed where they arrive.

use super::{
    frame::{self, ETHERNET, HEADERS},
    sys,
};
use std::{
    io,
    net::{Ipv4Addr, SocketAddrV4},
    os::fd::OwnedFd,
    time::{Duration, Instant},
};

/// IP packet sizes in the proportion 7:4:1. The largest is the tunnel's MTU.
const SIZES: [usize; 12] = [64, 64, 64, 64, 64, 64, 64, 576, 576, 576, 576, 1400];
/// Packets that are sent at once.
const BURST: usize = 128;
/// A packet that has not arrived after this time counts as lost.
const PATIENCE: Duration = Duration::from_millis(200);
/// The sink reads only the headers and the time stamp.
const SNAP: usize = HEADERS + 16;

/// A source and its sink.
#[derive(Debug)]
pub(super) struct Load {
    source: OwnedFd,
    sink: OwnedFd,
    /// Sent in a cycle, of which `next` is the position.
    frames: Vec<Vec<u8>>,
    next: usize,
    began: Instant,
    sent: usize,
    /// The delay of each packet that has arrived, in nanoseconds.
    delays: Vec<u64>,
}

impl Load {
    /// Opens packet sockets on two interfaces.
    pub(super) fn new(source: &str, sink: &str, peers: u16) -> io::Result<Self> {
        Ok(Self {
            source: sys::packet_socket(source, 0)?,
            sink: sys::packet_socket(sink, 0x0800)?,
            frames: frames(peers),
            next: 0,
            began: Instant::now(),
            sent: 0,
            delays: Vec::new(),
        })
    }

    /// Sends each burst when the one before has arrived, so that no queue overflows.
    pub(super) fn in_bursts(&mut self, duration: Duration) -> io::Result<()> {
        while self.began.elapsed() < duration {
            let before = self.received();
            let count = self.send(BURST)?;
            self.wait_for(before + count)?;
        }
        self.wait_for(self.sent)
    }

    /// Sends `rate` packets per second, whether or not they arrive. This never sleeps, so that the
    /// delays include no wake-up of the sink.
    pub(super) fn at_rate(&mut self, rate: u32, duration: Duration) -> io::Result<()> {
        while self.began.elapsed() < duration {
            let due = self.began.elapsed().as_micros() * u128::from(rate) / 1_000_000;
            let due = usize::try_from(due).unwrap_or(usize::MAX);
            if due > self.sent {
                self.send(BURST.min(due - self.sent))?;
            }
            self.receive()?;
        }
        self.wait_for(self.sent)
    }

    /// Number of packets sent.
    pub(super) fn sent(&self) -> usize {
        self.sent
    }

    /// Number of packets that have arrived with an intact time stamp.
    pub(super) fn received(&self) -> usize {
        self.delays.len()
    }

    /// A percentile of the delays in nanoseconds, if any packet has arrived.
    pub(super) fn delay_percentile(&mut self, percent: usize) -> Option<u64> {
        let rank = self.delays.len().checked_sub(1)? * percent / 100;
        Some(*self.delays.select_nth_unstable(rank).1)
    }

    /// Sends up to `count` packets, and returns their number.
    fn send(&mut self, count: usize) -> io::Result<usize> {
        let now = self.now();
        let end = self.frames.len().min(self.next + count);
        let burst = &mut self.frames[self.next..end];
        burst.iter_mut().for_each(|frame| stamp(frame, now));
        let count = sys::send(&self.source, burst.iter().map(|f| (f.as_slice(), None)))?;
        self.next = (self.next + count) % self.frames.len();
        self.sent += count;
        Ok(count)
    }

    fn wait_for(&mut self, received: usize) -> io::Result<()> {
        while self.received() < received && sys::is_readable(&self.sink, PATIENCE)? {
            self.receive()?;
        }
        Ok(())
    }

    fn receive(&mut self) -> io::Result<()> {
        let mut buffers = [[0; SNAP]; BURST];
        let count = sys::receive(&self.sink, &mut buffers)?.len();
        let now = self.now();
        let times = buffers[..count].iter().filter_map(|frame| stamp_of(frame));
        self.delays.extend(times.map(|t| now.saturating_sub(t)));
        Ok(())
    }

    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

/// One frame of each entry of [`SIZES`] for each peer. Peers take turns, and sizes are mixed.
fn frames(peers: u16) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    for turn in 0..SIZES.len() {
        for peer in 0..peers {
            let scattered = usize::from(peer.wrapping_mul(40_503) >> 4);
            let mut bytes = vec![0x5a; ETHERNET + SIZES[(scattered + turn * 5) % SIZES.len()]];
            let from = SocketAddrV4::new(Ipv4Addr::new(10, 10, 1, 2), 10_000 + peer);
            let to = SocketAddrV4::new(frame::host_behind(peer), 9);
            frame::write_headers(&mut bytes, from, to);
            stamp(&mut bytes, 0);
            frame::write_udp_checksum(&mut bytes);
            frames.push(bytes);
        }
    }
    frames
}

/// Writes a time and its complement, which together leave the UDP checksum unchanged.
fn stamp(frame: &mut [u8], time: u64) {
    frame[HEADERS..HEADERS + 8].copy_from_slice(&time.to_be_bytes());
    frame[HEADERS + 8..SNAP].copy_from_slice(&(!time).to_be_bytes());
}

fn stamp_of(frame: &[u8]) -> Option<u64> {
    let (time, rest) = frame.get(HEADERS..)?.split_first_chunk::<8>()?;
    let time = u64::from_be_bytes(*time);
    (u64::from_be_bytes(*rest.first_chunk::<8>()?) == !time).then_some(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_peer_gets_the_whole_mix() {
        let frames = frames(10);
        for peer in 0..10 {
            let own = frames.iter().skip(peer).step_by(10);
            let mut sizes: Vec<_> = own.map(|frame| frame.len() - ETHERNET).collect();
            sizes.sort_unstable();
            assert_eq!(sizes, SIZES);
        }
    }

    #[test]
    fn a_time_stamp_keeps_the_checksum_valid_and_shows_damage() {
        let mut stamped = frames(1).remove(0);
        stamp(&mut stamped, 123_456_789);
        assert_eq!(stamp_of(&stamped), Some(123_456_789));

        let mut recomputed = stamped.clone();
        recomputed[HEADERS - 2..HEADERS].fill(0);
        frame::write_udp_checksum(&mut recomputed);
        assert_eq!(recomputed, stamped);

        stamped[HEADERS] ^= 1;
        assert_eq!(stamp_of(&stamped), None);
    }
}
