//! Buffering of ESP that arrives before its Child SA is installed.
//!
//! A peer may send as soon as it has answered our Child SA request, before we have read and
//! committed the response. Those packets are buffered, so that replacing a tunnel loses nothing.

use crate::OuterDatagram;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// SPIs of requested Child SAs whose packets may arrive before the response. We never have more
    /// requests in flight.
    const MAX_EXPECTED: usize = 4096;
    /// Packets queued per Child SA that arrive before its response. A few milliseconds of traffic.
    const MAX_WAITING: usize = 256;
    /// Packets queued in total that arrive before the response for their Child SA. This bounds
    /// their memory.
    const MAX_EARLY: usize = 4096;
}
/// Lifetime of an announced SPI: as long as a retransmitted request can still get a timely
/// response.
const EXPECTED_FOR: Duration = Duration::from_secs(30);
/// Interval between sweeps of expired entries.
const SWEEP: Duration = Duration::from_secs(1);

/// The buffered packets, by SPI.
#[derive(Default)]
pub(crate) struct EarlyEsp {
    expected: BTreeMap<u32, (Instant, Vec<OuterDatagram>)>,
    waiting: usize,
    swept: Option<Instant>,
}

impl EarlyEsp {
    /// Starts buffering packets with this SPI, unless too many SPIs are announced already.
    pub(crate) fn announce_spi(&mut self, spi: u32, now: Instant) {
        self.expire(now);
        if self.expected.len() < MAX_EXPECTED {
            self.expected.entry(spi).or_insert((now, Vec::new())).0 = now;
        }
    }

    /// Buffers a packet. Returns `false` if its SPI was not announced or the buffer is full.
    pub(crate) fn keep(&mut self, spi: u32, packet: impl FnOnce() -> OuterDatagram) -> bool {
        let Some((_, packets)) = self.expected.get_mut(&spi) else {
            return false;
        };
        let room = packets.len() < MAX_WAITING && self.waiting < MAX_EARLY;
        if room {
            packets.push(packet());
            self.waiting += 1;
        }
        room
    }

    /// Takes the packets buffered for a Child SA that is now installed.
    pub(crate) fn take(&mut self, spi: u32) -> Vec<OuterDatagram> {
        let packets = self.expected.remove(&spi).map(|(_, packets)| packets);
        let packets = packets.unwrap_or_default();
        self.waiting -= packets.len();
        packets
    }

    /// Removes expired entries, at most once a second.
    fn expire(&mut self, now: Instant) {
        let swept = self.swept.get_or_insert(now);
        if now.saturating_duration_since(*swept) < SWEEP {
            return;
        }
        *swept = now;
        let waiting = &mut self.waiting;
        self.expected.retain(|_, (since, packets)| {
            let stays = now.saturating_duration_since(*since) < EXPECTED_FOR;
            if !stays {
                *waiting -= packets.len();
            }
            stays
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DatagramKind;

    fn packet(n: u8) -> OuterDatagram {
        OuterDatagram {
            kind: DatagramKind::Esp,
            local: "192.0.2.1:0".parse().unwrap(),
            remote: "192.0.2.2:0".parse().unwrap(),
            traffic_class: 0,
            bytes: vec![n; 40],
            via: None,
        }
    }

    #[test]
    fn only_what_is_expected_waits_and_in_its_order() {
        let mut early = EarlyEsp::default();
        assert!(!early.keep(7, || packet(1)));
        early.announce_spi(7, Instant::now());
        assert!(early.keep(7, || packet(1)) && early.keep(7, || packet(2)));
        let bytes: Vec<u8> = early.take(7).iter().map(|p| p.bytes[0]).collect();
        assert_eq!(bytes, [1, 2]);
        assert!(early.take(7).is_empty() && !early.keep(7, || packet(3)));
        assert_eq!(early.waiting, 0);
    }

    #[test]
    fn there_are_bounds_in_number_and_time() {
        let mut early = EarlyEsp::default();
        let now = Instant::now();
        for spi in 0..40 {
            early.announce_spi(spi, now);
            for n in 0..300_u16 {
                let kept = early.keep(spi, || packet(0));
                assert_eq!(kept, n < 256 && spi < 16);
            }
        }
        early.announce_spi(99, now + EXPECTED_FOR);
        assert_eq!((early.expected.len(), early.waiting), (1, 0));
        for spi in 1000..6000 {
            early.announce_spi(spi, now + EXPECTED_FOR);
        }
        assert_eq!(early.expected.len(), MAX_EXPECTED);
    }
}
