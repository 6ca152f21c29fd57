//! Traffic by Child SA and by peer identity, for a bounded number of the Child SAs that this member
//! serves. A Child SA that is tracked stays tracked for as long as it lives.

use super::writer::MetricWriter;
use evergate_config::TelemetryTable;
use evergate_dataplane::ChildStats;
use evergate_ike::record::Record;
use std::{collections::BTreeMap, fmt};

/// Maximum characters of an identity in a label. The peer chooses it.
const MAX_IDENTITY: usize = 256;

const DIRECTIONS: [&str; 2] = ["in", "out"];

/// Packets and bytes, each in the order of [`DIRECTIONS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Volume {
    packets: [u64; 2],
    bytes: [u64; 2],
}

impl Volume {
    /// Adds the growth of a Child SA's counters. They start over if it was at another member in
    /// between.
    fn add(&mut self, before: Self, now: Self) {
        let growth = |before: u64, now: u64| now.checked_sub(before).unwrap_or(now);
        for way in 0..DIRECTIONS.len() {
            self.packets[way] += growth(before.packets[way], now.packets[way]);
            self.bytes[way] += growth(before.bytes[way], now.bytes[way]);
        }
    }
}

/// The data plane's statistics for a Child SA.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    volume: Volume,
    /// Outbound sequence numbers left of its reservation.
    reserved: u64,
}

impl From<ChildStats> for Reading {
    fn from(stats: ChildStats) -> Self {
        let volume = Volume {
            packets: [stats.packets_in, stats.packets_out],
            bytes: [stats.bytes_in, stats.bytes_out],
        };
        let reserved = stats.remaining;
        Self { volume, reserved }
    }
}

/// A connection, and the identity of a peer of it.
type Peer = (String, String);

struct TrackedChild {
    peer: Peer,
    name: String,
    reading: Reading,
}

/// The traffic as of the last scrape.
#[derive(Default)]
pub(super) struct Traffic {
    per_sa: bool,
    per_identity: bool,
    limit: usize,
    /// By inbound SPI.
    children: BTreeMap<u32, TrackedChild>,
    /// The Child SAs that this scrape has found and that are not tracked yet, up to the limit.
    waiting: Vec<(u32, TrackedChild)>,
    /// The Child SAs that this scrape has found.
    found: usize,
    untracked: usize,
    /// Sums that outlast rekeys, for peers with a tracked Child SA.
    peers: BTreeMap<Peer, Volume>,
}

impl Traffic {
    pub(super) fn new(config: &TelemetryTable) -> Self {
        Self {
            per_sa: config.traffic_per_sa,
            per_identity: config.traffic_per_identity,
            limit: config.traffic_limit,
            ..Self::default()
        }
    }

    /// Notes the Child SAs of an IKE SA that this member serves.
    pub(super) fn note(&mut self, record: &Record) {
        let wanted = self.per_sa || self.per_identity;
        let Some((_, identity)) = record.identities().filter(|_| wanted) else {
            return;
        };
        for child in record.children() {
            self.note_child(child.spi_in, &child.name, || {
                let identity = identity.to_string().chars().take(MAX_IDENTITY).collect();
                (record.connection.clone(), identity)
            });
        }
    }

    fn note_child(&mut self, spi: u32, name: &str, peer: impl FnOnce() -> Peer) {
        self.found += 1;
        if self.waiting.len() < self.limit && !self.children.contains_key(&spi) {
            let child = TrackedChild {
                peer: peer(),
                name: name.to_owned(),
                reading: Reading::default(),
            };
            self.waiting.push((spi, child));
        }
    }

    /// Reads the counters, forgets Child SAs that are gone, and tracks the noted ones in their
    /// place.
    pub(super) fn update(&mut self, read: impl Fn(u32) -> Option<Reading>) {
        let mut before = std::mem::take(&mut self.peers);
        let candidates = std::mem::take(&mut self.children).into_iter();
        for (spi, mut child) in candidates.chain(self.waiting.drain(..)) {
            if self.children.len() == self.limit {
                break;
            }
            let Some(now) = read(spi) else { continue };
            let sum = self.peers.entry(child.peer.clone());
            let sum = sum.or_insert_with(|| before.remove(&child.peer).unwrap_or_default());
            sum.add(child.reading.volume, now.volume);
            child.reading = now;
            self.children.insert(spi, child);
        }
        self.untracked = std::mem::take(&mut self.found).saturating_sub(self.children.len());
    }

