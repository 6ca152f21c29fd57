//! Sends outer packets of one size at a constant rate (RFC 9347 §2.4.1).
//!
//! Workers only queue the inner packets of a paced Child SA. A dedicated thread sends these
//! packets, or padding, so that a burst of inner packets does not shift the times of outer ones.

use super::{TxWorker, egress::destination, may_fragment};
use crate::{
    DropReason, HeldPacket,
    hold::Holds,
    userspace::{
        child::UserspaceChild, context::PlaneContext, direction::ThreadRole, iptfs::Iptfs,
    },
};
use evergate_esp::aggfrag::Encoder;
use evergate_esp::alias::PeerEnd;
use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc, Weak,
        atomic::Ordering,
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Packets that a paced Child SA sends at once to catch up. After a longer stall, turns are
    /// skipped.
    const MAX_BURST: u32 = 256;
}
/// Interval at which a Child SA that may not send is checked again.
const RECHECK: Duration = Duration::from_millis(5);

/// A command to the pacer.
pub(crate) enum PacerCommand {
    /// Pace this Child SA for as long as it exists.
    Pace(Weak<UserspaceChild>),
    /// The plane stops.
    Stop,
}

/// The thread that sends on all paced Child SAs.
pub(crate) struct Pacer {
    sender: TxWorker,
    encoder: Encoder,
    /// The Child SAs by the time of their next packet, and their inbound SPI.
    turns: BTreeMap<(Instant, u32), Weak<UserspaceChild>>,
}

impl Pacer {
    pub(crate) fn new(shared: Arc<PlaneContext>) -> Self {
        Self {
            // The pacer shares the sockets of the first worker.
            sender: TxWorker::new(shared, ThreadRole::Pacer, 0),
            encoder: Encoder::default(),
            turns: BTreeMap::new(),
        }
    }

    /// Runs until it receives the stop command.
    pub(crate) fn run(mut self, commands: &Receiver<PacerCommand>) {
        loop {
            let next = self.turns.first_key_value();
            let wait = next.map_or(Duration::MAX, |((at, _), _)| {
                at.saturating_duration_since(Instant::now())
            });
            match commands.recv_timeout(wait) {
                Ok(PacerCommand::Pace(child)) => {
                    if let Some(spi_in) = child.upgrade().map(|child| child.spi_in) {
                        self.turns.insert((Instant::now(), spi_in), child);
                    }
                }
                Ok(PacerCommand::Stop) | Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {}
            }
            self.batch();
        }
    }

    /// Serves each Child SA whose turn has come.
    fn batch(&mut self) {
        let shared = Arc::clone(&self.sender.shared);
        let holds = shared.enter(ThreadRole::Pacer, 0);
        self.sender.clock = shared.clock();
        self.sender.tapped = shared.taps.now();
        let now = self.sender.clock.instant;
        while let Some(turn) = self.turns.first_entry().filter(|turn| turn.key().0 <= now) {
            let ((due, spi_in), weak) = turn.remove_entry();
            if let Some(child) = weak.upgrade()
                && let Some(iptfs) = &child.iptfs
            {
                let next = match self.may_send(&child, iptfs, &holds) {
                    true => self.send(&child, iptfs, due),
                    false => None,
                };
                let next = next.unwrap_or(now + RECHECK);
                self.turns.insert((next, spi_in), weak);
            }
        }
        self.sender.transmit();
    }

    /// Whether a Child SA may send now. If not, its queued packets are handed on.
    fn may_send(&self, child: &UserspaceChild, iptfs: &Iptfs, holds: &Holds) -> bool {
        let TxWorker { shared, clock, .. } = &self.sender;
        let waiting = || {
            let packets = mem::take(&mut *iptfs.backlog.lock()).into_packets();
            packets.map(|(lane, mut bytes)| {
                // It was queued with the peer's real address, and is routed again by its alias.
                child.translate(&mut bytes, PeerEnd::Destination);
                HeldPacket::inner(lane, bytes)
            })
        };
        if let Some(hold) = holds.of_sa(child.path.load().outer.local.ip(), child.spi_in) {
            waiting().for_each(|packet| hold.push(packet));
        } else if !child.sending.load(Ordering::Relaxed) {
            // The queued packets use the Child SA that has replaced this one.
            shared.clear.extend(waiting());
        } else if !child.gate.is_open(clock.boot) {
            child.dropped_many(DropReason::NoLease, waiting().len(), &shared.traffic);
        } else {
            return true;
        }
        false
    }

    /// Seals the packets that are due since `due`, and returns the time of the next. `None` if
    /// there is no socket or sequence number.
    fn send(
        &mut self,
        child: &Arc<UserspaceChild>,
        iptfs: &Iptfs,
        mut due: Instant,
    ) -> Option<Instant> {
        let path = child.path.load();
        let mtu = self.sender.path_mtu(child);
        let TxWorker { shared, clock, .. } = &self.sender;
        let now = clock.instant;
        let mut to = destination(shared, 0, child, &path, 0, clock)?;
        if may_fragment(child) {
            to = to.fragmentable();
        }
        let capacity = child.max_aggregate(&path.outer, mtu);
        let interval = interval(iptfs.packet_size(mtu), iptfs.settings.kbit_per_second);
        for _ in 0..MAX_BURST {
            let Some(number) = self.sender.numbers(child, 1).and_then(|mut n| n.next()) else {
                if child.reserve.should_report() {
                    self.sender.low(child, 0);
                }
                return None;
            };
            self.encoder.begin(capacity, iptfs.settings.fragmentation);
            let carried = iptfs.backlog.lock().fill(&mut self.encoder);
            self.encoder.pad();
            let content = (&self.encoder, carried);
            self.sender.seal_aggregate(child, to, number, content);
            due += interval;
            if due > now {
                return Some(due);
            }
        }
        Some(now + interval)
    }
}

/// The time between packets of `size` bytes. Never zero.
fn interval(size: u32, kbit_per_second: u32) -> Duration {
    let nanos = u64::from(size) * 8_000_000 / u64::from(kbit_per_second.max(1));
    Duration::from_nanos(nanos.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_counts_outer_ip_packets() {
        assert_eq!(interval(1500, 12_000), Duration::from_millis(1));
        assert_eq!(interval(1250, 10), Duration::from_secs(1));
        assert_eq!(interval(256, u32::MAX), Duration::from_nanos(1));
    }
}
