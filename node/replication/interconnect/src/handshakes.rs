//! Limits on incoming TLS handshakes. Anyone can connect, and a handshake costs CPU time and a
//! slot, so unknown sources get a small separate pool and never delay members.

use evergate_sync::{Mutex, MutexGuard};
use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

evergate_catalog::limits! {
    /// Concurrent handshakes with members. A cluster has far fewer connections.
    const HANDSHAKES: usize = 64;

    /// Concurrent handshakes with unknown hosts on the cluster port. Anybody can start them;
    /// members do not wait for these.
    const MAX_UNKNOWN: usize = 32;

    /// Concurrent handshakes on the cluster port with one unknown address or IPv6 /64. Other hosts
    /// may want to join.
    const MAX_PER_SOURCE: usize = 8;
}

/// Maximum per source that has presented a certificate, but is not a member's address. One caller
/// must not be able to take all slots for known sources.
const MAX_PER_PROVEN: usize = 16;

evergate_catalog::limits! {
    /// Time that a rejected host keeps its handshake slot. The number of slots thereby also limits
    /// the rate of handshakes.
    pub const MIN_HOLD_TIME: Duration = Duration::from_secs(1);

    /// Remembered source addresses of members. As many as there are members.
    const PROVEN: usize = 256;
}

/// The pool of handshake slots.
pub struct HandshakeLimiter {
    /// Returns the members' addresses, as `host:port`.
    members: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    taken: Mutex<HandshakeSlots>,
}

#[derive(Default)]
struct HandshakeSlots {
    members: usize,
    unknown: usize,
    by_source: HashMap<IpAddr, usize>,
    /// The most recent sources of successful handshakes.
    proven: VecDeque<IpAddr>,
}

/// A handshake slot, released on drop.
pub struct HandshakePermit {
    limiter: Arc<HandshakeLimiter>,
    /// The remote address, if the source is unknown.
    pub unknown_source: Option<IpAddr>,
    /// The source that is charged for the slot, unless the source is a member.
    charged: Option<IpAddr>,
}

/// The accounting key for an address. One host can own a whole /64.
fn source(address: IpAddr) -> IpAddr {
    evergate_model::source::host(address).addr()
}

impl HandshakeLimiter {
    /// Creates a pool with all slots free. `members` returns the members' addresses (`host:port`),
    /// which count as known sources.
    pub fn new(members: impl Fn() -> Vec<String> + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            members: Box::new(members),
            taken: Mutex::default(),
        })
    }

    fn taken(&self) -> MutexGuard<'_, HandshakeSlots> {
        self.taken.lock()
    }

    /// Whether a member has this IP address. Host names are not resolved.
    pub fn has_member(&self, address: IpAddr) -> bool {
        let members = (self.members)();
        let mut addresses = members.iter().filter_map(|at| at.parse().ok());
        addresses.any(|at: SocketAddr| at.ip().to_canonical() == address)
    }

    /// Takes a slot for a connection from this address; `None` if none is free. Transports without
    /// addresses are unreachable for outsiders.
    pub fn try_acquire(self: &Arc<Self>, from: Option<IpAddr>) -> Option<HandshakePermit> {
        let from = from.map(|from| from.to_canonical());
        let other = from.filter(|from| !self.has_member(*from));
        let charged = other.map(source);
        let mut taken = self.taken();
        let of_source = charged
            .and_then(|s| taken.by_source.get(&s).copied())
            .unwrap_or(0);
        let has_room = taken.members < HANDSHAKES && of_source < MAX_PER_PROVEN;
        // A proven source that finds no room may still try as an unknown one.
        let unknown_source = other.filter(|from| !(has_room && taken.proven.contains(from)));
        match unknown_source {
            None if !has_room => return None,
            None => taken.members += 1,
            Some(_) if taken.unknown >= MAX_UNKNOWN || of_source >= MAX_PER_SOURCE => return None,
            Some(_) => taken.unknown += 1,
        }
        if let Some(source) = charged {
            *taken.by_source.entry(source).or_default() += 1;
        }
        drop(taken);
        Some(HandshakePermit {
            limiter: Arc::clone(self),
            unknown_source,
            charged,
        })
    }
}

impl HandshakePermit {
    /// Marks the source as known after it presented a certificate from the CA.
    pub fn proven(&self) {
        let Some(from) = self.unknown_source else {
            return;
        };
        let mut taken = self.limiter.taken();
        if !taken.proven.contains(&from) {
            taken.proven.push_back(from);
            if taken.proven.len() > PROVEN {
                taken.proven.pop_front();
            }
        }
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let mut taken = self.limiter.taken();
        match self.unknown_source {
            None => taken.members -= 1,
            Some(_) => taken.unknown -= 1,
        }
        if let Some(source) = self.charged
            && let Entry::Occupied(mut count) = taken.by_source.entry(source)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_peers_have_few_places_and_take_none_from_members() {
        let places = HandshakeLimiter::new(|| vec!["192.0.2.1:4600".to_owned()]);
        let begin = |from: &str| places.try_acquire(Some(from.parse().unwrap()));
        let mut unauthenticated: Vec<HandshakePermit> =
            (0..10).filter_map(|_| begin("203.0.113.1")).collect();
        assert_eq!(unauthenticated.len(), MAX_PER_SOURCE);
        unauthenticated.extend((0..99).filter_map(|n| begin(&format!("2001:db8::{n}"))));
        assert_eq!(unauthenticated.len(), 2 * MAX_PER_SOURCE);
        unauthenticated.extend((0..99).filter_map(|n| begin(&format!("198.51.100.{n}"))));
        assert_eq!(unauthenticated.len(), MAX_UNKNOWN);
        let members = (0..99).filter_map(|_| begin("192.0.2.1"));
        assert_eq!(members.collect::<Vec<_>>().len(), HANDSHAKES);
        // A member whose address is a name.
        unauthenticated[0].proven();
        assert!(begin("203.0.113.1").is_some() && begin("203.0.113.2").is_none());
        unauthenticated.clear();
        let proven = (0..99).filter_map(|_| begin("203.0.113.1"));
        assert_eq!(proven.collect::<Vec<_>>().len(), MAX_PER_PROVEN);
        assert!(begin("203.0.113.2").is_some());
        assert!(places.taken().by_source.is_empty());
    }
}
