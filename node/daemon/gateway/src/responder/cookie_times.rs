//! Timestamps of recent cookie challenges.

use crate::admission::inits::InitKey;
use evergate_model::UnixMillis;
use std::{collections::HashMap, mem};

evergate_catalog::limits! {
    /// IKE_SA_INIT requests whose cookie challenge time is remembered, at least. A retransmission
    /// gets the same cookie; up to twice as many are remembered.
    const REMEMBERED: usize = 4096;
}

/// The time at which each IKE_SA_INIT request was challenged, which the cookie encodes. A
/// retransmission that crosses our response must get the same cookie. Otherwise the initiator would
/// build a new request and compute its AUTH over that, while the IKE SA holds the earlier one.
#[derive(Debug, Default)]
pub(super) struct CookieTimes {
    last: HashMap<InitKey, UnixMillis>,
    before: HashMap<InitKey, UnixMillis>,
}

impl CookieTimes {
    /// Returns the time of the challenge, recording `now` if there was none.
    pub(super) fn at(&mut self, key: InitKey, now: UnixMillis) -> UnixMillis {
        let known = self.last.get(&key).or_else(|| self.before.get(&key));
        if let Some(at) = known {
            return *at;
        }
        if self.last.len() >= REMEMBERED {
            self.before = mem::take(&mut self.last);
        }
        self.last.insert(key, now);
        now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks_again_was_asked_before_until_many_others_were() {
        let mut asked = CookieTimes::default();
        let key = |spi: u64| -> InitKey { ("192.0.2.1:500".parse().unwrap(), spi) };
        let first = UnixMillis(5);
        let later = UnixMillis(9);
        assert_eq!(asked.at(key(0), first), first);
        assert_eq!(asked.at(key(0), later), first);
        for spi in (1..).take(REMEMBERED) {
            assert_eq!(asked.at(key(spi), later), later);
        }
        assert_eq!(asked.at(key(0), later), first);
        for spi in (1..).take(2 * REMEMBERED) {
            asked.at(key(spi), later);
        }
        assert_eq!(asked.at(key(0), later), later);
        assert!(asked.last.len() + asked.before.len() <= 2 * REMEMBERED);
    }
}
