//! The paths to other members: which of them work, and how long their round trips take.
//!
//! A member has one address for each path. Several are written with commas between them, the
//! preferred one first.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

/// Maximum number of addresses of one member. Each costs four connections.
pub const MAX_PATHS: usize = 4;

/// Number of round trips that are remembered. The shortest counts: it shows the distance, whereas
/// the others include handshakes and busy hosts.
const SAMPLES: usize = 4;

/// Time beyond two round trips after which a path that does not answer is down.
const SILENCE: Duration = Duration::from_millis(100);

/// Maximum number of addresses; far more than a cluster has. Beyond this number, all addresses are
/// forgotten.
const MAX_KNOWN: usize = 256;

/// Splits the addresses of a member, each `host:port`.
pub fn split(addresses: &str) -> impl Iterator<Item = &str> + Clone {
    addresses.split(',')
}

/// The state of one path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathStatus {
    /// The other member's address on this path.
    pub address: String,
    /// The path's round-trip time, once it has been measured.
    pub round_trip: Option<Duration>,
    /// For how long the path has not answered, if it is down.
    pub down_for: Option<Duration>,
}

/// What this member has seen of each path, by address.
#[derive(Debug, Default)]
pub struct PathTable(BTreeMap<String, Path>);

#[derive(Debug, Default)]
struct Path {
    samples: VecDeque<Duration>,
    /// The time of the first request since the last answer.
    waiting_since: Option<Instant>,
}

impl Path {
    fn round_trip(&self) -> Option<Duration> {
        // The first request has opened the connection.
        let shortest = self.samples.iter().min().copied();
        shortest.filter(|_| self.samples.len() > 1)
    }

    fn down_for(&self, now: Instant) -> Option<Duration> {
        let silence = now.saturating_duration_since(self.waiting_since?);
        (silence > SILENCE + self.round_trip().unwrap_or_default() * 2).then_some(silence)
    }
}

impl PathTable {
    fn path(&mut self, address: &str) -> &mut Path {
        if self.0.len() > MAX_KNOWN {
            self.0.clear();
        }
        self.0.entry(address.to_owned()).or_default()
    }

    /// Notes that a request was sent to an address.
    pub fn asked(&mut self, address: &str, now: Instant) {
        self.path(address).waiting_since.get_or_insert(now);
    }

    /// Notes an answer from an address, with its round-trip time if the request has waited for
    /// nothing else.
    pub fn answered(&mut self, address: &str, took: Option<Duration>) {
        let path = self.path(address);
        path.waiting_since = None;
        path.samples.extend(took);
        if path.samples.len() > SAMPLES {
            path.samples.pop_front();
        }
    }

    /// Returns the first of a member's addresses that is not down, or else the one that has
    /// answered last.
    pub fn choose<'a>(&self, addresses: &'a str, now: Instant) -> &'a str {
        let down_for = |address: &&str| self.0.get(*address)?.down_for(now);
        split(addresses).min_by_key(down_for).unwrap_or(addresses)
    }

    /// Returns the longest round-trip time to a member: any of its paths may be needed at any time.
    pub fn round_trip(&self, addresses: &str) -> Duration {
        let times = split(addresses).filter_map(|address| self.0.get(address)?.round_trip());
        times.max().unwrap_or_default()
    }

    /// Whether a member has a single path, which works and has a round trip of at most `limit`.
    pub fn is_near(&self, addresses: &str, limit: Duration, now: Instant) -> bool {
        // A list of several addresses is no key of the table.
        self.0.get(addresses).is_some_and(|path| {
            path.down_for(now).is_none() && path.round_trip().is_some_and(|took| took <= limit)
        })
    }

    /// Returns the state of each path to a member.
    pub fn status(&self, addresses: &str, now: Instant) -> Vec<PathStatus> {
        let status = |address: &str| {
            let path = self.0.get(address);
            PathStatus {
                address: address.to_owned(),
                round_trip: path.and_then(Path::round_trip),
                down_for: path.and_then(|path| path.down_for(now)),
            }
        };
        split(addresses).map(status).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: &str = "a:1,b:1";

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn the_first_path_is_used_while_it_answers_within_its_distance() {
        let start = Instant::now();
        let mut table = PathTable::default();
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!(table.choose(BOTH, at(0)), "a:1");
        for ms in [300, 50] {
            table.answered("a:1", Some(Duration::from_millis(ms)));
        }
        table.asked("a:1", at(0));
        table.asked("a:1", at(150));
        assert_eq!(
            [200, 201].map(|ms| table.choose(BOTH, at(ms))),
            ["a:1", "b:1"]
        );
        table.asked("b:1", at(300));
        assert_eq!(table.choose(BOTH, at(900)), "b:1", "both are down");
        table.answered("a:1", None);
        assert_eq!(table.choose(BOTH, at(900)), "a:1");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn a_member_is_near_while_its_only_path_answers_quickly() {
        let start = Instant::now();
        let mut table = PathTable::default();
        let ms = Duration::from_millis;
        assert!(!table.is_near("a:1", ms(5), start), "nothing is measured");
        for address in ["a:1", "a:1", "b:1", "b:1"] {
            table.answered(address, Some(ms(2)));
        }
        assert!(table.is_near("a:1", ms(5), start));
        assert!(!table.is_near("a:1", ms(1), start));
        assert!(!table.is_near(BOTH, ms(5), start));
        table.asked("a:1", start);
        assert!(!table.is_near("a:1", ms(5), start + ms(200)));
    }

    #[test]
    fn a_round_trip_is_the_shortest_of_late_on_the_longest_path() {
        let mut table = PathTable::default();
        let mut after = |address, ms| {
            table.answered(address, Some(Duration::from_millis(ms)));
            table.round_trip(BOTH).as_millis()
        };
        let seen = [90, 1, 80, 80, 80, 80].map(|ms| after("a:1", ms));
        assert_eq!(seen, [0, 1, 1, 1, 1, 80]);
        assert_eq!([120, 120].map(|ms| after("b:1", ms)), [80, 120]);
    }
}
