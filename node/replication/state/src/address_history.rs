//! A bounded history of who has held which virtual address. All times are calendar times.

use crate::{
    limits::{MAX_HOLDINGS, MAX_HOLDINGS_EACH, MAX_NAME},
    state::State,
};
use evergate_ike::{
    policy::{ChunkedMap, local_user, name_of},
    record::{AnyPhase, Record},
};
use evergate_model::{GatewayId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

/// A holding continues if the same peer has the address again within this time, as after a
/// reauthentication that deletes the old SA first.
const PAUSE: Duration = Duration::from_secs(10);

/// The number of ended holdings among which one is looked for that continues.
const LOOK_BACK: usize = 256;

/// A peer that has a virtual address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressHolder {
    /// The user's name, or else the name of the peer's identity. A namesake of one of the
    /// cluster's own users also has its source: `boss of connection:partners`.
    pub user: String,
    /// The login name of the user's device of the portal.
    pub device: Option<String>,
}

/// The time for which a peer has held a virtual address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    /// The virtual address.
    pub address: IpAddr,
    /// The peer.
    pub holder: AddressHolder,
    /// The peer's outer address at the beginning.
    pub from: IpAddr,
    /// The beginning, in calendar time.
    pub since: UnixMillis,
    /// The end, in calendar time; `None` while the peer holds the address.
    pub until: Option<UnixMillis>,
}

/// The end and the number of a holding.
type Ended = (UnixMillis, u64);

/// The holdings, numbered in the order of their beginnings.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressHistory {
    holdings: ChunkedMap<u64, Holding>,
    next: u64,
    open: BTreeMap<IpAddr, u64>,
    ended: BTreeSet<Ended>,
    ended_by_user: BTreeMap<String, BTreeSet<Ended>>,
    /// No holding is missing from this time on.
    pub(crate) complete_since: UnixMillis,
}

impl AddressHistory {
    /// Records who holds an address from now on, and at which outer address.
    fn set(&mut self, address: IpAddr, peer: Option<(AddressHolder, IpAddr)>, now: UnixMillis) {
        let open = self.open.get(&address).and_then(|n| self.holdings.get(n));
        if open.map(|holding| &holding.holder) == peer.as_ref().map(|(holder, _)| holder) {
            return;
        }
        self.close(address, now);
        let Some((holder, from)) = peer else {
            return;
        };
        let recent = self.ended.iter().rev().take(LOOK_BACK);
        let latest = recent
            .take_while(|(until, _)| now.since(*until) <= PAUSE)
            .filter_map(|ended| Some((*ended, self.holdings.get(&ended.1)?)))
            .find(|(_, holding)| holding.address == address);
        let same = latest.filter(|(_, old)| old.holder == holder && old.from == from);
        let (number, since) = match same.map(|(ended, old)| (ended, old.since)) {
            Some((ended, since)) => {
                self.remove(ended);
                (ended.1, since)
            }
            None => {
                self.next += 1;
                (self.next, now)
            }
        };
        let holding = Holding {
            address,
            holder,
            from,
            since,
            until: None,
        };
        self.holdings.insert(number, holding);
        self.open.insert(address, number);
    }

    /// Ends the holding of an address. If the history is full, the holding displaces the oldest, or
    /// the user's own oldest if the user has many.
    fn close(&mut self, address: IpAddr, now: UnixMillis) {
        let number = self.open.remove(&address);
        let Some((number, holding)) = number.and_then(|n| Some((n, self.holdings.get_mut(&n)?)))
        else {
            return;
        };
        let until = now.max(holding.since);
        holding.until = Some(until);
        let user = holding.holder.user.clone();
        let own = self.ended_by_user.entry(user).or_default();
        own.insert((until, number));
        self.ended.insert((until, number));
        let oldest = match own.len() > MAX_HOLDINGS_EACH {
            true => own.first().copied(),
            false => self.ended.first().copied(),
        };
        if let Some(oldest) = oldest.filter(|_| self.ended.len() > MAX_HOLDINGS) {
            self.complete_since = self.complete_since.max(oldest.0 + Duration::from_millis(1));
            self.remove(oldest);
        }
    }