    pub(super) fn write(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        if self.per_sa {
            let spis: Vec<String> = self
                .children
                .keys()
                .map(|spi| format!("{spi:08x}"))
                .collect();
            let children = self.children.values().zip(&spis).map(|(child, spi)| {
                let (connection, identity) = &child.peer;
                let labels = [
                    ("connection", &connection[..]),
                    ("child", &child.name),
                    ("identity", identity),
                    ("spi", spi),
                ];
                (labels, child.reading)
            });
            let volumes = children
                .clone()
                .map(|(labels, reading)| (labels, reading.volume));
            write_volumes(writer, ("sa", "a Child SA"), volumes)?;
            let help = "Outbound sequence numbers left of a Child SA's reservation.";
            let reserved = children.map(|(labels, reading)| (labels, reading.reserved));
            writer.gauges("sa_reserved_sequence_numbers", help, reserved)?;
        }
        if self.per_identity {
            let peers = self.peers.iter().map(|((connection, identity), volume)| {
                (
                    [("connection", &connection[..]), ("identity", identity)],
                    *volume,
                )
            });
            write_volumes(writer, ("identity", "a peer's Child SAs"), peers)?;
        }
        if self.per_sa || self.per_identity {
            let help = "Child SAs whose traffic is left out, because of traffic_limit.";
            writer.gauge("traffic_untracked_child_sas", help, self.untracked)?;
        }
        Ok(())
    }
}

fn write_volumes<'a, const N: usize>(
    writer: &mut MetricWriter<'_>,
    (prefix, what): (&str, &str),
    all: impl Iterator<Item = ([(&'a str, &'a str); N], Volume)> + Clone,
) -> fmt::Result {
    let series = |pick: fn(Volume) -> [u64; 2]| {
        all.clone().flat_map(move |(labels, volume)| {
            let ways = DIRECTIONS.into_iter().zip(pick(volume));
            ways.map(move |(way, n)| ((labels, [("direction", way)]), n))
        })
    };
    let name = format!("{prefix}_packets");
    let help = format!("Inner packets of {what}.");
    writer.counters(&name, &help, series(|volume| volume.packets))?;
    let name = format!("{prefix}_bytes");
    let help = format!("Inner bytes of {what}.");
    writer.counters(&name, &help, series(|volume| volume.bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scrapes Child SAs given as SPI, identity and inbound bytes. Returns each identity's sum.
    fn scrape(traffic: &mut Traffic, all: &[(u32, &str, u64)]) -> Vec<(String, u64)> {
        for (spi, identity, _) in all {
            traffic.note_child(*spi, "net", || ("c".to_owned(), (*identity).to_owned()));
        }
        traffic.update(|spi| {
            let mut reading = Reading::default();
            reading.volume.bytes[0] = all.iter().find(|child| child.0 == spi)?.2;
            Some(reading)
        });
        let sums = traffic.peers.iter();
        sums.map(|(peer, sum)| (peer.1.clone(), sum.bytes[0]))
            .collect()
    }

    fn limited(limit: usize) -> Traffic {
        Traffic {
            limit,
            ..Traffic::default()
        }
    }

    #[test]
    fn the_sum_of_an_identity_outlasts_a_rekey_and_ends_with_its_last_sa() {
        let traffic = &mut limited(9);
        let a = |n| [("a".to_owned(), n)];
        assert_eq!(scrape(traffic, &[(1, "a", 100)]), a(100));
        assert_eq!(scrape(traffic, &[(1, "a", 150), (2, "a", 5)]), a(155));
        assert_eq!(scrape(traffic, &[(3, "a", 7)]), a(162));
        assert_eq!(scrape(traffic, &[(3, "a", 2)]), a(164), "it started over");
        assert_eq!(scrape(traffic, &[]), []);
    }

    #[test]
    fn places_are_bounded_and_kept_until_their_sa_ends() {
        let traffic = &mut limited(2);
        let tracked = |t: &Traffic| (t.children.keys().copied().collect::<Vec<_>>(), t.untracked);
        scrape(traffic, &[(5, "a", 0), (6, "b", 0), (7, "c", 0)]);
        assert_eq!(tracked(traffic), (vec![5, 6], 1));
        scrape(
            traffic,
            &[(1, "d", 0), (5, "a", 0), (6, "b", 0), (7, "c", 0)],
        );
        assert_eq!(tracked(traffic), (vec![5, 6], 2));
        scrape(traffic, &[(1, "d", 0), (6, "b", 0), (7, "c", 0)]);
        assert_eq!(tracked(traffic), (vec![1, 6], 1));
        assert_eq!(traffic.peers.len(), 2);
    }
}