    fn remove(&mut self, ended: Ended) {
        self.ended.remove(&ended);
        if let Some(holding) = self.holdings.remove(&ended.1)
            && let Some(own) = self.ended_by_user.get_mut(&holding.holder.user)
        {
            own.remove(&ended);
            if own.is_empty() {
                self.ended_by_user.remove(&holding.holder.user);
            }
        }
    }

    /// Ends all holdings, for a generation that has no SAs.
    pub(crate) fn close_all(&mut self, now: UnixMillis) {
        for address in Vec::from_iter(self.open.keys().copied()) {
            self.close(address, now);
        }
    }
}

impl State {
    /// The holdings before the one with this number, or all: the latest first, with their numbers.
    pub fn holdings_before(&self, number: Option<u64>) -> impl Iterator<Item = (u64, &Holding)> {
        let all = &self.records().history.holdings;
        let earlier = all.range(..number.unwrap_or(u64::MAX)).rev();
        earlier.map(|(number, holding)| (*number, holding))
    }

    /// The calendar time from which the history of addresses lacks nothing.
    pub fn holdings_complete_since(&self) -> UnixMillis {
        self.records().history.complete_since
    }

    /// The peer that has a virtual address now, with its gateway and its outer address.
    pub fn holder_of(&self, address: IpAddr) -> Option<(AddressHolder, GatewayId, IpAddr)> {
        let sas = self.lease_of(address)?.holders();
        let record = sas
            .filter_map(|sa| self.sa(sa))
            .filter(|record| record.peer_vips().contains(&address))
            .max_by_key(|r| r.phase.established().map(|e| e.authenticated))?;
        let e = record.phase.established()?;
        let login = e.login.as_deref();
        let user = login.map_or_else(|| name_of(&e.remote_id), |l| local_user(&l.user));
        let is_own = |name: &&str| self.enrolled_device(name).is_some_and(|d| d.owner == user);
        let device = login.and_then(|l| l.enrolled_device()).filter(is_own);
        let namesake = self
            .user_entry(&user)
            .and_then(|_| self.principal_of(record));
        let namesake = namesake.filter(|principal| !principal.source.has_entries());
        let user = namesake.map_or(user, |principal| principal.to_string());
        let holder = AddressHolder {
            device: device.map(str::to_owned),
            user: user.chars().take(MAX_NAME).collect(),
        };
        Some((holder, record.gateway, record.path.remote.ip()))
    }

    /// The addresses whose holder may change when this record is written.
    pub(crate) fn addresses_changed_by(&self, record: &Record) -> Vec<IpAddr> {
        let before = self.sa(record.id).map_or(&[][..], |old| old.peer_vips());
        match before != record.peer_vips() {
            true => [before, record.peer_vips()].concat(),
            false => Vec::new(),
        }
    }

    /// Brings the history up to date for these addresses.
    pub(crate) fn note_holders(&mut self, addresses: &[IpAddr]) {
        let now = self.calendar_time(self.clock());
        for &address in addresses {
            let peer = self
                .holder_of(address)
                .map(|(holder, _, from)| (holder, from));
            self.body.people.records.history.set(address, peer, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

    /// A user holds the address for a second, beginning at this minute.
    fn visit(history: &mut AddressHistory, user: &str, minute: usize) {
        let holder = AddressHolder {
            user: user.to_owned(),
            device: None,
        };
        let at = minute as u64 * 60_000;
        history.set(ADDRESS, Some((holder, ADDRESS)), UnixMillis(at));
        history.set(ADDRESS, None, UnixMillis(at + 1000));
    }

    #[test]
    fn a_user_who_reconnects_in_a_loop_displaces_nobody_else() {
        let mut history = AddressHistory::default();
        visit(&mut history, "alice", 0);
        for minute in 1..=MAX_HOLDINGS {
            visit(&mut history, "mallory", minute);
        }
        assert_eq!(history.holdings.len(), MAX_HOLDINGS);
        assert_eq!(history.holdings[&1].holder.user, "alice");
        assert_eq!(history.complete_since, UnixMillis(61_001));
        // Other users displace the oldest.
        visit(&mut history, "bob", MAX_HOLDINGS + 1);
        assert_eq!(history.holdings.len(), MAX_HOLDINGS);
        assert!(!history.ended_by_user.contains_key("alice"));
    }
}
